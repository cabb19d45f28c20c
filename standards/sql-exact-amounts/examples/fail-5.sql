CREATE DOMAIN yuan AS float8;
CREATE TABLE orders (amount yuan);
