-- Lets a payment name the previous payment of each of its accounts. functions/chains.sql describes the format.

SET LOCAL lock_timeout = '500ms';

-- The server links the payments whose first entry has a higher number. Null until `dujiang-bank convert` sets it.
ALTER TABLE ledger_format ADD linked_after bigint;

-- The payments at which a reader can enter an account's chain, besides the newest payment.
CREATE TABLE chain_anchors (
    account text COLLATE "C" NOT NULL,
    booking_day date NOT NULL,
    payment bigint NOT NULL,
    PRIMARY KEY (account, booking_day, payment)
);

-- Both columns hold the `first_entry` of another posting, or 0. They are null unless the payment is linked.
ALTER TABLE postings ADD account_link bigint, ADD payee_link bigint;
ALTER TABLE postings ALTER account_link SET STATISTICS 10, ALTER payee_link SET STATISTICS 10;
