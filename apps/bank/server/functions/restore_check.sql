-- The platform's `check` hook, check_restore(), which restored units pass before they serve. It shares no query with
-- the reconciliation, so that one mistake cannot affect both.
--
-- A transfer or a recall is booked by its receiver, and then settled by its sender. Both units compute the same
-- fingerprint for it. Over all units, the received fingerprints minus the settled fingerprints must therefore equal the
-- sum of some pending fingerprints. Units exchange these sums by bucket, and each bucket has few pending messages.
--
-- A difference since the day before the restored time fails the restore. An older difference becomes a discrepancy that
-- suspends the unit, because what went wrong long ago must not prevent every later restore. An older difference does
-- fail a test restore.

-- The payer's account and the payee's account, from either side of a transfer.
CREATE OR REPLACE FUNCTION transfer_parties(kind text, account text, to_account text, details jsonb)
RETURNS text
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE kind
        WHEN 'transfer_in' THEN (details ->> 'debtor_account') || ' ' || account
        ELSE account || ' ' || to_account
    END
$$;

-- The unit's side of transfers and recalls. `sign` is 1 if the unit has received the message, -1 if the unit has
-- settled it, and 0 while it is pending.
CREATE OR REPLACE FUNCTION transit_legs(own_slots int4multirange)
RETURNS TABLE (
    transfer uuid, is_recall boolean, sign integer, amount_minor bigint, currency text, parties text,
    created_at timestamptz
)
LANGUAGE sql STABLE AS $$
    -- After a split, both units can have a copy of a posting.
    WITH own AS NOT MATERIALIZED (
        SELECT
            posting,
            kind,
            state,
            peer_posting,
            reverses,
            amount_minor,
            currency,
            created_at,
            first_entry,
            last_entry,
            account AS holder,
            transfer_parties(kind, account, to_account, payment_details(postings)) AS parties
        FROM postings
        WHERE kind IN ('transfer_out', 'transfer_in', 'reversal')
            AND coalesce(account_slot(account) <@ own_slots, first_entry > (SELECT inherited_through()))
    )
    SELECT
        coalesce(peer_posting, posting),
        false,
        CASE
            WHEN kind = 'transfer_in' THEN 1
            WHEN state = 'sent' AND posting IN (SELECT id FROM pending_messages) THEN 0
            ELSE -1
        END,
        amount_minor,
        currency,
        parties,
        created_at
    FROM own
    WHERE kind <> 'reversal'
        AND NOT EXISTS (SELECT FROM postings WHERE reverses = own.posting AND kind = 'transit_return')
    UNION ALL
    SELECT
        coalesce((SELECT peer_posting FROM postings WHERE posting = own.reverses), reverses),
        true,
        sign(leg.amount_minor)::integer,
        abs(leg.amount_minor),
        leg.currency,
        (
            -- Null unless the payee was debited, or the payer refunded.
            SELECT named
            FROM postings, transfer_parties(kind, account, to_account, payment_details(postings)) AS named
            WHERE posting = own.reverses
                AND holder = split_part(named, ' ', CASE WHEN leg.amount_minor > 0 THEN 2 ELSE 1 END)
        ),
        created_at
    FROM own, entries_between(first_entry, last_entry) AS leg
    WHERE kind = 'reversal' AND leg.posting = own.posting AND account = 'in_transit'
    UNION ALL
    SELECT
        posting,
        true,
        0,
        amount_minor,
        currency,
        transfer_parties(kind, account, to_account, payment_details(postings)),
        recalls.created_at
    FROM recalls
    JOIN postings USING (posting)
    WHERE recalls.state = 'pending'
$$;

-- The unit's sums of fingerprints by bucket: of the recent transfers if `of_recent`, and otherwise of the older
-- transfers.
CREATE OR REPLACE FUNCTION transit_sums(request jsonb, of_recent boolean)
RETURNS TABLE (kind text, key text, body jsonb)
LANGUAGE plpgsql STABLE
SET jit = off
SET work_mem = '64MB'
AS $$
#variable_conflict use_column
DECLARE
    since CONSTANT timestamptz := (request ->> 'to')::timestamptz - interval '24 hours';
    -- RFC 9562: a UUID of version 7 begins with 48 bits of Unix milliseconds. Sender and receiver agree on that time,
    -- even if their clocks differ.
    first_id CONSTANT uuid := rpad(
        lpad(to_hex(greatest(extract(epoch FROM since) * 1000, 0)::bigint), 12, '0'), 32, '0'
    );
    buckets CONSTANT integer := 16384;
BEGIN
    -- A leg whose ID does not tell its time has a bucket of its own. It is a recall, or its sender knows only a legacy
    -- number.
    RETURN QUERY
    SELECT
        'sum',
        bucket,
        jsonb_build_object(
            'total', sum(sign * fingerprint),
            'is_recent', bool_or(CASE WHEN is_timed THEN of_recent ELSE created_at >= since END),
            'sent_to', min(split_part(parties, ' ', 2)) FILTER (WHERE NOT is_timed AND sign <= 0),
            'pending', coalesce(array_agg(fingerprint) FILTER (WHERE sign = 0), '{}')
        )
    FROM (
        SELECT
            sign,
            created_at,
            is_timed,
            parties,
            hashtextextended(
                concat_ws(
                    ' ', transfer, amount_minor, currency, CASE WHEN is_timed OR is_recall THEN parties END
                ) COLLATE "C",
                0
            ) >> 1 AS fingerprint,
            CASE
                WHEN is_timed THEN 'transfers in bucket ' || (uuid_hash(transfer) & (buckets - 1))
                WHEN is_recall THEN 'recall of ' || transfer
                ELSE 'transfer ' || transfer
            END AS bucket
        FROM transit_legs((request ->> 'own_slots')::int4multirange),
            LATERAL (SELECT NOT is_recall AND get_byte(uuid_send(transfer), 6) >> 4 = 7 AS is_timed) AS version
        WHERE NOT is_timed OR (transfer >= first_id) = of_recent
    ) AS legs
    GROUP BY bucket;

    IF NOT of_recent THEN
        RETURN QUERY
        SELECT 'sum', 'transfers in bucket ' || bucket, jsonb_build_object('total', total, 'is_recent', false)
        FROM archived_transit;

        RETURN;
    END IF;

    RETURN QUERY
    SELECT 'sum', 'unreconciled ' || currency, jsonb_build_object('total', sum(amount_minor), 'is_recent', true)
    FROM (
        SELECT currency, amount_minor
        FROM entry_rows
        WHERE account = 'unreconciled' AND entry > (SELECT inherited_through())
        UNION ALL
        SELECT currency, -amount_minor
        FROM discrepancies
        WHERE kind = 'unreconciled' AND resolution IS NULL
    ) AS amounts
    GROUP BY currency;
END
$$;

-- Whether some of the terms add up to the total. The cost doubles with each term, so the result is false for more than
-- 20 terms.
CREATE OR REPLACE FUNCTION is_subset_sum(total numeric, terms bigint[])
RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$
    WITH RECURSIVE choices (place, rest) AS (
        SELECT 1, total WHERE cardinality(terms) <= 20
        UNION ALL
        SELECT place + 1, rest - taken * terms[place]
        FROM choices, (VALUES (0), (1)) AS choice (taken)
        WHERE place <= cardinality(terms)
    )
    SELECT EXISTS (SELECT FROM choices WHERE rest = 0)
$$;

-- The buckets whose two sides differ. The platform's temporary table `restore_facts` has the sums of all other units.
CREATE OR REPLACE FUNCTION transit_differences(request jsonb, of_recent boolean)
RETURNS SETOF text
LANGUAGE plpgsql STABLE
SET jit = off
SET work_mem = '64MB'
AS $$
BEGIN
    RETURN QUERY
    SELECT key || ': the fingerprints differ by ' || total
    FROM (
        SELECT
            key,
            sum((body -> 'total')::numeric) AS total,
            jsonb_agg(body -> 'pending') FILTER (WHERE body -> 'pending' <> '[]') AS pending
        FROM (
            SELECT key, body FROM restore_facts WHERE kind = 'sum'
            UNION ALL
            SELECT key, body FROM transit_sums(request, of_recent)
        ) AS sums
        GROUP BY key
        HAVING sum((body -> 'total')::numeric) <> 0 AND bool_or((body -> 'is_recent')::boolean) = of_recent
        OFFSET 0
    ) AS unsettled
    WHERE NOT is_subset_sum(total, ARRAY(SELECT jsonb_path_query(pending, '$[*][*]')::bigint));
END
$$;

-- The hook. Returns one row for each violation.
CREATE OR REPLACE FUNCTION check_restore(request jsonb)
RETURNS SETOF text
LANGUAGE plpgsql STABLE
SET jit = off
SET work_mem = '64MB'
AS $$
DECLARE
    slots CONSTANT int4multirange := request ->> 'slots';
BEGIN
    RETURN QUERY SELECT * FROM transit_differences(request, true);

    RETURN QUERY
    SELECT format('posting %s has an entry on another account than its own', postings.posting)
    FROM postings, entries_between(first_entry, last_entry) AS leg
    WHERE details ->> 'replayed_by' = request ->> 'operation'
        AND leg.posting = postings.posting
        AND leg.balance_after IS NOT NULL
        AND leg.account <> postings.account;

    RETURN QUERY
    SELECT format('posting %s credits an account that its legacy number does not name', posting)
    FROM postings
    JOIN restore_facts AS sent ON sent.kind = 'sum' AND sent.key = 'transfer ' || peer_posting
    WHERE details ->> 'replayed_by' = request ->> 'operation'
        AND account NOT IN ('bank', body ->> 'sent_to')
        AND NOT EXISTS (SELECT FROM legacy_numbers WHERE number = body ->> 'sent_to' AND account = postings.account)
        AND NOT EXISTS (
            SELECT FROM restore_facts
            WHERE kind = 'legacy_number' AND key = sent.body ->> 'sent_to' AND body #>> '{}' = account
        );

    RETURN QUERY
    SELECT id || CASE
        WHEN queued.id IS NULL THEN ' is in transit, but not queued'
        ELSE ' is queued, but not in transit'
    END
    FROM (
        SELECT posting AS id
        FROM postings
        WHERE (state = 'in_transit' OR state = 'sent' AND posting IN (SELECT id FROM pending_messages))
            AND account_slot(account) <@ slots
        UNION ALL
        SELECT recall FROM recalls WHERE state = 'pending'
    ) AS open
    FULL JOIN (
        -- A recall is done shortly before its delivery is recorded.
        SELECT id
        FROM pending_messages
        WHERE kind IN ('credit', 'recall') AND NOT EXISTS (SELECT FROM recalls WHERE recall = id AND state = 'done')
        UNION ALL
        SELECT posting FROM payments_out WHERE next_attempt IS NOT NULL
    ) AS queued USING (id)
    WHERE open.id IS NULL OR queued.id IS NULL;

    RETURN QUERY
    SELECT format('account %s belongs to another unit', account)
    FROM accounts
    WHERE NOT account_slot(account) <@ slots;

    -- Imported accounts have the serials beyond the sequence's range.
    RETURN QUERY
    SELECT format('the number of account %s would be issued again', account)
    FROM accounts, account_serial
    WHERE substr(account, 6, 12)::bigint BETWEEN last_value + is_called::integer AND 499999999999;

    RETURN QUERY
    SELECT 'entry numbers would be issued again'
    FROM entry_number
    WHERE newest_entry() >= last_value + is_called::integer;
END
$$;
