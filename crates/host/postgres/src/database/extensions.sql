-- Creates the extensions that the zone allows, on behalf of the application. It runs after fence.sql, under the same
-- rules, and is safe to repeat.

-- pgAudit would otherwise log the agent's probes several times per second.
ALTER ROLE dujiang SET pgaudit.log = 'none';

-- The list that extension_policy.rs has written.
CREATE OR REPLACE FUNCTION dujiang.allowed_extensions() RETURNS text[] LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
    RETURN string_to_array(coalesce(substring(pg_read_file(current_setting('config_file')), '(?n)^# Allowed extensions: (.*)$'), ''), ' ');

-- Like ALTER EXTENSION ... SET SCHEMA, but also for an extension that is not relocatable.
CREATE OR REPLACE FUNCTION dujiang.move_extension(extension text, target regnamespace) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    entry pg_extension;
BEGIN
    SELECT * INTO STRICT entry FROM pg_extension WHERE extname = extension;
    IF extension = 'orafce' THEN
        -- All objects of orafce are in schemas of its own, which ALTER EXTENSION refuses.
        UPDATE pg_extension SET extnamespace = target WHERE oid = entry.oid;
        UPDATE pg_depend SET refobjid = target
        WHERE (classid, objid, refclassid) = ('pg_extension'::regclass, entry.oid, 'pg_namespace'::regclass);
    ELSE
        UPDATE pg_extension SET extrelocatable = true WHERE oid = entry.oid;
        EXECUTE format('ALTER EXTENSION %I SET SCHEMA %s', extension, target);
        UPDATE pg_extension SET extrelocatable = entry.extrelocatable WHERE oid = entry.oid;
    END IF;
END
$$;
REVOKE ALL ON FUNCTION dujiang.move_extension FROM PUBLIC;

-- Makes a new extension safe to use and to copy, and gives it to the application. As with a trusted extension, the application can
-- then drop the extension, but does not own the extension's objects.
CREATE OR REPLACE FUNCTION dujiang.adapt_extension(extension text) RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    application CONSTANT oid := quote_ident(current_database())::regrole;
    entry pg_extension;
    routine record;
BEGIN
    SELECT * INTO STRICT entry FROM pg_extension WHERE extname = extension;
    FOR routine IN
        SELECT p.oid::regprocedure AS name, prosecdef OR pronamespace = to_regnamespace('utl_file') AS is_privileged,
            probin IS NULL AND prosqlbody IS NULL AS has_text_body
        FROM pg_depend JOIN pg_proc AS p ON (p.tableoid, p.oid) = (classid, objid)
        WHERE (refclassid, refobjid, deptype) = ('pg_extension'::regclass, entry.oid, 'e')
    LOOP
        -- These routines run as a superuser, or open the host's files. ADD records the new privileges as the initial privileges,
        -- so that dumps do not repeat the REVOKE.
        IF routine.is_privileged THEN
            EXECUTE format('ALTER EXTENSION %1$I DROP ROUTINE %2$s; REVOKE ALL ON ROUTINE %2$s FROM PUBLIC;
                ALTER EXTENSION %1$I ADD ROUTINE %2$s', extension, routine.name);
        END IF;
        -- In orafce 4.1, a null argument crashes the server.
        IF starts_with(routine.name::text, 'oracle.remainder(') THEN
            EXECUTE format('ALTER FUNCTION %s STRICT', routine.name);
        END IF;
        -- Dumps and logical replication have an empty search path, with which an index on ll_to_earth() fails before version 1.2.
        IF extension = 'earthdistance' AND routine.has_text_body THEN
            EXECUTE format('ALTER FUNCTION %s SET search_path = %s, %s, pg_temp', routine.name, entry.extnamespace::regnamespace,
                (SELECT extnamespace::regnamespace FROM pg_extension WHERE extname = 'cube'));
        END IF;
    END LOOP;
    -- These triggers would fail all DDL, also the agent's, on a server that has not loaded the library.
    IF extension = 'pgaudit' THEN
        ALTER EVENT TRIGGER pgaudit_ddl_command_end DISABLE;
        ALTER EVENT TRIGGER pgaudit_sql_drop DISABLE;
    END IF;
    -- PostgreSQL has no ALTER EXTENSION ... OWNER TO.
    UPDATE pg_extension SET extowner = application WHERE oid = entry.oid;
    INSERT INTO pg_shdepend SELECT oid, 'pg_extension'::regclass, entry.oid, 0, 'pg_authid'::regclass, application, 'o'
    FROM pg_database WHERE datname = current_database();
END
$$;
REVOKE ALL ON FUNCTION dujiang.adapt_extension FROM PUBLIC;

-- Creates an allowed extension, and the extension that it requires, in the schema `target`. This function is the security boundary.
--
-- An extension's script runs as a superuser, and looks up names in the target schema. An application could place a function there
-- that the script then calls (PostgreSQL manual, "Security Considerations for Extensions"). The script therefore runs in a new, empty
-- schema, which no other session can see. That schema has the target's name meanwhile, because scripts write the name into functions.
CREATE OR REPLACE FUNCTION dujiang.create_extension(extension text, target text) RETURNS void LANGUAGE plpgsql SECURITY DEFINER
    SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on SET transform_null_equals = off SET array_nulls = on AS $$
DECLARE
    original CONSTANT regnamespace := to_regnamespace(quote_ident(target));
    required CONSTANT text := CASE extension WHEN 'earthdistance' THEN 'cube' END;
    required_schema CONSTANT regnamespace := (SELECT extnamespace FROM pg_extension WHERE extname = required);
    has_feeds CONSTANT boolean := EXISTS (SELECT FROM pg_event_trigger WHERE evtname = 'dujiang_feed_after_ddl');
    staging regnamespace;
BEGIN
    IF (extension = ANY (dujiang.allowed_extensions()) AND has_database_privilege(session_user, current_database(), 'CREATE')) IS NOT TRUE
        -- The caller is an index expression that VACUUM or REINDEX runs (logical/ddl_lock.sql).
        OR session_user = 'dujiang' AND current_setting('role') = 'none'
    THEN
        RAISE insufficient_privilege USING MESSAGE = format('permission denied to create extension "%s"', extension);
    END IF;
    IF (target ~ '^(?!pg_|dujiang)[A-Za-z0-9_]+$' AND has_schema_privilege(current_database(), original::oid, 'CREATE')) IS NOT TRUE THEN
        RAISE invalid_schema_name USING MESSAGE = format(
            'the extension %s needs an existing schema of the application, with a name of letters, digits and underscores', extension);
    END IF;
    IF EXISTS (SELECT FROM pg_depend WHERE (refclassid, refobjid) = ('pg_namespace'::regclass, pg_my_temp_schema())) THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = format('drop the temporary objects before you create the extension %s', extension);
    END IF;
    IF extension = 'pgaudit' AND NOT EXISTS (SELECT FROM pg_settings WHERE name = 'pgaudit.log') THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'pgaudit is not loaded; first run `dujiang db configure UNIT --set pgaudit.log=ddl`';
    END IF;
    -- A change feed would stop, because its tables seem to be missing while their schema is renamed. Other sessions keep the trigger.
    IF has_feeds THEN
        ALTER EVENT TRIGGER dujiang_feed_after_ddl DISABLE;
    END IF;
    EXECUTE format('ALTER SCHEMA %1$I RENAME TO dujiang_target; CREATE SCHEMA %1$I', target);
    staging := to_regnamespace(quote_ident(target));
    -- The script also searches the schema of a required extension, to which the application may have added its own objects.
    IF required_schema IS NOT NULL THEN
        PERFORM dujiang.move_extension(required, staging);
        IF EXISTS (SELECT FROM pg_depend AS d JOIN pg_shdepend AS owned USING (classid, objid)
            WHERE (d.refclassid, d.refobjid, owned.deptype) = ('pg_namespace'::regclass, staging, 'o') AND classid <> 'pg_extension'::regclass)
        THEN
            RAISE insufficient_privilege USING MESSAGE = format('remove the application''s objects from the extension %s first', required);
        END IF;
    ELSIF required IS NOT NULL THEN
        -- CASCADE would accept an extension that another session has just created elsewhere.
        EXECUTE format('CREATE EXTENSION %I SCHEMA %I', required, target);
        PERFORM dujiang.adapt_extension(required);
    END IF;
    EXECUTE format('CREATE EXTENSION %I SCHEMA %I', extension, target);
    EXECUTE format('ALTER SCHEMA %1$I RENAME TO dujiang_staging; ALTER SCHEMA dujiang_target RENAME TO %1$I', target);
    PERFORM dujiang.move_extension(extension, original);
    IF required IS NOT NULL THEN
        PERFORM dujiang.move_extension(required, coalesce(required_schema, original));
    END IF;
    DROP SCHEMA dujiang_staging;
    IF has_feeds THEN
        ALTER EVENT TRIGGER dujiang_feed_after_ddl ENABLE;
    END IF;
    PERFORM dujiang.adapt_extension(extension);
END
$$;

-- Creates an allowed extension just before the application's CREATE EXTENSION IF NOT EXISTS, which then has nothing left to do.
--
-- An event trigger sees only the text of the whole query. The running statement is taken to be the first CREATE EXTENSION in that
-- text whose extension does not exist yet. A wrong guess grants nothing, because create_extension checks its arguments.
CREATE OR REPLACE FUNCTION dujiang.create_requested_extension(default_schema text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on AS $$
DECLARE
    request record;
BEGIN
    IF (SELECT rolsuper FROM pg_roles WHERE rolname = current_user) OR NOT has_database_privilege(current_database(), 'CREATE') THEN
        RETURN;
    END IF;
    SELECT parts[1] IS NOT NULL AS is_conditional, lower(parts[2]) AS name, parts[3] AS options INTO request
    FROM regexp_matches(regexp_replace(current_query(), '--[^\n]*|/\*([^*]|\*+[^*/])*\*+/', ' ', 'g'),
        '\mCREATE\s+EXTENSION\s+(IF\s+NOT\s+EXISTS\s+)?"?([\w-]+)"?([^;]*)', 'gi') AS parts
    WHERE lower(parts[2]) NOT IN (SELECT extname FROM pg_extension) LIMIT 1;
    IF request.name = ANY (dujiang.allowed_extensions()) THEN
        IF NOT request.is_conditional OR request.options ~* '\mVERSION\M' THEN
            RAISE feature_not_supported USING MESSAGE = format('write CREATE EXTENSION IF NOT EXISTS %s, without a version', request.name);
        END IF;
        PERFORM dujiang.create_extension(request.name,
            coalesce((parse_ident(substring(request.options, '(?i)\mSCHEMA\s*("[^"]+"|\w+)')))[1], default_schema));
    ELSIF request.name = ANY (string_to_array('@OPTIONAL@', ' ')) THEN
        RAISE insufficient_privilege USING MESSAGE = format(
            'the extension %s is not allowed in this zone (an operator can add it to the zone''s `database_extensions`)', request.name);
    END IF;
END
$$;

-- This function keeps the caller's search path, which determines the default schema. It therefore qualifies every name.
CREATE OR REPLACE FUNCTION dujiang.before_create_extension() RETURNS event_trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM dujiang.create_requested_extension(pg_catalog."current_schema"()::pg_catalog.text);
END
$$;
DROP EVENT TRIGGER IF EXISTS dujiang_create_extension;
CREATE EVENT TRIGGER dujiang_create_extension ON ddl_command_start WHEN TAG IN ('CREATE EXTENSION')
    EXECUTE FUNCTION dujiang.before_create_extension();
