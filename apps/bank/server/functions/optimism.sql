-- The checks of a batch that has decided without locking its accounts; see src/operations/batch/mod.rs.
--
-- The version of an account is the `xmin` of its row, which every change of the row replaces. A failed check is a
-- serialization failure, after which the server repeats the batch with locks.

-- Such a batch does not lock its accounts in one ascending pass. It gives way long before PostgreSQL would look for a
-- deadlock, so that no other transaction becomes the victim.
CREATE OR REPLACE FUNCTION optimistic_lock_timeout()
RETURNS text
LANGUAGE sql IMMUTABLE AS $$
    SELECT '100ms'
$$;

CREATE OR REPLACE FUNCTION require_unchanged(is_unchanged boolean)
RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF is_unchanged IS NOT TRUE THEN
        RAISE EXCEPTION 'another transaction has changed what the batch has read'
            USING ERRCODE = 'serialization_failure';
    END IF;
END
$$;

-- The versions that expect_versions() has left for the next inline entries, or null.
CREATE OR REPLACE FUNCTION expected_versions()
RETURNS xid[]
LANGUAGE sql STABLE AS $$
    SELECT nullif(current_setting('bank.versions', true), '')::xid[]
$$;

-- Locks the accounts `names`, and fails unless they have the `versions`. The other accounts of the batch get inline
-- entries. Their `inline_versions` are compared when their balances are updated, which saves a lookup.
CREATE OR REPLACE FUNCTION expect_versions(names text[], versions xid[], inline_versions text)
RETURNS void
LANGUAGE plpgsql
SET enable_seqscan = off
SET jit = off
SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    usual_timeout CONSTANT text := current_setting('lock_timeout');
BEGIN
    PERFORM set_config('bank.versions', inline_versions, true);

    IF names = '{}' THEN
        RETURN;
    END IF;

    PERFORM set_config('lock_timeout', optimistic_lock_timeout(), true), reject_fenced_accounts(names);

    PERFORM require_unchanged(count(*) = cardinality(names))
    FROM unnest(names, versions) AS expected (name, version),
        LATERAL (SELECT FROM accounts WHERE account = name AND xmin = version FOR NO KEY UPDATE) AS locked;

    PERFORM set_config('lock_timeout', usual_timeout, true);
END
$$;
