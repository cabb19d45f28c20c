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

-- Outcomes of received messages, except those that the application recognizes in its own tables.
CREATE TABLE dujiang_inbox (
    key text PRIMARY KEY,
    request_hash bytea NOT NULL,
    status integer NOT NULL,
    body text NOT NULL,
    created_at timestamptz NOT NULL DEFAULT now()
);
CREATE INDEX dujiang_inbox_by_age ON dujiang_inbox USING brin (created_at);

-- Whether a restore or a forced promotion of the sender may have discarded what it has sent in an epoch.
CREATE FUNCTION dujiang_is_discarded(sender text, epoch bigint) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN EXISTS (SELECT FROM dujiang.slots WHERE epoch < (sender_epochs ->> sender)::bigint);
END
$$;

-- Takes the locks of a delivery of each message alone, and returns the messages that a batch must not apply.
CREATE FUNCTION dujiang_excluded_messages(ids uuid[], senders text[], epochs bigint[]) RETURNS SETOF uuid LANGUAGE plpgsql
    SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    RETURN QUERY SELECT id FROM unnest(ids, senders, epochs) AS message (id, sender, epoch)
    WHERE NOT pg_try_advisory_xact_lock(1684826987, hashtext(id::text))
        OR epoch < ((SELECT sender_epochs FROM dujiang.slots) ->> sender)::bigint;
    -- Its snapshot must follow the locks.
    RETURN QUERY SELECT key::uuid FROM dujiang_inbox WHERE key = ANY (ids::text[]);
END
$$;

-- Fails like the fence unless a session still holds the lock of the unit's relay.
CREATE FUNCTION dujiang_check_relay(relay integer) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_locks WHERE (locktype, classid, objid, pid) = ('advisory', 1684826985, 2, relay)) THEN
        RAISE EXCEPTION 'the session of the relay has ended' USING ERRCODE = 'DJ001';
    END IF;
END
$$;

-- Columns of append-only tables whose lost rows the agent exports when a replica has diverged.
CREATE TABLE dujiang_loss_columns (
    relation name NOT NULL,
    column_name name NOT NULL,
    PRIMARY KEY (relation, column_name)
);
