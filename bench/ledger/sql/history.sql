-- Adds :days closed business days before the first one, each with :postings postings, spread over all accounts.
-- Each deposit is withdrawn at once, so no balance changes. Entry numbers are negative, to precede those that exist.
BEGIN;
SET LOCAL session_replication_role = replica;

CREATE TEMP TABLE history AS
WITH numbered AS (SELECT account, row_number() OVER (ORDER BY md5(account)) - 1 AS place FROM accounts)
SELECT lpad(to_hex(step + 1), 32, '0')::uuid AS posting, account, 1 - step % 2 * 2 AS amount,
    (SELECT min(booking_day) FROM entries) - :days + step / :postings AS day, 3 * (step - :days * :postings) AS entry
FROM generate_series(0, :days * :postings - 1) AS step
JOIN numbered ON place = step / 2 % (SELECT count(*) FROM accounts)
ORDER BY step;

INSERT INTO postings (posting, kind, state, account, amount_minor, currency, text, idempotency_key, booking_day, value_day,
    first_entry, last_entry, created_at)
SELECT posting, CASE amount WHEN 1 THEN 'deposit' ELSE 'withdrawal' END, 'completed', account, 1, 'CNY', '',
    -- The caller's prefix puts old keys on the same index pages as new ones.
    (SELECT left(idempotency_key, -36) FROM postings WHERE kind = 'transfer' ORDER BY posting DESC LIMIT 1) || gen_random_uuid(),
    day, day, entry, entry + 1, day
FROM history;

INSERT INTO entries (entry, posting, booking_day, account, amount_minor, currency, balance_after, value_day)
SELECT entry, posting, day, account, amount, 'CNY', greatest(amount, 0), day FROM history
UNION ALL SELECT entry + 1, posting, day, 'cash', -amount, 'CNY', NULL, day FROM history ORDER BY 1;

INSERT INTO closed_days (day, last_entry, closed_at, event)
SELECT day, max(entry) + 1, day + 1, max(entry) + 2 FROM history GROUP BY day ORDER BY day;

INSERT INTO turnovers (day, gl, currency, debits_minor, credits_minor)
SELECT day, gl, 'CNY', total, total
FROM (SELECT day, sum(count(*) / 2) OVER (ORDER BY day) AS total FROM history GROUP BY day) AS totals,
    unnest(ARRAY['0001/0001/100101', '0001/0001/201101']) AS gl;
COMMIT;
