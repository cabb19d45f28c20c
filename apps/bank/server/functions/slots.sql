-- Slots: which unit owns an account, a customer or another routing key.
--
-- A unit owns ranges of the 16,384 slots. These functions must agree with the gateway's routing.

-- The slot of an account number, which is its first five digits. Null for an internal account such as `cash`, whose
-- name begins with a letter.
CREATE OR REPLACE FUNCTION account_slot(account text)
RETURNS integer
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN account COLLATE "C" < 'a' THEN left(account, 5)::integer END
$$;

-- The slot of a customer number: zlib's CRC-32 modulo 16384. The number must be ASCII.
CREATE OR REPLACE FUNCTION customer_slot(customer text)
RETURNS integer
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    -- The remainder of each half of a byte, for the reversed polynomial 0xEDB88320.
    remainders CONSTANT bigint[] := '[0:15]={0, 498536548, 997073096, 651767980, 1994146192, 1802195444, 1303535960,
        1342533948, 3988292384, 4027552580, 3604390888, 3412177804, 2607071920, 2262029012, 2685067896, 3183342108}';
    -- 0xFFFFFFFF.
    crc bigint := 4294967295;
BEGIN
    FOR place IN 1..length(customer) LOOP
        crc := crc # ascii(substr(customer, place, 1));
        crc := (crc >> 4) # remainders[crc & 15];
        crc := (crc >> 4) # remainders[crc & 15];
    END LOOP;

    -- The low 14 bits are the remainder modulo 16384.
    RETURN (crc # 4294967295) & 16383;
END
$$;

-- The slot of any routing key. The conversion to LATIN1 turns each UTF-8 byte into one character for customer_slot().
CREATE OR REPLACE FUNCTION key_slot(key text)
RETURNS integer
LANGUAGE sql STABLE AS $$
    SELECT public.customer_slot(convert_from(convert_to(key, 'UTF8'), 'LATIN1'))
$$;

-- The slot of a transfer's payee. Null for a legacy number, which does not contain its slot.
CREATE OR REPLACE FUNCTION payee_slot(number text)
RETURNS integer
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN number ~ '^[0-9]{18}$' THEN left(number, 5)::integer END
$$;
