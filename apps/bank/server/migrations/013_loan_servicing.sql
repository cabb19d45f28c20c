-- Written-off debt, waivers of charges, and accounts that end-of-day processing has set aside.
-- The new tables follow their account when a split deletes it.

SET LOCAL lock_timeout = '5s';

-- A written-off loan keeps the schedule and the penalty interest of that day, from which the server derives the debt.
ALTER TABLE loan_state
    ADD COLUMN penalty_waived_minor bigint NOT NULL DEFAULT 0,
    ADD COLUMN written_off_on date,
    ADD COLUMN recovered_principal_minor bigint NOT NULL DEFAULT 0,
    ADD COLUMN recovered_interest_minor bigint NOT NULL DEFAULT 0,
    ADD COLUMN recovered_penalty_minor bigint NOT NULL DEFAULT 0,
    -- Whether written-off debt remains. End-of-day processing then collects it, although the loan's account is closed.
    ADD COLUMN is_recoverable boolean NOT NULL DEFAULT false;

-- An instance of version 0.1 can still write a loan off during the upgrade. That version only posts the write-off and closes the account.
CREATE FUNCTION record_write_off_on_closure() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    UPDATE public.loan_state SET written_off_on = until, is_recoverable = true
    WHERE account = NEW.account AND written_off_on IS NULL AND EXISTS (
        SELECT FROM public.entries WHERE entries.account = NEW.account AND booking_day = loan_state.until
            AND (SELECT kind FROM public.postings WHERE postings.posting = entries.posting) = 'write_off');
    RETURN NULL;
END
$$;
CREATE TRIGGER accounts_record_write_off AFTER UPDATE OF state ON accounts
    FOR EACH ROW WHEN (NEW.state = 'closed' AND NEW.limit_minor < 0)
    EXECUTE FUNCTION record_write_off_on_closure();

-- The business journal has the officers and the reason of each waiver.
CREATE TABLE waivers (
    account text COLLATE "C" NOT NULL REFERENCES accounts ON DELETE CASCADE,
    charge text COLLATE "C" NOT NULL CHECK (charge IN ('penalty', 'fees', 'overdraft_interest')),
    day date NOT NULL,
    -- The day's total. It is reduced when a back-valued credit cancels penalty interest that was waived.
    amount_minor bigint NOT NULL,
    PRIMARY KEY (account, charge, day)
);

-- One row for each period in which a step of end-of-day processing skips an account. The auditor reads past periods too.
CREATE TABLE set_aside_accounts (
    account text COLLATE "C" NOT NULL REFERENCES accounts ON DELETE CASCADE,
    step text COLLATE "C" NOT NULL,
    -- The day whose processing failed.
    since date NOT NULL,
    -- The first day that the account has not caught up with.
    next_day date NOT NULL,
    -- The cause of the last failure.
    error text NOT NULL,
    -- The open day of the last failed retry; null if a retry is due.
    retried_on date,
    -- The open day on which the account caught up; null while it is set aside.
    caught_up_on date,
    PRIMARY KEY (account, step, since)
);
CREATE UNIQUE INDEX set_aside_accounts_open ON set_aside_accounts (account, step) WHERE caught_up_on IS NULL;

CREATE VIEW skipped_accounts AS
SELECT account, step, since, next_day, error, retried_on FROM set_aside_accounts WHERE caught_up_on IS NULL;
