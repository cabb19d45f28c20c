-- What an import creates on its source. It fails if another import has done so.
CREATE SCHEMA dujiang;
CREATE TABLE dujiang.markers (token text PRIMARY KEY);
CREATE TABLE dujiang.import (
    id text PRIMARY KEY,
    -- The database's settings before it was sealed; null while it is not.
    connection_limit integer,
    was_read_only boolean,
    -- The last commit of the unit that has been replayed here.
    replayed pg_lsn NOT NULL DEFAULT '0/0'
);
-- The source's own dumps read every table.
GRANT USAGE ON SCHEMA dujiang TO PUBLIC;
GRANT SELECT ON ALL TABLES IN SCHEMA dujiang TO PUBLIC;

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

CREATE PROCEDURE dujiang.unseal() LANGUAGE plpgsql AS $$
DECLARE
    saved dujiang.import;
BEGIN
    SELECT * INTO saved FROM dujiang.import FOR UPDATE;
    IF saved.connection_limit IS NOT NULL THEN
        EXECUTE format('ALTER DATABASE %I CONNECTION LIMIT %s', current_database(), saved.connection_limit);
    END IF;
    IF NOT saved.was_read_only THEN
        EXECUTE format('ALTER DATABASE %I RESET default_transaction_read_only', current_database());
    END IF;
    UPDATE dujiang.import SET connection_limit = NULL, was_read_only = NULL;
END
$$;
