-- What a consumer and its sidecar call. The session's role selects the feed. Nothing here writes.
-- DJ001: the database is closed, so try again. 55000: the feed cannot deliver what was asked for.

CREATE FUNCTION own_feed() RETURNS feeds LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    own feeds;
BEGIN
    SELECT * INTO own FROM feeds WHERE role = session_user;
    IF pg_is_in_recovery() OR EXISTS (SELECT FROM dujiang.slots WHERE isempty(admitted) OR import IS NOT NULL) THEN
        RAISE EXCEPTION 'the database is closed; reconnect' USING ERRCODE = 'DJ001';
    ELSIF own.stop_reason IS NOT NULL THEN
        RAISE EXCEPTION 'the change feed has stopped: %; run `dujiang db feed restart`, and take a new snapshot', own.stop_reason
            USING ERRCODE = '55000';
    ELSIF own.epoch IS NULL THEN
        RAISE EXCEPTION 'the change feed has not started; see `dujiang db feed status`' USING ERRCODE = 'cannot_connect_now';
    END IF;
    RETURN own;
END
$$;

-- The first statement of every session.
CREATE FUNCTION enter() RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    reason CONSTANT text := access_error(own_feed());
BEGIN
    IF reason IS NOT NULL THEN
        RAISE EXCEPTION USING MESSAGE = reason, ERRCODE = '55000';
    END IF;
END
$$;

CREATE FUNCTION lsn(number bigint) RETURNS pg_lsn RETURN '0/0'::pg_lsn + number;

-- Makes this session the feed's only stream, and returns the position after which it continues. Unlike a replication slot, it
-- refuses a position that is not in the retained history. 0/0 stands for the confirmed position.
CREATE FUNCTION open_stream(requested pg_lsn) RETURNS bigint LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    own CONSTANT feeds := own_feed();
    after CONSTANT bigint := coalesce(nullif(requested - '0/0', 0), own.confirmed);
BEGIN
    IF after < own.removed OR after > own.removed AND (
        SELECT begin_position <= after FROM transactions WHERE feed = own.id AND end_position >= after ORDER BY end_position LIMIT 1) IS NOT TRUE
    THEN
        RAISE EXCEPTION 'the change feed cannot continue from % without a gap; delete the consumer''s offsets, and take a new snapshot', requested
            USING ERRCODE = '55000';
    END IF;
    -- Debezium reconnects at once after it has found its position, so its previous session may still be ending.
    FOR attempt IN 1..20 LOOP
        IF pg_try_advisory_lock(own.id) THEN
            RETURN after;
        END IF;
        PERFORM pg_sleep(0.1);
    END LOOP;
    RAISE EXCEPTION 'replication slot "debezium" is active for another consumer' USING ERRCODE = 'object_in_use';
END
$$;

CREATE FUNCTION close_stream() RETURNS void SECURITY DEFINER RETURN pg_advisory_unlock_all();

-- About 1 MiB of the changes of the transactions that end after `after`. Of the first transaction, only those after `after_number`.
CREATE FUNCTION read(after bigint, after_number bigint, confirmed_position bigint)
    RETURNS TABLE (begins bigint, ends bigint, xid bigint, microseconds bigint, change_number bigint, layout_id bigint,
        kind "char", old_value text, new_value text)
    LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT SET enable_sort = off SET jit = off AS $$
DECLARE
    own CONSTANT feeds := own_feed();
    transaction_id bigint;
    bytes bigint := 0;
BEGIN
    PERFORM set_config('application_name', 'dujiang-feed ' || confirmed_position, false);
    IF after < own.removed THEN
        RAISE EXCEPTION 'the changes after % were confirmed and removed; take a new snapshot', lsn(after) USING ERRCODE = '55000';
    END IF;
    FOR begins, ends, transaction_id, microseconds IN
        SELECT begin_position, end_position, transaction, extract(epoch FROM ordered_at - '2000-01-01Z') * 1000000 FROM transactions
        WHERE feed = own.id AND end_position > after ORDER BY end_position
    LOOP
        xid := transaction_id & 4294967295;
        FOR change_number, layout_id, kind, old_value, new_value IN
            SELECT number, layout, operation, old_row, new_row FROM changes
            WHERE feed = own.id AND transaction = transaction_id AND number > after_number ORDER BY number
        LOOP
            RETURN NEXT;
            bytes := bytes + 200 + octet_length(old_value) + octet_length(new_value);
            IF bytes > 1048576 THEN
                RETURN;
            END IF;
        END LOOP;
        IF NOT FOUND THEN
            RAISE EXCEPTION 'the changes before % are missing; restart the feed', lsn(ends) USING ERRCODE = 'data_corrupted';
        END IF;
        after_number := 0;
    END LOOP;
END
$$;

-- A layout with the current OIDs of its types. A type that was dropped or renamed becomes text.
CREATE FUNCTION describe(wanted bigint) RETURNS jsonb STABLE SECURITY DEFINER SET search_path FROM CURRENT BEGIN ATOMIC
    SELECT layout || jsonb_build_object('relation', hashtext(layout ->> 'table') & 2147483647, 'columns', ARRAY(
        SELECT value || jsonb_build_object('type_oid', coalesce(to_regtype(value ->> 'type'), 'text')::oid::bigint)
        FROM jsonb_array_elements(layout -> 'columns') WITH ORDINALITY ORDER BY ordinality))
    FROM layouts WHERE id = wanted AND layout ->> 'table' = ANY ((own_feed()).tables);
END;

-- In a consumer's search path, these objects hide the built-in objects of the same names. They have Debezium's default names for
-- the slot and the publication. Debezium accepts a stored offset only if it is greater than `restart_lsn`.
CREATE VIEW pg_replication_slots AS
SELECT 'debezium'::name AS slot_name, 'pgoutput'::name AS plugin, 'logical' AS slot_type, current_database() AS database,
    role IN (SELECT role FROM streams) AS active, '0'::xid AS catalog_xmin, lsn(removed - 1) AS restart_lsn, lsn(confirmed) AS confirmed_flush_lsn
FROM own_feed();
CREATE VIEW pg_publication AS SELECT 'dbz_publication'::name AS pubname, true AS puballtables;
CREATE VIEW pg_publication_tables AS
SELECT 'dbz_publication'::name AS pubname, split_part(name, '.', 1) AS schemaname, split_part(name, '.', 2) AS tablename
FROM own_feed(), unnest(tables) AS name;
GRANT SELECT ON pg_dujiang_feed.pg_replication_slots, pg_dujiang_feed.pg_publication, pg_dujiang_feed.pg_publication_tables TO dujiang_feed;

-- Debezium calls this in its snapshot's transaction. Every change up to the result is in the snapshot, and all others follow.
CREATE FUNCTION pg_current_wal_lsn() RETURNS pg_lsn STABLE RETURN lsn((own_feed()).head);
CREATE FUNCTION pg_current_xact_id() RETURNS xid8 RETURN pg_snapshot_xmax(pg_current_snapshot());
CREATE FUNCTION txid_current() RETURNS bigint RETURN txid_snapshot_xmax(txid_current_snapshot());
-- A stream starts exactly at the requested position, so there is nothing to advance.
CREATE FUNCTION pg_replication_slot_advance(slot name, target pg_lsn) RETURNS pg_lsn RETURN target;

-- Some commands need no privilege, and others queue for an exclusive lock before they check it.
CREATE FUNCTION reject_consumer_ddl() RETURNS event_trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF starts_with(session_user, 'dujiang_feed_') THEN
        RAISE EXCEPTION 'the consumer of a change feed cannot run %', TG_TAG
            USING ERRCODE = 'insufficient_privilege', HINT = 'Keep Debezium''s defaults for the publication and the replica identity.';
    ELSIF session_user = 'dujiang' AND current_user <> 'dujiang' AND current_setting('role') = 'none' THEN
        -- VACUUM, REINDEX or autovacuum is running the application's code as the table's owner. `after_ddl` ignores such a session.
        RAISE EXCEPTION 'an index expression cannot run % in a database with a change feed', TG_TAG USING ERRCODE = 'insufficient_privilege';
    END IF;
END
$$;
CREATE EVENT TRIGGER dujiang_feed_reject_ddl ON ddl_command_start EXECUTE FUNCTION reject_consumer_ddl();
