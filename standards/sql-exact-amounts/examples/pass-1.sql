CREATE TABLE orders (amount_minor bigint, latitude real);
