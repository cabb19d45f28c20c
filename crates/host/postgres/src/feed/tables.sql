-- The storage of change feeds. No application can create a schema whose name starts with pg_, and dumps omit such a schema.
SET LOCAL allow_system_table_mods = on;
CREATE SCHEMA pg_dujiang_feed;
SET LOCAL search_path = pg_dujiang_feed, pg_temp;

-- A consumer sees a position as an LSN. A position is at least the time of its assignment in microseconds, so a database that
-- has lost commits does not assign their positions again. Always: removed <= removable <= confirmed <= head.
CREATE TABLE feeds (
    id bigint PRIMARY KEY,
    role text NOT NULL UNIQUE,
    tables text[] NOT NULL,
    -- The unit's epoch when the feed started. It is null until all tables have their triggers.
    epoch bigint,
    stop_reason text,
    head bigint,
    confirmed bigint,
    -- What was confirmed at `removable_since`.
    removable bigint,
    removable_since timestamptz,
    removed bigint,
    total_bytes bigint NOT NULL DEFAULT 0
);

-- The ID of the last transaction that has started a feed. It is a sequence, so that older snapshots see the value too.
CREATE SEQUENCE last_start;

-- The columns that a table had when a change was captured. Types are stored by name, because an upgrade changes their OIDs.
CREATE TABLE layouts (id bigint PRIMARY KEY, layout jsonb NOT NULL);

CREATE SEQUENCE change_numbers;
CREATE TABLE changes (
    feed bigint,
    transaction bigint,
    number bigint,
    layout bigint NOT NULL,
    -- The type of the pgoutput message: I, U, D or T.
    operation "char" NOT NULL,
    -- Rows in PostgreSQL's text format, such as (17,"green tea"), or empty.
    old_row text NOT NULL,
    new_row text NOT NULL,
    PRIMARY KEY (feed, transaction, number)
);

-- The transactions that have no position yet.
CREATE TABLE pending (feed bigint, transaction bigint, PRIMARY KEY (feed, transaction)) WITH (vacuum_truncate = off);

-- A transaction with N changes has N + 3 positions: its BEGIN, its changes, and the start and the end of its COMMIT.
CREATE TABLE transactions (
    feed bigint,
    end_position bigint,
    begin_position bigint NOT NULL,
    transaction bigint NOT NULL,
    -- The feed's `total_bytes` before this transaction.
    bytes_before bigint NOT NULL,
    ordered_at timestamptz NOT NULL,
    PRIMARY KEY (feed, end_position)
);

-- An upgrade's subscription writes as this role. It gets no TRIGGER privilege, because a superuser writes the tables too.
GRANT USAGE ON SCHEMA pg_dujiang_feed TO dujiang_maintenance, dujiang_feed;
GRANT SELECT, INSERT, UPDATE, DELETE ON feeds, layouts, changes, pending, transactions TO dujiang_maintenance;
GRANT SELECT ON change_numbers TO dujiang_maintenance;

-- An upgraded database reuses the transaction IDs of its predecessor, so each database adds its own random offset.
DO $$ BEGIN
    EXECUTE format('CREATE FUNCTION transaction_offset() RETURNS bigint IMMUTABLE RETURN %s', (random() * 2 ^ 30)::bigint << 32);
END $$;
