-- The name of each object, and a digest of its definition as this server prints it. It ends a WITH clause that defines `schemas` and
-- `tables` (schema.rs). Sequences are left out, because a split hook gives each unit its own range.
definitions (object, definition) AS (
    SELECT 'relation ' || name, concat_ws(' ', relrowsecurity, relforcerowsecurity, pg_get_partkeydef(oid),
        pg_get_viewdef(oid, true), ARRAY(SELECT option FROM unnest(reloptions) AS option WHERE option ~ '^(security_|check_option)' ORDER BY 1))
    FROM tables JOIN pg_class USING (oid)
    UNION ALL SELECT concat('column ', name, '.', attname),
        concat_ws(' ', pg_get_expr(adbin, adrelid, true), attidentity, attgenerated, attcollation::regcollation)
    FROM tables JOIN pg_attribute ON attrelid = tables.oid AND attnum > 0 AND NOT attisdropped
    LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
    UNION ALL SELECT 'index ' || indexrelid::regclass, pg_get_indexdef(indexrelid, 0, true)
    FROM tables JOIN pg_index ON indrelid = tables.oid AND indisvalid
    UNION ALL SELECT concat('constraint ', conname, ' on ', name), pg_get_constraintdef(k.oid, true)
    FROM tables JOIN pg_constraint AS k ON conrelid = tables.oid AND contype <> 'n' AND conparentid = 0
    UNION ALL SELECT concat('trigger ', tgname, ' on ', name), pg_get_triggerdef(t.oid, true)
    FROM tables JOIN pg_trigger AS t ON tgrelid = tables.oid AND NOT tgisinternal
    UNION ALL SELECT concat('rule ', rulename, ' on ', name), concat_ws(' ', ev_enabled, pg_get_ruledef(r.oid, true))
    FROM tables JOIN pg_rewrite AS r ON ev_class = tables.oid AND ev_type <> '1'
    UNION ALL SELECT concat('policy ', polname, ' on ', name), concat(polcmd, polpermissive,
        ARRAY(SELECT unnest(polroles)::regrole::text ORDER BY 1), pg_get_expr(polqual, polrelid, true), ';', pg_get_expr(polwithcheck, polrelid, true))
    FROM tables JOIN pg_policy ON polrelid = tables.oid
    UNION ALL SELECT 'function ' || oid::regprocedure, pg_get_functiondef(oid) FROM pg_proc AS p
    WHERE pronamespace IN (TABLE schemas) AND prokind <> 'a'
        AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (p.tableoid, p.oid, 'e'))
    UNION ALL SELECT 'type ' || oid::regtype, concat_ws(' ', format_type(typbasetype, typtypmod), typnotnull, pg_get_expr(typdefaultbin, 0, true),
        ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = t.oid ORDER BY enumsortorder),
        ARRAY(SELECT pg_get_constraintdef(oid, true) FROM pg_constraint WHERE contypid = t.oid ORDER BY 1))
    FROM pg_type AS t WHERE typnamespace IN (TABLE schemas) AND typtype IN ('d', 'e')
)
-- A unit that a split or an upgrade has created has parsed the printed definitions again. The cast of a list such as IN ('a', 'b') then
-- moves from the array to its elements, and a constant in a view gets the name of its type.
SELECT object, encode(sha256(textsend(regexp_replace(
    replace(replace(definition, ']::text[]', ']'), '::character varying::text', '::character varying'),
    $re$(('|NULL)::[\w ."\[\]]+) AS ("[^"]+"|\w+)$re$, '\1', 'g'))), 'hex') AS definition
FROM definitions
