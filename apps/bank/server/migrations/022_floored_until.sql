-- Marks the current accounts whose interest version 0.1 has accrued, so that end of day recomputes each of them once.

SET LOCAL lock_timeout = '500ms';

-- Later versions set this column to `until` with every accrual. Version 0.1 advances only `until`, so the two columns
-- differ if version 0.1 was the last to accrue the account, also after a rollback.
ALTER TABLE deposit_state ADD COLUMN floored_until date;
