-- Each attribute of each object: the object's name, the attribute's name, its value, whether it is about roles, and whether it is SQL.
-- It ends a WITH clause that defines `objects` (objects.sql) and `definitions` (catalogs.sql).

-- Names by OID. The platform's roles act for the application, which has the name of the database.
roles AS MATERIALIZED (
    SELECT jsonb_object_agg(oid, CASE WHEN rolname IN ('dujiang_maintenance', 'dujiang_dba') THEN current_database() ELSE rolname END)
        || '{"0": "PUBLIC"}' FROM pg_roles
),
-- The comment of an extension depends on its version.
remarks (class, oid, column_number, kind, remark) AS (
    SELECT classoid, objoid, objsubid, 'comment', description FROM pg_description
    WHERE classoid <> 'pg_extension'::regclass AND description <> 'standard public schema'
    UNION ALL SELECT classoid, objoid, objsubid, provider || ' label', label FROM pg_seclabel
),
attributes (object, name, kind, value) AS (
    SELECT concat(type, ' ', identity, ' (' || nullif(part, '') || ')'), attribute.name,
        CASE class WHEN 'pg_default_acl'::regclass THEN 'privilege' ELSE kind END, value
    FROM definitions, pg_identify_object(class, oid, 0), unnest(names, kinds, contents) AS attribute (name, kind, value)
    UNION ALL SELECT concat(kind, ' on ', type, ' ', identity), 'text', 'value', remark
    FROM remarks JOIN objects USING (class, oid), pg_identify_object(class, oid, column_number)
    -- The catalogs that all databases share.
    UNION ALL SELECT concat('setting ', split_part(setting, '=', 1), ' of role ' || rolname, ' in database ' || datname),
        'value', 'privilege', setting
    FROM pg_db_role_setting CROSS JOIN unnest(setconfig) AS setting
    LEFT JOIN pg_roles ON pg_roles.oid = setrole LEFT JOIN pg_database ON pg_database.oid = setdatabase
    WHERE coalesce(rolname, '') !~ '^dujiang(_|$)' AND coalesce(datname = current_database(), true)
    UNION ALL SELECT concat('membership of ', member::regrole, ' in ', roleid::regrole), 'admin_option', 'privilege', admin_option::text
    FROM pg_auth_members WHERE member >= 16384 AND member::regrole::text !~ '^dujiang_'
    UNION ALL SELECT concat('privilege ', privilege_type, ' of ', (TABLE roles) ->> grantee::text, ' on the database'),
        'grant option', 'privilege', is_grantable::text
    FROM pg_database, aclexplode(datacl) WHERE datname = current_database()
)
-- Versions quote different keywords in names.
SELECT replace(replace(object, '"', ''), 'pg_catalog.', '') AS object, name,
    CASE kind WHEN 'reference' THEN replace(translate(value, '\"', ''), 'pg_catalog.', '') ELSE value END AS value,
    (kind = 'privilege') IS TRUE AS is_privilege, (kind = 'expression') IS TRUE AS is_statement
FROM attributes
