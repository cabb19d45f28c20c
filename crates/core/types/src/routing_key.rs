//! The arithmetic of routing keys, on which gateways and applications must agree.

use crate::ids::{SLOT_COUNT, Slot};

/// The slot of a hashed key: zlib's CRC-32 modulo 16384, which load balancers such as HAProxy can also compute.
pub fn slot_of(key: &[u8]) -> Slot {
    let hash = crc32fast::hash(key) % u32::from(SLOT_COUNT);
    let hash = u16::try_from(hash).unwrap_or_default();
    Slot::new(hash).unwrap_or_else(|| unreachable!("a remainder is below its divisor"))
}

/// The ISO/IEC 7064 MOD 11,10 check digit of decimal digits (values 0 to 9, most significant first).
pub fn mod11_10(digits: impl IntoIterator<Item = u8>) -> u8 {
    let remainder = digits.into_iter().fold(10, |remainder, digit| {
        let sum = (digit + remainder) % 10;
        (if sum == 0 { 10 } else { sum }) * 2 % 11
    });
    (11 - remainder) % 10
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_is_crc32_modulo_16384() {
        // crc32("123456789") = 0xCBF43926, the check value of the CRC catalogue.
        assert_eq!(u32::from(slot_of(b"123456789").get()), 0xCBF4_3926 % 16_384);
        assert_eq!(slot_of(b"").get(), 0);
    }

    #[test]
    fn matches_iso_7064_example() {
        assert_eq!(mod11_10([0, 7, 9, 4]), 5);
    }
}
