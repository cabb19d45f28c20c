-- Chains: how an account's payments are found without an index by account.
--
-- Such an index would change a random page for each side of each payment. Instead, a *linked* payment names the
-- previous linked payment of each of its accounts, and the account's row names the newest one. A payment is named by
-- its `first_entry`. Along a chain, the numbers and the booking days ascend.
--
-- For example, Li's payments are 7, 41 and 90. Li's account has 90 as `last_payment`. The payment 90 links to 41, the
-- payment 41 links to 7, and the payment 7 links to 0.
--
-- *Anchors* cut a chain into *segments*, so that a reader of an old day need not begin at the newest payment. A segment
-- starts at an anchor or at the newest payment, and ends before the next older anchor or at a missing row. Every linked
-- payment is in exactly one segment of each of its accounts, because a payment has an anchor in only these cases:
-- 1. is_anchored() selects the payment.
-- 2. Neither a payment nor the account links to the payment. A deletion and the conversion leave such payments.

-- Every payment reads this view before it writes, and imports.sql replaces the view. If the ledger were locked first,
-- this migration and the running payments would wait for each other.
LOCK TABLE fenced_imports;

-- Selects one payment in 64. Never change the result, because the stored anchors depend on it.
CREATE OR REPLACE FUNCTION is_anchored(payment bigint)
RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$
    SELECT hashint8(payment) & 63 = 0
$$;

-- The newest payment of each segment. Readers skip the rows without a day.
CREATE OR REPLACE VIEW chain_starts AS
SELECT account, booking_day, payment FROM chain_anchors
UNION ALL
SELECT account, CASE WHEN NOT is_anchored(last_payment) THEN last_payment_on END, last_payment FROM accounts;

-- The account's entries in the segment that starts at the payment `start`, back to the day `from_day`.
CREATE OR REPLACE FUNCTION chain_segment(of_account text, start bigint, from_day date)
RETURNS SETOF entry_rows
LANGUAGE plpgsql STABLE ROWS 10
-- The plan is cached per session, possibly while the table is small, so force index lookups.
SET enable_seqscan = off
SET jit = off
SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    RETURN QUERY
    WITH RECURSIVE segment (payment) AS (
        SELECT postings FROM public.postings WHERE first_entry = start AND booking_day >= from_day
        UNION ALL
        SELECT earlier.postings
        FROM segment,
            LATERAL (
                SELECT CASE (payment).account WHEN of_account THEN (payment).account_link ELSE (payment).payee_link END
            ) AS step (link),
            LATERAL (SELECT postings FROM public.postings WHERE first_entry = link OFFSET 0) AS earlier
        WHERE NOT public.is_anchored(link) AND (earlier.postings).booking_day >= from_day
    )
    SELECT
        CASE WHEN is_credit THEN (payment).last_entry ELSE (payment).first_entry END,
        (payment).posting,
        (payment).booking_day,
        of_account,
        CASE WHEN is_credit THEN (payment).amount_minor ELSE -(payment).amount_minor END,
        (payment).currency,
        CASE WHEN is_payee THEN (payment).payee_balance ELSE (payment).account_balance END,
        (payment).value_day,
        NULL::text,
        CASE WHEN is_payee THEN (payment).contra_gl ELSE (payment).account_gl END
    FROM segment,
        LATERAL (SELECT (payment).account <> of_account) AS side (is_payee),
        LATERAL (SELECT is_payee OR public.credits_own_account((payment).kind)) AS direction (is_credit);
END
$$;

-- An account's linked entries from a booking day on. An account without such entries costs two index lookups.
CREATE OR REPLACE FUNCTION linked_entries_since(of_account text, from_day date)
RETURNS SETOF entry_rows
LANGUAGE sql STABLE AS $$
    SELECT leg.*
    FROM public.chain_starts, public.chain_segment(of_account, payment, from_day) AS leg
    WHERE chain_starts.account = of_account AND chain_starts.booking_day >= from_day
$$;

-- The linked entries for next_entries(): the oldest `page_size` or more, in any order.
CREATE OR REPLACE FUNCTION next_linked_entries(
    of_account text, from_day date, after_entry bigint, through_day date, page_size bigint, through_entry bigint
)
RETURNS SETOF entry_rows
LANGUAGE plpgsql STABLE ROWS 10
SET enable_seqscan = off
SET jit = off
SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    start record;
    returned bigint;
BEGIN
    FOR start IN
        SELECT booking_day, payment
        FROM public.chain_starts
        WHERE account = of_account AND (booking_day, payment) >= (from_day, after_entry)
        ORDER BY booking_day, payment
    LOOP
        RETURN QUERY
        SELECT *
        FROM public.chain_segment(of_account, start.payment, from_day)
        WHERE (booking_day, entry) > (from_day, after_entry) AND booking_day <= through_day AND entry <= through_entry;

        GET DIAGNOSTICS returned = ROW_COUNT;
        page_size := page_size - returned;
        EXIT WHEN page_size <= 0 OR start.booking_day > through_day OR start.payment > through_entry;
    END LOOP;
END
$$;

-- The newest `page_size` or more linked entries of an account, in any order: up to a booking day, below an entry
-- number, and written until a time.
CREATE OR REPLACE FUNCTION latest_linked_entries(
    of_account text, through_day date, below_entry bigint, written_until timestamptz, page_size bigint
)
RETURNS SETOF entry_rows
LANGUAGE plpgsql STABLE ROWS 10
SET enable_seqscan = off
SET jit = off
SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    within record;
    start bigint;
    returned bigint;
BEGIN
    SELECT booking_day, payment
    INTO within
    FROM public.chain_starts
    WHERE account = of_account AND booking_day <= through_day AND payment < below_entry
        AND (written_until IS NULL OR (
            SELECT created_at FROM public.postings WHERE first_entry = payment
        ) <= written_until)
    ORDER BY booking_day DESC, payment DESC LIMIT 1;

    -- The segment that starts beyond the bounds can end within them.
    FOR start IN
        (
            SELECT payment
            FROM public.chain_starts
            WHERE account = of_account
                AND (booking_day, payment) > (coalesce(within.booking_day, '-infinity'), coalesce(within.payment, 0))
            ORDER BY booking_day, payment LIMIT 1
        )
        UNION ALL
        (
            SELECT payment
            FROM public.chain_starts
            WHERE account = of_account AND (booking_day, payment) <= (within.booking_day, within.payment)
            -- Two segments can be empty: of a payment that was deleted, and of a credit numbered `below_entry`.
            ORDER BY booking_day DESC, payment DESC LIMIT page_size + 2
        )
        ORDER BY payment DESC
    LOOP
        RETURN QUERY
        SELECT *
        FROM public.chain_segment(of_account, start, '-infinity') AS leg
        WHERE booking_day <= through_day AND entry < below_entry
            AND (written_until IS NULL OR (
                SELECT created_at FROM public.postings WHERE posting = leg.posting
            ) <= written_until);

        GET DIAGNOSTICS returned = ROW_COUNT;
        page_size := page_size - returned;
        EXIT WHEN page_size <= 0;
    END LOOP;
END
$$;

-- Trigger function that keeps the payments behind a deleted payment within reach, by anchoring the first of them.
CREATE OR REPLACE FUNCTION mend_chains()
RETURNS trigger
LANGUAGE plpgsql
SET enable_seqscan = off
SET enable_hashjoin = off
SET enable_mergejoin = off
SET jit = off
AS $$
BEGIN
    WITH sides AS MATERIALIZED (
        SELECT account, booking_day, first_entry, account_link AS link FROM deleted WHERE account_link IS NOT NULL
        UNION ALL
        SELECT to_account, booking_day, first_entry, payee_link FROM deleted WHERE payee_link IS NOT NULL
    ),
    removed AS (
        DELETE FROM chain_anchors AS anchors
        USING sides
        WHERE (anchors.account, anchors.booking_day, payment) = (sides.account, sides.booking_day, first_entry)
    )
    INSERT INTO chain_anchors
    SELECT sides.account, earlier.booking_day, link
    FROM sides, LATERAL (SELECT booking_day FROM postings WHERE first_entry = link OFFSET 0) AS earlier
    WHERE link <> 0 AND NOT is_anchored(link);

    RETURN NULL;
END
$$;

CREATE OR REPLACE TRIGGER postings_mend_chains AFTER DELETE ON postings
REFERENCING OLD TABLE AS deleted
FOR EACH STATEMENT EXECUTE FUNCTION mend_chains();
