-- Loads a session's catalog caches by planning its prepared statements, and a query of each table. EXPLAIN executes
-- nothing, so a standby accepts it for writes too.
DO $$
DECLARE
    statement text;
BEGIN
    -- A custom plan would be simplified to nothing for null arguments.
    SET LOCAL plan_cache_mode = force_generic_plan;
    FOR statement IN
        SELECT concat('EXECUTE ', quote_ident(name),
            (SELECT '(' || string_agg('NULL', ', ') || ')' FROM unnest(parameter_types)))
        FROM pg_prepared_statements
        UNION ALL
        (SELECT format('SELECT * FROM %s FOR UPDATE', oid::regclass) FROM pg_class
         WHERE relkind = 'r' AND relnamespace = 'public'::regnamespace ORDER BY relpages DESC, oid LIMIT 64)
    LOOP
        BEGIN
            EXECUTE 'EXPLAIN ' || statement;
        EXCEPTION WHEN OTHERS THEN
            -- Its first real execution reports the error.
        END;
    END LOOP;
END
$$
