-- Lets an account name its newest linked payment.

SET LOCAL lock_timeout = '500ms';

-- The server remembers the holder's name until the account's row changes.
CREATE TRIGGER customers_apply_name AFTER UPDATE OF name ON customers
    FOR EACH ROW WHEN (OLD.name IS DISTINCT FROM NEW.name) EXECUTE FUNCTION apply_customer_state();

ALTER TABLE accounts ADD last_payment bigint, ADD last_payment_on date;
ALTER TABLE accounts ALTER last_payment SET STATISTICS 0, ALTER last_payment_on SET STATISTICS 0;
