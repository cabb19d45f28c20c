-- The ledger: business days, postings, entries and the balances that follow from them.
--
-- The server enforces the business rules. The trigger functions here are a second line of defence, and every payment
-- runs booking_day() and apply_inline_entries(). Measure the throughput of transfers after changing either.

-- Trigger function that rejects the statement. The trigger's argument becomes the error's hint. Only the hooks of an
-- unfinished split, and the functions of archive.sql, may delete rows.
CREATE OR REPLACE FUNCTION reject_change()
RETURNS trigger
LANGUAGE plpgsql AS $$
BEGIN
    IF TG_OP IN ('DELETE', 'TRUNCATE') AND session_user = 'dujiang_maintenance' THEN
        IF EXISTS (SELECT FROM splits WHERE NOT is_cleaned_up) THEN
            RETURN NULL;
        END IF;
    END IF;

    IF TG_OP = 'DELETE'
        AND TG_TABLE_NAME IN ('postings', 'entry_rows', 'archive_files')
        AND current_setting('bank.is_archiving', true) = 'on'
    THEN
        RETURN NULL;
    END IF;

    RAISE EXCEPTION '% on % is rejected', TG_OP, TG_TABLE_NAME
        USING ERRCODE = 'integrity_constraint_violation', HINT = TG_ARGV[0];
END
$$;

-- Trigger function that lets a balance be changed only by another trigger, for entries or for a hold.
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

-- Draws entry numbers, in ascending order. Inline entries need consecutive numbers, so batches draw one after another.
CREATE OR REPLACE FUNCTION draw_entry_numbers(count bigint)
RETURNS bigint[]
LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    numbers bigint[];
BEGIN
    PERFORM pg_advisory_xact_lock(1684826988, 9);
    numbers := ARRAY(SELECT nextval('entry_number') FROM (SELECT generate_series(1, count)) AS places);

    -- Only a rollback releases the lock before the commit. The numbers stay drawn.
    RAISE SQLSTATE 'BK001';
EXCEPTION WHEN SQLSTATE 'BK001' THEN
    RETURN numbers;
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
    SELECT CASE
        WHEN stored <> 'sent' THEN stored
        WHEN outbox.is_pending(posting) OR public.is_parcelled(posting) THEN 'in_transit'
        ELSE 'completed'
    END
$$;

-- Moves the balances of customers' accounts along new entries, for the two triggers below. The arrays have one element
-- for each entry. Each running balance must continue the account's previous entry, and the first entry must continue
-- the stored balance. Otherwise the server has computed from an outdated balance.
--
-- The `links` of payments that are booked on `linked_on` must continue the accounts' chains in the same way.
--
-- A server that has not locked the accounts gives the `versions` of their rows, in the order of the accounts.
CREATE OR REPLACE FUNCTION advance_balances(
    numbers bigint[], names text[], amounts bigint[], currencies text[], balances bigint[],
    links bigint[] DEFAULT NULL, linked_on date DEFAULT NULL, versions xid[] DEFAULT NULL
)
RETURNS void
LANGUAGE plpgsql
-- The plan is cached per session, possibly while the table is small, so force index lookups.
SET enable_seqscan = off
SET enable_hashjoin = off
SET enable_mergejoin = off
SET enable_material = off
SET random_page_cost = 1
SET jit = off
SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    usual_timeout CONSTANT text := current_setting('lock_timeout');
    broken bigint;
    target bigint;
    changed bigint;
BEGIN
    IF versions IS NOT NULL THEN
        PERFORM set_config('lock_timeout', optimistic_lock_timeout(), true);
    END IF;

    WITH chain AS MATERIALIZED (
        SELECT
            account,
            currency,
            balance_after,
            CASE WHEN link IS NOT NULL THEN entry END AS payment,
            first_value(balance_after - amount_minor) OVER along AS before,
            first_value(link) OVER along AS first_link,
            lag(balance_after) OVER along <> balance_after - amount_minor
                OR lag(currency) OVER along <> currency
                OR lag(entry) OVER along <> link
                OR link >= entry AS breaks,
            lead(entry) OVER along IS NULL AS is_last
        FROM (
            SELECT
                unnest(numbers), unnest(names) COLLATE "C", unnest(amounts), unnest(currencies), unnest(balances),
                unnest(links)
        ) AS added (entry, account, amount_minor, currency, balance_after, link)
        WINDOW along AS (PARTITION BY account ORDER BY entry ROWS UNBOUNDED PRECEDING)
    ),
    moved AS (
        UPDATE accounts
        SET balance_minor = last.balance_after,
            last_payment = coalesce(last.payment, last_payment),
            last_payment_on = coalesce(linked_on, last_payment_on)
        FROM (SELECT *, row_number() OVER (ORDER BY account) AS place FROM chain WHERE is_last) AS last
        WHERE accounts.account = last.account
            AND accounts.currency = last.currency
            AND accounts.balance_minor = last.before
            AND (linked_on IS NULL OR coalesce(last_payment, 0) = first_link)
            AND (last_payment_on > linked_on) IS NOT TRUE
            AND (versions IS NULL OR accounts.xmin = versions[place])
        RETURNING 1
    )
    SELECT count(*) FILTER (WHERE breaks), count(*) FILTER (WHERE is_last), (SELECT count(*) FROM moved)
    INTO broken, target, changed
    FROM chain;

    IF versions IS NOT NULL THEN
        PERFORM set_config('lock_timeout', usual_timeout, true), require_unchanged(target = changed);
    END IF;

    IF broken <> 0 OR target <> changed THEN
        RAISE EXCEPTION 'an entry does not match the balance, currency or last payment of its account'
            USING ERRCODE = 'integrity_constraint_violation';
    END IF;
END
$$;

-- Trigger function that applies a statement's inline entries to the balances and the chains. These entries cannot be
-- unbalanced, because the debit and the credit share one amount and one currency.
CREATE OR REPLACE FUNCTION apply_inline_entries()
RETURNS trigger
LANGUAGE plpgsql
SET enable_seqscan = off
SET jit = off
AS $$
DECLARE
    payments record;
BEGIN
    SELECT
        bool_and(
            num_nulls(account_balance, account_gl, contra_account(kind, to_account)) = 0
                AND (payee_balance IS NOT NULL) = (kind = 'transfer')
                AND (contra_gl IS NULL) = (contra_account(kind, to_account) = 'in_transit')
                AND (payee_link IS NOT NULL) = (account_link IS NOT NULL AND kind = 'transfer')
                AND last_entry = first_entry + 1
                AND value_day = booking_day
        ) AS are_plain,
        min(booking_day) AS first_day,
        max(booking_day) AS last_day,
        min(first_entry) AS first_entry,
        count(*) AS count,
        count(account_link) AS linked
    INTO payments
    FROM added
    WHERE num_nonnulls(account_balance, payee_balance, account_gl, contra_gl, account_link, payee_link) > 0;

    IF payments.count = 0 THEN
        RETURN NULL;
    ELSIF NOT payments.are_plain THEN
        RAISE EXCEPTION 'only a plain payment can have inline entries' USING ERRCODE = 'integrity_constraint_violation';
    ELSIF payments.first_day <= (SELECT max(day) FROM closed_days) THEN
        RAISE EXCEPTION 'entries cannot be booked on a closed day' USING ERRCODE = 'integrity_constraint_violation';
    ELSIF payments.linked > 0 AND (
        payments.linked = payments.count AND payments.first_day = payments.last_day
            AND payments.first_entry > linked_after()
    ) IS NOT TRUE THEN
        RAISE EXCEPTION 'linked payments need a converted ledger, and a statement of their own for each day'
            USING ERRCODE = 'integrity_constraint_violation';
    END IF;

    PERFORM
        reject_fenced_accounts(array_agg(account)),
        advance_balances(
            array_agg(payment), array_agg(account), array_agg(minor), array_agg(currency), array_agg(balance_after),
            array_agg(link), CASE WHEN payments.linked > 0 THEN payments.first_day END, expected_versions()
        )
    FROM (
        SELECT
            first_entry,
            account,
            CASE WHEN credits_own_account(kind) THEN amount_minor ELSE -amount_minor END,
            currency,
            account_balance,
            account_link
        FROM added
        UNION ALL
        SELECT first_entry, to_account, amount_minor, currency, payee_balance, payee_link FROM added
    ) AS leg (payment, account, minor, currency, balance_after, link)
    WHERE balance_after IS NOT NULL;

    INSERT INTO chain_anchors
    SELECT side.account, booking_day, first_entry
    FROM added, LATERAL (VALUES (account, account_link), (to_account, payee_link)) AS side (account, link)
    WHERE is_anchored(first_entry) AND link IS NOT NULL;

    RETURN NULL;
END
$$;

CREATE OR REPLACE TRIGGER postings_apply AFTER INSERT ON postings
REFERENCING NEW TABLE AS added
FOR EACH STATEMENT EXECUTE FUNCTION apply_inline_entries();

-- Inline entries consist of these columns.
CREATE OR REPLACE TRIGGER postings_append_only
BEFORE UPDATE OF
    posting, kind, account, to_account, amount_minor, currency, booking_day, value_day, first_entry, last_entry,
    account_balance, payee_balance, account_gl, contra_gl, account_link, payee_link
ON postings
FOR EACH STATEMENT WHEN (current_setting('bank.is_converting', true) IS DISTINCT FROM 'on')
EXECUTE FUNCTION reject_change('post a correction');

-- Trigger function that applies a statement's rows of `entry_rows` to the balances. Each posting must be complete, have
-- no inline entries, be booked on a day that is not closed, and sum to zero per currency.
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
        WHERE postings.posting = whole.posting AND account_balance IS NULL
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

    PERFORM advance_balances(
        array_agg(entry), array_agg(account), array_agg(amount_minor), array_agg(currency), array_agg(balance_after)
    )
    FROM added
    WHERE balance_after IS NOT NULL;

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

    -- A draft can be the copy of a posting with inline entries.
    draft.account_balance := NULL;
    draft.payee_balance := NULL;
    draft.account_gl := NULL;
    draft.contra_gl := NULL;
    draft.account_link := NULL;
    draft.payee_link := NULL;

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

    INSERT INTO entry_rows (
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
