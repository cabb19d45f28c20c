-- Lets the event feed announce a restore, so that consumers drop what the restore has discarded.

SET LOCAL lock_timeout = '500ms';

-- `event` is the number of the restore's event. The restore has changed no event up to `events_kept_through`.
ALTER TABLE restores ADD COLUMN event bigint, ADD COLUMN events_kept_through bigint;
