CREATE TABLE orders (金额 real);
