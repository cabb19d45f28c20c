//! The ledger's invariants, their violations, and the result of a verification.

use std::collections::BTreeMap;
use std::fmt;

use dujiang_types::{DcId, UnitId};
use jiff::Timestamp;
use serde::Serialize;

/// How many violations of each rule are listed. Further violations are only counted.
const LISTED_PER_RULE: usize = 10;
/// The age in seconds from which a payment in transit counts as stuck, and therefore as a violation.
const BACKLOG_AGE_MAX_S: i64 = 300;

/// The invariants that the checker verifies. Each variant is named after the violation, and its comment states what
/// must hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Rule {
    /// Every acknowledged operation must be in the ledger.
    AcknowledgedMissing,
    /// What the ledger has booked must match the request.
    Altered,
    /// An idempotency key must have at most one posting across all units.
    Duplicated,
    /// A rejected operation must have no effect.
    RejectedPresent,
    /// Every posting must come from an operation in the journal.
    NotInJournal,
    /// The entries of a posting must sum to zero.
    PostingUnbalanced,
    /// A posting must have the entries that its kind prescribes.
    PostingMalformed,
    /// An entry must belong to a posting, and to an account in the entry's currency.
    OrphanEntry,
    /// An account's balance must equal the sum of the account's entries, now and after each entry.
    BalanceMismatch,
    /// A balance must never have been below the account's limit.
    BelowLimit,
    /// All balances of a unit, including house accounts, must sum to zero.
    MoneyNotConserved,
    /// The in-transit accounts must sum to the outstanding cross-unit transfers.
    InTransitMismatch,
    /// An outgoing cross-unit transfer must be credited once or returned once.
    TransferMismatch,
    /// An incoming cross-unit transfer must have an outgoing leg.
    UnmatchedCredit,
    /// Interbank payments must match the counterparty's outcomes and the clearing balance.
    ClearingMismatch,
    /// A UETR, or a bank's transaction ID, must be credited at most once across all units.
    DuplicatePayment,
    /// A posting must be reversed at most once, and must have the state `reversed` exactly if a reversal exists.
    ReversalMismatch,
    /// An account's held amount must equal its open holds, and each capture must be posted once.
    HoldMismatch,
    /// Cross-unit messages and interbank responses must be posted within five minutes.
    NotSettled,
    /// An account must be stored in the unit that owns the account's slot.
    Misplaced,
    /// An account of a legacy system must exist only once across all units.
    ImportedTwice,
    /// The unreconciled account must equal the open discrepancies of restores, and each correction must match a
    /// resolved discrepancy.
    DiscrepancyMismatch,
    /// Only one replica of a unit may accept writes.
    SplitBrain,
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// One case in which the ledger checker found an invariant broken, with the unit and the records concerned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Violation {
    /// The invariant that the ledger has broken.
    pub rule: Rule,
    /// The unit in which the violation was found; `None` for an invariant that spans all units.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unit: Option<UnitId>,
    /// A description of the violation that names the offending records and values.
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

/// Collects the violations that the ledger checker finds. All are counted, but only the first ten of each rule are
/// listed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Violations {
    pub(super) listed: Vec<Violation>,
    pub(super) count: u64,
    /// The number of transfers and payments that have been in transit for less than five minutes. They are not
    /// violations; see [`Report::backlog`].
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

/// The result of one run of the ledger checker: statistics of each unit, the comparison with the journal, and the
/// violations found.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Report {
    /// Ledger statistics by unit.
    pub units: BTreeMap<UnitId, UnitReport>,
    /// The result of the reconciliation with the journal, if a journal was given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub journal: Option<JournalReport>,

    /// The seconds that the checker spent waiting for messages in flight to be delivered.
    pub settled_s: f64,
    /// Transfers and payments that have been in transit for less than five minutes, and are otherwise consistent.
    pub backlog: u64,
    /// The total number of violations found, including the violations that `violations` omits because a rule has more
    /// than ten.
    pub violation_count: u64,
    /// The first ten violations of each rule. Further violations are only counted in `violation_count`.
    pub violations: Vec<Violation>,
}

impl Report {
    /// Returns one line of text for each unit that has open discrepancies, for example after a restore. The ledger of
    /// such a unit is consistent only if these discrepancies are counted.
    pub fn notes(&self) -> impl Iterator<Item = String> {
        self.units.iter().filter_map(|(name, unit)| {
            let open = unit.open_discrepancies;
            (open > 0).then(|| format!("{name}: open discrepancies: {open}"))
        })
    }

    /// Whether the ledger checker found no violation of any invariant.
    pub fn is_clean(&self) -> bool {
        self.violation_count == 0
    }
}

/// Statistics of one unit's ledger.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct UnitReport {
    /// The data center of the primary from which the checker read the unit's ledger.
    pub dc: DcId,
    /// The epoch of the primary that was read.
    pub epoch: u64,
    /// Whether the bank has created its tables in this unit's database.
    pub initialized: bool,
    /// The number of customer accounts in the unit's ledger.
    pub accounts: usize,
    /// The number of postings in the unit's ledger.
    pub postings: usize,
    /// The number of entries, which are single debits or credits, in the unit's ledger.
    pub entries: usize,
    /// The number of the unit's discrepancies that are not yet resolved: of restores, forced promotions and gaps.
    pub open_discrepancies: i64,
    /// Balances of all customers together, in minor units by currency.
    pub balances_minor: BTreeMap<String, i128>,
}

/// The result of comparing a load's journal with the ledger: the numbers of operations that move money, by outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct JournalReport {
    /// The number of load runs that the journal records.
    pub loads: usize,
    /// The number of operations in the journal that move money, whatever their outcome.
    pub operations: u64,
    /// The number of acknowledged operations that are in the ledger. It includes recalls that the payee's unit
    /// rejected.
    pub acknowledged: u64,
    /// The number of acknowledged operations that were lost in a forced promotion and are listed in a loss manifest.
    pub lost: u64,
    /// The number of rejected operations that are, correctly, not in the ledger.
    pub rejected: u64,
    /// The number of operations with an unknown outcome that are in the ledger.
    pub unknown_done: u64,
    /// The number of operations with an unknown outcome that are not in the ledger.
    pub unknown_not_done: u64,
    /// The number of acknowledged transfers to another unit or bank that ended as reversed, for example because the
    /// receiver returned them.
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
