-- dujiang: no-transaction
CREATE INDEX CONCURRENTLY IF NOT EXISTS by_owner ON accounts (owner);
ANALYZE accounts;
