-- The platform's schema in every unit's database. The agent runs this as superuser when the unit is initialized, and
-- again if an object was altered. Single-user mode ends a command at a semicolon followed by an empty line, so
-- function bodies contain no empty lines.

CREATE SCHEMA dujiang;
GRANT USAGE ON SCHEMA dujiang TO PUBLIC;
-- Even a read-only role could create a large object.
REVOKE ALL ON FUNCTION pg_catalog.lo_creat, pg_catalog.lo_create, pg_catalog.lo_from_bytea FROM PUBLIC;

-- The epoch of this database's last promotion. The agent inserts the only row at initialization.
CREATE TABLE dujiang.fence (
    only_row boolean PRIMARY KEY DEFAULT true CHECK (only_row),
    unit text NOT NULL,
    epoch bigint NOT NULL
);
GRANT SELECT ON dujiang.fence TO PUBLIC;

-- The slots that the application may use. The table is empty until the unit takes part in a transfer.
CREATE TABLE dujiang.slots (
    only_row boolean PRIMARY KEY DEFAULT true CHECK (only_row),
    generation bigint NOT NULL,
    admitted int4multirange NOT NULL,
    -- The slots whose data it holds, also while it admits none.
    owned int4multirange NOT NULL,
    -- The slots that it has lost in splits. No record can bring them back.
    released int4multirange NOT NULL DEFAULT '{}',
    -- For each unit that has discarded commits, the first epoch whose messages the application may accept.
    sender_epochs jsonb,
    -- Whether the application's `prepare` hook has run, and its `cleanup` hook has not finished.
    needs_cleanup boolean NOT NULL DEFAULT false,
    -- The online import in the record of this generation. A restored control store learns of it from here.
    import json
);
GRANT SELECT ON dujiang.slots TO PUBLIC;
GRANT UPDATE (owned, released, needs_cleanup) ON dujiang.slots TO dujiang_maintenance;

-- The promotions without proof, each written with the fence. While one is pending, no role that can write may log in.
CREATE TABLE dujiang.promotions (
    epoch bigint PRIMARY KEY,
    -- The former primary's last write probe that this database has. Later commits may be lost.
    complete_until timestamptz NOT NULL,
    is_pending boolean NOT NULL
);
GRANT SELECT ON dujiang.promotions TO PUBLIC;

-- Positions in logical replication: a subscriber that has a marker has every earlier commit of its publisher.
CREATE TABLE dujiang.markers (token text PRIMARY KEY);
-- Not TRIGGER: the application's code runs as this role, and a superuser writes the table too.
GRANT SELECT, INSERT, DELETE ON dujiang.markers TO dujiang_maintenance;

-- What an online import has replaced, until it is finalized: a plain dump, and statements that set the defaults of the application's role.
CREATE TABLE dujiang.replaced_data (import text PRIMARY KEY, dump text, settings text);
GRANT SELECT ON dujiang.replaced_data TO PUBLIC;

-- The sync sets that commits may wait for: one current row, and several while the set changes. A replaced set
-- stays valid for statements that began before the change. `names` is the value of synchronous_standby_names.
CREATE TABLE dujiang.sync_sets (
    names text PRIMARY KEY,
    members text[] NOT NULL,
    required_acks integer NOT NULL,
    valid_until timestamptz NOT NULL DEFAULT 'infinity'
);

-- Target of the agent's write probe. A failing disk can serve reads and pass health checks for minutes.
CREATE TABLE dujiang.probe (
    only_row boolean PRIMARY KEY DEFAULT true CHECK (only_row),
    written_at timestamptz NOT NULL DEFAULT now()
);
INSERT INTO dujiang.probe DEFAULT VALUES;

-- pg_dump reads every table.
GRANT SELECT ON dujiang.markers, dujiang.sync_sets, dujiang.probe TO PUBLIC;

-- Statement statistics, if this PostgreSQL build includes the extension.
DO $$ BEGIN
    IF EXISTS (SELECT FROM pg_available_extensions WHERE name = 'pg_stat_statements') THEN
        CREATE EXTENSION pg_stat_statements SCHEMA dujiang;
    END IF;
END $$;

-- The first statement of every transaction of an application.
-- DJ001: the request was meant for another epoch or other slots, or this database is not a primary.
-- DJ002: the session would acknowledge commits no other replica has.
CREATE FUNCTION dujiang.enter(expected_epoch bigint, expected_slots int4multirange DEFAULT NULL) RETURNS void
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    current_epoch bigint;
    current_slots int4multirange;
BEGIN
    IF pg_is_in_recovery() THEN
        RAISE EXCEPTION 'this database is a standby' USING ERRCODE = 'DJ001';
    END IF;
    SELECT epoch, (SELECT admitted FROM dujiang.slots) INTO current_epoch, current_slots FROM dujiang.fence;
    IF current_epoch IS DISTINCT FROM expected_epoch THEN
        RAISE EXCEPTION 'epoch % was requested, but the fence is at %', expected_epoch, current_epoch USING ERRCODE = 'DJ001';
    END IF;
    IF isempty(current_slots) OR current_slots <> expected_slots THEN
        RAISE EXCEPTION 'slots % were requested, but the fence admits %', expected_slots, current_slots USING ERRCODE = 'DJ001';
    END IF;
    IF current_setting('synchronous_commit') <> 'on' THEN
        RAISE EXCEPTION 'synchronous_commit must be on' USING ERRCODE = 'DJ002';
    END IF;
END
$$;

-- The commit proof. For a session with a replication origin, PostgreSQL records two values at every commit:
-- the end of the commit record, and a number that the session has chosen before, here called its commit counter. Only
-- a superuser can change either. A counter rises only after a proof, so every commit with a lower one is replicated.
-- There are more origins than connections (origins.rs).
DO $$ BEGIN
    PERFORM pg_replication_origin_create(name)
    FROM generate_series(1, 352) AS number, concat('dujiang_session_', number) AS name
    WHERE pg_replication_origin_oid(name) IS NULL;
END $$;

-- A counter is a time in microseconds, which tells origins apart. It is also the timestamp of its commits, so a transaction ID leads to it.
CREATE FUNCTION dujiang.counter_time(counter pg_lsn) RETURNS timestamptz LANGUAGE sql STABLE
    AS $$ SELECT timestamptz 'epoch' + (counter - '0/0'::pg_lsn)::bigint * interval '1 microsecond' $$;

CREATE FUNCTION dujiang.next_counter(counter pg_lsn) RETURNS pg_lsn LANGUAGE sql
    AS $$ SELECT greatest(counter + 1, '0/0'::pg_lsn + extract(epoch FROM clock_timestamp()) * 1000000) $$;

-- Gives the session an origin. It keeps that origin's counter, because the last session may have left a commit unproven.
CREATE FUNCTION dujiang.track_commits() RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    number integer := 0;
    counter pg_lsn;
BEGIN
    -- The lowest free one, because after_commit reads all that have ever been used.
    WHILE NOT pg_replication_origin_session_is_setup() LOOP
        number := number + 1;
        BEGIN
            PERFORM pg_replication_origin_session_setup('dujiang_session_' || number);
        EXCEPTION WHEN object_in_use THEN
            NULL;
        END;
    END LOOP;
    IF number > 0 THEN
        counter := coalesce(pg_replication_origin_session_progress(false), dujiang.next_counter(NULL));
        PERFORM pg_replication_origin_xact_setup(counter, dujiang.counter_time(counter));
    END IF;
END
$$;

-- The last statement before the COMMIT of a write. It refuses a commit that would be visible before it is replicated.
-- DJ002: as above. DJ003: synchronous_standby_names is not a value that the agent has set.
CREATE FUNCTION dujiang.before_commit() RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF current_setting('synchronous_commit') <> 'on' THEN
        RAISE EXCEPTION 'synchronous_commit must be on' USING ERRCODE = 'DJ002';
    END IF;
    PERFORM dujiang.track_commits() FROM dujiang.sync_sets
    WHERE names = current_setting('synchronous_standby_names') AND statement_timestamp() <= valid_until;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'synchronous_standby_names is overridden' USING ERRCODE = 'DJ003';
    END IF;
END
$$;

-- Returns once the sync set has flushed the session's commits, and the WAL up to `commit_end`. It does not trust
-- PostgreSQL's own wait, which a setting can skip, and a cancellation or a reload can end.
-- DJ004: a commit is not proven to be on the sync set; its outcome is unknown.
CREATE FUNCTION dujiang.after_commit(commit_end pg_lsn DEFAULT NULL) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- This also flushes an asynchronous commit, which could not be sent otherwise. It is 0/0 if track_commits was cancelled.
    counter pg_lsn := coalesce(pg_replication_origin_session_progress(true), '0/0');
BEGIN
    SELECT greatest(commit_end, max(local_lsn)) INTO commit_end FROM pg_show_replication_origin_status() WHERE remote_lsn = counter;
    IF commit_end = '0/0' THEN
        RETURN;
    END IF;
    -- The pauses grow from 1 ms and add up to about four seconds.
    FOR attempt IN 1..180 LOOP
        IF EXISTS (SELECT FROM dujiang.sync_sets WHERE valid_until = 'infinity' AND required_acks <= (
            SELECT count(DISTINCT application_name)
            FROM pg_stat_get_wal_senders() AS sender, pg_stat_get_activity(sender.pid)
            WHERE application_name = ANY (members) AND flush_lsn >= commit_end
        )) THEN
            counter := dujiang.next_counter(counter);
            PERFORM pg_replication_origin_xact_setup(counter, dujiang.counter_time(counter));
            RETURN;
        END IF;
        -- An older snapshot would not show that a sync set has been replaced.
        EXIT WHEN current_setting('transaction_isolation') <> 'read committed';
        PERFORM pg_sleep(attempt * 0.00025), pg_stat_clear_snapshot();
    END LOOP;
    RAISE EXCEPTION 'the sync set has not flushed WAL up to %', commit_end USING ERRCODE = 'DJ004';
END
$$;

-- The part of `replicated_snapshot` that needs privileges.
CREATE FUNCTION dujiang.prove_commits_since(proven pg_snapshot) RETURNS text LANGUAGE plpgsql SECURITY DEFINER
    SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET jit = off AS $$
DECLARE
    snapshot CONSTANT pg_snapshot := pg_current_snapshot();
    first_id CONSTANT bigint := pg_snapshot_xmax(proven)::text;
    next_id CONSTANT bigint := pg_snapshot_xmax(snapshot)::text;
    commit_end pg_lsn;
BEGIN
    -- The origins whose current counter has a newly visible commit. The second column flushes asynchronous ones.
    SELECT max(local_lsn), count(pg_replication_origin_progress(external_id, true)) INTO commit_end
    FROM pg_show_replication_origin_status()
    -- Waiting for all is faster than examining that many transactions.
    WHERE CASE WHEN next_id - first_id NOT BETWEEN 0 AND 20000 THEN true ELSE dujiang.counter_time(remote_lsn) = ANY (ARRAY(
        SELECT pg_xact_commit_timestamp(id::xid)
        FROM (SELECT pg_snapshot_xip(proven) UNION ALL SELECT generate_series(first_id, next_id - 1)::text::xid8) AS ended (id)
        WHERE pg_xact_status(id) = 'committed')) END;
    IF commit_end IS NOT NULL THEN
        PERFORM dujiang.after_commit(commit_end);
    END IF;
    RETURN snapshot;
END
$$;

-- Whether the sync set has flushed all WAL written so far, including that of asynchronous commits.
CREATE FUNCTION dujiang.is_replicated() RETURNS boolean
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    written pg_lsn := pg_current_wal_insert_lsn();
BEGIN
    RETURN pg_current_wal_flush_lsn() >= written AND EXISTS (
        SELECT FROM dujiang.sync_sets WHERE valid_until = 'infinity' AND required_acks <= (
            SELECT count(DISTINCT application_name)
            FROM pg_stat_get_wal_senders() AS sender, pg_stat_get_activity(sender.pid)
            WHERE application_name = ANY (members) AND flush_lsn >= written));
END
$$;

GRANT EXECUTE ON FUNCTION dujiang.enter, dujiang.track_commits, dujiang.before_commit,
    dujiang.after_commit, dujiang.prove_commits_since, dujiang.is_replicated TO PUBLIC;
