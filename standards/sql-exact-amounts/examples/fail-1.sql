CREATE TABLE orders (amount double precision);
