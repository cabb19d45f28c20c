-- Writes the queries that read a database's system catalogs, from the server's own description of them. It returns `created` for
-- objects.sql and `definitions` for inventory.sql.
--
-- Every catalog and every column is read unless it is listed here. OIDs and column numbers become names.
WITH foreign_keys AS MATERIALIZED (SELECT * FROM pg_get_catalog_foreign_keys()),
-- A row describes an object, or else a part of the object to which the first column of its primary key refers.
catalogs AS (
    SELECT c.oid, relname, key[1] AS object, key[2:] AS part, coalesce(pktable::oid, c.oid) AS class
    FROM pg_class AS c JOIN pg_index ON indrelid = c.oid AND indisprimary
    CROSS JOIN LATERAL (SELECT CASE relname WHEN 'pg_enum' THEN '{enumtypid,enumlabel}' WHEN 'pg_attribute' THEN '{attrelid,attname}'
        ELSE ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = indexrelid ORDER BY attnum) END) AS keys (key)
    LEFT JOIN foreign_keys ON fktable = c.oid AND fkcols = key[:1]
    WHERE relnamespace = 'pg_catalog'::regnamespace AND NOT relisshared AND relname NOT IN (
        -- Data and state, not definitions.
        'pg_statistic', 'pg_statistic_ext_data', 'pg_largeobject', 'pg_largeobject_metadata', 'pg_subscription_rel', 'pg_init_privs',
        -- Only a superuser can read it, and the preflight rejects its foreign server.
        'pg_user_mapping',
        -- They refer to objects of any catalog, so inventory.sql reads them.
        'pg_description', 'pg_seclabel')
),
ignored (name) AS (SELECT unnest(ARRAY[
    -- Storage, statistics, and hints that PostgreSQL clears lazily.
    'relfilenode', 'relpages', 'reltuples', 'relallvisible', 'relallfrozen', 'relfrozenxid', 'relminmxid', 'relrewrite',
    'relhasindex', 'relhasrules', 'relhastriggers', 'relhassubclass', 'relispopulated', 'indcheckxmin', 'attcacheoff',
    -- The history of a definition, which has no effect on queries.
    'relnatts', 'atthasmissing', 'attmissingval', 'attndims', 'typndims', 'attislocal', 'attinhcount', 'conislocal', 'coninhcount',
    'conindid', 'typdefault',
    -- They belong to the installation.
    'extversion', 'extconfig', 'extcondition', 'collversion'
])),
-- The columns with an expression or a list of them: its text, and the FROM clause that gives its variables a meaning.
scalars (name, expression, scope) AS (VALUES
    ('adbin', 'pg_get_expr(adbin, adrelid)', 'adrelid::regclass'),
    ('conbin', 'pg_get_expr(conbin, conrelid)', $$coalesce(nullif(conrelid, 0)::regclass::text,
        (SELECT format('(SELECT NULL::%s) AS domain (value)', format_type(typbasetype, typtypmod)) FROM pg_type WHERE oid = contypid))$$),
    ('indexprs', 'pg_get_expr(indexprs, indrelid)', 'indrelid::regclass'),
    ('indpred', 'pg_get_expr(indpred, indrelid)', 'indrelid::regclass'),
    ('partexprs', 'pg_get_expr(partexprs, partrelid)', 'partrelid::regclass'),
    ('polqual', 'pg_get_expr(polqual, polrelid)', 'polrelid::regclass'),
    ('polwithcheck', 'pg_get_expr(polwithcheck, polrelid)', 'polrelid::regclass'),
    ('proargdefaults', 'pg_get_expr(proargdefaults, 0)', 'NULL'),
    ('stxexprs', 'pg_get_expr(stxexprs, stxrelid)', 'stxrelid::regclass'),
    ('typdefaultbin', 'pg_get_expr(typdefaultbin, 0)', 'NULL'),
    ('tgqual', $$substring(pg_get_triggerdef(oid), ' WHEN (.*) EXECUTE FUNCTION ')$$, $$format('%s AS old, %1$s AS new', tgrelid::regclass)$$)
),
special (name, expression) AS (VALUES
    -- Dropped columns and added labels leave gaps. A dump moves inherited columns to the front.
    ('attnum', 'CASE WHEN NOT bool_or(attinhcount > 0) OVER (PARTITION BY attrelid) THEN rank() OVER (PARTITION BY attrelid ORDER BY attnum) END'),
    ('enumsortorder', 'rank() OVER (PARTITION BY enumtypid ORDER BY enumsortorder)'),
    ('confdelsetcols', 'ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = conrelid AND attnum = ANY (confdelsetcols) ORDER BY 1)'),
    ('connoinherit', 'connoinherit AND contype = ''c'''),
    ('attstattarget', 'nullif(attstattarget, -1)'),
    ('stxstattarget', 'nullif(stxstattarget, -1)'),
    -- Since PostgreSQL 15.20, the server keeps its own version of each column here. A dump omits it.
    ('attoptions', $$ARRAY(SELECT option FROM unnest(attoptions) AS option WHERE NOT starts_with(option, 'pg_attver=') ORDER BY 1)$$),
    ('reloptions', 'ARRAY(SELECT unnest(reloptions) ORDER BY 1)'),
    ('reltoastrelid', '(SELECT reloptions FROM pg_class AS toast WHERE toast.oid = entry.reltoastrelid)'),
    ('proconfig', 'translate(proconfig::text, ''\" '', '''')'),
    -- An ICU locale moved out of these columns in PostgreSQL 15, and is normalized since 16.
    ('collcollate', 'CASE WHEN collprovider <> ''i'' THEN collcollate END'),
    ('collctype', 'CASE WHEN collprovider <> ''i'' THEN collctype END'),
    ('colliculocale', 'coalesce(substring(colliculocale, ''^[a-z]+''), ''und'')'),
    -- Parse trees become statements for deparse.sql. One that is not listed contains OIDs, and so never compares equal.
    ('relpartbound', 'pg_get_expr(relpartbound, 0)'),
    ('prosqlbody', 'CASE WHEN prosqlbody IS NOT NULL THEN pg_get_functiondef(oid) END'),
    ('ev_action', $$CASE ev_type WHEN '1' THEN pg_get_viewdef(ev_class) ELSE pg_get_ruledef(oid) END$$),
    ('ev_qual', 'NULL::text')
    UNION ALL SELECT name, format($$'SELECT ROW(' || %s || concat(') IS NULL AS result', ' FROM ' || %s)$$, expression, scope) FROM scalars
),
-- The privileges that a null stands for.
default_privileges (name, expression) AS (VALUES
    ('relacl', 'acldefault(CASE relkind WHEN ''S'' THEN ''s'' ELSE ''r'' END::"char", relowner)'),
    ('nspacl', 'acldefault(''n'', nspowner)'),
    ('proacl', 'acldefault(''f'', proowner)'),
    ('typacl', 'acldefault(''T'', typowner)')
),
columns AS (
    SELECT attrelid, attname, CASE
            WHEN atttypid = 'pg_node_tree'::regtype THEN 'expression'
            WHEN atttypid = 'aclitem[]'::regtype OR pktable = 'pg_authid'::regclass THEN 'privilege'
            WHEN pktable IS NOT NULL THEN 'reference' ELSE 'value'
        END AS kind, CASE
            WHEN special.expression IS NOT NULL THEN special.expression
            -- MAINTAIN is new in PostgreSQL 17. The application is a member of every grantor, and so has every grant option.
            WHEN atttypid = 'aclitem[]'::regtype THEN format(
                'ARRAY(SELECT DISTINCT concat_ws('' '', (TABLE roles) ->> grantee::text, privilege_type, bool_or(is_grantable))
                 FROM aclexplode(nullif(coalesce(%I, %s), ''{}'')) WHERE privilege_type <> ''MAINTAIN'' GROUP BY grantee, privilege_type ORDER BY 1)',
                attname, coalesce(default_privileges.expression, 'NULL'))
            WHEN pktable IS NULL THEN quote_ident(attname)
            WHEN is_array THEN format('ARRAY(SELECT %s FROM unnest(%I) AS item)', format(lookup, 'item'), attname)
            ELSE format(lookup, 'entry.' || attname)
        END AS expression
    FROM catalogs JOIN pg_attribute ON attrelid = catalogs.oid AND attnum > 0 AND attname <> object
    LEFT JOIN special ON special.name = attname
    LEFT JOIN default_privileges ON default_privileges.name = attname
    LEFT JOIN foreign_keys ON fktable = attrelid AND fkcols[cardinality(fkcols)] = attname
    CROSS JOIN LATERAL (SELECT CASE pktable
        WHEN 'pg_authid'::regclass THEN '(TABLE roles) ->> %s::text'
        WHEN 'pg_attribute'::regclass THEN format('(SELECT attname FROM pg_attribute WHERE attrelid = %s AND attnum = %%s)', fkcols[1])
        ELSE format('(pg_identify_object(%s, nullif(%%s::oid, 0), 0)).identity', pktable::oid) END) AS lookups (lookup)
    WHERE attname <> 'oid' AND attname NOT IN (TABLE ignored)
)
SELECT string_agg(format('SELECT tableoid, oid FROM %I WHERE oid >= 16384', relname), ' UNION ALL ') FILTER (WHERE object = 'oid') AS created,
    string_agg(format(
        'SELECT %s::oid, %2$I::oid, concat_ws('' '', %s), %L::text[], %L::text[], ARRAY[%s] FROM %I AS entry
         WHERE %2$I = ANY (ARRAY(SELECT oid FROM objects WHERE class = %1$s)) %8$s',
        class, object, array_to_string(part || '{NULL}', ', ', 'NULL'), names, kinds, expressions, relname,
        -- The columns of an index keep the names that those of its table had at first.
        CASE relname WHEN 'pg_attribute' THEN 'AND attnum > 0 AND NOT attisdropped
            AND (attrelid NOT IN (SELECT indexrelid FROM pg_index) OR attstattarget > 0)' END
    ), ' UNION ALL ') AS definitions
FROM catalogs JOIN (
    SELECT attrelid, array_agg(attname) AS names, array_agg(kind) AS kinds, string_agg(format('(%s)::text', expression), ', ') AS expressions
    FROM columns GROUP BY attrelid
) AS lists ON attrelid = catalogs.oid
