-- The double-entry ledger: business day, postings, entries and accounts.
-- Invariants are checked once per statement, because one statement writes hundreds of postings.

SET LOCAL lock_timeout = '5s';

-- Numbers entries and events. Allocated while the accounts are locked, so numbers increase within each account.
CREATE SEQUENCE entry_number;
-- The 12-digit serial part of account numbers. Imported accounts have the upper half of the range.
CREATE SEQUENCE account_serial MINVALUE 1 MAXVALUE 499999999999;

-- A posting is also the idempotency record of its key. It has no foreign keys: its accounts are locked when it is
-- decided, and apply_entries() checks its entries.
CREATE TABLE postings (
    posting uuid PRIMARY KEY, -- time-ordered
    kind text COLLATE "C" NOT NULL,
    -- Read it with posting_state().
    state text COLLATE "C" NOT NULL CHECK (state IN ('completed', 'in_transit', 'sent', 'reversed')),
    account text COLLATE "C" NOT NULL,
    to_account text COLLATE "C",
    amount_minor bigint NOT NULL CHECK (amount_minor > 0),
    currency text COLLATE "C" NOT NULL,
    text text NOT NULL,
    idempotency_key text COLLATE "C",
    -- The counterparty's posting or payment.
    peer_posting uuid,
    reverses uuid,
    -- The counterparty's rejection code.
    reason text,
    -- The parties' names, the payer's reference and the remittance information, where no other table has them.
    details jsonb,
    booking_day date NOT NULL,
    value_day date NOT NULL,
    first_entry bigint NOT NULL,
    last_entry bigint NOT NULL CHECK (last_entry > first_entry),
    -- The time of writing, not of the transaction's start, so it increases within each account.
    created_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    CONSTRAINT peer_required
        CHECK ((kind IN ('transfer_in', 'payment_in', 'payment_settled')) = (peer_posting IS NOT NULL)),
    -- A fee names an original only if it is a refund.
    CONSTRAINT original_required
        CHECK (kind = 'fee' OR (kind IN ('reversal', 'transit_return', 'payment_return')) = (reverses IS NOT NULL)),
    CONSTRAINT only_outgoing_in_transit CHECK (state NOT IN ('in_transit', 'sent') OR kind IN ('transfer_out', 'payment_out'))
) WITH (fillfactor = 95, autovacuum_vacuum_insert_scale_factor = 0, autovacuum_vacuum_insert_threshold = 1000000);

-- 120 bits of a key's SHA-256. Keys arrive in random order, so their whole index competes for memory, and digests make it
-- less than half as large. Find a posting with `key_digest(idempotency_key) = key_digest(...)`.
CREATE FUNCTION key_digest(key text) RETURNS bytea LANGUAGE sql IMMUTABLE STRICT AS $$
    SELECT substr(sha256(decode(replace(key COLLATE "C", chr(92), chr(92) || chr(92)), 'escape')), 1, 15)
$$;
CREATE UNIQUE INDEX postings_by_key ON postings (key_digest(idempotency_key)) WHERE idempotency_key IS NOT NULL;
-- These prevent double credits and double reversals.
CREATE UNIQUE INDEX postings_by_peer ON postings (peer_posting) WHERE peer_posting IS NOT NULL;
CREATE UNIQUE INDEX postings_by_reversed ON postings (reverses) WHERE reverses IS NOT NULL;
CREATE TRIGGER postings_no_delete BEFORE DELETE OR TRUNCATE ON postings
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('reverse the posting');

-- A transfer to another unit is stored as 'sent', and its delivery does not update it. A rejection does.
CREATE FUNCTION posting_state(stored text, posting uuid) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT CASE WHEN stored <> 'sent' THEN stored WHEN outbox.is_pending(posting) THEN 'in_transit' ELSE 'completed' END
$$;

-- Not partitioned: a query would plan and lock every partition that it cannot exclude in advance (ADR 0068).
CREATE TABLE entries (
    entry bigint PRIMARY KEY,
    posting uuid NOT NULL,
    booking_day date NOT NULL,
    -- An account number, or the name of an internal account such as cash.
    account text COLLATE "C" NOT NULL,
    -- Positive for a credit.
    amount_minor bigint NOT NULL CHECK (amount_minor <> 0),
    currency text COLLATE "C" NOT NULL,
    -- Null for internal accounts: a balance row would be locked by every posting.
    balance_after bigint,
    value_day date NOT NULL,
    -- Explicit general ledger key: member/branch/code.
    gl text COLLATE "C",
    -- Without an explicit key, the key derived from the account; saves a lookup when summing a day.
    default_gl text COLLATE "C",
    CHECK ((balance_after IS NULL) = (account >= 'a')),
    CONSTRAINT value_day_within_31_days CHECK (value_day <= booking_day + 31)
-- By default, vacuum would wait for a fifth of all history and then process that much at once.
) WITH (autovacuum_vacuum_insert_scale_factor = 0, autovacuum_vacuum_insert_threshold = 1000000);
CREATE INDEX entries_by_account ON entries (account, booking_day, entry);
-- End-of-day processing must find the few back-valued and forward-valued entries.
CREATE INDEX entries_valued_before ON entries (booking_day, account) WHERE value_day < booking_day;
CREATE INDEX entries_valued_after ON entries (booking_day, account) WHERE value_day > booking_day;
CREATE TRIGGER entries_append_only BEFORE UPDATE OR DELETE OR TRUNCATE ON entries
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('post a correction');

-- The entries in a range of numbers. OFFSET 0 keeps the caller's conditions from selecting another index.
CREATE FUNCTION entries_between(first bigint, last bigint) RETURNS SETOF entries LANGUAGE sql STABLE AS $$
    SELECT * FROM public.entries WHERE entry BETWEEN first AND last ORDER BY entry OFFSET 0
$$;

-- The highest-numbered entries of an account up to a booking day and below an entry number.
--
-- The index is ordered by day first. That differs from the order of numbers only between adjacent days, because end of day
-- books on one while the next is open. So a page in index order can lack entries only of its first day and of the day before.
CREATE FUNCTION latest_entries(of_account text, through_day date, below_entry bigint, page_size bigint)
    RETURNS SETOF entries LANGUAGE sql STABLE AS $$
    WITH candidates AS NOT MATERIALIZED (
        SELECT * FROM public.entries WHERE account = of_account AND entry < below_entry
    ), page AS (
        SELECT * FROM candidates WHERE booking_day <= through_day ORDER BY booking_day DESC, entry DESC LIMIT page_size
    )
    SELECT * FROM page
    UNION
    SELECT overlap.* FROM (VALUES (0), (1)) AS back (days), LATERAL (
        SELECT * FROM candidates WHERE booking_day <= (SELECT min(booking_day) FROM page) - days
        ORDER BY booking_day DESC, entry DESC LIMIT page_size
    ) AS overlap
    ORDER BY entry DESC LIMIT page_size
$$;

CREATE TABLE business_day (
    only_row boolean PRIMARY KEY DEFAULT true CHECK (only_row),
    -- The open day, on which postings are booked.
    day date NOT NULL,
    -- End-of-day progress of the previous day; null once it is closed.
    closing jsonb,
    -- The previous day does not close before this time.
    held_until timestamptz,
    -- Entries up to this number are in gl_aggregates, unless their day is closed.
    aggregated_through bigint NOT NULL DEFAULT 0
);
CREATE TRIGGER business_day_requires_closing BEFORE UPDATE OF day ON business_day
    FOR EACH ROW WHEN (OLD.closing IS NOT NULL)
    EXECUTE FUNCTION reject_change('close the previous day before the next cut-off');

-- Waits for transactions that book on the previous day.
CREATE FUNCTION open_business_day() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_advisory_xact_lock(1684826988, 2);
    RETURN NEW;
END
$$;
CREATE TRIGGER open_business_day BEFORE INSERT OR UPDATE OF day ON business_day
    FOR EACH ROW EXECUTE FUNCTION open_business_day();

-- Returns the open day and holds it open until the transaction ends.
CREATE FUNCTION booking_day() RETURNS date LANGUAGE plpgsql AS $$
DECLARE
    open date;
BEGIN
    PERFORM pg_advisory_xact_lock_shared(1684826988, 2);
    -- Assign the transaction ID before any entry number: the visibility barrier relies on this order.
    PERFORM pg_current_xact_id();
    SELECT day INTO STRICT open FROM business_day;
    RETURN open;
END
$$;

-- Balance updates must stay HOT: no index covers a balance, and half of each page is free.
CREATE TABLE accounts (
    account text COLLATE "C" PRIMARY KEY,
    customer text COLLATE "C" NOT NULL REFERENCES customers ON DELETE RESTRICT,
    currency text COLLATE "C" NOT NULL,
    -- The lowest permitted balance.
    limit_minor bigint NOT NULL,
    balance_minor bigint NOT NULL DEFAULT 0,
    -- Sum of the open holds.
    held_minor bigint NOT NULL DEFAULT 0 CHECK (held_minor >= 0),
    member text COLLATE "C" NOT NULL DEFAULT '0001',
    branch text COLLATE "C" NOT NULL DEFAULT '0001',
    product text COLLATE "C" NOT NULL DEFAULT 'personal-current',
    product_version integer NOT NULL DEFAULT 1,
    state text COLLATE "C" NOT NULL DEFAULT 'active',
    -- Bits: 1 no customer debits, 2 no customer credits, 4 has restrictions (see restrict_accounts).
    blocks smallint NOT NULL DEFAULT 0,
    created_at timestamptz NOT NULL DEFAULT now(),
    opened_on date NOT NULL DEFAULT booking_day(),
    cohort text COLLATE "C" NOT NULL DEFAULT '',
    opening_event bigint DEFAULT nextval('entry_number'),
    -- Of an imported account: its import, its number in the legacy system, and the interest that had accrued there.
    import_id text COLLATE "C",
    legacy_number text COLLATE "C",
    imported_interest_minor bigint NOT NULL DEFAULT 0,
    CONSTRAINT balance_not_below_limit CHECK (balance_minor >= limit_minor)
) WITH (fillfactor = 50);
CREATE INDEX accounts_by_customer ON accounts (customer);
CREATE INDEX accounts_by_import ON accounts (import_id, account) WHERE import_id IS NOT NULL;
CREATE INDEX accounts_by_product ON accounts (product, account);
CREATE UNIQUE INDEX accounts_by_event ON accounts (opening_event) WHERE opening_event IS NOT NULL;
-- A trigger, because CHECK constraints would be evaluated on every balance update. No row trigger is BEFORE UPDATE, because
-- PostgreSQL would then fetch and lock every updated row again, even if the trigger is for other columns.
CREATE TRIGGER accounts_validate AFTER INSERT OR UPDATE OF account, currency, limit_minor, cohort, state, blocks ON accounts
    FOR EACH ROW WHEN (octet_length(NEW.account) <> 18 OR NEW.account >= 'a' OR octet_length(NEW.currency) <> 3
        OR NEW.limit_minor > 0 OR NEW.cohort !~ '^[a-z0-9-]{0,32}$' OR NEW.blocks NOT BETWEEN 0 AND 7
        OR NEW.state NOT IN ('pending', 'active', 'dormant', 'closing', 'closed'))
    EXECUTE FUNCTION reject_change('the account is malformed');
CREATE TRIGGER accounts_open_empty BEFORE INSERT ON accounts
    FOR EACH ROW WHEN (NEW.balance_minor <> 0 OR NEW.held_minor <> 0)
    EXECUTE FUNCTION reject_change('open the account with a zero balance');
CREATE TRIGGER accounts_close_empty AFTER UPDATE OF state ON accounts
    FOR EACH ROW WHEN (NEW.state = 'closed' AND (NEW.balance_minor <> 0 OR NEW.held_minor <> 0))
    EXECUTE FUNCTION reject_change('pay out the balance and end all holds first');
CREATE TRIGGER accounts_no_reopen AFTER UPDATE OF state ON accounts
    FOR EACH ROW WHEN (OLD.state = 'closed' AND NEW.state <> 'closed')
    EXECUTE FUNCTION reject_change('open a new account');
CREATE TRIGGER accounts_fixed_gl_key AFTER UPDATE OF member, branch, product ON accounts
    FOR EACH ROW WHEN (OLD.member <> NEW.member OR OLD.branch <> NEW.branch
        OR split_part(OLD.product, '.', 1) <> split_part(NEW.product, '.', 1))
    EXECUTE FUNCTION reject_change('transfer the balance to a new account');
CREATE TRIGGER accounts_no_delete BEFORE DELETE OR TRUNCATE ON accounts
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('close the account');

-- The member that maintains a customer's record: the registering member, otherwise the member of the first account.
CREATE FUNCTION home_member(customers) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT coalesce($1.registered_by, (SELECT member FROM accounts WHERE customer = $1.customer ORDER BY account LIMIT 1))
$$;

-- Allows a column to be changed only by another trigger.
CREATE FUNCTION reject_direct_update() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF pg_trigger_depth() < 2 THEN
        RAISE EXCEPTION 'balances change only through entries and holds' USING ERRCODE = 'integrity_constraint_violation';
    END IF;
    RETURN NULL;
END
$$;
CREATE TRIGGER accounts_derived_balance BEFORE UPDATE OF balance_minor ON accounts
    FOR EACH STATEMENT EXECUTE FUNCTION reject_direct_update();
CREATE TRIGGER accounts_derived_held BEFORE UPDATE OF held_minor ON accounts
    FOR EACH STATEMENT EXECUTE FUNCTION reject_direct_update();

-- Applies a statement's entries to the balances. Each posting must be complete, booked on an unclosed day and sum to zero per
-- currency, and each account's running balances must form an unbroken chain from its stored balance.
CREATE FUNCTION apply_entries() RETURNS trigger LANGUAGE plpgsql
    -- The plan is cached per session, possibly while the tables are small, so force index lookups.
    SET enable_seqscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET enable_material = off
    SET random_page_cost = 1 SET jit = off AS $$
DECLARE
    are_balanced boolean;
    are_complete boolean;
    is_day_closed boolean;
    broken bigint;
    target bigint;
    changed bigint;
BEGIN
    SELECT bool_and(is_balanced),
        bool_and((first, last, day, to_day) IS NOT DISTINCT FROM (first_entry, last_entry, booking_day, booking_day)),
        -- Days close in order.
        min(day) <= (SELECT max(day) FROM closed_days)
    INTO are_balanced, are_complete, is_day_closed
    FROM (
        SELECT posting, min(entry) AS first, max(entry) AS last, min(booking_day) AS day, max(booking_day) AS to_day,
            sum(amount_minor) = 0 AND min(currency) = max(currency) AS is_balanced
        FROM added GROUP BY posting
    ) AS whole LEFT JOIN LATERAL (
        SELECT first_entry, last_entry, booking_day FROM postings WHERE postings.posting = whole.posting OFFSET 0
    ) AS posted ON true;

    -- Only a posting in several currencies needs this second pass to succeed.
    IF NOT are_balanced THEN
        IF EXISTS (SELECT FROM added GROUP BY posting, currency HAVING sum(amount_minor) <> 0) THEN
            RAISE EXCEPTION 'entries of a posting do not sum to zero' USING ERRCODE = 'integrity_constraint_violation';
        END IF;
    END IF;
    IF NOT are_complete THEN
        RAISE EXCEPTION 'a posting must be inserted with all of its entries' USING ERRCODE = 'integrity_constraint_violation';
    END IF;
    IF is_day_closed THEN
        RAISE EXCEPTION 'entries cannot be booked on a closed day' USING ERRCODE = 'integrity_constraint_violation';
    END IF;

    WITH chain AS MATERIALIZED (
        SELECT account, currency, balance_after,
            first_value(balance_after - amount_minor) OVER along AS before,
            coalesce(lag(balance_after) OVER along <> balance_after - amount_minor, false) AS breaks,
            lead(entry) OVER along IS NULL AS is_last
        FROM added WHERE balance_after IS NOT NULL
        WINDOW along AS (PARTITION BY account ORDER BY entry ROWS UNBOUNDED PRECEDING)
    ), moved AS (
        UPDATE accounts SET balance_minor = chain.balance_after FROM chain
        WHERE chain.is_last AND accounts.account = chain.account AND accounts.currency = chain.currency
            AND accounts.balance_minor = chain.before
        RETURNING 1
    )
    SELECT count(*) FILTER (WHERE breaks), count(*) FILTER (WHERE is_last), (SELECT count(*) FROM moved)
    INTO broken, target, changed FROM chain;
    IF broken <> 0 OR target <> changed THEN
        RAISE EXCEPTION 'an entry does not match the balance or currency of its account' USING ERRCODE = 'integrity_constraint_violation';
    END IF;
    RETURN NULL;
END
$$;
CREATE TRIGGER entries_apply AFTER INSERT ON entries
    REFERENCING NEW TABLE AS added FOR EACH STATEMENT EXECUTE FUNCTION apply_entries();

-- A busy unit analyzes these tables as often as every minute, and the largest target of a table sets the size of its sample.
-- They are read by key, so coarse statistics suffice.
ALTER TABLE postings
    ALTER posting SET STATISTICS 10, ALTER kind SET STATISTICS 10, ALTER state SET STATISTICS 10, ALTER account SET STATISTICS 10,
    ALTER peer_posting SET STATISTICS 10, ALTER reverses SET STATISTICS 10, ALTER reason SET STATISTICS 10,
    ALTER booking_day SET STATISTICS 10, ALTER first_entry SET STATISTICS 10, ALTER last_entry SET STATISTICS 10,
    ALTER created_at SET STATISTICS 10,
    ALTER to_account SET STATISTICS 0, ALTER amount_minor SET STATISTICS 0, ALTER currency SET STATISTICS 0,
    ALTER text SET STATISTICS 0, ALTER idempotency_key SET STATISTICS 0, ALTER details SET STATISTICS 0,
    ALTER value_day SET STATISTICS 0;
ALTER TABLE postings_by_key ALTER key_digest SET STATISTICS 0;
ALTER TABLE entries
    ALTER entry SET STATISTICS 10, ALTER posting SET STATISTICS 10, ALTER booking_day SET STATISTICS 10,
    ALTER account SET STATISTICS 10, ALTER currency SET STATISTICS 10, ALTER value_day SET STATISTICS 10, ALTER gl SET STATISTICS 10,
    ALTER default_gl SET STATISTICS 10,
    ALTER amount_minor SET STATISTICS 0, ALTER balance_after SET STATISTICS 0;
ALTER TABLE accounts
    ALTER account SET STATISTICS 10, ALTER customer SET STATISTICS 10, ALTER currency SET STATISTICS 10,
    ALTER limit_minor SET STATISTICS 10, ALTER balance_minor SET STATISTICS 10, ALTER member SET STATISTICS 10,
    ALTER branch SET STATISTICS 10, ALTER product SET STATISTICS 10, ALTER product_version SET STATISTICS 10,
    ALTER state SET STATISTICS 10, ALTER blocks SET STATISTICS 10, ALTER opened_on SET STATISTICS 10, ALTER cohort SET STATISTICS 10,
    ALTER opening_event SET STATISTICS 10, ALTER import_id SET STATISTICS 10, ALTER legacy_number SET STATISTICS 10,
    ALTER held_minor SET STATISTICS 0, ALTER created_at SET STATISTICS 0, ALTER imported_interest_minor SET STATISTICS 0;

-- Lets the agent estimate transactions at risk as max(entry) / 2; most postings have two entries.
CREATE TABLE dujiang_transaction_counter (relation name PRIMARY KEY, column_name name NOT NULL, increment bigint NOT NULL);
INSERT INTO dujiang_transaction_counter VALUES ('entries', 'entry', 2);
-- The columns that the platform extracts from diverged WAL for loss reports.
INSERT INTO dujiang_loss_columns (relation, column_name)
SELECT 'postings', unnest(ARRAY['posting', 'account', 'amount_minor', 'currency', 'idempotency_key', 'kind', 'to_account', 'peer_posting', 'reverses', 'created_at'])
UNION ALL SELECT 'entries', unnest(ARRAY['posting', 'account', 'amount_minor', 'currency'])
UNION ALL SELECT 'holds', unnest(ARRAY['hold', 'account', 'amount_minor', 'currency', 'idempotency_key', 'state', 'created_at', 'expires_at'])
-- Every other idempotent write stores its response.
UNION ALL SELECT 'dujiang_idempotency', unnest(ARRAY['key', 'status', 'created_at']);

INSERT INTO business_day (day) VALUES ((now() AT TIME ZONE 'Asia/Shanghai')::date);
