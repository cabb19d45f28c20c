-- Records the debt of the loans that version 0.1 has written off. That version only posted the write-off and closed the account.

SET LOCAL lock_timeout = '5s';

UPDATE loan_state SET written_off_on = until, is_recoverable = true
WHERE written_off_on IS NULL AND account IN (SELECT account FROM accounts WHERE state = 'closed') AND EXISTS (
    SELECT FROM entries WHERE entries.account = loan_state.account AND booking_day = loan_state.until
        AND (SELECT kind FROM postings WHERE postings.posting = entries.posting) = 'write_off');
