-- Begins a WITH clause. `objects` has the catalog and the OID of everything that the application has created.
--
-- It starts from all that initdb has not created, whose OIDs begin at 16384, and subtracts the objects of the platform, the members of
-- extensions and internal objects. An object of an unknown kind is therefore included. The caller defines `created` (class, oid) before it.
excluded (class, oid) AS (
    SELECT tableoid, oid FROM pg_namespace WHERE nspname ~ '^(pg_temp_|pg_toast|pg_dujiang_feed$|information_schema$|dujiang$|dujiang_altered_)'
    UNION ALL SELECT tableoid, oid FROM pg_event_trigger WHERE evtfoid::regproc::text ~ '^(pg_)?dujiang[._]'
    UNION ALL SELECT tableoid, oid FROM pg_publication WHERE pubname = '_transfer'
    UNION ALL SELECT tableoid, oid FROM pg_extension WHERE extname = 'pg_stat_statements'
    -- An extension's members depend on its version. PostgreSQL derives array types, row types and range constructors.
    UNION ALL SELECT classid, objid FROM pg_depend WHERE objid >= 16384
        AND (deptype = 'e' OR deptype = 'i' AND classid IN ('pg_type'::regclass, 'pg_proc'::regclass, 'pg_cast'::regclass))
    UNION ALL SELECT tableoid, oid FROM pg_class WHERE relkind = 't' AND oid >= 16384
    UNION ALL SELECT tableoid, oid FROM pg_trigger WHERE tgisinternal
    -- PostgreSQL 18 repeats `attnotnull` as a constraint, and has other names for the foreign keys that it derives for partitions.
    UNION ALL SELECT tableoid, oid FROM pg_constraint WHERE contype = 'n' OR contype = 'f' AND conparentid <> 0
    -- What a failed CREATE INDEX CONCURRENTLY has left.
    UNION ALL SELECT c.tableoid, oid FROM pg_class AS c JOIN pg_index ON indexrelid = oid WHERE NOT indisvalid AND relkind = 'i'
    UNION SELECT part.* FROM excluded, LATERAL (
        SELECT classid, objid FROM pg_depend WHERE (refclassid, refobjid) = (class, oid) AND objid >= 16384
            AND (deptype IN ('a', 'i') OR class = 'pg_namespace'::regclass) OFFSET 0) AS part
),
objects (class, oid) AS MATERIALIZED (
    TABLE created UNION SELECT tableoid, oid FROM pg_namespace WHERE nspname = 'public' EXCEPT TABLE excluded
)
