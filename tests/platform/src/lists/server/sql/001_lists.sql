-- Integer lists. Each list is one row, so its versions are totally ordered.
CREATE TABLE lists (
    owner text NOT NULL,
    list bigint NOT NULL,
    elements bigint[] NOT NULL DEFAULT '{}',
    PRIMARY KEY (owner, list)
);
