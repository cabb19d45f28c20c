CREATE INDEX CONCURRENTLY by_owner ON accounts (owner);
