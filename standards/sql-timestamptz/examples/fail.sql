CREATE TABLE events (at timestamp(3));
