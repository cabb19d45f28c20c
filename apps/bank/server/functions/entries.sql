-- Where entries are stored, and how to read them (ADR 0159).
--
-- A plain payment has two entries: a debit numbered `first_entry`, and a credit with the next number. The posting's row
-- already has their accounts, amount and day. That row also stores the balances and the general ledger keys, so these
-- *inline entries* need no rows of their own. The entries of all other postings are in the table `entry_rows`.
--
-- For example, Li has 500 yuan, and sends 100 yuan to another unit. The posting has the kind `transfer_out`, the first
-- entry 7, and 400 yuan as `account_balance`. Its entry 7 debits Li, and its entry 8 credits `in_transit`.
--
-- A payment with inline entries is usually *linked*; see chains.sql. The other entries are indexed by account. An entry
-- with its own value date or with an explicit general ledger key is always in `entry_rows`.
--
-- The functions below hide these formats. Read a range of numbers from entries_between(), and an account's entries from
-- entries_since(), next_entries() or latest_stored_entries(). `account_entries` always reads the account's whole chain.

-- Whether the server writes inline entries.
CREATE OR REPLACE FUNCTION stores_entries_inline()
RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (SELECT is_inline FROM public.ledger_format);
END
$$;

-- The entry number above which the server links payments; null if the server links none. A server fails at this call
-- while the triggers for linked payments are missing, because the same migration creates both.
CREATE OR REPLACE FUNCTION linked_after()
RETURNS bigint
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (SELECT linked_after FROM public.ledger_format);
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
    entry AS indexed_number, true AS is_present, false AS is_inline, NULL::bigint AS link
FROM entry_rows
UNION ALL
-- The entry on the posting's own account.
SELECT
    CASE WHEN credits_own_account(kind) THEN last_entry ELSE first_entry END, posting, booking_day, account,
    CASE WHEN credits_own_account(kind) THEN amount_minor ELSE -amount_minor END, currency, account_balance, value_day,
    NULL::text COLLATE "C", account_gl, first_entry, account_balance IS NOT NULL, true, account_link
FROM postings
UNION ALL
-- The credit of a payee in this unit.
SELECT
    last_entry, posting, booking_day, to_account, amount_minor, currency, payee_balance, value_day,
    NULL::text COLLATE "C", contra_gl, first_entry, payee_balance IS NOT NULL, true, payee_link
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
    first_entry, account_balance IS NOT NULL AND payee_balance IS NULL, true, NULL::bigint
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

-- The entries on customers' accounts that are not linked. They are indexed by (account, booking_day, entry).
CREATE OR REPLACE VIEW unlinked_entries AS
SELECT entry, posting, booking_day, account, amount_minor, currency, balance_after, value_day, gl, default_gl
FROM entry_sources
WHERE balance_after IS NOT NULL AND link IS NULL;

-- The entries on customers' accounts, for queries that name an account. The conditions stand outside the union, so that
-- the planner can merge the unlinked entries in index order.
CREATE OR REPLACE VIEW account_entries AS
SELECT entry, posting, booking_day, account, amount_minor, currency, balance_after, value_day, gl, default_gl
FROM (
    SELECT entry, posting, booking_day, account, amount_minor, currency, balance_after, value_day, gl, default_gl, link
    FROM entry_sources
    UNION ALL
    SELECT
        entry, posting, leg.booking_day, starts.account, amount_minor, currency, balance_after, value_day, gl,
        default_gl, NULL::bigint
    FROM chain_starts AS starts, chain_segment(starts.account, payment, '-infinity') AS leg
    WHERE starts.booking_day IS NOT NULL
) AS sources
WHERE balance_after IS NOT NULL AND link IS NULL;

-- An account's entries from a booking day on.
CREATE OR REPLACE FUNCTION entries_since(of_account text, from_day date)
RETURNS SETOF entry_rows
LANGUAGE sql STABLE AS $$
    SELECT * FROM public.unlinked_entries WHERE account = of_account AND booking_day >= from_day
    UNION ALL
    SELECT * FROM public.linked_entries_since(of_account, from_day)
$$;

-- An account's first entries from the day `from_day` to the day `through_day`, in the order (booking_day, entry). On
-- the first day, only the entries after `after_entry` count. Without a `page_size`, the result has all those entries.
-- No entry has a higher number than `through_entry`.
CREATE OR REPLACE FUNCTION next_entries(
    of_account text, from_day date, after_entry bigint, through_day date, page_size bigint,
    through_entry bigint DEFAULT 9223372036854775807
)
RETURNS SETOF entry_rows
LANGUAGE sql STABLE AS $$
    (
        SELECT *
        FROM public.unlinked_entries
        WHERE account = of_account
            AND booking_day BETWEEN from_day AND through_day
            AND (booking_day > from_day OR entry > after_entry)
            AND entry <= through_entry
        ORDER BY booking_day, entry LIMIT page_size
    )
    UNION ALL
    SELECT * FROM public.next_linked_entries(of_account, from_day, after_entry, through_day, page_size, through_entry)
    ORDER BY booking_day, entry LIMIT page_size
$$;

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
        SELECT * FROM public.unlinked_entries WHERE account = of_account AND entry < below_entry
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
    UNION
    SELECT * FROM public.latest_linked_entries(of_account, through_day, below_entry, NULL, page_size)
    ORDER BY entry DESC LIMIT page_size
$$;
