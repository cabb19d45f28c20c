-- Lists the state of an idle session, in the order in which it is restored. The first column says what a row holds:
--   required  SQL that must succeed in the new session
--   query     a PREPARE statement
--   parse     the text, name and parameter types of a statement that was prepared through the protocol
--   lost      a description of something that cannot be restored
-- It runs with the session's own settings and role, so it qualifies names and uses no backslash.

-- The encoding comes first, because all later rows are in it.
SELECT 'required', pg_catalog.format('SET client_encoding = %L', pg_catalog.pg_client_encoding());

-- pg_settings omits custom settings and the role.
SELECT 'required', pg_catalog.format('SELECT pg_catalog.set_config(%L, %L, false)', name, pg_catalog.current_setting(name))
FROM (
    SELECT name FROM pg_catalog.pg_settings
        WHERE source = 'session' AND name NOT IN ('transaction_isolation', 'transaction_read_only', 'transaction_deferrable')
    -- The parameters of these modules look like custom settings until the server restarts. Only a superuser could set them afterwards.
    UNION ALL SELECT name FROM dujiang.custom_settings() AS name WHERE name NOT IN ('auto_explain.log_min_duration', 'pgaudit.log')
    UNION ALL SELECT 'role'
) AS settings;

-- A major upgrade gives the application's types other OIDs, which the client cannot know.
SELECT 'required', pg_catalog.format('DO %L', pg_catalog.format(
    'BEGIN IF NOT EXISTS (SELECT FROM pg_catalog.pg_type WHERE oid = %s AND typname = %L) THEN RAISE ''a type has another OID''; END IF; END',
    oid, typname))
FROM pg_catalog.pg_type
WHERE oid >= 16384 AND oid IN (SELECT pg_catalog.unnest(parameter_types)::pg_catalog.oid FROM pg_catalog.pg_prepared_statements WHERE NOT from_sql);

SELECT CASE WHEN from_sql THEN 'query' ELSE 'parse' END, statement, name, pg_catalog.array_to_string(parameter_types::pg_catalog.oid[], ',')
FROM pg_catalog.pg_prepared_statements ORDER BY prepare_time;

-- The source of a PREPARE is its entire query string, whose other statements must not run again.
SELECT 'lost', 'it has a statement that was prepared together with others' FROM pg_catalog.pg_prepared_statements
    WHERE from_sql AND statement ~ ';[[:space:]]*[^[:space:]]'
UNION ALL SELECT 'lost', 'it has a temporary object' FROM pg_catalog.pg_depend
    WHERE refclassid = 'pg_catalog.pg_namespace'::pg_catalog.regclass AND refobjid = pg_catalog.pg_my_temp_schema()
UNION ALL SELECT 'lost', 'it holds an advisory lock' FROM pg_catalog.pg_locks WHERE locktype = 'advisory' AND pid = pg_catalog.pg_backend_pid()
UNION ALL SELECT 'lost', 'it listens for notifications' FROM pg_catalog.pg_listening_channels()
UNION ALL SELECT 'lost', 'it has a cursor' FROM pg_catalog.pg_cursors WHERE is_holdable
