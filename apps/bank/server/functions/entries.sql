-- Where entries are stored, and how to read them (ADR 0159).
--
-- A plain payment has two entries: a debit numbered `first_entry`, and a credit with the next number. The posting's row
-- already has their accounts, amount and day. That row also stores the balances and the general ledger keys, so these
-- *inline entries* need no rows of their own. The entries of all other postings are in the table `entry_rows`.
--
-- For example, Li has 500 yuan, and sends 100 yuan to another unit. The posting has the kind `transfer_out`, the first
-- entry 7, and 400 yuan as `account_balance`. Its entry 7 debits Li, and its entry 8 credits `in_transit`.
--
-- Read the entries of a customer's account from `account_entries`, and a range of numbers from entries_between(). An
-- entry with its own value date or with an explicit general ledger key is always in `entry_rows`.

-- Every payment reads this view before it writes, and imports.sql replaces the view. If the ledger were locked first,
-- this migration and the running payments would wait for each other.
LOCK TABLE fenced_imports;

-- Whether the server writes inline entries. A server fails at this call while the triggers for inline entries are
-- missing, because the same migration creates both.
CREATE OR REPLACE FUNCTION stores_entries_inline()
RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (SELECT is_inline FROM public.ledger_format);
END
$$;

-- Whether a posting with inline entries credits its `account`. Never change the result for a kind that can be inline,
-- because stored postings would change their meaning.
CREATE OR REPLACE FUNCTION credits_own_account(kind text)
RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$
    SELECT kind IN ('transfer_in', 'deposit', 'payment_in')
$$;

-- The account of the other inline entry; null for a kind that cannot be inline. Never change an existing case.
-- InlineEntries in src/ledger/writer.rs has the same cases.
CREATE OR REPLACE FUNCTION contra_account(kind text, to_account text)
RETURNS text
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN kind IN ('transfer_out', 'transfer_in') THEN 'in_transit'
        WHEN kind = 'transfer' THEN to_account
        WHEN kind IN ('deposit', 'withdrawal') THEN 'cash'
        WHEN kind = 'payment_out' THEN 'clearing'
        WHEN kind = 'payment_in' THEN 'nostro'
    END
$$;

-- A posting's complete `details`. An inline transfer from another unit keeps its payer in columns, which take half as
-- much space as JSON.
CREATE OR REPLACE FUNCTION payment_details(posted postings)
RETURNS jsonb
LANGUAGE sql STABLE AS $$
    SELECT CASE
        WHEN posted.payer_account IS NULL THEN posted.details
        ELSE coalesce(posted.details, '{}') || jsonb_strip_nulls(jsonb_build_object(
            'debtor_account', lpad(posted.payer_account::text, 18, '0'),
            'debtor', posted.payer_name,
            'request_key', posted.payer_key
        ))
    END
$$;

-- The postings, whatever their format: with complete `details`, and without the columns of inline entries.
CREATE OR REPLACE VIEW detailed_postings AS
SELECT
    posting, kind, state, account, to_account, amount_minor, currency, text, idempotency_key, peer_posting, reverses,
    reason, payment_details(postings) AS details, booking_day, value_day, first_entry, last_entry, created_at
FROM postings;

-- Each place that can hold an entry. Only a row with `is_present` is an entry. `indexed_number` is the entry's number,
-- or one less. No branch has a WHERE clause, because the planner could then not merge the branches in index order.
CREATE OR REPLACE VIEW entry_sources AS
SELECT
    entry, posting, booking_day, account, amount_minor, currency, balance_after, value_day, gl, default_gl,
    entry AS indexed_number, true AS is_present, false AS is_inline
FROM entry_rows
UNION ALL
-- The entry on the posting's own account.
SELECT
    CASE WHEN credits_own_account(kind) THEN last_entry ELSE first_entry END, posting, booking_day, account,
    CASE WHEN credits_own_account(kind) THEN amount_minor ELSE -amount_minor END, currency, account_balance, value_day,
    NULL::text COLLATE "C", account_gl, first_entry, account_balance IS NOT NULL, true
FROM postings
UNION ALL
-- The credit of a payee in this unit.
SELECT
    last_entry, posting, booking_day, to_account, amount_minor, currency, payee_balance, value_day,
    NULL::text COLLATE "C", contra_gl, first_entry, payee_balance IS NOT NULL, true
FROM postings
UNION ALL
-- The entry on an internal account.
SELECT
    CASE WHEN credits_own_account(kind) THEN first_entry ELSE last_entry END, posting, booking_day,
    contra_account(kind, to_account), CASE WHEN credits_own_account(kind) THEN -amount_minor ELSE amount_minor END,
    currency, NULL::bigint, value_day, NULL::text COLLATE "C",
    CASE contra_account(kind, to_account)
        WHEN 'in_transit' THEN '0000/0000/300101'
        ELSE contra_gl
    END,
    first_entry, account_balance IS NOT NULL AND payee_balance IS NULL, true
FROM postings;

-- All entries, for queries that read the whole ledger. A condition on this view does not avoid a full scan.
--
-- The inline entries are a separate subquery, which the planner knows to be empty until the ledger is converted.
-- Without that subquery, PostgreSQL 15 would expect to sort all postings, and would not read `entry_rows` in index
-- order.
CREATE OR REPLACE VIEW entries AS
SELECT * FROM entry_rows
UNION ALL
SELECT entry, posting, booking_day, account, amount_minor, currency, balance_after, value_day, gl, default_gl
FROM entry_sources
WHERE is_inline AND is_present;

-- The entries on customers' accounts, indexed by (account, booking_day, entry).
CREATE OR REPLACE VIEW account_entries AS
SELECT entry, posting, booking_day, account, amount_minor, currency, balance_after, value_day, gl, default_gl
FROM entry_sources
WHERE balance_after IS NOT NULL;

-- The entries in a range of numbers, in order. OFFSET 0 keeps other conditions from selecting another index.
CREATE OR REPLACE FUNCTION entries_between(first bigint, last bigint)
RETURNS SETOF entry_rows
LANGUAGE sql STABLE AS $$
    SELECT entry, posting, booking_day, account, amount_minor, currency, balance_after, value_day, gl, default_gl
    FROM (SELECT * FROM public.entry_sources WHERE indexed_number BETWEEN first - 1 AND last OFFSET 0) AS nearby
    WHERE is_present AND entry BETWEEN first AND last
    ORDER BY entry
$$;

-- The lowest entry number above `number`; null if there is none.
CREATE OR REPLACE FUNCTION entry_after(number bigint)
RETURNS bigint
LANGUAGE sql STABLE AS $$
    SELECT least(
        (SELECT min(entry) FROM public.entry_rows WHERE entry > number),
        (SELECT min(first_entry) FROM public.postings WHERE first_entry > number),
        (SELECT last_entry FROM public.postings WHERE first_entry = number)
    )
$$;

-- One row with the highest entry number, which is null in an empty ledger. The server polls this view instead of the
-- function below, because PostgreSQL plans the body of that function again at every call.
CREATE OR REPLACE VIEW ledger_end AS
SELECT greatest(
    (SELECT max(entry) FROM entry_rows),
    (SELECT last_entry FROM postings ORDER BY first_entry DESC LIMIT 1)
) AS entry;

CREATE OR REPLACE FUNCTION newest_entry()
RETURNS bigint
LANGUAGE sql STABLE AS $$
    SELECT entry FROM public.ledger_end
$$;

-- The highest-numbered entries of an account, up to a booking day and below an entry number.
--
-- The index is ordered by day first. That order differs from the order of numbers only between adjacent days, because
-- end of day books on one day while the next is open. So a page in index order can lack entries only of its first day
-- and of the day before.
CREATE OR REPLACE FUNCTION latest_stored_entries(
    of_account text, through_day date, below_entry bigint, page_size bigint
)
RETURNS SETOF entry_rows
LANGUAGE sql STABLE AS $$
    WITH candidates AS NOT MATERIALIZED (
        SELECT * FROM public.account_entries WHERE account = of_account AND entry < below_entry
    ),
    page AS (
        SELECT *
        FROM candidates
        WHERE booking_day <= through_day
        ORDER BY booking_day DESC, entry DESC LIMIT page_size
    )
    SELECT *
    FROM page
    UNION
    SELECT overlap.*
    FROM (VALUES (0), (1)) AS back (days),
        LATERAL (
            SELECT *
            FROM candidates
            WHERE booking_day <= (SELECT min(booking_day) FROM page) - days
            ORDER BY booking_day DESC, entry DESC LIMIT page_size
        ) AS overlap
    ORDER BY entry DESC LIMIT page_size
$$;

-- Enables inline entries, and converts the plain payments among the next `batch_size` postings. The conversion is
-- finished when fewer postings are `examined`. The batch fails unless every entry reads exactly as before.
CREATE OR REPLACE FUNCTION convert_postings(batch_size integer, OUT examined integer, OUT converted integer)
LANGUAGE plpgsql
SET enable_seqscan = off
SET enable_hashjoin = off
SET enable_mergejoin = off
SET jit = off
AS $$
DECLARE
    previous bigint;
    through bigint;
    ids uuid[];
    removed entry_rows[];
BEGIN
    -- The row lock makes concurrent conversions take turns.
    UPDATE ledger_format SET is_inline = true RETURNING converted_through INTO STRICT previous;

    SELECT count(*), coalesce(max(first_entry), previous)
    INTO examined, through
    FROM (SELECT first_entry FROM postings WHERE first_entry > previous ORDER BY first_entry LIMIT batch_size) AS batch;

    PERFORM set_config('bank.is_converting', 'on', true);

    WITH inlined AS (
        UPDATE postings
        SET account_balance = plain.own_balance,
            payee_balance = plain.other_balance,
            account_gl = plain.own_gl,
            contra_gl = plain.other_gl,
            payer_account = CASE WHEN has_payer THEN (details ->> 'debtor_account')::bigint END,
            payer_name = CASE WHEN has_payer THEN details ->> 'debtor' END,
            payer_key = CASE WHEN has_payer THEN details ->> 'request_key' END,
            details = CASE
                WHEN has_payer THEN nullif(details - '{debtor_account,debtor,request_key}'::text[], '{}')
                ELSE details
            END
        FROM (
            SELECT
                payment.posting,
                own.balance_after AS own_balance,
                other.balance_after AS other_balance,
                own.default_gl AS own_gl,
                CASE WHEN other.account <> 'in_transit' THEN other.default_gl END AS other_gl,
                details ->> 'debtor_account' ~ '^[0-9]{18}$' AS has_payer
            FROM postings AS payment,
                CAST(credits_own_account(kind) AS integer) AS own_place,
                LATERAL (SELECT * FROM entry_rows WHERE entry = first_entry + own_place OFFSET 0) AS own,
                LATERAL (SELECT * FROM entry_rows WHERE entry = last_entry - own_place OFFSET 0) AS other
            WHERE first_entry > previous
                AND first_entry <= through
                AND last_entry = first_entry + 1
                AND (own.account, other.account) = (payment.account, contra_account(kind, to_account))
                AND own.amount_minor = CASE own_place WHEN 1 THEN payment.amount_minor ELSE -payment.amount_minor END
                AND own.currency = payment.currency
                AND payment.booking_day = ALL (ARRAY[payment.value_day, own.value_day, other.value_day])
                AND num_nonnulls(own.gl, other.gl) = 0
                AND num_nulls(own.balance_after, own.default_gl, other.default_gl) = 0
            OFFSET 0
        ) AS plain
        WHERE postings.posting = plain.posting
        RETURNING first_entry, last_entry
    ),
    deleted AS (
        DELETE FROM entry_rows
        WHERE entry = ANY (ARRAY(SELECT unnest(ARRAY[first_entry, last_entry]) FROM inlined))
        RETURNING entry, posting, entry_rows AS content
    )
    SELECT array_agg(DISTINCT posting), array_agg(content ORDER BY entry)
    INTO ids, removed
    FROM deleted;

    PERFORM set_config('bank.is_converting', 'off', true);

    IF removed IS DISTINCT FROM (
        SELECT array_agg(ROW(leg.*)::entry_rows ORDER BY entry)
        FROM entries_between(previous + 1, through + 1) AS leg
        WHERE posting = ANY (ids)
    ) THEN
        RAISE EXCEPTION 'an entry between % and % does not match its posting; run the audit', previous + 1, through + 1
            USING ERRCODE = 'integrity_constraint_violation';
    END IF;

    UPDATE ledger_format SET converted_through = through;
    converted := coalesce(cardinality(ids), 0);
END
$$;
