-- Each materialized view, after those that it reads: its name in markers, its name in SQL, whether it is populated, and whether it has
-- the index that a concurrent refresh needs.
WITH RECURSIVE reads (view, relation) AS (
    SELECT oid, oid FROM pg_class WHERE relkind = 'm'
    UNION SELECT view, refobjid FROM reads JOIN pg_rewrite ON ev_class = relation AND ev_type = '1'
    JOIN pg_depend ON (classid, objid, refclassid) = (pg_rewrite.tableoid, pg_rewrite.oid, 'pg_class'::regclass)
)
-- A view reads all that its inputs read, and more.
SELECT nspname || ' ' || relname AS key, view::regclass AS name, relispopulated AS is_populated,
    view IN (SELECT indrelid FROM pg_index WHERE indisunique AND indisvalid AND indpred IS NULL AND indexprs IS NULL) AS has_unique_index
FROM reads JOIN pg_class ON oid = view JOIN pg_namespace ON pg_namespace.oid = relnamespace
GROUP BY 1, view, 3 ORDER BY count(*), view
