-- The transactional outbox (ADR 0102). It runs as the application's role, which owns the objects. Single-user mode ends a
-- command at a semicolon followed by an empty line, so function bodies contain no empty lines.

CREATE SCHEMA IF NOT EXISTS outbox;

-- Inserting a row sends it once the transaction is committed and replicated. Rows are never updated.
CREATE TABLE outbox.messages (
    position bigint GENERATED ALWAYS AS IDENTITY,
    created_at timestamptz NOT NULL DEFAULT now(),
    id uuid PRIMARY KEY DEFAULT gen_random_uuid(),
    -- A service, or '(jobs)'. For the SDK it only names a queue: gateways route by the path, which is a routing key.
    destination text COLLATE "C" NOT NULL,
    path text NOT NULL,
    -- The type of a message of the SDK.
    kind text,
    body text NOT NULL DEFAULT '' CONSTRAINT body_at_most_16_mib CHECK (octet_length(body) <= 16777216),
    headers jsonb NOT NULL DEFAULT '{"content-type": "application/json"}' CHECK (jsonb_typeof(headers) = 'object')
);
-- It grows quickly and is read by key, so a tenth of the default sample suffices.
ALTER TABLE outbox.messages
    ALTER position SET STATISTICS 10, ALTER created_at SET STATISTICS 10, ALTER id SET STATISTICS 10,
    ALTER destination SET STATISTICS 10, ALTER kind SET STATISTICS 10,
    ALTER path SET STATISTICS 0, ALTER body SET STATISTICS 0, ALTER headers SET STATISTICS 0;
CREATE INDEX messages_by_destination ON outbox.messages (destination, position);
CREATE INDEX messages_by_age ON outbox.messages USING brin (created_at);

-- Each message of the destination up to this position was delivered, or has a row in outbox.deliveries.
CREATE TABLE outbox.cursors (
    destination text COLLATE "C" PRIMARY KEY,
    position bigint NOT NULL
);

-- The exceptions to the cursors: messages that have failed, were delivered late, or have an outcome that must be kept.
CREATE TABLE outbox.deliveries (
    id uuid PRIMARY KEY REFERENCES outbox.messages ON DELETE CASCADE,
    destination text COLLATE "C" NOT NULL,
    -- The failed ones.
    attempts integer NOT NULL DEFAULT 0,
    -- Null after a final rejection. Setting it again repeats the delivery.
    next_attempt_at timestamptz,
    last_error text,
    settled_at timestamptz,
    outcome jsonb
);
CREATE INDEX deliveries_due ON outbox.deliveries (destination, next_attempt_at) WHERE settled_at IS NULL;

-- The last scheduled time of each job.
CREATE TABLE outbox.jobs (
    path text PRIMARY KEY,
    scheduled_at timestamptz NOT NULL
);

-- A message behind its cursor would count as delivered.
CREATE FUNCTION outbox.check_positions() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM inserted JOIN outbox.cursors USING (destination) WHERE inserted.position <= cursors.position) THEN
        RAISE EXCEPTION 'the position of an outbox message is behind its cursor'
            USING HINT = 'Run SELECT setval(''outbox.messages_position_seq'', max(position)) FROM outbox.cursors.';
    END IF;
    RETURN NULL;
END
$$;
CREATE TRIGGER check_positions AFTER INSERT ON outbox.messages REFERENCING NEW TABLE AS inserted
    FOR EACH STATEMENT EXECUTE FUNCTION outbox.check_positions();

-- Each destination that has messages, with its cursor. This is a loose index scan.
CREATE VIEW outbox.destinations AS
WITH RECURSIVE used (destination) AS (
    SELECT min(destination) FROM outbox.messages
    UNION ALL
    SELECT (SELECT min(destination) FROM outbox.messages WHERE destination > used.destination) FROM used WHERE destination IS NOT NULL
)
SELECT destination, coalesce(position, 0) AS position FROM used LEFT JOIN outbox.cursors USING (destination) WHERE destination IS NOT NULL;

-- The messages beyond a cursor that have no row in outbox.deliveries. The planner would expect a third of the table.
CREATE FUNCTION outbox.unrecorded(target text, passed bigint) RETURNS SETOF outbox.messages LANGUAGE plpgsql STABLE ROWS 1
    SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    RETURN QUERY SELECT * FROM outbox.messages WHERE destination = target AND position > passed
        AND (SELECT true FROM outbox.deliveries WHERE id = messages.id) IS NULL;
END
$$;

-- The messages whose outcome is open. OFFSET 0 fixes the join order, so that no plan reads the delivered ones.
CREATE VIEW outbox.pending AS
SELECT message.position, created_at, id, destinations.destination, path, kind, body, headers,
    0 AS attempts, created_at AS next_attempt_at, NULL::text AS last_error
FROM outbox.destinations, outbox.unrecorded(destinations.destination, destinations.position) AS message
UNION ALL
SELECT message.*, attempts, next_attempt_at, last_error
FROM outbox.deliveries, LATERAL (SELECT * FROM outbox.messages WHERE id = deliveries.id OFFSET 0) AS message
WHERE settled_at IS NULL;

-- How soon after its creation a message was delivered, unless outbox.deliveries has it.
CREATE FUNCTION outbox.late_after() RETURNS interval LANGUAGE sql IMMUTABLE AS $$ SELECT interval '5 seconds' $$;

-- All retained messages. `settled_by` is an upper bound of the time at which the outcome was recorded.
CREATE VIEW outbox.history AS
SELECT messages.*, is_pending,
    CASE WHEN NOT is_pending THEN coalesce(outcome, '{"outcome": "applied"}') END AS outcome,
    CASE WHEN NOT is_pending THEN coalesce(settled_at, created_at + outbox.late_after()) END AS settled_by
FROM outbox.messages LEFT JOIN outbox.cursors USING (destination) LEFT JOIN outbox.deliveries USING (id), LATERAL (
    SELECT settled_at IS NULL AND (deliveries.id IS NOT NULL OR messages.position > coalesce(cursors.position, 0)) AS is_pending
) AS state;

CREATE FUNCTION outbox.is_pending(message uuid) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN EXISTS (SELECT FROM outbox.history WHERE id = message AND is_pending);
END
$$;

-- Records an outcome. Returns whether the message was pending, which is true for only one of concurrent calls.
CREATE FUNCTION outbox.settle(message uuid, result jsonb DEFAULT NULL) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO outbox.deliveries (id, destination, settled_at, outcome)
    SELECT id, destination, now(), result FROM outbox.history WHERE id = message AND is_pending
    ON CONFLICT (id) DO UPDATE SET settled_at = now(), outcome = result, next_attempt_at = NULL WHERE deliveries.settled_at IS NULL;
    RETURN FOUND;
END
$$;

-- The remaining functions are the relay's, and need READ COMMITTED.

-- Returns a position up to which no message can still be committed. `issued` is a position that the sequence has reached.
--
-- A transaction locks the table before it draws a position, and unlocks it after its commit is visible. So a position is safe
-- once all that held the lock after it was drawn have ended. Only the session remembers them: nothing stored names a transaction.
CREATE FUNCTION outbox.horizon(issued bigint) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    -- PREPARE TRANSACTION can change a virtual transaction ID.
    writers CONSTANT text[] := ARRAY(
        SELECT CASE WHEN pid IS NULL THEN 'prepared' ELSE virtualtransaction END FROM pg_locks
        WHERE relation = 'outbox.messages'::regclass AND mode = 'RowExclusiveLock');
    awaited CONSTANT text[] := nullif(current_setting('outbox.awaited', true), '');
    candidate CONSTANT bigint := nullif(current_setting('outbox.candidate', true), '');
BEGIN
    IF NOT writers && array_append(awaited, 'prepared') THEN
        PERFORM set_config('outbox.horizon', (CASE writers WHEN '{}' THEN issued ELSE coalesce(candidate, 0) END)::text, false),
            set_config('outbox.candidate', issued::text, false), set_config('outbox.awaited', writers::text, false);
    END IF;
    RETURN coalesce(nullif(current_setting('outbox.horizon', true), '')::bigint, 0);
END
$$;

-- Records deliveries by moving a cursor, which stops at the horizon and before the first message whose outcome is unknown.
-- Returns the deliveries beyond it. The relay reports them again, until they are passed or late.
CREATE FUNCTION outbox.advance(target text, INOUT passed bigint, horizon bigint, delivered uuid[], is_last boolean, OUT unrecorded uuid[])
    LANGUAGE plpgsql AS $$
DECLARE
    reached bigint;
BEGIN
    horizon := coalesce((
        SELECT position - 1 FROM outbox.messages WHERE destination = target AND position > passed AND position <= horizon
            AND CASE WHEN id NOT IN (SELECT unnest(delivered)) THEN (SELECT true FROM outbox.deliveries WHERE id = messages.id) IS NULL END
        ORDER BY position LIMIT 1), horizon);
    reached := coalesce((SELECT max(position) FROM outbox.messages WHERE destination = target AND position > passed AND position <= horizon), passed);
    IF delivered <> '{}' THEN
        UPDATE outbox.deliveries SET settled_at = now(), next_attempt_at = NULL WHERE id = ANY (delivered) AND num_nulls(settled_at) = 1;
        WITH reported AS MATERIALIZED (
            SELECT id, position, is_last OR created_at NOT BETWEEN now() - outbox.late_after() AND now() AS is_late
            FROM outbox.messages WHERE id = ANY (delivered)
        ), late AS (
            INSERT INTO outbox.deliveries (id, destination, settled_at)
            SELECT id, target, now() FROM reported WHERE is_late AND position > passed ON CONFLICT DO NOTHING
        )
        SELECT array_agg(id) INTO unrecorded FROM reported WHERE NOT is_late AND position > reached;
    END IF;
    IF reached > passed THEN
        INSERT INTO outbox.cursors VALUES (target, reached) ON CONFLICT (destination) DO UPDATE SET position = reached;
        passed := reached;
    END IF;
END
$$;

-- Returns the oldest new messages and due retries that the relay does not hold, and whether there may be more. Each gets half
-- of the room, so neither starves the other. A retry beyond the longest backoff is due, because the clock was set back.
CREATE FUNCTION outbox.load(target text, passed bigint, held uuid[], count_max integer, bytes_max bigint, retry_max interval,
    OUT loaded json, OUT bytes bigint, OUT has_more boolean) LANGUAGE plpgsql AS $$
BEGIN
    WITH candidates AS (
        SELECT *, row_number() OVER () AS turn FROM (
            SELECT *, 0 AS attempts FROM outbox.messages WHERE destination = target AND position > passed
                AND CASE WHEN id NOT IN (SELECT unnest(held)) THEN (SELECT true FROM outbox.deliveries WHERE id = messages.id) IS NULL END
            ORDER BY position LIMIT count_max / 2
        ) AS unsent
        UNION ALL
        SELECT message.*, attempts, row_number() OVER () FROM (
            SELECT id, attempts FROM outbox.deliveries WHERE destination = target AND settled_at IS NULL AND next_attempt_at IS NOT NULL
                AND next_attempt_at NOT BETWEEN now() AND now() + retry_max AND id NOT IN (SELECT unnest(held))
            ORDER BY next_attempt_at LIMIT count_max / 2
        ) AS due, LATERAL (SELECT * FROM outbox.messages WHERE id = due.id OFFSET 0) AS message
    ), sized AS (
        SELECT *, sum(size) OVER (ORDER BY turn, position) - size < bytes_max AS fits
        FROM candidates, LATERAL (SELECT octet_length(path) + octet_length(body) + octet_length(headers::text) AS size) AS sizes
    )
    SELECT coalesce(json_agg(json_build_object('id', id, 'destination', destination, 'path', path, 'kind', kind, 'body', body,
            'headers', headers::text, 'attempts', attempts)) FILTER (WHERE fits), '[]'),
        coalesce(sum(size) FILTER (WHERE fits), 0), coalesce(bool_or(NOT fits OR turn = count_max / 2), false)
    INTO loaded, bytes, has_more FROM sized;
END
$$;

-- Deletes a page of the messages that were settled before a time. Returns whether there may be more.
CREATE FUNCTION outbox.prune(target text, passed bigint, before timestamptz) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    page CONSTANT integer := 2000;
    expired CONSTANT uuid[] := ARRAY(
        SELECT id FROM (
            SELECT id, created_at FROM outbox.messages WHERE destination = target AND position <= passed AND (created_at >= before
                OR (SELECT coalesce(settled_at >= before, true) FROM outbox.deliveries WHERE id = messages.id) IS NOT TRUE)
            ORDER BY position LIMIT page
        ) AS oldest WHERE created_at < before);
BEGIN
    DELETE FROM outbox.messages WHERE id = ANY (expired);
    DELETE FROM outbox.cursors WHERE destination = target AND NOT EXISTS (SELECT FROM outbox.messages WHERE destination = target);
    RETURN cardinality(expired) > page / 2;
END
$$;

-- One checkpoint of a relay: records its results, and returns its next messages. checkpoint.rs describes both documents.
CREATE FUNCTION outbox.checkpoint(request jsonb) RETURNS json LANGUAGE plpgsql
    -- Plans are cached while the tables are still small.
    SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    settings CONSTANT jsonb := request -> 'settings';
    retry_min CONSTANT interval := (settings ->> 'retry_min_ms')::integer * interval '1 millisecond';
    retry_max CONSTANT interval := (settings ->> 'retry_max_ms')::integer * interval '1 millisecond';
    -- One session relays the messages, and one the jobs.
    leads_messages CONSTANT boolean := pg_try_advisory_lock(1684826985, 10);
    leads_jobs CONSTANT boolean := CASE WHEN (settings ->> 'takes_jobs')::boolean THEN pg_try_advisory_lock(1684826985, 11) ELSE false END;
    issued CONSTANT bigint := (SELECT last_value - (NOT is_called)::integer FROM outbox.messages_position_seq);
    horizon CONSTANT bigint := outbox.horizon(issued);
    room bigint := request ->> 'total_bytes';
    is_complete boolean := horizon = issued;
    has_expired boolean := false;
    retry_at timestamptz;
    queues json[] := '{}';
    target text;
    passed bigint;
    report jsonb;
    delivered uuid[];
    unrecorded uuid[];
    page record;
BEGIN
    -- A frozen relay loses its locks.
    PERFORM set_config('idle_session_timeout', '30s', false);
    FOR target, passed IN SELECT destination, position FROM outbox.destinations LOOP
        IF NOT (CASE target WHEN '(jobs)' THEN leads_jobs ELSE leads_messages END) THEN
            -- The leader may leave before it has delivered them.
            is_complete := is_complete AND NOT EXISTS (SELECT FROM outbox.messages WHERE destination = target AND position > passed);
            CONTINUE;
        END IF;
        report := request -> 'queues' -> target;
        delivered := ARRAY(SELECT jsonb_array_elements_text(report -> 'delivered')::uuid);
        IF report -> 'failed' <> '[]' THEN
            INSERT INTO outbox.deliveries (id, destination, attempts, next_attempt_at, last_error)
            SELECT id, target, attempts, CASE WHEN NOT is_final THEN now() + least(retry_min * 2 ^ least(attempts - 1, 16), retry_max) END, reason
            FROM jsonb_to_recordset(report -> 'failed') AS failed (id uuid, attempts integer, is_final boolean, reason text)
            WHERE outbox.is_pending(id)
            ON CONFLICT (id) DO UPDATE SET attempts = excluded.attempts, next_attempt_at = excluded.next_attempt_at, last_error = excluded.last_error;
        END IF;
        SELECT * INTO passed, unrecorded FROM outbox.advance(target, passed, horizon, delivered, (request ->> 'is_last')::boolean);
        IF room <= 0 OR (report ->> 'is_full')::boolean THEN
            SELECT '[]'::json AS loaded, 0::bigint AS bytes, true AS has_more INTO page;
        ELSE
            SELECT * INTO page FROM outbox.load(target, passed, delivered || ARRAY(SELECT jsonb_array_elements_text(report -> 'open')::uuid),
                (settings ->> 'waiting_max')::integer, least(room, (request ->> 'queue_bytes')::bigint), retry_max);
        END IF;
        room := room - page.bytes;
        is_complete := is_complete AND NOT page.has_more;
        retry_at := least(retry_at, (SELECT min(next_attempt_at) FROM outbox.deliveries WHERE destination = target AND settled_at IS NULL));
        queues := queues || json_build_object(
            'destination', target, 'unrecorded', coalesce(unrecorded, '{}'), 'loaded', page.loaded, 'has_more', page.has_more);
        IF (request ->> 'prunes')::boolean THEN
            has_expired := outbox.prune(target, passed, now() - (settings ->> 'retention_s')::integer * interval '1 second') OR has_expired;
        END IF;
    END LOOP;
    RETURN json_build_object('issued', issued, 'is_complete', is_complete, 'has_expired', has_expired, 'queues', queues,
        'retry_in_ms', CASE WHEN retry_at IS NOT NULL THEN ceil(1000 * extract(epoch FROM least(greatest(retry_at, now()), now() + retry_max) - now())) END,
        'backlogs', ARRAY(
            SELECT json_build_object('destination', destination, 'count', count(*), 'age_s', extract(epoch FROM now() - min(created_at))::bigint)
            FROM outbox.pending WHERE (settings ->> 'measures_backlog')::boolean GROUP BY destination));
END
$$;
