-- Lets end-of-day processing correct the interest that version 0.1 accrued for notice deposits with overlapping lapsed notices.

SET LOCAL lock_timeout = '5s';

-- A deposit's accrual in the ledger is what version 0.1 computes, plus the sum of the deposit's rows. Version 0.1 writes no rows,
-- so this also holds during an upgrade and after a rollback.
CREATE TABLE forfeiture_differences (
    account text COLLATE "C" NOT NULL REFERENCES accounts ON DELETE CASCADE,
    day date NOT NULL,
    -- What the day's postings accrued beyond what version 0.1 would have accrued.
    amount_minor bigint NOT NULL,
    PRIMARY KEY (account, day)
);
