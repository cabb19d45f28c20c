//! Role requirements and maker-checker rules for non-monetary operations.
//!
//! A test checks the table in `docs/bank/customers.md`.

use crate::controls::limits::{Decision, MakerDenial, Role};

/// A category of officers' operations that has no amount known in advance. The category, rather than an amount limit,
/// determines which roles may request and approve the operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Duty {
    /// The duty of officers who change a customer's identity documents, relations or state.
    Customers,
    /// Changing relations that let one party operate another customer's accounts.
    Mandates,
    /// The duty of officers who open accounts, or change an account's lifecycle state without moving money.
    Accounts,
    /// Loan write-offs, and waivers of charges.
    WriteOffs,
    /// The duty of officers who change the bank's products and published rates.
    Catalog,
    /// Managing member credit unions, officers and officers' limits.
    Staff,
    /// The duty of officers who end the open business day.
    BusinessDay,
}

impl Duty {
    /// All duties, in the order in which the documentation's table lists them.
    pub const ALL: [Self; 7] = [
        Self::Customers,
        Self::Mandates,
        Self::Accounts,
        Self::WriteOffs,
        Self::Catalog,
        Self::Staff,
        Self::BusinessDay,
    ];

    /// Returns the name of this category of operations as the documentation's table of duties writes it, such as
    /// `write-offs`.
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

    /// Returns the lowest role that may request this kind of operation (the maker), and the lowest role that may
    /// approve it (the checker). The second is `None` if no approval is required.
    pub fn roles(self) -> (Role, Option<Role>) {
        match self {
            Self::Customers | Self::Accounts => (Role::Teller, None),
            Self::Mandates => (Role::Teller, Some(Role::SeniorTeller)),
            Self::WriteOffs => (Role::BranchManager, Some(Role::HeadOffice)),
            Self::Catalog | Self::Staff => (Role::HeadOffice, Some(Role::HeadOffice)),
            Self::BusinessDay => (Role::HeadOffice, None),
        }
    }

    /// Decides whether an officer with the role `maker` may perform this kind of operation alone, needs a second
    /// officer's approval, or is denied.
    pub fn decide(self, maker: Role) -> Decision {
        match self.roles() {
            (lowest, _) if maker < lowest => Decision::Denied(MakerDenial::RoleTooLow),
            (_, None) => Decision::Allowed,
            // The checker must not rank below the maker.
            (_, Some(checker)) => Decision::NeedsChecker(checker.max(maker)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_documented_table() {
        let role = |role| match role {
            Role::Teller => "teller",
            Role::SeniorTeller => "senior teller",
            Role::BranchManager => "branch manager",
            Role::HeadOffice => "head office",
        };
        let (_, table) = include_str!("../../../../../docs/bank/customers.md")
            .split_once("<!-- duty-table")
            .unwrap();
        let mut rows = table.lines().skip(3);

        for duty in Duty::ALL {
            let (maker, checker) = duty.roles();
            let alone = if checker.is_none() { role(maker) } else { "-" };
            let row = format!(
                "| {} | {} | {alone} | {} |",
                duty.name(),
                role(maker),
                checker.map_or("-", role)
            );
            assert_eq!(rows.next(), Some(row.as_str()));

            for maker in Role::ALL {
                let decided = duty.decide(maker);
                assert_eq!(
                    matches!(decided, Decision::Denied(_)),
                    maker < duty.roles().0,
                    "{duty:?} {maker:?}"
                );
                assert_eq!(
                    decided == Decision::Allowed,
                    maker >= duty.roles().0 && checker.is_none()
                );
            }
        }

        assert_eq!(rows.next(), Some(""), "every row has a duty");
    }
}
