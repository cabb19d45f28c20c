CREATE TABLE accounts (zhye float8);
