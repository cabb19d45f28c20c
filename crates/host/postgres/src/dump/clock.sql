-- The definitions that read the clock, and whose result can thus depend on the session's time zone. Extensions are left out.
SELECT classid, objid, objsubid, (pg_identify_object(classid, objid, 0)).schema AS nspname FROM (
    SELECT 'pg_class'::regclass, adrelid, adnum::integer, definition
    FROM pg_attrdef JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum), pg_get_expr(adbin, adrelid) AS definition
    -- An instant is the same in every zone, unless it was computed from a date or a local time.
    WHERE atttypid <> 'timestamptz'::regtype OR definition ~* 'date|local|time ?zone'
    UNION ALL SELECT 'pg_type'::regclass, oid, 0, typdefault FROM pg_type WHERE typbasetype <> 'timestamptz'::regtype
    UNION ALL SELECT 'pg_class'::regclass, ev_class, 0, pg_get_ruledef(oid) FROM pg_rewrite
    UNION ALL SELECT 'pg_proc'::regclass, oid, 0, pg_get_functiondef(oid) FROM pg_proc WHERE prokind IN ('f', 'p')
    UNION ALL SELECT 'pg_class'::regclass, conrelid, 0, pg_get_expr(conbin, conrelid) FROM pg_constraint
    UNION ALL SELECT 'pg_type'::regclass, contypid, 0, pg_get_expr(conbin, conrelid) FROM pg_constraint
    UNION ALL SELECT 'pg_class'::regclass, polrelid, 0, concat_ws(' ', pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid)) FROM pg_policy
) AS definitions (classid, objid, objsubid, definition)
-- PostgreSQL's own objects have lower OIDs.
WHERE objid >= 16384 AND (classid, objid) NOT IN (SELECT classid, objid FROM pg_depend WHERE deptype = 'e')
    AND definition ~* $$\m(now|timeofday|(clock|statement|transaction)_timestamp)\s*\(|\m(current_(date|time|timestamp)|localtime|localtimestamp)\M|'(now|today|tomorrow|yesterday)'$$
