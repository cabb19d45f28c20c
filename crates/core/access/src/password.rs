//! Password policy: a minimum length and a blocklist, without composition rules (NIST SP 800-63B, 5.1.1.2).

use crate::member;

/// The minimum length of a user's password, in characters.
pub const CHARACTERS_MIN: usize = 12;
/// Longest password, in bytes. Bounds the cost of hashing.
pub const BYTES_MAX: usize = 256;
/// The minimum number of distinct characters in a password, ignoring case. A user name shorter than this may appear in
/// a password.
const DISTINCT_MIN: usize = 5;
/// The common passwords that are rejected as a new password, one per line and in lower case.
const BLOCKLIST: &str = include_str!("common-passwords.txt");

/// Why a password is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PasswordError {
    /// The password has fewer than 12 characters.
    #[error(
        "the password must have at least {CHARACTERS_MIN} characters; use a passphrase of several words"
    )]
    Short,
    /// The password is longer than 256 bytes.
    #[error("the password must have at most {BYTES_MAX} bytes")]
    Long,
    /// The password has fewer than five distinct characters, ignoring case.
    #[error("the password has too few distinct characters")]
    Repetitive,
    /// The password is on the list of common passwords, ignoring case and any trailing digits and exclamation marks.
    #[error("the password is too common")]
    Common,
    /// The password contains the user's name.
    #[error("the password contains the user's name")]
    Name,
    /// The new password is the same as the current password.
    #[error("the new password must differ from the current one")]
    Same,
    /// The new password is one of the user's recent passwords.
    #[error("the password was used recently; choose one that you have not used before")]
    Reused,
}

/// Checks a new password of `user`. Rejects a password that is too short, too long, too repetitive or too common, or
/// that contains the user's name.
pub fn validate(user: &str, password: &str) -> Result<(), PasswordError> {
    if password.chars().count() < CHARACTERS_MIN {
        return Err(PasswordError::Short);
    }
    if password.len() > BYTES_MAX {
        return Err(PasswordError::Long);
    }

    let lowercase = password.to_lowercase();
    let mut distinct: Vec<char> = lowercase.chars().collect();
    distinct.sort_unstable();
    distinct.dedup();
    if distinct.len() < DISTINCT_MIN {
        return Err(PasswordError::Repetitive);
    }

    if BLOCKLIST.lines().any(|blocked| {
        lowercase.trim_end_matches(|character: char| character.is_ascii_digit() || character == '!')
            == blocked
            || lowercase == blocked
    }) {
        return Err(PasswordError::Common);
    }

    let user = user
        .split_once(member::SEPARATOR)
        .map_or(user, |(name, _)| name);

    // A short name is part of many words.
    if user.len() >= DISTINCT_MIN && lowercase.contains(user) {
        return Err(PasswordError::Name);
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_weak_passwords() {
        for (password, expected) in [
            ("correct horse battery", Ok(())),
            ("都江堰分水鱼嘴飞沙堰宝瓶", Ok(())),
            ("shortandfine", Ok(())),
            ("elevenchars", Err(PasswordError::Short)),
            ("", Err(PasswordError::Short)),
            ("abababababababab", Err(PasswordError::Repetitive)),
            ("Password1234", Err(PasswordError::Common)),
            ("AdministratoR2026!", Err(PasswordError::Common)),
            ("zhangwei loves tea", Err(PasswordError::Name)),
        ] {
            assert_eq!(validate("zhangwei", password), expected, "{password}");
        }

        assert_eq!(validate("li", "a little of everything"), Ok(()));
        assert_eq!(
            validate("li", &"abcdefgh".repeat(40)),
            Err(PasswordError::Long)
        );
    }

    #[test]
    fn blocklist_is_normalized() {
        for line in BLOCKLIST.lines() {
            assert_eq!(line, line.to_lowercase().trim(), "{line}");
            assert!(!line.is_empty());
        }
    }
}
