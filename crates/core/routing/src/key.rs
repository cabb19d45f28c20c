//! Maps routing keys to slots.

use dujiang_api::application::route::{CheckDigit, KeyForm};
use dujiang_types::routing_key::mod11_10;
use dujiang_types::{Slot, slot_of};

/// Leading digits of a numeric key that hold its slot.
const SLOT_DIGITS: usize = 5;

/// Why a numeric routing key, such as an account number, cannot be mapped to a slot: it is malformed, has a wrong check
/// digit, or does not start with a slot's number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.detail())]
pub enum KeyError {
    /// The key has the wrong length, or a character that is not a digit.
    Malformed,
    /// The key's check digit does not match its other digits.
    WrongCheckDigit,
    /// The key's first five digits exceed the number of the last slot.
    NoSlot,
}

impl KeyError {
    /// The message for the client, without an allocation.
    pub fn detail(self) -> &'static str {
        match self {
            Self::Malformed => "The routing key is not a number of the required length.",
            Self::WrongCheckDigit => {
                "The check digit of the routing key is wrong. Was it mistyped?"
            }
            Self::NoSlot => "The first five digits of the routing key are not a slot.",
        }
    }
}

/// The slot of a key in the form that its application declares. The error is an explanation for the client.
pub fn slot_of_key(form: KeyForm, key: &str) -> Result<Slot, KeyError> {
    let KeyForm::Numeric {
        length,
        check_digit,
    } = form
    else {
        return Ok(slot_of(key.as_bytes()));
    };

    if key.len() != usize::from(length) || !key.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(KeyError::Malformed);
    }

    let mut digits = key.bytes().map(|byte| byte - b'0');
    let is_valid = match check_digit {
        None => true,
        Some(CheckDigit::Iso7064Mod11_10) => digits.next_back() == Some(mod11_10(digits)),
    };
    if !is_valid {
        return Err(KeyError::WrongCheckDigit);
    }

    let slot = key
        .get(..SLOT_DIGITS)
        .and_then(|digits| Slot::new(digits.parse().ok()?));
    slot.ok_or(KeyError::NoSlot)
}

#[cfg(test)]
pub(crate) mod tests {
    use dujiang_types::ids::SLOT_COUNT;
    use proptest::prelude::*;

    use super::*;

    pub(crate) const NUMERIC: KeyForm = KeyForm::Numeric {
        length: 18,
        check_digit: Some(CheckDigit::Iso7064Mod11_10),
    };

    pub(crate) fn numeric_key(slot: u32, serial: u32) -> String {
        let body = format!("{slot:05}{serial:012}");
        format!("{body}{}", mod11_10(body.bytes().map(|byte| byte - b'0')))
    }

    #[test]
    fn rejects_malformed_numeric_keys() {
        let unchecked = KeyForm::Numeric {
            length: 6,
            check_digit: None,
        };
        assert_eq!(slot_of_key(unchecked, "163830").unwrap().get(), 16_383);

        for key in [
            "", "00001", "0000001", "+00001", "00000x", "0000é", "163840", "999990",
        ] {
            assert!(slot_of_key(unchecked, key).is_err(), "{key}");
        }
    }

    proptest! {
        #[test]
        fn detects_single_digit_errors(slot in 0..SLOT_COUNT, serial: u32, at in 0_usize..18, by in 1_u8..10) {
            let key = numeric_key(slot.into(), serial);
            prop_assert_eq!(slot_of_key(NUMERIC, &key).unwrap().get(), slot);
            let mut bytes = key.into_bytes();
            bytes[at] = b'0' + (bytes[at] - b'0' + by) % 10;
            prop_assert!(slot_of_key(NUMERIC, &String::from_utf8(bytes).unwrap()).is_err());
        }
    }
}
