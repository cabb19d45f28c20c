-- A schema with every kind of object that an ordinary role can create and that an upgrade carries over. It runs in one
-- transaction on PostgreSQL 15 and later, and needs the privilege CREATE on the database and on schema `public`.
--
-- `record_write(n)` writes to every kind of table, `writes.id` lists each n, and `violations()` returns no row while the
-- data and the objects are right.

ALTER ROLE CURRENT_USER SET timezone = 'Asia/Shanghai';
ALTER ROLE CURRENT_USER SET search_path = public, "Field Work";

CREATE SCHEMA "Field Work";
COMMENT ON SCHEMA "Field Work" IS 'A name that needs quotes';
GRANT USAGE ON SCHEMA "Field Work" TO PUBLIC;
ALTER DEFAULT PRIVILEGES IN SCHEMA "Field Work" GRANT SELECT ON TABLES TO PUBLIC;
ALTER DEFAULT PRIVILEGES REVOKE USAGE ON TYPES FROM PUBLIC;

CREATE EXTENSION IF NOT EXISTS citext SCHEMA public;
CREATE EXTENSION IF NOT EXISTS pg_trgm SCHEMA public;

-- Types
CREATE TYPE public.level AS ENUM ('low', 'high');
ALTER TYPE public.level ADD VALUE 'normal' BEFORE 'high';
CREATE TYPE public.place AS (river text, kilometer numeric(6, 1));
CREATE TYPE public.depths AS RANGE (subtype = float8, subtype_diff = float8mi);
CREATE DOMAIN public.percent AS integer NOT NULL DEFAULT 50 CHECK (VALUE BETWEEN 0 AND 100 AND VALUE <> 13);
CREATE COLLATION public.bytewise (locale = 'C');
CREATE CONVERSION public.to_latin FOR 'UTF8' TO 'LATIN1' FROM utf8_to_iso8859_1;

CREATE TEXT SEARCH DICTIONARY public.words (template = simple, stopwords = english);
CREATE TEXT SEARCH CONFIGURATION public.reports (parser = default);
ALTER TEXT SEARCH CONFIGURATION public.reports ADD MAPPING FOR asciiword, word WITH public.words;

-- Routines
CREATE FUNCTION public.kilometer_of(public.place) RETURNS numeric IMMUTABLE STRICT RETURN ($1).kilometer;
CREATE CAST (public.place AS numeric) WITH FUNCTION public.kilometer_of AS ASSIGNMENT;
CREATE FUNCTION public.distance(upper public.place, lower public.place DEFAULT '(Min,0)') RETURNS numeric
    LANGUAGE sql IMMUTABLE PARALLEL SAFE COST 5 AS 'SELECT abs(upper.kilometer - lower.kilometer)';
CREATE OPERATOR public.<-> (function = public.distance, leftarg = public.place, rightarg = public.place,
    commutator = OPERATOR(public.<->));
CREATE AGGREGATE public.product(numeric) (sfunc = numeric_mul, stype = numeric, initcond = '1');

-- Sequences
CREATE SEQUENCE public.countdown AS integer INCREMENT -3 MAXVALUE 1000000;
CREATE SEQUENCE "Field Work".unused START 7 MAXVALUE 9 CYCLE CACHE 2;

-- Tables
CREATE TABLE public.writes (
    obsolete text,
    id bigint PRIMARY KEY,
    number bigint GENERATED ALWAYS AS IDENTITY UNIQUE,
    ticket integer NOT NULL DEFAULT nextval('public.countdown') UNIQUE DEFERRABLE,
    parity bigint GENERATED ALWAYS AS (id % 2) STORED,
    state varchar(8) NOT NULL DEFAULT 'new' CHECK (state IN ('new', 'done')),
    written_at timestamptz NOT NULL DEFAULT now()
) WITH (fillfactor = 90);
ALTER TABLE public.writes DROP obsolete, ALTER state SET STATISTICS 50, CLUSTER ON writes_pkey;
ALTER TABLE public.writes ADD gate public.percent;
COMMENT ON COLUMN public.writes.id IS '写入的编号';
GRANT SELECT (id) ON public.writes TO PUBLIC;
CREATE INDEX pending_writes ON public.writes ((id / 10) DESC) INCLUDE (number) WHERE state IN ('new', 'held');
CREATE STATISTICS public.write_statistics ON parity, state, (id % 7) FROM public.writes;

CREATE TABLE "Field Work"."样本" (
    id bigint PRIMARY KEY REFERENCES public.writes ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED,
    serial serial UNIQUE,
    span int8range NOT NULL,
    level public.level,
    place public.place DEFAULT '(岷江,12.5)',
    depth public.depths DEFAULT '[0.1,2.5)',
    depths public.depths_multirange DEFAULT '{[1,2),[3,)}',
    owner public.citext DEFAULT 'Li Bing',
    remark text COLLATE public.bytewise DEFAULT E'tab\t, quote '' and backslash \\',
    words tsvector DEFAULT to_tsvector('public.reports', 'the weir'),
    "json" json DEFAULT '{"b": 1,  "a": 2}',
    tags jsonb DEFAULT '["a", null]',
    grid integer[][] DEFAULT '[0:1][1:1]={{1},{NULL}}',
    floats float8[] DEFAULT '{NaN,-Infinity,-0,0.1,1e-300}',
    duration interval DEFAULT '-1 month 2 days -00:00:00.000003',
    built date DEFAULT '0256-01-01 BC',
    flags bit varying(8) DEFAULT B'101',
    address inet DEFAULT '2001:db8::1/64',
    position point DEFAULT '(103.6,31)',
    token uuid DEFAULT gen_random_uuid(),
    photo bytea DEFAULT decode(repeat('00ff', 2000), 'hex'),
    EXCLUDE USING gist (span WITH &&)
) WITH (toast.autovacuum_enabled = off);
ALTER TABLE "Field Work"."样本" ALTER photo SET STORAGE EXTERNAL, ALTER tags SET COMPRESSION pglz;
CREATE INDEX ON "Field Work"."样本" USING gin (remark public.gin_trgm_ops);
CREATE INDEX ON "Field Work"."样本" USING hash (token);
CREATE INDEX ON "Field Work"."样本" USING brin (built) WITH (pages_per_range = 4);
CREATE INDEX ON "Field Work"."样本" USING spgist (position);

-- No key, and equal rows.
CREATE TABLE public.remarks (id bigint, body text);
CREATE TABLE public.no_columns ();
INSERT INTO public.no_columns DEFAULT VALUES;
CREATE TABLE public.places OF public.place (river NOT NULL, UNIQUE (river));
ALTER TABLE public.places REPLICA IDENTITY USING INDEX places_river_key;
INSERT INTO public.places VALUES ('Min', 735);

CREATE TABLE public.readings (id bigint PRIMARY KEY REFERENCES public.writes) PARTITION BY RANGE (id);
CREATE TABLE public.early_readings PARTITION OF public.readings FOR VALUES FROM (MINVALUE) TO (3);
CREATE TABLE public.late_readings PARTITION OF public.readings DEFAULT PARTITION BY HASH (id);
CREATE TABLE public.late_readings_0 PARTITION OF public.late_readings FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TABLE public.late_readings_1 PARTITION OF public.late_readings FOR VALUES WITH (MODULUS 2, REMAINDER 1);

-- Only one partition has a key, and its columns have another order.
CREATE TABLE public.alarms (id bigint REFERENCES public.readings, is_open boolean) PARTITION BY LIST ((NOT is_open));
CREATE TABLE public.open_alarms PARTITION OF public.alarms FOR VALUES IN (false);
CREATE TABLE public.closed_alarms (is_open boolean, id bigint PRIMARY KEY);
ALTER TABLE public.alarms ATTACH PARTITION public.closed_alarms FOR VALUES IN (true);

-- A dump changes the order of the child's columns.
CREATE TABLE public.works (id bigint PRIMARY KEY);
CREATE TABLE public.repairs (crew text DEFAULT 'north') INHERITS (public.works);
ALTER TABLE public.works ADD days integer DEFAULT 3 CHECK (days > 0);

CREATE TABLE public.private_notes (id bigint PRIMARY KEY, reader text);
ALTER TABLE public.private_notes ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY own ON public.private_notes USING (reader = current_setting('app.reader', true)) WITH CHECK (true);
CREATE POLICY known ON public.private_notes AS RESTRICTIVE FOR INSERT WITH CHECK (id IN (SELECT id FROM public.writes));

-- A trigger fills it, and must not do so again on a subscriber.
CREATE TABLE public.history (entry bigserial PRIMARY KEY, id bigint NOT NULL);
REVOKE UPDATE ON public.history FROM CURRENT_USER;
CREATE FUNCTION public.append_history() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path = public, pg_temp AS $$
BEGIN
    INSERT INTO history (id) VALUES (NEW.id);
    RETURN NULL;
END
$$;
REVOKE ALL ON FUNCTION public.append_history FROM PUBLIC;
CREATE TRIGGER finished AFTER UPDATE OF state ON public.writes FOR EACH ROW WHEN (OLD.state <> NEW.state)
    EXECUTE FUNCTION public.append_history('argument');
CREATE CONSTRAINT TRIGGER disabled AFTER INSERT ON public.remarks FOR EACH ROW EXECUTE FUNCTION public.append_history();
ALTER TABLE public.remarks DISABLE TRIGGER disabled;
CREATE TRIGGER changed AFTER UPDATE ON public.readings FOR EACH ROW EXECUTE FUNCTION public.append_history();
CREATE RULE keep_places AS ON DELETE TO public.places WHERE OLD.kilometer > 0 DO INSTEAD NOTHING;

-- Views. The materialized ones depend on each other against the order of their names.
CREATE VIEW public.new_writes WITH (check_option = local, security_barrier) AS SELECT id, state FROM public.writes WHERE state = 'new';
CREATE RECURSIVE VIEW public.digits (digit, name) AS SELECT 0, 'zero' UNION ALL SELECT digit + 1, 'more' FROM digits WHERE digit < 9;
CREATE MATERIALIZED VIEW public.rivers AS SELECT river, kilometer FROM public.places;
CREATE UNIQUE INDEX ON public.rivers (river);
CREATE VIEW public.long_rivers AS SELECT *, rank() OVER (ORDER BY kilometer) FROM public.rivers WHERE kilometer > 100;
CREATE MATERIALIZED VIEW public.atlas AS SELECT count(*) AS rivers FROM public.long_rivers;
CREATE MATERIALIZED VIEW public.daily_writes AS SELECT written_at::date AS day, count(*) FROM public.writes GROUP BY 1 WITH NO DATA;

CREATE PROCEDURE public.finish(write bigint) BEGIN ATOMIC
    UPDATE public.writes SET state = 'done' WHERE id = write;
    UPDATE public.alarms SET is_open = false WHERE id = write;
END;

CREATE FUNCTION public.record_write(n bigint) RETURNS void LANGUAGE plpgsql SET search_path = public, "Field Work" AS $$
BEGIN
    INSERT INTO new_writes (id) VALUES (n);
    INSERT INTO "样本" (id, span) VALUES (n, int8range(n, n + 1));
    INSERT INTO remarks VALUES (n, NULL), (n, NULL), (n, 'draft');
    INSERT INTO readings VALUES (n);
    INSERT INTO alarms VALUES (n, true);
    INSERT INTO works VALUES (n);
    INSERT INTO repairs VALUES (n);
    INSERT INTO private_notes VALUES (n, 'keeper');

    UPDATE "样本" SET level = 'normal' WHERE id = n;
    DELETE FROM remarks WHERE id = n AND body = 'draft';
    UPDATE remarks SET body = 'final' WHERE id = n;
    UPDATE works SET days = 4 WHERE id = n;
    CALL finish(n);
END
$$;

-- It does not check the role's settings, which a dump omits.
CREATE FUNCTION public.violations() RETURNS SETOF text LANGUAGE plpgsql SET search_path = public, "Field Work" AS $$
DECLARE
    written bigint[] := ARRAY(SELECT id FROM writes ORDER BY id);
BEGIN
    PERFORM set_config('app.reader', 'keeper', true);
    RETURN QUERY SELECT subject FROM (VALUES
        ('样本', written = ARRAY(SELECT id FROM "样本"
            WHERE level = 'normal' AND owner = 'LI BING' AND length(photo) = 4000 AND words = 'weir:2' ORDER BY id)),
        ('remarks', written = ARRAY(SELECT id FROM remarks GROUP BY id HAVING array_agg(body) = '{final,final}' ORDER BY id)),
        ('readings', written = ARRAY(SELECT id FROM readings ORDER BY id)),
        ('alarms', written = ARRAY(SELECT id FROM alarms ORDER BY id) AND NOT EXISTS (TABLE open_alarms)),
        ('works', written = ARRAY(SELECT id FROM ONLY works WHERE days = 4 ORDER BY id)),
        ('repairs', written = ARRAY(SELECT id FROM repairs WHERE days = 4 AND crew = 'north' ORDER BY id)),
        ('private_notes', written = ARRAY(SELECT id FROM private_notes ORDER BY id)),
        ('history', written = ARRAY(SELECT id FROM history ORDER BY id)),
        ('no_columns', (SELECT count(*) = 1 FROM no_columns)),
        ('identity', NOT EXISTS (SELECT FROM writes, writes_number_seq WHERE number > last_value OR NOT is_called)),
        ('countdown', NOT EXISTS (SELECT FROM writes, countdown WHERE ticket < last_value OR NOT is_called)),
        ('unused', (SELECT last_value = 7 AND NOT is_called FROM unused)),
        ('atlas', (SELECT rivers = 1 FROM atlas)),
        ('level', enum_range(NULL::level)::text = '{low,normal,high}'),
        ('cast', '(Min,2)'::place::numeric = 2),
        ('operator', ('(Min,2)'::place <-> '(Min,5)'::place) = 3),
        ('aggregate', (SELECT product(digit) = 24 FROM digits WHERE digit BETWEEN 1 AND 4))
    ) AS checks (subject, holds) WHERE holds IS NOT TRUE;
END
$$;
