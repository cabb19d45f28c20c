CREATE TABLE products (
    sku   text PRIMARY KEY,
    name  text NOT NULL,
    grams integer NOT NULL
);

CREATE TABLE shipments (
    order_id   text PRIMARY KEY,
    created_at timestamptz NOT NULL DEFAULT now()
);

INSERT INTO products VALUES ('tea', '峨眉绿茶', 250), ('pepper', '汉源花椒', 100);
