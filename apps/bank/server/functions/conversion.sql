-- The conversion of a ledger of an earlier release, which `dujiang-bank convert` runs while customers pay.
--
-- Each batch takes a range of postings. It moves the entries of plain payments into their postings' rows, and then
-- links these payments. No entry changes, and no account is locked.

-- Gives the plain payments whose first entry is in `(previous, through]` inline entries. Fails unless every entry reads
-- exactly as before.
CREATE OR REPLACE FUNCTION inline_payments(previous bigint, through bigint)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    ids uuid[];
    removed entry_rows[];
BEGIN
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

    IF removed IS DISTINCT FROM (
        SELECT array_agg(ROW(leg.*)::entry_rows ORDER BY entry)
        FROM entries_between(previous + 1, through + 1) AS leg
        WHERE posting = ANY (ids)
    ) THEN
        RAISE EXCEPTION 'an entry between % and % does not match its posting; run the audit', previous + 1, through + 1
            USING ERRCODE = 'integrity_constraint_violation';
    END IF;
END
$$;

-- Links the payments with inline entries whose first entry is in `(previous, through]`, and returns their number.
--
-- The converted payments of an account form a chain of their own, because the server may already have begun another.
-- The end of that chain has an anchor, which each batch moves on.
CREATE OR REPLACE FUNCTION link_payments(previous bigint, through bigint)
RETURNS integer
LANGUAGE plpgsql AS $$
DECLARE
    is_ordered boolean;
    linked_count integer;
BEGIN
    WITH ordered AS (
        SELECT
            side.account,
            first_entry,
            booking_day,
            is_payee,
            lag(first_entry) OVER along AS link,
            lag(booking_day) OVER along AS link_day,
            lead(first_entry) OVER along IS NULL AS is_last
        FROM postings,
            LATERAL (VALUES (account, account_balance, false), (to_account, payee_balance, true))
                AS side (account, balance, is_payee)
        WHERE first_entry > previous AND first_entry <= through AND balance IS NOT NULL AND account_link IS NULL
        WINDOW along AS (PARTITION BY side.account ORDER BY first_entry)
    ),
    sides AS MATERIALIZED (
        SELECT *
        FROM ordered
        LEFT JOIN LATERAL (
            SELECT booking_day, payment
            FROM chain_anchors
            WHERE link IS NULL AND account = ordered.account AND payment <= previous
            ORDER BY booking_day DESC, payment DESC LIMIT 1
        ) AS anchor (end_day, end_payment) ON true
    ),
    links AS MATERIALIZED (
        SELECT
            first_entry,
            min(coalesce(link, end_payment, 0)) FILTER (WHERE NOT is_payee) AS of_account,
            min(coalesce(link, end_payment, 0)) FILTER (WHERE is_payee) AS of_payee,
            bool_and(coalesce(link_day, end_day, booking_day) <= booking_day) AS follows
        FROM sides
        GROUP BY first_entry
    ),
    linked AS (
        UPDATE postings
        SET account_link = of_account, payee_link = of_payee
        FROM links
        WHERE postings.first_entry = links.first_entry
    ),
    passed AS (
        DELETE FROM chain_anchors AS anchors
        USING sides
        WHERE (anchors.account, anchors.booking_day, payment) = (sides.account, end_day, end_payment)
            AND NOT is_anchored(end_payment)
    ),
    anchored AS (
        INSERT INTO chain_anchors
        SELECT account, booking_day, first_entry FROM sides WHERE is_last OR is_anchored(first_entry)
    )
    SELECT bool_and(follows), count(*) INTO is_ordered, linked_count FROM links;

    IF NOT is_ordered THEN
        RAISE EXCEPTION 'a payment between % and % is dated before an earlier payment; run the audit',
            previous + 1, through + 1
            USING ERRCODE = 'integrity_constraint_violation';
    END IF;

    RETURN linked_count;
END
$$;

-- Makes the server link new payments, and converts the plain payments among the next `batch_size` older postings. The
-- conversion is finished when fewer postings are `examined`.
CREATE OR REPLACE FUNCTION convert_postings(batch_size integer, OUT examined integer, OUT converted integer)
LANGUAGE plpgsql
SET enable_seqscan = off
SET enable_mergejoin = off
SET enable_hashjoin = off
SET jit = off
AS $$
DECLARE
    progress ledger_format;
    through bigint;
BEGIN
    -- The row lock makes concurrent conversions take turns. An earlier release's position does not count.
    UPDATE ledger_format
    SET is_inline = true,
        linked_after = coalesce(linked_after, nextval('entry_number')),
        converted_through = CASE WHEN linked_after IS NULL THEN 0 ELSE converted_through END
    RETURNING * INTO STRICT progress;

    -- The locks keep the archive from deleting a payment to which the batch links.
    SELECT count(*), coalesce(max(first_entry), progress.converted_through)
    INTO examined, through
    FROM (
        SELECT first_entry
        FROM postings
        WHERE first_entry > progress.converted_through AND first_entry <= progress.linked_after
        ORDER BY first_entry LIMIT batch_size
        FOR NO KEY UPDATE
    ) AS batch;

    PERFORM set_config('bank.is_converting', 'on', true);
    PERFORM inline_payments(progress.converted_through, through);
    converted := link_payments(progress.converted_through, through);
    PERFORM set_config('bank.is_converting', 'off', true);

    UPDATE ledger_format SET converted_through = through;
END
$$;
