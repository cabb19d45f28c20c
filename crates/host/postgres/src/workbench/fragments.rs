//! The SQL that health reports and metrics share. Macros let the metrics' queries remain constants.

/// An SQL expression: the column `query` without the values and comments in the statement, which can be customer data.
///
/// PostgreSQL normalizes neither running statements nor utility statements. Where a string ends depends on the sender's
/// settings, so the text is cut at the first string. For example, `CALL pay(7, 'Li')` becomes `CALL pay(?, ...`.
macro_rules! redacted_query {
    () => {
        r#"btrim(regexp_replace(regexp_replace(regexp_replace(regexp_replace(left(query, 1000),
            '("[^"]*")|/\*(?:(?!/\*|\*/).)*\*/|--[^\r\n]*', '\1', 'g'),
            '(''|/\*|\$([^\d\s$][^\s$]*)?\$).*', '...'),
            '(?<![\w$])\d[\w.]*', '?', 'g'),
            '\s+', ' ', 'g'))"#
    };
}

/// An SQL condition on a row of `pg_stat_statements`: the platform has sent the statement. Sidecars and the SDK use the
/// application's role, so their statements are recognized by the text.
macro_rules! is_platform_statement {
    () => {
        r"(userid IN ('dujiang'::regrole, 'dujiang_replication'::regrole, 'dujiang_maintenance'::regrole)
            OR query ~ '^(BEGIN|COMMIT|ROLLBACK|SET|RESET|DISCARD|DEALLOCATE|EXPLAIN EXECUTE explained)\M'
            OR query ~ '\moutbox\.(checkpoint|settle|jobs|messages_position_seq)\M'
            OR query ~ '^SELECT ((pg_catalog\.)?pg_logical_emit_message\(|\$1::pg_catalog\.regproc::)'
            OR query ~ '\mpg_dujiang_feed\.|\mdujiang\.(?!next_counter|counter_time)')"
    };
}

/// An SQL query for the largest B-tree indexes: the table's name, the index's name, its size, its estimated bloat and
/// its OID. Sizes are in bytes. Outside `public`, the table's name includes its schema.
///
/// Bloat is the actual size minus the ideal size. The ideal size is one metapage plus leaf pages at fillfactor 90. A
/// tuple has a 4-byte line pointer, an 8-byte header, 8 more bytes if it has nulls, and its values padded to 8 bytes. A
/// page has 8,192 bytes with 40 of overhead. The formula ignores deduplication, so it underestimates the bloat of an
/// index with many equal keys. Sources: PostgreSQL manual, "Database Page Layout", and
/// <https://github.com/ioguix/pgsql-bloat-estimation>.
macro_rules! index_bloat {
    ($count:literal) => {
        concat!(
            "WITH largest AS (
                SELECT indexrelid, indrelid, indkey, relname, relpages, reltuples
                FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid
                WHERE relam = (SELECT oid FROM pg_am WHERE amname = 'btree') AND reltuples > 0
                    AND indrelid >= 16384 AND relnamespace <> 'pg_toast'::regnamespace
                ORDER BY relpages DESC, relname LIMIT ",
            $count,
            ")
            SELECT regexp_replace(indrelid::regclass::text, '^public[.]', '') AS table_name, largest.relname AS index_name,
                largest.relpages::bigint * 8192 AS size,
                greatest(0, largest.relpages - 1 - ceil(largest.reltuples / greatest(1, floor((8192 - 40) * 0.9 / bytes)))) * 8192 AS bloat,
                indexrelid
            FROM largest CROSS JOIN LATERAL (
                SELECT 4 + 8 + CASE WHEN max(stanullfrac) > 0 THEN 8 ELSE 0 END
                    + 8 * ceil(sum((1 - stanullfrac) * stawidth) / 8) AS bytes
                FROM unnest(indkey) WITH ORDINALITY AS part (attribute, place) LEFT JOIN pg_statistic
                    -- Statistics of an expression belong to the index.
                    ON starelid = CASE attribute WHEN 0 THEN indexrelid ELSE indrelid END
                    AND staattnum = CASE attribute WHEN 0 THEN place ELSE attribute END AND NOT stainherit
                HAVING count(stawidth) = count(*)
            ) AS entry"
        )
    };
}

pub(crate) use {index_bloat, is_platform_statement, redacted_query};

/// The rows of `pg_stat_statements` for the application's database.
pub(super) const RECORDED_STATEMENTS: &str = "dujiang.pg_stat_statements
    WHERE dbid = (SELECT oid FROM pg_database WHERE datname = current_database())";
