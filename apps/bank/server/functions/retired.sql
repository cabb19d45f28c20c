-- Drops the objects that earlier migrations have created, and that neither this release nor the previous release uses.
--
-- This file comes last, because the definitions that the other files replace can depend on these objects. A contract
-- migration would not do: it forbids a rollback to the previous release, and no other migration may follow it.

DROP RULE IF EXISTS insert_rows ON entries;
DROP FUNCTION IF EXISTS
    latest_entries, require_compatible_reader, lock_out_version_0_1, is_version_0_1_locked_out,
    is_session_of_version_0_1, advance_balances(bigint[], text[], bigint[], text[], bigint[]);

-- The views above have used these indexes until now.
DROP INDEX IF EXISTS postings_by_account, postings_by_payee;

-- The trigger `accounts_record_write_off` has no work, because the server records a write-off before it closes the
-- loan's account. Dropping the trigger would lock `accounts`, so this migration and the running payments would wait for
-- each other.
CREATE OR REPLACE FUNCTION record_write_off_on_closure()
RETURNS trigger
LANGUAGE plpgsql AS $$
BEGIN
    RETURN NULL;
END
$$;
