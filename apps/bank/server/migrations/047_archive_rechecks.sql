-- Records that a copy of an archive file was lost, because the repository may have lost the other files too.

SET LOCAL lock_timeout = '500ms';

-- Each of the month's files that was last checked before this time may have only one copy, and is checked now.
ALTER TABLE archive_months ADD COLUMN copy_lost_at timestamptz;
