UPDATE accounts SET note = '' WHERE note IS NULL;
