-- Keeps the read-only role from changing anything. It runs after fence.sql, under the same rules.

GRANT SELECT ON ALL TABLES IN SCHEMA dujiang TO dujiang_readonly;

-- Some commands need no privilege, and others queue for an exclusive lock before they check it.
CREATE FUNCTION dujiang.reject_reader_ddl() RETURNS event_trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF session_user = 'dujiang_readonly' THEN
        RAISE EXCEPTION 'the read-only role cannot run %', TG_TAG
            USING ERRCODE = 'insufficient_privilege', HINT = 'Request write access with `dujiang db request-write`.';
    END IF;
END
$$;
DROP EVENT TRIGGER IF EXISTS dujiang_reject_reader_ddl;
CREATE EVENT TRIGGER dujiang_reject_reader_ddl ON ddl_command_start EXECUTE FUNCTION dujiang.reject_reader_ddl();

-- PUBLIC includes the read-only role, and by default may execute a function that runs with its owner's privileges.
-- The application's role keeps these privileges as the owner. A declared role needs a grant of its own, which an import
-- adds (dump/public_grants.rs).
CREATE FUNCTION dujiang.revoke_public_writes() RETURNS event_trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    privilege text;
BEGIN
    FOR privilege IN
        SELECT granted FROM (
            SELECT 'EXECUTE ON ROUTINE ' || oid::regprocedure, pronamespace, proowner FROM pg_proc
            WHERE prosecdef AND has_function_privilege('public', oid, 'EXECUTE')
            UNION ALL
            SELECT privilege_type || ' ON ' || oid::regclass, relnamespace, relowner FROM pg_class, aclexplode(relacl)
            WHERE TG_TAG = 'GRANT' AND grantee = 0 AND privilege_type <> 'SELECT'
        ) AS objects (granted, namespace, owner) JOIN pg_namespace ON pg_namespace.oid = namespace
        WHERE nspname !~ '^(pg_|information_schema$|dujiang$|dujiang_altered_)' AND pg_has_role(owner, 'USAGE')
    LOOP
        EXECUTE format('REVOKE %s FROM PUBLIC', privilege);
    END LOOP;
END
$$;
DROP EVENT TRIGGER IF EXISTS dujiang_revoke_public_writes;
CREATE EVENT TRIGGER dujiang_revoke_public_writes ON ddl_command_end
    WHEN TAG IN ('CREATE FUNCTION', 'ALTER FUNCTION', 'CREATE PROCEDURE', 'ALTER PROCEDURE', 'ALTER ROUTINE', 'GRANT')
    EXECUTE FUNCTION dujiang.revoke_public_writes();
