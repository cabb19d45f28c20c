-- Makes the unlogged tables and sequences of the application logged, in one transaction (unlogged_tables.rs). In single-user
-- mode, an empty line would end the statement.
SET search_path = pg_catalog, pg_temp;
DO $$
DECLARE
    relations oid[] := ARRAY(
        SELECT c.oid FROM pg_class AS c JOIN pg_roles AS r ON r.oid = relowner
        WHERE relpersistence = 'u' AND relkind IN ('r', 'S') AND NOT rolsuper);
    keys text[] := '{}';
    item record;
    statement text;
BEGIN
    -- A logged table must not reference an unlogged table, and the references can form a cycle.
    FOR item IN
        SELECT conrelid::regclass AS owner, conname, pg_get_constraintdef(oid) AS definition FROM pg_constraint
        WHERE conrelid = ANY (relations) AND confrelid = ANY (relations)
    LOOP
        EXECUTE format('ALTER TABLE %s DROP CONSTRAINT %I', item.owner, item.conname);
        keys := keys || format('ALTER TABLE %s ADD CONSTRAINT %I %s', item.owner, item.conname, item.definition);
    END LOOP;
    FOR item IN SELECT oid::regclass AS name, relkind FROM pg_class WHERE oid = ANY (relations) ORDER BY relkind = 'S' LOOP
        EXECUTE format('ALTER %s %s SET LOGGED', CASE item.relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END, item.name);
    END LOOP;
    FOREACH statement IN ARRAY keys LOOP
        EXECUTE statement;
    END LOOP;
END
$$;
