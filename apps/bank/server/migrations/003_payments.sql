-- Holds, blocks, usage limits, recalls, suspense items, interbank payments and currency exchanges.

SET LOCAL lock_timeout = '5s';

-- Authorization holds.
CREATE TABLE holds (
    hold uuid PRIMARY KEY,
    account text COLLATE "C" NOT NULL,
    amount_minor bigint NOT NULL CHECK (amount_minor > 0),
    currency text COLLATE "C" NOT NULL,
    text text NOT NULL,
    idempotency_key text COLLATE "C" NOT NULL UNIQUE,
    expires_at timestamptz NOT NULL,
    state text COLLATE "C" NOT NULL DEFAULT 'open' CHECK (state IN ('open', 'captured', 'released', 'expired')),
    -- The capture posting.
    capture uuid,
    created_at timestamptz NOT NULL DEFAULT now(),
    placing_event bigint DEFAULT nextval('entry_number'),
    ending_event bigint,
    ended_at timestamptz,
    CHECK ((state = 'captured') = (capture IS NOT NULL))
) WITH (fillfactor = 85);
CREATE UNIQUE INDEX holds_by_capture ON holds (capture) WHERE capture IS NOT NULL;
CREATE INDEX holds_open ON holds (account, hold) WHERE state = 'open';
-- Also the open holds. With the same predicate, a plan that is cached while both indexes are empty can scan the wrong one.
CREATE INDEX holds_to_expire ON holds (expires_at) WHERE ended_at IS NULL;
CREATE UNIQUE INDEX holds_by_placing ON holds (placing_event) WHERE placing_event IS NOT NULL;
CREATE UNIQUE INDEX holds_by_ending ON holds (ending_event) WHERE ending_event IS NOT NULL;
CREATE TRIGGER holds_no_delete BEFORE DELETE OR TRUNCATE ON holds
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('release the hold');

-- Maintains accounts.held_minor and allows only one transition, from open.
CREATE FUNCTION apply_hold() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    delta bigint := NEW.amount_minor;
BEGIN
    IF TG_OP = 'UPDATE' THEN
        IF OLD.state <> 'open' OR NEW.state = 'open'
            OR (OLD.hold, OLD.account, OLD.amount_minor, OLD.currency)
                <> (NEW.hold, NEW.account, NEW.amount_minor, NEW.currency) THEN
            RAISE EXCEPTION 'an open hold can only be ended'
                USING ERRCODE = 'integrity_constraint_violation';
        END IF;
        delta := -OLD.amount_minor;
    ELSIF NEW.state <> 'open' THEN
        RAISE EXCEPTION 'a new hold must be open' USING ERRCODE = 'integrity_constraint_violation';
    END IF;
    UPDATE accounts SET held_minor = held_minor + delta WHERE account = NEW.account AND currency = NEW.currency;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'a hold requires an account in its currency' USING ERRCODE = 'integrity_constraint_violation';
    END IF;
    RETURN NULL;
END
$$;
CREATE TRIGGER holds_apply AFTER INSERT OR UPDATE ON holds FOR EACH ROW EXECUTE FUNCTION apply_hold();

-- Assigns the event number of a hold's end.
CREATE FUNCTION stamp_hold_end() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.ending_event := nextval('entry_number');
    NEW.ended_at := clock_timestamp();
    RETURN NEW;
END
$$;
CREATE TRIGGER holds_stamp_end BEFORE UPDATE ON holds
    FOR EACH ROW WHEN (OLD.state = 'open' AND NEW.state <> 'open') EXECUTE FUNCTION stamp_hold_end();

CREATE TABLE account_blocks (
    account text COLLATE "C" NOT NULL REFERENCES accounts ON DELETE RESTRICT,
    block integer NOT NULL CHECK (block > 0),
    scope text COLLATE "C" NOT NULL CHECK (scope IN ('debits', 'credits', 'all')),
    -- The originator, who alone may lift the block.
    reason text COLLATE "C" NOT NULL CHECK (reason IN ('authority', 'bank', 'customer')),
    note text NOT NULL,
    -- The blocked amount; null for the whole balance.
    amount_minor bigint CHECK (amount_minor > 0),
    from_day date NOT NULL,
    until_day date CHECK (until_day >= from_day),
    -- The officer, if any.
    placed_by text COLLATE "C",
    placed_at timestamptz NOT NULL DEFAULT now(),
    lifted_by text COLLATE "C",
    lifted_at timestamptz,
    PRIMARY KEY (account, block),
    CHECK (amount_minor IS NULL OR scope = 'debits')
);
CREATE TRIGGER account_blocks_lift_once BEFORE UPDATE ON account_blocks
    FOR EACH ROW WHEN (OLD.lifted_at IS NOT NULL) EXECUTE FUNCTION reject_change('the block is already lifted');
CREATE TRIGGER account_blocks_no_delete BEFORE DELETE OR TRUNCATE ON account_blocks
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('lift the block');

-- Maintains bit 4 of accounts.blocks, so that a payment knows from the locked row whether to load restrictions.
CREATE FUNCTION restrict_accounts(affected text[]) RETURNS void LANGUAGE sql AS $$
    UPDATE accounts SET blocks = (blocks & 3::smallint) | (CASE
        WHEN customers.state IN ('suspended', 'ended', 'closed') THEN 4
        WHEN EXISTS (SELECT FROM account_blocks WHERE account_blocks.account = accounts.account AND lifted_at IS NULL) THEN 4
        ELSE 0 END)::smallint
    FROM customers WHERE accounts.account = ANY(affected) AND customers.customer = accounts.customer
$$;

CREATE FUNCTION apply_block() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM restrict_accounts(ARRAY[NEW.account]);
    RETURN NULL;
END
$$;
CREATE TRIGGER account_blocks_apply AFTER INSERT OR UPDATE ON account_blocks FOR EACH ROW EXECUTE FUNCTION apply_block();

CREATE FUNCTION apply_customer_state() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM restrict_accounts(ARRAY(SELECT account FROM accounts WHERE customer = NEW.customer));
    RETURN NULL;
END
$$;
CREATE TRIGGER customers_apply_state AFTER UPDATE OF state ON customers
    FOR EACH ROW WHEN (OLD.state IS DISTINCT FROM NEW.state) EXECUTE FUNCTION apply_customer_state();

-- Usage of accounts with limits or fees: the debits on `day`, and transaction counts in its month.
CREATE TABLE account_usage (
    account text COLLATE "C" PRIMARY KEY,
    day date NOT NULL,
    out_minor bigint NOT NULL,
    deposits integer NOT NULL,
    transfers integer NOT NULL,
    payments integer NOT NULL DEFAULT 0,
    withdrawals integer NOT NULL DEFAULT 0
) WITH (fillfactor = 50);

-- Requests to reverse a transfer to another unit.
CREATE TABLE recalls (
    -- ID of the message and of the refund posting.
    recall uuid PRIMARY KEY,
    -- The transfer_out.
    posting uuid NOT NULL,
    idempotency_key text COLLATE "C" NOT NULL,
    state text COLLATE "C" NOT NULL DEFAULT 'pending' CHECK (state IN ('pending', 'done', 'rejected')),
    -- Error code of the rejection.
    reason text,
    created_at timestamptz NOT NULL DEFAULT now(),
    CHECK ((state = 'rejected') = (reason IS NOT NULL))
);
CREATE INDEX recalls_by_posting ON recalls (posting);
CREATE INDEX recalls_pending ON recalls (posting) WHERE state = 'pending';
CREATE UNIQUE INDEX recalls_once ON recalls (posting) WHERE state <> 'rejected';

-- Funds that could not be credited to their account.
CREATE TABLE suspense (
    -- The originating posting.
    item uuid PRIMARY KEY,
    account text COLLATE "C" NOT NULL,
    amount_minor bigint NOT NULL CHECK (amount_minor > 0),
    currency text COLLATE "C" NOT NULL,
    -- The releasing posting.
    ended_by uuid UNIQUE,
    created_at timestamptz NOT NULL DEFAULT now()
);
CREATE INDEX suspense_open ON suspense (account, item) WHERE ended_by IS NULL;
CREATE TRIGGER suspense_release_once BEFORE UPDATE ON suspense
    FOR EACH ROW WHEN (OLD.ended_by IS NOT NULL) EXECUTE FUNCTION reject_change('the item is already released');
CREATE TRIGGER suspense_no_delete BEFORE DELETE OR TRUNCATE ON suspense
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('release the item');

-- Received pain.001 files. The valid execution dates are fixed at first receipt, so a resent file gets the same result.
CREATE TABLE payment_files (
    account text COLLATE "C" NOT NULL,
    message_id text COLLATE "C" NOT NULL,
    -- SHA-256 of the file.
    digest bytea NOT NULL CHECK (octet_length(digest) = 32),
    first_day date NOT NULL,
    last_day date NOT NULL CHECK (last_day >= first_day),
    received_at timestamptz NOT NULL DEFAULT now(),
    PRIMARY KEY (account, message_id)
);
CREATE TRIGGER payment_files_append_only BEFORE UPDATE OR DELETE OR TRUNCATE ON payment_files
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('use a new message ID');

-- The last execution date that is due: today, or the open business day after the cut-off.
CREATE FUNCTION due_through() RETURNS date LANGUAGE sql STABLE AS $$
    SELECT greatest(day, (now() AT TIME ZONE 'Asia/Shanghai')::date) FROM business_day
$$;

-- Payment files that still have future-dated transfers.
CREATE TABLE scheduled_files (
    account text COLLATE "C" NOT NULL,
    message_id text COLLATE "C" NOT NULL,
    content bytea NOT NULL,
    -- The sender's claims, with whose authority the transfers are executed.
    sender jsonb NOT NULL,
    -- The earliest execution date that is not processed.
    due date NOT NULL,
    PRIMARY KEY (account, message_id)
);
CREATE INDEX scheduled_files_by_due ON scheduled_files (due);

-- Outgoing interbank payments.
CREATE TABLE payments_out (
    posting uuid PRIMARY KEY,
    -- Clearing code of the creditor's bank.
    bank text COLLATE "C" NOT NULL,
    creditor_account text COLLATE "C" NOT NULL,
    creditor text NOT NULL,
    end_to_end_id text NOT NULL,
    attempts integer NOT NULL DEFAULT 0,
    -- Null once the status is final.
    next_attempt timestamptz DEFAULT now()
);
CREATE INDEX payments_due ON payments_out (next_attempt) WHERE next_attempt IS NOT NULL;

-- The references of incoming payments, each in the unit that it hashes to. Like postings, they never expire.
CREATE TABLE payment_claims (
    -- A TxId or a UETR.
    reference text COLLATE "C" NOT NULL,
    -- An identifier of the debtor's bank, or uetr.
    namespace text COLLATE "C" NOT NULL,
    slot integer NOT NULL,
    -- The digest of the only payment that may use the reference.
    content uuid NOT NULL,
    created_at timestamptz NOT NULL DEFAULT now(),
    PRIMARY KEY (reference, namespace)
);
CREATE TRIGGER payment_claims_no_delete BEFORE DELETE OR TRUNCATE ON payment_claims
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('a reference cannot be reused');

-- The final outcomes of incoming payments, in the unit of the creditor's account: one row per form in which each was delivered.
CREATE TABLE payment_outcomes (
    content uuid NOT NULL,
    delivery uuid NOT NULL,
    account text COLLATE "C" NOT NULL,
    -- The normalized references.
    identity jsonb NOT NULL,
    -- The receipt or the rejection.
    outcome jsonb NOT NULL,
    received_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (content, delivery)
);
CREATE TRIGGER payment_outcomes_no_delete BEFORE DELETE OR TRUNCATE ON payment_outcomes
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('an outcome is final');

-- Debtors of credited interbank payments.
CREATE TABLE payments_in (
    posting uuid PRIMARY KEY,
    -- Those that the message gave of the debtor bank's clearing member ID, BIC and LEI.
    bank_ids text[] NOT NULL,
    debtor_account text NOT NULL,
    debtor text NOT NULL,
    end_to_end_id text NOT NULL,
    -- The debtor bank's reference, for reconciliation.
    transaction_id text,
    uetr text COLLATE "C" UNIQUE
);

-- The rates applied to each currency exchange; null on the CNY side.
CREATE TABLE exchanges (
    posting uuid PRIMARY KEY,
    bought_at text,
    sold_at text,
    CHECK (bought_at IS NOT NULL OR sold_at IS NOT NULL)
);
CREATE TRIGGER exchanges_append_only BEFORE UPDATE OR DELETE OR TRUNCATE ON exchanges
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('post an opposite exchange');
