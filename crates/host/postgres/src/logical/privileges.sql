-- Each privilege and role setting of the application: a description, and the statements that establish and remove it.
-- It continues a WITH clause that defines `schemas` and `roles`. The database has the name of the application's role.
--
-- It omits what legitimately differs between two servers: an extension's objects, generated ones, and the privilege MAINTAIN of
-- PostgreSQL 17.
application AS (SELECT oid FROM pg_roles WHERE rolname = current_database()),
objects (class, oid, name, columns, acl) AS (
    SELECT tableoid, oid, format('DATABASE %I', datname), '', datacl FROM pg_database WHERE datname = current_database()
    UNION ALL SELECT tableoid, oid, format('SCHEMA %I', nspname), '', coalesce(nspacl, acldefault('n', nspowner))
        FROM pg_namespace WHERE oid IN (TABLE schemas)
    UNION ALL SELECT tableoid, oid, 'TABLE ' || oid::regclass, '',
            coalesce(relacl, acldefault(CASE relkind WHEN 'S' THEN 's' ELSE 'r' END::"char", relowner))
        FROM pg_class WHERE relnamespace IN (TABLE schemas) AND relkind IN ('r', 'p', 'v', 'm', 'S')
    UNION ALL SELECT c.tableoid, c.oid, 'TABLE ' || c.oid::regclass, format(' (%I)', attname), attacl
        FROM pg_class AS c JOIN pg_attribute ON attrelid = c.oid
        WHERE relnamespace IN (TABLE schemas) AND attacl IS NOT NULL AND NOT attisdropped
    UNION ALL SELECT tableoid, oid, 'ROUTINE ' || oid::regprocedure, '', coalesce(proacl, acldefault('f', proowner))
        FROM pg_proc WHERE pronamespace IN (TABLE schemas)
    UNION ALL SELECT tableoid, oid, 'TYPE ' || oid::regtype, '', coalesce(typacl, acldefault('T', typowner))
        FROM pg_type WHERE typnamespace IN (TABLE schemas)
),
kinds (code, acl_code, name) AS (
    VALUES ('r'::"char", 'r'::"char", 'TABLES'), ('S', 's', 'SEQUENCES'), ('f', 'f', 'FUNCTIONS'), ('T', 'T', 'TYPES'), ('n', 'n', 'SCHEMAS')
),
lists (prefix, name, columns, acl) AS (
    SELECT '', name, columns, acl FROM objects WHERE NOT EXISTS (
        SELECT FROM pg_depend WHERE classid = class AND objid = objects.oid
            AND (deptype = 'e' OR deptype = 'i' AND class <> 'pg_class'::regclass))
    UNION ALL SELECT format('ALTER DEFAULT PRIVILEGES FOR ROLE %s ', creator::regrole), name, '',
            coalesce(defaclacl, acldefault(acl_code, creator))
        FROM (TABLE application UNION TABLE roles) AS creators (creator) CROSS JOIN kinds
        LEFT JOIN pg_default_acl ON defaclrole = creator AND defaclobjtype = code AND defaclnamespace = 0
    UNION ALL SELECT format('ALTER DEFAULT PRIVILEGES FOR ROLE %s IN SCHEMA %s ', defaclrole::regrole, defaclnamespace::regnamespace),
            name, '', defaclacl
        FROM pg_default_acl JOIN kinds ON defaclobjtype = code WHERE defaclnamespace IN (TABLE schemas)
),
grants AS (
    SELECT prefix, concat(privilege_type, columns, ' ON ', name) AS privilege,
        coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC') AS recipient, bool_or(is_grantable) AS is_grantable
    FROM lists, aclexplode(nullif(acl, '{}'))
    WHERE privilege_type <> 'MAINTAIN' GROUP BY 1, 2, 3
),
-- ALTER ROLE cannot take a list such as search_path in its stored form, so the row itself is copied.
settings AS (
    SELECT setconfig, format('%s, %L::regrole',
        CASE setdatabase WHEN 0 THEN '0' ELSE '(SELECT oid FROM pg_database WHERE datname = current_database())' END, setrole::regrole) AS key
    FROM pg_db_role_setting
    WHERE setrole IN (TABLE application UNION TABLE roles UNION VALUES (0::oid))
        AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
)
SELECT concat(prefix, 'GRANT ', privilege, ' TO ', recipient) AS description,
    concat(prefix, 'GRANT ', privilege, ' TO ', recipient, CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END, ';') AS establish,
    concat(prefix, 'REVOKE ', privilege, ' FROM ', recipient, ' CASCADE;') AS remove
FROM grants
UNION ALL SELECT 'settings of ' || key,
    format('INSERT INTO pg_db_role_setting VALUES (%s, %L);', key, setconfig),
    format('DELETE FROM pg_db_role_setting WHERE (setdatabase, setrole) = (%s);', key)
FROM settings
