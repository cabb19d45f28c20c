-- The platform's `export` hook, export_restore_facts(): what other databases tell a restored unit.
--
-- A fact is a row (kind, key, body). In all functions, `since` is shortly before the restored time, `slots` are the
-- slots of the restored unit, and `own_slots` are the slots of the database that exports. For example, unit-1 is
-- restored to 10:00, and unit-2 has received 500 yuan from unit-1 at 10:05. unit-2 then exports the fact
-- `transfer_out`, from which unit-1 books the debit again. See docs/reference/hooks.md.

-- The legacy numbers at which this bank has received transfers.
CREATE OR REPLACE VIEW migrated_numbers AS
SELECT number, account
FROM legacy_numbers
WHERE import_id NOT IN (SELECT import_id FROM imports WHERE state IN ('loading', 'held', 'discarded'));

-- The payment details in a credit message, apart from the request's key. CreditMessage::positional() in
-- src/engine/instruction.rs describes the form as an array.
CREATE OR REPLACE FUNCTION credit_details(message jsonb)
RETURNS jsonb
LANGUAGE sql STABLE AS $$
    SELECT CASE jsonb_typeof(message)
        WHEN 'array' THEN jsonb_strip_nulls(jsonb_build_object('debtor', message -> 3 -> 1))
        ELSE (message -> 'details') - 'request_key'
    END
$$;

-- The transfers to other units that are neither pending nor rejected. `delivered_by` is an upper bound of the time of
-- their delivery. A transfer that arrived promptly in a parcel has no message, and neither has a very old transfer.
CREATE OR REPLACE VIEW delivered_transfers AS
SELECT
    posting, state, account, to_account, amount_minor, currency, text, idempotency_key, details, value_day,
    postings.created_at,
    history.body AS message,
    history.outcome,
    jsonb_strip_nulls(jsonb_build_object('debtor', payer_name)) AS parcelled_details,
    greatest(postings.created_at, coalesce(settled_by, postings.created_at + outbox.late_after())) AS delivered_by
FROM postings
LEFT JOIN outbox.history ON id = posting
WHERE postings.kind = 'transfer_out' AND reason IS NULL AND posting NOT IN (SELECT id FROM pending_messages);

-- From a unit that serves after the restore: that unit's side of transfers and recalls, in the form of the postings
-- that the restored unit must have.
CREATE OR REPLACE FUNCTION export_transfers(since timestamptz, slots int4multirange, own_slots int4multirange)
RETURNS TABLE (kind text, key text, body jsonb)
LANGUAGE sql STABLE AS $$
    -- The old unit of a split keeps outdated postings of the other's accounts.
    WITH own AS NOT MATERIALIZED (SELECT * FROM detailed_postings WHERE account_slot(account) <@ own_slots)
    SELECT
        'transfer_out',
        peer_posting::text,
        jsonb_build_object(
            'state', state,
            'amount_minor', amount_minor,
            'currency', currency,
            'text', text,
            'value_day', value_day,
            'created_at', own.created_at,
            'posting', peer_posting,
            'account', details -> 'debtor_account',
            'to_account', account,
            'idempotency_key', details -> 'request_key',
            'details', details - '{debtor,debtor_account,request_key}'::text[]
        )
    FROM own
    WHERE kind = 'transfer_in' AND created_at >= since AND payee_slot(details ->> 'debtor_account') <@ slots
    UNION ALL
    -- A transfer can arrive long after it was sent. A pending transfer is delivered again, and a rejected transfer had
    -- no effect.
    SELECT
        'transfer_in',
        posting::text,
        jsonb_build_object(
            'state', state,
            'amount_minor', amount_minor,
            'currency', currency,
            'text', text,
            'value_day', value_day,
            'created_at', own.created_at,
            'peer_posting', posting,
            'account', to_account,
            'details', (coalesce(credit_details(message::jsonb), details, parcelled_details, '{}') - 'creditor')
                || jsonb_build_object('debtor_account', account, 'request_key', idempotency_key)
        )
    FROM delivered_transfers AS own
    WHERE account_slot(account) <@ own_slots
        AND outcome ->> 'outcome' IS DISTINCT FROM 'external'
        AND delivered_by >= since
        AND coalesce(payee_slot(to_account) <@ slots, true)
        AND NOT EXISTS (
            SELECT FROM postings
            WHERE peer_posting = own.posting AND coalesce(account_slot(account) <@ own_slots, true)
        )
    UNION ALL
    -- The original is a local transfer if a split has separated its parties.
    SELECT
        CASE
            WHEN original.kind = 'transfer_in' OR original.account <> own.account THEN 'recall_refund'
            ELSE 'recall_debit'
        END,
        coalesce(original.peer_posting, original.posting)::text,
        jsonb_build_object('text', own.text, 'created_at', own.created_at)
    FROM own
    JOIN postings AS original ON original.posting = own.reverses
    WHERE own.kind = 'reversal'
        AND own.created_at >= since
        AND EXISTS (
            SELECT FROM entries_between(own.first_entry, own.last_entry) AS leg
            WHERE leg.posting = own.posting AND leg.account = 'in_transit'
        )
    UNION ALL
    SELECT 'legacy_number', number, to_jsonb(account)
    FROM migrated_numbers
    WHERE account_slot(account) <@ slots
$$;

-- After a promotion: the transfers that precede `since`, back to the last completed transfer. The lost primary's clock
-- has set `since`, and may have been wrong. If the promoted unit knows the outcomes of these transfers, it has lost
-- nothing older.
CREATE OR REPLACE FUNCTION export_earlier_transfers(since timestamptz, slots int4multirange, own_slots int4multirange)
RETURNS TABLE (kind text, key text, body jsonb)
LANGUAGE plpgsql STABLE AS $$
DECLARE
    -- A posting has the time at which its transaction began.
    earlier CONSTANT timestamptz := (
        SELECT coalesce(max(created_at) - interval '1 minute', '-infinity')
        FROM (
            SELECT account, created_at
            FROM detailed_postings AS own
            WHERE own.kind = 'transfer_in' AND created_at < since AND payee_slot(details ->> 'debtor_account') <@ slots
            UNION ALL
            SELECT account, created_at
            FROM delivered_transfers
            WHERE delivered_by < since AND payee_slot(to_account) <@ slots
        ) AS completed
        WHERE account_slot(account) <@ own_slots
    );
BEGIN
    RETURN QUERY
    SELECT 'earlier', older.key, jsonb_build_object('kind', older.kind, 'account', older.account)
    FROM (
        SELECT fact.kind, fact.key, fact.body ->> 'account' AS account
        FROM export_transfers(earlier, slots, own_slots) AS fact
        EXCEPT
        SELECT fact.kind, fact.key, fact.body ->> 'account'
        FROM export_transfers(since, slots, own_slots) AS fact
    ) AS older;
END
$$;

-- The reference data that every unit has, and the identity documents that this unit's customers have claimed in
-- `slots`.
CREATE OR REPLACE FUNCTION export_shared_data(since timestamptz, slots int4multirange)
RETURNS TABLE (kind text, key text, body jsonb)
LANGUAGE sql STABLE AS $$
    SELECT 'product_launches', code || '/' || launch, to_jsonb(product_launches) FROM product_launches
    UNION ALL
    SELECT 'announced_rates', name || '/' || first_day, to_jsonb(announced_rates) FROM announced_rates
    UNION ALL
    SELECT 'announced_tables', name || '/' || first_day, to_jsonb(announced_tables)
    FROM announced_tables
    UNION ALL
    SELECT 'exchange_rates', currency || '/' || exchange_rates.since, to_jsonb(exchange_rates)
    FROM exchange_rates
    UNION ALL
    SELECT 'members', member || '/' || revision, to_jsonb(members) FROM members
    UNION ALL
    SELECT 'officers', member || '/' || officer || '/' || revision, to_jsonb(officers) FROM officers
    UNION ALL
    SELECT 'officer_limits', member || '/' || revision, to_jsonb(officer_limits) FROM officer_limits
    UNION ALL
    (SELECT 'broadcast', NULL, NULL FROM pending_messages WHERE kind NOT IN ('credit', 'recall') LIMIT 1)
    UNION ALL
    SELECT 'identity_claims', digest, to_jsonb(claim)
    FROM (
        SELECT encode(sha256(convert_to(identity, 'UTF8')), 'hex') AS digest, customer, key_slot(identity) AS slot
        FROM identities
        WHERE customer IN (SELECT customer FROM identity_documents WHERE added_at >= $1)
        OFFSET 0
    ) AS claim
    WHERE NOT isempty(slots) AND slot <@ slots
$$;

-- Counts the rows that are older than `since`. If the replaced database has more than the restored unit, a wrong clock
-- has hidden rows from the export.
CREATE OR REPLACE FUNCTION history_before(since timestamptz, slots int4multirange)
RETURNS TABLE (relation text, count bigint)
LANGUAGE sql STABLE AS $$
    SELECT 'postings', count(*) + (
        SELECT coalesce(sum(postings), 0)::bigint FROM archived_balances WHERE account_slot(account) <@ slots
    )
    FROM postings
    WHERE created_at < since AND account_slot(account) <@ slots
    UNION ALL
    SELECT 'holds', count(*) FROM holds WHERE created_at < since AND account_slot(account) <@ slots
    UNION ALL
    SELECT 'journal', count(*) FROM journal WHERE at < since
$$;

-- From the replaced database: what it has written since the restored time.
CREATE OR REPLACE FUNCTION export_replaced(since timestamptz, slots int4multirange)
RETURNS TABLE (kind text, key text, body jsonb)
LANGUAGE sql STABLE AS $$
    -- End of day computes its postings again, and a correction is repeated from its discrepancy.
    WITH recent AS MATERIALIZED (
        SELECT *
        FROM detailed_postings
        WHERE created_at >= since
            AND coalesce(account_slot(account) <@ slots, true)
            AND kind NOT IN (
                'deposit_accrual', 'interest', 'interest_tax', 'shortfall', 'fee_due', 'collection',
                'loan_accrual', 'penalty_accrual', 'provision', 'member_settlement', 'correction'
            )
    )
    SELECT
        'posting',
        posting::text,
        to_jsonb(recent) || CASE
            WHEN state = 'sent'
                THEN jsonb_build_object(
                    'state',
                    CASE WHEN posting IN (SELECT id FROM pending_messages) THEN 'in_transit' ELSE 'completed' END
                )
            WHEN counter.account IS NULL AND kind <> 'payment_return' THEN '{}'
            ELSE jsonb_build_object(
                'counter', counter.account,
                'counter_minor', counter.amount_minor,
                'counter_gl', counter.gl,
                'return_reason', CASE
                    WHEN kind = 'payment_return' THEN (SELECT reason FROM postings WHERE posting = recent.reverses)
                END
            )
        END
    FROM recent
    LEFT JOIN LATERAL (
        SELECT
            account,
            amount_minor,
            coalesce(
                gl,
                default_gl,
                (SELECT member || '/' || branch || '/100101' FROM accounts WHERE account = recent.account)
            ) AS gl
        FROM entries_between(first_entry, last_entry) AS leg
        WHERE recent.kind NOT IN ('transfer', 'transfer_out')
            AND (recent.kind <> 'transfer_in' OR recent.account = 'bank')
            AND leg.posting = recent.posting
            AND account IN ('cash', 'bank')
        LIMIT 1
    ) AS counter ON true
    UNION ALL
    -- A split leaves the legacy system's side of a transfer in the old unit.
    SELECT
        'posting',
        arrival::text,
        to_jsonb(recent) || jsonb_build_object(
            'posting', arrival,
            'kind', 'transfer_in',
            'account', 'bank',
            'to_account', NULL,
            'idempotency_key', NULL,
            'peer_posting', posting,
            'counter_gl', '0000/0000/300105'
        )
    FROM recent
    JOIN outbox.deliveries ON id = posting,
        CAST(md5(posting::text) AS uuid) AS arrival
    WHERE outcome ->> 'outcome' = 'external' AND NOT EXISTS (SELECT FROM postings WHERE peer_posting = recent.posting)
    UNION ALL
    SELECT 'cash_voucher', recent.posting::text, jsonb_agg(leg ORDER BY entry)
    FROM recent, entries_between(first_entry, last_entry) AS leg
    WHERE recent.account = 'bank' AND recent.kind IN ('voucher', 'reversal') AND leg.posting = recent.posting
    GROUP BY recent.posting
    HAVING bool_or(gl LIKE '%/1001__')
    UNION ALL
    SELECT 'payments_out', posting::text, to_jsonb(payments_out)
    FROM payments_out
    JOIN recent USING (posting)
    UNION ALL
    SELECT 'payments_in', posting::text, to_jsonb(payments_in)
    FROM payments_in
    JOIN recent USING (posting)
    UNION ALL
    SELECT 'suspense_release', posting::text, to_jsonb(suspense)
    FROM suspense
    JOIN recent ON posting = ended_by
    UNION ALL
    SELECT 'order', id::text, to_jsonb(officer_orders)
    FROM officer_orders
    JOIN recent USING (idempotency_key)
    UNION ALL
    SELECT 'officer_usage', NULL, to_jsonb(officer_usage)
    FROM officer_usage
    WHERE day >= (SELECT day - 1 FROM business_day)
    UNION ALL
    SELECT 'payment_outcomes', NULL, to_jsonb(payment_outcomes)
    FROM payment_outcomes
    WHERE received_at >= since
    UNION ALL
    SELECT 'payment_claims', NULL, to_jsonb(payment_claims)
    FROM payment_claims
    WHERE created_at >= since
    UNION ALL
    SELECT 'recall', posting::text, to_jsonb(recalls)
    FROM recalls
    WHERE created_at >= since AND state <> 'rejected'
    UNION ALL
    SELECT 'hold', hold::text, to_jsonb(holds) FROM holds WHERE created_at >= since
    UNION ALL
    SELECT 'account', account, to_jsonb(accounts) FROM accounts WHERE created_at >= since
    UNION ALL
    SELECT 'customer', customer, to_jsonb(customers) FROM customers WHERE created_at >= since
    UNION ALL
    SELECT 'payment_file', account || '/' || message_id, to_jsonb(payment_files)
    FROM payment_files
    WHERE received_at >= since
    UNION ALL
    SELECT 'closed_day', day::text, to_jsonb(closed_days) FROM closed_days WHERE closed_at >= since
    UNION ALL
    SELECT 'action', number::text, to_jsonb(journal)
    FROM journal
    WHERE number >= (SELECT min(number) FROM journal WHERE at >= since)
    UNION ALL
    SELECT 'journal_id', id, NULL FROM journal_id
    UNION ALL
    SELECT 'history', NULL, jsonb_object_agg(relation, count) || jsonb_build_object('since', since)
    FROM history_before(since, slots)
    UNION ALL
    SELECT 'restores', NULL, to_jsonb(restores) FROM restores WHERE at >= since
    UNION ALL
    SELECT 'discarded_records', NULL, to_jsonb(discarded_records)
    FROM discarded_records
    JOIN restores USING (restore)
    WHERE at >= since
    UNION ALL
    SELECT 'discrepancy', discrepancy::text, to_jsonb(discrepancies)
    FROM discrepancies
    WHERE created_at >= since AND kind <> 'unreconciled' AND resolution IS DISTINCT FROM 'dismiss'
$$;

-- From the replaced database: the restrictions in force, whenever they were imposed, and the holds that were released.
CREATE OR REPLACE FUNCTION export_restrictions(since timestamptz)
RETURNS TABLE (kind text, key text, body jsonb)
LANGUAGE sql STABLE AS $$
    SELECT 'block', account, to_jsonb(account_blocks)
    FROM account_blocks, business_day
    WHERE lifted_at IS NULL
        AND coalesce(until_day >= day, true)
        AND NOT EXISTS (
            SELECT FROM discrepancies
            WHERE account = account_blocks.account AND block = account_blocks.block
        )
    UNION ALL
    SELECT
        'relation_end',
        customer,
        jsonb_build_object(
            'relation', relation,
            'until_day', until_day,
            'has_ended', until_day < day OR holder_customer IS NULL
        )
    FROM relations, business_day
    WHERE until_day IS NOT NULL
    UNION ALL
    SELECT 'customer_state', customer, to_jsonb(state)
    FROM customers
    WHERE state IN ('suspended', 'ended', 'closed')
    UNION ALL
    SELECT 'kyc_expiration', customer, to_jsonb(kyc_expirations) FROM kyc_expirations WHERE suspended
    UNION ALL
    SELECT 'incapacity', customer, NULL FROM customers WHERE incapable
    UNION ALL
    SELECT 'account_state', account, to_jsonb(state)
    FROM accounts
    WHERE state IN ('dormant', 'closing', 'closed')
    UNION ALL
    SELECT 'hold_release', hold::text, NULL FROM holds WHERE state = 'released' AND ended_at >= $1
$$;

-- Fails if the archive has deleted postings that a restore needs. The facts, and the check of the day before them, come
-- from postings in the database.
CREATE OR REPLACE FUNCTION require_unarchived(since timestamptz)
RETURNS void
LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF since - interval '24 hours' <= archived_until() THEN
        RAISE EXCEPTION 'a unit has archived its postings until %; restore to a time at least one day later',
            archived_until();
    END IF;
END
$$;

-- The platform's `precheck` hook. It raises the refusals of the archive while the units still serve.
CREATE OR REPLACE FUNCTION precheck_restore(request jsonb)
RETURNS void
LANGUAGE plpgsql STABLE AS $$
DECLARE
    since CONSTANT timestamptz := request ->> 'since';
BEGIN
    PERFORM require_unarchived(since);

    -- The slots of a unit's splits are those of its family. See the fact `deleted_before_split`.
    IF request ->> 'role' = 'live'
        AND EXISTS (SELECT FROM splits WHERE last_deletion_at >= since)
        AND EXISTS (SELECT FROM splits WHERE (kept + lost) && (request ->> 'slots')::int4multirange)
    THEN
        RAISE EXCEPTION 'postings were archived between that time and a split; restore all units of that split';
    END IF;
END
$$;

-- The hook. It selects the facts by the stage of the restore, and by the role of this database.
CREATE OR REPLACE FUNCTION export_restore_facts(request jsonb)
RETURNS TABLE (kind text, key text, body jsonb)
LANGUAGE plpgsql STABLE AS $$
DECLARE
    is_promotion CONSTANT boolean := request ->> 'purpose' = 'promotion';
    -- Allows for the skew of a lost primary's clock. `lacks_earlier_transfers` detects a larger one.
    since CONSTANT timestamptz := (request ->> 'since')::timestamptz - CASE
        WHEN is_promotion THEN interval '5 minutes'
        ELSE '0'
    END;
    slots CONSTANT int4multirange := request ->> 'slots';
    own_slots CONSTANT int4multirange := request ->> 'own_slots';
BEGIN
    IF NOT is_promotion THEN
        PERFORM require_unarchived(since);
    END IF;

    IF request ->> 'stage' = 'check' THEN
        RETURN QUERY SELECT * FROM transit_sums(request, true);

        RETURN QUERY
        SELECT 'legacy_number', number, to_jsonb(account)
        FROM legacy_numbers
        WHERE account_slot(account) <@ slots;

        -- A gap counts as a shortfall, because the gap may hide a payout without funds.
        RETURN QUERY
        SELECT 'shortfall', NULL, NULL::jsonb
        WHERE EXISTS (SELECT FROM shortfalls)
            OR EXISTS (SELECT FROM restores WHERE restore = request ->> 'operation' AND NOT is_complete);

        RETURN;
    END IF;

    -- The platform exports the pending messages, but cannot look into a parcel.
    RETURN QUERY
    SELECT 'dujiang.pending', message.id::text, to_jsonb(message)
    FROM pending_parcels AS parcel, parcel_contents(ROW(parcel.*)::outbox.messages) AS message
    WHERE request ->> 'role' <> 'live';

    IF request ->> 'role' IN ('live', 'restored') THEN
        RETURN QUERY SELECT * FROM export_transfers(since, slots, own_slots);
        RETURN QUERY SELECT * FROM export_earlier_transfers(since, slots, own_slots) WHERE is_promotion;
        RETURN QUERY SELECT * FROM export_shared_data(since, slots);

        -- A split leaves `archived_transit` in the old unit. A unit that repeats the split from before a deletion would
        -- count the deleted transfers twice, or not at all.
        RETURN QUERY
        SELECT 'deleted_before_split', family, NULL::jsonb
        FROM journal_id
        WHERE request ->> 'role' = 'live'
            AND NOT is_promotion
            AND EXISTS (SELECT FROM splits WHERE last_deletion_at >= since);

        -- The sums of units that keep serving are of different instants, and cannot be compared.
        RETURN QUERY SELECT * FROM transit_sums(request, false) WHERE NOT is_promotion;
    ELSE
        IF own_slots = slots THEN
            RETURN QUERY SELECT * FROM export_replaced(since, slots);
            RETURN QUERY SELECT * FROM export_restrictions(since);
        END IF;

        -- The replaced database's broadcasts reach the units that are not restored. Officers never get a former
        -- authority back.
        RETURN QUERY
        SELECT *
        FROM export_shared_data(since, '{}') AS shared
        WHERE request ->> 'live_slots' <> '{}' OR shared.kind IN ('members', 'officers', 'officer_limits');
    END IF;

    -- A product version has no effect before its launch. Keeping it keeps its number from being issued again.
    RETURN QUERY
    SELECT 'product_versions', code || '/' || version, to_jsonb(product_versions)
    FROM product_versions;

    RETURN QUERY
    SELECT 'products_with_conditions', code, to_jsonb(products_with_conditions)
    FROM products_with_conditions;

    RETURN QUERY SELECT 'import', import_id, to_jsonb(state) FROM imports;

    -- The references that incoming payments have claimed in the restored unit; see `reference_claims::claim`.
    RETURN QUERY
    SELECT 'payment_claims', NULL, to_jsonb(claim)
    FROM (
        SELECT reference, namespace, key_slot(reference) AS slot, content, received_at AS created_at
        FROM payment_outcomes,
            LATERAL (
                VALUES
                    (identity ->> 'uetr', 'uetr'),
                    (
                        identity ->> 'transaction_id',
                        coalesce(identity ->> 'member', identity ->> 'bic', identity ->> 'lei', '')
                    ),
                    (identity ->> 'transaction_id', identity ->> 'bic'),
                    (identity ->> 'transaction_id', identity ->> 'lei')
            ) AS claimed (reference, namespace)
        WHERE received_at >= since AND reference IS NOT NULL AND namespace IS NOT NULL
        OFFSET 0
    ) AS claim
    WHERE slot <@ slots;
END
$$;
