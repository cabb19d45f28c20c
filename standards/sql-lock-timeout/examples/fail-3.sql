CREATE TABLE notes (account bigint REFERENCES accounts);
