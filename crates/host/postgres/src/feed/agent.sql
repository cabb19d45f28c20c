-- What the primary's agent calls: starting a feed, ordering its transactions, and bounding its backlog.

CREATE FUNCTION clock_position() RETURNS bigint RETURN (extract(epoch FROM clock_timestamp()) * 1000000)::bigint;

-- Lets the consumer read a feed. The caller has attached the tables one by one, so this rarely needs a lock.
CREATE FUNCTION start(feed_role text, unit_epoch bigint) RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    target relations;
    first CONSTANT bigint := clock_position();
BEGIN
    -- A snapshot would have the other unit's rows, and the feed would then report their deletion.
    IF EXISTS (SELECT FROM dujiang.slots WHERE needs_cleanup) THEN
        RAISE EXCEPTION 'the cleanup after a split has not finished';
    END IF;
    FOR target IN SELECT relations.* FROM relations JOIN feeds ON id = feed WHERE role = feed_role LOOP
        PERFORM attach(target) WHERE NOT is_attached(target);
        IF target.is_root THEN
            EXECUTE format('GRANT USAGE ON SCHEMA %I TO %I; GRANT SELECT ON %s TO %2$I',
                split_part(target.name, '.', 1), feed_role, target.relation::regclass);
        END IF;
    END LOOP;
    PERFORM setval('last_start', pg_current_xact_id()::text::bigint);
    UPDATE feeds SET epoch = unit_epoch, head = first, confirmed = first, removable = first, removable_since = now(), removed = first
    WHERE role = feed_role AND epoch IS NULL;
END
$$;

-- Gives positions to the transactions that have committed since the last call, in the order of their last changes.
-- If a transaction has read or overwritten a row of another transaction before its own last change, it therefore comes later.
CREATE FUNCTION assign_positions() RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT SET enable_seqscan = off AS $$
DECLARE
    own feeds;
    base bigint;
BEGIN
    FOR own IN SELECT * FROM feeds WHERE epoch IS NOT NULL AND stop_reason IS NULL AND EXISTS (SELECT FROM pending WHERE feed = id)
        FOR UPDATE SKIP LOCKED
    LOOP
        base := greatest(own.head, clock_position());
        WITH taken AS (DELETE FROM pending WHERE feed = own.id RETURNING transaction),
        -- The constants approximate the tuple headers and index entries of a transaction and of a change.
        measured AS (
            SELECT * FROM taken, LATERAL (
                SELECT count(*) + 3 AS length, max(number) AS last_number, 120 + sum(110 + octet_length(old_row) + octet_length(new_row)) AS bytes,
                    max(octet_length(old_row)::bigint + octet_length(new_row)) AS largest
                FROM changes WHERE feed = own.id AND transaction = taken.transaction HAVING count(*) > 0) AS sizes),
        inserted AS (
            INSERT INTO transactions
            SELECT own.id, base + sum(length) OVER earlier, base + sum(length) OVER earlier - length + 1, transaction,
                own.total_bytes + sum(bytes) OVER earlier - bytes, now()
            FROM measured WINDOW earlier AS (ORDER BY last_number ROWS UNBOUNDED PRECEDING))
        -- A sidecar accepts messages of up to 64 MiB.
        UPDATE feeds SET (head, total_bytes, stop_reason) = (
            SELECT base + sum(length), own.total_bytes + sum(bytes), CASE WHEN max(largest) > 32 << 20 THEN 'a change is larger than 32 MiB' END
            FROM measured)
        WHERE id = own.id AND EXISTS (TABLE measured);
    END LOOP;

    DELETE FROM pending WHERE feed = 0;
    IF FOUND THEN
        PERFORM follow_schema();
    END IF;
END
$$;

-- The sessions that stream changes. A consumer's role cannot write, so `read` puts the confirmed position into `application_name`.
CREATE VIEW streams AS
SELECT usename::text AS role, substring(application_name, '\d{1,18}$')::bigint AS confirmed FROM pg_stat_activity
WHERE application_name ~ '^dujiang-feed \d+$';

-- The size and the age of the changes after a position. Returns nulls if there are none.
CREATE FUNCTION backlog(own feeds, after bigint, OUT bytes bigint, OUT seconds integer) STABLE BEGIN ATOMIC
    SELECT own.total_bytes - bytes_before, greatest(0, extract(epoch FROM now() - ordered_at))::integer FROM transactions
    WHERE feed = own.id AND end_position > after ORDER BY end_position LIMIT 1;
END;

-- Records the consumer's progress, and stops the feed if its backlog exceeds `limit_bytes`.
CREATE FUNCTION enforce_limit(feed_role text, limit_bytes bigint) RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    own feeds;
    reached bigint;
BEGIN
    SELECT * INTO own FROM feeds WHERE role = feed_role AND epoch IS NOT NULL AND stop_reason IS NULL;
    SELECT max(end_position) INTO reached FROM transactions
    WHERE feed = own.id AND end_position <= (SELECT max(confirmed) FROM streams WHERE role = feed_role);
    UPDATE feeds SET confirmed = reached WHERE id = own.id AND confirmed < reached;

    -- Kafka Connect can confirm a position before it has stored that position, so confirmed changes stay for two more minutes.
    UPDATE feeds SET removed = removable, removable = confirmed, removable_since = now()
    WHERE id = own.id AND removed < confirmed AND removable_since < now() - interval '2 minutes';
    UPDATE feeds SET removed = confirmed, removable = confirmed WHERE id = own.id AND (backlog(feeds, removed)).bytes > limit_bytes;

    PERFORM stop(id, format('the consumer fell more than %s MiB behind', limit_bytes >> 20)) FROM feeds
    WHERE id = own.id AND (backlog(feeds, confirmed)).bytes > limit_bytes;
EXCEPTION WHEN lock_not_available THEN
    -- An open transaction is stopping this feed. The other feeds must not wait for that transaction.
    NULL;
END
$$;

-- LISTEN and NOTIFY need no privilege, and a listener in a transaction retains the notification queue, which counts toward the
-- database's size limit. A thousandth of the queue is 8 MiB. Measuring the queue also removes what no listener needs any more.
CREATE FUNCTION limit_notifications() RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    IF pg_notification_queue_usage() > 0.001 THEN
        PERFORM pg_terminate_backend(pid) FROM pg_stat_activity WHERE starts_with(usename, 'dujiang_feed_') AND state <> 'idle';
    END IF;
END
$$;

-- Deletes a batch of the changes that no consumer can read any more.
CREATE FUNCTION prune() RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT SET enable_seqscan = off AS $$
DECLARE
    own feeds;
    batch CONSTANT integer := 20000;
    ids bigint[];
BEGIN
    FOR own IN TABLE feeds LOOP
        IF own.epoch IS NULL OR own.stop_reason IS NOT NULL THEN
            WITH taken AS (DELETE FROM pending WHERE feed = own.id RETURNING transaction) SELECT ARRAY(TABLE taken) INTO ids;
            DELETE FROM changes WHERE feed = own.id AND transaction = ANY (ids);
            own.removed := own.head;
        END IF;
        WITH taken AS (
            DELETE FROM transactions WHERE ctid = ANY (ARRAY(
                SELECT ctid FROM transactions WHERE feed = own.id AND end_position <= own.removed ORDER BY end_position LIMIT batch))
            RETURNING transaction)
        SELECT ARRAY(TABLE taken) INTO ids;
        DELETE FROM changes WHERE feed = own.id AND transaction = ANY (ids);
    END LOOP;
END
$$;

-- The last statement of the agent's transactions. Positions assigned after the seal of an upgrade would not reach the new database.
CREATE FUNCTION check_fence() RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    IF pg_current_xact_id_if_assigned() IS NOT NULL AND (SELECT isempty(admitted) FROM dujiang.slots FOR SHARE) THEN
        RAISE EXCEPTION 'the database is closed' USING ERRCODE = 'DJ001';
    END IF;
END
$$;

-- Names an undeclared table that the consumer could read. PostgreSQL cannot exempt one role from a grant to PUBLIC.
CREATE FUNCTION exposure(own feeds) RETURNS text STABLE BEGIN ATOMIC
    SELECT format('the consumer could also read %s.%s; revoke SELECT on it from PUBLIC', nspname, relname)
    FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace
    WHERE relkind IN ('r', 'p', 'v', 'm', 'f') AND nspname !~ '^(pg_|information_schema$|dujiang$|dujiang_altered_)'
        AND nspname || '.' || relname <> ALL (own.tables)
        AND has_schema_privilege(to_regrole(own.role), n.oid, 'USAGE') AND has_any_column_privilege(to_regrole(own.role), c.oid, 'SELECT')
        AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (c.tableoid, c.oid, 'e'))
    ORDER BY 1 LIMIT 1;
END;

-- Names a privilege that `start` has granted and the application has revoked. Without the privilege, no snapshot is possible.
CREATE FUNCTION missing_privilege(own feeds) RETURNS text STABLE BEGIN ATOMIC
    SELECT format('a privilege of the feed was revoked; run `GRANT %s TO %s`', privilege, quote_ident(own.role))
    FROM relations JOIN pg_class AS c ON c.oid = relation, LATERAL (VALUES
        ('USAGE ON SCHEMA ' || relnamespace::regnamespace, has_schema_privilege(to_regrole(own.role), relnamespace, 'USAGE')),
        ('SELECT ON ' || relation::regclass, has_table_privilege(to_regrole(own.role), relation, 'SELECT'))) AS needed (privilege, is_held)
    WHERE feed = own.id AND is_root AND own.epoch IS NOT NULL AND NOT is_held
    ORDER BY 1 LIMIT 1;
END;

-- Why a feed must not be read although it has not stopped.
CREATE FUNCTION access_error(own feeds) RETURNS text STABLE SET jit = off RETURN coalesce(exposure(own), missing_privilege(own));

REVOKE ALL ON ALL FUNCTIONS IN SCHEMA pg_dujiang_feed FROM PUBLIC;
-- Triggers call it as the writing role. Without USAGE on the schema, the application cannot call it directly.
GRANT EXECUTE ON FUNCTION capture TO PUBLIC;
