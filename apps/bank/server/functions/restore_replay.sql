-- Books discarded postings again, for reconcile_restore().
--
-- A posting is replayed if another unit, another bank or the legacy system has acted on it. A cash refund or a cash
-- voucher is replayed too, because no block would prevent a second refund. These functions read the platform's
-- temporary table `restore_facts`. Their argument `operation` is the name of the restore.

-- Creates the temporary tables of the later steps. `replays` has the postings that the unit must have, and may already
-- have. `discarded_postings` has the postings that only the replaced database has. `resent` has the messages to deliver
-- again.
CREATE OR REPLACE FUNCTION plan_replays(slots int4multirange, live_slots int4multirange)
RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    CREATE TEMPORARY TABLE replays (kind text, key uuid, body jsonb) ON COMMIT DROP;

    -- The replaced database knows the IDs that customers have seen.
    CREATE TEMPORARY TABLE discarded_postings ON COMMIT DROP AS
    SELECT posted.*, body
    FROM (
        SELECT body
        FROM restore_facts
        WHERE kind = 'posting'
            AND NOT EXISTS (
                SELECT FROM postings
                WHERE posting = (CASE restore_facts.kind WHEN 'posting' THEN key END)::uuid
            )
        OFFSET 0
    ) AS missing,
        jsonb_populate_record(NULL::postings, body) AS posted;

    -- The legacy system's side of a settled transfer is booked, if only in the old unit of a split.
    DELETE FROM discarded_postings AS arrived
    USING postings AS sent
    WHERE arrived.account = 'bank'
        AND sent.posting = arrived.peer_posting
        AND posting_state(sent.state, sent.posting) <> 'in_transit';

    CREATE INDEX ON discarded_postings (reverses);
    ANALYZE discarded_postings (posting, kind, account, peer_posting, reverses);

    -- Most transfers of the overlap need nothing.
    CREATE TEMPORARY TABLE open_facts ON COMMIT DROP AS
    SELECT kind, key, body
    FROM restore_facts AS fact
    WHERE CASE kind
        WHEN 'transfer_in' THEN NOT EXISTS (SELECT FROM postings WHERE peer_posting = key::uuid OFFSET 0)
        WHEN 'transfer_out'
            THEN key::uuid IN (SELECT id FROM outbox.pending)
                OR NOT EXISTS (SELECT FROM postings WHERE posting = key::uuid AND state <> 'in_transit' OFFSET 0)
        ELSE kind IN ('recall_refund', 'recall_debit')
    END;

    ANALYZE open_facts (kind, key);

    INSERT INTO replays
    SELECT fact.kind, key::uuid, coalesce(own.body, fact.body)
    FROM open_facts AS fact
    LEFT JOIN discarded_postings AS own ON own.posting::text = key AND fact.kind = 'transfer_out'
    WHERE fact.kind IN ('transfer_out', 'recall_refund', 'recall_debit');

    INSERT INTO replays
    SELECT
        fact.kind,
        fact.key::uuid,
        coalesce(own.body, fact.body || jsonb_build_object('posting', gen_random_uuid(), 'account', payee))
    FROM open_facts AS fact
    LEFT JOIN discarded_postings AS own ON own.peer_posting::text = fact.key,
        coalesce(
            own.account,
            CASE WHEN payee_slot(fact.body ->> 'account') IS NOT NULL THEN fact.body ->> 'account' END,
            (SELECT account FROM migrated_numbers WHERE number = fact.body ->> 'account'),
            (
                SELECT min(body #>> '{}')
                FROM restore_facts
                WHERE kind = 'legacy_number' AND key = fact.body ->> 'account'
            )
        ) AS payee
    WHERE fact.kind = 'transfer_in' AND account_slot(payee) <@ slots;

    -- Other banks and the legacy system are not restored. A fee has the ID of its posting, as version 8.
    INSERT INTO replays
    SELECT kind, posting, body
    FROM discarded_postings
    WHERE kind IN ('payment_out', 'payment_settled', 'payment_return', 'payment_in', 'legacy_credit')
    UNION ALL
    SELECT refund.kind, refund.posting, refund.body
    FROM discarded_postings AS returned
    JOIN discarded_postings AS refund
        ON refund.reverses = overlay(returned.reverses::text PLACING '8' FROM 15)::uuid AND refund.kind = 'fee'
    JOIN postings AS fee ON fee.posting = refund.reverses
    WHERE returned.kind = 'payment_return'
    UNION ALL
    SELECT leg.*
    FROM discarded_postings AS arrived
    LEFT JOIN discarded_postings AS sent ON sent.posting = arrived.peer_posting
    LEFT JOIN postings AS kept ON kept.posting = arrived.peer_posting,
        LATERAL (
            VALUES
                ('transfer_out', arrived.peer_posting, coalesce(sent.body, to_jsonb(kept))),
                ('transfer_in', arrived.peer_posting, arrived.body)
        ) AS leg
    WHERE arrived.kind = 'transfer_in'
        AND arrived.account = 'bank'
        AND account_slot(coalesce(sent.account, kept.account)) <@ slots;

    -- A pending message to a receiver that is not restored may have arrived, or still arrive. It is delivered again.
    CREATE TEMPORARY TABLE resent ON COMMIT DROP AS
    SELECT id AS message, destination, path, pending.kind, pending.body AS payload, is_own
    FROM restore_facts AS fact, jsonb_populate_record(NULL::outbox.messages, fact.body) AS pending
    WHERE fact.kind = 'dujiang.pending' AND role <> 'restored' AND coalesce(payee_slot(path) <@ live_slots, true);

    INSERT INTO replays
    SELECT 'pending_transfer', posting, body
    FROM discarded_postings
    JOIN resent ON message = posting
    WHERE NOT EXISTS (SELECT FROM replays WHERE replays.kind = 'transfer_out' AND key = posting);
END
$$;

-- Opens a discarded account again, empty and awaiting release. A payment in transit needs its account, to be sent and
-- returned.
CREATE OR REPLACE FUNCTION reopen_account(number text)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    opened accounts := (
        SELECT jsonb_populate_record(NULL::accounts, body)
        FROM restore_facts
        WHERE kind = 'account' AND key = number
    );
BEGIN
    INSERT INTO customers (customer, name, registered_by)
    SELECT key, body ->> 'name', body ->> 'registered_by'
    FROM restore_facts
    WHERE kind = 'customer' AND key = opened.customer
    ON CONFLICT DO NOTHING;

    -- The launch of its product may be discarded, so it gets the built-in one.
    INSERT INTO accounts (account, customer, currency, limit_minor, member, branch, product, state)
    SELECT
        number,
        opened.customer,
        opened.currency,
        0,
        opened.member,
        opened.branch,
        concat_ws('.', split_part(opened.product, '.', 1), nullif(lower(opened.currency), 'cny')),
        'pending'
    WHERE opened.account IS NOT NULL
    ON CONFLICT DO NOTHING;
END
$$;

-- Adapts a discarded posting so that it can be booked again.
CREATE OR REPLACE FUNCTION as_replayed(operation text, draft postings)
RETURNS postings
LANGUAGE plpgsql AS $$
BEGIN
    draft.details := coalesce(draft.details, '{}') || jsonb_build_object('replayed_by', operation);

    -- A reversal has the value date of its original. Other postings keep theirs, while the unit catches up on business
    -- days.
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

-- Books a posting between its account and an internal account. `sign` is 1 if the posting credits its account, and
-- otherwise -1. If the account cannot take the entry, the entry goes to `unreconciled` and becomes a discrepancy.
CREATE OR REPLACE FUNCTION replay_posting(
    operation text, draft postings, sign integer, counter text, counter_gl text DEFAULT NULL
)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    own text := CASE draft.kind
        WHEN 'payment_settled' THEN 'nostro'
        WHEN 'suspense_ended' THEN 'suspense'
        ELSE draft.account
    END;
BEGIN
    draft := as_replayed(operation, draft);

    IF account_slot(own) IS NOT NULL AND entry_obstacle(own, sign * draft.amount_minor, draft.currency) IS NOT NULL THEN
        own := 'unreconciled';

        INSERT INTO discrepancies (discrepancy, restore, kind, account, amount_minor, currency, gl, posting)
        VALUES (
            draft.posting, operation, own, draft.account, sign * draft.amount_minor, draft.currency,
            default_gl(own), to_jsonb(jsonb_populate_record(NULL::detailed_postings, to_jsonb(draft)))
        );
    END IF;

    IF sign > 0 THEN
        PERFORM post_pair(draft, counter, own, counter_gl);
    ELSE
        PERFORM post_pair(draft, own, counter, counter_gl);
    END IF;

    UPDATE postings SET state = 'reversed' WHERE posting = draft.reverses;
END
$$;

-- Records that a message was applied. The receiver's inbox may have forgotten the message, so it must not be delivered
-- again.
CREATE OR REPLACE FUNCTION settle_message(id uuid, receiver text, of_kind text)
RETURNS void
LANGUAGE sql AS $$
    INSERT INTO outbox.messages (id, destination, path, kind, body)
    VALUES (id, 'replayed', receiver, of_kind, '{}')
    ON CONFLICT DO NOTHING;

    SELECT outbox.settle(id)
$$;

-- Books this unit's side of a recall whose other side is booked.
CREATE OR REPLACE FUNCTION replay_recall(
    operation text, slots int4multirange, transfer uuid, is_refund boolean, narrative text
)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    original postings;
    draft postings;
BEGIN
    SELECT *
    INTO original
    FROM postings
    WHERE posting_state(state, posting) = 'completed'
        AND (posting = transfer AND (is_refund OR kind = 'transfer') OR peer_posting = transfer AND NOT is_refund);

    draft.account := CASE
        WHEN original.kind = 'transfer' AND NOT is_refund THEN original.to_account
        ELSE original.account
    END;

    IF (account_slot(draft.account) <@ slots) IS NOT TRUE THEN
        RETURN;
    END IF;

    draft := jsonb_populate_record(
        draft,
        jsonb_build_object(
            'kind', 'reversal',
            'state', 'completed',
            'text', narrative,
            'amount_minor', original.amount_minor,
            'currency', original.currency,
            'reverses', original.posting,
            'value_day', original.value_day
        )
    );

    draft.posting := coalesce(
        (SELECT posting FROM discarded_postings WHERE reverses = original.posting), gen_random_uuid()
    );

    IF NOT is_refund THEN
        PERFORM replay_posting(operation, draft, -1, 'in_transit');
        RETURN;
    END IF;

    INSERT INTO recalls
    SELECT requested.*
    FROM restore_facts, jsonb_populate_record(NULL::recalls, body) AS requested
    WHERE kind = 'recall' AND key = transfer::text
    ON CONFLICT DO NOTHING;

    INSERT INTO recalls (recall, posting, idempotency_key)
    VALUES (draft.posting, transfer, 'replayed/' || draft.posting)
    ON CONFLICT DO NOTHING;

    UPDATE recalls
    SET state = 'done'
    WHERE posting = transfer AND state <> 'rejected'
    RETURNING recall, idempotency_key
    INTO draft.posting, draft.idempotency_key;

    PERFORM replay_posting(operation, draft, 1, 'in_transit'),
        settle_message(draft.posting, original.to_account, 'recall');
END
$$;

-- Books the rows of `replays` that the unit lacks, and gives each transfer and payment its known outcome.
CREATE OR REPLACE FUNCTION run_replays(operation text, slots int4multirange)
RETURNS void
LANGUAGE plpgsql
-- Plans are cached while the tables may still be small.
SET enable_seqscan = off
SET jit = off
AS $$
DECLARE
    replay record;
    draft postings;
BEGIN
    -- In their original order, so that credits fund later debits. Whatever the clocks said, an original comes before
    -- its outcome.
    FOR replay IN
        SELECT *, kind IN ('recall_refund', 'recall_debit', 'payment_settled', 'payment_return') AS is_outcome
        FROM replays
        ORDER BY max((body ->> 'created_at')::timestamptz) OVER (
            PARTITION BY coalesce(body ->> 'reverses', body ->> 'peer_posting', key::text)
            ORDER BY kind IN ('recall_refund', 'recall_debit', 'payment_settled', 'payment_return')
        ),
            is_outcome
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

        IF NOT EXISTS (
            SELECT FROM postings
            WHERE posting = draft.posting OR peer_posting = draft.peer_posting OR reverses = draft.reverses
        ) THEN
            UPDATE holds
            SET state = 'captured', capture = draft.posting
            WHERE hold = (draft.details ->> 'hold')::uuid AND draft.kind = 'transfer_out' AND state = 'open';

            PERFORM replay_posting(
                operation,
                draft,
                CASE draft.state WHEN 'in_transit' THEN -1 ELSE 1 END,
                CASE
                    WHEN draft.kind IN ('transfer_out', 'transfer_in') THEN 'in_transit'
                    WHEN draft.kind IN ('payment_out', 'payment_settled', 'payment_return') THEN 'clearing'
                    WHEN draft.kind = 'payment_in' THEN 'nostro'
                    ELSE 'bank'
                END,
                replay.body ->> 'counter_gl'
            );
        END IF;

        IF replay.kind = 'transfer_out' THEN
            UPDATE postings
            SET state = 'completed'
            WHERE posting = draft.posting AND state = 'in_transit';

            PERFORM settle_message(draft.posting, draft.to_account, 'credit');
        ELSIF replay.kind = 'payment_settled' THEN
            UPDATE postings SET state = 'completed' WHERE posting = draft.peer_posting;
        ELSIF replay.kind = 'payment_return' THEN
            UPDATE postings SET reason = replay.body ->> 'return_reason' WHERE posting = draft.reverses;
        END IF;
    END LOOP;
END
$$;

-- Books the cash refunds of the deposits and suspense items that the unit still has. They could otherwise be refunded
-- again.
CREATE OR REPLACE FUNCTION replay_refunds(operation text)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    refund record;
    draft postings;
BEGIN
    FOR refund IN
        SELECT lost.body, NULL::uuid AS item
        FROM discarded_postings AS lost
        JOIN postings AS deposit ON deposit.posting = lost.reverses
        WHERE deposit.kind = 'deposit' AND deposit.state = 'completed'
        UNION ALL
        SELECT lost.body, item
        FROM discarded_postings AS lost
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
CREATE OR REPLACE FUNCTION replay_cash_vouchers(operation text)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    voucher record;
    draft postings;
    numbers bigint[];
BEGIN
    FOR voucher IN
        SELECT lost.body, fact.body AS legs
        FROM discarded_postings AS lost
        JOIN restore_facts AS fact ON fact.kind = 'cash_voucher' AND fact.key = lost.posting::text
        ORDER BY first_entry
    LOOP
        draft := jsonb_populate_record(NULL::postings, voucher.body || '{"state": "completed"}');
        CONTINUE WHEN EXISTS (SELECT FROM postings WHERE reverses = draft.reverses);

        numbers := ARRAY(SELECT nextval('entry_number') FROM jsonb_array_elements(voucher.legs));
        draft := insert_posting(as_replayed(operation, draft), numbers);

        INSERT INTO entry_rows (entry, posting, booking_day, account, amount_minor, currency, value_day, gl)
        SELECT numbers[ordinality], posting, draft.booking_day, account, amount_minor, currency, draft.value_day, gl
        FROM jsonb_populate_recordset(NULL::entry_rows, voucher.legs) WITH ORDINALITY;

        UPDATE postings SET state = 'reversed' WHERE posting = draft.reverses;
    END LOOP;
END
$$;

-- Queues exactly the payments and messages whose outcome is open.
CREATE OR REPLACE FUNCTION resume_deliveries()
RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO payments_in
    SELECT payment.*
    FROM restore_facts AS fact, jsonb_populate_record(NULL::payments_in, body) AS payment
    WHERE fact.kind = 'payments_in' AND EXISTS (SELECT FROM postings WHERE posting = payment.posting)
    ON CONFLICT DO NOTHING;

    INSERT INTO payments_out
    SELECT payment.*
    FROM restore_facts, jsonb_populate_record(NULL::payments_out, body) AS payment
    WHERE kind = 'payments_out'
    ON CONFLICT DO NOTHING;

    UPDATE payments_out
    SET next_attempt = NULL
    FROM postings
    WHERE next_attempt IS NOT NULL AND postings.posting = payments_out.posting AND state <> 'in_transit';

    INSERT INTO recalls
    SELECT requested.*
    FROM restore_facts, jsonb_populate_record(NULL::recalls, body) AS requested
    WHERE kind = 'recall'
        AND recall IN (SELECT message FROM resent)
        AND EXISTS (
            SELECT FROM postings
            WHERE posting = requested.posting AND posting_state(state, posting) = 'completed'
        )
    ON CONFLICT DO NOTHING;

    PERFORM reopen_account(account)
    FROM recalls
    JOIN postings USING (posting)
    WHERE recalls.state = 'pending';

    INSERT INTO outbox.messages (id, destination, path, kind, body)
    SELECT message, destination, path, kind, payload
    FROM resent
    WHERE is_own
        AND CASE kind
            WHEN 'credit' THEN EXISTS (SELECT FROM postings WHERE posting = message AND state = 'in_transit')
            WHEN 'recall' THEN EXISTS (SELECT FROM recalls WHERE recall = message AND state = 'pending')
            ELSE true
        END
    ON CONFLICT DO NOTHING;

    UPDATE postings
    SET state = 'sent'
    WHERE posting IN (SELECT message FROM resent WHERE is_own) AND state = 'in_transit';

    UPDATE outbox.deliveries
    SET outcome = '{"outcome": "external"}'
    FROM replays
    WHERE replays.kind = 'transfer_in' AND body ->> 'account' = 'bank' AND id = key;

    -- A legacy number can lead to this unit.
    DELETE FROM dujiang_inbox WHERE request_hash = '' AND key IN (SELECT message::text FROM resent);
END
$$;

-- After a restore into another environment: returns the pending payments and their fees to their payers, because the
-- original environment sends those payments.
CREATE OR REPLACE FUNCTION return_pending_payments(operation text)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    original postings;
    draft postings;
BEGIN
    FOR original IN
        SELECT postings.*
        FROM payments_out AS payment
        JOIN postings ON postings.posting IN (payment.posting, overlay(payment.posting::text PLACING '8' FROM 15)::uuid)
        WHERE next_attempt IS NOT NULL AND state <> 'reversed'
        ORDER BY first_entry
    LOOP
        draft := jsonb_populate_record(
            original,
            jsonb_build_object(
                'posting', gen_random_uuid(),
                'reverses', original.posting,
                'kind', CASE original.kind WHEN 'fee' THEN 'fee' ELSE 'payment_return' END,
                'state', 'completed',
                'to_account', NULL,
                'idempotency_key', NULL,
                'details', NULL
            )
        );

        PERFORM replay_posting(operation, draft, 1, account, gl)
        FROM entries_between(original.first_entry, original.last_entry)
        WHERE posting = original.posting AND amount_minor > 0;
    END LOOP;

    UPDATE postings
    SET reason = 'withheld'
    WHERE posting IN (SELECT posting FROM payments_out WHERE next_attempt IS NOT NULL);

    UPDATE payments_out SET next_attempt = NULL WHERE next_attempt IS NOT NULL;
END
$$;
