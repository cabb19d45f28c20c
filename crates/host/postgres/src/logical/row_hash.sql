-- Writes the expression that hashes a row of the table `c`. PostgreSQL keeps these hash functions stable across versions, because
-- hash partitioning depends on them.
--
-- Integers and strings are hashed directly, which takes half the time of printing them. Other types are printed, because their hash
-- functions ignore differences such as that between 1.0 and 1.00. An integer is passed as the seed, because the function for
-- bigint uses only 32 bits. The outer hash keeps a sum over rows from depending on each column alone.
SELECT format('hashint4extended(0, %s)', concat_ws(' # ', 0,
    string_agg('coalesce(' || format(hash, name, number) || ', 0)', ' # '),
    'hashtextextended(textin(record_out(ROW(' || string_agg(name, ', ' ORDER BY number) FILTER (WHERE hash IS NULL) || '))) COLLATE "C", 0)'))
FROM (
    -- A dump can reorder inherited columns, and versions quote different keywords.
    SELECT format('"%s"', replace(attname, '"', '""')), rank() OVER (ORDER BY attname), CASE
        WHEN atttypid = ANY ('{int2, int4, int8}'::regtype[]) THEN 'hashint4extended(%2$s, %1$s)'
        WHEN atttypid = ANY ('{text, varchar}'::regtype[]) THEN 'hashtextextended(%s COLLATE "C", %s)'
        -- A cast would drop trailing spaces.
        WHEN atttypid = 'bpchar'::regtype THEN 'hashtextextended(textin(bpcharout(%s)) COLLATE "C", %s)'
    END
    FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped
) AS columns (name, number, hash)
