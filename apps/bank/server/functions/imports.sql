-- Imports from a legacy system: the fence around their accounts, and their KYC records.

-- The imports whose accounts customers must not change.
CREATE OR REPLACE VIEW fenced_imports AS
SELECT import_id FROM imports WHERE state NOT IN ('live', 'draining') AND NOT is_unloaded;

-- The imports that have never been live. End of day skips their accounts, because the legacy system still computes the
-- interest.
CREATE OR REPLACE VIEW preloaded_imports AS
SELECT import_id FROM imports WHERE state IN ('loading', 'held', 'discarded');

-- Rejects new entries if one of their accounts belongs to a fenced import. A change of an import's state waits for the
-- transactions that have called booking_day(), and later transactions see the new state here. The server checks
-- earlier, when it locks the accounts; the serialization failure makes the server retry and check again.
CREATE OR REPLACE FUNCTION reject_fenced_accounts(names text[])
RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF EXISTS (SELECT FROM fenced_imports) AND current_setting('bank.is_importing', true) IS DISTINCT FROM 'on' THEN
        IF EXISTS (
            SELECT FROM unnest(names) AS name
            WHERE (SELECT import_id FROM accounts WHERE account = name) IN (SELECT import_id FROM fenced_imports)
        ) THEN
            RAISE EXCEPTION 'the account is being migrated' USING ERRCODE = 'serialization_failure';
        END IF;
    END IF;
END
$$;

-- Trigger function that rejects rows of `entry_rows` on the accounts of fenced imports.
CREATE OR REPLACE FUNCTION reject_fenced_entries()
RETURNS trigger
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM reject_fenced_accounts(ARRAY(SELECT account FROM added));
    RETURN NULL;
END
$$;

-- Trigger function that rejects a split while an import is unfinished.
CREATE OR REPLACE FUNCTION reject_during_import()
RETURNS trigger
LANGUAGE plpgsql AS $$
BEGIN
    IF EXISTS (SELECT FROM imports WHERE state <> 'live' AND NOT is_unloaded) THEN
        RAISE EXCEPTION 'a migration is in progress; split the unit afterwards';
    END IF;

    RETURN NULL;
END
$$;

-- Whether only this import has contributed to a customer's KYC record.
CREATE OR REPLACE FUNCTION owns_kyc(import text, of_customer text)
RETURNS boolean
LANGUAGE plpgsql STABLE
SET enable_seqscan = off
AS $$
BEGIN
    RETURN NOT EXISTS (
        SELECT FROM identity_documents
        WHERE customer = of_customer AND import_id IS DISTINCT FROM import
    )
        AND NOT EXISTS (SELECT FROM relations WHERE customer = of_customer)
        AND NOT EXISTS (
            SELECT FROM journal
            WHERE kind = 'customer' AND object = of_customer AND action = 'customer_step'
        );
END
$$;

-- Deletes a customer's documents if the import owns the KYC record, and returns whether the import does. Otherwise the
-- documents become permanent.
CREATE OR REPLACE FUNCTION clear_imported_kyc(import text, of_customer text)
RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM FROM customers WHERE customer = of_customer FOR NO KEY UPDATE;

    IF NOT owns_kyc(import, of_customer) THEN
        UPDATE identity_documents
        SET import_id = NULL
        WHERE customer = of_customer AND num_nulls(import_id) = 0;

        RETURN false;
    END IF;

    PERFORM FROM accounts WHERE customer = of_customer ORDER BY account FOR NO KEY UPDATE;
    DELETE FROM identity_documents WHERE customer = of_customer;
    DELETE FROM identities WHERE customer = of_customer;
    DELETE FROM kyc_expirations WHERE customer = of_customer;
    RETURN true;
END
$$;

-- Stores a page of imported KYC records, except for customers whose record the bank has changed. Sequential scans are
-- off because plans are cached while the tables are still small.
CREATE OR REPLACE FUNCTION import_kyc(import text, records jsonb)
RETURNS void
LANGUAGE plpgsql
SET enable_seqscan = off
SET jit = off
AS $$
DECLARE
    today CONSTANT date := booking_day();
    kyc record;
BEGIN
    FOR kyc IN
        SELECT *
        FROM jsonb_to_recordset(records) AS given (
            customer text, state text, kind text, birth_date date, incapable boolean, identity text,
            details jsonb, valid_from date, valid_until date
        )
        ORDER BY customer
    LOOP
        CONTINUE WHEN NOT clear_imported_kyc(import, kyc.customer);

        UPDATE customers
        SET state = kyc.state, kind = kyc.kind, birth_date = kyc.birth_date, incapable = kyc.incapable
        WHERE customer = kyc.customer;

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
CREATE OR REPLACE FUNCTION forget_kyc(import text)
RETURNS boolean
LANGUAGE plpgsql
SET enable_seqscan = off
SET jit = off
AS $$
DECLARE
    page CONSTANT text[] := ARRAY(SELECT customer FROM identity_documents WHERE import_id = import LIMIT 1000);
    number text;
BEGIN
    FOREACH number IN ARRAY page LOOP
        -- A suspension must go on applying to the accounts that stay.
        IF EXISTS (
            SELECT FROM accounts
            WHERE customer = number AND import_id IS DISTINCT FROM import AND state <> 'closed'
        ) THEN
            UPDATE identity_documents SET import_id = NULL WHERE customer = number;
        ELSIF clear_imported_kyc(import, number) THEN
            UPDATE customers
            SET state = NULL, kind = NULL, birth_date = NULL, incapable = false
            WHERE customer = number;
        END IF;
    END LOOP;

    -- A returned import has served its customers, whose documents stay theirs.
    DELETE FROM identity_claims
    WHERE digest = ANY (
        ARRAY(
            SELECT digest
            FROM identity_claims
            JOIN preloaded_imports USING (import_id)
            WHERE import_id = import
            LIMIT 10000
        )
    );

    RETURN FOUND OR page <> '{}';
END
$$;
