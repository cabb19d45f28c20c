-- The archive: closed months move to Parquet files, and their plain postings then leave the database (ADR 0160).
--
-- A month passes through these states, in short transactions that src/jobs/archive.rs runs:
-- 1. `sorting`: its entries are put in the order of accounts, and its control totals are computed.
-- 2. `writing`: each file is stored, read back and recorded.
-- 3. `written`: the files add up to the control totals. After `delete_after`, every file is checked again.
-- 4. `deleting`, then `archived`: the postings of each file are deleted, except those that is_deletable() keeps.
--
-- The files have all entries of the month. A reader therefore combines both sources, and drops the duplicates.

-- No deleted posting was written after this time.
CREATE OR REPLACE FUNCTION archived_until()
RETURNS timestamptz
LANGUAGE sql STABLE AS $$
    SELECT coalesce(max(closed_at), '-infinity') FROM public.archive_months WHERE deleted_postings > 0
$$;

-- Turns the rows that the server has read from files into a table.
CREATE OR REPLACE FUNCTION archived_entries(entries jsonb)
RETURNS SETOF archived_entry
LANGUAGE sql STABLE AS $$
    SELECT * FROM jsonb_populate_recordset(NULL::public.archived_entry, entries)
$$;

-- An account's balance at the start of a day, as the sum of its entries. The result is valid only if all deleted
-- entries precede that day, or none does.
CREATE OR REPLACE FUNCTION summed_balance(of_account text, day date)
RETURNS bigint
LANGUAGE plpgsql STABLE
SET enable_seqscan = off
AS $$
BEGIN
    RETURN coalesce((SELECT amount_minor FROM archived_balances WHERE account = of_account AND last_day < day), 0)
        + coalesce((SELECT sum(amount_minor) FROM next_entries(of_account, '-infinity', 0, day - 1, NULL)), 0);
END
$$;

-- The accounts whose balance is not the sum of their deleted and remaining entries, for the hook `restore_check`.
CREATE OR REPLACE VIEW wrong_balances AS
SELECT format('the balance of %s differs from its entries', account) AS problem
FROM accounts
LEFT JOIN (SELECT account, sum(amount_minor) FROM entries GROUP BY account) AS stored USING (account)
LEFT JOIN archived_balances AS archived USING (account)
WHERE balance_minor <> coalesce(stored.sum, 0) + coalesce(archived.amount_minor, 0);

-- Begins the next month if it ended at least `keep_days` days ago. An account that is set aside still needs the days
-- before its first skipped day.
CREATE OR REPLACE FUNCTION begin_archive_month(keep_days integer)
RETURNS void
LANGUAGE sql AS $$
    INSERT INTO archive_months (last_day, closed_at, last_entry, sorted_through)
    SELECT
        month_end,
        closed.closed_at,
        closed.last_entry,
        -- A day opens after the day before its previous day is closed.
        coalesce((SELECT last_entry FROM closed_days WHERE day < previous - 1 ORDER BY day DESC LIMIT 1), 0)
    FROM (SELECT max(last_day) AS previous FROM archive_months) AS archived,
        LATERAL (SELECT min(day) AS first_day FROM closed_days WHERE day > coalesce(previous, '-infinity')) AS later,
        CAST(date_trunc('month', first_day::timestamp) + interval '1 month - 1 day' AS date) AS month_end,
        LATERAL (SELECT * FROM closed_days WHERE day <= month_end ORDER BY day DESC LIMIT 1) AS closed
    WHERE NOT EXISTS (SELECT FROM archive_months WHERE state IN ('sorting', 'writing'))
        AND month_end + keep_days <= least(
            (SELECT max(day) FROM closed_days), (SELECT min(since) FROM set_aside_accounts WHERE caught_up_on IS NULL)
        )
$$;

-- The last day of the month that was archived before a month.
CREATE OR REPLACE FUNCTION previous_archive_month(of_month date)
RETURNS date
LANGUAGE sql STABLE AS $$
    SELECT coalesce(max(last_day), '-infinity') FROM public.archive_months WHERE last_day < of_month
$$;

-- Adds the entries of the next postings to the queue and to the control totals.
CREATE OR REPLACE FUNCTION sort_archive_month(of_month date)
RETURNS void
LANGUAGE plpgsql
SET enable_seqscan = off
SET enable_hashjoin = off
SET enable_mergejoin = off
SET jit = off
AS $$
DECLARE
    previous CONSTANT date := previous_archive_month(of_month);
    progress archive_months;
    through bigint;
BEGIN
    SELECT * INTO STRICT progress FROM archive_months WHERE last_day = of_month AND state = 'sorting' FOR UPDATE;

    through := least(progress.last_entry, (
        SELECT first_entry FROM postings WHERE first_entry > progress.sorted_through
        ORDER BY first_entry OFFSET 2000 LIMIT 1
    ));

    -- The totals come from the entries alone, so they do not repeat an error of the next statement.
    INSERT INTO archive_totals AS total
    SELECT of_month, currency, count(*), sum(greatest(-amount_minor, 0)), sum(greatest(amount_minor, 0))
    FROM entries_between(progress.sorted_through + 1, through)
    WHERE booking_day > previous AND booking_day <= of_month
    GROUP BY currency
    ON CONFLICT (month, currency) DO UPDATE
    SET entries = total.entries + excluded.entries,
        debits_minor = total.debits_minor + excluded.debits_minor,
        credits_minor = total.credits_minor + excluded.credits_minor;

    -- If a posting has one entry of a customer and one internal entry, both share the customer's row.
    WITH batch AS MATERIALIZED (
        SELECT posting, first_entry, last_entry, created_at
        FROM postings
        WHERE first_entry > progress.sorted_through AND first_entry <= through
            AND booking_day > previous AND booking_day <= of_month
    ),
    queued AS (
        INSERT INTO archive_queue (entry, contra_entry, booking_day, account)
        SELECT entry, CASE WHEN is_pair THEN first_entry + last_entry - entry END, booking_day, account
        FROM batch, LATERAL (
            SELECT
                leg.*,
                count(*) OVER () = 2 AND count(balance_after) OVER () = 1
                    AND min(value_day) OVER () = max(value_day) OVER () AS is_pair
            FROM entries_between(first_entry, last_entry) AS leg
            WHERE leg.posting = batch.posting
        ) AS legs
        WHERE NOT is_pair OR balance_after IS NOT NULL
    )
    UPDATE archive_months
    SET sorted_through = through,
        -- The retention of idempotency keys counts from this time, and the closing host's clock may have been behind.
        closed_at = greatest(closed_at, (SELECT max(created_at) FROM batch)),
        postings = postings + (SELECT count(*) FROM batch),
        state = CASE WHEN through = last_entry THEN 'writing' ELSE state END
    WHERE last_day = of_month;
END
$$;

-- The rows of a month's next file, in order.
CREATE OR REPLACE FUNCTION next_archive_rows(of_month date, row_count integer)
RETURNS SETOF archived_entry
LANGUAGE plpgsql
SET enable_seqscan = off
SET enable_hashjoin = off
SET enable_mergejoin = off
SET jit = off
AS $$
DECLARE
    month_start CONSTANT date := previous_archive_month(of_month) + 1;
    inherited CONSTANT bigint := inherited_through();
    previous archive_files;
BEGIN
    SELECT * INTO previous FROM archive_files WHERE month = of_month ORDER BY number DESC LIMIT 1;

    RETURN QUERY
    WITH page AS MATERIALIZED (
        SELECT entry, contra_entry, account IS DISTINCT FROM lag(account) OVER along AS is_first
        FROM archive_queue
        WHERE (account, booking_day, entry) > (
            coalesce(previous.last_account, ''), coalesce(previous.last_day, of_month), coalesce(previous.last_entry, 0)
        )
        WINDOW along AS (ORDER BY account, booking_day, entry)
        ORDER BY account, booking_day, entry LIMIT row_count
    ),
    legs AS MATERIALIZED (
        SELECT
            leg.*,
            contra_entry,
            sum(amount_minor + CASE
                WHEN balance_after IS NULL THEN NULL
                WHEN NOT is_first THEN 0
                WHEN account = previous.last_account THEN previous.last_balance_minor
                ELSE summed_balance(account, month_start)
            END) OVER (PARTITION BY account ORDER BY booking_day, leg.entry)::bigint AS balance
        FROM page, entries_between(page.entry, page.entry) AS leg
    )
    SELECT
        legs.account, legs.booking_day, legs.entry, legs.amount_minor, legs.currency,
        balance, nullif(legs.balance_after, balance), nullif(legs.value_day, legs.booking_day),
        legs.gl, legs.default_gl,
        contra.account, contra.entry - legs.entry, contra.gl, contra.default_gl,
        legs.posting, kind, created_at, nullif(posted.account, legs.account), to_account,
        nullif(posted.amount_minor, abs(legs.amount_minor)), posted.text,
        CASE WHEN kind <> 'transfer' OR legs.amount_minor < 0 THEN idempotency_key END,
        peer_posting, reverses,
        -- The payer's unit archives the request's key.
        (details - 'request_key')::text,
        CASE kind
            WHEN 'payment_out' THEN (
                SELECT to_jsonb(sent) - '{posting,attempts,next_attempt}'::text[]
                FROM payments_out AS sent WHERE posting = legs.posting
            )
            WHEN 'payment_in'
                THEN (SELECT to_jsonb(received) - 'posting' FROM payments_in AS received WHERE posting = legs.posting)
        END::text,
        legs.entry <= inherited
    FROM legs
    CROSS JOIN LATERAL (SELECT * FROM detailed_postings WHERE posting = legs.posting OFFSET 0) AS posted
    LEFT JOIN entries_between(contra_entry, contra_entry) AS contra ON true
    ORDER BY legs.account, legs.booking_day, legs.entry;
END
$$;

-- Ends the writing of a month. Fails unless its files have exactly its control totals, and those totals balance.
CREATE OR REPLACE FUNCTION finish_archive_month(of_month date)
RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF EXISTS (
        SELECT FROM (SELECT * FROM archive_totals WHERE month = of_month) AS ledger
        FULL JOIN (
            SELECT
                currency,
                sum((total -> 'entries')::numeric) AS entries,
                sum((total -> 'debits_minor')::numeric) AS debits,
                sum((total -> 'credits_minor')::numeric) AS credits
            FROM archive_files, jsonb_each(totals) AS listed (currency, total)
            WHERE month = of_month
            GROUP BY currency
        ) AS files USING (currency)
        WHERE (ledger.entries, debits_minor, credits_minor) IS DISTINCT FROM (files.entries, debits, credits)
            OR debits <> credits
    ) THEN
        RAISE EXCEPTION 'the files through % do not match the month''s control totals; run the audit', of_month;
    END IF;

    -- A posting is what makes a repeated request or message harmless, and those can arrive for 30 days by the clock.
    -- Business days can pass faster, as when a unit catches up.
    UPDATE archive_months
    SET state = 'written', delete_after = greatest(now(), closed_at + interval '35 days')
    WHERE last_day = of_month AND state = 'writing';

    IF FOUND THEN
        TRUNCATE archive_queue;
    END IF;
END
$$;

-- Whether no transaction needs an old posting any more. Other kinds stay, such as the repayments of a loan.
-- `waiting_payers` are the accounts with an equally old payment that is still in transit.
CREATE OR REPLACE FUNCTION is_deletable(old postings, waiting_payers text[])
RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN old.state IN ('completed', 'sent')
        AND old.reverses IS NULL
        AND old.details -> 'replayed_by' IS NULL
        AND CASE old.kind
            -- A transfer whose ID has no time never expires, so only its posting prevents a second credit.
            WHEN 'transfer_in' THEN get_byte(uuid_send(old.peer_posting), 6) >> 4 = 7 AND old.account <> 'bank'
            -- A restore of the payee's unit needs a transfer that was delivered late.
            WHEN 'transfer_out' THEN get_byte(uuid_send(old.posting), 6) >> 4 = 7 AND NOT EXISTS (
                SELECT FROM outbox.history WHERE id = old.posting AND settled_by > old.created_at + interval '1 day'
            )
            -- A returned payment refunds its fee.
            WHEN 'fee' THEN old.account <> ALL (waiting_payers)
            -- A `payment_out` stays. Its ID derives from its key, and the clearing system pays an ID only once, so a
            -- repetition would debit the customer without paying anybody.
            ELSE old.kind IN (
                'transfer', 'deposit', 'withdrawal', 'payment_settled', 'payment_in', 'interest',
                'interest_tax', 'collection', 'deposit_accrual', 'loan_accrual', 'penalty_accrual', 'provision',
                'member_settlement'
            )
        END
        AND NOT EXISTS (SELECT FROM postings WHERE reverses = old.posting)
        AND NOT EXISTS (SELECT FROM recalls WHERE posting = old.posting)
        AND NOT EXISTS (SELECT FROM receivables WHERE posting = old.posting)
        AND NOT EXISTS (SELECT FROM discrepancies WHERE discrepancy = old.posting)
        -- The check of a loss report looks for the postings that were entered again after the loss.
        AND NOT EXISTS (
            SELECT FROM restores
            WHERE NOT is_complete AND old.created_at BETWEEN restored_to - interval '1 day' AND at + interval '30 days'
        )
        AND NOT EXISTS (
            SELECT FROM entry_rows
            WHERE entry BETWEEN old.first_entry AND old.last_entry AND posting = old.posting
                AND (account IN ('suspense', 'unreconciled') OR value_day < booking_day)
        );
END
$$;

-- Why no posting of a written month may be deleted now; null if nothing prevents it.
CREATE OR REPLACE FUNCTION deletion_obstacle(of_month archive_months)
RETURNS text
LANGUAGE sql STABLE AS $$
    SELECT CASE
        WHEN of_month.delete_after > now() THEN 'the postings stay until ' || of_month.delete_after::date
        WHEN EXISTS (SELECT FROM archive_files WHERE month = of_month.last_day AND error IS NOT NULL)
            THEN 'a file has failed its check'
        WHEN EXISTS (SELECT FROM archive_files WHERE month = of_month.last_day AND checked_at < of_month.delete_after)
            THEN 'the files are being checked'
        WHEN EXISTS (SELECT FROM splits WHERE NOT is_cleaned_up) THEN 'the unit is being split'
        WHEN EXISTS (SELECT FROM imports WHERE state IN ('draining', 'sealed')) THEN 'an import is being handed back'
        -- Each attempt at such a file repeats the keys of its executed transfers.
        WHEN EXISTS (SELECT FROM scheduled_files WHERE due <= of_month.closed_at::date + 1)
            THEN 'a scheduled payment file is overdue'
        WHEN EXISTS (SELECT FROM discrepancy_list) THEN 'the unit has open discrepancies'
    END
$$;

-- Deletes the deletable postings among `ids`, which the server has just read from a file of the month.
CREATE OR REPLACE FUNCTION delete_archived_postings(of_month date, ids uuid[])
RETURNS void
LANGUAGE plpgsql
SET enable_seqscan = off
SET enable_hashjoin = off
SET enable_mergejoin = off
SET jit = off
AS $$
DECLARE
    waiting_payers CONSTANT text[] := ARRAY(
        SELECT account FROM postings
        WHERE booking_day <= of_month AND posting = ANY (ARRAY(
            SELECT id FROM pending_messages UNION ALL SELECT posting FROM payments_out WHERE next_attempt IS NOT NULL
        ))
    );
    obstacle text;
    doomed postings[];
BEGIN
    SELECT deletion_obstacle(archive_months) INTO STRICT obstacle
    FROM archive_months WHERE last_day = of_month AND state IN ('written', 'deleting') FOR UPDATE;

    IF obstacle IS NOT NULL THEN
        RAISE EXCEPTION 'postings cannot be deleted now: %', obstacle;
    END IF;

    doomed := ARRAY(
        SELECT candidate
        FROM (
            SELECT postings AS candidate FROM postings WHERE posting = ANY (ids) OFFSET 0 FOR UPDATE
        ) AS listed
        WHERE (candidate).booking_day <= of_month
            AND (candidate).posting NOT IN (SELECT id FROM pending_messages)
            AND is_deletable(candidate, waiting_payers)
    );
    ids := ARRAY(SELECT posting FROM unnest(doomed));

    INSERT INTO archived_keys
    SELECT key_digest(idempotency_key) FROM unnest(doomed) WHERE idempotency_key IS NOT NULL
    ON CONFLICT DO NOTHING;

    INSERT INTO archived_balances AS known
    SELECT
        leg.account, sum(leg.amount_minor), 0, max(entry), min(leg.booking_day), max(leg.booking_day),
        max(leg.booking_day) FILTER (WHERE is_customer_activity(kind))
    FROM unnest(doomed) AS posted, entries_between(first_entry, last_entry) AS leg
    WHERE leg.posting = posted.posting AND balance_after IS NOT NULL
    GROUP BY leg.account
    ON CONFLICT (account) DO UPDATE
    SET amount_minor = known.amount_minor + excluded.amount_minor,
        last_entry = greatest(known.last_entry, excluded.last_entry),
        first_day = least(known.first_day, excluded.first_day),
        last_day = greatest(known.last_day, excluded.last_day),
        last_activity_on = greatest(known.last_activity_on, excluded.last_activity_on);

    -- The settlement of a payment is ordered for an account, but has no entry on that account.
    UPDATE archived_balances
    SET postings = postings + ordered.count
    FROM (SELECT account, count(*) FROM unnest(doomed) GROUP BY account) AS ordered
    WHERE archived_balances.account = ordered.account;

    -- The buckets and fingerprints of transit_sums(). After a split, the unit that has the account counts the transfer.
    INSERT INTO archived_transit AS known
    SELECT
        uuid_hash(transfer) & 16383,
        sum(
            CASE kind WHEN 'transfer_in' THEN 1 ELSE -1 END
                * (hashtextextended(concat_ws(' ', transfer, amount_minor, currency, parties) COLLATE "C", 0) >> 1)
        )
    FROM unnest(doomed) AS posted,
        coalesce(peer_posting, posting) AS transfer,
        transfer_parties(kind, account, to_account, payment_details(posted)) AS parties
    WHERE kind IN ('transfer_in', 'transfer_out') AND EXISTS (SELECT FROM accounts WHERE account = posted.account)
    GROUP BY 1
    ON CONFLICT (bucket) DO UPDATE SET total = known.total + excluded.total;

    PERFORM set_config('bank.is_archiving', 'on', true);

    DELETE FROM entry_rows
    USING unnest(doomed) AS posted
    WHERE entry BETWEEN first_entry AND last_entry AND entry_rows.posting = posted.posting;

    DELETE FROM postings WHERE posting = ANY (ids);
    DELETE FROM payments_in WHERE posting = ANY (ids);
    PERFORM set_config('bank.is_archiving', 'off', true);

    UPDATE archive_months
    SET state = 'deleting', deleted_postings = deleted_postings + cardinality(ids),
        last_deletion_at = clock_timestamp()
    WHERE last_day = of_month;
END
$$;

-- Drops a restore's facts about transfers whose postings this unit may have deleted, which would otherwise look lost.
-- Their messages had expired before the deletion, so none can have been applied since the restored time.
CREATE OR REPLACE FUNCTION ignore_archived_transfers()
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    -- One more day allows for the sender's clock.
    until CONSTANT timestamptz := greatest(
        archived_until(), least(archived_until() + interval '1 day', now() - interval '30 days')
    );
BEGIN
    -- RFC 9562: a UUID of version 7 begins with 48 bits of Unix milliseconds.
    DELETE FROM restore_facts
    WHERE CASE
        WHEN kind IN ('transfer_in', 'transfer_out', 'earlier') AND substr(key, 15, 1) = '7'
            THEN to_timestamp(('x' || left(key, 8) || substr(key, 10, 4))::bit(48)::bigint / 1000.0) <= until
                AND NOT EXISTS (SELECT FROM postings WHERE posting = key::uuid OR peer_posting = key::uuid)
    END;
END
$$;

-- Forgets the files of the newest months that have lost no posting yet, so that those months are written again.
CREATE OR REPLACE FUNCTION rewrite_archive_months()
RETURNS void
LANGUAGE plpgsql
SET search_path = public
AS $$
BEGIN
    LOCK TABLE archive_months IN EXCLUSIVE MODE;
    PERFORM set_config('bank.is_archiving', 'on', true);

    DELETE FROM archive_months WHERE last_day > ALL (SELECT last_day FROM archive_months WHERE deleted_postings > 0);
    TRUNCATE archive_queue;
    PERFORM set_config('bank.is_archiving', 'off', true);
END
$$;
