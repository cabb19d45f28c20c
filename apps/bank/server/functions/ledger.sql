-- The ledger: business days, postings, entries and the balances that follow from them.
--
-- The server enforces the business rules. The trigger functions here are a second line of defence, and every posting
-- runs booking_day() and apply_entries(). Measure the throughput of transfers after changing either.

-- Trigger function that rejects the statement. The trigger's argument becomes the error's hint. Only the hooks of an
-- unfinished split may delete rows.
CREATE OR REPLACE FUNCTION reject_change()
RETURNS trigger
LANGUAGE plpgsql AS $$
BEGIN
    IF TG_OP IN ('DELETE', 'TRUNCATE') AND session_user = 'dujiang_maintenance' THEN
        IF EXISTS (SELECT FROM splits WHERE NOT is_cleaned_up) THEN
            RETURN NULL;
        END IF;
    END IF;

    RAISE EXCEPTION '% on % is rejected', TG_OP, TG_TABLE_NAME
        USING ERRCODE = 'integrity_constraint_violation', HINT = TG_ARGV[0];
END
$$;

-- Trigger function that lets a balance be changed only by another trigger: apply_entries() or apply_hold().
CREATE OR REPLACE FUNCTION reject_direct_update()
RETURNS trigger
LANGUAGE plpgsql AS $$
BEGIN
    -- This trigger is at depth 1 if a client has sent the UPDATE itself.
    IF pg_trigger_depth() < 2 THEN
        RAISE EXCEPTION 'balances change only through entries and holds'
            USING ERRCODE = 'integrity_constraint_violation';
    END IF;

    RETURN NULL;
END
$$;

-- Trigger function that makes a cut-off wait for the transactions that book on the previous day.
CREATE OR REPLACE FUNCTION open_business_day()
RETURNS trigger
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_advisory_xact_lock(1684826988, 2);
    RETURN NEW;
END
$$;

-- Returns the open business day, and holds that day open until the transaction ends.
CREATE OR REPLACE FUNCTION booking_day()
RETURNS date
LANGUAGE plpgsql AS $$
DECLARE
    open date;
BEGIN
    -- The same lock as in open_business_day(), but shared.
    PERFORM pg_advisory_xact_lock_shared(1684826988, 2);

    -- Assign the transaction ID before any entry number: the visibility barrier relies on this order.
    PERFORM pg_current_xact_id();
    SELECT day INTO STRICT open FROM business_day;
    RETURN open;
END
$$;

-- The first 120 bits of an idempotency key's SHA-256. Keys arrive in random order, so their whole index competes for
-- memory, and digests make the index less than half as large. Find a posting with `key_digest(idempotency_key) =
-- key_digest(...)`.
--
-- Never change the result. The index postings_by_key stores it, so a retry would not find its posting and would be
-- booked twice.
CREATE OR REPLACE FUNCTION key_digest(key text)
RETURNS bytea
LANGUAGE sql IMMUTABLE STRICT AS $$
    SELECT substr(sha256(decode(replace(key COLLATE "C", chr(92), chr(92) || chr(92)), 'escape')), 1, 15)
$$;

-- The state of a posting as customers see it. A transfer to another unit is stored as 'sent', and its delivery does not
-- update the row, so the outbox tells whether the transfer has arrived. A rejection does update the row.
CREATE OR REPLACE FUNCTION posting_state(stored text, posting uuid)
RETURNS text
LANGUAGE sql STABLE AS $$
    SELECT CASE WHEN stored <> 'sent' THEN stored WHEN outbox.is_pending(posting) THEN 'in_transit' ELSE 'completed' END
$$;

-- The entries in a range of numbers. OFFSET 0 keeps the caller's conditions from selecting another index.
CREATE OR REPLACE FUNCTION entries_between(first bigint, last bigint)
RETURNS SETOF entries
LANGUAGE sql STABLE AS $$
    SELECT * FROM public.entries WHERE entry BETWEEN first AND last ORDER BY entry OFFSET 0
$$;

-- The highest-numbered entries of an account, up to a booking day and below an entry number.
--
-- The index is ordered by day first. That order differs from the order of numbers only between adjacent days, because
-- end of day books on one day while the next is open. So a page in index order can lack entries only of its first day
-- and of the day before.
CREATE OR REPLACE FUNCTION latest_entries(of_account text, through_day date, below_entry bigint, page_size bigint)
RETURNS SETOF entries
LANGUAGE sql STABLE AS $$
    WITH candidates AS NOT MATERIALIZED (
        SELECT * FROM public.entries WHERE account = of_account AND entry < below_entry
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

-- Trigger function that applies a statement's entries to the balances. Each posting must be complete, be booked on a
-- day that is not closed, and sum to zero per currency. Each account's running balances must form an unbroken chain
-- from its stored balance.
CREATE OR REPLACE FUNCTION apply_entries()
RETURNS trigger
LANGUAGE plpgsql
-- The plan is cached per session, possibly while the tables are small, so force index lookups.
SET enable_seqscan = off
SET enable_hashjoin = off
SET enable_mergejoin = off
SET enable_material = off
SET random_page_cost = 1
SET jit = off
AS $$
DECLARE
    are_balanced boolean;
    are_complete boolean;
    is_day_closed boolean;
    broken bigint;
    target bigint;
    changed bigint;
BEGIN
    SELECT
        bool_and(is_balanced),
        bool_and((first, last, day, to_day) IS NOT DISTINCT FROM (first_entry, last_entry, booking_day, booking_day)),
        -- Days close in order.
        min(day) <= (SELECT max(day) FROM closed_days)
    INTO are_balanced, are_complete, is_day_closed
    FROM (
        SELECT
            posting,
            min(entry) AS first,
            max(entry) AS last,
            min(booking_day) AS day,
            max(booking_day) AS to_day,
            sum(amount_minor) = 0 AND min(currency) = max(currency) AS is_balanced
        FROM added
        GROUP BY posting
    ) AS whole
    LEFT JOIN LATERAL (
        SELECT first_entry, last_entry, booking_day
        FROM postings
        WHERE postings.posting = whole.posting
        OFFSET 0
    ) AS posted ON true;

    -- Only a posting in several currencies needs this second pass to succeed.
    IF NOT are_balanced THEN
        IF EXISTS (SELECT FROM added GROUP BY posting, currency HAVING sum(amount_minor) <> 0) THEN
            RAISE EXCEPTION 'entries of a posting do not sum to zero' USING ERRCODE = 'integrity_constraint_violation';
        END IF;
    END IF;

    IF NOT are_complete THEN
        RAISE EXCEPTION 'a posting must be inserted with all of its entries'
            USING ERRCODE = 'integrity_constraint_violation';
    END IF;

    IF is_day_closed THEN
        RAISE EXCEPTION 'entries cannot be booked on a closed day' USING ERRCODE = 'integrity_constraint_violation';
    END IF;

    -- Each balance_after must continue the account's previous entry, and the first entry must continue the stored
    -- balance. Otherwise the server has computed from an outdated balance.
    WITH chain AS MATERIALIZED (
        SELECT
            account,
            currency,
            balance_after,
            first_value(balance_after - amount_minor) OVER along AS before,
            coalesce(lag(balance_after) OVER along <> balance_after - amount_minor, false) AS breaks,
            lead(entry) OVER along IS NULL AS is_last
        FROM added
        WHERE balance_after IS NOT NULL
        WINDOW along AS (PARTITION BY account ORDER BY entry ROWS UNBOUNDED PRECEDING)
    ),
    moved AS (
        UPDATE accounts
        SET balance_minor = chain.balance_after
        FROM chain
        WHERE chain.is_last
            AND accounts.account = chain.account
            AND accounts.currency = chain.currency
            AND accounts.balance_minor = chain.before
        RETURNING 1
    )
    SELECT count(*) FILTER (WHERE breaks), count(*) FILTER (WHERE is_last), (SELECT count(*) FROM moved)
    INTO broken, target, changed
    FROM chain;

    IF broken <> 0 OR target <> changed THEN
        RAISE EXCEPTION 'an entry does not match the balance or currency of its account'
            USING ERRCODE = 'integrity_constraint_violation';
    END IF;

    RETURN NULL;
END
$$;

-- The general ledger key (member/branch/code) of an internal account or a current account, as in the chart of accounts.
-- Null for any other account.
CREATE OR REPLACE FUNCTION default_gl(of_account text)
RETURNS text
LANGUAGE sql STABLE AS $$
    SELECT coalesce(
        '0000/0000/' || CASE of_account
            WHEN 'nostro' THEN '100302'
            WHEN 'in_transit' THEN '300101'
            WHEN 'clearing' THEN '300104'
            WHEN 'unreconciled' THEN '300107'
            WHEN 'suspense' THEN '224101'
        END,
        (
            SELECT member || '/' || branch || CASE split_part(product, '.', 1)
                WHEN 'personal-current' THEN '/201101'
                WHEN 'company-current' THEN '/201103'
            END
            FROM public.accounts
            WHERE account = of_account
        )
    )
$$;

-- Why an account cannot take an entry of a restore, as an error code; null if it can. Blocks and holds do not count,
-- because the money has already moved.
CREATE OR REPLACE FUNCTION entry_obstacle(of_account text, minor bigint, in_currency text)
RETURNS text
LANGUAGE sql STABLE AS $$
    SELECT CASE
        WHEN account IS NULL THEN 'account.not_found'
        WHEN currency <> in_currency THEN 'money.currency_mismatch'
        WHEN state = 'closed'
            OR public.default_gl(account) IS NULL
            OR import_id IN (SELECT import_id FROM public.fenced_imports)
            THEN 'account.blocked'
        WHEN balance_minor + minor < limit_minor THEN 'account.insufficient_funds'
    END
    FROM (SELECT) AS one
    LEFT JOIN public.accounts ON account = of_account
$$;

-- Inserts a posting on the open day, and returns the row. The caller then inserts the entries, with the ascending
-- `numbers`.
CREATE OR REPLACE FUNCTION insert_posting(draft postings, numbers bigint[])
RETURNS postings
LANGUAGE plpgsql AS $$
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

-- Books a posting of two entries. `counter_gl` is the general ledger key of an entry on `bank` or `cash`.
CREATE OR REPLACE FUNCTION post_pair(draft postings, debit text, credit text, counter_gl text)
RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    -- The day is locked before its entries are numbered.
    PERFORM booking_day();
    draft := insert_posting(draft, ARRAY(SELECT nextval('entry_number') FROM generate_series(1, 2)));

    INSERT INTO entries (
        entry, posting, booking_day, account, amount_minor, currency, balance_after, value_day, gl, default_gl
    )
    SELECT
        entry,
        draft.posting,
        draft.booking_day,
        name,
        minor,
        draft.currency,
        (SELECT balance_minor + minor FROM accounts WHERE account = name),
        draft.value_day,
        CASE WHEN name IN ('bank', 'cash') THEN counter_gl WHEN name = 'unreconciled' THEN default_gl(name) END,
        CASE WHEN name <> 'unreconciled' THEN default_gl(name) END
    FROM (
        VALUES (draft.first_entry, debit, -draft.amount_minor), (draft.last_entry, credit, draft.amount_minor)
    ) AS leg (entry, name, minor);
END
$$;
