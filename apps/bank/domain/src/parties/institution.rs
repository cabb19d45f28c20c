//! Member credit unions, their branches, and account ownership.

use std::fmt;

use crate::parties::party::PartyId;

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

/// Who an account belongs to: the member credit union and branch that keep it, and the customers who hold it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccountOwner {
    /// The member credit union that keeps the account.
    pub member: MemberId,
    /// The branch that opened the account.
    pub branch: BranchId,
    /// Sole or joint holders; empty for internal accounts.
    holders: Vec<PartyId>,
}

/// Maximum number of joint holders.
pub const HOLDERS_MAX: usize = 10;

/// The error for a list of account holders that is empty, has more than `HOLDERS_MAX` holders, or names a holder twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an account must have 1 to {HOLDERS_MAX} distinct holders")]
pub struct HoldersError;

impl AccountOwner {
    /// Creates the ownership of a customer account at this member credit union and branch. Fails unless there are 1 to
    /// [`HOLDERS_MAX`] distinct holders.
    pub fn customers(
        member: MemberId,
        branch: BranchId,
        holders: Vec<PartyId>,
    ) -> Result<Self, HoldersError> {
        let each_once = holders
            .iter()
            .enumerate()
            .all(|(at, holder)| !holders[..at].contains(holder));
        if (1..=HOLDERS_MAX).contains(&holders.len()) && each_once {
            Ok(Self {
                member,
                branch,
                holders,
            })
        } else {
            Err(HoldersError)
        }
    }

    /// Creates the ownership of one of the bank's own (house) accounts, such as cash, clearing or income. Such an
    /// account has no holders.
    pub fn house(member: MemberId, branch: BranchId) -> Self {
        Self {
            member,
            branch,
            holders: Vec::new(),
        }
    }

    /// The account's holders; empty for the bank's own accounts.
    pub fn holders(&self) -> &[PartyId] {
        &self.holders
    }

    /// True for the bank's own accounts.
    pub fn is_house(&self) -> bool {
        self.holders.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_ids_and_holders() {
        for good in ["meishan", "qingshen-1", "402651000011"] {
            assert!(MemberId::new(good).is_ok(), "{good}");
        }
        for bad in ["", "-a", "a-", "A", "眉山", "a b", &"x".repeat(33)] {
            assert!(BranchId::new(bad).is_err(), "{bad}");
        }

        let member = MemberId::new("meishan").unwrap();
        let branch = BranchId::new("1").unwrap();
        let party = |number: u32| PartyId::new(format!("C-{number}")).unwrap();
        let of = |holders| AccountOwner::customers(member.clone(), branch.clone(), holders);
        assert!(of(vec![party(1), party(2)]).is_ok());
        assert_eq!(of(vec![]), Err(HoldersError));
        assert_eq!(of(vec![party(1), party(1)]), Err(HoldersError));
        assert_eq!(of((0..11).map(party).collect()), Err(HoldersError));
        assert!(AccountOwner::house(member, branch).is_house());
    }
}
