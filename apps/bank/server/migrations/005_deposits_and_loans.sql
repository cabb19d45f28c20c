-- Subledgers of deposits, loans and receivables.
-- Exact interest is stored as whole minor units, rounded down, plus atoms of 1/(26280 * 10^10) minor unit.

SET LOCAL lock_timeout = '5s';

-- Interest accrual of current accounts, updated in place once a day.
CREATE TABLE deposit_state (
    account text COLLATE "C" PRIMARY KEY,
    -- The first day not yet accrued.
    until date NOT NULL,
    -- Start of the current interest period.
    period date NOT NULL,
    -- Interest accrued in the period.
    exact_minor bigint NOT NULL,
    exact_atoms bigint NOT NULL CHECK (exact_atoms >= 0 AND exact_atoms < 262800000000000),
    -- Accumulated daily balances by tier, for products whose rate is fixed on the settlement day.
    balance_days numeric[],
    -- Totals since opening.
    settled_interest_minor bigint NOT NULL,
    settled_tax_minor bigint NOT NULL,
    booked_minor bigint NOT NULL,
    -- Overdraft interest: accrued in the period, then the totals since opening.
    overdraft_minor bigint NOT NULL,
    overdraft_atoms bigint NOT NULL CHECK (overdraft_atoms >= 0 AND overdraft_atoms < 262800000000000),
    settled_overdraft_minor bigint NOT NULL,
    booked_overdraft_minor bigint NOT NULL,
    -- Last customer activity or activation; null unless the account is active.
    last_activity_on date,
    CHECK (period <= until)
) WITH (fillfactor = 45);
CREATE TRIGGER deposit_state_no_delete BEFORE DELETE OR TRUNCATE ON deposit_state
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('close the account');

-- False for postings that do not count as customer activity for dormancy.
CREATE FUNCTION is_customer_activity(kind text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT kind NOT IN ('interest', 'interest_tax', 'shortfall', 'collection')
$$;

-- Accounts that were overdrawn at the last end of day.
CREATE TABLE overdrafts (
    account text COLLATE "C" PRIMARY KEY REFERENCES accounts ON DELETE RESTRICT,
    -- First day of the continuous overdraft.
    since date NOT NULL,
    -- Risk classification.
    class text COLLATE "C" NOT NULL,
    allowance_minor bigint NOT NULL CHECK (allowance_minor >= 0)
) WITH (fillfactor = 85);

-- The account that receives uncapitalized interest and the principal of a time deposit.
CREATE TABLE payees (
    account text COLLATE "C" PRIMARY KEY REFERENCES accounts ON DELETE RESTRICT,
    paid_to text COLLATE "C" NOT NULL REFERENCES accounts ON DELETE RESTRICT CHECK (paid_to <> account)
);
CREATE INDEX payees_by_payee ON payees (paid_to);

-- Contract versions of time deposits. Past versions are retained, because end-of-day postings derive from them.
CREATE TABLE time_deposits (
    account text COLLATE "C" NOT NULL REFERENCES accounts ON DELETE RESTRICT,
    since date NOT NULL,
    -- Null once fully paid out.
    contract jsonb,
    PRIMARY KEY (account, since)
);

-- A loan account has a negative balance.
CREATE TABLE loan_agreements (
    account text COLLATE "C" PRIMARY KEY REFERENCES accounts ON DELETE RESTRICT,
    -- For a credit line, the limit.
    principal_minor bigint NOT NULL CHECK (principal_minor > 0),
    -- Repayment method, rate, penalty terms and allocation order.
    agreement jsonb NOT NULL,
    drawn_on date NOT NULL,
    repaid_from text COLLATE "C" NOT NULL
);
CREATE INDEX loan_agreements_by_source ON loan_agreements (repaid_from);
CREATE TRIGGER loan_agreements_append_only BEFORE DELETE OR TRUNCATE ON loan_agreements
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('a loan agreement is immutable');

-- Updated in place once a day.
CREATE TABLE loan_state (
    account text COLLATE "C" PRIMARY KEY REFERENCES loan_agreements ON DELETE RESTRICT,
    -- The first day not yet processed.
    until date NOT NULL,
    penalty_minor bigint NOT NULL,
    penalty_atoms bigint NOT NULL CHECK (penalty_atoms >= 0 AND penalty_atoms < 262800000000000),
    penalty_paid_minor bigint NOT NULL,
    -- Totals booked since disbursement.
    booked_interest_minor bigint NOT NULL,
    booked_penalty_minor bigint NOT NULL,
    booked_provision_minor bigint NOT NULL,
    -- Risk classification.
    class text COLLATE "C" NOT NULL
) WITH (fillfactor = 45);

CREATE TABLE repayment_schedule (
    account text COLLATE "C" NOT NULL REFERENCES loan_agreements ON DELETE RESTRICT,
    instalment smallint NOT NULL CHECK (instalment > 0),
    -- Start of the interest period.
    from_day date NOT NULL,
    due date NOT NULL,
    days integer NOT NULL,
    -- Outstanding principal at the start of the period.
    opening_minor bigint NOT NULL,
    principal_minor bigint NOT NULL,
    interest_minor bigint NOT NULL,
    principal_paid_minor bigint NOT NULL DEFAULT 0,
    interest_paid_minor bigint NOT NULL DEFAULT 0,
    -- Penalty interest accrued during the grace period.
    grace_minor bigint NOT NULL DEFAULT 0,
    grace_atoms bigint NOT NULL DEFAULT 0,
    -- The payment date after business day adjustment; null if it is the due date.
    payable date,
    PRIMARY KEY (account, instalment),
    CHECK (principal_paid_minor BETWEEN 0 AND principal_minor AND interest_paid_minor BETWEEN 0 AND interest_minor)
) WITH (fillfactor = 80);

-- The drawn amount of a credit line and its interest since the last bill. Bills are rows of repayment_schedule.
CREATE TABLE credit_state (
    account text COLLATE "C" PRIMARY KEY REFERENCES loan_agreements ON DELETE RESTRICT,
    drawn_minor bigint NOT NULL CHECK (drawn_minor >= 0),
    period date NOT NULL,
    exact_minor bigint NOT NULL,
    exact_atoms bigint NOT NULL CHECK (exact_atoms >= 0 AND exact_atoms < 262800000000000)
) WITH (fillfactor = 45);

-- Fees and interest shortfalls that customers owe.
CREATE TABLE receivables (
    -- The originating posting.
    posting uuid PRIMARY KEY,
    account text COLLATE "C" NOT NULL REFERENCES accounts ON DELETE RESTRICT,
    since date NOT NULL,
    amount_minor bigint NOT NULL CHECK (amount_minor > 0),
    open_minor bigint NOT NULL CHECK (open_minor BETWEEN 0 AND amount_minor)
) WITH (fillfactor = 85);
CREATE INDEX receivables_by_account ON receivables (account);
CREATE INDEX receivables_open ON receivables (account, since, posting) WHERE open_minor > 0;
CREATE TRIGGER receivables_only_decrease BEFORE UPDATE ON receivables
    FOR EACH ROW WHEN (OLD.open_minor <= NEW.open_minor
        OR (OLD.posting, OLD.account, OLD.since, OLD.amount_minor) <> (NEW.posting, NEW.account, NEW.since, NEW.amount_minor))
    EXECUTE FUNCTION reject_change('only the open amount can change, and only downwards');
CREATE TRIGGER receivables_no_delete BEFORE DELETE OR TRUNCATE ON receivables
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('collect the receivable');
