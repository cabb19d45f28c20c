-- dujiang: no-transaction
-- Finds both inline entries of a posting by number, because their numbers are consecutive.
CREATE UNIQUE INDEX CONCURRENTLY IF NOT EXISTS postings_by_entry ON postings (first_entry);
