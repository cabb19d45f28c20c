-- The platform's `apply` hook, reconcile_restore(), and its steps other than the replay of postings.
--
-- The hook runs in one transaction, before the restored unit reopens:
-- 1. It refuses a restore that cannot be reconciled.
-- 2. It merges reference data, and replays the postings on which others have acted (restore_replay.sql).
-- 3. It lists everything else as discarded, and keeps the restrictions.
-- 4. It raises a discrepancy for each posting that moved cash, because only the till can tell whether the cash moved.
--
-- A promotion without proof is reconciled like a restore without the replaced database, except that the other units
-- keep serving. The steps read the platform's temporary table `restore_facts`.

-- Whether the loss began before the time from which transfers are replayed; see export_earlier_transfers().
CREATE OR REPLACE FUNCTION lacks_earlier_transfers(slots int4multirange)
RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (
        SELECT FROM (
            SELECT key::uuid AS transfer, body ->> 'kind' AS side, body ->> 'account' AS payee
            FROM restore_facts
            WHERE kind = 'earlier'
            OFFSET 0
        ) AS fact
        WHERE CASE side
            WHEN 'transfer_out'
                THEN NOT EXISTS (
                    SELECT FROM postings
                    WHERE posting = transfer AND posting_state(state, posting) <> 'in_transit'
                    OFFSET 0
                )
            WHEN 'transfer_in'
                THEN NOT EXISTS (SELECT FROM postings WHERE peer_posting = transfer OFFSET 0)
                    AND (
                        payee_slot(payee) IS NOT NULL
                        OR payee IN (SELECT number FROM migrated_numbers WHERE account_slot(account) <@ slots)
                        OR payee IN (SELECT key FROM restore_facts WHERE kind = 'legacy_number')
                    )
            ELSE EXISTS (
                SELECT FROM postings
                WHERE (posting = transfer OR peer_posting = transfer)
                    AND posting_state(state, posting) = 'completed'
                    AND account_slot(
                        CASE WHEN kind = 'transfer' AND side = 'recall_debit' THEN to_account ELSE account END
                    ) <@ slots
            )
        END
    );
END
$$;

-- Fails if the facts do not suffice to reconcile the unit. The part of each message after the semicolon is the remedy.
CREATE OR REPLACE FUNCTION require_reconcilable(request jsonb)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    changed text;
BEGIN
    IF request ->> 'purpose' <> 'promotion' AND EXISTS (SELECT FROM splits WHERE NOT is_cleaned_up) THEN
        RAISE EXCEPTION 'the cleanup of a split has not finished';
    END IF;

    IF EXISTS (SELECT FROM restore_facts JOIN journal_id ON kind = 'deleted_before_split' AND key = family) THEN
        RAISE EXCEPTION 'postings were archived between that time and a split; restore all units of that split';
    END IF;

    -- Facts are selected by time. The selection has missed facts if a clock was set back, or was behind on a host that
    -- took over.
    SELECT relation
    INTO changed
    FROM (SELECT body FROM restore_facts WHERE kind = 'history' OFFSET 0) AS replaced,
        history_before((body ->> 'since')::timestamptz, (request ->> 'slots')::int4multirange)
    WHERE count < (body ->> relation)::bigint;

    IF FOUND OR lacks_earlier_transfers((request ->> 'slots')::int4multirange) THEN
        RAISE EXCEPTION
            'discarded rows of % are dated before the restored time, so a clock was wrong; restore to an earlier time',
            coalesce(changed, 'postings');
    END IF;

    -- With an import's earlier state, both the bank and the legacy system would serve the accounts, or neither would.
    SELECT key
    INTO changed
    FROM restore_facts
    LEFT JOIN imports ON import_id = key
    WHERE kind = 'import'
        AND (is_own OR role = 'live' AND NOT (request ->> 'is_complete')::boolean)
        AND coalesce(state, 'loading') <> body #>> '{}'
        AND (state IS NOT NULL OR body #>> '{}' <> 'discarded');

    IF FOUND THEN
        RAISE EXCEPTION
            'the import % has changed its state since then; restore to a later time, or into another environment',
            changed;
    END IF;

    IF NOT (request ->> 'is_complete')::boolean
        AND NOT EXISTS (SELECT FROM restore_facts WHERE kind = 'broadcast')
        AND EXISTS (
            SELECT kind, key
            FROM restore_facts
            WHERE role = 'live'
                AND kind IN (
                    'product_versions', 'product_launches', 'announced_rates', 'announced_tables',
                    'exchange_rates', 'members', 'officers', 'officer_limits'
                )
            GROUP BY kind, key
            HAVING count(*) < (SELECT count(DISTINCT unit) FROM restore_facts WHERE role = 'live')
            EXCEPT
            SELECT kind, key FROM export_shared_data('infinity', '{}')
            EXCEPT
            SELECT 'product_versions', code || '/' || version FROM product_versions
        )
    THEN
        RAISE EXCEPTION 'a lost broadcast of reference data has reached only some units; restore all of them';
    END IF;
EXCEPTION WHEN raise_exception THEN
    -- A promotion has already happened and cannot be refused, so its obstacle becomes a mismatch.
    IF request ->> 'purpose' <> 'promotion' THEN
        RAISE;
    END IF;

    UPDATE restores SET obstacle = split_part(SQLERRM, ';', 1) WHERE restore = request ->> 'operation';

    INSERT INTO discrepancies (discrepancy, restore, kind)
    VALUES (gen_random_uuid(), request ->> 'operation', 'mismatch');
END
$$;

-- Takes over the reference data that other databases have. Of members, officers and limits, the highest revision wins.
CREATE OR REPLACE FUNCTION merge_shared_data()
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    relation text;
BEGIN
    -- As with a late broadcast, the terms of past days never change.
    UPDATE restore_facts
    SET body = jsonb_set(body, ARRAY[field], to_jsonb(greatest((body ->> field)::date, day)))
    FROM business_day,
        (
            VALUES
                ('product_launches', 'first_day'),
                ('announced_rates', 'received_on'),
                ('announced_tables', 'received_on')
        ) AS dated (of_kind, field)
    WHERE kind = of_kind;

    FOREACH relation IN ARRAY ARRAY[
        'product_versions', 'product_launches', 'products_with_conditions', 'announced_rates', 'announced_tables',
        'exchange_rates', 'identity_claims', 'payment_claims', 'payment_outcomes', 'restores', 'discarded_records',
        'officer_usage'
    ] LOOP
        EXECUTE format(
            'INSERT INTO %1$I SELECT merged.* FROM restore_facts, jsonb_populate_record(NULL::%1$I, body) AS merged
            WHERE restore_facts.kind = %1$L ORDER BY is_own DESC ON CONFLICT DO NOTHING',
            relation
        );
    END LOOP;

    INSERT INTO members
    SELECT DISTINCT ON (member) merged.*
    FROM restore_facts, jsonb_populate_record(NULL::members, body) AS merged
    WHERE kind = 'members'
    ORDER BY member, revision DESC
    ON CONFLICT (member) DO UPDATE
    SET name = excluded.name, revision = excluded.revision
    WHERE members.revision < excluded.revision;

    INSERT INTO officers
    SELECT DISTINCT ON (member, officer) merged.*
    FROM restore_facts, jsonb_populate_record(NULL::officers, body) AS merged
    WHERE kind = 'officers'
    ORDER BY member, officer, revision DESC
    ON CONFLICT (member, officer) DO UPDATE
    SET name = excluded.name, role = excluded.role, branch = excluded.branch, active = excluded.active,
        revision = excluded.revision
    WHERE officers.revision < excluded.revision;

    INSERT INTO officer_limits
    SELECT DISTINCT ON (member) merged.*
    FROM restore_facts, jsonb_populate_record(NULL::officer_limits, body) AS merged
    WHERE kind = 'officer_limits'
    ORDER BY member, revision DESC
    ON CONFLICT (member) DO UPDATE
    SET rules = excluded.rules, revision = excluded.revision
    WHERE officer_limits.revision < excluded.revision;
END
$$;

-- Lists what stays discarded, continues the business journal, and keeps retries of discarded requests from being
-- executed.
CREATE OR REPLACE FUNCTION record_discarded(operation text)
RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM discarded_postings USING postings WHERE postings.posting = discarded_postings.posting;

    DELETE FROM discarded_postings
    USING postings
    WHERE postings.peer_posting = discarded_postings.peer_posting;

    INSERT INTO discarded_records
    SELECT operation, 'posting', posting::text, body
    FROM discarded_postings
    UNION ALL
    SELECT operation, kind, key, body
    FROM restore_facts AS fact
    WHERE is_own
        AND NOT CASE kind
            WHEN 'hold' THEN EXISTS (SELECT FROM holds WHERE hold = key::uuid)
            WHEN 'account' THEN EXISTS (SELECT FROM accounts WHERE account = key)
            WHEN 'customer' THEN EXISTS (SELECT FROM customers WHERE customer = key)
            WHEN 'payment_file'
                THEN EXISTS (
                    SELECT FROM payment_files
                    WHERE account = body ->> 'account' AND message_id = body ->> 'message_id'
                )
            WHEN 'closed_day' THEN EXISTS (SELECT FROM closed_days WHERE day = key::date)
            WHEN 'action'
                THEN EXISTS (SELECT FROM journal WHERE number = key::bigint AND to_jsonb(digest) = body -> 'digest')
        END;

    -- The chain continues, so its numbers are not issued again and published checkpoints stay valid. The records emit
    -- no events.
    INSERT INTO journal
    SELECT kept.*
    FROM discarded_records AS discarded, jsonb_populate_record(NULL::journal, record - 'event') AS kept
    WHERE restore = operation
        AND discarded.kind = 'action'
        AND EXISTS (SELECT FROM restore_facts JOIN journal_id ON kind = 'journal_id' AND key = id)
        AND EXISTS (
            SELECT FROM discarded_records
            LEFT JOIN (SELECT number, digest FROM journal ORDER BY number DESC LIMIT 1) AS head ON true
            WHERE restore = operation
                AND kind = 'action'
                AND coalesce(record -> 'previous' = to_jsonb(head.digest), key = '1')
        );

    -- If records are missing, the journal skips to a number that counts tens of microseconds. Appends are serialized,
    -- and each append takes longer than that.
    UPDATE restores
    SET journal_resumes_at = extract(epoch FROM at - '2025-01-01Z') * 1e5
    WHERE restore = operation
        AND (
            NOT is_complete
            OR EXISTS (
                SELECT record -> 'digest'
                FROM discarded_records
                WHERE restore = operation AND kind = 'action'
                EXCEPT
                SELECT to_jsonb(digest) FROM journal WHERE event IS NULL
            )
        );

    -- The key of a posting or a hold never expires, and neither does its tombstone.
    INSERT INTO dujiang_idempotency (key, request_hash, status, body, created_at)
    SELECT DISTINCT record ->> 'idempotency_key', ''::bytea, 409, operation, timestamptz 'infinity'
    FROM discarded_records
    WHERE restore = operation AND record ->> 'idempotency_key' IS NOT NULL
    ON CONFLICT (key) DO UPDATE
    SET created_at = 'infinity'
    WHERE dujiang_idempotency.request_hash = '';

    -- A request whose effect is there gets its original response.
    CREATE TEMPORARY TABLE effective_keys ON COMMIT DROP AS
    SELECT key
    FROM dujiang_idempotency
    WHERE request_hash = ''
        AND (
            EXISTS (SELECT FROM postings WHERE key_digest(idempotency_key) = key_digest(key))
            OR key IN (SELECT idempotency_key FROM recalls)
        );

    DELETE FROM dujiang_idempotency WHERE key IN (SELECT key FROM effective_keys);

    INSERT INTO dujiang_idempotency
    SELECT stored.*
    FROM restore_facts AS fact
    JOIN effective_keys USING (key),
        jsonb_populate_record(NULL::dujiang_idempotency, fact.body) AS stored
    WHERE kind = 'dujiang.request' AND request_hash <> '';
END
$$;

-- Keeps the blocks, suspensions and ends of mandates that followed the restored time. A restore must not bring back
-- authority that was withdrawn, because the withdrawal may answer the very incident that is being undone. The
-- withdrawal may also be the damage, so an irreversible state is carried over as a state that officers can lift.
CREATE OR REPLACE FUNCTION keep_restrictions(operation text)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    -- The business day has gone back too, and dates that were past may be ahead again.
    today CONSTANT date := booking_day();
BEGIN
    INSERT INTO account_blocks
    SELECT placed.*
    FROM restore_facts,
        jsonb_populate_record(
            NULL::account_blocks, body || jsonb_build_object('from_day', least((body ->> 'from_day')::date, today))
        ) AS placed
    WHERE kind = 'block' AND EXISTS (SELECT FROM accounts WHERE account = key)
    ON CONFLICT DO NOTHING;

    -- A relation without `holder_customer` grants no access.
    UPDATE relations
    SET until_day = least(until_day, (body ->> 'until_day')::date),
        holder_customer = CASE WHEN NOT (body ->> 'has_ended')::boolean THEN holder_customer END
    FROM restore_facts AS fact
    WHERE fact.kind = 'relation_end'
        AND customer = key
        AND relation = (body ->> 'relation')::integer
        AND coalesce(until_day >= today, true);

    UPDATE customers
    SET incapable = true
    FROM restore_facts AS fact
    WHERE fact.kind = 'incapacity' AND customer = key AND NOT incapable;

    UPDATE customers
    SET state = 'suspended'
    FROM restore_facts AS fact
    WHERE fact.kind = 'customer_state' AND customer = key AND state IN ('pending', 'active');

    -- A new document lifts a suspension only if that was automatic.
    UPDATE kyc_expirations
    SET suspended = EXISTS (SELECT FROM restore_facts WHERE kind = 'kyc_expiration' AND key = customer)
    WHERE customer IN (SELECT key FROM restore_facts WHERE kind = 'customer_state');

    PERFORM block_debits(account, min(cause) || ' before ' || operation, NULL)
    FROM (
        SELECT account, 'the account was ' || (body #>> '{}') AS cause
        FROM restore_facts
        JOIN accounts ON account = key
        WHERE kind = 'account_state'
        UNION ALL
        -- Draws are paid into this account.
        SELECT repaid_from, 'the credit line ' || account || ' was closed'
        FROM restore_facts
        JOIN credit_state ON account = key
        JOIN loan_agreements USING (account)
        JOIN accounts USING (account)
        WHERE kind = 'account_state' AND state = 'active'
        UNION ALL
        -- A customer whose KYC record was discarded has no state.
        SELECT account, 'the customer was ' || (body #>> '{}')
        FROM restore_facts AS fact
        JOIN customers ON customer = key
        JOIN accounts USING (customer)
        WHERE fact.kind = 'customer_state' AND customers.state IS NULL
    ) AS withdrawn
    JOIN accounts USING (account)
    WHERE state = 'active' AND default_gl(account) IS NOT NULL
    GROUP BY account;

    UPDATE holds
    SET state = 'released'
    WHERE state = 'open' AND hold::text IN (SELECT key FROM restore_facts WHERE kind = 'hold_release');

    -- A pending order may have been rejected since, or executed. An order whose posting was replayed must not be
    -- entered again.
    INSERT INTO officer_orders
    SELECT done.*
    FROM restore_facts, jsonb_populate_record(NULL::officer_orders, body) AS done
    WHERE kind = 'order'
        AND EXISTS (SELECT FROM postings WHERE key_digest(idempotency_key) = key_digest(done.idempotency_key))
    ON CONFLICT (id) DO UPDATE
    SET state = excluded.state, checker = excluded.checker, response = excluded.response
    WHERE officer_orders.state = 'pending';

    UPDATE officer_orders
    SET state = 'done', checker = operation, response = jsonb_build_object('posting', posting)
    FROM postings
    WHERE officer_orders.state = 'pending'
        AND key_digest(postings.idempotency_key) = key_digest(officer_orders.idempotency_key);

    UPDATE officer_orders SET expires_at = created_at WHERE state = 'pending' AND expires_at > now();
END
$$;

-- Raises a discrepancy for each discarded posting that moved cash, and blocks the amounts that customers owe.
CREATE OR REPLACE FUNCTION raise_discrepancies(operation text)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    owed discrepancies;
BEGIN
    -- A discarded posting and its discarded reversal cancel out.
    INSERT INTO discrepancies (discrepancy, restore, kind, account, amount_minor, currency, gl, posting)
    SELECT
        posting, operation, 'cash', account, -(body ->> 'counter_minor')::bigint, currency, body ->> 'counter_gl', body
    FROM discarded_postings AS moved
    WHERE body ->> 'counter' = 'cash'
        AND state <> 'reversed'
        AND NOT EXISTS (SELECT FROM discarded_postings WHERE posting = moved.reverses)
    UNION ALL
    -- The discrepancies of earlier restores, unless this restore has brought their postings back.
    SELECT discrepancy, operation, earlier.kind, account, amount_minor, currency, gl, posting
    FROM restore_facts AS fact,
        jsonb_populate_record(NULL::discrepancies, CASE fact.kind WHEN 'discrepancy' THEN body END) AS earlier
    WHERE fact.kind = 'discrepancy' AND NOT EXISTS (SELECT FROM postings WHERE posting = discrepancy)
    ON CONFLICT DO NOTHING;

    FOR owed IN
        SELECT discrepancies.*
        FROM discrepancies
        JOIN accounts USING (account, currency)
        WHERE restore = operation AND amount_minor < 0 AND state <> 'closed'
    LOOP
        owed.block := block_debits(owed.account, 'discrepancy ' || owed.discrepancy, -owed.amount_minor);
        UPDATE discrepancies SET block = owed.block WHERE discrepancy = owed.discrepancy;
    END LOOP;
END
$$;

-- Suspends the unit if it may again hold money that has left the bank. This step needs the results of all restored
-- units, so it runs at the stage `check`.
CREATE OR REPLACE FUNCTION suspend_for_shortfalls(operation text)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    may_have_funded_peer CONSTANT boolean := EXISTS (
        SELECT FROM restore_facts WHERE kind = 'shortfall' AND role = 'restored'
    )
        AND EXISTS (SELECT FROM discarded_records WHERE restore = operation AND kind = 'posting');
BEGIN
    IF NOT has_open_gap() AND (may_have_funded_peer OR EXISTS (SELECT FROM shortfalls)) THEN
        UPDATE restores
        SET obstacle = 'discarded postings may have funded money that has left the bank'
        WHERE restore = operation;

        INSERT INTO discrepancies (discrepancy, restore, kind)
        VALUES (gen_random_uuid(), operation, 'mismatch');
    END IF;
END
$$;

-- An event number up to which the restored unit has the same events as the replaced database, whose histories agree
-- until `fork`. Transactions do not commit in the order of their numbers, and clocks differ, so a margin is left.
CREATE OR REPLACE FUNCTION last_event_before(fork timestamptz)
RETURNS bigint
LANGUAGE sql STABLE AS $$
    SELECT greatest(
        (SELECT max(first_entry) FROM postings WHERE created_at < fork - interval '10 minutes'),
        (SELECT max(event) FROM closed_days WHERE closed_at < fork - interval '10 minutes'),
        0
    )
$$;

-- The hook. Returns the numbers of replayed and discarded records, by kind.
CREATE OR REPLACE FUNCTION reconcile_restore(request jsonb)
RETURNS TABLE (outcome text, kind text, count bigint)
LANGUAGE plpgsql AS $$
#variable_conflict use_column
DECLARE
    operation CONSTANT text := request ->> 'operation';
    slots CONSTANT int4multirange := request ->> 'slots';
    is_promotion CONSTANT boolean := request ->> 'purpose' = 'promotion';
    last_kept CONSTANT bigint := coalesce(newest_entry(), 0);
BEGIN
    IF request ->> 'stage' = 'check' THEN
        PERFORM suspend_for_shortfalls(operation) WHERE request ->> 'purpose' = 'in-place';
        RETURN;
    END IF;

    -- On a discarded branch, `to` is the time of the fork. The platform's probe has the time of the last commit.
    INSERT INTO restores (restore, restored_to, is_complete, event, events_kept_through)
    VALUES (
        operation,
        greatest((request ->> 'to')::timestamptz, (SELECT written_at FROM dujiang.probe WHERE NOT is_promotion)),
        (request ->> 'is_complete')::boolean,
        nextval('entry_number'),
        CASE WHEN request ->> 'purpose' = 'clone' THEN 0 ELSE last_event_before((request ->> 'to')::timestamptz) END
    )
    ON CONFLICT DO NOTHING;

    -- The platform may repeat the call. Only the first call inserts the row, and reconciles.
    IF FOUND THEN
        -- A discarded verification may have failed.
        UPDATE discrepancies SET verified_reversals = NULL WHERE resolution IS NULL AND account IS NULL;

        PERFORM unpack_pending_parcels();
        PERFORM ignore_archived_transfers();
        PERFORM require_reconcilable(request);
        PERFORM merge_shared_data();
        PERFORM plan_replays(slots, (request ->> 'live_slots')::int4multirange);

        DELETE FROM replays
        USING postings
        WHERE replays.kind = 'transfer_out' AND posting = key AND posting_state(state, posting) <> 'in_transit';

        DELETE FROM replays USING postings WHERE replays.kind = 'transfer_in' AND peer_posting = key;

        PERFORM run_replays(operation, slots);
        PERFORM replay_refunds(operation);
        PERFORM replay_cash_vouchers(operation);
        PERFORM resume_deliveries();
        PERFORM record_discarded(operation);
        PERFORM keep_restrictions(operation);
        PERFORM raise_discrepancies(operation);

        -- The ID derives from the differences, so differences that officers have dismissed are not raised again.
        INSERT INTO discrepancies (discrepancy, restore, kind)
        SELECT md5(string_agg(difference, ' ' ORDER BY difference))::uuid, operation, 'mismatch'
        FROM transit_differences(request, false) AS difference
        WHERE NOT is_promotion
        HAVING count(*) > 0
        ON CONFLICT DO NOTHING;

        IF FOUND AND request ->> 'purpose' = 'test' THEN
            RAISE EXCEPTION
                'the units disagree about older transfers, so a restore would suspend them; see `dujiang verify`';
        END IF;

        IF request ->> 'purpose' = 'clone' THEN
            PERFORM return_pending_payments(operation);
            DELETE FROM scheduled_files;
        ELSIF request ->> 'purpose' IN ('in-place', 'promotion') AND NOT (request ->> 'is_complete')::boolean THEN
            INSERT INTO discrepancies (discrepancy, restore, kind)
            VALUES (gen_random_uuid(), operation, 'gap');
        END IF;

        -- Without this finding, the list would be empty after the gap is closed, even if nobody had read what was lost.
        -- The reference begins with the domain's UNREAD_LOSS_REPORT.
        INSERT INTO findings (finding, kind, reference, detail)
        SELECT
            md5('incomplete ' || reference)::uuid,
            'incomplete',
            reference,
            'the loss report has not been read since ' || operation || '; run `dujiang-bank-tools discrepancies check`'
        FROM concat('unread loss report of ', operation) AS reference
        WHERE is_promotion
        ON CONFLICT DO NOTHING;

        UPDATE restores
        SET replayed = (
            SELECT coalesce(jsonb_object_agg(kind, count), '{}')
            FROM (
                SELECT kind, count(*)
                FROM postings
                WHERE first_entry > last_kept
                GROUP BY kind
            ) AS counted
        )
        WHERE restore = operation;
    END IF;

    RETURN QUERY
    SELECT 'replayed', key, value::bigint
    FROM restores, jsonb_each_text(replayed)
    WHERE restore = operation;

    RETURN QUERY
    SELECT 'discarded', kind, count(*)
    FROM discarded_records
    WHERE restore = operation
    GROUP BY kind;
END
$$;
