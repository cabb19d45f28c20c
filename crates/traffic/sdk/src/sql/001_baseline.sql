-- Tables that the SDK creates in every unit's database.

-- Stored responses of idempotent writes.
CREATE TABLE dujiang_idempotency (
    key text PRIMARY KEY,
    request_hash bytea NOT NULL,
    status integer NOT NULL,
    body text NOT NULL,
    created_at timestamptz NOT NULL DEFAULT now()
);
CREATE INDEX dujiang_idempotency_by_age ON dujiang_idempotency USING brin (created_at);

-- Outcomes of received messages.
CREATE TABLE dujiang_inbox (
    key text PRIMARY KEY,
    request_hash bytea NOT NULL,
    status integer NOT NULL,
    body text NOT NULL,
    created_at timestamptz NOT NULL DEFAULT now()
);
CREATE INDEX dujiang_inbox_by_age ON dujiang_inbox USING brin (created_at);

-- Transactional outbox of messages to other units.
CREATE TABLE dujiang_outbox (
    message uuid PRIMARY KEY,
    destination text NOT NULL,
    kind text NOT NULL,
    payload jsonb NOT NULL,
    state text NOT NULL DEFAULT 'pending' CHECK (state IN ('pending', 'done')),
    attempts integer NOT NULL DEFAULT 0,
    next_attempt timestamptz NOT NULL DEFAULT now(),
    outcome jsonb,
    traceparent text, -- W3C Trace Context; null unless the request was sampled
    created_at timestamptz NOT NULL DEFAULT now(),
    CHECK ((state = 'done') = (outcome IS NOT NULL))
);
CREATE INDEX dujiang_outbox_due ON dujiang_outbox (next_attempt) WHERE state = 'pending';
CREATE INDEX dujiang_outbox_by_age ON dujiang_outbox USING brin (created_at);

-- Columns of append-only tables whose lost rows the agent exports when a replica has diverged.
CREATE TABLE dujiang_loss_columns (
    relation name NOT NULL,
    column_name name NOT NULL,
    PRIMARY KEY (relation, column_name)
);
