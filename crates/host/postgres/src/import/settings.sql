-- The defaults for the sessions of a database's owner, with their values. Then the names of all other settings of the database
-- and its roles, with nulls. It ends a WITH clause that defines `copied` (name) and `tuning` (name).
source AS (SELECT oid, datdba FROM pg_database WHERE datname = current_database()),
defaults AS (
    SELECT split_part(setting, '=', 1) AS name, substring(setting, '=(.*)') AS value, setrole, setdatabase, setrole IN (0, datdba) AS applies
    FROM source JOIN pg_db_role_setting ON setdatabase IN (0, source.oid), unnest(setconfig) AS setting
),
own AS (SELECT DISTINCT ON (name) name, value FROM defaults WHERE applies ORDER BY name, setrole DESC, setdatabase DESC),
effective AS (SELECT name, coalesce(own.value, reset_val) AS value FROM copied JOIN pg_settings USING (name) LEFT JOIN own USING (name)),
-- The application may log in as any role that has a privilege in the database, directly or through another role.
logins AS (
    SELECT login.oid FROM source, pg_roles AS login WHERE rolcanlogin AND NOT rolsuper AND EXISTS (
        SELECT FROM pg_shdepend WHERE (dbid, refclassid) = (source.oid, 'pg_authid'::regclass) AND pg_has_role(login.oid, refobjid, 'MEMBER'))
)
-- The application's role has another name.
SELECT name, replace(value, '"$user"', coalesce(to_regnamespace(datdba::regrole::text)::text, '"$user"')) AS value, false AS is_needed
FROM source, effective
UNION SELECT name, value, false FROM own WHERE name IN (TABLE tuning)
UNION SELECT concat(name, ' of role ' || nullif(setrole, 0)::regrole), NULL, applies OR setrole IN (TABLE logins)
    AND EXISTS (SELECT FROM effective WHERE effective.name = defaults.name AND lower(effective.value) <> lower(defaults.value))
FROM defaults WHERE NOT (applies AND name IN (TABLE copied UNION TABLE tuning))
ORDER BY name
