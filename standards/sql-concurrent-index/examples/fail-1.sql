CREATE INDEX by_owner ON accounts (owner);
