ALTER TABLE orders ALTER COLUMN txn_amt TYPE float8;
