ALTER TABLE accounts ADD COLUMN note text;
UPDATE accounts SET note = '';
