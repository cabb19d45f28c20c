-- dujiang: contract
ALTER TABLE accounts DROP COLUMN note;
