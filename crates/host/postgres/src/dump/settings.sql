-- The statements that give the role which loads an export the application's defaults, in that database only. psql replaces
-- :"DBNAME". It ends a WITH clause that defines `own` (name, value, setdatabase).
effective AS (
    SELECT DISTINCT ON (name) name, value
    FROM (TABLE own UNION ALL VALUES ('TimeZone', 'UTC', NULL::oid), ('search_path', '"$user", public', NULL)) AS settings
    ORDER BY name, setdatabase DESC NULLS LAST
)
SELECT format(E'ALTER ROLE CURRENT_USER IN DATABASE :"DBNAME" SET %I TO %s;\n', name, CASE name
    -- Each schema is a literal of its own. The loading role has another name, so `$user` is resolved here.
    WHEN 'search_path' THEN (
        SELECT coalesce(string_agg(quote_literal(CASE WHEN schema = '$user' AND to_regnamespace(quote_ident(current_database())) IS NOT NULL
            THEN current_database()::text ELSE schema END), ', ' ORDER BY number), '''''')
        FROM regexp_matches(value, '"((?:[^"]|"")*)"|([^\s,"][^\s,]*)', 'g') WITH ORDINALITY AS schemas (parts, number),
            coalesce(replace(parts[1], '""', '"'), lower(parts[2] COLLATE "C")) AS schema)
    ELSE quote_literal(value) END)
FROM effective ORDER BY name
