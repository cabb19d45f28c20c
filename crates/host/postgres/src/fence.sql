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

-- The promotions without proof (ADR 0113), each written with the fence. While one is pending, no role that can write may log in.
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

-- The commit proof (ADR 0103). For a session with a replication origin, PostgreSQL records two values at every commit:
-- the end of the commit record, and a number that the session has chosen before, here called its commit counter. Only
-- a superuser can change either. There are more origins than connections (origins.rs).
DO $$ BEGIN
    PERFORM pg_replication_origin_create(name)
    FROM generate_series(1, 352) AS number, concat('dujiang_session_', number) AS name
    WHERE pg_replication_origin_oid(name) IS NULL;
END $$;

-- The counter of the session's last commit. It runs after every read through a sidecar, so it has no wrapper.
CREATE FUNCTION dujiang.commit_counter(flush boolean) RETURNS pg_lsn
    LANGUAGE internal STRICT AS 'pg_replication_origin_session_progress';

-- Gives the session an origin, and returns its counter, which any later commit raises.
CREATE FUNCTION dujiang.track_commits() RETURNS pg_lsn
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
    counter := pg_replication_origin_session_progress(false);
    -- Counters start far apart, so that a counter identifies its origin.
    PERFORM pg_replication_origin_xact_setup(coalesce(counter + 1, (to_hex(pg_backend_pid()) || '/0')::pg_lsn), now());
    RETURN counter;
END
$$;

-- The last statement before the COMMIT of a write. It refuses a commit that would be visible before it is replicated,
-- and saves the counter for after_commit.
-- DJ002: as above. DJ003: synchronous_standby_names is not a value that the agent has set.
CREATE FUNCTION dujiang.before_commit() RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF current_setting('synchronous_commit') <> 'on' THEN
        RAISE EXCEPTION 'synchronous_commit must be on' USING ERRCODE = 'DJ002';
    END IF;
    PERFORM set_config('dujiang.commit_counter', concat(dujiang.track_commits()), false)
    FROM dujiang.sync_sets
    WHERE names = current_setting('synchronous_standby_names') AND statement_timestamp() <= valid_until;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'synchronous_standby_names is overridden' USING ERRCODE = 'DJ003';
    END IF;
END
$$;

-- Returns the counter once the sync set has flushed the session's commits since the counter was `proven`. It does not
-- trust PostgreSQL's own wait, which a setting can skip, and a cancellation or a reload can end.
-- DJ004: a commit is not proven to be on the sync set; its outcome is unknown.
CREATE FUNCTION dujiang.after_commit(
    proven pg_lsn DEFAULT nullif(current_setting('dujiang.commit_counter', true), '')::pg_lsn
) RETURNS pg_lsn
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- This also flushes an asynchronous commit, which could not be sent otherwise.
    counter pg_lsn := pg_replication_origin_session_progress(true);
    commit_end pg_lsn;
BEGIN
    IF counter IS NULL OR counter = proven THEN
        RETURN counter;
    END IF;
    SELECT max(local_lsn), pg_replication_origin_xact_setup(counter + 1, now()) INTO commit_end
    FROM pg_show_replication_origin_status() WHERE remote_lsn = counter;
    -- The pauses grow from 1 ms and add up to about four seconds.
    FOR attempt IN 1..180 LOOP
        IF EXISTS (SELECT FROM dujiang.sync_sets WHERE valid_until = 'infinity' AND required_acks <= (
            SELECT count(DISTINCT application_name)
            FROM pg_stat_get_wal_senders() AS sender, pg_stat_get_activity(sender.pid)
            WHERE application_name = ANY (members) AND flush_lsn >= commit_end
        )) THEN
            RETURN counter;
        END IF;
        -- An older snapshot would not show that a sync set has been replaced.
        EXIT WHEN current_setting('transaction_isolation') <> 'read committed';
        PERFORM pg_sleep(attempt * 0.00025), pg_stat_clear_snapshot();
    END LOOP;
    RAISE EXCEPTION 'the sync set has not flushed WAL up to %', commit_end USING ERRCODE = 'DJ004';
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

GRANT EXECUTE ON FUNCTION dujiang.enter, dujiang.commit_counter, dujiang.track_commits, dujiang.before_commit,
    dujiang.after_commit, dujiang.is_replicated TO PUBLIC;
