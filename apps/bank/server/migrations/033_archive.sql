-- The catalog of the archive, and what the database remembers of deleted postings. See functions/archive.sql.

SET LOCAL lock_timeout = '500ms';

-- When the archive had last deleted postings, at the time of the split.
ALTER TABLE splits ADD last_deletion_at timestamptz;

-- One row for each month whose archiving has begun.
CREATE TABLE archive_months (
    last_day date PRIMARY KEY,
    state text COLLATE "C" NOT NULL DEFAULT 'sorting'
        CHECK (state IN ('sorting', 'writing', 'written', 'deleting', 'archived')),
    -- When the last day was closed. No posting of the month is newer.
    closed_at timestamptz NOT NULL,
    -- The keys of the month's files are derived from this secret, so a repeated attempt writes the same file.
    secret uuid NOT NULL DEFAULT gen_random_uuid(),
    -- The entry number up to which archive_queue is filled, and the month's highest entry number.
    sorted_through bigint NOT NULL,
    last_entry bigint NOT NULL,
    -- Postings are deleted once every file of the month has passed a check after this time.
    delete_after timestamptz,
    -- The number of the last file whose postings are deleted.
    deleted_through integer NOT NULL DEFAULT 0,
    postings bigint NOT NULL DEFAULT 0,
    deleted_postings bigint NOT NULL DEFAULT 0,
    last_deletion_at timestamptz,
    -- Why the last step has failed.
    error text
);

-- The control totals of a month, from the ledger. The totals of the month's files must add up to them.
CREATE TABLE archive_totals (
    month date NOT NULL REFERENCES archive_months ON DELETE CASCADE,
    currency text COLLATE "C" NOT NULL,
    entries numeric NOT NULL,
    debits_minor numeric NOT NULL,
    credits_minor numeric NOT NULL,
    PRIMARY KEY (month, currency)
);

-- The files of a month hold consecutive ranges of its entries, in the order (account, booking_day, entry).
CREATE TABLE archive_files (
    month date NOT NULL REFERENCES archive_months ON DELETE CASCADE,
    number integer NOT NULL,
    -- The SHA-256 of the encrypted file, which is also its name in the repositories.
    sha256 text COLLATE "C" NOT NULL,
    -- The file's encryption key. The database and its backups have the only copies.
    key bytea NOT NULL,
    bytes bigint NOT NULL,
    -- The entries, debits and credits, by currency.
    totals jsonb NOT NULL,
    -- The first row and the last row.
    first_account text COLLATE "C" NOT NULL,
    first_day date NOT NULL,
    last_account text COLLATE "C" NOT NULL,
    last_day date NOT NULL,
    last_entry bigint NOT NULL,
    last_balance_minor bigint,
    -- Bounds of all rows, with which a search skips the file.
    min_entry bigint NOT NULL,
    max_entry bigint NOT NULL,
    min_created_at timestamptz NOT NULL,
    -- When all copies were last read, and why that check has failed.
    checked_at timestamptz NOT NULL DEFAULT now(),
    error text,
    PRIMARY KEY (month, number)
);
CREATE INDEX archive_files_by_account ON archive_files (month, last_account, last_day, last_entry);
CREATE INDEX archive_files_by_check ON archive_files (month, checked_at);
CREATE INDEX archive_files_failed ON archive_files (checked_at) WHERE error IS NOT NULL;
CREATE TRIGGER archive_files_append_only BEFORE UPDATE OF sha256, key, totals OR DELETE OR TRUNCATE ON archive_files
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('an archive file cannot be read without its row');

-- Sorts the month that is being archived. The table is empty at all other times.
CREATE TABLE archive_queue (
    entry bigint NOT NULL,
    contra_entry bigint,
    booking_day date NOT NULL,
    account text COLLATE "C" NOT NULL,
    PRIMARY KEY (account, booking_day, entry)
);

-- A summary of each account's deleted entries. An account without a row has all of its entries in the database.
CREATE TABLE archived_balances (
    account text COLLATE "C" PRIMARY KEY,
    -- The sum of the deleted entries. Adding the remaining entries gives the account's balance.
    amount_minor bigint NOT NULL,
    -- The number of deleted postings that were ordered for the account.
    postings bigint NOT NULL,
    last_entry bigint NOT NULL,
    first_day date NOT NULL,
    last_day date NOT NULL,
    last_activity_on date
) WITH (fillfactor = 85);

-- The sums of the fingerprints of deleted transfers between units, which transit_sums() continues.
CREATE TABLE archived_transit (
    bucket integer PRIMARY KEY,
    total numeric NOT NULL
) WITH (fillfactor = 50);

-- A row of a file. apps/bank/archive/src/entry.rs describes the fields.
CREATE TYPE archived_entry AS (
    account text COLLATE "C",
    booking_day date,
    entry bigint,
    amount_minor bigint,
    currency text COLLATE "C",
    balance_minor bigint,
    live_balance_minor bigint,
    value_day date,
    gl text COLLATE "C",
    default_gl text COLLATE "C",
    contra_account text COLLATE "C",
    contra_offset bigint,
    contra_gl text COLLATE "C",
    contra_default_gl text COLLATE "C",
    posting uuid,
    kind text COLLATE "C",
    created_at timestamptz,
    ordering_account text COLLATE "C",
    to_account text COLLATE "C",
    posting_amount_minor bigint,
    text text COLLATE "C",
    idempotency_key text COLLATE "C",
    peer_posting uuid,
    reverses uuid,
    details text COLLATE "C",
    interbank text COLLATE "C",
    is_inherited boolean
);
