CREATE TABLE notes (id bigint PRIMARY KEY, owner text);
CREATE INDEX by_owner ON notes (owner);
