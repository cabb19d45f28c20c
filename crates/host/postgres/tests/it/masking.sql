-- A database that hides the text CANARY wherever a careless copy would keep it.
CREATE EXTENSION citext;
CREATE DOMAIN phone AS varchar(11) CHECK (VALUE ~ '^[0-9]{11}$');
CREATE TABLE customers (
    id integer GENERATED ALWAYS AS IDENTITY (START 10000) PRIMARY KEY,
    name text NOT NULL,
    email citext UNIQUE,
    phone phone,
    born date,
    photo bytea,
    profile jsonb,
    city text,
    dropped text,
    loud text GENERATED ALWAYS AS (upper(name)) STORED
);
INSERT INTO customers (name, email, phone, born, photo, profile, city, dropped)
SELECT E'CANARY\t王\\\n' || n, 'CANARY' || n || '@example.cn', 13800138000 + n, '1987-06-05', 'CANARY', '["CANARY"]', 'Emei', 'CANARY'
FROM generate_series(1, 200) AS n;
ALTER TABLE customers DROP dropped;
DELETE FROM customers WHERE id >= 10100;
ALTER TABLE customers ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY everyone ON customers TO app USING (true);

CREATE TABLE "Orders" (customer bigint REFERENCES customers, day date, "Note" text) PARTITION BY RANGE (day);
CREATE TABLE orders_all PARTITION OF "Orders" DEFAULT PARTITION BY HASH (customer);
CREATE TABLE orders_0 PARTITION OF orders_all FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TABLE orders_1 ("Note" text, day date, customer bigint);
ALTER TABLE orders_all ATTACH PARTITION orders_1 FOR VALUES WITH (MODULUS 2, REMAINDER 1);
INSERT INTO "Orders" SELECT id, '2026-03-04', name FROM customers;

CREATE TABLE history AS SELECT name FROM customers;
CREATE TABLE inherited () INHERITS (history);
INSERT INTO inherited VALUES ('CANARY'), (NULL);
CREATE FUNCTION record() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO history VALUES (NEW.name); RETURN NEW; END';
CREATE TRIGGER record AFTER INSERT OR UPDATE ON customers FOR EACH ROW EXECUTE FUNCTION record();
ALTER TABLE customers ENABLE ALWAYS TRIGGER record;

CREATE MATERIALIZED VIEW names AS SELECT name FROM customers;
CREATE STATISTICS common (mcv) ON photo, profile FROM customers;
CREATE TABLE dujiang_idempotency AS SELECT 'CANARY' AS body;
INSERT INTO outbox.messages (destination, path, body) VALUES ('sms', '/', 'CANARY');
SELECT lo_from_bytea(0, 'CANARY');
ANALYZE;
