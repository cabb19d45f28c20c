-- The split hooks of the schema with every kind of object. The slot of a row is its ID modulo 8.

CREATE TABLE public.lost_slots (slots int4multirange PRIMARY KEY);

CREATE FUNCTION public.prepare_split(kept int4multirange, lost int4multirange, is_new boolean) RETURNS void
    LANGUAGE sql AS 'INSERT INTO public.lost_slots VALUES (lost)';

CREATE FUNCTION public.clean_up_split() RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    lost bigint[] := ARRAY(SELECT id FROM public.writes, public.lost_slots WHERE (id % 8)::integer <@ slots);
    name text;
BEGIN
    PERFORM set_config('app.reader', 'keeper', true);
    FOREACH name IN ARRAY ARRAY['alarms', 'readings', 'remarks', 'works', 'private_notes', 'history', 'writes'] LOOP
        EXECUTE format('DELETE FROM public.%I WHERE id = ANY ($1)', name) USING lost;
    END LOOP;

    DELETE FROM public.lost_slots;
    RETURN false;
END
$$;
