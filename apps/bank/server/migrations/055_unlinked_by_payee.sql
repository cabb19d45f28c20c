-- dujiang: no-transaction
-- Replaces postings_by_payee, and leaves out the linked payments.
CREATE INDEX CONCURRENTLY IF NOT EXISTS unlinked_by_payee ON postings (to_account, booking_day, last_entry)
    WHERE payee_balance IS NOT NULL AND payee_link IS NULL;
