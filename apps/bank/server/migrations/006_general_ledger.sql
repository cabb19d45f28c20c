-- Closed business days and general ledger totals by key (member/branch/code).

SET LOCAL lock_timeout = '5s';

CREATE TABLE closed_days (
    day date PRIMARY KEY,
    -- The highest entry number of this or any earlier day.
    last_entry bigint NOT NULL,
    closed_at timestamptz NOT NULL DEFAULT now(),
    event bigint NOT NULL UNIQUE DEFAULT nextval('entry_number')
);
CREATE INDEX closed_days_by_time ON closed_days (closed_at, day);
CREATE TRIGGER closed_days_append_only BEFORE UPDATE OR DELETE OR TRUNCATE ON closed_days
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('a closed day cannot be reopened');

-- Cumulative turnover through each closed day, including interbranch and intermember balances.
CREATE TABLE turnovers (
    day date NOT NULL REFERENCES closed_days,
    gl text COLLATE "C" NOT NULL,
    currency text COLLATE "C" NOT NULL,
    debits_minor numeric NOT NULL CHECK (debits_minor >= 0),
    credits_minor numeric NOT NULL CHECK (credits_minor >= 0),
    PRIMARY KEY (day, gl, currency)
);
CREATE TRIGGER turnovers_append_only BEFORE UPDATE OR DELETE OR TRUNCATE ON turnovers
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('post a correction on the open day');

-- Running turnover of unclosed days, without interbranch and intermember balances.
CREATE TABLE gl_aggregates (
    day date NOT NULL,
    gl text COLLATE "C" NOT NULL,
    currency text COLLATE "C" NOT NULL,
    debits_minor bigint NOT NULL CHECK (debits_minor >= 0),
    credits_minor bigint NOT NULL CHECK (credits_minor >= 0),
    PRIMARY KEY (day, gl, currency)
);
