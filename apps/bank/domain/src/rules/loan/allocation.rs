//! Allocation of loan repayments (payment waterfall).
//!
//! The statutory default is costs, interest, principal (Civil Code of China, article 561). Each product
//! configures its own order.

use jiff::civil::Date;
use serde::{Deserialize, Serialize};

use crate::rules::RuleError;

/// A kind of amount that a borrower owes, such as fees, interest or principal. A product applies a payment to these
/// kinds in a set order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DebtComponent {
    /// Fees and costs.
    Fee,
    /// Penalty interest on overdue principal and compound interest on overdue interest.
    Penalty,
    /// Overdue interest.
    OverdueInterest,
    /// Interest that is due.
    Interest,
    /// Overdue principal.
    OverduePrincipal,
    /// Principal that is due.
    Principal,
}

impl DebtComponent {
    /// All components of a loan's debt, in the customary order in which a payment is applied to them.
    pub const ALL: [Self; 6] = [
        Self::Fee,
        Self::Penalty,
        Self::OverdueInterest,
        Self::Interest,
        Self::OverduePrincipal,
        Self::Principal,
    ];
}

/// An amount that a borrower must pay for one component of a loan's debt, such as the interest of one instalment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AmountDue {
    /// The number of the instalment to which the amount belongs; `None` for an amount of the whole loan, such as
    /// penalty interest. The due date cannot identify the instalment, because a prepayment can have the same date.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instalment: Option<u16>,
    /// Due date.
    pub due: Date,
    /// The part of the debt that the amount belongs to, such as principal or penalty interest.
    pub kind: DebtComponent,
    /// Amount in minor units.
    pub minor: i64,
}

/// Sums amounts in minor units, saturating on overflow.
pub fn total_minor(amounts: &[AmountDue]) -> i64 {
    let minors = amounts.iter().map(|amount| amount.minor);
    minors.fold(0, i64::saturating_add)
}

/// Divides the funds of one repayment account among its loans, oldest due date first (Civil Code of China, article 560).
///
/// `owed` has the amounts due of each loan, and the result has each loan's share in the same order. For equal dates, the earlier
/// loan comes first. A loan then allocates its share in its own [`AllocationOrder`].
pub fn share_oldest_first(funds_minor: i64, owed: &[Vec<AmountDue>]) -> Vec<i64> {
    let mut claims = Vec::new();
    for (loan, amounts) in owed.iter().enumerate() {
        claims.extend(
            amounts
                .iter()
                .map(|amount| (amount.due, loan, amount.minor)),
        );
    }
    claims.sort_unstable();

    let mut left_minor = funds_minor.max(0);
    let mut shares = vec![0; owed.len()];
    for (_, loan, minor) in claims {
        let taken_minor = minor.clamp(0, left_minor);
        left_minor -= taken_minor;
        shares[loan] += taken_minor;
    }

    shares
}

/// Whether a loan payment is applied first by due date or first by debt component, such as interest before principal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Sequence {
    /// Pays the amounts with the oldest due date first. The order of the debt components decides among amounts with the
    /// same date.
    OldestFirst,
    /// Pays all amounts of the highest-ranking debt component first, oldest first, before any amount of the next
    /// component.
    KindFirst,
}

/// The order in which a product applies a loan payment to the amounts due, such as fees, then interest, then principal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AllocationOrder {
    /// The components of the debt, such as fees and interest, in the order in which a payment is applied to them. Each
    /// component must appear exactly once.
    pub kinds: Vec<DebtComponent>,
    /// Whether the due date or the debt component decides first which amount is paid.
    pub sequence: Sequence,
}

/// How a loan payment was divided among the amounts due, and what is left of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Allocation {
    /// The amounts that the payment has paid, in the order in which it was applied. Amounts of zero are left out.
    pub paid: Vec<AmountDue>,
    /// The part of the payment that is left after all amounts due were paid, in minor units.
    pub unallocated_minor: i64,
}

impl AllocationOrder {
    /// True if every component is listed exactly once.
    pub fn is_complete(&self) -> bool {
        let mut sorted = self.kinds.clone();
        sorted.sort_unstable();
        sorted == DebtComponent::ALL
    }

    /// Divides a loan payment among the amounts `owed` in this order, without overpaying any of them. Returns the paid
    /// parts and what is left over. Fails on negative amounts.
    pub fn allocate(
        &self,
        payment_minor: i64,
        owed: &[AmountDue],
    ) -> Result<Allocation, RuleError> {
        if payment_minor < 0 || owed.iter().any(|owed| owed.minor < 0) {
            return Err(RuleError::NotPositive);
        }

        let rank = |kind: DebtComponent| {
            self.kinds
                .iter()
                .position(|one| *one == kind)
                .unwrap_or(self.kinds.len())
        };
        let mut sorted = owed.to_vec();
        sorted.sort_by_key(|owed| match self.sequence {
            Sequence::OldestFirst => (Some(owed.due), rank(owed.kind), None),
            Sequence::KindFirst => (None, rank(owed.kind), Some(owed.due)),
        });

        let mut left_minor = payment_minor;
        let mut paid = Vec::new();
        for owed in sorted {
            let minor = owed.minor.min(left_minor);
            left_minor -= minor;
            if minor > 0 {
                paid.push(AmountDue { minor, ..owed });
            }
        }

        Ok(Allocation {
            paid,
            unallocated_minor: left_minor,
        })
    }
}
