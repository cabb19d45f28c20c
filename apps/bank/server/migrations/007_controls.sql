-- Members, officers, maker-checker orders and the business journal.
-- Members, officers and limits are replicated to every unit; `revision` prevents a late message from undoing a newer one.

CREATE TABLE members (
    member text COLLATE "C" PRIMARY KEY,
    name text NOT NULL,
    revision integer NOT NULL CHECK (revision > 0)
);
CREATE TRIGGER members_no_delete BEFORE DELETE OR TRUNCATE ON members
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('the ledger references its members');

-- The settlement centre and the initial members, which can be renamed.
INSERT INTO members (member, name, revision) VALUES
    ('0000', 'Provincial union', 1),
    ('0001', 'First credit union', 1),
    ('0002', 'Second credit union', 1),
    ('0003', 'Third credit union', 1),
    ('0004', 'Fourth credit union', 1),
    ('0005', 'Fifth credit union', 1),
    ('0006', 'Sixth credit union', 1),
    ('0007', 'Seventh credit union', 1),
    ('0008', 'Eighth credit union', 1);

CREATE TABLE officers (
    member text COLLATE "C" NOT NULL,
    -- The subject of the officer's access tokens.
    officer text COLLATE "C" NOT NULL,
    name text NOT NULL,
    role text COLLATE "C" NOT NULL CHECK (role IN ('teller', 'senior_teller', 'branch_manager', 'head_office')),
    branch text COLLATE "C" NOT NULL,
    active boolean NOT NULL,
    revision integer NOT NULL CHECK (revision > 0),
    PRIMARY KEY (member, officer)
);
CREATE TRIGGER officers_no_delete BEFORE DELETE OR TRUNCATE ON officers
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('deactivate the officer');

-- Authorization limits of a member's officers.
CREATE TABLE officer_limits (
    member text COLLATE "C" PRIMARY KEY,
    rules jsonb NOT NULL,
    revision integer NOT NULL CHECK (revision > 0)
);

-- Every task submitted by an officer, with or without a checker.
CREATE TABLE officer_orders (
    id uuid PRIMARY KEY,
    member text COLLATE "C" NOT NULL,
    maker text COLLATE "C" NOT NULL,
    -- The maker's key, under which the task is executed.
    idempotency_key text COLLATE "C" NOT NULL,
    task jsonb NOT NULL,
    -- The limit category, if the task has an amount.
    business text COLLATE "C",
    amount_minor bigint CHECK (amount_minor > 0),
    currency text COLLATE "C",
    -- The business day of submission, for daily limits.
    day date NOT NULL,
    state text COLLATE "C" NOT NULL CHECK (state IN ('pending', 'done', 'rejected')),
    -- The lowest role that may approve; null if no approval was needed.
    required_role text COLLATE "C",
    checker text COLLATE "C",
    expires_at timestamptz,
    -- The response body, once executed.
    response jsonb,
    created_at timestamptz NOT NULL DEFAULT now(),
    CHECK ((business IS NULL) = (amount_minor IS NULL) AND (business IS NULL) = (currency IS NULL)),
    CHECK ((required_role IS NULL) = (expires_at IS NULL)),
    CHECK ((checker IS NOT NULL) = (required_role IS NOT NULL AND state <> 'pending')),
    CHECK (state <> 'pending' OR required_role IS NOT NULL)
);
CREATE INDEX officer_orders_of_day ON officer_orders (member, maker, day);
CREATE INDEX officer_orders_pending ON officer_orders (id) WHERE state = 'pending';
CREATE TRIGGER officer_orders_review_once BEFORE UPDATE ON officer_orders
    FOR EACH ROW WHEN (OLD.state <> 'pending') EXECUTE FUNCTION reject_change('the order is no longer pending');
CREATE TRIGGER officer_orders_no_delete BEFORE DELETE OR TRUNCATE ON officer_orders
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('reject the order');

-- Part of every digest, so that a record is valid only in its own unit's journal.
CREATE TABLE journal_id (
    only_row boolean PRIMARY KEY DEFAULT true CHECK (only_row),
    id text NOT NULL DEFAULT gen_random_uuid()::text,
    -- Shared by the units that were split from one.
    family text NOT NULL DEFAULT gen_random_uuid()::text
);
INSERT INTO journal_id DEFAULT VALUES;
CREATE TRIGGER journal_id_append_only BEFORE UPDATE OR DELETE OR TRUNCATE ON journal_id
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('the journal ID is immutable');

-- A hash chain of business actions.
CREATE TABLE journal (
    number bigint PRIMARY KEY CHECK (number > 0),
    -- Digest of the preceding record.
    previous bytea NOT NULL CHECK (octet_length(previous) = 32),
    actor text NOT NULL,
    role text NOT NULL,
    at timestamptz NOT NULL,
    action text NOT NULL,
    kind text NOT NULL,
    object text NOT NULL,
    before text,
    after text,
    approved_by text,
    approved_role text,
    approved_at timestamptz,
    digest bytea NOT NULL CHECK (octet_length(digest) = 32),
    event bigint DEFAULT nextval('entry_number'),
    CHECK ((approved_by IS NULL) = (approved_role IS NULL) AND (approved_by IS NULL) = (approved_at IS NULL))
);
CREATE INDEX journal_by_object ON journal (kind, object, number);
CREATE UNIQUE INDEX journal_by_event ON journal (event) WHERE event IS NOT NULL;
CREATE TRIGGER journal_append_only BEFORE UPDATE OR DELETE OR TRUNCATE ON journal
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('the journal is append-only');
