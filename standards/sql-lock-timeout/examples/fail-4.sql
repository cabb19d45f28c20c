SET lock_timeout = '90 min';
ALTER TABLE accounts ADD COLUMN note text;
