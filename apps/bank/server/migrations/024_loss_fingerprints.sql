-- Adds the columns with which a loss report tells the retry of a lost request from another request with the same
-- idempotency key. Most postings have no stored response, so the bank identifies their requests by content and text.

SET LOCAL lock_timeout = '500ms';

INSERT INTO dujiang_loss_columns (relation, column_name)
VALUES ('dujiang_idempotency', 'request_hash'), ('postings', 'text'), ('holds', 'text');
