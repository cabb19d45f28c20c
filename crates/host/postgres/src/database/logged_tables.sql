-- Makes each new unlogged table and sequence of the application logged (logged_tables.rs). It runs after fence.sql, under the same
-- rules, and is safe to repeat.
CREATE OR REPLACE FUNCTION dujiang.ensure_logged() RETURNS event_trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    relation record;
BEGIN
    FOR relation IN
        SELECT c.oid::regclass AS name, relkind FROM pg_event_trigger_ddl_commands() WITH ORDINALITY AS command
        JOIN pg_class AS c ON (c.tableoid, c.oid) = (classid, objid)
        WHERE relpersistence = 'u' AND relkind IN ('r', 'S') AND schema_name <> 'dujiang'
        GROUP BY c.oid, relkind ORDER BY relkind = 'S', min(ordinality)
    LOOP
        -- The sequence of a column has changed together with its table.
        CONTINUE WHEN (SELECT relpersistence <> 'u' FROM pg_class WHERE oid = relation.name);
        BEGIN
            EXECUTE format('ALTER %s %s SET LOGGED', CASE relation.relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END, relation.name);
            RAISE NOTICE '% is logged, so that a move or a failover keeps its data', relation.name;
        EXCEPTION WHEN invalid_table_definition THEN
            -- The table references an older unlogged table, which the agent changes first.
            NULL;
        END;
    END LOOP;
END
$$;
-- Event triggers fire in the order of their names, and a change feed must see the result.
DROP EVENT TRIGGER IF EXISTS dujiang_ensure_logged;
CREATE EVENT TRIGGER dujiang_ensure_logged ON ddl_command_end
    WHEN TAG IN ('CREATE TABLE', 'CREATE TABLE AS', 'SELECT INTO', 'ALTER TABLE', 'CREATE SEQUENCE', 'ALTER SEQUENCE', 'CREATE SCHEMA')
    EXECUTE FUNCTION dujiang.ensure_logged();
