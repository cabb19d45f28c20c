-- Stops a feed when a statement changes or removes existing rows without firing their triggers. Otherwise, the consumer's copy
-- would differ from the table, and no event would tell the consumer.

-- Refuses a statement whose snapshot is older than a feed, because that statement could not stop the feed.
CREATE FUNCTION check_snapshot() RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed'
        AND NOT pg_visible_in_snapshot((SELECT last_value FROM last_start)::text::xid8, pg_current_snapshot())
    THEN
        RAISE EXCEPTION 'a change feed has started during this transaction; try again' USING ERRCODE = 'serialization_failure';
    END IF;
END
$$;

-- A consumer assumes that a new column is null in the existing rows. That is wrong if the column has a default, and the consumer
-- may still have the values of an earlier column with the same name. This check must run before `attach` stores the new layout.
-- A consumer knows columns only by name, so a renamed column must not take an earlier name either.
CREATE FUNCTION check_new_columns() RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    added record;
BEGIN
    FOR added IN
        WITH known AS MATERIALIZED (
            SELECT feed, name, relation, split_part(installed[1], ' ', 2)::integer AS last_known,
                (SELECT layout -> 'columns' FROM layouts WHERE id = split_part(installed[1], ' ', 1)::bigint) AS known_columns
            FROM relations JOIN feeds ON id = feed WHERE epoch IS NOT NULL)
        SELECT feed, name, relation, attname FROM known JOIN pg_attribute ON attrelid = relation
            AND (attnum > last_known OR NOT known_columns @> jsonb_build_array(jsonb_build_object('name', attname)))
        WHERE atthasmissing AND attnum > last_known
            OR (name, attname::text) IN (SELECT layout ->> 'table', jsonb_array_elements(layout -> 'columns') ->> 'name' FROM layouts)
    LOOP
        PERFORM stop(added.feed, format('the new column %s has changed the existing rows of %s', added.attname, added.name))
        WHERE pg_relation_size(added.relation) > 0;
    END LOOP;
END
$$;

-- A type can change without a rewrite of the table, and the stored bytes then mean another value: the integer -1 becomes the
-- OID 4294967295. Only text and varchar are interchangeable. This check must also run before `attach` stores the new layout.
CREATE FUNCTION check_column_types() RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    changed record;
BEGIN
    FOR changed IN
        SELECT feed, name, relation, present ->> 'name' AS column_name
        FROM relations JOIN feeds ON feeds.id = feed JOIN layouts ON layouts.id = split_part(installed[1], ' ', 1)::bigint,
            jsonb_array_elements(layouts.layout -> 'columns') AS known, jsonb_array_elements(relations.layout -> 'columns') AS present
        WHERE epoch IS NOT NULL AND layouts.layout <> relations.layout AND known -> 'name' = present -> 'name'
            AND (known -> 'type', known -> 'attributes') <> (present -> 'type', present -> 'attributes')
            AND NOT ARRAY[known ->> 'type', present ->> 'type'] <@ ARRAY['pg_catalog.text', 'pg_catalog."varchar"']
    LOOP
        PERFORM stop(changed.feed, format('the new type of the column %s has changed the existing rows of %s', changed.column_name, changed.name))
        WHERE pg_relation_size(changed.relation) > 0;
    END LOOP;
END
$$;

-- No event can describe the truncation of one partition. The truncation of a whole table also fires the trigger of each
-- partition, but has captured its own event by then.
CREATE FUNCTION after_partition_truncate(feed_id bigint, transaction_id bigint, layout_id bigint) RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    table_name CONSTANT text := (SELECT layout ->> 'table' FROM layouts WHERE id = layout_id);
    last_operation "char";
BEGIN
    PERFORM check_snapshot();
    SELECT operation INTO last_operation FROM changes JOIN layouts ON id = changes.layout
    WHERE feed = feed_id AND transaction = transaction_id AND layouts.layout ->> 'table' = table_name ORDER BY number DESC LIMIT 1;

    PERFORM stop(id, format('a partition of %s was truncated', table_name)) FROM feeds
    WHERE id = feed_id AND epoch IS NOT NULL AND last_operation IS DISTINCT FROM 'T';
END
$$;

-- A dropped partition is no longer in the catalog, but the names of its dropped triggers identify its feeds.
-- The address of a trigger is its schema, its table and its name.
CREATE FUNCTION after_drop() RETURNS event_trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
BEGIN
    PERFORM stop(id, format('the partition %s.%s was dropped', address_names[1], address_names[2]))
    FROM pg_event_trigger_dropped_objects() JOIN feeds ON address_names[3] = format('dujiang_feed_%s_INSERT', id)
    WHERE object_type = 'trigger' AND NOT original AND epoch IS NOT NULL AND array_to_string(address_names[1:2], '.') <> ALL (tables);
END
$$;
CREATE EVENT TRIGGER dujiang_feed_after_drop ON sql_drop EXECUTE FUNCTION after_drop();

-- ALTER TABLE can compute new values for all rows, and fires no trigger. The reasons 2 and 4 are a new default and a new type.
CREATE FUNCTION before_rewrite() RETURNS event_trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET jit = off AS $$
BEGIN
    PERFORM stop(feed, format('a schema change has rewritten the rows of %s', name)) FROM relations JOIN feeds ON id = feed
    WHERE relation = pg_event_trigger_table_rewrite_oid() AND pg_event_trigger_table_rewrite_reason() & 6 <> 0 AND epoch IS NOT NULL;
END
$$;
CREATE EVENT TRIGGER dujiang_feed_before_rewrite ON table_rewrite EXECUTE FUNCTION before_rewrite();

-- Renaming an enum's label changes every row that has the label. An event trigger cannot tell RENAME VALUE from ADD VALUE,
-- so this function compares the labels before and after ALTER TYPE.
CREATE FUNCTION compare_labels() RETURNS event_trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET jit = off AS $$
DECLARE
    old_labels jsonb;
BEGIN
    IF TG_EVENT = 'ddl_command_start' THEN
        PERFORM set_config('dujiang_feed.labels', jsonb_object_agg(oid, enumlabel)::text, true) FROM pg_enum;
        RETURN;
    END IF;

    old_labels := nullif(current_setting('dujiang_feed.labels', true), '');
    PERFORM stop(feed, format('a renamed enum label has changed the existing rows of %s', name))
    FROM relations JOIN feeds ON id = feed JOIN pg_class AS c ON c.oid = relation
    WHERE epoch IS NOT NULL AND reltype IN (
        -- The enums, and the arrays, domains, ranges and row types that contain them.
        WITH RECURSIVE changed (type) AS (
            SELECT enumtypid FROM pg_enum WHERE enumlabel <> old_labels ->> oid::text
            UNION SELECT t.oid FROM changed JOIN pg_depend ON (refclassid, refobjid) = ('pg_type'::regclass, type)
            JOIN pg_type AS t ON (classid, objid) IN (('pg_type'::regclass, t.oid), ('pg_class'::regclass, typrelid)))
        TABLE changed);
END
$$;
CREATE EVENT TRIGGER dujiang_feed_before_alter_type ON ddl_command_start WHEN TAG IN ('ALTER TYPE') EXECUTE FUNCTION compare_labels();
CREATE EVENT TRIGGER dujiang_feed_after_alter_type ON ddl_command_end WHEN TAG IN ('ALTER TYPE') EXECUTE FUNCTION compare_labels();
