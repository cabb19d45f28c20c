-- The collations that the database uses and whose order depends on a library. `C` and `POSIX` have no version.
-- The database's own collation has the fixed OID 100, and its version is in pg_database.
WITH used (oid) AS (
    SELECT attcollation FROM pg_attribute WHERE NOT attisdropped
    UNION SELECT rngcollation FROM pg_range
    UNION SELECT unnest(partcollation::oid[]) FROM pg_partitioned_table
    UNION SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass
),
collations (oid, name, provider, icu_locale, recorded, provided) AS (
    -- PostgreSQL 17 renamed the columns with the locale.
    SELECT 100::oid, 'default', datlocprovider, coalesce(to_jsonb(d) ->> 'datlocale', to_jsonb(d) ->> 'daticulocale'),
        datcollversion, coalesce(pg_database_collation_actual_version(oid), 'none')
    FROM pg_database AS d WHERE datname = current_database() AND datcollversion IS NOT NULL
    UNION ALL
    SELECT oid, oid::regcollation::text, collprovider, coalesce(to_jsonb(c) ->> 'colllocale', to_jsonb(c) ->> 'colliculocale'),
        collversion, coalesce(pg_collation_actual_version(oid), 'none')
    FROM pg_collation AS c WHERE oid <> 100 AND collversion IS NOT NULL AND oid IN (TABLE used)
),
mismatched (oid) AS (SELECT oid FROM collations WHERE recorded <> provided)
