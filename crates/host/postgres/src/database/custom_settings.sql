-- Lists a session's custom settings, such as app.user_id, for the sidecar that restores them after a move. It
-- runs after fence.sql, under the same rules.
--
-- No view shows them. But a parallel query copies all of its session's settings to shared memory for its workers, where
-- these functions read the names. Any layout other than the expected one is an error, so the list is never incomplete.

-- The low 32 bits of the little-endian integer at a position, which starts at 0.
CREATE FUNCTION dujiang.integer_at(bytes bytea, at integer) RETURNS integer LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN get_byte(bytes, at) + (get_byte(bytes, at + 1) << 8) + (get_byte(bytes, at + 2) << 16) + (get_byte(bytes, at + 3) << 24);

-- Runs a parallel query, without starting a worker, that reads its own copy of the settings. The two constants are
-- PARALLEL_MAGIC and PARALLEL_KEY_GUC of PostgreSQL's parallel.c. In the table of contents, an offset follows its key.
CREATE FUNCTION dujiang.serialized_settings() RETURNS SETOF bytea LANGUAGE plpgsql
    SET search_path = pg_catalog, pg_temp SET max_parallel_workers_per_gather = 1 SET max_parallel_workers = 0 SET jit = off AS $$
DECLARE
    parameter text := CASE WHEN current_setting('server_version_num')::integer < 160000
        THEN 'force_parallel_mode' ELSE 'debug_parallel_query' END;
    previous text := current_setting(parameter);
BEGIN
    PERFORM set_config(parameter, 'on', true);
    RETURN QUERY
        SELECT pg_read_binary_file(path, start + 8, dujiang.integer_at(pg_read_binary_file(path, start, 8), 0))
        FROM string_to_table(encode(pg_read_binary_file('/proc/self/maps'), 'escape'), ' /dev/shm/PostgreSQL.') WITH ORDINALITY AS maps (rest, number),
            concat('/dev/shm/PostgreSQL.', substring(rest FROM '^[0-9]+')) AS path,
            pg_read_binary_file(path, 0, 1024, true) AS contents,
            position(decode('0400ffffffffffff', 'hex') IN contents) AS key,
            dujiang.integer_at(contents, key + 7) AS start
        WHERE number > 1 AND substr(contents, 1, 8) = decode('7c7c475000000000', 'hex') AND key > 0;
    PERFORM set_config(parameter, previous, true);
END
$$;
REVOKE ALL ON FUNCTION dujiang.serialized_settings FROM PUBLIC;

-- Returns only names, so that the caller reads each value with its own privileges. See serialize_variable in guc.c.
CREATE FUNCTION dujiang.custom_settings() RETURNS SETOF text
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    terminator CONSTANT bytea := decode('00', 'hex');
    rest bytea;
    name text;
    flags text[];
    size integer;
BEGIN
    SELECT * INTO STRICT rest FROM dujiang.serialized_settings();
    LOOP
        size := position(terminator IN rest);
        name := convert_from(substr(rest, 1, size - 1), 'UTF8');
        flags := pg_settings_get_flags(name);
        -- Skip the name and the value. A source file follows, with a line number unless it is empty, and three integers.
        rest := substr(rest, size + 1);
        rest := substr(rest, position(terminator IN rest) + 1);
        size := position(terminator IN rest);
        size := size + CASE WHEN size > 1 THEN 16 ELSE 12 END;
        IF flags IS NULL OR size > length(rest) THEN
            RAISE EXCEPTION 'this PostgreSQL version serializes its settings in an unknown format';
        END IF;
        IF name LIKE '%.%' AND 'NO_SHOW_ALL' = ANY (flags) THEN
            RETURN NEXT name;
        END IF;
        rest := substr(rest, size + 1);
        EXIT WHEN rest = '';
    END LOOP;
END
$$;

