-- Imports from a legacy system, and the numbers by which its customers keep reaching their accounts.

SET LOCAL lock_timeout = '5s';

CREATE TABLE imports (
    import_id text COLLATE "C" PRIMARY KEY,
    state text COLLATE "C" NOT NULL
        CHECK (state IN ('loading', 'held', 'live', 'draining', 'sealed', 'returned', 'discarded')),
    -- The position of the newest extract in the legacy system's log.
    extract_position bigint NOT NULL DEFAULT 0,
    -- The number of batches taken, and whether a clean reconciliation covers all of them.
    revision bigint NOT NULL DEFAULT 0,
    is_reconciled boolean NOT NULL DEFAULT false,
    -- The digest of a delta, if every batch since the last clean reconciliation came from it.
    unreconciled_delta text COLLATE "C",
    -- Whether it was reconciled while held, after which it takes no batch.
    is_final boolean NOT NULL DEFAULT false,
    -- Entries up to this number are in import_totals.
    totaled_through bigint NOT NULL DEFAULT nextval('entry_number'),
    -- After a final state: the last account that was emptied and closed, and whether all were.
    unloaded_through text COLLATE "C" NOT NULL DEFAULT '',
    is_unloaded boolean NOT NULL DEFAULT false
);

-- Imports whose accounts customers must not change.
CREATE VIEW fenced_imports AS SELECT import_id FROM imports WHERE state NOT IN ('live', 'draining') AND NOT is_unloaded;

-- Account and card numbers, each in the unit that it hashes to. The account is usually in another one.
CREATE TABLE legacy_numbers (
    number text COLLATE "C" PRIMARY KEY,
    account text COLLATE "C" NOT NULL,
    import_id text COLLATE "C" NOT NULL,
    -- Unlike a card, an account's own number cannot move to another account of its import.
    is_account_number boolean NOT NULL DEFAULT false
);

-- Idempotency keys of requests that the legacy system has executed. Their retries are routed to it.
CREATE TABLE legacy_requests (
    number text COLLATE "C" NOT NULL,
    idempotency_key text COLLATE "C" NOT NULL,
    PRIMARY KEY (number, idempotency_key)
);

-- The imported balances of general ledger accounts that have no subledger. Positive for a credit.
CREATE TABLE imported_balances (
    import_id text COLLATE "C" NOT NULL,
    gl text COLLATE "C" NOT NULL,
    currency text COLLATE "C" NOT NULL,
    balance_minor bigint NOT NULL,
    PRIMARY KEY (import_id, gl, currency)
);

-- Sums of an import's entries, for reconciliation.
CREATE TABLE import_totals (
    import_id text COLLATE "C" NOT NULL,
    gl text COLLATE "C" NOT NULL,
    currency text COLLATE "C" NOT NULL,
    balance_minor bigint NOT NULL,
    PRIMARY KEY (import_id, gl, currency)
);

-- The fence. A change of state waits for the transactions that have called booking_day(), and later ones see it here. The
-- server checks earlier, when it locks the accounts; a serialization failure makes it retry and check again.
CREATE FUNCTION reject_fenced_entries() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF EXISTS (SELECT FROM fenced_imports) AND current_setting('bank.is_importing', true) IS DISTINCT FROM 'on' THEN
        IF EXISTS (
            SELECT FROM added
            WHERE (SELECT import_id FROM accounts WHERE accounts.account = added.account) IN (SELECT import_id FROM fenced_imports)
        ) THEN
            RAISE EXCEPTION 'the account is being migrated' USING ERRCODE = 'serialization_failure';
        END IF;
    END IF;
    RETURN NULL;
END
$$;
CREATE TRIGGER entries_fence AFTER INSERT ON entries
    REFERENCING NEW TABLE AS added FOR EACH STATEMENT EXECUTE FUNCTION reject_fenced_entries();

CREATE TRIGGER loan_agreements_no_update BEFORE UPDATE ON loan_agreements
    FOR EACH STATEMENT WHEN (current_setting('bank.is_importing', true) IS DISTINCT FROM 'on')
    EXECUTE FUNCTION reject_change('a loan agreement is immutable');

CREATE FUNCTION reject_during_import() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF EXISTS (SELECT FROM imports WHERE state <> 'live' AND NOT is_unloaded) THEN
        RAISE EXCEPTION 'a migration is in progress; split the unit afterwards';
    END IF;
    RETURN NULL;
END
$$;
CREATE TRIGGER splits_not_during_import BEFORE INSERT ON splits FOR EACH STATEMENT EXECUTE FUNCTION reject_during_import();
