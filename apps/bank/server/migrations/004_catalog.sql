-- Reference data, replicated to every unit. It is append-only, so the terms of past days never change.

CREATE TABLE product_versions (
    -- The general ledger class with an optional suffix: personal-current or personal-current.harvest.
    code text COLLATE "C" NOT NULL CHECK (code ~ '^[a-z][a-z0-9-]{0,31}(\.[a-z0-9-]{1,32})?$'),
    version integer NOT NULL CHECK (version > 0),
    product jsonb NOT NULL,
    added_at timestamptz NOT NULL DEFAULT now(),
    PRIMARY KEY (code, version)
);
CREATE TRIGGER product_versions_append_only BEFORE UPDATE OR DELETE OR TRUNCATE ON product_versions
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('add a version');

-- The place of a version among those of its product, from 1. It differs from its number after a restore has skipped some.
CREATE FUNCTION version_position(of_code text, of_version integer) RETURNS integer LANGUAGE sql STABLE STRICT AS $$
    SELECT count(*)::integer + 1 FROM public.product_versions WHERE code = of_code AND version < of_version
$$;

CREATE TABLE product_launches (
    code text COLLATE "C" NOT NULL,
    -- Sequence number within the product.
    launch integer NOT NULL CHECK (launch > 0),
    -- Null ends the sale.
    version integer,
    first_day date NOT NULL,
    audience jsonb NOT NULL,
    decided_at timestamptz NOT NULL DEFAULT now(),
    PRIMARY KEY (code, launch),
    FOREIGN KEY (code, version) REFERENCES product_versions
);
CREATE TRIGGER product_launches_append_only BEFORE UPDATE OR DELETE OR TRUNCATE ON product_launches
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('add a launch');

-- Products with limits or transaction fees. Postings to other products' accounts skip the lookup.
CREATE TABLE products_with_conditions (
    code text COLLATE "C" PRIMARY KEY
);

CREATE TABLE announced_rates (
    name text COLLATE "C" NOT NULL CHECK (name ~ '^[a-z][a-z0-9_]{0,31}$'),
    first_day date NOT NULL,
    -- Annual rate, such as 0.35%.
    rate text NOT NULL,
    -- The open day at receipt. A rate received late applies only after that day.
    received_on date NOT NULL,
    PRIMARY KEY (name, first_day)
);
CREATE TRIGGER announced_rates_append_only BEFORE UPDATE OR DELETE OR TRUNCATE ON announced_rates
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('announce a rate with a later date');

CREATE TABLE announced_tables (
    name text COLLATE "C" NOT NULL CHECK (name ~ '^[a-z][a-z-]{0,31}$'),
    first_day date NOT NULL,
    document jsonb NOT NULL,
    -- The open day at receipt; the table applies only after that day.
    received_on date NOT NULL,
    PRIMARY KEY (name, first_day)
);
CREATE TRIGGER announced_tables_append_only BEFORE UPDATE OR DELETE OR TRUNCATE ON announced_tables
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('announce a table with a later date');

CREATE TABLE exchange_rates (
    currency text COLLATE "C" NOT NULL CHECK (currency <> 'CNY'),
    since timestamptz NOT NULL,
    -- CNY per currency unit, such as 7.1234.
    buying text NOT NULL,
    selling text NOT NULL,
    PRIMARY KEY (currency, since)
);
CREATE TRIGGER exchange_rates_append_only BEFORE UPDATE OR DELETE OR TRUNCATE ON exchange_rates
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('announce a rate with a later time');

-- Built-in current account products, effective before any unit's first day.
INSERT INTO product_versions (code, version, product) VALUES
    ('personal-current', 1, '{
        "name": "Personal current deposit",
        "currency": "CNY",
        "kind": {"type": "current", "interest": {
            "rate": {"single": {"posted": {"name": "current"}}},
            "fixing": "settlement_day", "day_count": "ACT/360", "settlement": {"quarterly": {"day": 20}},
            "compounds": true, "balance_basis": "major_units", "tax": {"posted": {"name": "tax_on_savings"}},
            "overdraft": {"posted": {"name": "overdraft"}}}},
        "version_policy": {"kind": "day", "fees": "day", "limits": "day"}
    }'),
    ('company-current', 1, '{
        "name": "Corporate current deposit",
        "currency": "CNY",
        "kind": {"type": "current", "interest": {
            "rate": {"single": {"posted": {"name": "current"}}},
            "fixing": "each_day", "day_count": "ACT/360", "settlement": {"quarterly": {"day": 20}},
            "compounds": true, "overdraft": {"posted": {"name": "overdraft"}}}},
        "version_policy": {"kind": "day", "fees": "day", "limits": "day"}
    }');
-- The same products in other currencies, without credit interest.
INSERT INTO product_versions (code, version, product)
SELECT code || '.' || lower(currency), 1, jsonb_set(jsonb_set(product, '{currency}', to_jsonb(currency)),
    '{kind,interest,rate}', '{"single": {"fixed": "0%"}}')
FROM product_versions, (VALUES ('EUR'), ('GBP'), ('HKD'), ('JPY'), ('USD')) AS other (currency);
INSERT INTO product_launches (code, launch, version, first_day, audience)
SELECT code, 1, 1, '2000-01-01', '{}' FROM product_versions;

INSERT INTO announced_rates (name, first_day, rate, received_on) VALUES
    ('current', '2000-01-01', '0.05%', '2000-01-01'),
    ('tax_on_savings', '2000-01-01', '0%', '2000-01-01'),
    -- 0.05 % a day: PBC, Measures for Bank Card Business, Yinfa (1999) 17, article 23.
    ('overdraft', '2000-01-01', '18%', '2000-01-01');

-- Default loan classification by days past due, provision rates and the non-accrual threshold.
INSERT INTO announced_tables (name, first_day, document, received_on) VALUES ('loan-risk', '2000-01-01', '{
    "classes": {"special_mention_after": 0, "substandard_after": 90, "doubtful_after": 270, "loss_after": 360},
    "provisions": {"normal": "1%", "special_mention": "2%", "substandard": "25%", "doubtful": "50%", "loss": "100%"},
    "suspended_after_days": 90
}', '1999-12-31');
-- Until a calendar is announced, only weekends are holidays.
INSERT INTO announced_tables (name, first_day, document, received_on)
VALUES ('holidays', '2000-01-01', '{"closed": [], "open": []}', '1999-12-31');
