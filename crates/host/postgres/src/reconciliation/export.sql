-- Returns the queries with which a peer exports the platform's facts. Each has the columns kind, key and body.
WITH request AS (
    SELECT since, has_hooks, role = 'live' AS is_live, role IN ('live', 'restored') AS is_kept, slots = own_slots AS is_own
    FROM jsonb_to_record(current_setting('dujiang.restore')::jsonb)
        AS fields (since timestamptz, has_hooks boolean, role text, slots text, own_slots text)
)
-- A sequence that was set or restarted has a position although pg_sequences shows none.
SELECT format($$ SELECT 'dujiang.sequence', %L, jsonb_build_object('last_value', last_value, 'is_called', is_called) FROM %s $$, name, name)
FROM request, pg_sequences, format('%I.%I', schemaname, sequencename) AS name
WHERE is_own AND pg_has_role(sequenceowner, 'USAGE')
UNION ALL
SELECT format(query, since) FROM request, LATERAL (VALUES
    ('public', 'dujiang_idempotency', is_own, $$
        SELECT 'dujiang.older_requests', NULL, jsonb_build_object('first', min(created_at), 'last', max(created_at), 'count', count(*))
        FROM public.dujiang_idempotency WHERE created_at < %L AND request_hash <> '' GROUP BY created_at::date $$),
    ('public', 'dujiang_idempotency', is_own, $$
        SELECT 'dujiang.request', key, to_jsonb(stored) FROM public.dujiang_idempotency AS stored WHERE created_at >= %L $$),
    ('outbox', 'cursors', NOT is_live, $$
        SELECT 'dujiang.pending', id, to_jsonb(sent) FROM outbox.pending AS sent WHERE kind IS NOT NULL $$),
    ('outbox', 'cursors', is_own, $$
        SELECT 'dujiang.sent', id, to_jsonb(destination) FROM outbox.messages WHERE kind IS NOT NULL AND created_at >= %L $$),
    ('outbox', 'cursors', is_kept, $$
        SELECT 'dujiang.rejected', id, outcome FROM outbox.deliveries WHERE settled_at >= %L AND outcome ->> 'outcome' = 'rejected' $$),
    ('public', 'dujiang_inbox', NOT has_hooks, $$
        SELECT 'dujiang.received', key, NULL FROM public.dujiang_inbox WHERE created_at >= %L AND request_hash <> '' $$),
    -- The row without a key shows that the table was read.
    ('outbox', 'cursors', is_own, $$
        SELECT 'dujiang.undelivered', id, NULL FROM outbox.pending WHERE kind IS NULL UNION ALL SELECT 'dujiang.undelivered', NULL, NULL $$),
    ('outbox', 'jobs', is_own, $$
        SELECT 'dujiang.job', path, to_jsonb(scheduled_at) FROM outbox.jobs $$)
) AS exports (schema, relation, is_wanted, query)
WHERE is_wanted AND EXISTS (SELECT FROM pg_tables WHERE schemaname = schema AND tablename = relation)
