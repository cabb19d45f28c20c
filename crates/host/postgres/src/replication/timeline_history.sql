-- Returns the server's timeline and its history file, or no row if it is still in recovery after about two seconds.
-- The server waits for its promotion itself, which saves a distant standby several round trips.
WITH RECURSIVE attempts (number, is_standby) AS (
    SELECT 0, pg_is_in_recovery()
    UNION ALL
    SELECT number + 1, CASE WHEN pg_sleep(0.002 + number * 0.0001) IS NOT NULL THEN pg_is_in_recovery() END
    FROM attempts WHERE is_standby AND number < 180
), promoted AS MATERIALIZED (
    SELECT left(pg_walfile_name(pg_current_wal_flush_lsn()), 8) AS timeline FROM attempts WHERE NOT is_standby
)
SELECT timeline, CASE WHEN timeline = '00000001' THEN ''
    ELSE convert_from(pg_read_binary_file('pg_wal/' || timeline || '.history'), 'UTF8') END AS history
FROM promoted
