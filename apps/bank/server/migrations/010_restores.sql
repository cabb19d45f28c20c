-- The hooks with which the platform reconciles a restored unit, and the correction of what they cannot resolve.
--
-- What another unit, another bank or the legacy system has acted on is booked again. Cash becomes a discrepancy, because only
-- the till can tell whether it moved. A refund or a voucher is booked again, because no block would prevent a second one.
-- Everything else stays discarded, and is listed. See docs/concepts/banking/restores.md.
--
-- A promotion without proof is reconciled like a restore without the replaced database, except that the other units keep serving.

SET LOCAL lock_timeout = '5s';

CREATE TABLE restores (
    -- The platform's operation.
    restore text COLLATE "C" PRIMARY KEY,
    at timestamptz NOT NULL DEFAULT now(),
    restored_to timestamptz NOT NULL,
    -- Whether the replaced database was read.
    is_complete boolean NOT NULL,
    -- The number of the next record of the business journal, if records were lost.
    journal_resumes_at bigint,
    -- The cause of a mismatch: a shortfall, or what would have prevented a restore. A promotion cannot be refused.
    obstacle text,
    -- The number of replayed postings by kind.
    replayed jsonb NOT NULL DEFAULT '{}'
);

CREATE TABLE discarded_records (
    restore text COLLATE "C" NOT NULL REFERENCES restores,
    -- An action is a record of the business journal. The record is kept, but its effect is not.
    kind text COLLATE "C" NOT NULL CHECK (kind IN ('posting', 'hold', 'account', 'customer', 'payment_file', 'closed_day', 'action')),
    key text COLLATE "C" NOT NULL,
    -- The row in the replaced database.
    record jsonb NOT NULL,
    PRIMARY KEY (restore, kind, key)
);

CREATE TABLE discrepancies (
    -- The ID of the posting, if there is one.
    discrepancy uuid PRIMARY KEY,
    restore text COLLATE "C" NOT NULL REFERENCES restores,
    -- unreconciled: a replayed posting whose account could not take its entry, which is on that internal account instead.
    -- cash: a discarded posting that moved cash. Nothing is booked.
    -- gap: the replaced database was lost, so tills and the clearing statement may show more. It has no account or amount.
    -- mismatch: a gap of unknown origin. The units disagree about transfers from long before the restored time,
    -- or the restore has an obstacle.
    kind text COLLATE "C" NOT NULL CHECK (kind IN ('unreconciled', 'cash', 'gap', 'mismatch')),
    -- The restore may have discarded the account.
    account text COLLATE "C",
    -- Positive if it is owed to the customer.
    amount_minor bigint CHECK (amount_minor <> 0),
    currency text COLLATE "C",
    -- The general ledger key that a correction is booked against.
    gl text COLLATE "C",
    -- The block of the amount that the customer owes.
    block integer,
    -- The row of the posting.
    posting jsonb,
    created_at timestamptz NOT NULL DEFAULT now(),
    -- Of a gap or a mismatch: `reversed_payouts()` before its last verification, if that has passed.
    verified_reversals bigint,
    resolution text COLLATE "C" CHECK (resolution IN ('book', 'dismiss')),
    -- The posting that resolved it, if one was needed.
    correction uuid UNIQUE,
    resolved_by text COLLATE "C",
    resolved_at timestamptz,
    CHECK (num_nulls(account, amount_minor, currency, gl, posting) = CASE WHEN kind IN ('gap', 'mismatch') THEN 5 ELSE 0 END)
);
CREATE INDEX discrepancies_open ON discrepancies (discrepancy) WHERE resolution IS NULL;
CREATE TRIGGER discrepancies_resolve_once BEFORE UPDATE ON discrepancies
    FOR EACH ROW WHEN (OLD.resolution IS NOT NULL) EXECUTE FUNCTION reject_change('the discrepancy is already resolved');
CREATE TRIGGER discrepancies_no_delete BEFORE DELETE OR TRUNCATE ON discrepancies
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('resolve the discrepancy');

CREATE FUNCTION open_discrepancies() RETURNS bigint LANGUAGE sql STABLE AS $$
    SELECT count(*) FROM public.discrepancies WHERE resolution IS NULL
$$;

-- Whether any account may lack postings. The server then suspends the unit's writes.
CREATE FUNCTION has_open_gap() RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT EXISTS (SELECT FROM public.discrepancies WHERE resolution IS NULL AND account IS NULL)
$$;

-- The part of a balance on which no merchant or authority has a claim. An overdraft limit secures nothing.
CREATE FUNCTION unencumbered_balance(of_account text, balance bigint) RETURNS bigint LANGUAGE sql STABLE AS $$
    SELECT greatest(balance - coalesce(sum(minor), 0), 0)::bigint FROM (
        SELECT amount_minor AS minor FROM public.holds WHERE account = of_account AND state = 'open'
        UNION ALL
        SELECT coalesce(amount_minor, greatest(balance, 0)) FROM public.account_blocks, public.business_day
        WHERE account = of_account AND reason = 'authority' AND scope <> 'credits' AND lifted_at IS NULL AND coalesce(until_day >= day, true)
    ) AS claims
$$;

-- What accounts owe from open discrepancies beyond their funds, and no block therefore secures. The postings that funded those
-- payouts are lost, so the money is available again at its origin: another account, a loan or a suspense item, in any unit.
CREATE VIEW shortfalls AS
SELECT account, currency, -(owed.minor + funds) AS amount_minor
FROM (
    SELECT account, currency, sum(amount_minor)::bigint AS minor FROM discrepancies
    WHERE resolution IS NULL AND account IS NOT NULL GROUP BY account, currency
) AS owed LEFT JOIN accounts USING (account, currency), unencumbered_balance(account, balance_minor) AS funds
WHERE owed.minor + funds < 0;

-- A discrepancy follows its account, and a gap concerns both units. The lists of discarded records stay in the old unit.
CREATE FUNCTION split_discrepancies() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM discrepancies WHERE account IS NOT NULL AND coalesce(account_slot(account) <@ NEW.lost, NEW.inherited_through IS NOT NULL);
    IF NEW.inherited_through IS NOT NULL THEN
        TRUNCATE discarded_records;
    END IF;
    RETURN NULL;
END
$$;
CREATE TRIGGER splits_move_discrepancies AFTER INSERT ON splits FOR EACH ROW EXECUTE FUNCTION split_discrepancies();

-- The number that follows the last block, relation, document, version or revision of an object. After a restore, numbers continue
-- from its time in seconds, so that a request with a discarded number cannot lift another block or end another relation.
CREATE FUNCTION next_number(last integer) RETURNS integer LANGUAGE sql STABLE AS $$
    SELECT greatest(last, extract(epoch FROM max(at) - '2025-01-01Z')::integer, 0) + 1 FROM public.restores
$$;

-- The slot of any routing key: zlib's CRC-32 of its UTF-8 bytes modulo 16384, as in the gateway.
CREATE FUNCTION key_slot(key text) RETURNS integer LANGUAGE sql STABLE AS $$
    SELECT public.customer_slot(convert_from(convert_to(key, 'UTF8'), 'LATIN1'))
$$;

-- The slot of a transfer's payee; null for a legacy number.
CREATE FUNCTION payee_slot(number text) RETURNS integer LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN number ~ '^[0-9]{18}$' THEN left(number, 5)::integer END
$$;

-- The legacy numbers at which this bank has received transfers.
CREATE VIEW migrated_numbers AS SELECT number, account FROM legacy_numbers
    WHERE import_id NOT IN (SELECT import_id FROM imports WHERE state IN ('loading', 'held', 'discarded'));

-- Postings

-- The general ledger key of an internal account or a current account, as in the chart of accounts.
CREATE FUNCTION default_gl(of_account text) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT coalesce(
        '0000/0000/' || CASE of_account
            WHEN 'nostro' THEN '100302' WHEN 'in_transit' THEN '300101' WHEN 'clearing' THEN '300104' WHEN 'unreconciled' THEN '300107'
            WHEN 'suspense' THEN '224101' END,
        (SELECT member || '/' || branch || CASE split_part(product, '.', 1)
            WHEN 'personal-current' THEN '/201101' WHEN 'company-current' THEN '/201103' END
        FROM public.accounts WHERE account = of_account))
$$;

-- Why an account cannot take an entry, as an error code; null if it can. Blocks and holds do not count: the money has moved.
CREATE FUNCTION entry_obstacle(of_account text, minor bigint, in_currency text) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT CASE
        WHEN account IS NULL THEN 'account.not_found'
        WHEN currency <> in_currency THEN 'money.currency_mismatch'
        WHEN state = 'closed' OR public.default_gl(account) IS NULL OR import_id IN (SELECT import_id FROM public.fenced_imports)
            THEN 'account.blocked'
        WHEN balance_minor + minor < limit_minor THEN 'account.insufficient_funds'
    END FROM (SELECT) AS one LEFT JOIN public.accounts ON account = of_account
$$;

-- Inserts a posting on the open day, and returns it. The caller inserts its entries, which have these ascending numbers.
CREATE FUNCTION insert_posting(draft postings, numbers bigint[]) RETURNS postings LANGUAGE plpgsql AS $$
BEGIN
    draft.booking_day := booking_day();
    draft.value_day := least(coalesce(draft.value_day, draft.booking_day), draft.booking_day + 31);
    draft.first_entry := numbers[1];
    draft.last_entry := numbers[cardinality(numbers)];
    draft.created_at := clock_timestamp();

    INSERT INTO postings SELECT draft.*;
    RETURN draft;
END
$$;

-- Books a posting of two entries. `counter_gl` is the key of an entry on `bank` or `cash`.
CREATE FUNCTION post_pair(draft postings, debit text, credit text, counter_gl text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    -- The day is locked before its entries are numbered.
    PERFORM booking_day();
    draft := insert_posting(draft, ARRAY(SELECT nextval('entry_number') FROM generate_series(1, 2)));

    INSERT INTO entries (entry, posting, booking_day, account, amount_minor, currency, balance_after, value_day, gl, default_gl)
    SELECT entry, draft.posting, draft.booking_day, name, minor, draft.currency,
        (SELECT balance_minor + minor FROM accounts WHERE account = name), draft.value_day,
        CASE WHEN name IN ('bank', 'cash') THEN counter_gl WHEN name = 'unreconciled' THEN default_gl(name) END,
        CASE WHEN name <> 'unreconciled' THEN default_gl(name) END
    FROM (VALUES (draft.first_entry, debit, -draft.amount_minor), (draft.last_entry, credit, draft.amount_minor)) AS leg (entry, name, minor);
END
$$;

-- The postings with which money leaves the bank. `is_paid` is false if the receiver does not have it, or not yet.
CREATE VIEW payouts AS
SELECT posting, idempotency_key, account, amount_minor, currency, created_at,
    CASE kind WHEN 'payment_out' THEN 'clearing' WHEN 'transfer_out' THEN 'legacy' ELSE 'cash' END AS route,
    -- A legacy number may belong to an account that has been migrated.
    CASE kind WHEN 'transfer_out' THEN EXISTS (SELECT FROM outbox.history WHERE id = paid.posting AND outcome ->> 'outcome' = 'external')
        ELSE state = 'completed' END AS is_paid
FROM postings AS paid WHERE CASE
    WHEN kind = 'transfer_out' THEN to_account !~ '^[0-9]{18}$'
    -- Cash is refunded from suspense, or by the reversal of a deposit.
    WHEN kind IN ('suspense_ended', 'reversal') THEN EXISTS (
        SELECT FROM entries WHERE entry BETWEEN first_entry AND last_entry AND posting = paid.posting AND account = 'cash' AND amount_minor > 0)
    ELSE kind IN ('withdrawal', 'payment_out') END
UNION ALL
-- A voucher has no account. The codes that begin with 1001 are cash at tellers and in vaults.
SELECT posting, idempotency_key, 'members/' || cash.member, cash.minor, currency, created_at, 'cash', state = 'completed'
FROM postings AS paid, LATERAL (
    SELECT min(split_part(gl, '/', 1)) AS member, sum(amount_minor)::bigint AS minor FROM entries
    WHERE entry BETWEEN first_entry AND last_entry AND posting = paid.posting AND gl LIKE '%/1001__'
) AS cash WHERE account = 'bank' AND kind IN ('voucher', 'reversal') AND cash.minor > 0;

-- A reversal undoes a payout that a verification has found, so a verification is valid only while this number is unchanged.
CREATE FUNCTION reversed_payouts() RETURNS bigint LANGUAGE sql STABLE AS $$
    SELECT count(*) FROM postings AS reversal JOIN payouts ON payouts.posting = reversal.reverses
    WHERE reversal.reverses IS NOT NULL AND reversal.kind = 'reversal'
$$;

-- Resolves a discrepancy and lifts its block. Returns null, or an error code without having changed anything.
--
-- `book` posts the amount to `to_account`, by default the discrepancy's own. `dismiss` leaves the customer's balance alone, and
-- moves an unreconciled amount to the centre's account 122101, from where a voucher disposes of it.
CREATE FUNCTION resolve_discrepancy(id uuid, chosen text, to_account text, officer text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    item discrepancies;
    draft postings;
    obstacle text;
BEGIN
    SELECT * INTO item FROM discrepancies WHERE discrepancy = id AND resolution IS NULL FOR UPDATE;
    IF NOT FOUND THEN
        RETURN 'posting.not_found';
    END IF;
    PERFORM FROM accounts WHERE account IN (item.account, to_account) ORDER BY account FOR NO KEY UPDATE;

    IF chosen = 'book' THEN
        draft.account := coalesce(to_account, item.account);
        obstacle := CASE WHEN item.account IS NULL THEN 'money.amount_invalid' ELSE entry_obstacle(draft.account, item.amount_minor, item.currency) END;
        IF obstacle IS NOT NULL THEN
            RETURN obstacle;
        END IF;
    ELSIF item.account IS NULL AND item.verified_reversals IS DISTINCT FROM reversed_payouts() THEN
        RETURN 'restore.gap_unverified';
    ELSIF item.kind = 'unreconciled' THEN
        draft.account := 'bank';
        item.gl := '0000/0000/122101';
    END IF;

    IF draft.account IS NOT NULL THEN
        draft := jsonb_populate_record(draft, jsonb_build_object('posting', gen_random_uuid(), 'kind', 'correction', 'state', 'completed',
            'amount_minor', abs(item.amount_minor), 'currency', item.currency, 'text', 'correction of ' || id));
        -- The kinds are named after the internal accounts.
        IF item.amount_minor > 0 THEN
            PERFORM post_pair(draft, item.kind, draft.account, item.gl);
        ELSE
            PERFORM post_pair(draft, draft.account, item.kind, item.gl);
        END IF;
    END IF;

    UPDATE account_blocks SET lifted_at = now(), lifted_by = officer WHERE account = item.account AND block = item.block AND lifted_at IS NULL;
    UPDATE discrepancies SET resolution = chosen, correction = draft.posting, resolved_by = officer, resolved_at = now() WHERE discrepancy = id;
    RETURN NULL;
END
$$;

-- The export hook

-- From a unit that serves after the restore: its side of transfers and recalls, as the postings of the other side.
CREATE FUNCTION export_transfers(since timestamptz, slots int4multirange, own_slots int4multirange)
    RETURNS TABLE (kind text, key text, body jsonb) LANGUAGE sql STABLE AS $$
    -- The old unit of a split keeps outdated postings of the other's accounts.
    WITH own AS NOT MATERIALIZED (SELECT * FROM postings WHERE account_slot(account) <@ own_slots)
    SELECT 'transfer_out', peer_posting::text, jsonb_build_object(
        'state', state, 'amount_minor', amount_minor, 'currency', currency, 'text', text, 'value_day', value_day, 'created_at', own.created_at,
        'posting', peer_posting, 'account', details -> 'debtor_account', 'to_account', account,
        'idempotency_key', details -> 'request_key', 'details', details - '{debtor,debtor_account,request_key}'::text[])
    FROM own WHERE kind = 'transfer_in' AND created_at >= since AND payee_slot(details ->> 'debtor_account') <@ slots
    UNION ALL
    -- A transfer can arrive long after it was sent. Those that are pending are delivered again, and rejected ones had no effect.
    SELECT 'transfer_in', posting::text, jsonb_build_object(
        'state', state, 'amount_minor', amount_minor, 'currency', currency, 'text', text, 'value_day', value_day, 'created_at', own.created_at,
        'peer_posting', posting, 'account', to_account,
        'details', (coalesce(history.body::jsonb -> 'details', details, '{}') - 'creditor') || jsonb_build_object('debtor_account', account, 'request_key', idempotency_key))
    FROM own LEFT JOIN outbox.history ON id = posting
    WHERE own.kind = 'transfer_out' AND is_pending IS NOT TRUE AND reason IS NULL AND outcome ->> 'outcome' IS DISTINCT FROM 'external'
        AND greatest(own.created_at, settled_by) >= since AND coalesce(payee_slot(to_account) <@ slots, true)
        AND NOT EXISTS (SELECT FROM postings WHERE peer_posting = own.posting AND coalesce(account_slot(account) <@ own_slots, true))
    UNION ALL
    -- The original is a local transfer if a split has separated its parties.
    SELECT CASE WHEN original.kind = 'transfer_in' OR original.account <> own.account THEN 'recall_refund' ELSE 'recall_debit' END,
        coalesce(original.peer_posting, original.posting)::text, jsonb_build_object('text', own.text, 'created_at', own.created_at)
    FROM own JOIN postings AS original ON original.posting = own.reverses
    WHERE own.kind = 'reversal' AND own.created_at >= since AND EXISTS (
        SELECT FROM entries_between(own.first_entry, own.last_entry) AS leg WHERE leg.posting = own.posting AND leg.account = 'in_transit')
    UNION ALL
    SELECT 'legacy_number', number, to_jsonb(account) FROM migrated_numbers WHERE account_slot(account) <@ slots
$$;

-- The transfers that precede `since`, back to the last completed one. The lost primary's clock has set `since`. If the promoted unit
-- knows their outcomes, its history reaches beyond them whatever that clock said, so nothing older is lost.
CREATE FUNCTION export_earlier_transfers(since timestamptz, slots int4multirange, own_slots int4multirange)
    RETURNS TABLE (kind text, key text, body jsonb) LANGUAGE plpgsql STABLE AS $$
DECLARE
    -- A posting has the time at which its transaction began.
    earlier CONSTANT timestamptz := (
        SELECT coalesce(max(own.created_at) - interval '1 minute', '-infinity')
        FROM postings AS own LEFT JOIN outbox.history ON id = posting
        WHERE own.created_at < since AND account_slot(account) <@ own_slots AND CASE own.kind
            WHEN 'transfer_in' THEN payee_slot(details ->> 'debtor_account') <@ slots
            WHEN 'transfer_out' THEN payee_slot(to_account) <@ slots AND is_pending IS NOT TRUE AND reason IS NULL
                AND greatest(own.created_at, settled_by) < since END);
BEGIN
    RETURN QUERY SELECT 'earlier', older.key, jsonb_build_object('kind', older.kind, 'account', older.account) FROM (
        SELECT fact.kind, fact.key, fact.body ->> 'account' AS account FROM export_transfers(earlier, slots, own_slots) AS fact
        EXCEPT SELECT fact.kind, fact.key, fact.body ->> 'account' FROM export_transfers(since, slots, own_slots) AS fact
    ) AS older;
END
$$;

-- From a unit that serves after the restore: the reference data, and the documents that its customers have claimed.
CREATE FUNCTION export_shared_data(since timestamptz, slots int4multirange)
    RETURNS TABLE (kind text, key text, body jsonb) LANGUAGE sql STABLE AS $$
    SELECT 'product_launches', code || '/' || launch, to_jsonb(product_launches) FROM product_launches
    UNION ALL SELECT 'announced_rates', name || '/' || first_day, to_jsonb(announced_rates) FROM announced_rates
    UNION ALL SELECT 'announced_tables', name || '/' || first_day, to_jsonb(announced_tables) FROM announced_tables
    UNION ALL SELECT 'exchange_rates', currency || '/' || exchange_rates.since, to_jsonb(exchange_rates) FROM exchange_rates
    UNION ALL SELECT 'members', member || '/' || revision, to_jsonb(members) FROM members
    UNION ALL SELECT 'officers', member || '/' || officer || '/' || revision, to_jsonb(officers) FROM officers
    UNION ALL SELECT 'officer_limits', member || '/' || revision, to_jsonb(officer_limits) FROM officer_limits
    UNION ALL (SELECT 'broadcast', NULL, NULL FROM outbox.pending WHERE kind NOT IN ('credit', 'recall') LIMIT 1)
    UNION ALL
    SELECT 'identity_claims', digest, to_jsonb(claim) FROM (
        SELECT encode(sha256(convert_to(identity, 'UTF8')), 'hex') AS digest, customer, key_slot(identity) AS slot FROM identities
        WHERE customer IN (SELECT customer FROM identity_documents WHERE added_at >= $1) OFFSET 0
    ) AS claim WHERE NOT isempty(slots) AND slot <@ slots
$$;

-- Counts what is older than a time.
CREATE FUNCTION history_before(since timestamptz, slots int4multirange) RETURNS TABLE (relation text, count bigint) LANGUAGE sql STABLE AS $$
    SELECT 'postings', count(*) FROM postings WHERE created_at < since AND account_slot(account) <@ slots
    UNION ALL SELECT 'holds', count(*) FROM holds WHERE created_at < since AND account_slot(account) <@ slots
    UNION ALL SELECT 'journal', count(*) FROM journal WHERE at < since
$$;

-- From the replaced database: what it has written since the restored time.
CREATE FUNCTION export_replaced(since timestamptz, slots int4multirange)
    RETURNS TABLE (kind text, key text, body jsonb) LANGUAGE sql STABLE AS $$
    -- End of day computes its postings again, and a correction is repeated from its discrepancy.
    WITH recent AS MATERIALIZED (
        SELECT * FROM postings WHERE created_at >= since AND coalesce(account_slot(account) <@ slots, true) AND kind NOT IN (
            'deposit_accrual', 'interest', 'interest_tax', 'shortfall', 'fee_due', 'collection', 'loan_accrual', 'penalty_accrual',
            'provision', 'member_settlement', 'correction')
    )
    SELECT 'posting', posting::text, to_jsonb(recent) || CASE
        WHEN state = 'sent' THEN jsonb_build_object('state', CASE WHEN posting IN (SELECT id FROM outbox.pending) THEN 'in_transit' ELSE 'completed' END)
        WHEN counter.account IS NULL AND kind <> 'payment_return' THEN '{}'
        ELSE jsonb_build_object('counter', counter.account, 'counter_minor', counter.amount_minor, 'counter_gl', counter.gl,
            'return_reason', CASE WHEN kind = 'payment_return' THEN (SELECT reason FROM postings WHERE posting = recent.reverses) END) END
    FROM recent LEFT JOIN LATERAL (
        SELECT account, amount_minor, coalesce(gl, default_gl,
            (SELECT member || '/' || branch || '/100101' FROM accounts WHERE account = recent.account)) AS gl
        FROM entries_between(first_entry, last_entry) AS leg
        WHERE recent.kind NOT IN ('transfer', 'transfer_out') AND (recent.kind <> 'transfer_in' OR recent.account = 'bank')
            AND leg.posting = recent.posting AND account IN ('cash', 'bank') LIMIT 1
    ) AS counter ON true
    UNION ALL
    -- A split leaves the legacy system's side of a transfer in the old unit.
    SELECT 'posting', arrival::text, to_jsonb(recent) || jsonb_build_object('posting', arrival, 'kind', 'transfer_in', 'account', 'bank',
        'to_account', NULL, 'idempotency_key', NULL, 'peer_posting', posting, 'counter_gl', '0000/0000/300105')
    FROM recent JOIN outbox.deliveries ON id = posting, CAST(md5(posting::text) AS uuid) AS arrival
    WHERE outcome ->> 'outcome' = 'external' AND NOT EXISTS (SELECT FROM postings WHERE peer_posting = recent.posting)
    UNION ALL
    SELECT 'cash_voucher', recent.posting::text, jsonb_agg(leg ORDER BY entry) FROM recent, entries_between(first_entry, last_entry) AS leg
    WHERE recent.account = 'bank' AND recent.kind IN ('voucher', 'reversal') AND leg.posting = recent.posting
    GROUP BY recent.posting HAVING bool_or(gl LIKE '%/1001__')
    UNION ALL SELECT 'payments_out', posting::text, to_jsonb(payments_out) FROM payments_out JOIN recent USING (posting)
    UNION ALL SELECT 'payments_in', posting::text, to_jsonb(payments_in) FROM payments_in JOIN recent USING (posting)
    UNION ALL SELECT 'suspense_release', posting::text, to_jsonb(suspense) FROM suspense JOIN recent ON posting = ended_by
    UNION ALL SELECT 'order', id::text, to_jsonb(officer_orders) FROM officer_orders JOIN recent USING (idempotency_key)
    UNION ALL SELECT 'payment_outcomes', NULL, to_jsonb(payment_outcomes) FROM payment_outcomes WHERE received_at >= since
    UNION ALL SELECT 'payment_claims', NULL, to_jsonb(payment_claims) FROM payment_claims WHERE created_at >= since
    UNION ALL SELECT 'recall', posting::text, to_jsonb(recalls) FROM recalls WHERE created_at >= since AND state <> 'rejected'
    UNION ALL SELECT 'hold', hold::text, to_jsonb(holds) FROM holds WHERE created_at >= since
    UNION ALL SELECT 'account', account, to_jsonb(accounts) FROM accounts WHERE created_at >= since
    UNION ALL SELECT 'customer', customer, to_jsonb(customers) FROM customers WHERE created_at >= since
    UNION ALL SELECT 'payment_file', account || '/' || message_id, to_jsonb(payment_files) FROM payment_files WHERE received_at >= since
    UNION ALL SELECT 'closed_day', day::text, to_jsonb(closed_days) FROM closed_days WHERE closed_at >= since
    UNION ALL SELECT 'action', number::text, to_jsonb(journal) FROM journal WHERE number >= (SELECT min(number) FROM journal WHERE at >= since)
    UNION ALL SELECT 'journal_id', id, NULL FROM journal_id
    UNION ALL SELECT 'history', NULL, jsonb_object_agg(relation, count) || jsonb_build_object('since', since) FROM history_before(since, slots)
    UNION ALL SELECT 'restores', NULL, to_jsonb(restores) FROM restores WHERE at >= since
    UNION ALL SELECT 'discarded_records', NULL, to_jsonb(discarded_records) FROM discarded_records JOIN restores USING (restore) WHERE at >= since
    UNION ALL SELECT 'discrepancy', discrepancy::text, to_jsonb(discrepancies) FROM discrepancies
        WHERE created_at >= since AND kind <> 'unreconciled' AND resolution IS DISTINCT FROM 'dismiss'
$$;

CREATE FUNCTION export_restore_facts(request jsonb) RETURNS TABLE (kind text, key text, body jsonb) LANGUAGE plpgsql STABLE AS $$
DECLARE
    is_promotion CONSTANT boolean := request ->> 'purpose' = 'promotion';
    -- Allows for the skew of a lost primary's clock. `lacks_earlier_transfers` detects a larger one.
    since CONSTANT timestamptz := (request ->> 'since')::timestamptz - CASE WHEN is_promotion THEN interval '5 minutes' ELSE '0' END;
    slots CONSTANT int4multirange := request ->> 'slots';
    own_slots CONSTANT int4multirange := request ->> 'own_slots';
BEGIN
    IF request ->> 'stage' = 'check' THEN
        RETURN QUERY SELECT * FROM transit_sums(request, true);
        RETURN QUERY SELECT 'legacy_number', number, to_jsonb(account) FROM legacy_numbers WHERE account_slot(account) <@ slots;
        -- Any payout that a gap hides may be one.
        RETURN QUERY SELECT 'shortfall', NULL, NULL::jsonb
        WHERE EXISTS (SELECT FROM shortfalls) OR EXISTS (SELECT FROM restores WHERE restore = request ->> 'operation' AND NOT is_complete);
        RETURN;
    END IF;

    IF request ->> 'role' IN ('live', 'restored') THEN
        RETURN QUERY SELECT * FROM export_transfers(since, slots, own_slots);
        RETURN QUERY SELECT * FROM export_earlier_transfers(since, slots, own_slots) WHERE is_promotion;
        RETURN QUERY SELECT * FROM export_shared_data(since, slots);
        -- The sums of units that keep serving are of different instants, and cannot be compared.
        RETURN QUERY SELECT * FROM transit_sums(request, false) WHERE NOT is_promotion;
    ELSE
        IF own_slots = slots THEN
            RETURN QUERY SELECT * FROM export_replaced(since, slots);
            RETURN QUERY SELECT * FROM export_restrictions(since);
        END IF;
        -- Its broadcasts reach the units that are not restored. Staff never returns to its former authority.
        RETURN QUERY SELECT * FROM export_shared_data(since, '{}') AS shared
        WHERE request ->> 'live_slots' <> '{}' OR shared.kind IN ('members', 'officers', 'officer_limits');
    END IF;

    -- A product version has no effect before its launch. Keeping it keeps its number from being issued again.
    RETURN QUERY SELECT 'product_versions', code || '/' || version, to_jsonb(product_versions) FROM product_versions;
    RETURN QUERY SELECT 'products_with_conditions', code, to_jsonb(products_with_conditions) FROM products_with_conditions;
    RETURN QUERY SELECT 'import', import_id, to_jsonb(state) FROM imports;

    -- The references that incoming payments have claimed in the restored unit; see `reference_claims::claim`.
    RETURN QUERY SELECT 'payment_claims', NULL, to_jsonb(claim) FROM (
        SELECT reference, namespace, key_slot(reference) AS slot, content, received_at AS created_at
        FROM payment_outcomes, LATERAL (VALUES
            (identity ->> 'uetr', 'uetr'),
            (identity ->> 'transaction_id', coalesce(identity ->> 'member', identity ->> 'bic', identity ->> 'lei', '')),
            (identity ->> 'transaction_id', identity ->> 'bic'),
            (identity ->> 'transaction_id', identity ->> 'lei')
        ) AS claimed (reference, namespace)
        WHERE received_at >= since AND reference IS NOT NULL AND namespace IS NOT NULL OFFSET 0
    ) AS claim WHERE slot <@ slots;
END
$$;

-- The apply hook. Its steps read the platform's temporary table `restore_facts`.

-- Whether the loss began before the time from which transfers are replayed; see `export_earlier_transfers`.
CREATE FUNCTION lacks_earlier_transfers(slots int4multirange) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (
        SELECT FROM (
            SELECT key::uuid AS transfer, body ->> 'kind' AS side, body ->> 'account' AS payee FROM restore_facts WHERE kind = 'earlier' OFFSET 0
        ) AS fact WHERE CASE side
            WHEN 'transfer_out' THEN NOT EXISTS (
                SELECT FROM postings WHERE posting = transfer AND posting_state(state, posting) <> 'in_transit' OFFSET 0)
            WHEN 'transfer_in' THEN NOT EXISTS (SELECT FROM postings WHERE peer_posting = transfer OFFSET 0) AND (
                payee_slot(payee) IS NOT NULL
                OR payee IN (SELECT number FROM migrated_numbers WHERE account_slot(account) <@ slots)
                OR payee IN (SELECT key FROM restore_facts WHERE kind = 'legacy_number'))
            ELSE EXISTS (
                SELECT FROM postings WHERE (posting = transfer OR peer_posting = transfer) AND posting_state(state, posting) = 'completed'
                    AND account_slot(CASE WHEN kind = 'transfer' AND side = 'recall_debit' THEN to_account ELSE account END) <@ slots)
        END);
END
$$;

CREATE FUNCTION require_reconcilable(request jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    changed text;
BEGIN
    IF request ->> 'purpose' <> 'promotion' AND EXISTS (SELECT FROM splits WHERE NOT is_cleaned_up) THEN
        RAISE EXCEPTION 'the cleanup of a split has not finished';
    END IF;

    -- Facts are selected by time. That has missed some if a clock was set back, or was behind on a host that took over.
    SELECT relation INTO changed
    FROM (SELECT body FROM restore_facts WHERE kind = 'history' OFFSET 0) AS replaced,
        history_before((body ->> 'since')::timestamptz, (request ->> 'slots')::int4multirange)
    WHERE count < (body ->> relation)::bigint;
    IF FOUND OR lacks_earlier_transfers((request ->> 'slots')::int4multirange) THEN
        RAISE EXCEPTION 'discarded rows of % are dated before the restored time, so a clock was wrong; restore to an earlier time',
            coalesce(changed, 'postings');
    END IF;

    -- Both systems would serve the accounts, or neither.
    SELECT key INTO changed FROM restore_facts LEFT JOIN imports ON import_id = key
    WHERE kind = 'import' AND (is_own OR role = 'live' AND NOT (request ->> 'is_complete')::boolean)
        AND coalesce(state, 'loading') <> body #>> '{}' AND (state IS NOT NULL OR body #>> '{}' <> 'discarded');
    IF FOUND THEN
        RAISE EXCEPTION 'the import % has changed its state since then; restore to a later time, or into another environment', changed;
    END IF;

    IF NOT (request ->> 'is_complete')::boolean AND NOT EXISTS (SELECT FROM restore_facts WHERE kind = 'broadcast') AND EXISTS (
        SELECT kind, key FROM restore_facts WHERE role = 'live' AND kind IN ('product_versions', 'product_launches', 'announced_rates',
            'announced_tables', 'exchange_rates', 'members', 'officers', 'officer_limits')
        GROUP BY kind, key HAVING count(*) < (SELECT count(DISTINCT unit) FROM restore_facts WHERE role = 'live')
        EXCEPT SELECT kind, key FROM export_shared_data('infinity', '{}')
        EXCEPT SELECT 'product_versions', code || '/' || version FROM product_versions
    ) THEN
        RAISE EXCEPTION 'a lost broadcast of reference data has reached only some units; restore all of them';
    END IF;
EXCEPTION WHEN raise_exception THEN
    IF request ->> 'purpose' <> 'promotion' THEN
        RAISE;
    END IF;

    UPDATE restores SET obstacle = split_part(SQLERRM, ';', 1) WHERE restore = request ->> 'operation';
    INSERT INTO discrepancies (discrepancy, restore, kind) VALUES (gen_random_uuid(), request ->> 'operation', 'mismatch');
END
$$;

CREATE FUNCTION merge_shared_data() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    relation text;
BEGIN
    -- As with a late broadcast, the terms of past days never change.
    UPDATE restore_facts SET body = jsonb_set(body, ARRAY[field], to_jsonb(greatest((body ->> field)::date, day)))
    FROM business_day, (VALUES ('product_launches', 'first_day'), ('announced_rates', 'received_on'), ('announced_tables', 'received_on')) AS dated (of_kind, field)
    WHERE kind = of_kind;

    FOREACH relation IN ARRAY ARRAY['product_versions', 'product_launches', 'products_with_conditions', 'announced_rates',
        'announced_tables', 'exchange_rates', 'identity_claims', 'payment_claims', 'payment_outcomes', 'restores', 'discarded_records']
    LOOP
        EXECUTE format('INSERT INTO %1$I SELECT merged.* FROM restore_facts, jsonb_populate_record(NULL::%1$I, body) AS merged
            WHERE restore_facts.kind = %1$L ORDER BY is_own DESC ON CONFLICT DO NOTHING', relation);
    END LOOP;

    INSERT INTO members SELECT DISTINCT ON (member) merged.* FROM restore_facts, jsonb_populate_record(NULL::members, body) AS merged
    WHERE kind = 'members' ORDER BY member, revision DESC
    ON CONFLICT (member) DO UPDATE SET name = excluded.name, revision = excluded.revision WHERE members.revision < excluded.revision;

    INSERT INTO officers SELECT DISTINCT ON (member, officer) merged.* FROM restore_facts, jsonb_populate_record(NULL::officers, body) AS merged
    WHERE kind = 'officers' ORDER BY member, officer, revision DESC
    ON CONFLICT (member, officer) DO UPDATE SET name = excluded.name, role = excluded.role, branch = excluded.branch,
        active = excluded.active, revision = excluded.revision WHERE officers.revision < excluded.revision;

    INSERT INTO officer_limits SELECT DISTINCT ON (member) merged.* FROM restore_facts, jsonb_populate_record(NULL::officer_limits, body) AS merged
    WHERE kind = 'officer_limits' ORDER BY member, revision DESC
    ON CONFLICT (member) DO UPDATE SET rules = excluded.rules, revision = excluded.revision WHERE officer_limits.revision < excluded.revision;
END
$$;

-- Lists the postings that the unit must have, in the temporary table `replays`. Some of them it has already.
CREATE FUNCTION plan_replays(slots int4multirange, live_slots int4multirange) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    CREATE TEMPORARY TABLE replays (kind text, key uuid, body jsonb) ON COMMIT DROP;

    -- The replaced database knows the IDs that customers have seen.
    CREATE TEMPORARY TABLE discarded_postings ON COMMIT DROP AS
    SELECT posted.*, body FROM (
        SELECT body FROM restore_facts
        WHERE kind = 'posting' AND NOT EXISTS (SELECT FROM postings WHERE posting = (CASE restore_facts.kind WHEN 'posting' THEN key END)::uuid) OFFSET 0
    ) AS missing, jsonb_populate_record(NULL::postings, body) AS posted;
    -- The legacy system's side of a settled transfer is booked, if only in the old unit of a split.
    DELETE FROM discarded_postings AS arrived USING postings AS sent
    WHERE arrived.account = 'bank' AND sent.posting = arrived.peer_posting AND posting_state(sent.state, sent.posting) <> 'in_transit';
    CREATE INDEX ON discarded_postings (reverses);
    ANALYZE discarded_postings (posting, kind, account, peer_posting, reverses);

    -- Most transfers of the overlap need nothing.
    CREATE TEMPORARY TABLE open_facts ON COMMIT DROP AS
    SELECT kind, key, body FROM restore_facts AS fact WHERE CASE kind
        WHEN 'transfer_in' THEN NOT EXISTS (SELECT FROM postings WHERE peer_posting = key::uuid OFFSET 0)
        WHEN 'transfer_out' THEN key::uuid IN (SELECT id FROM outbox.pending)
            OR NOT EXISTS (SELECT FROM postings WHERE posting = key::uuid AND state <> 'in_transit' OFFSET 0)
        ELSE kind IN ('recall_refund', 'recall_debit') END;
    ANALYZE open_facts (kind, key);

    INSERT INTO replays
    SELECT fact.kind, key::uuid, coalesce(own.body, fact.body)
    FROM open_facts AS fact LEFT JOIN discarded_postings AS own ON own.posting::text = key AND fact.kind = 'transfer_out'
    WHERE fact.kind IN ('transfer_out', 'recall_refund', 'recall_debit');

    INSERT INTO replays
    SELECT fact.kind, fact.key::uuid, coalesce(own.body, fact.body || jsonb_build_object('posting', gen_random_uuid(), 'account', payee))
    FROM open_facts AS fact LEFT JOIN discarded_postings AS own ON own.peer_posting::text = fact.key,
        coalesce(own.account,
            CASE WHEN payee_slot(fact.body ->> 'account') IS NOT NULL THEN fact.body ->> 'account' END,
            (SELECT account FROM migrated_numbers WHERE number = fact.body ->> 'account'),
            (SELECT min(body #>> '{}') FROM restore_facts WHERE kind = 'legacy_number' AND key = fact.body ->> 'account')) AS payee
    WHERE fact.kind = 'transfer_in' AND account_slot(payee) <@ slots;

    -- Other banks and the legacy system are not restored. A fee has the ID of its posting, as version 8.
    INSERT INTO replays
    SELECT kind, posting, body FROM discarded_postings WHERE kind IN ('payment_out', 'payment_settled', 'payment_return', 'payment_in', 'legacy_credit')
    UNION ALL
    SELECT refund.kind, refund.posting, refund.body FROM discarded_postings AS returned
        JOIN discarded_postings AS refund ON refund.reverses = overlay(returned.reverses::text PLACING '8' FROM 15)::uuid AND refund.kind = 'fee'
        JOIN postings AS fee ON fee.posting = refund.reverses
    WHERE returned.kind = 'payment_return'
    UNION ALL
    SELECT leg.* FROM discarded_postings AS arrived
        LEFT JOIN discarded_postings AS sent ON sent.posting = arrived.peer_posting
        LEFT JOIN postings AS kept ON kept.posting = arrived.peer_posting,
        LATERAL (VALUES ('transfer_out', arrived.peer_posting, coalesce(sent.body, to_jsonb(kept))), ('transfer_in', arrived.peer_posting, arrived.body)) AS leg
    WHERE arrived.kind = 'transfer_in' AND arrived.account = 'bank' AND account_slot(coalesce(sent.account, kept.account)) <@ slots;

    -- A pending message to a receiver that is not restored may have arrived, or still arrive. It is delivered again.
    CREATE TEMPORARY TABLE resent ON COMMIT DROP AS
    SELECT id AS message, destination, path, pending.kind, pending.body AS payload, is_own
    FROM restore_facts AS fact, jsonb_populate_record(NULL::outbox.messages, fact.body) AS pending
    WHERE fact.kind = 'dujiang.pending' AND role <> 'restored' AND coalesce(payee_slot(path) <@ live_slots, true);

    INSERT INTO replays
    SELECT 'pending_transfer', posting, body FROM discarded_postings JOIN resent ON message = posting
    WHERE NOT EXISTS (SELECT FROM replays WHERE replays.kind = 'transfer_out' AND key = posting);
END
$$;

-- A payment in transit needs its account, to be sent and returned. It is opened again, empty and awaiting release.
CREATE FUNCTION reopen_account(number text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    opened accounts := (SELECT jsonb_populate_record(NULL::accounts, body) FROM restore_facts WHERE kind = 'account' AND key = number);
BEGIN
    INSERT INTO customers (customer, name, registered_by)
    SELECT key, body ->> 'name', body ->> 'registered_by' FROM restore_facts WHERE kind = 'customer' AND key = opened.customer
    ON CONFLICT DO NOTHING;

    -- The launch of its product may be discarded, so it gets the built-in one.
    INSERT INTO accounts (account, customer, currency, limit_minor, member, branch, product, state)
    SELECT number, opened.customer, opened.currency, 0, opened.member, opened.branch,
        concat_ws('.', split_part(opened.product, '.', 1), nullif(lower(opened.currency), 'cny')), 'pending'
    WHERE opened.account IS NOT NULL
    ON CONFLICT DO NOTHING;
END
$$;

-- A discarded posting, as it is booked again.
CREATE FUNCTION as_replayed(operation text, draft postings) RETURNS postings LANGUAGE plpgsql AS $$
BEGIN
    draft.details := coalesce(draft.details, '{}') || jsonb_build_object('replayed_by', operation);
    -- A reversal has the value date of its original. Other postings keep theirs, while the unit catches up on business days.
    IF draft.kind <> 'reversal' THEN
        draft.value_day := greatest(draft.value_day, (SELECT day FROM business_day));
    END IF;
    -- After an earlier restore without the replaced database, a retry may have taken the key.
    IF EXISTS (SELECT FROM postings WHERE key_digest(idempotency_key) = key_digest(draft.idempotency_key)) THEN
        draft.idempotency_key := 'replayed/' || draft.posting;
    END IF;

    RETURN draft;
END
$$;

-- Books a posting between its account and an internal one. `sign` is 1 if that credits the account, and otherwise -1.
CREATE FUNCTION replay_posting(operation text, draft postings, sign integer, counter text, counter_gl text DEFAULT NULL)
    RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    own text := CASE draft.kind WHEN 'payment_settled' THEN 'nostro' WHEN 'suspense_ended' THEN 'suspense' ELSE draft.account END;
BEGIN
    draft := as_replayed(operation, draft);

    IF account_slot(own) IS NOT NULL AND entry_obstacle(own, sign * draft.amount_minor, draft.currency) IS NOT NULL THEN
        own := 'unreconciled';
        INSERT INTO discrepancies (discrepancy, restore, kind, account, amount_minor, currency, gl, posting)
        VALUES (draft.posting, operation, own, draft.account, sign * draft.amount_minor, draft.currency, default_gl(own), to_jsonb(draft));
    END IF;

    IF sign > 0 THEN
        PERFORM post_pair(draft, counter, own, counter_gl);
    ELSE
        PERFORM post_pair(draft, own, counter, counter_gl);
    END IF;
    UPDATE postings SET state = 'reversed' WHERE posting = draft.reverses;
END
$$;

-- Records that a message was applied. The receiver's inbox may not know it any more, so it must not be delivered again.
CREATE FUNCTION settle_message(id uuid, receiver text, of_kind text) RETURNS void LANGUAGE sql AS $$
    INSERT INTO outbox.messages (id, destination, path, kind, body) VALUES (id, 'replayed', receiver, of_kind, '{}') ON CONFLICT DO NOTHING;
    SELECT outbox.settle(id)
$$;

-- Books this unit's side of a recall whose other side is booked.
CREATE FUNCTION replay_recall(operation text, slots int4multirange, transfer uuid, is_refund boolean, narrative text)
    RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    original postings;
    draft postings;
BEGIN
    SELECT * INTO original FROM postings WHERE posting_state(state, posting) = 'completed'
        AND (posting = transfer AND (is_refund OR kind = 'transfer') OR peer_posting = transfer AND NOT is_refund);
    draft.account := CASE WHEN original.kind = 'transfer' AND NOT is_refund THEN original.to_account ELSE original.account END;
    IF (account_slot(draft.account) <@ slots) IS NOT TRUE THEN
        RETURN;
    END IF;

    draft := jsonb_populate_record(draft, jsonb_build_object('kind', 'reversal', 'state', 'completed', 'text', narrative,
        'amount_minor', original.amount_minor, 'currency', original.currency, 'reverses', original.posting, 'value_day', original.value_day));
    draft.posting := coalesce((SELECT posting FROM discarded_postings WHERE reverses = original.posting), gen_random_uuid());
    IF NOT is_refund THEN
        PERFORM replay_posting(operation, draft, -1, 'in_transit');
        RETURN;
    END IF;

    INSERT INTO recalls SELECT requested.* FROM restore_facts, jsonb_populate_record(NULL::recalls, body) AS requested
    WHERE kind = 'recall' AND key = transfer::text ON CONFLICT DO NOTHING;
    INSERT INTO recalls (recall, posting, idempotency_key) VALUES (draft.posting, transfer, 'replayed/' || draft.posting) ON CONFLICT DO NOTHING;
    UPDATE recalls SET state = 'done' WHERE posting = transfer AND state <> 'rejected'
    RETURNING recall, idempotency_key INTO draft.posting, draft.idempotency_key;

    PERFORM replay_posting(operation, draft, 1, 'in_transit'), settle_message(draft.posting, original.to_account, 'recall');
END
$$;

CREATE FUNCTION run_replays(operation text, slots int4multirange) RETURNS void LANGUAGE plpgsql
    -- Plans are cached while the tables may still be small.
    SET enable_seqscan = off SET jit = off AS $$
DECLARE
    replay record;
    draft postings;
BEGIN
    -- In their original order, so that credits fund later debits. Whatever the clocks said, an original comes before its outcome.
    FOR replay IN
        SELECT *, kind IN ('recall_refund', 'recall_debit', 'payment_settled', 'payment_return') AS is_outcome FROM replays
        ORDER BY max((body ->> 'created_at')::timestamptz) OVER (
            PARTITION BY coalesce(body ->> 'reverses', body ->> 'peer_posting', key::text)
            ORDER BY kind IN ('recall_refund', 'recall_debit', 'payment_settled', 'payment_return')), is_outcome
    LOOP
        IF replay.kind IN ('recall_refund', 'recall_debit') THEN
            PERFORM replay_recall(operation, slots, replay.key, replay.kind = 'recall_refund', replay.body ->> 'text');
            CONTINUE;
        END IF;

        draft := jsonb_populate_record(NULL::postings, replay.body);
        IF draft.state = 'in_transit' AND replay.kind IN ('pending_transfer', 'payment_out') THEN
            PERFORM reopen_account(draft.account);
        END IF;
        draft.kind := CASE replay.kind WHEN 'pending_transfer' THEN 'transfer_out' ELSE replay.kind END;
        draft.state := CASE WHEN draft.kind IN ('transfer_out', 'payment_out') THEN 'in_transit' ELSE 'completed' END;

        IF NOT EXISTS (SELECT FROM postings WHERE posting = draft.posting OR peer_posting = draft.peer_posting OR reverses = draft.reverses) THEN
            UPDATE holds SET state = 'captured', capture = draft.posting
            WHERE hold = (draft.details ->> 'hold')::uuid AND draft.kind = 'transfer_out' AND state = 'open';

            PERFORM replay_posting(operation, draft, CASE draft.state WHEN 'in_transit' THEN -1 ELSE 1 END, CASE
                WHEN draft.kind IN ('transfer_out', 'transfer_in') THEN 'in_transit'
                WHEN draft.kind IN ('payment_out', 'payment_settled', 'payment_return') THEN 'clearing'
                WHEN draft.kind = 'payment_in' THEN 'nostro'
                ELSE 'bank' END, replay.body ->> 'counter_gl');
        END IF;

        IF replay.kind = 'transfer_out' THEN
            UPDATE postings SET state = 'completed' WHERE posting = draft.posting AND state = 'in_transit';
            PERFORM settle_message(draft.posting, draft.to_account, 'credit');
        ELSIF replay.kind = 'payment_settled' THEN
            UPDATE postings SET state = 'completed' WHERE posting = draft.peer_posting;
        ELSIF replay.kind = 'payment_return' THEN
            UPDATE postings SET reason = replay.body ->> 'return_reason' WHERE posting = draft.reverses;
        END IF;
    END LOOP;
END
$$;

-- Books the cash refunds of the deposits and suspense items that the unit still has, which could otherwise be refunded again.
CREATE FUNCTION replay_refunds(operation text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    refund record;
    draft postings;
BEGIN
    FOR refund IN
        SELECT lost.body, NULL::uuid AS item FROM discarded_postings AS lost JOIN postings AS deposit ON deposit.posting = lost.reverses
        WHERE deposit.kind = 'deposit' AND deposit.state = 'completed'
        UNION ALL
        SELECT lost.body, item FROM discarded_postings AS lost
            JOIN restore_facts AS fact ON fact.kind = 'suspense_release' AND fact.key = lost.posting::text
            JOIN suspense ON item::text = fact.body ->> 'item'
        WHERE lost.body ->> 'counter' = 'cash' AND ended_by IS NULL
    LOOP
        draft := jsonb_populate_record(NULL::postings, refund.body);
        PERFORM replay_posting(operation, draft, -1, 'cash', refund.body ->> 'counter_gl');
        UPDATE suspense SET ended_by = draft.posting WHERE item = refund.item;
    END LOOP;
END
$$;

-- Books the vouchers that moved cash, and their reversals.
CREATE FUNCTION replay_cash_vouchers(operation text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    voucher record;
    draft postings;
    numbers bigint[];
BEGIN
    FOR voucher IN
        SELECT lost.body, fact.body AS legs FROM discarded_postings AS lost
            JOIN restore_facts AS fact ON fact.kind = 'cash_voucher' AND fact.key = lost.posting::text
        ORDER BY first_entry
    LOOP
        draft := jsonb_populate_record(NULL::postings, voucher.body || '{"state": "completed"}');
        CONTINUE WHEN EXISTS (SELECT FROM postings WHERE reverses = draft.reverses);

        numbers := ARRAY(SELECT nextval('entry_number') FROM jsonb_array_elements(voucher.legs));
        draft := insert_posting(as_replayed(operation, draft), numbers);
        INSERT INTO entries (entry, posting, booking_day, account, amount_minor, currency, value_day, gl)
        SELECT numbers[ordinality], posting, draft.booking_day, account, amount_minor, currency, draft.value_day, gl
        FROM jsonb_populate_recordset(NULL::entries, voucher.legs) WITH ORDINALITY;

        UPDATE postings SET state = 'reversed' WHERE posting = draft.reverses;
    END LOOP;
END
$$;

-- Queues the payments and messages whose outcome is open, and no others.
CREATE FUNCTION resume_deliveries() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO payments_in SELECT payment.* FROM restore_facts AS fact, jsonb_populate_record(NULL::payments_in, body) AS payment
    WHERE fact.kind = 'payments_in' AND EXISTS (SELECT FROM postings WHERE posting = payment.posting) ON CONFLICT DO NOTHING;
    INSERT INTO payments_out SELECT payment.* FROM restore_facts, jsonb_populate_record(NULL::payments_out, body) AS payment
    WHERE kind = 'payments_out' ON CONFLICT DO NOTHING;
    UPDATE payments_out SET next_attempt = NULL FROM postings
    WHERE next_attempt IS NOT NULL AND postings.posting = payments_out.posting AND state <> 'in_transit';

    INSERT INTO recalls SELECT requested.* FROM restore_facts, jsonb_populate_record(NULL::recalls, body) AS requested
    WHERE kind = 'recall' AND recall IN (SELECT message FROM resent)
        AND EXISTS (SELECT FROM postings WHERE posting = requested.posting AND posting_state(state, posting) = 'completed')
    ON CONFLICT DO NOTHING;
    PERFORM reopen_account(account) FROM recalls JOIN postings USING (posting) WHERE recalls.state = 'pending';

    INSERT INTO outbox.messages (id, destination, path, kind, body)
    SELECT message, destination, path, kind, payload FROM resent WHERE is_own AND CASE kind
        WHEN 'credit' THEN EXISTS (SELECT FROM postings WHERE posting = message AND state = 'in_transit')
        WHEN 'recall' THEN EXISTS (SELECT FROM recalls WHERE recall = message AND state = 'pending')
        ELSE true END
    ON CONFLICT DO NOTHING;
    UPDATE postings SET state = 'sent' WHERE posting IN (SELECT message FROM resent WHERE is_own) AND state = 'in_transit';

    UPDATE outbox.deliveries SET outcome = '{"outcome": "external"}' FROM replays
    WHERE replays.kind = 'transfer_in' AND body ->> 'account' = 'bank' AND id = key;

    -- A legacy number can lead to this unit.
    DELETE FROM dujiang_inbox WHERE request_hash = '' AND key IN (SELECT message::text FROM resent);
END
$$;

-- In another environment: returns the payments that the original sends, and their fees.
CREATE FUNCTION return_pending_payments(operation text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    original postings;
    draft postings;
BEGIN
    FOR original IN
        SELECT postings.* FROM payments_out AS payment
            JOIN postings ON postings.posting IN (payment.posting, overlay(payment.posting::text PLACING '8' FROM 15)::uuid)
        WHERE next_attempt IS NOT NULL AND state <> 'reversed' ORDER BY first_entry
    LOOP
        draft := jsonb_populate_record(original, jsonb_build_object('posting', gen_random_uuid(), 'reverses', original.posting,
            'kind', CASE original.kind WHEN 'fee' THEN 'fee' ELSE 'payment_return' END, 'state', 'completed',
            'to_account', NULL, 'idempotency_key', NULL, 'details', NULL));
        PERFORM replay_posting(operation, draft, 1, account, gl) FROM entries_between(original.first_entry, original.last_entry)
        WHERE posting = original.posting AND amount_minor > 0;
    END LOOP;

    UPDATE postings SET reason = 'withheld' WHERE posting IN (SELECT posting FROM payments_out WHERE next_attempt IS NOT NULL);
    UPDATE payments_out SET next_attempt = NULL WHERE next_attempt IS NOT NULL;
END
$$;

CREATE FUNCTION record_discarded(operation text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM discarded_postings USING postings WHERE postings.posting = discarded_postings.posting;
    DELETE FROM discarded_postings USING postings WHERE postings.peer_posting = discarded_postings.peer_posting;
    INSERT INTO discarded_records
    SELECT operation, 'posting', posting::text, body FROM discarded_postings
    UNION ALL
    SELECT operation, kind, key, body FROM restore_facts AS fact WHERE is_own AND NOT CASE kind
        WHEN 'hold' THEN EXISTS (SELECT FROM holds WHERE hold = key::uuid)
        WHEN 'account' THEN EXISTS (SELECT FROM accounts WHERE account = key)
        WHEN 'customer' THEN EXISTS (SELECT FROM customers WHERE customer = key)
        WHEN 'payment_file' THEN EXISTS (SELECT FROM payment_files WHERE account = body ->> 'account' AND message_id = body ->> 'message_id')
        WHEN 'closed_day' THEN EXISTS (SELECT FROM closed_days WHERE day = key::date)
        WHEN 'action' THEN EXISTS (SELECT FROM journal WHERE number = key::bigint AND to_jsonb(digest) = body -> 'digest')
    END;

    -- The chain continues, so its numbers are not issued again and published checkpoints stay valid. The records emit no events.
    INSERT INTO journal SELECT kept.* FROM discarded_records AS discarded, jsonb_populate_record(NULL::journal, record - 'event') AS kept
    WHERE restore = operation AND discarded.kind = 'action' AND EXISTS (SELECT FROM restore_facts JOIN journal_id ON kind = 'journal_id' AND key = id) AND EXISTS (
        SELECT FROM discarded_records LEFT JOIN (SELECT number, digest FROM journal ORDER BY number DESC LIMIT 1) AS head ON true
        WHERE restore = operation AND kind = 'action' AND coalesce(record -> 'previous' = to_jsonb(head.digest), key = '1'));

    -- Otherwise it skips to a number that counts tens of microseconds. Appends are serialized, and each takes longer.
    UPDATE restores SET journal_resumes_at = extract(epoch FROM at - '2025-01-01Z') * 1e5
    WHERE restore = operation AND (NOT is_complete OR EXISTS (
        SELECT record -> 'digest' FROM discarded_records WHERE restore = operation AND kind = 'action'
        EXCEPT SELECT to_jsonb(digest) FROM journal WHERE event IS NULL));

    -- The keys of postings and holds never expire, and neither do their tombstones.
    INSERT INTO dujiang_idempotency (key, request_hash, status, body, created_at)
    SELECT DISTINCT record ->> 'idempotency_key', ''::bytea, 409, operation, timestamptz 'infinity' FROM discarded_records
    WHERE restore = operation AND record ->> 'idempotency_key' IS NOT NULL
    ON CONFLICT (key) DO UPDATE SET created_at = 'infinity' WHERE dujiang_idempotency.request_hash = '';

    -- A request whose effect is there gets its original response.
    CREATE TEMPORARY TABLE effective_keys ON COMMIT DROP AS
    SELECT key FROM dujiang_idempotency WHERE request_hash = '' AND (
        EXISTS (SELECT FROM postings WHERE key_digest(idempotency_key) = key_digest(key)) OR key IN (SELECT idempotency_key FROM recalls));
    DELETE FROM dujiang_idempotency WHERE key IN (SELECT key FROM effective_keys);
    INSERT INTO dujiang_idempotency
    SELECT stored.* FROM restore_facts AS fact JOIN effective_keys USING (key), jsonb_populate_record(NULL::dujiang_idempotency, fact.body) AS stored
    WHERE kind = 'dujiang.request' AND request_hash <> '';
END
$$;

CREATE FUNCTION raise_discrepancies(operation text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    owed discrepancies;
BEGIN
    -- A discarded posting and its discarded reversal cancel out.
    INSERT INTO discrepancies (discrepancy, restore, kind, account, amount_minor, currency, gl, posting)
    SELECT posting, operation, 'cash', account, -(body ->> 'counter_minor')::bigint, currency, body ->> 'counter_gl', body
    FROM discarded_postings AS moved
    WHERE body ->> 'counter' = 'cash' AND state <> 'reversed' AND NOT EXISTS (SELECT FROM discarded_postings WHERE posting = moved.reverses)
    UNION ALL
    -- Those of earlier restores, unless this one has brought their postings back.
    SELECT discrepancy, operation, earlier.kind, account, amount_minor, currency, gl, posting
    FROM restore_facts AS fact, jsonb_populate_record(NULL::discrepancies, CASE fact.kind WHEN 'discrepancy' THEN body END) AS earlier
    WHERE fact.kind = 'discrepancy' AND NOT EXISTS (SELECT FROM postings WHERE posting = discrepancy)
    ON CONFLICT DO NOTHING;

    FOR owed IN
        SELECT discrepancies.* FROM discrepancies JOIN accounts USING (account, currency)
        WHERE restore = operation AND amount_minor < 0 AND state <> 'closed'
    LOOP
        owed.block := block_debits(owed.account, 'discrepancy ' || owed.discrepancy, -owed.amount_minor);
        UPDATE discrepancies SET block = owed.block WHERE discrepancy = owed.discrepancy;
    END LOOP;
END
$$;

-- Suspends the unit if it may hold money again that has left the bank. This needs the results of all restored units.
CREATE FUNCTION suspend_for_shortfalls(operation text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    may_have_funded_peer CONSTANT boolean := EXISTS (SELECT FROM restore_facts WHERE kind = 'shortfall' AND role = 'restored')
        AND EXISTS (SELECT FROM discarded_records WHERE restore = operation AND kind = 'posting');
BEGIN
    IF NOT has_open_gap() AND (may_have_funded_peer OR EXISTS (SELECT FROM shortfalls)) THEN
        UPDATE restores SET obstacle = 'discarded postings may have funded money that has left the bank' WHERE restore = operation;
        INSERT INTO discrepancies (discrepancy, restore, kind) VALUES (gen_random_uuid(), operation, 'mismatch');
    END IF;
END
$$;

CREATE FUNCTION reconcile_restore(request jsonb) RETURNS TABLE (outcome text, kind text, count bigint) LANGUAGE plpgsql AS $$
#variable_conflict use_column
DECLARE
    operation CONSTANT text := request ->> 'operation';
    slots CONSTANT int4multirange := request ->> 'slots';
    is_promotion CONSTANT boolean := request ->> 'purpose' = 'promotion';
    last_kept CONSTANT bigint := (SELECT coalesce(max(entry), 0) FROM entries);
BEGIN
    IF request ->> 'stage' = 'check' THEN
        PERFORM suspend_for_shortfalls(operation) WHERE request ->> 'purpose' = 'in-place';
        RETURN;
    END IF;

    -- On a discarded branch, `to` is the time of the fork. The platform's probe has that of the last commit.
    INSERT INTO restores (restore, restored_to, is_complete)
    VALUES (operation, greatest((request ->> 'to')::timestamptz, (SELECT written_at FROM dujiang.probe WHERE NOT is_promotion)),
        (request ->> 'is_complete')::boolean)
    ON CONFLICT DO NOTHING;

    IF FOUND THEN
        -- A discarded verification may have failed.
        UPDATE discrepancies SET verified_reversals = NULL WHERE resolution IS NULL AND account IS NULL;

        PERFORM require_reconcilable(request);
        PERFORM merge_shared_data();
        PERFORM plan_replays(slots, (request ->> 'live_slots')::int4multirange);
        DELETE FROM replays USING postings WHERE replays.kind = 'transfer_out' AND posting = key AND posting_state(state, posting) <> 'in_transit';
        DELETE FROM replays USING postings WHERE replays.kind = 'transfer_in' AND peer_posting = key;
        PERFORM run_replays(operation, slots);
        PERFORM replay_refunds(operation);
        PERFORM replay_cash_vouchers(operation);
        PERFORM resume_deliveries();
        PERFORM record_discarded(operation);
        PERFORM keep_restrictions(operation);
        PERFORM raise_discrepancies(operation);

        -- The ID derives from the differences, so those that officers have dismissed are not raised again.
        INSERT INTO discrepancies (discrepancy, restore, kind)
        SELECT md5(string_agg(difference, ' ' ORDER BY difference))::uuid, operation, 'mismatch'
        FROM transit_differences(request, false) AS difference WHERE NOT is_promotion HAVING count(*) > 0
        ON CONFLICT DO NOTHING;
        IF FOUND AND request ->> 'purpose' = 'test' THEN
            RAISE EXCEPTION 'the units disagree about older transfers, so a restore would suspend them; see `dujiang verify`';
        END IF;

        IF request ->> 'purpose' = 'clone' THEN
            PERFORM return_pending_payments(operation);
            DELETE FROM scheduled_files;
        ELSIF request ->> 'purpose' IN ('in-place', 'promotion') AND NOT (request ->> 'is_complete')::boolean THEN
            INSERT INTO discrepancies (discrepancy, restore, kind) VALUES (gen_random_uuid(), operation, 'gap');
        END IF;

        UPDATE restores SET replayed = (
            SELECT coalesce(jsonb_object_agg(kind, count), '{}') FROM (
                SELECT kind, count(*) FROM entries JOIN postings USING (posting) WHERE entry > last_kept AND entry = first_entry GROUP BY kind
            ) AS counted
        ) WHERE restore = operation;
    END IF;

    RETURN QUERY SELECT 'replayed', key, value::bigint FROM restores, jsonb_each_text(replayed) WHERE restore = operation;
    RETURN QUERY SELECT 'discarded', kind, count(*) FROM discarded_records WHERE restore = operation GROUP BY kind;
END
$$;
