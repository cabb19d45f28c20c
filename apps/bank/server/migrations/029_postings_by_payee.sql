-- dujiang: no-transaction
-- Finds the inline entries that credit the payees of transfers within the unit.
CREATE INDEX CONCURRENTLY IF NOT EXISTS postings_by_payee ON postings (to_account, booking_day, last_entry)
    WHERE payee_balance IS NOT NULL;
