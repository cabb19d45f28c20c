-- Accounts: holds, blocks, and the rules that depend on an account's customer or product.
--
-- The column accounts.blocks has three bits, which src/ledger/account.rs also defines:
-- 1 means that the product forbids debits by the customer, 2 that the product forbids credits by the customer, and 4
-- that the account has restrictions. The functions that name these bits are IMMUTABLE SQL without a SET clause, so the
-- planner inlines them.

-- The two bits of accounts.blocks that forbid the customer's debits and credits.
CREATE OR REPLACE FUNCTION direction_bits()
RETURNS smallint
LANGUAGE sql IMMUTABLE AS $$
    SELECT 3::smallint
$$;

-- The bit of accounts.blocks that tells a payment to load the account's blocks and its customer's state.
CREATE OR REPLACE FUNCTION restricted_bit()
RETURNS smallint
LANGUAGE sql IMMUTABLE AS $$
    SELECT 4::smallint
$$;

-- Whether only the bank posts to an account, as to a loan or a time deposit.
CREATE OR REPLACE FUNCTION is_bank_managed(blocks smallint)
RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$
    SELECT blocks & public.direction_bits() = public.direction_bits()
$$;

-- Whether the customer may both debit and credit an account, as with a current account.
CREATE OR REPLACE FUNCTION is_customer_operated(blocks smallint)
RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$
    SELECT blocks & public.direction_bits() = 0
$$;

-- Maintains restricted_bit(). A payment then knows from the row that it has locked whether to load restrictions, and
-- most payments need no further query.
CREATE OR REPLACE FUNCTION restrict_accounts(affected text[])
RETURNS void
LANGUAGE sql AS $$
    UPDATE accounts
    SET blocks = (blocks & direction_bits()) | (
        CASE
            WHEN customers.state IN ('suspended', 'ended', 'closed') THEN restricted_bit()
            WHEN EXISTS (
                SELECT FROM account_blocks
                WHERE account_blocks.account = accounts.account AND lifted_at IS NULL
            )
                THEN restricted_bit()
            ELSE 0
        END
    )::smallint
    FROM customers
    WHERE accounts.account = ANY(affected) AND customers.customer = accounts.customer
$$;

-- Trigger function that updates restricted_bit() when a block is placed or lifted.
CREATE OR REPLACE FUNCTION apply_block()
RETURNS trigger
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM restrict_accounts(ARRAY[NEW.account]);
    RETURN NULL;
END
$$;

-- Trigger function that updates restricted_bit() of all accounts of a customer whose state has changed.
CREATE OR REPLACE FUNCTION apply_customer_state()
RETURNS trigger
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM restrict_accounts(ARRAY(SELECT account FROM accounts WHERE customer = NEW.customer));
    RETURN NULL;
END
$$;

-- The number that follows the last block, relation, document, version or revision of an object. After a restore,
-- numbers continue from the restore's time in seconds. A request with a discarded number therefore cannot lift another
-- block or end another relation.
CREATE OR REPLACE FUNCTION next_number(last integer)
RETURNS integer
LANGUAGE sql STABLE AS $$
    SELECT greatest(last, extract(epoch FROM max(at) - '2025-01-01Z')::integer, 0) + 1
    FROM public.restores
$$;

-- Blocks debits in the bank's name, and returns the block's number. Without an amount, the block covers the whole
-- balance.
CREATE OR REPLACE FUNCTION block_debits(of_account text, cause text, minor bigint)
RETURNS integer
LANGUAGE sql AS $$
    INSERT INTO account_blocks (account, block, scope, reason, note, amount_minor, from_day)
    SELECT of_account, next_number(max(block)), 'debits', 'bank', cause, minor, booking_day()
    FROM account_blocks
    WHERE account = of_account
    RETURNING block
$$;

-- Trigger function that maintains accounts.held_minor. A hold begins open, and changes its state only once.
CREATE OR REPLACE FUNCTION apply_hold()
RETURNS trigger
LANGUAGE plpgsql AS $$
DECLARE
    delta bigint := NEW.amount_minor;
BEGIN
    IF TG_OP = 'UPDATE' THEN
        IF OLD.state <> 'open'
            OR NEW.state = 'open'
            OR (
                OLD.hold, OLD.account, OLD.amount_minor, OLD.currency
            ) <> (NEW.hold, NEW.account, NEW.amount_minor, NEW.currency)
        THEN
            RAISE EXCEPTION 'an open hold can only be ended' USING ERRCODE = 'integrity_constraint_violation';
        END IF;

        delta := -OLD.amount_minor;
    ELSIF NEW.state <> 'open' THEN
        RAISE EXCEPTION 'a new hold must be open' USING ERRCODE = 'integrity_constraint_violation';
    END IF;

    UPDATE accounts
    SET held_minor = held_minor + delta
    WHERE account = NEW.account AND currency = NEW.currency;

    IF NOT FOUND THEN
        RAISE EXCEPTION 'a hold requires an account in its currency' USING ERRCODE = 'integrity_constraint_violation';
    END IF;

    RETURN NULL;
END
$$;

-- Trigger function that gives the end of a hold its place in the event stream, which is ordered by entry numbers.
CREATE OR REPLACE FUNCTION stamp_hold_end()
RETURNS trigger
LANGUAGE plpgsql AS $$
BEGIN
    NEW.ending_event := nextval('entry_number');
    NEW.ended_at := clock_timestamp();
    RETURN NEW;
END
$$;

-- The member that maintains a customer's record: the member that registered the customer, or else the member of the
-- first account.
CREATE OR REPLACE FUNCTION home_member(customers)
RETURNS text
LANGUAGE sql STABLE AS $$
    SELECT coalesce(
        $1.registered_by, (SELECT member FROM accounts WHERE customer = $1.customer ORDER BY account LIMIT 1)
    )
$$;

-- Whether a customer of this unit may use mandates. That needs legal capacity, and a state in which the customer could
-- pay from an account of their own.
CREATE OR REPLACE FUNCTION may_represent(holder text)
RETURNS boolean
LANGUAGE sql STABLE AS $$
    SELECT NOT EXISTS (
        SELECT FROM public.customers
        WHERE customer = holder AND (incapable OR state IN ('suspended', 'ended', 'closed'))
    )
$$;

-- Whether the identity document of a person who represents the customer on that day has expired.
CREATE OR REPLACE FUNCTION has_expired_representative(of_customer text, on_day date)
RETURNS boolean
LANGUAGE sql STABLE AS $$
    SELECT EXISTS (
        SELECT FROM public.relations JOIN public.customers USING (customer)
        WHERE customer = of_customer AND relations.kind <> 'beneficial_owner'
            AND from_day <= on_day AND (until_day IS NULL OR until_day >= on_day)
            AND (relations.kind <> 'guardian' OR incapable OR birth_date + interval '18 years' > on_day)
            AND (person ->> 'valid_until')::date < on_day
    )
$$;

-- Whether this unit has the launch, or the value of a rate or table, that a row of expected_changes describes.
CREATE OR REPLACE FUNCTION has_change(of_kind text, of_name text, of_launch integer, from_day date)
RETURNS boolean
LANGUAGE sql STABLE AS $$
    SELECT CASE of_kind
        WHEN 'launch' THEN EXISTS (SELECT FROM public.product_launches WHERE code = of_name AND launch = of_launch)
        WHEN 'rate' THEN EXISTS (SELECT FROM public.announced_rates WHERE name = of_name AND first_day = from_day)
        WHEN 'table' THEN EXISTS (SELECT FROM public.announced_tables WHERE name = of_name AND first_day = from_day)
        ELSE false
    END
$$;

-- The place of a version among the versions of its product, from 1. The place differs from the version's number after a
-- restore has skipped numbers.
CREATE OR REPLACE FUNCTION version_position(of_code text, of_version integer)
RETURNS integer
LANGUAGE sql STABLE STRICT AS $$
    SELECT count(*)::integer + 1
    FROM public.product_versions
    WHERE code = of_code AND version < of_version
$$;
