-- What an import creates on its source. It fails if another import has done so.
CREATE SCHEMA dujiang;
CREATE TABLE dujiang.markers (token text PRIMARY KEY);
CREATE TABLE dujiang.import (
    id text PRIMARY KEY,
    -- The database's settings before it was sealed; null while it is not.
    connection_limit integer,
    was_read_only boolean,
    -- The result of triggers_version() at the cutover.
    triggers_version numeric,
    -- The last commit of the unit that has been replayed here.
    replayed pg_lsn NOT NULL DEFAULT '0/0'
);
-- The source's own dumps read every table.
GRANT USAGE ON SCHEMA dujiang TO PUBLIC;
GRANT SELECT ON ALL TABLES IN SCHEMA dujiang TO PUBLIC;

-- CREATE INDEX CONCURRENTLY commits its index before ddl_lock.sql can reject the statement. The index could add code (untrusted_code.rs).
CREATE FUNCTION dujiang.reject_index() RETURNS event_trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF current_query() COLLATE "C" ~* 'concurrently' THEN
        RAISE EXCEPTION '% is rejected while the unit replicates with another', TG_TAG USING ERRCODE = 'object_not_in_prerequisite_state';
    END IF;
END
$$;
CREATE EVENT TRIGGER dujiang_reject_index ON ddl_command_start WHEN TAG IN ('CREATE INDEX') EXECUTE FUNCTION dujiang.reject_index();

-- The connection limit does not apply to superusers, so their transactions become read-only.
CREATE PROCEDURE dujiang.seal(import_id text) LANGUAGE plpgsql AS $$
BEGIN
    UPDATE dujiang.import SET connection_limit = coalesce(connection_limit, datconnlimit),
        was_read_only = coalesce(was_read_only, EXISTS (SELECT FROM pg_db_role_setting
            WHERE (setdatabase, setrole) = (d.oid, 0) AND 'default_transaction_read_only=on' = ANY (setconfig)))
    FROM pg_database AS d WHERE datname = current_database() AND id = import_id;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'the import has ended';
    END IF;
    EXECUTE format('ALTER DATABASE %I CONNECTION LIMIT 0', current_database());
    EXECUTE format('ALTER DATABASE %I SET default_transaction_read_only = on', current_database());
END
$$;

CREATE FUNCTION dujiang.reject_write() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    RAISE EXCEPTION 'the database is sealed, because it has been imported into Dujiang' USING ERRCODE = 'read_only_sql_transaction';
END
$$;

-- Changes for good when one of those triggers is disabled or dropped, or their function is replaced.
CREATE FUNCTION dujiang.triggers_version() RETURNS numeric LANGUAGE sql AS $$
    SELECT sum(hashtextextended(concat_ws(' ', p.xmin, t.oid, t.xmin), 0))
    FROM pg_proc AS p LEFT JOIN pg_trigger AS t ON tgfoid = p.oid WHERE p.oid = 'dujiang.reject_write'::regproc
$$;

-- A superuser's BEGIN READ WRITE overrides the default, and some drivers always send it. The short deadlock_timeout cancels autovacuum.
CREATE PROCEDURE dujiang.create_triggers(import_id text) LANGUAGE plpgsql SET deadlock_timeout = '10ms' AS $$
DECLARE
    relation regclass;
BEGIN
    FOR relation IN SELECT c.oid FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace
        WHERE relkind IN ('r', 'p') AND nspname !~ '^(pg_|information_schema$|dujiang$)'
    LOOP
        EXECUTE format('CREATE TRIGGER dujiang_seal BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON %s
            WHEN (current_setting(''application_name'') <> %L) EXECUTE FUNCTION dujiang.reject_write()', relation, import_id);
        EXECUTE format('ALTER TABLE ONLY %s ENABLE ALWAYS TRIGGER dujiang_seal', relation);
    END LOOP;

    UPDATE dujiang.import SET triggers_version = dujiang.triggers_version() WHERE id = import_id AND connection_limit IS NOT NULL;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'the import has ended';
    END IF;
END
$$;

CREATE PROCEDURE dujiang.unseal() LANGUAGE plpgsql SET deadlock_timeout = '10ms' AS $$
DECLARE
    saved dujiang.import;
    relation regclass;
BEGIN
    -- The sessions of a sealed database would stay read-only, and their locks would keep the triggers from being dropped.
    PERFORM pg_terminate_backend(pid) FROM pg_stat_activity, dujiang.import
    WHERE connection_limit IS NOT NULL AND datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid();

    SELECT * INTO saved FROM dujiang.import FOR UPDATE;
    FOR relation IN SELECT tgrelid FROM pg_trigger WHERE tgname = 'dujiang_seal' LOOP
        EXECUTE format('DROP TRIGGER dujiang_seal ON %s', relation);
    END LOOP;
    IF saved.connection_limit IS NOT NULL THEN
        EXECUTE format('ALTER DATABASE %I CONNECTION LIMIT %s', current_database(), saved.connection_limit);
    END IF;
    IF NOT saved.was_read_only THEN
        EXECUTE format('ALTER DATABASE %I RESET default_transaction_read_only', current_database());
    END IF;
    UPDATE dujiang.import SET connection_limit = NULL, was_read_only = NULL, triggers_version = NULL;
END
$$;
