-- Keys are selected by time. That has missed some if the replaced database has older ones that the copy lacks.
DO $$
BEGIN
    IF to_regclass('public.dujiang_idempotency') IS NULL THEN
        RETURN;
    END IF;

    IF EXISTS (
        SELECT FROM (SELECT body FROM pg_temp.restore_facts WHERE kind = 'dujiang.older_requests' OFFSET 0) AS fact,
            jsonb_to_record(body) AS replaced (first timestamptz, last timestamptz, count bigint)
        -- The copy may have pruned those that are close to the end of their 30 days.
        WHERE first > (SELECT written_at - interval '29 days' FROM dujiang.probe) AND count > (
            SELECT count(*) FROM public.dujiang_idempotency WHERE created_at BETWEEN first AND last AND request_hash <> '')
    ) THEN
        RAISE EXCEPTION 'discarded requests are dated before the restored time, so a clock was wrong; restore to an earlier time';
    END IF;
END
$$;
