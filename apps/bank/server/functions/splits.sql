-- The hooks with which the platform splits a unit: prepare_split() and clean_up_split().
--
-- Both units of a split start with all data, and each deletes the customers and accounts of the other unit's slots. No
-- entry is changed. The old unit keeps all entries in its general ledger. The new unit keeps the entries of its
-- accounts for statements and reversals, outside its general ledger. The units then share `journal_id.family`, and are
-- audited together.

-- Entries up to this number belong to another unit's general ledger. It is 0 unless a split has created this unit.
CREATE OR REPLACE FUNCTION inherited_through()
RETURNS bigint
LANGUAGE sql STABLE AS $$
    SELECT coalesce(max(inherited_through), 0) FROM public.splits
$$;

-- The hook that runs while requests are held. It leaves each pending message and order to exactly one unit.
CREATE OR REPLACE FUNCTION prepare_split(kept int4multirange, lost int4multirange, is_new boolean)
RETURNS void
LANGUAGE plpgsql
SET enable_seqscan = off
SET jit = off
AS $$
DECLARE
    inherited journal_id;
BEGIN
    IF EXISTS (SELECT FROM business_day WHERE closing IS NOT NULL)
        OR EXISTS (SELECT FROM splits WHERE NOT is_cleaned_up)
    THEN
        RAISE EXCEPTION
            'end-of-day processing or the cleanup of an earlier split is running; split the unit afterwards';
    END IF;

    INSERT INTO splits (kept, lost, inherited_through, last_deletion_at)
    SELECT kept, lost, CASE WHEN is_new THEN nextval('entry_number') END, max(last_deletion_at) FROM archive_months;

    -- A transfer or a recall follows its payer. Broadcasts stay in the old unit.
    PERFORM unpack_pending_parcels();

    DELETE FROM outbox.messages
    WHERE id = ANY (ARRAY(SELECT id FROM outbox.pending))
        AND coalesce(
            (
                SELECT account_slot(account) <@ lost
                FROM postings
                WHERE posting = coalesce((SELECT posting FROM recalls WHERE recall = messages.id), messages.id)
            ),
            is_new
        );

    -- An order does not record its slot, so the makers submit the pending ones again.
    UPDATE officer_orders SET expires_at = now() WHERE state = 'pending' AND expires_at > now();

    IF is_new THEN
        -- Both units keep the archive's files. The cleanup would change a month that is still being written.
        DELETE FROM archive_months WHERE state IN ('sorting', 'writing');
        TRUNCATE archive_queue, archived_transit;

        TRUNCATE turnovers, gl_aggregates;
        UPDATE business_day SET aggregated_through = inherited_through();

        -- The old unit continues the journal. The ID of the new one is the same if a restore repeats the split.
        SELECT * INTO inherited FROM journal_id;
        TRUNCATE journal, journal_id;

        INSERT INTO journal_id (id, family)
        VALUES (md5(inherited.id || kept::text)::uuid, inherited.family);
    END IF;
END
$$;

-- Trigger function that divides the discrepancies at a split. A discrepancy follows its account, and a gap concerns
-- both units. Discarded records and findings stay in the old unit.
CREATE OR REPLACE FUNCTION split_discrepancies()
RETURNS trigger
LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM discrepancies
    WHERE account IS NOT NULL AND coalesce(account_slot(account) <@ NEW.lost, NEW.inherited_through IS NOT NULL);

    IF NEW.inherited_through IS NOT NULL THEN
        TRUNCATE discarded_records, findings;
    END IF;

    RETURN NULL;
END
$$;

-- The name of an account's holder, even if a split has moved the account to another unit.
CREATE OR REPLACE FUNCTION holder_name(of_account text)
RETURNS text
LANGUAGE sql STABLE STRICT AS $$
    SELECT coalesce(
        (SELECT name FROM public.accounts JOIN public.customers USING (customer) WHERE account = of_account),
        (SELECT name FROM public.moved_holders WHERE account = of_account)
    )
$$;

-- Deletes the customers that have moved to the other unit, with their accounts. Tables with foreign keys come first.
CREATE OR REPLACE FUNCTION delete_customers(moved text[])
RETURNS void
LANGUAGE plpgsql
-- For thousands of keys the planner prefers a scan, and each batch would then read the whole table.
SET random_page_cost = 1
AS $$
DECLARE
    numbers text[] := ARRAY(SELECT account FROM accounts WHERE customer = ANY (moved));
    name text;
BEGIN
    INSERT INTO moved_holders
    SELECT account, customers.name FROM accounts JOIN customers USING (customer) WHERE customer = ANY (moved)
    ON CONFLICT DO NOTHING;

    -- The entries of these accounts outlive the rows that name their newest payments.
    INSERT INTO chain_anchors
    SELECT account, last_payment_on, last_payment
    FROM accounts
    WHERE account = ANY (numbers)
        AND NOT is_anchored(last_payment)
        AND EXISTS (SELECT FROM postings WHERE first_entry = last_payment OFFSET 0);

    FOREACH name IN ARRAY ARRAY[
        'account_blocks', 'account_usage', 'payment_files', 'scheduled_files', 'deposit_state', 'overdrafts',
        'payees', 'time_deposits', 'loan_state', 'repayment_schedule', 'credit_state', 'loan_agreements',
        'receivables', 'imported_instalments', 'accounts'
    ] LOOP
        EXECUTE format('DELETE FROM %I WHERE account = ANY ($1)', name) USING numbers;
    END LOOP;

    FOREACH name IN ARRAY ARRAY['identities', 'identity_documents', 'relations', 'kyc_expirations', 'customers'] LOOP
        EXECUTE format('DELETE FROM %I WHERE customer = ANY ($1)', name) USING moved;
    END LOOP;
END
$$;

-- Deletes the holders of the next accounts in the lost slots. Returns false if there are no such accounts.
--
-- An account number begins with its slot, so one batch changes adjacent pages. In the order of customers, each batch
-- would change pages all over the unit, and a unit that exceeds its memory would read and write each page many times.
CREATE OR REPLACE FUNCTION delete_next_holders(pending splits)
RETURNS boolean
LANGUAGE plpgsql
SET enable_sort = off
AS $$
DECLARE
    -- The session's position only skips deleted index entries. Another session can safely begin at the first account.
    setting CONSTANT text := 'bank.last_account_of_split_' || pending.split;
    slots int4range;
    previous text COLLATE "C";
    through text;
    holders text[];
BEGIN
    FOR slots IN SELECT unnest(pending.lost) LOOP
        previous := greatest(lpad(lower(slots)::text, 5, '0'), current_setting(setting, true));

        SELECT max(account), array_agg(DISTINCT customer)
        INTO through, holders
        FROM (
            SELECT account, customer
            FROM accounts
            WHERE account > previous AND account < lpad(upper(slots)::text, 5, '0')
            ORDER BY account LIMIT 2000
        ) AS batch;

        holders := ARRAY(SELECT holder FROM unnest(holders) AS holder WHERE customer_slot(holder) <@ pending.lost);

        IF holders <> '{}' THEN
            PERFORM delete_customers(holders);
            PERFORM set_config(setting, through, false);
            RETURN true;
        END IF;
    END LOOP;

    RETURN false;
END
$$;

-- Deletes the inherited postings in a range of IDs that concern no account of the new unit.
CREATE OR REPLACE FUNCTION delete_foreign_postings(pending splits, through uuid)
RETURNS void
LANGUAGE plpgsql
-- The planner cannot know that a posting's range of entries is short, and would scan all entries for each batch.
SET enable_seqscan = off
SET enable_bitmapscan = off
SET enable_hashjoin = off
SET enable_mergejoin = off
SET enable_material = off
AS $$
DECLARE
    foreign_postings uuid[];
BEGIN
    WITH deleted AS (
        DELETE FROM postings
        WHERE posting > pending.examined_posting
            AND posting <= through
            AND first_entry <= pending.inherited_through
            -- Vouchers are kept, because they are reversed in the unit that owns their member's name.
            AND NOT coalesce(account_slot(account) <@ pending.kept, kind IN ('voucher', 'reversal'))
            AND CASE
                -- Inline entries are those of the account and of the payee.
                WHEN account_balance IS NOT NULL
                    THEN payee_balance IS NULL OR NOT account_slot(to_account) <@ pending.kept
                ELSE NOT EXISTS (
                    SELECT FROM entries_between(first_entry, last_entry) AS leg
                    WHERE leg.booking_day = postings.booking_day AND account_slot(leg.account) <@ pending.kept
                )
            END
        RETURNING posting, first_entry, last_entry, account_balance
    ),
    legs AS (
        DELETE FROM entry_rows AS entries
        USING deleted
        WHERE account_balance IS NULL AND entry BETWEEN first_entry AND last_entry AND entries.posting = deleted.posting
    )
    SELECT array_agg(posting)
    INTO foreign_postings
    FROM deleted;

    DELETE FROM exchanges WHERE posting = ANY (foreign_postings);
    DELETE FROM payments_in WHERE posting = ANY (foreign_postings);
    DELETE FROM payments_out WHERE posting = ANY (foreign_postings);
    DELETE FROM recalls WHERE posting = ANY (foreign_postings);
END
$$;

-- The hook that runs after the cutover. It deletes one batch, and returns whether more remain. Background jobs wait
-- until the cleanup has finished.
CREATE OR REPLACE FUNCTION clean_up_split()
RETURNS boolean
LANGUAGE plpgsql
SET jit = off
AS $$
DECLARE
    pending splits;
    batch text[];
    through uuid;
BEGIN
    SELECT * INTO pending FROM splits WHERE NOT is_cleaned_up FOR UPDATE;

    IF NOT FOUND THEN
        RETURN false;
    END IF;

    -- First the other unit's customers, with their accounts.
    IF pending.examined_customer = '' THEN
        IF delete_next_holders(pending) THEN
            RETURN true;
        END IF;
    END IF;

    -- Then the other unit's remaining customers, who have no account.
    batch := ARRAY(
        SELECT customer
        FROM customers
        WHERE customer > pending.examined_customer
        ORDER BY customer LIMIT 2000
    );

    IF batch <> '{}' THEN
        PERFORM delete_customers(
            ARRAY(SELECT customer FROM unnest(batch) AS customer WHERE customer_slot(customer) <@ pending.lost)
        );

        UPDATE splits SET examined_customer = batch[cardinality(batch)] WHERE split = pending.split;
        RETURN true;
    END IF;

    -- Then, only in the new unit, the postings of those accounts.
    IF pending.inherited_through IS NOT NULL AND pending.examined_posting IS NOT NULL THEN
        through := (
            SELECT posting
            FROM postings
            WHERE posting > pending.examined_posting
            ORDER BY posting OFFSET 10000 LIMIT 1
        );

        PERFORM delete_foreign_postings(pending, coalesce(through, 'ffffffff-ffff-ffff-ffff-ffffffffffff'));
        UPDATE splits SET examined_posting = through WHERE split = pending.split;
        RETURN true;
    END IF;

    -- Finally the remaining tables, in one transaction.
    DELETE FROM archived_balances WHERE pending.inherited_through IS NOT NULL AND account_slot(account) <@ pending.lost;
    DELETE FROM payment_claims WHERE slot <@ pending.lost;
    DELETE FROM payment_outcomes WHERE account_slot(account) <@ pending.lost;
    DELETE FROM holds WHERE account_slot(account) <@ pending.lost;
    DELETE FROM suspense WHERE account_slot(account) <@ pending.lost;

    DELETE FROM payments_out
    USING postings
    WHERE payments_out.posting = postings.posting AND account_slot(account) <@ pending.lost;

    DELETE FROM recalls
    USING postings
    WHERE recalls.posting = postings.posting AND account_slot(account) <@ pending.lost;

    UPDATE splits SET is_cleaned_up = true WHERE split = pending.split;
    RETURN false;
END
$$;
