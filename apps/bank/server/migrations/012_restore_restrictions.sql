-- A restore must not bring back authority that was withdrawn: the withdrawal may answer the very incident that is being undone.
--
-- It may also be the damage, so an irreversible state is carried over as one that officers can lift.

-- From the replaced database: the restrictions in force, whenever they were imposed, and the holds that were released.
CREATE FUNCTION export_restrictions(since timestamptz) RETURNS TABLE (kind text, key text, body jsonb) LANGUAGE sql STABLE AS $$
    SELECT 'block', account, to_jsonb(account_blocks) FROM account_blocks, business_day
    WHERE lifted_at IS NULL AND coalesce(until_day >= day, true)
        AND NOT EXISTS (SELECT FROM discrepancies WHERE account = account_blocks.account AND block = account_blocks.block)
    UNION ALL
    SELECT 'relation_end', customer, jsonb_build_object('relation', relation, 'until_day', until_day, 'has_ended', until_day < day OR holder_customer IS NULL)
    FROM relations, business_day WHERE until_day IS NOT NULL
    UNION ALL
    SELECT 'customer_state', customer, to_jsonb(state) FROM customers WHERE state IN ('suspended', 'ended', 'closed')
    UNION ALL
    SELECT 'kyc_expiration', customer, to_jsonb(kyc_expirations) FROM kyc_expirations WHERE suspended
    UNION ALL
    SELECT 'incapacity', customer, NULL FROM customers WHERE incapable
    UNION ALL
    SELECT 'account_state', account, to_jsonb(state) FROM accounts WHERE state IN ('dormant', 'closing', 'closed')
    UNION ALL
    SELECT 'hold_release', hold::text, NULL FROM holds WHERE state = 'released' AND ended_at >= $1
$$;

-- Blocks debits in the bank's name, and returns the block's number. Without an amount, it covers the whole balance.
CREATE FUNCTION block_debits(of_account text, cause text, minor bigint) RETURNS integer LANGUAGE sql AS $$
    INSERT INTO account_blocks (account, block, scope, reason, note, amount_minor, from_day)
    SELECT of_account, next_number(max(block)), 'debits', 'bank', cause, minor, booking_day() FROM account_blocks WHERE account = of_account
    RETURNING block
$$;

CREATE FUNCTION keep_restrictions(operation text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    -- The business day has gone back too, and dates that were past may be ahead again.
    today CONSTANT date := booking_day();
BEGIN
    INSERT INTO account_blocks SELECT placed.* FROM restore_facts,
        jsonb_populate_record(NULL::account_blocks, body || jsonb_build_object('from_day', least((body ->> 'from_day')::date, today))) AS placed
    WHERE kind = 'block' AND EXISTS (SELECT FROM accounts WHERE account = key)
    ON CONFLICT DO NOTHING;

    -- A relation without `holder_customer` grants no access.
    UPDATE relations SET until_day = least(until_day, (body ->> 'until_day')::date),
        holder_customer = CASE WHEN NOT (body ->> 'has_ended')::boolean THEN holder_customer END
    FROM restore_facts AS fact
    WHERE fact.kind = 'relation_end' AND customer = key AND relation = (body ->> 'relation')::integer AND coalesce(until_day >= today, true);

    UPDATE customers SET incapable = true FROM restore_facts AS fact WHERE fact.kind = 'incapacity' AND customer = key AND NOT incapable;
    UPDATE customers SET state = 'suspended' FROM restore_facts AS fact
    WHERE fact.kind = 'customer_state' AND customer = key AND state IN ('pending', 'active');

    -- A new document lifts a suspension only if that was automatic.
    UPDATE kyc_expirations SET suspended = EXISTS (SELECT FROM restore_facts WHERE kind = 'kyc_expiration' AND key = customer)
    WHERE customer IN (SELECT key FROM restore_facts WHERE kind = 'customer_state');

    PERFORM block_debits(account, min(cause) || ' before ' || operation, NULL) FROM (
        SELECT account, 'the account was ' || (body #>> '{}') AS cause FROM restore_facts JOIN accounts ON account = key WHERE kind = 'account_state'
        UNION ALL
        -- Draws are paid into this account.
        SELECT repaid_from, 'the credit line ' || account || ' was closed'
        FROM restore_facts JOIN credit_state ON account = key JOIN loan_agreements USING (account) JOIN accounts USING (account)
        WHERE kind = 'account_state' AND state = 'active'
        UNION ALL
        -- A customer whose KYC record was discarded has no state.
        SELECT account, 'the customer was ' || (body #>> '{}')
        FROM restore_facts AS fact JOIN customers ON customer = key JOIN accounts USING (customer)
        WHERE fact.kind = 'customer_state' AND customers.state IS NULL
    ) AS withdrawn JOIN accounts USING (account)
    WHERE state = 'active' AND default_gl(account) IS NOT NULL GROUP BY account;

    UPDATE holds SET state = 'released' WHERE state = 'open' AND hold::text IN (SELECT key FROM restore_facts WHERE kind = 'hold_release');

    -- A pending order may have been rejected since, or executed. One whose posting was replayed must not be entered again.
    INSERT INTO officer_orders SELECT done.* FROM restore_facts, jsonb_populate_record(NULL::officer_orders, body) AS done
    WHERE kind = 'order' AND EXISTS (SELECT FROM postings WHERE key_digest(idempotency_key) = key_digest(done.idempotency_key))
    ON CONFLICT (id) DO UPDATE SET state = excluded.state, checker = excluded.checker, response = excluded.response
    WHERE officer_orders.state = 'pending';
    UPDATE officer_orders SET state = 'done', checker = operation, response = jsonb_build_object('posting', posting)
    FROM postings WHERE officer_orders.state = 'pending' AND key_digest(postings.idempotency_key) = key_digest(officer_orders.idempotency_key);
    UPDATE officer_orders SET expires_at = created_at WHERE state = 'pending' AND expires_at > now();
END
$$;
