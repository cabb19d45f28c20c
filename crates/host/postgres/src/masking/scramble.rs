//! The rule `scramble`: a keyed permutation of all values that have the same format.
//!
//! Each character is a position in an alphabet, such as the ten digits. A Feistel network with HMAC-SHA-256 permutes the
//! sequence of positions, so different values never collide, and every character of the result depends on the whole value.
//! ASCII punctuation, spaces and the case of ASCII letters stay as they are.
//!
//! The result does not depend on the column or its type. The integer 4711 and the text `4711` therefore still join.

use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

const ROUNDS: u8 = 10;
/// The number of 32-bit words in a SHA-256 digest.
const WORDS_PER_DIGEST: usize = 8;
/// The places in a UUID of its hyphens.
const UUID_HYPHENS: [usize; 4] = [8, 13, 18, 23];
/// The places in a UUID of its version and its variant, which validators check (RFC 9562).
const UUID_MARKERS: [usize; 2] = [14, 19];
/// The largest `smallint`, `integer` and `bigint`.
const INTEGER_LIMITS: [u64; 3] = [(1 << 15) - 1, (1 << 31) - 1, (1 << 63) - 1];

/// A set of characters that replace each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Alphabet {
    Hexadecimal,
    /// Consecutive code points from the given one. Their number is the product of the two factors.
    Range(u32, [u8; 2]),
}

impl Alphabet {
    /// The alphabet of a character in a text; `None` if the character stays as it is.
    fn of(character: char) -> Option<Self> {
        match character {
            '0'..='9' => Some(Self::Range('0'.into(), [2, 5])),
            'a'..='z' => Some(Self::Range('a'.into(), [2, 13])),
            'A'..='Z' => Some(Self::Range('A'.into(), [2, 13])),
            '\u{4e00}'..='\u{9fff}' => Some(Self::Range(0x4e00, [164, 128])),
            _ if character.is_ascii() => None,
            // No aligned block of 128 has both characters and surrogates.
            _ => Some(Self::Range(u32::from(character) & !127, [8, 16])),
        }
    }

    /// A position is written as two digits with these radixes, so that even one character fills both halves of the network.
    fn radixes(self) -> [u8; 2] {
        match self {
            Self::Hexadecimal => [4, 4],
            Self::Range(_, radixes) => radixes,
        }
    }

    fn encode(self, character: char) -> [u32; 2] {
        let position = match self {
            Self::Hexadecimal => character.to_digit(16).unwrap_or_default(),
            Self::Range(first, _) => u32::from(character) - first,
        };
        let radix = u32::from(self.radixes()[1]);
        [position / radix, position % radix]
    }

    fn decode(self, digits: &[u32]) -> char {
        let position = digits[0] * u32::from(self.radixes()[1]) + digits[1];
        let character = match self {
            Self::Hexadecimal => char::from_digit(position, 16),
            Self::Range(first, _) => char::from_u32(first + position),
        };
        character.unwrap_or(char::REPLACEMENT_CHARACTER)
    }
}

/// Scrambles values under one key.
#[derive(Clone)]
pub(super) struct Scrambler(Hmac<Sha256>);

impl Scrambler {
    pub(super) fn new(key: &[u8]) -> Self {
        Self(Hmac::new_from_slice(key).expect("HMAC takes keys of any length"))
    }

    /// Scrambles a string, an integer or a UUID.
    pub(super) fn text(&self, value: &str) -> String {
        if is_uuid(value) {
            return self.permute(value, |index, character| {
                (character != '-' && !UUID_MARKERS.contains(&index))
                    .then_some(Alphabet::Hexadecimal)
            });
        }

        // Cycle walking (Black and Rogaway, 2002): repeating a permutation until the result is in the value's subset
        // permutes that subset. Every subset has at least one in fourteen of the values, so the walk is short.
        let subset = magnitude(value);
        let mut result = value.to_owned();
        loop {
            result = self.permute(&result, |_, character| Alphabet::of(character));
            if magnitude(&result) == subset && !is_uuid(&result) {
                return result;
            }
        }
    }

    /// Scrambles a number by its value, so that 4711 and 4711.00 stay equal.
    pub(super) fn number(&self, value: &str) -> String {
        let shortest = if value.contains('.') {
            value.trim_end_matches('0').trim_end_matches('.')
        } else {
            value
        };

        // A fraction that ends with a zero would equal the result for a shorter number.
        let mut result = self.text(shortest);
        while result.contains('.') && result.ends_with('0') {
            result = self.text(&result);
        }
        result
    }

    /// Scrambles a `bytea` in the format `\x0123abcd`.
    pub(super) fn binary(&self, value: &str) -> String {
        self.permute(value, |index, _| {
            (index >= 2).then_some(Alphabet::Hexadecimal)
        })
    }

    fn permute(&self, value: &str, alphabet_of: fn(usize, char) -> Option<Alphabet>) -> String {
        let mut characters: Vec<char> = value.chars().collect();
        let mut places = Vec::new();
        let mut digits = Vec::new();
        let mut radixes = Vec::new();
        for (index, character) in characters.iter().enumerate() {
            if let Some(alphabet) = alphabet_of(index, *character) {
                places.push((index, alphabet));
                digits.extend(alphabet.encode(*character));
                radixes.extend(alphabet.radixes());
            }
        }

        // No radix is zero, so the zero ends the format unambiguously.
        let for_format = self.0.clone().chain_update(&radixes).chain_update([0]);
        let (left, right) = digits.split_at_mut(places.len());
        let (left_radixes, right_radixes) = radixes.split_at(places.len());
        for round in 0..ROUNDS {
            let mac = for_format.clone().chain_update([round]);
            if round % 2 == 0 {
                add_digest(mac, right, left, left_radixes);
            } else {
                add_digest(mac, left, right, right_radixes);
            }
        }

        for ((index, alphabet), pair) in places.into_iter().zip(digits.chunks(2)) {
            characters[index] = alphabet.decode(pair);
        }
        characters.into_iter().collect()
    }
}

/// One round of the network: adds a keyed digest of the half `input` to the other half, digit by digit.
fn add_digest(mut mac: Hmac<Sha256>, input: &[u32], output: &mut [u32], radixes: &[u8]) {
    let bytes: Vec<u8> = input.iter().map(|digit| digit.to_le_bytes()[0]).collect();
    mac.update(&bytes);

    let blocks = output
        .chunks_mut(WORDS_PER_DIGEST)
        .zip(radixes.chunks(WORDS_PER_DIGEST));
    for (counter, (digits, radixes)) in (0_u32..).zip(blocks) {
        let digest = mac
            .clone()
            .chain_update(counter.to_le_bytes())
            .finalize()
            .into_bytes();
        for ((digit, radix), word) in digits.iter_mut().zip(radixes).zip(digest.chunks(4)) {
            let radix = u32::from(*radix);
            let word = u32::from_le_bytes([word[0], word[1], word[2], word[3]]);
            *digit = (*digit + word % radix) % radix;
        }
    }
}

fn is_uuid(value: &str) -> bool {
    value.len() == 36
        && value.bytes().enumerate().all(|(index, byte)| {
            if UUID_HYPHENS.contains(&index) {
                byte == b'-'
            } else {
                matches!(byte, b'0'..=b'9' | b'a'..=b'f')
            }
        })
}

/// What a scrambled number must preserve in order to fit its type and to stay unique: whether it starts with a zero, and
/// how many of the integer types are too small for it. `None` for a value with letters.
fn magnitude(value: &str) -> Option<(bool, usize)> {
    let digits: String = value
        .chars()
        .filter(|character| Alphabet::of(*character).is_some())
        .collect();
    if !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    if digits.starts_with('0') {
        return Some((true, 0));
    }

    // Each type has one more negative value than positive values.
    let number = digits.parse().unwrap_or(u64::MAX) - u64::from(value.starts_with('-'));
    Some((
        false,
        INTEGER_LIMITS.partition_point(|limit| *limit < number),
    ))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn permutes_the_integers_of_each_length_and_type() {
        let scrambler = Scrambler::new(b"key");
        let numbers: BTreeSet<String> = (-9..1000).map(|number| number.to_string()).collect();
        let results: BTreeSet<String> = numbers
            .iter()
            .map(|number| scrambler.text(number))
            .collect();
        assert_eq!(results, numbers);

        for limit in INTEGER_LIMITS {
            for number in limit - 5..limit + 5 {
                let result: u64 = scrambler.text(&number.to_string()).parse().unwrap();
                assert_ne!(result, number);
                assert_eq!(result <= limit, number <= limit);
            }
        }
    }

    #[test]
    fn numbers_stay_equal_or_different_whatever_their_scale() {
        let scrambler = Scrambler::new(b"key");
        assert_eq!(scrambler.number("4710.00"), scrambler.text("4710"));
        assert_eq!(scrambler.number("12.50"), scrambler.number("12.5"));
        assert_eq!(scrambler.number("0.00"), "0");

        let results: BTreeSet<String> = (1..100)
            .map(|cents| format!("{:0<4}", scrambler.number(&format!("0.{cents:02}"))))
            .collect();
        assert_eq!(results.len(), 99);

        scrambler.number("-32768").parse::<i16>().unwrap();
        scrambler
            .number(&i64::MIN.to_string())
            .parse::<i64>()
            .unwrap();
    }

    #[test]
    fn keeps_the_format_and_depends_on_the_key() {
        let scrambler = Scrambler::new(b"key");
        let format = |text: &str| -> Vec<_> {
            text.chars()
                .map(|character| Alphabet::of(character).ok_or(character))
                .collect()
        };

        for value in [
            "王",
            "Li.Na7@example.cn",
            "བཀྲ་ཤིས",
            "\u{d7ff}\u{10ffff}é",
            "-1250.75",
        ] {
            let result = scrambler.text(value);
            assert_eq!(format(&result), format(value));
            assert_ne!(result, value);
            assert_ne!(result, Scrambler::new(b"other").text(value));
        }

        assert_eq!(scrambler.text(""), "");
        assert_eq!(
            scrambler.text("Li  ").to_lowercase().trim(),
            scrambler.text("li")
        );
        assert_ne!(
            scrambler.text("13800138000")[..8],
            scrambler.text("13800138001")[..8]
        );

        let id = scrambler.text("0b54c7a2-19de-4f3b-9c11-7d2e5a6f8b90");
        assert!(
            is_uuid(&id) && &id[14..15] == "4" && !id.contains("0b54c7a2"),
            "{id}"
        );
    }
}
