-- End of day and scheduled payments.

-- The last execution date that is due: today, or the open business day after the cut-off.
CREATE OR REPLACE FUNCTION due_through()
RETURNS date
LANGUAGE sql STABLE AS $$
    SELECT greatest(day, (now() AT TIME ZONE 'Asia/Shanghai')::date) FROM business_day
$$;

-- Whether a posting of this kind keeps its account from becoming dormant. What the bank posts by itself does not.
CREATE OR REPLACE FUNCTION is_customer_activity(kind text)
RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$
    SELECT kind NOT IN ('interest', 'interest_tax', 'shortfall', 'collection')
$$;

-- The accounts that a step of end of day has set aside, and that have not caught up yet.
CREATE OR REPLACE VIEW skipped_accounts AS
SELECT account, step, since, next_day, error, retried_on
FROM set_aside_accounts
WHERE caught_up_on IS NULL;
