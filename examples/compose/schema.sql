CREATE TABLE counters (name varchar(20) PRIMARY KEY);
INSERT INTO counters VALUES ('deposits'), ('loans');
