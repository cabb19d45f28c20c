-- Lets a payment keep its two entries in its row of `postings`. functions/entries.sql describes the format.

SET LOCAL lock_timeout = '500ms';

CREATE TABLE ledger_format (
    only_row boolean PRIMARY KEY DEFAULT true CHECK (only_row),
    -- Whether the server writes inline entries. In a ledger of version 0.1, `dujiang-bank convert` enables them.
    is_inline boolean NOT NULL,
    -- The conversion has examined the postings whose first entry has at most this number.
    converted_through bigint NOT NULL DEFAULT 0
);
-- A new database gets all migrations in one transaction. Version 0.1 may still serve any other database, even an empty one.
INSERT INTO ledger_format (is_inline) SELECT NOT EXISTS (SELECT FROM dujiang_migrations WHERE applied_at <> now());

CREATE FUNCTION credits_own_account(kind text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT kind IN ('transfer_in', 'deposit', 'payment_in')
$$;

-- All these columns are null if the posting's entries are in `entry_rows`.
ALTER TABLE postings
    -- The balance of `account` after the posting.
    ADD account_balance bigint,
    -- The balance of `to_account` after a transfer within the unit.
    ADD payee_balance bigint,
    -- Of a transfer from another unit: `debtor_account`, `debtor` and `request_key`, which are otherwise in `details`.
    ADD payer_account bigint,
    ADD payer_name text,
    ADD payer_key text,
    -- The general ledger key of `account`.
    ADD account_gl text COLLATE "C",
    -- The general ledger key of the other entry; null for `in_transit`, which has only one key.
    ADD contra_gl text COLLATE "C";

ALTER TABLE postings
    ALTER account_balance SET STATISTICS 10, ALTER payee_balance SET STATISTICS 10, ALTER to_account SET STATISTICS 10,
    ALTER account_gl SET STATISTICS 0, ALTER contra_gl SET STATISTICS 0,
    ALTER payer_account SET STATISTICS 0, ALTER payer_name SET STATISTICS 0, ALTER payer_key SET STATISTICS 0,
    -- Few postings change their state, so a page needs room for only one more row version.
    SET (fillfactor = 98);
