-- Lets an account name its newest linked payment, and makes a new ledger link its payments.

SET LOCAL lock_timeout = '500ms';

-- A new database gets all migrations in one transaction. An earlier release may still serve any other database.
UPDATE ledger_format SET linked_after = 0 WHERE NOT EXISTS (SELECT FROM dujiang_migrations WHERE applied_at <> now());

-- The server remembers the holder's name until the account's row changes.
CREATE TRIGGER customers_apply_name AFTER UPDATE OF name ON customers
    FOR EACH ROW WHEN (OLD.name IS DISTINCT FROM NEW.name) EXECUTE FUNCTION apply_customer_state();

ALTER TABLE accounts ADD last_payment bigint, ADD last_payment_on date;
ALTER TABLE accounts ALTER last_payment SET STATISTICS 0, ALTER last_payment_on SET STATISTICS 0;
