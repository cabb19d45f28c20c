-- Reconciles the tables of the SDK and of the sidecar. A record with an empty request hash is a tombstone: it matches no
-- request, so its key is never executed.
DO $$
DECLARE
    request CONSTANT jsonb := current_setting('dujiang.restore');
BEGIN
    IF to_regclass('public.dujiang_idempotency') IS NULL THEN
        RETURN;
    END IF;

    -- A rejection had no effect, and stays true.
    INSERT INTO public.dujiang_idempotency (key, request_hash, status, body, created_at)
    SELECT stored.key, request_hash, status, stored.body, created_at
    FROM pg_temp.restore_facts AS fact, jsonb_populate_record(NULL::public.dujiang_idempotency, fact.body) AS stored
    WHERE kind = 'dujiang.request' AND status >= 400
    ON CONFLICT DO NOTHING;

    INSERT INTO public.dujiang_idempotency (key, request_hash, status, body)
    SELECT body ->> 'key', '', 409, request ->> 'operation' FROM pg_temp.restore_facts WHERE kind = 'dujiang.request'
    ON CONFLICT DO NOTHING;

    -- Its sender has acted on the rejection, so a delayed duplicate must get the same. This hash matches any content.
    INSERT INTO public.dujiang_inbox (key, request_hash, status, body)
    SELECT key, '*', 200, body::text FROM pg_temp.restore_facts WHERE kind = 'dujiang.rejected'
    ON CONFLICT DO NOTHING;

    -- A discarded message may still be on its way, in a gateway or in a stalled instance.
    INSERT INTO public.dujiang_inbox (key, request_hash, status, body)
    SELECT key, '', 409, request ->> 'operation' FROM (
        SELECT key FROM pg_temp.restore_facts WHERE kind = 'dujiang.pending' AND role <> 'restored'
        EXCEPT SELECT key FROM pg_temp.restore_facts WHERE kind = 'dujiang.pending' AND role = 'restored'
        EXCEPT SELECT id::text FROM outbox.pending
    ) AS discarded
    ON CONFLICT DO NOTHING;

    -- Hosts' clocks differ, so even copies of the same time can disagree. Only a hook could repair that.
    IF NOT (request ->> 'has_hooks')::boolean AND request ->> 'purpose' <> 'test' AND EXISTS (
        WITH received AS (
            SELECT key FROM pg_temp.restore_facts WHERE kind = 'dujiang.received' AND role IN ('live', 'restored')
        )
        SELECT FROM outbox.history
        WHERE created_at >= (request ->> 'to')::timestamptz - interval '30 seconds' AND outcome ->> 'outcome' = 'applied'
            AND NOT EXISTS (SELECT FROM received WHERE key = id::text)
            AND NOT EXISTS (SELECT FROM public.dujiang_inbox WHERE key = id::text)
        UNION ALL
        SELECT FROM pg_temp.restore_facts AS sent JOIN received USING (key)
        WHERE sent.kind = 'dujiang.sent' AND NOT EXISTS (SELECT FROM outbox.messages WHERE id::text = key)
        -- Only the application knows whether it has received a batched message.
        UNION ALL
        SELECT FROM pg_temp.restore_facts WHERE kind = 'dujiang.sent' AND body #>> '{}' NOT LIKE 'unbatched/%'
    ) THEN
        RAISE EXCEPTION 'a message between units would take effect on one side only; declare hooks.reconcile, or restore all units to another time';
    END IF;
END
$$;

DO $$
DECLARE
    request CONSTANT jsonb := current_setting('dujiang.restore');
BEGIN
    IF to_regclass('outbox.cursors') IS NULL THEN
        RETURN;
    END IF;

    IF request ->> 'purpose' = 'clone' THEN
        INSERT INTO outbox.deliveries (id, destination, last_error)
        SELECT id, destination, 'restored from another environment' FROM outbox.pending WHERE kind IS NULL
        ON CONFLICT (id) DO UPDATE SET next_attempt_at = NULL, last_error = excluded.last_error;
        UPDATE outbox.jobs SET scheduled_at = greatest(scheduled_at, now());
    END IF;

    -- Most likely these were delivered, and perhaps longer ago than their receiver remembers keys. Those to the application
    -- itself are delivered again, because their effect is discarded.
    INSERT INTO outbox.deliveries (id, destination, last_error)
    SELECT id, destination, 'withheld by ' || (request ->> 'operation') FROM outbox.pending
    WHERE next_attempt_at IS NOT NULL AND kind IS NULL AND destination NOT IN ('(jobs)', request ->> 'application', current_user::text)
        AND EXISTS (SELECT FROM pg_temp.restore_facts WHERE kind = 'dujiang.undelivered')
        AND NOT EXISTS (SELECT FROM pg_temp.restore_facts WHERE kind = 'dujiang.undelivered' AND key = id::text)
    ON CONFLICT (id) DO UPDATE SET next_attempt_at = NULL, last_error = excluded.last_error;

    UPDATE outbox.jobs SET scheduled_at = greatest(scheduled_at, (body #>> '{}')::timestamptz)
    FROM pg_temp.restore_facts WHERE kind = 'dujiang.job' AND key = path;
END
$$;
