//! The unified social credit code of GB 32100-2015: authority, category, region, organisation, check character.

use std::fmt;

/// The standard's alphabet: digits and uppercase letters except I, O, S, V and Z.
const ALPHABET: &[u8; 31] = b"0123456789ABCDEFGHJKLMNPQRTUWXY";
/// The index of the check character in a company's 18-character unified social credit code, counted from 0. It is the
/// last character.
const CHECK: usize = 17;

/// A company's unified social credit code (GB 32100-2015): 18 validated uppercase characters. It is public information,
/// not personal data.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct CreditCode(String);

/// The reason why a text is not a valid unified social credit code, the registration number of a Chinese organisation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CreditCodeError {
    /// The unified social credit code does not have exactly 18 characters.
    #[error("expected 18 characters")]
    Length,
    /// The character at this position, counted from 1, is not allowed in a credit code.
    #[error("character {0} must be 0-9 or A-Z except I, O, S, V, Z")]
    Character(usize),
    /// Characters 3 to 8 are not a numeric GB/T 2260 region code.
    #[error("characters 3 to 8 must be a numeric region code")]
    Region,
    /// The last character of the credit code does not match the checksum of the other 17.
    #[error("invalid check character; look for a mistyped or transposed character")]
    Check,
}

impl CreditCode {
    /// Parses and validates an organisation's 18-character unified social credit code. Lowercase letters are accepted.
    pub fn parse(text: &str) -> Result<Self, CreditCodeError> {
        let text = text.to_ascii_uppercase();
        if text.chars().count() != CHECK + 1 {
            return Err(CreditCodeError::Length);
        }

        let mut values = [0_u32; CHECK + 1];
        for (at, character) in text.chars().enumerate() {
            values[at] = value(character).ok_or(CreditCodeError::Character(at + 1))?;
        }
        if !text.as_bytes()[2..8].iter().all(u8::is_ascii_digit) {
            return Err(CreditCodeError::Region);
        }
        if check_value(&values[..CHECK]) != values[CHECK] {
            return Err(CreditCodeError::Check);
        }

        Ok(Self(text))
    }

    /// Returns the 18 uppercase characters of the credit code.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for CreditCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

fn value(character: char) -> Option<u32> {
    let at = ALPHABET
        .iter()
        .position(|known| char::from(*known) == character)?;
    u32::try_from(at).ok()
}

/// MOD 31 checksum with powers of three as weights.
fn check_value(values: &[u32]) -> u32 {
    let weighted = values.iter().fold((0, 1), |(sum, weight), value| {
        (sum + value * weight, weight * 3 % 31)
    });
    (31 - weighted.0 % 31) % 31
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn validates_codes() {
        let code = CreditCode::parse("91350100M000100Y43").unwrap();
        assert_eq!(CreditCode::parse("91350100m000100y43"), Ok(code));

        for (text, error) in [
            ("", CreditCodeError::Length),
            ("91350100M000100Y4", CreditCodeError::Length),
            ("91350100M000100Y433", CreditCodeError::Length),
            ("91350100M00O100Y43", CreditCodeError::Character(12)),
            ("91350100I000100Y43", CreditCodeError::Character(9)),
            ("91350100S000100Y43", CreditCodeError::Character(9)),
            ("91350100V000100Y43", CreditCodeError::Character(9)),
            ("Z1350100M000100Y43", CreditCodeError::Character(1)),
            ("91350100M000100Y4川", CreditCodeError::Character(18)),
            ("9135A100M000100Y43", CreditCodeError::Region),
            ("91350100M000100Y44", CreditCodeError::Check),
            ("91350100M001000Y43", CreditCodeError::Check),
        ] {
            assert_eq!(CreditCode::parse(text), Err(error), "{text}");
        }
    }

    fn valid() -> impl Strategy<Value = String> {
        (
            "[0-9A-HJ-NP-RTUW-Y]{2}",
            "[0-9]{6}",
            "[0-9A-HJ-NP-RTUW-Y]{9}",
        )
            .prop_map(|(kind, region, organisation)| {
                let body = format!("{kind}{region}{organisation}");
                let values: Vec<_> = body
                    .chars()
                    .map(|character| value(character).unwrap())
                    .collect();
                format!(
                    "{body}{}",
                    char::from(ALPHABET[check_value(&values) as usize])
                )
            })
    }

    proptest! {
        #[test]
        fn detects_single_character_errors(text in valid(), at in 0..18_usize, by in 1..31_usize) {
            prop_assert!(CreditCode::parse(&text).is_ok());
            let mut wrong = text.into_bytes();
            let now = ALPHABET.iter().position(|character| *character == wrong[at]).unwrap();
            wrong[at] = ALPHABET[(now + by) % 31];
            prop_assert!(CreditCode::parse(std::str::from_utf8(&wrong).unwrap()).is_err());
        }

        #[test]
        fn never_panics(text in "\\PC{0,20}|[0-9A-Z]{18}") {
            let _ = CreditCode::parse(&text);
        }
    }
}
