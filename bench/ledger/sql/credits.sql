-- The payees credited from :start to :end, in Unix seconds, and the p99 latency in milliseconds of all credits after :steady.
-- The text of a paced transfer is the time at which it was due, in Unix microseconds.
SELECT count(*) FILTER (WHERE created_at <= to_timestamp(:end)),
    coalesce(percentile_cont(0.99) WITHIN GROUP (
        ORDER BY extract(epoch FROM created_at) * 1e3 - substring(text FROM '^\d{16}$')::bigint / 1e3
    ) FILTER (WHERE created_at >= to_timestamp(:steady)), 0)
FROM postings WHERE kind IN ('transfer', 'transfer_in') AND created_at >= to_timestamp(:start);
