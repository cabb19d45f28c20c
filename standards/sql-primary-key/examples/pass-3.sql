CREATE TABLE notes (id bigint);
ALTER TABLE ONLY public.notes ADD PRIMARY KEY (id);
