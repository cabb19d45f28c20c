//! Tells a person what to write instead of a value of the wrong type. Parsers name Rust's types, such as `u16`.

/// Rewrites a message of serde such as `invalid type: null, expected a string`. Returns `None` for any other message.
pub fn explain(message: &str) -> Option<String> {
    let (found, expected) = message.rsplit_once(", expected ")?;
    let expected = expected.split(" at line ").next()?;
    let remedy = remedy(expected).filter(|_| found.starts_with("invalid "))?;
    Some(format!("{found}; {remedy}"))
}

/// What to write where serde or the YAML parser has `expected` a type. Returns `None` for an unknown type.
pub fn remedy(expected: &str) -> Option<String> {
    if let Some((min, max)) = range_of(expected) {
        return Some(format!(
            "write a whole number from {min} to {max}, without quotes"
        ));
    }

    let is_structure = expected.starts_with("struct ") || expected.contains(" tagged enum ");
    let remedy = match expected {
        "a string" | "string scalar" => "write a text in quotes, or \"\" for an empty text",
        "f32" | "f64" | "floating point" => "write a number, without quotes",
        "a boolean" | "boolean" => "write true or false, without quotes",
        "a sequence" | "sequence start" => "write a list, as in [\"a\", \"b\"]",
        _ if is_structure || matches!(expected, "a map" | "mapping start") => {
            "write keys with their values, and check the indentation"
        }
        _ => return None,
    };
    Some(remedy.to_owned())
}

/// The smallest and the largest value of an integer type, such as `u16` or `a nonzero u32`.
fn range_of(name: &str) -> Option<(i128, i128)> {
    let plain = name.trim_start_matches("a nonzero ");
    let (sign, bits) = plain.split_at_checked(1)?;
    let bits = match bits {
        "8" => 8,
        "16" => 16,
        "32" => 32,
        "64" | "size" => 64,
        _ => return None,
    };

    let count = 1_i128 << bits;
    match sign {
        "u" => Some((i128::from(plain != name), count - 1)),
        "i" => Some((-count / 2, count / 2 - 1)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::num::NonZeroU8;

    use serde::de::DeserializeOwned;

    use super::*;
    use crate::FieldError;

    fn message<T: DeserializeOwned>(json: &str) -> Option<String> {
        explain(&serde_json::from_str::<T>(json).err()?.to_string())
    }

    #[test]
    fn says_what_to_write() {
        for (message, expected) in [
            (message::<String>("null"), "null; write a text in quotes"),
            (message::<u16>("\"1\""), "0 to 65535, without quotes"),
            (message::<u16>("70000"), "`70000`; write a whole number"),
            (message::<i8>("1.5"), "from -128 to 127"),
            (message::<NonZeroU8>("0"), "from 1 to 255"),
            (message::<f64>("true"), "write a number"),
            (message::<bool>("\"yes\""), "true or false"),
            (message::<Vec<u8>>("1"), "write a list"),
            (message::<BTreeMap<u8, u8>>("[]"), "write keys"),
            (message::<FieldError>("1"), "write keys"),
        ] {
            let message = message.unwrap_or_default();
            assert!(message.contains(expected), "{expected}: {message}");
        }
        assert_eq!(message::<FieldError>("{}"), None);
    }
}
