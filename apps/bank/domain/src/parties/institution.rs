//! The IDs of member credit unions and their branches.

use std::fmt;

/// Maximum length of a member or branch ID; fits a CNAPS code or a name.
pub const ID_CHARS_MAX: usize = 32;

/// A malformed member or branch ID.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid ID {0:?}: use 1 to {ID_CHARS_MAX} characters of a-z, 0-9 and inner hyphens")]
pub struct InstitutionIdError(pub String);

macro_rules! institution_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(String);

        impl $name {
            /// Creates the ID. Fails unless it has 1 to [`ID_CHARS_MAX`] characters of `a-z`, `0-9` and inner hyphens.
            pub fn new(id: impl Into<String>) -> Result<Self, InstitutionIdError> {
                let id = id.into();
                let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
                let ok = (1..=ID_CHARS_MAX).contains(&id.len())
                    && id.bytes().all(plain)
                    && !id.starts_with('-')
                    && !id.ends_with('-');
                if ok { Ok(Self(id)) } else { Err(InstitutionIdError(id.chars().take(ID_CHARS_MAX).collect())) }
            }

            /// The identifier as text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }
    };
}

institution_id!(
    /// A member credit union: a legal entity with its own ledger.
    MemberId
);
institution_id!(
    /// A branch of a member; unique within the member.
    BranchId
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_ids() {
        for good in ["meishan", "qingshen-1", "402651000011"] {
            assert!(MemberId::new(good).is_ok(), "{good}");
        }
        for bad in ["", "-a", "a-", "A", "眉山", "a b", &"x".repeat(33)] {
            assert!(BranchId::new(bad).is_err(), "{bad}");
        }
    }
}
