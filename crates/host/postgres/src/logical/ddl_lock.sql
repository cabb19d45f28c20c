-- Rejects schema changes, which logical replication would not copy. It permits temporary objects, and the statements of
-- triggers: a trigger that creates partitions repeats them on the subscriber if it is enabled with ALWAYS.
-- On the source of an import, neither triggers nor role names are exempt (import/untrusted_code.rs).
CREATE OR REPLACE FUNCTION dujiang.reject_ddl() RETURNS event_trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- VACUUM, REINDEX and autovacuum run index expressions in a session of `dujiang`, but as the table's owner, who cannot SET ROLE there.
    is_agent CONSTANT boolean := session_user = 'dujiang' AND (current_user = 'dujiang' OR current_setting('role') <> 'none');
    is_permanent boolean;
BEGIN
    IF TG_TAG = 'REFRESH MATERIALIZED VIEW' OR (pg_trigger_depth() > 0 OR is_agent OR session_user = 'dujiang_maintenance')
        AND NOT EXISTS (SELECT FROM pg_class WHERE relname = 'import' AND relnamespace = to_regnamespace('dujiang'))
    THEN
        RETURN;
    ELSIF TG_EVENT = 'sql_drop' THEN
        is_permanent := EXISTS (SELECT FROM pg_event_trigger_dropped_objects() WHERE original AND NOT is_temporary);
    ELSE
        -- A temporary statistics object can add an expression to a permanent table.
        is_permanent := EXISTS (
            SELECT FROM pg_event_trigger_ddl_commands() WHERE schema_name IS DISTINCT FROM 'pg_temp' OR object_type = 'statistics object');
    END IF;
    IF is_permanent THEN
        RAISE EXCEPTION '% is rejected while the unit replicates with another', TG_TAG
            USING ERRCODE = 'object_not_in_prerequisite_state', HINT = 'Wait for the split, or finalize the upgrade or the import.';
    END IF;
END
$$;
CREATE EVENT TRIGGER dujiang_reject_ddl ON ddl_command_end EXECUTE FUNCTION dujiang.reject_ddl();
CREATE EVENT TRIGGER dujiang_reject_drop ON sql_drop EXECUTE FUNCTION dujiang.reject_ddl();

-- Tells the subscriber to refresh the same materialized view (views.rs).
CREATE OR REPLACE FUNCTION dujiang.mark_refresh() RETURNS event_trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    INSERT INTO dujiang.markers SELECT concat_ws(' ', 'refresh', gen_random_uuid(), schema_name, relname)
    FROM pg_event_trigger_ddl_commands() JOIN pg_class ON oid = objid WHERE session_user <> 'dujiang_maintenance';
END
$$;
CREATE EVENT TRIGGER dujiang_mark_refresh ON ddl_command_end WHEN TAG IN ('REFRESH MATERIALIZED VIEW')
    EXECUTE FUNCTION dujiang.mark_refresh();
