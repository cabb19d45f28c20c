-- Locks version 0.1 of the bank out of a ledger that has inline entries or archived postings. That version would omit
-- payers from statements, and would compute past balances and interest without the archived entries.
--
-- The lockout is recorded in place of the checksum of migration 25, which later migrations have replaced. The platform
-- reads that record, and refuses a rollback. If version 0.1 starts nevertheless, require_compatible_reader() stops its
-- requests.

CREATE OR REPLACE FUNCTION is_version_0_1_locked_out()
RETURNS boolean
LANGUAGE sql STABLE PARALLEL SAFE AS $$
    SELECT EXISTS (
        SELECT FROM public.dujiang_migrations WHERE component = 'bank' AND version = 25 AND checksum LIKE 'locked out%'
    )
$$;

-- Later versions call their sessions `bank/sdk`. A traced request puts its trace ID before the name.
CREATE OR REPLACE FUNCTION is_session_of_version_0_1(application_name text)
RETURNS boolean
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT application_name ~ '^([0-9a-f]+ )?bank$'
$$;

-- Call this function in the transaction that makes the ledger unreadable for version 0.1. The function fails while that
-- version serves the unit. The platform reads the new checksum, and refuses a rollback.
CREATE OR REPLACE FUNCTION lock_out_version_0_1()
RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF public.is_version_0_1_locked_out() THEN
        RETURN;
    END IF;

    IF EXISTS (
        SELECT FROM pg_stat_activity
        WHERE datname = current_database() AND public.is_session_of_version_0_1(application_name)
    ) THEN
        RAISE EXCEPTION 'version 0.1 of the bank is still connected to this unit; finish the upgrade first';
    END IF;

    INSERT INTO public.dujiang_migrations (component, version, checksum)
    VALUES ('bank', 25, convert_to('locked out 0.1.0 at ' || ceil(extract(epoch FROM now())), 'UTF8'))
    ON CONFLICT (component, version) DO UPDATE SET checksum = excluded.checksum;
END
$$;

-- A new database has inline entries from the start. The time 0 is before every release, so the platform refuses a
-- rollback to version 0.1.0, but a pipeline can still return to the release that was running before.
INSERT INTO dujiang_migrations (component, version, checksum)
SELECT 'bank', 25, 'locked out 0.1.0 at 0' FROM ledger_format WHERE is_inline
ON CONFLICT DO NOTHING;

-- Stops an instance of version 0.1 after the lockout. That version reads an account's history from the view `entries`
-- or from latest_entries(), and books by inserting into that view. All three call this function. Returns true for other
-- sessions, such as a DBA's.
CREATE OR REPLACE FUNCTION require_compatible_reader()
RETURNS boolean
LANGUAGE plpgsql STABLE PARALLEL SAFE AS $$
BEGIN
    IF NOT public.is_session_of_version_0_1(current_setting('application_name')) THEN
        RETURN true;
    END IF;

    IF public.is_version_0_1_locked_out() THEN
        RAISE EXCEPTION 'version 0.1 of the bank cannot use a converted or archived ledger; upgrade the bank';
    END IF;

    RETURN true;
END
$$;
