-- Customers and their KYC records.
-- The server enforces the business rules; the constraints and triggers of this schema are a second line of defence.
-- Foreign keys say ON DELETE RESTRICT, because the default doubles the queries for each row that a split deletes.

-- Trigger function that rejects the statement. Its argument becomes the error's hint.
CREATE FUNCTION reject_change() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    RAISE EXCEPTION '% on % is rejected', TG_OP, TG_TABLE_NAME USING ERRCODE = 'integrity_constraint_violation', HINT = TG_ARGV[0];
END
$$;

CREATE TABLE customers (
    customer text COLLATE "C" PRIMARY KEY CHECK (customer ~ '^[A-Za-z0-9-]{1,32}$'),
    name text NOT NULL,
    created_at timestamptz NOT NULL DEFAULT now(),
    -- State and kind are null for a customer registered by name only, who has no restrictions.
    state text COLLATE "C" CHECK (state IN ('pending', 'active', 'suspended', 'ended', 'closed')),
    kind text COLLATE "C" CHECK (kind IN ('person', 'company')),
    birth_date date,
    -- A court has declared the person legally incapacitated.
    incapable boolean NOT NULL DEFAULT false,
    -- The registering member; null if a group-wide channel named none.
    registered_by text COLLATE "C",
    -- The last import that contained the customer.
    import_id text COLLATE "C",
    CONSTRAINT kind_requires_state CHECK ((kind IS NULL) = (state IS NULL)),
    CONSTRAINT person_requires_birth_date CHECK ((kind IS NOT DISTINCT FROM 'person') = (birth_date IS NOT NULL))
);

-- The canonical document keys of the unit's customers.
CREATE TABLE identities (
    identity text COLLATE "C" PRIMARY KEY,
    customer text COLLATE "C" NOT NULL REFERENCES customers ON DELETE RESTRICT
);
CREATE INDEX identities_by_customer ON identities (customer);
-- Assigns each document key to one customer of the whole bank, in the unit that the key hashes to. Only its SHA-256 is stored.
CREATE TABLE identity_claims (
    digest text COLLATE "C" PRIMARY KEY,
    customer text COLLATE "C" NOT NULL,
    -- The import that alone has made it, and removes it when it is discarded.
    import_id text COLLATE "C"
);
CREATE INDEX identity_claims_by_import ON identity_claims (import_id) WHERE import_id IS NOT NULL;
CREATE TABLE identity_documents (
    customer text COLLATE "C" NOT NULL REFERENCES customers ON DELETE RESTRICT,
    document integer NOT NULL CHECK (document > 0),
    -- The document as submitted, with its full number.
    details jsonb NOT NULL,
    valid_from date NOT NULL,
    valid_until date CHECK (valid_until >= valid_from),
    added_at timestamptz NOT NULL DEFAULT now(),
    -- The import that alone has supplied it, and can replace it.
    import_id text COLLATE "C",
    PRIMARY KEY (customer, document)
);
CREATE INDEX identity_documents_by_import ON identity_documents (import_id) WHERE import_id IS NOT NULL;
CREATE INDEX identity_documents_by_expiry ON identity_documents (valid_until);
CREATE TRIGGER identity_documents_append_only BEFORE UPDATE OR DELETE OR TRUNCATE ON identity_documents
    FOR EACH STATEMENT WHEN (current_setting('bank.is_importing', true) IS DISTINCT FROM 'on') EXECUTE FUNCTION reject_change('add a new document');

-- Related parties of a customer.
CREATE TABLE relations (
    customer text COLLATE "C" NOT NULL REFERENCES customers ON DELETE RESTRICT,
    relation integer NOT NULL CHECK (relation > 0),
    kind text COLLATE "C" NOT NULL
        CHECK (kind IN ('legal_representative', 'authorised_signatory', 'beneficial_owner', 'guardian')),
    share_bp smallint NOT NULL DEFAULT 0 CHECK (share_bp BETWEEN 0 AND 10000),
    -- Party ID: a customer number, or derived from the identity document.
    holder text COLLATE "C" NOT NULL,
    -- Name, date of birth and document, as submitted.
    person jsonb NOT NULL,
    from_day date NOT NULL,
    until_day date CHECK (until_day >= from_day),
    -- The customer whose tokens carry the mandate. Never derived from a document, which one officer can attach to anyone.
    holder_customer text COLLATE "C",
    PRIMARY KEY (customer, relation)
);
CREATE TRIGGER relations_no_delete BEFORE DELETE OR TRUNCATE ON relations
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('end the relation');

-- Customers without a valid identity document.
CREATE TABLE kyc_expirations (
    customer text COLLATE "C" PRIMARY KEY REFERENCES customers ON DELETE RESTRICT,
    -- First day without a valid document.
    since date NOT NULL,
    -- True if the current suspension was automatic; a new document then lifts it.
    suspended boolean NOT NULL DEFAULT false
);
