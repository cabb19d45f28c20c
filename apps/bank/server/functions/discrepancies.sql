-- Discrepancies: what a restore or a forced promotion has left for officers to correct.
--
-- The table `discrepancies` has what the reconciliation itself has found. The table `findings` has what
-- `dujiang-bank-tools discrepancies check` has found in loss reports and in the exports of channels. The view
-- discrepancy_list joins both into one list. See docs/concepts/banking/restores.md.

-- The member that resolves an account's discrepancies. If the account is unknown, the centre (0000) does.
CREATE OR REPLACE FUNCTION responsible_member(of_account text)
RETURNS text
LANGUAGE sql STABLE AS $$
    SELECT coalesce(
        (SELECT member FROM public.accounts WHERE account = of_account),
        (
            SELECT record ->> 'member'
            FROM public.restores
            JOIN public.discarded_records USING (restore)
            WHERE kind = 'account' AND key = of_account
            LIMIT 1
        ),
        '0000'
    )
$$;

-- All open discrepancies, whatever their evidence, with the member that must resolve each.
CREATE OR REPLACE VIEW discrepancy_list AS
SELECT
    discrepancy, kind, restore, account, amount_minor, currency, NULL AS detail, responsible_member(account) AS member
FROM discrepancies
WHERE resolution IS NULL
UNION ALL
-- A finding can quote the request of any member's channel, so only the centre sees it.
SELECT finding, kind, NULL, account, amount_minor, currency, detail, '0000'
FROM findings
WHERE dismissed_at IS NULL;

-- The platform's `unresolved` hook. While the count is positive, an alert fires and no operator can acknowledge the
-- unit's loss.
CREATE OR REPLACE FUNCTION open_discrepancies()
RETURNS bigint
LANGUAGE sql STABLE AS $$
    SELECT count(*) FROM public.discrepancy_list
$$;

-- Whether any account may lack postings. The server then suspends the unit's writes.
CREATE OR REPLACE FUNCTION has_open_gap()
RETURNS boolean
LANGUAGE sql STABLE AS $$
    SELECT EXISTS (SELECT FROM public.discrepancies WHERE resolution IS NULL AND account IS NULL)
$$;

-- The part of a balance on which no merchant or authority has a claim. An overdraft limit does not count, because it
-- secures nothing.
CREATE OR REPLACE FUNCTION unencumbered_balance(of_account text, balance bigint)
RETURNS bigint
LANGUAGE sql STABLE AS $$
    SELECT greatest(balance - coalesce(sum(minor), 0), 0)::bigint
    FROM (
        SELECT amount_minor AS minor FROM public.holds WHERE account = of_account AND state = 'open'
        UNION ALL
        SELECT coalesce(amount_minor, greatest(balance, 0))
        FROM public.account_blocks, public.business_day
        WHERE account = of_account
            AND reason = 'authority'
            AND scope <> 'credits'
            AND lifted_at IS NULL
            AND coalesce(until_day >= day, true)
    ) AS claims
$$;

-- What accounts owe from open discrepancies beyond their funds, so that no block secures the amount. The postings that
-- funded those payouts are lost. The money is therefore available again at its origin: another account, a loan or a
-- suspense item, in any unit.
CREATE OR REPLACE VIEW shortfalls AS
SELECT account, currency, -(owed.minor + funds) AS amount_minor
FROM (
    SELECT account, currency, sum(amount_minor)::bigint AS minor
    FROM discrepancies
    WHERE resolution IS NULL AND account IS NOT NULL
    GROUP BY account, currency
) AS owed
LEFT JOIN accounts USING (account, currency),
    unencumbered_balance(account, balance_minor) AS funds
WHERE owed.minor + funds < 0;

-- The postings with which money leaves the bank. `is_paid` is false if the receiver does not have the money, or not
-- yet.
CREATE OR REPLACE VIEW payouts AS
SELECT
    posting,
    idempotency_key,
    account,
    amount_minor,
    currency,
    created_at,
    CASE kind WHEN 'payment_out' THEN 'clearing' WHEN 'transfer_out' THEN 'legacy' ELSE 'cash' END AS route,
    -- A legacy number may belong to an account that has been migrated.
    CASE kind
        WHEN 'transfer_out'
            THEN EXISTS (SELECT FROM outbox.history WHERE id = paid.posting AND outcome ->> 'outcome' = 'external')
        ELSE state = 'completed'
    END AS is_paid
FROM postings AS paid
WHERE CASE
    WHEN kind = 'transfer_out' THEN to_account !~ '^[0-9]{18}$'
    -- Cash is refunded from suspense, or by the reversal of a deposit.
    WHEN kind IN ('suspense_ended', 'reversal')
        THEN EXISTS (
            SELECT FROM entry_rows
            WHERE entry BETWEEN first_entry AND last_entry
                AND posting = paid.posting
                AND account = 'cash'
                AND amount_minor > 0
        )
    ELSE kind IN ('withdrawal', 'payment_out')
END
UNION ALL
-- A voucher has no account. The codes that begin with 1001 are cash at tellers and in vaults.
SELECT
    posting, idempotency_key, 'members/' || cash.member, cash.minor, currency, created_at, 'cash', state = 'completed'
FROM postings AS paid,
    LATERAL (
        SELECT min(split_part(gl, '/', 1)) AS member, sum(amount_minor)::bigint AS minor
        FROM entry_rows
        WHERE entry BETWEEN first_entry AND last_entry AND posting = paid.posting AND gl LIKE '%/1001__'
    ) AS cash
WHERE account = 'bank' AND kind IN ('voucher', 'reversal') AND cash.minor > 0;

-- Counts the reversals of payouts. A reversal undoes a payout that a verification has found, so a verification is valid
-- only while this count is unchanged.
CREATE OR REPLACE FUNCTION reversed_payouts()
RETURNS bigint
LANGUAGE sql STABLE AS $$
    SELECT count(*)
    FROM postings AS reversal
    JOIN payouts ON payouts.posting = reversal.reverses
    WHERE reversal.reverses IS NOT NULL AND reversal.kind = 'reversal'
$$;

-- Resolves a row of `discrepancies` and lifts its block. Returns null, or an error code without having changed
-- anything.
--
-- `book` posts the amount to `to_account`, by default the discrepancy's account. `dismiss` leaves the customer's
-- balance alone, and moves an unreconciled amount to the centre's account 122101, from where a voucher disposes of the
-- amount.
CREATE OR REPLACE FUNCTION resolve_discrepancy(id uuid, chosen text, to_account text, officer text)
RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    item discrepancies;
    draft postings;
    obstacle text;
BEGIN
    SELECT * INTO item FROM discrepancies WHERE discrepancy = id AND resolution IS NULL FOR UPDATE;

    IF NOT FOUND THEN
        RETURN 'posting.not_found';
    END IF;

    PERFORM FROM accounts
    WHERE account IN (item.account, to_account)
    ORDER BY account
    FOR NO KEY UPDATE;

    -- Choose the account of the correction. The dismissal of a gap or of cash posts nothing.
    IF chosen = 'book' THEN
        draft.account := coalesce(to_account, item.account);

        obstacle := CASE
            WHEN item.account IS NULL THEN 'money.amount_invalid'
            ELSE entry_obstacle(draft.account, item.amount_minor, item.currency)
        END;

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
        draft := jsonb_populate_record(
            draft,
            jsonb_build_object(
                'posting', gen_random_uuid(),
                'kind', 'correction',
                'state', 'completed',
                'amount_minor', abs(item.amount_minor),
                'currency', item.currency,
                'text', 'correction of ' || id
            )
        );

        -- The kinds `cash` and `unreconciled` are also the names of the internal accounts.
        IF item.amount_minor > 0 THEN
            PERFORM post_pair(draft, item.kind, draft.account, item.gl);
        ELSE
            PERFORM post_pair(draft, draft.account, item.kind, item.gl);
        END IF;
    END IF;

    UPDATE account_blocks
    SET lifted_at = now(), lifted_by = officer
    WHERE account = item.account AND block = item.block AND lifted_at IS NULL;

    UPDATE discrepancies
    SET resolution = chosen, correction = draft.posting, resolved_by = officer, resolved_at = now()
    WHERE discrepancy = id;

    RETURN NULL;
END
$$;
