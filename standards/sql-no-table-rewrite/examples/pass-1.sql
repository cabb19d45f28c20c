ALTER TABLE accounts ADD COLUMN opened_at timestamptz DEFAULT now();
