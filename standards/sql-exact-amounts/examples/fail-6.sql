CREATE TABLE accounts (acct_bal float8);
