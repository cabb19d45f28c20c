-- Parcels: one row of the outbox for all plain transfers that a batch sends to one unit.
--
-- The row has no kind, and its body is a JSON array with the IDs of the transfers. The relay has their messages in
-- memory. Usually the receiver applies all of them at once, and the transfers then leave nothing else in the outbox.
--
-- In every other case the parcel is *unpacked*: each transfer gets the message that it would have had alone, and the
-- parcel is deleted. Retries, rejections, late deliveries, splits and restores therefore see only single messages.

-- A parcel with a row in outbox.deliveries is unpacked at once, so the pending parcels are those beyond their cursor.
CREATE OR REPLACE VIEW pending_parcels AS
SELECT parcel.*
FROM outbox.destinations, outbox.unrecorded(destinations.destination, destinations.position) AS parcel
WHERE destinations.destination LIKE 'parcels/%';

CREATE OR REPLACE FUNCTION is_parcelled(transfer uuid)
RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN EXISTS (SELECT FROM public.pending_parcels WHERE strpos(body, transfer::text) > 0);
END
$$;

-- The IDs and kinds of the messages whose outcome is open, whether or not they are in a parcel.
CREATE OR REPLACE VIEW pending_messages AS
SELECT id, kind FROM outbox.pending WHERE kind IS NOT NULL
UNION ALL
SELECT jsonb_array_elements_text(body::jsonb)::uuid, 'credit' FROM pending_parcels;

-- The messages in a parcel. CreditMessage::positional() in src/engine/instruction.rs describes their body. Never change
-- that body, because a receiver recognizes a repeated message by its bytes, also after the sender's restore.
CREATE OR REPLACE FUNCTION parcel_contents(parcel outbox.messages)
RETURNS TABLE (id uuid, created_at timestamptz, destination text, path text, kind text, body text)
LANGUAGE sql STABLE AS $$
    SELECT
        posting,
        parcel.created_at,
        substr(parcel.destination, length('parcels/') + 1),
        to_account,
        'credit',
        format(
            '[%s,[%s,%s],%s,[null,%s,null,null,[],%s]]',
            to_json(account), amount_minor, to_json(currency), to_json(text), coalesce(to_json(payer_name), 'null'),
            to_json(idempotency_key)
        )
    FROM jsonb_array_elements_text(parcel.body::jsonb) AS listed (transfer),
        LATERAL (SELECT * FROM public.postings WHERE posting = transfer::uuid OFFSET 0) AS posted
$$;

-- Replaces a parcel by its messages. They are pending, unless the parcel was delivered at the time `delivered_at`.
CREATE OR REPLACE FUNCTION unpack_parcel(parcel_id uuid, delivered_at timestamptz)
RETURNS void
LANGUAGE plpgsql
SET enable_seqscan = off
SET jit = off
AS $$
DECLARE
    parcel outbox.messages;
BEGIN
    DELETE FROM outbox.messages WHERE id = parcel_id RETURNING * INTO parcel;

    WITH unpacked AS (
        INSERT INTO outbox.messages (id, created_at, destination, path, kind, body, headers)
        SELECT *, '{}' FROM public.parcel_contents(parcel)
        RETURNING id, destination
    )
    INSERT INTO outbox.deliveries (id, destination, settled_at)
    SELECT *, delivered_at FROM unpacked WHERE delivered_at IS NOT NULL;
END
$$;

CREATE OR REPLACE FUNCTION unpack_pending_parcels()
RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM unpack_parcel(id, NULL) FROM unnest(ARRAY(SELECT id FROM pending_parcels)) AS id;
END
$$;

-- Trigger function that unpacks a parcel when the relay records that the parcel has failed, or was delivered late.
CREATE OR REPLACE FUNCTION unpack_recorded_parcel()
RETURNS trigger
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM public.unpack_parcel(NEW.id, NEW.settled_at);
    RETURN NULL;
END
$$;

CREATE OR REPLACE TRIGGER deliveries_unpack AFTER INSERT ON outbox.deliveries
FOR EACH ROW WHEN (NEW.destination LIKE 'parcels/%') EXECUTE FUNCTION unpack_recorded_parcel();
