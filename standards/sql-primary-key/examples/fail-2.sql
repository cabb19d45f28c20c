CREATE TABLE notes (id bigint PRIMARY KEY);
ALTER TABLE notes DROP CONSTRAINT notes_pkey;
