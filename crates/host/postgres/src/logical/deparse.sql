-- Parses a query, a rule or a routine, and returns it as this server prints it. The transaction must be rolled back.
CREATE FUNCTION pg_temp.deparse(statement text) RETURNS text STRICT LANGUAGE plpgsql AS $$
DECLARE
    own xid := pg_current_xact_id();
    printed text;
BEGIN
    IF statement LIKE 'CREATE RULE %' THEN
        EXECUTE regexp_replace(statement, '^CREATE', 'CREATE OR REPLACE');
        RETURN (SELECT pg_get_ruledef(oid) FROM pg_rewrite WHERE xmin = own);
    ELSIF statement LIKE 'CREATE OR REPLACE %' THEN
        EXECUTE statement;
        RETURN (SELECT pg_get_functiondef(oid) FROM pg_proc WHERE xmin = own AND prosqlbody IS NOT NULL);
    END IF;

    EXECUTE 'CREATE TEMPORARY VIEW dujiang_parsed AS ' || statement;
    printed := pg_get_viewdef(to_regclass('pg_temp.dujiang_parsed'));
    DROP VIEW pg_temp.dujiang_parsed;
    RETURN printed;
END
$$;

-- Parsing its own output can change how a server prints a statement, for example by flattening nested ANDs.
CREATE FUNCTION pg_temp.is_equivalent(expected text, actual text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    -- The monitor and a cutover could deadlock on the same rule.
    PERFORM pg_advisory_xact_lock(1684826985, 101);
    FOR round IN 1..3 LOOP
        expected := pg_temp.deparse(expected);
        EXIT WHEN expected = actual;
        actual := pg_temp.deparse(actual);
        EXIT WHEN expected = actual;
    END LOOP;
    RETURN expected = actual;
END
$$;
