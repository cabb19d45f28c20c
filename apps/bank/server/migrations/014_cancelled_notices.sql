-- Records the cancellations of withdrawal notices, for the auditor.
-- A row has only the last contract of its day. But the interest of a withdrawal depends on whether a notice was cancelled
-- before or after that withdrawal.

SET LOCAL lock_timeout = '5s';

-- The notices that were cancelled on the day `since`, as an array of {notice, principal_minor}. The principal at the time
-- orders a cancellation among the day's withdrawals. Null in rows that version 0.1 or an import wrote.
ALTER TABLE time_deposits ADD COLUMN cancelled_notices jsonb;
