-- The key_digest() of the idempotency key of each posting that the archive has deleted, so that a late retry is not
-- booked again. A row does not name its account, so both units of a split keep all rows.
CREATE TABLE archived_keys (digest bytea PRIMARY KEY);
