-- The defaults for the sessions of a database's owner, with their values. Then the names of all other settings of the database
-- and its roles, with nulls. It ends a WITH clause that defines `copied` (name).
source AS (SELECT oid, datdba FROM pg_database WHERE datname = current_database()),
defaults AS (
    SELECT split_part(setting, '=', 1) AS name, substring(setting, '=(.*)') AS value, setrole, setdatabase, setrole IN (0, datdba) AS applies
    FROM source JOIN pg_db_role_setting ON setdatabase IN (0, source.oid), unnest(setconfig) AS setting
)
-- The application's role has another name.
SELECT name, replace(coalesce(own.value, reset_val), '"$user"', coalesce(to_regnamespace(datdba::regrole::text)::text, '"$user"')) AS value
FROM source, copied JOIN pg_settings USING (name) LEFT JOIN LATERAL (
    SELECT value FROM defaults WHERE applies AND defaults.name = copied.name ORDER BY setrole DESC, setdatabase DESC LIMIT 1) AS own ON true
UNION SELECT concat(name, ' of role ' || nullif(setrole, 0)::regrole), NULL FROM defaults WHERE NOT (applies AND name IN (TABLE copied))
