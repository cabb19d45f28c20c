-- The number of messages that other units have yet to receive.
SELECT count(*) FROM outbox.pending;
