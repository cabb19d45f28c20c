-- What each role may do with the application's objects, according to PostgreSQL's own access checks. It returns the role, the
-- privilege with its object, and whether the object itself grants the privilege to the role or to PUBLIC.
-- It ends a WITH clause that defines `objects` (objects.sql) and `roles` (oid, rolname).
--
-- An owner can grant itself any privilege, so only its ownership is listed.
guarded (class, oid, column_number, owner, acl, privileges) AS (
    SELECT tableoid, oid, 0, nspowner, coalesce(nspacl, acldefault('n', nspowner)), '{USAGE,CREATE}'::text[] FROM pg_namespace
    UNION ALL SELECT tableoid, oid, 0, relowner, relacl, '{SELECT,INSERT,UPDATE,DELETE,TRUNCATE,REFERENCES,TRIGGER}'
        FROM pg_class WHERE relkind IN ('r', 'p', 'v', 'm')
    UNION ALL SELECT tableoid, oid, 0, relowner, relacl, '{USAGE,SELECT,UPDATE}' FROM pg_class WHERE relkind = 'S'
    UNION ALL SELECT c.tableoid, c.oid, attnum, relowner, attacl, '{SELECT,INSERT,UPDATE,REFERENCES}'
        FROM pg_class AS c JOIN pg_attribute ON attrelid = c.oid WHERE attacl IS NOT NULL AND NOT attisdropped AND relkind <> 'S'
    UNION ALL SELECT tableoid, oid, 0, proowner, coalesce(proacl, acldefault('f', proowner)), '{EXECUTE}' FROM pg_proc
    UNION ALL SELECT tableoid, oid, 0, typowner, coalesce(typacl, acldefault('T', typowner)), '{USAGE}' FROM pg_type
),
candidates AS MATERIALIZED (
    SELECT guarded.*, roles.oid AS role, rolname, privilege FROM guarded JOIN objects USING (class, oid), roles,
        unnest(CASE WHEN owner <> roles.oid THEN privileges WHEN column_number = 0 THEN '{OWNER}' END) AS privilege
)
-- Versions quote different keywords in names.
SELECT rolname, replace(replace(concat(privilege, ' ON ', type, ' ', identity), '"', ''), 'pg_catalog.', '') AS description,
    owner = role OR EXISTS (SELECT FROM aclexplode(nullif(acl, '{}')) WHERE grantee IN (0, role) AND privilege_type = privilege) AS is_direct
FROM candidates, pg_identify_object(class, oid, column_number)
WHERE CASE
    WHEN owner = role THEN true
    WHEN class = 'pg_namespace'::regclass THEN has_schema_privilege(role, oid, privilege)
    WHEN class = 'pg_proc'::regclass THEN has_function_privilege(role, oid, privilege)
    WHEN class = 'pg_type'::regclass THEN has_type_privilege(role, oid, privilege)
    WHEN column_number <> 0
        THEN has_column_privilege(role, oid, column_number::smallint, privilege) AND NOT has_table_privilege(role, oid, privilege)
    WHEN privilege = 'USAGE' THEN has_sequence_privilege(role, oid, privilege)
    ELSE has_table_privilege(role, oid, privilege)
END
