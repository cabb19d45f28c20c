-- The definitions whose result can depend on the session's time zone. Extensions are left out.
-- Patterns have dollar quotes, because a dump can turn `standard_conforming_strings` off.
WITH RECURSIVE
-- The types whose values are, or contain, a time with a zone.
zoned (oid) AS (
    SELECT unnest('{timestamptz,timetz}'::regtype[])::oid
    UNION SELECT whole FROM zoned JOIN (
        SELECT oid, typelem FROM pg_type UNION ALL SELECT oid, typbasetype FROM pg_type
        UNION ALL SELECT unnest(ARRAY[rngtypid, rngmultitypid]), rngsubtype FROM pg_range
        UNION ALL SELECT reltype, atttypid FROM pg_attribute JOIN pg_class ON pg_class.oid = attrelid WHERE reltype <> 0
    ) AS parts (whole, part) ON part = zoned.oid
),
routines AS (
    SELECT pg_proc.*, (proargtypes::oid[] || proallargtypes || prorettype) && ARRAY(TABLE zoned) AS is_zoned FROM pg_proc
),
-- PostgreSQL declares a function `STABLE` if the function reads a setting ("Function Volatility Categories" in its manual). Its own
-- objects have OIDs below 16384. A generic function, such as `concat` or `to_json`, reads the zone only for some types of argument.
readers AS (
    SELECT oid, is_zoned OR proname ~ '^jsonb_path_.*_tz$' AS always_reads FROM routines
    WHERE oid < 16384 AND provolatile = 's' AND pronargs > 0 AND (is_zoned OR proname ~ '^jsonb_path_.*_tz$'
        OR (proargtypes::oid[] || prorettype) && ARRAY['"any"', 'anyelement', 'anyarray', 'anynonarray', 'record']::regtype[]::oid[])
),
-- `source` is the SQL of a definition that the clock matters to. `tree` is the parsed form, which also has the implicit casts.
definitions (classid, objid, objsubid, source, tree) AS (
    -- An instant is the same in every zone.
    SELECT 'pg_class'::regclass, adrelid, adnum::integer,
        CASE WHEN atttypid <> 'timestamptz'::regtype THEN pg_get_expr(adbin, adrelid) END, adbin::text
    FROM pg_attrdef JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum)
    UNION ALL SELECT 'pg_type'::regclass, oid, 0, CASE WHEN typbasetype <> 'timestamptz'::regtype THEN typdefault END, typdefaultbin::text
    FROM pg_type
    UNION ALL SELECT 'pg_class'::regclass, ev_class, 0, pg_get_ruledef(oid), concat(ev_qual, ev_action) FROM pg_rewrite WHERE oid >= 16384
    UNION ALL SELECT 'pg_proc'::regclass, oid, 0, pg_get_functiondef(oid), concat(proargdefaults, prosqlbody)
    FROM pg_proc WHERE prokind IN ('f', 'p') AND oid >= 16384
    UNION ALL SELECT CASE conrelid WHEN 0 THEN 'pg_type'::regclass ELSE 'pg_class' END, greatest(conrelid, contypid), 0,
        pg_get_expr(conbin, conrelid), conbin::text
    FROM pg_constraint
    UNION ALL SELECT 'pg_class'::regclass, polrelid, 0, concat_ws(' ', pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid)),
        concat(polqual, polwithcheck)
    FROM pg_policy
    UNION ALL SELECT 'pg_class'::regclass, tgrelid, 0, pg_get_triggerdef(oid), tgqual::text FROM pg_trigger WHERE tgqual IS NOT NULL
),
-- The names through which the text of a routine can reach a time with a zone. The pattern keeps the letters of any script together.
separator (pattern) AS (VALUES ($$[^0-9a-z_\u0080-\U0010ffff]+$$)),
zoned_words (word) AS (
    SELECT regexp_split_to_table(lower(name COLLATE "C"), pattern) FROM separator, (
        SELECT typname FROM pg_type WHERE oid IN (TABLE zoned)
        UNION SELECT proname FROM routines WHERE is_zoned AND (oid >= 16384 OR oid IN (SELECT oid FROM readers))
            AND proname NOT IN ('date', 'time', 'timestamp', 'extract', 'date_part', 'to_char', 'generate_series', 'in_range', 'overlaps')
        -- `EXECUTE` runs any statement, and `zone` is part of `timestamp with time zone` and of `AT TIME ZONE`.
        UNION VALUES ('execute'::name), ('zone')
    ) AS names (name)
),
dependent (classid, objid, objsubid) AS (
    SELECT classid, objid, objsubid FROM definitions
    WHERE source ~* $$\m(now|timeofday|(clock|statement|transaction)_timestamp)\s*\(|\m(current_(date|time|timestamp)|localtime|localtimestamp)\M|'(now|today|tomorrow|yesterday)'$$
        OR (SELECT bool_or(always_reads) OR (count(readers.oid) > 0 OR tree ~ '[{](COERCEVIAIO|ROWCOMPAREEXPR|XMLEXPR|JSON)')
                AND bool_or(parts[1] ~ 'type' AND parts[2]::oid IN (TABLE zoned))
            FROM regexp_matches(tree, $$:(\w*funcid|aggfnoid|winfnoid|\w*type) (\d+)$$, 'g') AS parts
                LEFT JOIN readers ON parts[1] !~ 'type' AND readers.oid = parts[2]::oid)
    -- PostgreSQL keeps most routines as text, in which even an assignment can be a cast. So any contact with such a time counts.
    UNION SELECT 'pg_proc'::regclass, oid, 0 FROM routines, separator
    WHERE oid >= 16384 AND prokind IN ('f', 'p') AND prosqlbody IS NULL AND (is_zoned
        OR oid IN (SELECT tgfoid FROM pg_trigger JOIN pg_class ON pg_class.oid = tgrelid WHERE reltype IN (TABLE zoned))
        OR EXISTS (SELECT FROM regexp_split_to_table(lower(prosrc COLLATE "C"), pattern) AS used WHERE used <> '' AND used IN (TABLE zoned_words)))
)
SELECT classid, objid, objsubid, (pg_identify_object(classid, objid, 0)).schema AS nspname FROM dependent
WHERE objid >= 16384 AND (classid, objid) NOT IN (SELECT classid, objid FROM pg_depend WHERE deptype = 'e')
