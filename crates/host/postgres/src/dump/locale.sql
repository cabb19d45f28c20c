-- The objects whose results can depend on the database's locale: every routine, and every column that can hold or yield text.
-- Extensions are left out.
WITH RECURSIVE
-- Booleans, times, shapes, addresses, numbers, intervals and bits, and the arrays and domains of those.
textless (oid) AS (
    SELECT oid FROM pg_type
    WHERE typtype = 'b' AND typcategory IN ('B', 'D', 'G', 'I', 'N', 'T', 'V') OR oid IN ('uuid'::regtype, 'bytea'::regtype)
    UNION SELECT pg_type.oid FROM textless JOIN pg_type ON textless.oid IN (typelem, typbasetype)
),
dependent (classid, objid, objsubid) AS (
    SELECT 'pg_class'::regclass, attrelid, attnum::integer FROM pg_attribute JOIN pg_class ON pg_class.oid = attrelid
    WHERE attnum > 0 AND NOT attisdropped AND relkind NOT IN ('i', 'I') AND atttypid NOT IN (TABLE textless)
    UNION ALL SELECT 'pg_proc'::regclass, oid, 0 FROM pg_proc
)
SELECT classid, objid, objsubid, (pg_identify_object(classid, objid, 0)).schema AS nspname FROM dependent
WHERE objid >= 16384 AND (classid, objid) NOT IN (SELECT classid, objid FROM pg_depend WHERE deptype = 'e')
