-- The number of messages that other units have yet to receive.
SELECT count(*) FROM dujiang_outbox WHERE state = 'pending';
