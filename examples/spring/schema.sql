CREATE TABLE IF NOT EXISTS users (
    name text PRIMARY KEY,
    password_hash text NOT NULL
);

CREATE TABLE IF NOT EXISTS sessions (
    token text PRIMARY KEY DEFAULT gen_random_uuid(),
    name text NOT NULL REFERENCES users,
    expires_at timestamptz NOT NULL DEFAULT now() + interval '1 day'
);

CREATE TABLE IF NOT EXISTS orders (
    id bigint PRIMARY KEY GENERATED ALWAYS AS IDENTITY,
    buyer text NOT NULL REFERENCES users,
    item text NOT NULL
);
