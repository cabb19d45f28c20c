-- Records the tax rates of a current account's open interest period, so that a change of rate divides the tax.

SET LOCAL lock_timeout = '500ms';

-- `withholding` is null while no day of the period is taxed. Earlier versions write neither column, so `withholding` is
-- valid only if `taxed_until` equals `until`.
ALTER TABLE deposit_state ADD COLUMN withholding jsonb, ADD COLUMN taxed_until date;
