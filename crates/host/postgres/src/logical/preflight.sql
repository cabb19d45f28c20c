-- What logical replication cannot copy, and what it changes: whether it is an obstacle, and a description (PostgreSQL manual,
-- "Logical Replication", "Publication" and "Restrictions"). It ends a WITH clause that defines `objects` and `identities`.

-- Without a key, a subscriber compares whole rows. These are the types of their columns, and the types that those consist of.
compared_types (relation, attname, type) AS (
    SELECT oid, attname, atttypid FROM identities JOIN pg_attribute ON attrelid = oid AND attnum > 0 AND NOT attisdropped
    WHERE needs_full AND NOT has_primary_key AND relkind = 'r'
    UNION SELECT relation, attname, part FROM compared_types JOIN pg_type ON oid = type, LATERAL (
        SELECT typbasetype WHERE typtype = 'd'
        UNION ALL SELECT typelem WHERE typsubscript = 'array_subscript_handler'::regproc
        UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0 AND NOT attisdropped) AS parts (part)
),
types_with_equality AS (
    SELECT opcintype FROM pg_opclass JOIN pg_am ON pg_am.oid = opcmethod WHERE opcdefault AND amname IN ('btree', 'hash')
),
relations AS (SELECT c.* FROM objects JOIN pg_class AS c ON (c.tableoid, c.oid) = (class, objects.oid)),
-- The unlogged tables that each table references, also indirectly.
unlogged_references (relation, referenced) AS (
    SELECT conrelid, confrelid FROM pg_constraint JOIN relations ON relations.oid = confrelid WHERE relpersistence = 'u' AND conrelid <> confrelid
    UNION SELECT relation, confrelid FROM unlogged_references JOIN pg_constraint ON conrelid = referenced AND confrelid NOT IN (0, conrelid)
),
obstacles (description) AS (
    SELECT format('%s %s cannot be copied (drop it)', type, identity) FROM objects, pg_identify_object(class, oid, 0)
    WHERE type = 'foreign table' OR class <> ALL ('{pg_namespace, pg_extension, pg_class, pg_attrdef, pg_constraint, pg_trigger,
        pg_rewrite, pg_policy, pg_statistic_ext, pg_type, pg_proc, pg_cast, pg_operator, pg_collation, pg_conversion, pg_ts_dict,
        pg_ts_config, pg_default_acl}'::regclass[])
    UNION ALL SELECT format('schema %I has a name that the platform reserves (rename it)', nspname) FROM pg_namespace
    WHERE nspname ~ '^dujiang_altered_' AND nspowner NOT IN (SELECT oid FROM pg_roles WHERE rolsuper)
    UNION ALL SELECT 'the database has large objects (store them as bytea)' WHERE EXISTS (SELECT FROM pg_largeobject_metadata)
    -- PostgreSQL can make neither of these tables logged.
    UNION ALL SELECT format('%s is partitioned and unlogged (create it again without UNLOGGED)', oid::regclass)
    FROM relations WHERE relpersistence = 'u' AND relkind = 'p'
    UNION ALL SELECT format('%s is unlogged, and its foreign keys form a cycle (drop one of them, use SET LOGGED, and add the key again)',
        relation::regclass) FROM unlogged_references WHERE relation = referenced
    UNION ALL SELECT format('the owner of %s lacks SELECT or INSERT on it (grant them)', oid::regclass) FROM tables
    WHERE oid = root AND NOT (has_table_privilege(relowner, oid, 'SELECT') AND has_table_privilege(relowner, oid, 'INSERT'))
    -- A subscriber checks every row. A table's check constraint is therefore added after the copy (unvalidated_checks.rs), unless
    -- a child table has its own version of the constraint.
    UNION ALL SELECT format('constraint %s is not valid (use VALIDATE CONSTRAINT)', identity)
    FROM pg_constraint AS own, pg_identify_object(tableoid, oid, 0)
    WHERE NOT convalidated AND contype IN ('c', 'n') AND (conrelid IN (SELECT oid FROM tables) OR (tableoid, oid) IN (TABLE objects))
        AND (contype = 'n' OR conrelid = 0 OR EXISTS (
            SELECT FROM pg_inherits JOIN pg_constraint AS child ON (child.conrelid, child.conname) = (inhrelid, own.conname)
            WHERE inhparent = own.conrelid AND (child.convalidated OR child.conislocal OR child.coninhcount > 1)))
    UNION ALL SELECT format('%s has no primary key, and type %s of its column %I has no equality operator (add a key)',
        relation::regclass, type::regtype, attname)
    FROM compared_types JOIN pg_type ON oid = type
    WHERE typtype = 'b' AND typsubscript <> 'array_subscript_handler'::regproc AND type NOT IN (TABLE types_with_equality)
        AND NOT EXISTS (SELECT FROM pg_cast WHERE (castsource, castmethod, castcontext) = (type, 'b', 'i')
            AND casttarget IN (TABLE types_with_equality))
    -- Generated columns are not published, and PostgreSQL 18 would reject the application's updates.
    UNION ALL SELECT format('the replica identity of %s includes the generated column %I (use a key without it)', oid::regclass, attname)
    FROM identities JOIN pg_attribute ON attrelid = oid AND attgenerated <> '' AND NOT attisdropped AND (needs_full OR attname = ANY (key))
),
notes (description) AS (
    SELECT format('%s has no key to replicate by, and gets REPLICA IDENTITY FULL', oid::regclass) FROM identities WHERE needs_full AND NOT is_full
    UNION ALL SELECT format('%s is unlogged, and is locked while it is made logged', oid::regclass) FROM relations
    WHERE relkind = 'r' AND relpersistence = 'u'
    UNION ALL SELECT format('materialized view %s is refreshed, not copied', oid::regclass) FROM relations WHERE relkind = 'm' AND relispopulated
    UNION ALL SELECT format('the invalid index %s is omitted', oid::regclass) FROM pg_index JOIN pg_class ON oid = indexrelid
    WHERE NOT indisvalid AND relkind = 'i'
)
-- Only the first findings are shown, so the notes about long locks come first.
SELECT * FROM (SELECT true AS is_obstacle, description FROM obstacles UNION ALL SELECT false, description FROM notes) AS findings
ORDER BY description NOT LIKE '% is unlogged, %', description
