-- dujiang: no-transaction
-- Finds the inline entries on the postings' own accounts. The expression is the entry's number.
CREATE INDEX CONCURRENTLY IF NOT EXISTS postings_by_account
    ON postings (account, booking_day, (CASE WHEN credits_own_account(kind) THEN last_entry ELSE first_entry END))
    WHERE account_balance IS NOT NULL;
