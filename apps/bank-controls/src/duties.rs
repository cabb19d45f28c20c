//! Work that has no amount: which role may do it, and whether a second person has to check. The table is in `README.md`.

use crate::limits::{Decision, Refusal, Role};

/// What an officer does that moves no money, or none that has an amount beforehand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Duty {
    /// Documents, relations and states of customers.
    Customers,
    /// Relations that let their holder operate a customer's accounts.
    Mandates,
    /// Opening accounts, and steps of their life that move no money.
    Accounts,
    /// Giving a loan up.
    WriteOffs,
    /// Products and rates.
    Catalog,
    /// Members of the group, officers and their limits.
    Staff,
    /// Ending the business day.
    BusinessDay,
}

impl Duty {
    /// All of them, in the order of the table.
    pub const ALL: [Self; 7] = [
        Self::Customers,
        Self::Mandates,
        Self::Accounts,
        Self::WriteOffs,
        Self::Catalog,
        Self::Staff,
        Self::BusinessDay,
    ];

    /// As it is called in the table.
    pub fn name(self) -> &'static str {
        match self {
            Self::Customers => "customers",
            Self::Mandates => "mandates",
            Self::Accounts => "accounts",
            Self::WriteOffs => "write-offs",
            Self::Catalog => "catalog",
            Self::Staff => "staff",
            Self::BusinessDay => "business day",
        }
    }

    /// The lowest role that may do it, and the lowest one that checks; `None`: nobody has to.
    pub fn roles(self) -> (Role, Option<Role>) {
        match self {
            Self::Customers | Self::Accounts => (Role::Teller, None),
            Self::Mandates => (Role::Teller, Some(Role::SeniorTeller)),
            Self::WriteOffs => (Role::BranchManager, Some(Role::HeadOffice)),
            Self::Catalog | Self::Staff => (Role::HeadOffice, Some(Role::HeadOffice)),
            Self::BusinessDay => (Role::HeadOffice, None),
        }
    }

    /// What somebody of this role may do about it.
    pub fn decide(self, maker: Role) -> Decision {
        match self.roles() {
            (lowest, _) if maker < lowest => Decision::Refused(Refusal::RoleTooLow),
            (_, None) => Decision::Allowed,
            // Nobody checks an order of somebody above them.
            (_, Some(checker)) => Decision::NeedsChecker(checker.max(maker)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_what_the_code_does() {
        let role = |role| match role {
            Role::Teller => "teller",
            Role::SeniorTeller => "senior teller",
            Role::BranchManager => "branch manager",
            Role::HeadOffice => "head office",
        };
        let (_, table) = include_str!("../README.md").split_once("<!-- duty-table").unwrap();
        let mut rows = table.lines().skip(3);
        for duty in Duty::ALL {
            let (maker, checker) = duty.roles();
            let alone = if checker.is_none() { role(maker) } else { "-" };
            let row =
                format!("| {} | {} | {alone} | {} |", duty.name(), role(maker), checker.map_or("-", role));
            assert_eq!(rows.next(), Some(row.as_str()));
            for maker in Role::ALL {
                let decided = duty.decide(maker);
                assert_eq!(
                    matches!(decided, Decision::Refused(_)),
                    maker < duty.roles().0,
                    "{duty:?} {maker:?}"
                );
                assert_eq!(decided == Decision::Allowed, maker >= duty.roles().0 && checker.is_none());
            }
        }
        assert_eq!(rows.next(), Some(""), "every row has a duty");
    }
}
