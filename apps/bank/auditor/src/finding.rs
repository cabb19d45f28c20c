//! Audit findings and the audit report.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// Maximum findings listed per rule. All findings are counted.
pub const FINDINGS_PER_RULE_MAX: usize = 100;

/// A discrepancy found by the audit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// Stable rule ID, such as `posting.unbalanced`.
    pub rule: String,
    /// The affected posting, account or GL line.
    pub at: String,
    /// A description of what is wrong, often with the actual and the expected value.
    pub detail: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}: {}", self.rule, self.at, self.detail)
    }
}

/// Result of an audit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Findings, at most [`FINDINGS_PER_RULE_MAX`] per rule.
    pub findings: Vec<Finding>,
    /// The total number of findings for each rule ID, including the findings that exceed the limit of the `findings`
    /// list.
    pub counts: BTreeMap<String, u64>,
    /// How many items of each kind were audited. The counts distinguish a clean audit from an audit that examined
    /// nothing.
    pub coverage: Coverage,
}

/// The numbers of entries, accounts, loans and other items that an audit has checked. They show how much an audit
/// without findings has covered.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// The number of entries audited.
    pub entries: u64,
    /// The number of postings audited.
    pub postings: u64,
    /// The number of accounts whose balance was audited.
    pub balances: u64,
    /// The number of deposits whose interest the audit has recomputed.
    pub deposits: u64,
    /// The number of interest settlements that the audit has recomputed.
    pub settlements: u64,
    /// The number of time deposits that the audit has recomputed.
    pub time_deposits: u64,
    /// The number of loans that the audit has recomputed.
    pub loans: u64,
    /// The number of overdrawn accounts audited.
    pub overdrafts: u64,
    /// The number of (account, day) pairs on which transaction fees were due.
    pub fees: u64,
    /// The number of customer receivables audited.
    pub receivables: u64,
    /// The number of audited payments to and from other banks.
    pub payments: u64,
    /// The number of audited currency exchanges.
    pub exchanges: u64,
    /// The number of general ledger lines whose year-end closing was audited.
    pub closed_results: u64,
    /// The number of general ledger lines audited.
    pub lines: u64,
}

impl Report {
    /// True if the audit has no findings.
    pub fn is_clean(&self) -> bool {
        self.counts.is_empty()
    }

    pub(crate) fn add(&mut self, rule: &str, at: impl fmt::Display, detail: impl fmt::Display) {
        let count = self.counts.entry(rule.to_owned()).or_default();
        *count += 1;
        if *count <= FINDINGS_PER_RULE_MAX as u64 {
            let at = at.to_string();
            let detail = detail.to_string();
            self.findings.push(Finding {
                rule: rule.to_owned(),
                at,
                detail,
            });
        }
    }

    /// Adds a finding under `rule` to the report if the `actual` amount differs from the `expected` amount. `at` names
    /// the affected posting, account or general ledger line.
    pub(crate) fn compare(
        &mut self,
        rule: &str,
        at: impl fmt::Display,
        actual: i128,
        expected: i128,
    ) {
        if actual != expected {
            self.add(rule, at, format!("found {actual}, expected {expected}"));
        }
    }
}
