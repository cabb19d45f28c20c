//! The ledger's invariants, their violations, and the result of a verification.

use std::collections::BTreeMap;
use std::fmt;

use dujiang_types::{DcId, UnitId};
use jiff::Timestamp;
use serde::Serialize;

/// Further violations of a rule are only counted.
const LISTED_PER_RULE: usize = 10;
/// A payment that is in transit for longer is stuck.
const BACKLOG_AGE_MAX_S: i64 = 300;

/// The invariants, each named after its violation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Rule {
    /// An acknowledged operation is in the ledger.
    AcknowledgedMissing,
    /// The ledger matches the request.
    Altered,
    /// An idempotency key has at most one posting across all units.
    Duplicated,
    /// A rejected operation has no effect.
    RejectedPresent,
    /// Every posting comes from an operation in the journal.
    NotInJournal,
    /// The entries of a posting sum to zero.
    PostingUnbalanced,
    /// A posting's entries match its kind.
    PostingMalformed,
    /// An entry belongs to a posting and an account of its currency.
    OrphanEntry,
    /// A balance is the sum of its entries, now and after each of them.
    BalanceMismatch,
    /// No balance is or was below its account's limit.
    BelowLimit,
    /// All balances of a unit, its house accounts among them, sum to zero.
    MoneyNotConserved,
    /// The in-transit accounts sum to the outstanding cross-unit transfers.
    InTransitMismatch,
    /// An outgoing cross-unit transfer is credited once or returned once.
    TransferMismatch,
    /// An incoming cross-unit transfer has an outgoing leg.
    UnmatchedCredit,
    /// Interbank payments match the counterparty's outcomes and the clearing balance.
    ClearingMismatch,
    /// A UETR, or a bank's transaction ID, is credited at most once across all units.
    DuplicatePayment,
    /// A posting is reversed at most once, and its state agrees.
    ReversalMismatch,
    /// An account's held amount equals its open holds, and each capture is posted once.
    HoldMismatch,
    /// Cross-unit messages and interbank responses are posted within five minutes.
    NotSettled,
    /// An account is stored in the unit that owns its slot.
    Misplaced,
    /// An account of a legacy system exists once across all units.
    ImportedTwice,
    /// The unreconciled account equals the open discrepancies of restores, and each correction matches a resolved one.
    DiscrepancyMismatch,
    /// Only one replica of a unit accepts writes.
    SplitBrain,
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// A violated invariant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Violation {
    /// The invariant.
    pub rule: Rule,
    /// The unit; `None` for an invariant across units.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unit: Option<UnitId>,
    /// The offending records and values.
    pub message: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} in {}: {}",
            self.rule,
            self.unit.as_ref().map_or("all units", UnitId::as_str),
            self.message
        )
    }
}

/// Violations found so far.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Violations {
    pub(super) listed: Vec<Violation>,
    pub(super) count: u64,
    /// See [`Report::backlog`].
    pub(super) backlog: u64,
}

impl Violations {
    /// Counts a payment in transit as backlog if it is recent, and otherwise as a violation.
    pub(super) fn add_unsettled(&mut self, created_s: i64, unit: &UnitId, message: String) {
        if Timestamp::now().as_second() - created_s < BACKLOG_AGE_MAX_S {
            self.backlog += 1;
        } else {
            self.add(Rule::NotSettled, Some(unit), message);
        }
    }

    pub(crate) fn add(&mut self, rule: Rule, unit: Option<&UnitId>, message: impl Into<String>) {
        self.count += 1;
        if self
            .listed
            .iter()
            .filter(|violation| violation.rule == rule)
            .count()
            < LISTED_PER_RULE
        {
            self.listed.push(Violation {
                rule,
                unit: unit.cloned(),
                message: message.into(),
            });
        }
    }
}

/// Result of a verification.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Report {
    /// Ledger statistics by unit.
    pub units: BTreeMap<UnitId, UnitReport>,
    /// The journal, if one was given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub journal: Option<JournalReport>,

    /// Seconds spent waiting for messages in flight.
    pub settled_s: f64,
    /// Transfers and payments that have been in transit for less than five minutes, and are otherwise consistent.
    pub backlog: u64,
    /// Number of violations, including unlisted ones.
    pub violation_count: u64,
    /// The first violations of each rule.
    pub violations: Vec<Violation>,
}

impl Report {
    /// One line for each unit whose ledger is consistent only together with its open discrepancies.
    pub fn notes(&self) -> impl Iterator<Item = String> {
        self.units.iter().filter_map(|(name, unit)| {
            let open = unit.open_discrepancies;
            (open > 0).then(|| format!("{name}: open discrepancies of a restore: {open}"))
        })
    }

    /// True if every rule holds.
    pub fn is_clean(&self) -> bool {
        self.violation_count == 0
    }
}

/// Statistics of one unit's ledger.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct UnitReport {
    /// Data center of the primary.
    pub dc: DcId,
    /// The epoch of the primary that was read.
    pub epoch: u64,
    /// False until the bank has created its tables.
    pub initialized: bool,
    /// Accounts.
    pub accounts: usize,
    /// Postings.
    pub postings: usize,
    /// Entries.
    pub entries: usize,
    /// Discrepancies of restores that await a correction.
    pub open_discrepancies: usize,
    /// Balances of all customers together, in minor units by currency.
    pub balances_minor: BTreeMap<String, i128>,
}

/// Reconciliation counts of the operations that move money.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct JournalReport {
    /// Runs in the journal.
    pub loads: usize,
    /// Operations that move money.
    pub operations: u64,
    /// Acknowledged and found, including recalls that the payee's unit rejected.
    pub acknowledged: u64,
    /// Acknowledged, but lost in a forced promotion and listed in a loss manifest.
    pub lost: u64,
    /// Rejected, and not found.
    pub rejected: u64,
    /// Unknown, and found once.
    pub unknown_done: u64,
    /// Unknown, and not found.
    pub unknown_not_done: u64,
    /// Acknowledged transfers that the receiving unit or bank returned.
    pub returned: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_payment_in_transit_is_backlog() {
        let mut violations = Violations::default();
        let unit = UnitId::new("unit-1").unwrap();
        for age_s in [0, 60, 600] {
            violations.add_unsettled(Timestamp::now().as_second() - age_s, &unit, String::new());
        }

        assert_eq!((violations.backlog, violations.count), (2, 1));
    }
}
