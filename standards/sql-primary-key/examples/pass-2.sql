CREATE TABLE notes (a int, b int, PRIMARY KEY (a, b));
