//! Findings: the discrepancies whose evidence is outside the bank, in a loss report or in the export of a channel.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::money::Money;

/// The maximum length of each text of a finding, in bytes.
pub const FINDING_TEXT_BYTES_MAX: usize = 600;

/// What a finding says, and which evidence it comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum FindingKind {
    /// A loss report has a record that was acknowledged, and the ledger lacks the record.
    Lost,
    /// Like `lost`, but nobody knows whether the client saw a success.
    Unconfirmed,
    /// A loss report has transactions that no record explains, such as those of background jobs.
    Unexplained,
    /// A loss report may be incomplete, for example because the former primary has not returned.
    Incomplete,
    /// An export has a record that the ledger lacks.
    Unbooked,
    /// The ledger has a posting that the right export lacks.
    Unexported,
    /// The ledger violates an invariant, or an account has a shortfall.
    Violation,
}

impl FindingKind {
    /// Whether the verification of a gap has found it. Such a finding cannot be dismissed, because the gap closes only
    /// after a verification without findings.
    pub fn is_of_verification(self) -> bool {
        matches!(self, Self::Unbooked | Self::Unexported | Self::Violation)
    }
}

/// One difference between the ledger and a loss report or an export.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Finding {
    /// Its kind.
    pub kind: FindingKind,
    /// Identifies it among the unit's findings of that kind, such as the ID of a lost posting.
    pub reference: String,
    /// The account that it concerns, as the evidence names it.
    pub account: Option<String>,
    /// The amount, as the evidence states it.
    pub amount: Option<Money>,
    /// One line for the officer who corrects it.
    pub detail: String,
}

impl Finding {
    /// A finding without an account. Both texts are cut to one line of [`FINDING_TEXT_BYTES_MAX`].
    pub fn new(kind: FindingKind, reference: &str, detail: &str) -> Self {
        Self {
            kind,
            reference: one_line(reference),
            account: None,
            amount: None,
            detail: one_line(detail),
        }
    }

    /// Adds the account, unless it is empty, and the amount, unless its currency is unknown.
    #[must_use]
    pub fn concerning(mut self, account: &str, minor: Option<i64>, currency: &str) -> Self {
        self.account = (!account.is_empty()).then(|| one_line(account));
        self.amount = minor
            .zip(currency.parse().ok())
            .map(|(minor, currency)| Money::new(minor, currency));
        self
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.detail)
    }
}

/// Evidence can quote any client's text, and the bank accepts only short lines without control characters.
fn one_line(text: &str) -> String {
    let mut line = String::new();
    for character in text.chars() {
        if line.len() + character.len_utf8() > FINDING_TEXT_BYTES_MAX {
            break;
        }

        let is_unreadable = character.is_control() || matches!(character, '\u{fffe}' | '\u{ffff}');
        line.push(if is_unreadable { '?' } else { character });
    }

    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cuts_evidence_to_one_short_line() {
        let finding = Finding::new(
            FindingKind::Lost,
            "a\0b\n",
            &format!("a{}", "账".repeat(300)),
        );
        assert_eq!(finding.reference, "a?b?");
        assert_eq!(finding.detail.len(), 598);
    }
}
