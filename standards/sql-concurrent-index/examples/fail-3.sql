ALTER TABLE accounts ADD UNIQUE (number);
