"""Adds plain current accounts to a seeded unit by set-based SQL, several times faster than `dujiang-bank seed`.

Each new account copies the branch, the product and the opening deposit of a personal account of the seed. Its customer is registered by
name only, and it has no payments. The deposit has neither a text nor an idempotency key. The script disables the ledger's triggers
for its session, and writes each account once, with its balance.
"""

import functools
import itertools
import zlib

SLOTS = 16384
ACCOUNTS_PER_CUSTOMER = 2
# Accounts per transaction; both accounts of a customer must be in one.
BATCH = 10_000

PREPARE = f"""
SET session_replication_role = replica;

-- As in the seed, half of each page stays free for the updates of balances.
ALTER TABLE accounts SET (fillfactor = 50);

CREATE TEMPORARY TABLE templates AS
SELECT row_number() OVER () - 1 AS number, member, branch, product, product_version, blocks,
    deposit.amount_minor, deposit.account_gl, deposit.contra_gl
FROM postings AS deposit
JOIN accounts USING (account)
WHERE deposit.account_gl IS NOT NULL AND deposit.kind = 'deposit' AND product = 'personal-current'
LIMIT 500;
ANALYZE templates;

CREATE FUNCTION pg_temp.open_accounts(holders text[], numbers text[]) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    today CONSTANT date := booking_day();
    template_count CONSTANT bigint := (SELECT count(*) FROM templates);
    -- The first half of a version 7 UUID. The account number provides the rest.
    id_prefix CONSTANT text := lpad(to_hex((extract(epoch FROM now()) * 1000)::bigint), 12, '0') || '70008';
    opened bigint;
BEGIN
    INSERT INTO customers (customer, name) SELECT DISTINCT unnest(holders), 'Sample';

    WITH added AS MATERIALIZED (
        SELECT customer, account, templates.*, nextval('entry_number') AS first_entry, nextval('entry_number') AS last_entry
        FROM unnest(holders, numbers) WITH ORDINALITY AS listed (customer, account, place)
        JOIN templates ON number = (place - 1) / {ACCOUNTS_PER_CUSTOMER} % template_count
    ), deposits AS (
        INSERT INTO postings (posting, kind, state, account, amount_minor, currency, text,
            booking_day, value_day, first_entry, last_entry, account_balance, account_gl, contra_gl, account_link)
        SELECT (id_prefix || lpad(to_hex(account::bigint), 15, '0'))::uuid, 'deposit', 'completed', account, amount_minor, 'CNY', '',
            today, today, first_entry, last_entry, amount_minor, account_gl, contra_gl, 0
        FROM added
    ), anchors AS (
        INSERT INTO chain_anchors SELECT account, today, first_entry FROM added WHERE is_anchored(first_entry)
    )
    INSERT INTO accounts (account, customer, currency, limit_minor, balance_minor, member, branch, product, product_version, blocks,
        opened_on, opening_event, last_payment, last_payment_on)
    SELECT account, customer, 'CNY', 0, amount_minor, member, branch, product, product_version, blocks, today, NULL, first_entry, today
    FROM added;
    GET DIAGNOSTICS opened = ROW_COUNT;

    RETURN opened;
END
$$;
"""
FINISH = "ALTER TABLE accounts SET (fillfactor = 100);"


def reserve_serials(count):
    """SQL that reserves `count` serial numbers of accounts, and prints the first."""
    return f"SELECT setval('account_serial', nextval('account_serial') + {count}) - {count}"


def generate(slots, first_serial, count):
    """Returns `count` pairs of a customer and an account number in the range `slots`, in the order of the account numbers."""
    names = (f"bulk-{number}" for number in itertools.count())
    holders = ((slot, name) for name in names if (slot := zlib.crc32(name.encode()) % SLOTS) in slots)
    # Sorted rows fill the indexes in order, which needs far less cache and WAL.
    holders = sorted(itertools.islice(holders, -(-count // ACCOUNTS_PER_CUSTOMER)))

    owners = (holder for holder in holders for _ in range(ACCOUNTS_PER_CUSTOMER))
    serials = range(first_serial, first_serial + count)
    return [(name, account_number(slot, serial)) for (slot, name), serial in zip(owners, serials)]


def account_number(slot, serial):
    """Five digits of the slot, twelve of the serial number, and a check digit."""
    body = f"{slot:05}{serial:012}"
    return f"{body}{check_digit(body)}"


def check_digit(digits):
    """ISO/IEC 7064 MOD 11,10."""
    # Consecutive numbers differ only in their last digits, so both parts are usually in the cache.
    return (11 - _remainder_after(_remainder_after(10, digits[:-3]), digits[-3:])) % 10


@functools.cache
def _remainder_after(remainder, digits):
    for digit in map(int, digits):
        remainder = ((digit + remainder) % 10 or 10) * 2 % 11
    return remainder


def script(accounts):
    """The psql script that opens the `accounts` of `generate`. It prints the number of accounts of each transaction."""
    statements = [PREPARE]
    for start in range(0, len(accounts), BATCH):
        holders, numbers = (",".join(column) for column in zip(*accounts[start:start + BATCH]))
        statements.append(f"SELECT pg_temp.open_accounts('{{{holders}}}', '{{{numbers}}}');")
    return "\n".join([*statements, FINISH])
