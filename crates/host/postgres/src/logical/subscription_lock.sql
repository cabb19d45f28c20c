-- The application's triggers run as the subscription's owner. PostgreSQL 15 would let them choose another address and other
-- credential files of the host.
CREATE OR REPLACE FUNCTION dujiang.protect_subscription() RETURNS event_trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- Autovacuum runs index expressions in a session of `dujiang`, but as the table's owner.
    IF session_user <> 'dujiang' OR current_user <> 'dujiang' THEN
        RAISE EXCEPTION 'only the platform can run %', TG_TAG USING ERRCODE = 'insufficient_privilege';
    END IF;
END
$$;
DROP EVENT TRIGGER IF EXISTS dujiang_protect_subscription;
CREATE EVENT TRIGGER dujiang_protect_subscription ON ddl_command_start WHEN TAG IN ('ALTER SUBSCRIPTION', 'DROP SUBSCRIPTION')
    EXECUTE FUNCTION dujiang.protect_subscription();
ALTER EVENT TRIGGER dujiang_protect_subscription ENABLE ALWAYS;
