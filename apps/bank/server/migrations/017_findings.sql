-- What `dujiang-bank-tools discrepancies check` has found in loss reports and in the exports of channels.
-- The evidence is outside the bank, so the tool adds and deletes these rows. A finding blocks no account.

CREATE TABLE findings (
    -- Derived from the kind and the reference, so that each check gives a finding the same ID.
    finding uuid PRIMARY KEY,
    -- A variant of the server's FindingKind.
    kind text COLLATE "C" NOT NULL,
    -- Identifies the finding in its evidence, such as the ID of a lost posting.
    reference text COLLATE "C" NOT NULL,
    account text COLLATE "C",
    -- As the evidence states it.
    amount_minor bigint,
    currency text COLLATE "C",
    detail text NOT NULL,
    found_at timestamptz NOT NULL DEFAULT now(),
    -- A dismissed finding is never deleted, so that a later check does not raise it again.
    dismissed_by text COLLATE "C",
    dismissed_at timestamptz
);
