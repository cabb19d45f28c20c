-- The code that an ordinary role has chosen, and that the import's superuser would run by reading or writing the source's tables.
-- Even planning a query evaluates parts of a table's expressions. SET ROLE is no protection, because the code could reset the role.
WITH superusers AS (SELECT oid FROM pg_roles WHERE rolsuper),
expressions (class, object, owner, tree) AS (
    SELECT class, object, relowner, tree FROM (
        SELECT 'pg_class'::regclass::oid, indexrelid, indrelid, concat(indexprs, indpred) FROM pg_index
        UNION ALL SELECT 'pg_class'::regclass, partrelid, partrelid, partexprs::text FROM pg_partitioned_table
        UNION ALL SELECT tableoid, oid, conrelid, conbin::text FROM pg_constraint
        UNION ALL SELECT tableoid, oid, stxrelid, stxexprs::text FROM pg_statistic_ext
        UNION ALL SELECT d.tableoid, oid, adrelid, adbin::text FROM pg_attrdef AS d
        JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) AND attgenerated <> ''
    ) AS parts (class, object, relation, tree) JOIN pg_class ON oid = relation AND relpersistence <> 't' AND relkind <> 'm'
    UNION ALL SELECT k.tableoid, k.oid, typowner, conbin::text FROM pg_constraint AS k JOIN pg_type AS t ON t.oid = contypid
),
-- The parse trees are searched, because pg_depend omits built-in functions such as query_to_xml.
calls (class, object, owner, function) AS (
    SELECT class, object, owner, found[1]::oid FROM expressions, regexp_matches(tree, ':(?:op)?funcid (\d+)', 'g') AS found
    -- The planner can replace an operator by its negator or its commutator, also repeatedly.
    UNION SELECT class, object, owner, oprcode FROM expressions, regexp_matches(tree, ':opno (\d+)', 'g') AS found, LATERAL (
        WITH RECURSIVE related (oid) AS (
            SELECT found[1]::oid UNION SELECT unnest(ARRAY[oprcom, oprnegate]) FROM related JOIN pg_operator USING (oid))
        SELECT oprcode FROM related JOIN pg_operator USING (oid)) AS operators
    UNION SELECT t.tableoid, oid, typowner, rngsubdiff FROM pg_range JOIN pg_type AS t ON oid = rngtypid
    -- The replay finds a row with the operator = in the schema of its key's operator class, which can involve an implicit cast.
    UNION SELECT tableoid, oid, oprowner, oprcode FROM pg_operator WHERE oprname = '=' AND oprnamespace IN (SELECT opcnamespace FROM pg_opclass)
    -- Functions such as to_json look for a cast at run time.
    UNION SELECT tableoid, oid, 0, castfunc FROM pg_cast WHERE oid >= 16384 AND (castcontext = 'i' OR casttarget = 'json'::regtype)
),
findings (description) AS (
    SELECT CASE WHEN proowner IN (TABLE superusers)
        THEN format('%s would call %s with the privileges of a superuser (remove the call, or import a dump)', caller, p.oid::regprocedure)
        ELSE format('%s would run %s as a superuser (have a superuser review and own the function, or import a dump)', caller, p.oid::regprocedure) END
    FROM calls JOIN pg_proc AS p ON p.oid = function, pg_describe_object(class, object, 0) AS caller
    -- A superuser's function is unsafe too if an ordinary role chooses its arguments, and it can write or run a query.
    WHERE proowner NOT IN (TABLE superusers) OR owner NOT IN (TABLE superusers) AND (
        provolatile = 'v' AND proname <> 'clock_timestamp' OR proname ~ '_to_xml' OR NOT has_function_privilege(owner, p.oid, 'EXECUTE'))
    -- The way back would also repeat the effects of these triggers and rules.
    UNION ALL SELECT format('%s also fires on a replica (enable it without ALWAYS or REPLICA)', pg_describe_object(tableoid, oid, 0)) FROM (
        SELECT tableoid, oid FROM pg_trigger WHERE tgenabled IN ('A', 'R')
        UNION ALL SELECT tableoid, oid FROM pg_rewrite WHERE ev_enabled IN ('A', 'R')
    ) AS firing
)
-- The source's users choose the names, which are shown in terminals.
SELECT regexp_replace(description, '[[:cntrl:]]', ' ', 'g') FROM findings ORDER BY 1 LIMIT 20
