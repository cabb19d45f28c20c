-- One row of JSON for each of the application's tables, in the form of `masking::Table`. It continues a WITH RECURSIVE
-- clause that defines `relations`.
tables AS (
    SELECT oid, relkind, coalesce(pg_partition_root(oid)::oid, oid) AS root FROM relations
    WHERE relkind IN ('r', 'p')
        AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = relations.oid AND deptype = 'e')
),
base_types (oid, base) AS (
    SELECT oid, oid FROM pg_type WHERE typtype = 'b'
    UNION ALL SELECT pg_type.oid, base FROM pg_type JOIN base_types ON typbasetype = base_types.oid
),
-- A column that a partition key uses, even in an expression, depends on its own table.
bounded AS (
    SELECT root, attname FROM tables
    JOIN pg_partitioned_table ON partrelid = tables.oid AND partstrat <> 'h'
    JOIN pg_depend ON classid = 'pg_class'::regclass AND objid = tables.oid AND refobjid = tables.oid AND deptype = 'i'
    JOIN pg_attribute ON attrelid = tables.oid AND attnum = objsubid
),
foreign_keys AS (
    SELECT child.root, own.attname, jsonb_agg(DISTINCT jsonb_build_array(parent.root::regclass::text, other.attname)) AS targets
    FROM pg_constraint CROSS JOIN unnest(conkey, confkey) AS pair (own_number, other_number)
    JOIN tables AS child ON child.oid = conrelid
    JOIN tables AS parent ON parent.oid = confrelid
    JOIN pg_attribute AS own ON own.attrelid = conrelid AND own.attnum = own_number
    JOIN pg_attribute AS other ON other.attrelid = confrelid AND other.attnum = other_number
    GROUP BY 1, 2
),
columns AS (
    SELECT tables.root, json_agg(json_build_object(
        'name', a.attname,
        'family', CASE
            WHEN typcategory = 'S' OR base = 'uuid'::regtype THEN 'text'
            WHEN base = ANY ('{int2,int4,int8,numeric}'::regtype[]) THEN 'number'
            WHEN base = 'bytea'::regtype THEN 'binary'
            WHEN base = ANY ('{date,timestamp,timestamptz}'::regtype[]) THEN 'date'
            ELSE 'other' END,
        'is_required', attnotnull,
        'has_bounds', (tables.root, a.attname) IN (TABLE bounded),
        'references', coalesce(targets, '[]')) ORDER BY attnum) AS columns
    FROM tables JOIN pg_attribute AS a ON attrelid = tables.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
    LEFT JOIN base_types ON base_types.oid = atttypid
    LEFT JOIN pg_type ON pg_type.oid = base
    LEFT JOIN foreign_keys ON (foreign_keys.root, foreign_keys.attname) = (tables.root, a.attname)
    WHERE tables.oid = tables.root GROUP BY 1
),
storage AS (SELECT root, json_agg(oid::regclass::text) AS storage FROM tables WHERE relkind = 'r' GROUP BY 1)
SELECT json_build_object('name', root::regclass::text, 'columns', coalesce(columns, '[]'), 'storage', coalesce(storage, '[]'))
FROM tables LEFT JOIN columns USING (root) LEFT JOIN storage USING (root) WHERE oid = root ORDER BY root::regclass::text
