CREATE TABLE counter (id integer PRIMARY KEY, value integer NOT NULL);
INSERT INTO counter VALUES (1, 0);

-- An upgrade changes the OID of the type.
CREATE TYPE state AS ENUM ('new', 'paid');
CREATE TABLE orders (value integer PRIMARY KEY, token uuid NOT NULL DEFAULT gen_random_uuid(), state state NOT NULL DEFAULT 'paid');
CREATE TABLE secrets (id integer PRIMARY KEY);

CREATE FUNCTION prepare_split(int4multirange, int4multirange, boolean) RETURNS void LANGUAGE sql AS '';
CREATE FUNCTION clean_up_split() RETURNS boolean LANGUAGE sql AS 'DELETE FROM public.orders; SELECT false';
