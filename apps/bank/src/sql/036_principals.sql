-- Officers are identified by the subject of their access token.
ALTER TABLE officers DROP COLUMN token;

-- The member that registered the customer; null if a group-wide system did so without naming one.
ALTER TABLE customers ADD COLUMN registered_by text COLLATE "C";

-- The member that maintains a customer's record: the registering member, otherwise the member of the first account.
CREATE FUNCTION home_member(customers) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT coalesce($1.registered_by, (SELECT member FROM accounts WHERE customer = $1.customer ORDER BY account LIMIT 1))
$$;

-- The customer whose tokens carry a mandate. It is named explicitly, never derived from an identity document: one officer
-- alone can attach a document to any customer.
ALTER TABLE relations ADD COLUMN holder_customer text COLLATE "C";
