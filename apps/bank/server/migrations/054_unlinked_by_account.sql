-- dujiang: no-transaction
-- Replaces postings_by_account, and leaves out the linked payments.
CREATE INDEX CONCURRENTLY IF NOT EXISTS unlinked_by_account
    ON postings (account, booking_day, (CASE WHEN credits_own_account(kind) THEN last_entry ELSE first_entry END))
    WHERE account_balance IS NOT NULL AND account_link IS NULL;
