-- Imports from a legacy system, and the numbers by which its customers keep reaching their accounts.

SET LOCAL lock_timeout = '5s';

CREATE TABLE imports (
    import_id text COLLATE "C" PRIMARY KEY,
    state text COLLATE "C" NOT NULL
        CHECK (state IN ('loading', 'held', 'live', 'draining', 'sealed', 'returned', 'discarded')),
    -- The business day of its start, and the last one on which all its accounts were loaded and reconciled, or unloaded.
    started_on date NOT NULL DEFAULT booking_day(),
    current_on date NOT NULL DEFAULT booking_day(),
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

-- Imports that have never been live. End of day skips their accounts, for which the legacy system computes interest.
CREATE VIEW preloaded_imports AS SELECT import_id FROM imports WHERE state IN ('loading', 'held', 'discarded');

-- The contractual instalments of imported loans, less what the legacy system has collected. The auditor starts from them.
CREATE TABLE imported_instalments (
    account text COLLATE "C" NOT NULL,
    due date NOT NULL,
    principal_minor bigint NOT NULL CHECK (principal_minor >= 0),
    interest_minor bigint NOT NULL CHECK (interest_minor >= 0),
    PRIMARY KEY (account, due)
);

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

-- Whether nobody but this import has contributed to a customer's KYC record.
CREATE FUNCTION owns_kyc(import text, of_customer text) RETURNS boolean LANGUAGE plpgsql STABLE SET enable_seqscan = off AS $$
BEGIN
    RETURN NOT EXISTS (SELECT FROM identity_documents WHERE customer = of_customer AND import_id IS DISTINCT FROM import)
        AND NOT EXISTS (SELECT FROM relations WHERE customer = of_customer)
        AND NOT EXISTS (SELECT FROM journal WHERE kind = 'customer' AND object = of_customer AND action = 'customer_step');
END
$$;

-- Deletes a customer's documents if the import owns the KYC record, and returns whether it does. Otherwise they become permanent.
CREATE FUNCTION clear_imported_kyc(import text, of_customer text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    PERFORM FROM customers WHERE customer = of_customer FOR NO KEY UPDATE;
    IF NOT owns_kyc(import, of_customer) THEN
        UPDATE identity_documents SET import_id = NULL WHERE customer = of_customer AND num_nulls(import_id) = 0;
        RETURN false;
    END IF;

    PERFORM FROM accounts WHERE customer = of_customer ORDER BY account FOR NO KEY UPDATE;
    DELETE FROM identity_documents WHERE customer = of_customer;
    DELETE FROM identities WHERE customer = of_customer;
    DELETE FROM kyc_expirations WHERE customer = of_customer;
    RETURN true;
END
$$;

-- Plans are cached while the tables are still small.
CREATE FUNCTION import_kyc(import text, records jsonb) RETURNS void LANGUAGE plpgsql SET enable_seqscan = off SET jit = off AS $$
DECLARE
    today CONSTANT date := booking_day();
    kyc record;
BEGIN
    FOR kyc IN
        SELECT * FROM jsonb_to_recordset(records) AS given (customer text, state text, kind text, birth_date date, incapable boolean,
            identity text, details jsonb, valid_from date, valid_until date) ORDER BY customer
    LOOP
        CONTINUE WHEN NOT clear_imported_kyc(import, kyc.customer);

        UPDATE customers SET state = kyc.state, kind = kyc.kind, birth_date = kyc.birth_date, incapable = kyc.incapable WHERE customer = kyc.customer;
        INSERT INTO identities VALUES (kyc.identity, kyc.customer) ON CONFLICT DO NOTHING;
        INSERT INTO identity_documents (customer, document, details, valid_from, valid_until, import_id)
        VALUES (kyc.customer, 1, kyc.details, kyc.valid_from, kyc.valid_until, import);
        IF kyc.state = 'active' AND kyc.valid_until < today THEN
            INSERT INTO kyc_expirations (customer, since) VALUES (kyc.customer, kyc.valid_until + 1);
        END IF;
    END LOOP;
END
$$;

-- Removes a page of an ended import's KYC records and claims, and returns whether there were any.
CREATE FUNCTION forget_kyc(import text) RETURNS boolean LANGUAGE plpgsql SET enable_seqscan = off SET jit = off AS $$
DECLARE
    page CONSTANT text[] := ARRAY(SELECT customer FROM identity_documents WHERE import_id = import LIMIT 1000);
    number text;
BEGIN
    FOREACH number IN ARRAY page LOOP
        -- A suspension must go on applying to the accounts that stay.
        IF EXISTS (SELECT FROM accounts WHERE customer = number AND import_id IS DISTINCT FROM import AND state <> 'closed') THEN
            UPDATE identity_documents SET import_id = NULL WHERE customer = number;
        ELSIF clear_imported_kyc(import, number) THEN
            UPDATE customers SET state = NULL, kind = NULL, birth_date = NULL, incapable = false WHERE customer = number;
        END IF;
    END LOOP;

    -- A returned import has served its customers, whose documents stay theirs.
    DELETE FROM identity_claims WHERE digest = ANY (ARRAY(
        SELECT digest FROM identity_claims JOIN preloaded_imports USING (import_id) WHERE import_id = import LIMIT 10000));
    RETURN FOUND OR page <> '{}';
END
$$;
