-- Returns the current snapshot, once the sync set has every commit that is visible in it and has an origin. `proven` is an earlier
-- result. It does not wait for a commit that PostgreSQL still hides. Call it in a transaction of its own.
-- A caller that minds the read lease (read_lease.rs) puts `+` before `proven`. For any other caller, the call's own commit waits for the
-- sync set, which a replaced primary has lost. The read-only roles must not commit.
CREATE OR REPLACE FUNCTION dujiang.replicated_snapshot(proven text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    snapshot text := pg_catalog.pg_current_snapshot()::pg_catalog.text;
BEGIN
    -- It follows every read, so the case without a new commit changes neither role nor settings.
    IF pg_catalog.texteq(pg_catalog.textcat('+', snapshot), proven) THEN
        RETURN snapshot;
    END IF;
    snapshot := dujiang.prove_commits_since(pg_catalog.ltrim(proven, '+')::pg_catalog.pg_snapshot);
    IF NOT pg_catalog.starts_with(proven, '+') AND NOT pg_catalog.textregexeq(session_user::pg_catalog.text, '^dujiang_(readonly$|feed_)') THEN
        PERFORM pg_catalog.set_config('synchronous_commit', 'on', true), pg_catalog.pg_logical_emit_message(true, 'dujiang.lease', '');
    END IF;
    RETURN snapshot;
END
$$;

