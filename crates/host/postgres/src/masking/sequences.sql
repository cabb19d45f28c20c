-- Restarts each sequence that a masked column owns or uses in its default. For an integer column, also returns a statement
-- that advances the sequence beyond the column's values. It continues a WITH clause that defines `masked`.
columns AS (SELECT * FROM masked JOIN pg_attribute ON attrelid = relation::regclass AND attname = name),
used AS (
    SELECT relation, name, atttypid, pg_get_serial_sequence(relation, name)::regclass::oid AS sequence FROM columns
    UNION SELECT relation, name, atttypid, refobjid FROM columns
    JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
    JOIN pg_depend ON (classid, objid, refclassid) = ('pg_attrdef'::regclass, pg_attrdef.oid, 'pg_class'::regclass)
)
SELECT CASE WHEN seqincrement > 0 AND atttypid = ANY ('{int2,int4,int8}'::regtype[]) THEN format(
        'SELECT setval(%L, least(greatest(max(%I), (SELECT last_value FROM %1$s)), %3$s)) FROM %4$s;',
        seqrelid::regclass, name, seqmax, relation) END AS advance,
    setval(seqrelid, seqstart, false)
FROM used JOIN pg_sequence ON seqrelid = sequence
