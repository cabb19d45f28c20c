-- dujiang: contract
ALTER TABLE notes DROP CONSTRAINT notes_pkey;
