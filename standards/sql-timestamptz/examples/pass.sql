CREATE TABLE events (a timestamptz, b timestamp with time zone);
