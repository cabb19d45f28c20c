//! Resident identity numbers (GB 11643-1999): region, date of birth, sequence and check character.
//!
//! In the number of a foreign permanent resident (National Immigration Administration, 2023), the region is replaced by
//! the digit 9, the province and the nationality.

use std::fmt;

use jiff::civil::Date;

use crate::parties::mask;

/// Provinces by the first two digits of GB/T 2260; 83 is Taiwan in residence permits (State Council decree 2018).
const PROVINCES: &[u8] = &[
    11, 12, 13, 14, 15, 21, 22, 23, 31, 32, 33, 34, 35, 36, 37, 41, 42, 43, 44, 45, 46, 50, 51, 52,
    53, 54, 61, 62, 63, 64, 65, 71, 81, 82, 83,
];
/// The highest plausible age, in years. An identity number with an earlier year of birth is rejected.
const AGE_MAX: i16 = 130;
/// The index of the check character in an 18-character resident identity number, counted from 0. It is the last
/// character.
const CHECK: usize = 17;

/// Sex, encoded by the parity of the sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sex {
    /// The holder is female: the 17th digit of the resident identity number, which ends its sequence number, is even.
    Female,
    /// The holder is male: the 17th digit of the resident identity number, which ends its sequence number, is odd.
    Male,
}

/// The validated 18-character number of a Chinese resident identity card, which includes the holder's date of birth and
/// sex.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct ResidentId {
    text: String,
    born: Date,
}

/// Identity number validation errors. They never include the number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ResidentIdError {
    /// The number has the 15 digits of a first-generation identity card. Such cards expired in 2013, and are not
    /// accepted.
    #[error("15-digit first-generation cards expired in 2013; use a current card")]
    FirstGeneration,
    /// The identity number does not consist of 17 digits followed by a digit or `X`.
    #[error("expected 17 digits followed by a digit or X")]
    Format,
    /// The identity number does not begin with a known province code, or with 9 and such a code.
    #[error("it does not begin with a GB/T 2260 province code, or with 9 and such a code")]
    Region,
    /// Digits 7 to 14 of the identity number are not a valid and plausible date of birth.
    #[error("digits 7 to 14 are not a valid date of birth")]
    Birth,
    /// The last character of the identity number does not match the checksum of its 17 digits.
    #[error("invalid check character; look for a mistyped or transposed character")]
    Check,
}

impl ResidentId {
    /// Parses a number, case-insensitively. The date of birth must not be after `today`.
    pub fn parse(text: &str, today: Date) -> Result<Self, ResidentIdError> {
        let bytes = text.as_bytes();
        if bytes.len() == 15 && bytes.iter().all(u8::is_ascii_digit) {
            return Err(ResidentIdError::FirstGeneration);
        }

        let well_formed = bytes.len() == CHECK + 1
            && bytes[..CHECK].iter().all(u8::is_ascii_digit)
            && matches!(bytes[CHECK], b'0'..=b'9' | b'X' | b'x');
        if !well_formed {
            return Err(ResidentIdError::Format);
        }

        let text = text.to_ascii_uppercase();
        let number = |from: usize, to: usize| {
            text[from..to]
                .parse::<i16>()
                .map_err(|_| ResidentIdError::Format)
        };
        let start = usize::from(text.starts_with('9'));
        let province =
            u8::try_from(number(start, start + 2)?).map_err(|_| ResidentIdError::Region)?;
        if !PROVINCES.contains(&province) {
            return Err(ResidentIdError::Region);
        }

        let part = |from, to| i8::try_from(number(from, to)?).map_err(|_| ResidentIdError::Birth);
        let born = Date::new(number(6, 10)?, part(10, 12)?, part(12, 14)?)
            .map_err(|_| ResidentIdError::Birth)?;
        if born > today || born.year() < today.year().saturating_sub(AGE_MAX) {
            return Err(ResidentIdError::Birth);
        }
        if check_character(&text.as_bytes()[..CHECK]) != text.as_bytes()[CHECK] {
            return Err(ResidentIdError::Check);
        }

        Ok(Self { text, born })
    }

    /// The unmasked number, for storage and comparison. Must not be logged.
    pub fn reveal(&self) -> &str {
        &self.text
    }

    /// Date of birth.
    pub fn born(&self) -> Date {
        self.born
    }

    /// Returns the holder's sex, from the 17th digit of the identity number: odd for male, even for female.
    pub fn sex(&self) -> Sex {
        if self.text.as_bytes()[16].is_multiple_of(2) {
            Sex::Female
        } else {
            Sex::Male
        }
    }

    /// Returns the first six digits of the identity number: the issuing region or, for a foreign permanent resident, 9,
    /// the province and the nationality.
    pub fn region(&self) -> &str {
        &self.text[..6]
    }
}

impl fmt::Debug for ResidentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&mask::number(&self.text))
    }
}

/// Computes the last character of a resident identity number, a digit or `X`, from its first 17 digits (ISO 7064 MOD
/// 11-2).
fn check_character(digits: &[u8]) -> u8 {
    let sum = digits
        .iter()
        .fold(0_u32, |sum, digit| (sum + u32::from(digit - b'0')) * 2 % 11);
    b"10X98765432"[usize::try_from(sum).expect("a remainder of 11")]
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::civil::date;
    use proptest::prelude::*;

    const TODAY: Date = date(2026, 11, 23);

    #[test]
    fn accepts_standard_examples() {
        let woman = ResidentId::parse("11010519491231002X", TODAY).unwrap();
        assert_eq!(
            (woman.born(), woman.sex(), woman.region()),
            (date(1949, 12, 31), Sex::Female, "110105")
        );

        let man = ResidentId::parse("440524188001010014", date(1999, 7, 1)).unwrap();
        assert_eq!((man.born(), man.sex()), (date(1880, 1, 1), Sex::Male));
        assert_eq!(ResidentId::parse("11010519491231002x", TODAY), Ok(woman));
    }

    #[test]
    fn checks_foreign_permanent_residents() {
        assert_eq!(
            ResidentId::parse("951840199003074514", TODAY)
                .unwrap()
                .born(),
            date(1990, 3, 7)
        );
        assert_eq!(
            ResidentId::parse("951804199003074514", TODAY),
            Err(ResidentIdError::Check)
        );
        assert_eq!(
            ResidentId::parse("999840199003074519", TODAY),
            Err(ResidentIdError::Region)
        );
    }

    #[test]
    fn rejects_invalid_numbers() {
        for (text, error) in [
            ("110105491231002", ResidentIdError::FirstGeneration),
            ("", ResidentIdError::Format),
            ("11010519491231002", ResidentIdError::Format),
            ("110105194912310020X", ResidentIdError::Format),
            ("X1010519491231002X", ResidentIdError::Format),
            ("11010519491231002Y", ResidentIdError::Format),
            ("１10105194912310", ResidentIdError::Format),
            ("10010519491231002X", ResidentIdError::Region),
            ("11010519490229002X", ResidentIdError::Birth),
            ("11010519491331002X", ResidentIdError::Birth),
            ("11010520270101002X", ResidentIdError::Birth),
            ("440524188001010014", ResidentIdError::Birth),
            ("110105194912310021", ResidentIdError::Check),
            ("11010519491213002X", ResidentIdError::Check),
        ] {
            assert_eq!(ResidentId::parse(text, TODAY), Err(error), "{text}");
        }

        assert!(ResidentId::parse("11010519491231002X", date(1949, 12, 31)).is_ok());
        assert_eq!(
            ResidentId::parse("11010519491231002X", date(1949, 12, 30)),
            Err(ResidentIdError::Birth)
        );
    }

    /// Reference implementation of ISO 7064 MOD 11-2.
    fn checksum_is_valid(text: &str) -> bool {
        let value = |character: char| {
            if character == 'X' {
                10
            } else {
                character.to_digit(10).unwrap()
            }
        };
        let weights = (0..18).map(|at| (0..17 - at).fold(1, |weight, _| weight * 2 % 11));

        text.chars()
            .map(value)
            .zip(weights)
            .map(|(value, weight)| value * weight)
            .sum::<u32>()
            % 11
            == 1
    }

    fn valid() -> impl Strategy<Value = String> {
        (
            prop::sample::select(PROVINCES),
            0..10_000_u32,
            0..40_000_i32,
            0..1000_u32,
        )
            .prop_map(|(province, region, days, serial)| {
                let born = date(1900, 1, 1) + jiff::Span::new().days(days);
                let body = format!(
                    "{province}{region:04}{}{serial:03}",
                    born.strftime("%Y%m%d")
                );
                let check = check_character(body.as_bytes());
                format!("{body}{}", char::from(check))
            })
    }

    proptest! {
        #[test]
        fn checksum_matches_reference(text in valid()) {
            prop_assert!(checksum_is_valid(&text));
            prop_assert!(ResidentId::parse(&text, TODAY).is_ok());
        }

        #[test]
        fn detects_single_digit_errors(text in valid(), at in 0..17_usize, by in 1..10_u8) {
            let mut wrong = text.into_bytes();
            wrong[at] = (wrong[at] - b'0' + by) % 10 + b'0';
            let wrong = String::from_utf8(wrong).unwrap();
            prop_assert!(ResidentId::parse(&wrong, TODAY).is_err());
        }

        #[test]
        fn detects_transpositions(text in valid(), at in 0..16_usize) {
            let mut wrong = text.clone().into_bytes();
            wrong.swap(at, at + 1);
            let wrong = String::from_utf8(wrong).unwrap();
            prop_assert!(wrong == text || ResidentId::parse(&wrong, TODAY).is_err());
        }

        #[test]
        fn never_panics(text in "\\PC{0,20}|[0-9Xx]{18}") {
            let _ = ResidentId::parse(&text, TODAY);
        }
    }
}
