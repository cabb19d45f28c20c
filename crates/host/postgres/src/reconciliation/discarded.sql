-- Counts the records of the platform's tables that remain discarded after the application's hook.
DO $$
BEGIN
    INSERT INTO pg_temp.restore_report
    SELECT 'discarded', 'sequence', count(*) FROM pg_temp.restore_facts
    WHERE kind = 'dujiang.sequence' AND key NOT IN (SELECT format('%I.%I', schemaname, sequencename) FROM pg_sequences);

    IF to_regclass('public.dujiang_idempotency') IS NOT NULL THEN
        INSERT INTO pg_temp.restore_report
        SELECT 'discarded', 'request', count(*) FROM public.dujiang_idempotency
        WHERE request_hash = '' AND body = (SELECT current_setting('dujiang.restore')::jsonb ->> 'operation')
        UNION ALL
        SELECT 'discarded', 'message', count(*) FROM pg_temp.restore_facts
        WHERE kind = 'dujiang.sent' AND NOT EXISTS (SELECT FROM outbox.messages WHERE id::text = key);
    END IF;

    IF to_regclass('outbox.cursors') IS NOT NULL THEN
        INSERT INTO pg_temp.restore_report
        SELECT 'discarded', 'message', count(key) FROM pg_temp.restore_facts
        WHERE kind = 'dujiang.undelivered' AND NOT EXISTS (SELECT FROM outbox.messages WHERE id::text = key)
        UNION ALL
        SELECT 'discarded', 'withheld delivery', count(*) FROM outbox.pending
        WHERE last_error = 'withheld by ' || (current_setting('dujiang.restore')::jsonb ->> 'operation');
    END IF;
END
$$;
