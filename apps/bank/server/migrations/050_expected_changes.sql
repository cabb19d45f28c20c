-- Makes every unit apply a launch, a rate or a table from the same business day. Both units of a split keep all rows.

-- The changes of other units for which a cut-off of this unit must wait.
CREATE TABLE expected_changes (
    attempt uuid PRIMARY KEY,
    -- 'all' stands for the reference data that is older than this unit.
    kind text COLLATE "C" NOT NULL CHECK (kind IN ('launch', 'rate', 'table', 'all')),
    -- The product's code, or the name of the rate or table.
    name text COLLATE "C" NOT NULL,
    launch integer,
    first_day date NOT NULL
);
INSERT INTO expected_changes (attempt, kind, name, first_day)
SELECT gen_random_uuid(), 'all', '', '2000-01-01' WHERE NOT EXISTS (SELECT FROM accounts);

-- The units to which this unit has sent all the reference data that it owns.
CREATE TABLE published_units (
    unit text COLLATE "C" PRIMARY KEY
);
