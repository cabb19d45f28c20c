-- Advances every sequence of the application beyond the values that the replaced database has issued, or may have.
DO $$
DECLARE
    request CONSTANT jsonb := current_setting('dujiang.restore');
    -- The margin grows with time, so a second restore to the same time also skips what was issued after the first.
    elapsed_s CONSTANT numeric := extract(epoch FROM clock_timestamp() - (request ->> 'since')::timestamptz);
    -- A sequence is assumed to issue at most a million values a second, and to last for at least 116 days.
    rate_max CONSTANT numeric := 1e6;
    lifetime_min_s CONSTANT numeric := 1e7;
    margin_min CONSTANT numeric := 1000;
    definition record;
    -- Positions are the last issued value times the direction, so that they always ascend.
    restored numeric;
    replaced numeric;
    target numeric;
BEGIN
    IF request ->> 'purpose' NOT IN ('in-place', 'promotion') THEN
        RETURN;
    END IF;

    IF elapsed_s < 0 THEN
        RAISE EXCEPTION 'the clock of this host is behind the restored time, so identifiers could repeat; set it, and restore again';
    END IF;

    FOR definition IN
        SELECT format('%I.%I', schemaname, sequencename) AS name, cycle, increment_by,
            sign(increment_by::numeric) AS direction, abs(increment_by::numeric) AS step, max_value::numeric - min_value AS span,
            CASE WHEN increment_by > 0 THEN max_value ELSE -min_value::numeric END AS bound, min_value, max_value
        FROM pg_sequences WHERE pg_has_role(sequenceowner, 'USAGE')
    LOOP
        EXECUTE format('SELECT last_value * $1 - CASE WHEN is_called THEN 0 ELSE $2 END FROM %s', definition.name)
            INTO restored USING definition.direction, definition.step;
        SELECT max((body ->> 'last_value')::numeric * definition.direction
                - CASE WHEN (body ->> 'is_called')::boolean THEN 0 ELSE definition.step END)
            INTO replaced FROM pg_temp.restore_facts WHERE kind = 'dujiang.sequence' AND key = definition.name;

        IF definition.cycle THEN
            -- It repeats its values by design.
            CONTINUE WHEN replaced IS NULL OR replaced * definition.direction NOT BETWEEN definition.min_value AND definition.max_value;
            target := replaced;
        -- Recovery leaves a sequence up to 32 values ahead (SEQ_LOG_VALS). One that is further behind was restarted.
        ELSIF (request ->> 'is_complete')::boolean AND replaced >= restored - 32 * definition.step THEN
            target := greatest(restored, replaced);
        ELSE
            target := greatest(restored, replaced) + definition.step
                * ceil(margin_min + elapsed_s * least(rate_max, definition.span / definition.step / lifetime_min_s));
        END IF;
        CONTINUE WHEN target = restored;

        PERFORM setval(definition.name, (least(target, definition.bound) * definition.direction)::bigint);
        INSERT INTO pg_temp.restore_report VALUES ('advanced', '', 1);
        IF target >= definition.bound AND NOT definition.cycle THEN
            INSERT INTO pg_temp.restore_report VALUES ('exhausted', definition.name, 1);
        END IF;
    END LOOP;
END
$$;
