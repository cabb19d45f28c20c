-- A row for each column of each published table that is not generated, and one for a table without any: the table's OID, its
-- name, whether it is partitioned, the column's name and, for a column of the key, its equality operator and its type.
SELECT c.oid, c.oid::regclass AS name, relkind = 'p' AS is_partitioned, attname AS column_name, (
        SELECT format('OPERATOR(%s.=)', opcnamespace::regnamespace)
        FROM pg_index, unnest(indkey::int2[], indclass::oid[]) AS key (number, class) JOIN pg_opclass ON pg_opclass.oid = class
        WHERE indrelid = c.oid AND (indisprimary OR indisreplident) AND number = attnum LIMIT 1
    ) AS equality, format_type(atttypid, atttypmod) AS column_type,
    -- Identifies the table on any version.
    (SELECT ARRAY[nspname, relname] FROM pg_namespace WHERE oid = relnamespace) AS key
FROM pg_publication AS p JOIN pg_publication_rel ON prpubid = p.oid JOIN pg_class AS c ON c.oid = prrelid
LEFT JOIN pg_attribute ON attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
WHERE pubname = '_transfer'
