CREATE TABLE orders (
    id         text PRIMARY KEY,
    sku        text NOT NULL,
    quantity   integer NOT NULL,
    total_fen  bigint NOT NULL,
    created_at timestamptz NOT NULL DEFAULT now()
);

-- The orders whose event Kafka has not acknowledged yet.
CREATE TABLE outbox (
    order_id   text PRIMARY KEY REFERENCES orders,
    created_at timestamptz NOT NULL DEFAULT now()
);
