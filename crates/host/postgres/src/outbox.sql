-- The transactional outbox of an application with sidecars. It runs as the application's role, which owns the objects.

-- Inserting a row sends a POST request to a service once the transaction is committed and replicated. The row is deleted
-- after a successful response. Delivery is at least once, with the ID as the Idempotency-Key.
CREATE TABLE outbox.messages (
    id uuid PRIMARY KEY DEFAULT gen_random_uuid(),
    service text NOT NULL,
    path text NOT NULL,
    body text NOT NULL DEFAULT '',
    headers jsonb NOT NULL DEFAULT '{"content-type": "application/json"}' CHECK (jsonb_typeof(headers) = 'object'),
    -- Set for a run of a scheduled job, which is delivered at the unit's home instead of being routed.
    is_job boolean NOT NULL DEFAULT false,
    attempts integer NOT NULL DEFAULT 0,
    -- Null after a final rejection. Setting it again repeats the delivery.
    next_attempt_at timestamptz DEFAULT now(),
    last_error text
);
CREATE INDEX ON outbox.messages (next_attempt_at);

-- The last scheduled time of each job.
CREATE TABLE outbox.jobs (
    path text PRIMARY KEY,
    scheduled_at timestamptz NOT NULL
);
