//! Shared cross-element rules: counts, control sums, duplicate identifiers, and unidentified agents or
//! parties.

use std::collections::HashSet;

use crate::messages::common::Agent;
use crate::messages::error::{MessageError, MessageErrorCode, Scope, quote};
use crate::messages::schema::Validation;
use crate::messages::value::ExactDecimal;
use crate::messages::xml::Element;

/// Transfer count and control sum; the sum is `None` if an amount is malformed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Totals {
    count: usize,
    sum: Option<ExactDecimal>,
}

impl Totals {
    /// The totals of no transfers, from which summing starts: a count and a sum of zero.
    pub(crate) const NONE: Self = Self {
        count: 0,
        sum: Some(ExactDecimal::ZERO),
    };

    /// Counts the transfers and sums their amounts, regardless of currency, for comparison with the totals that the
    /// message declares. `amount` is the path of the amount element within a transfer.
    pub(crate) fn of<'a>(transfers: impl Iterator<Item = &'a Element>, amount: &[&str]) -> Self {
        transfers.fold(Self::NONE, |totals, transfer| {
            let amount = transfer.text_at(amount).and_then(ExactDecimal::parse);
            totals.and(Self {
                count: 1,
                sum: amount,
            })
        })
    }

    /// Adds the totals of two groups of transfers: their numbers of transfers, and their sums. The sum is `None` if
    /// either sum is `None`, or on overflow.
    pub(crate) fn and(self, other: Self) -> Self {
        let sum = self
            .sum
            .zip(other.sum)
            .and_then(|(left, right)| left.checked_add(right));
        Self {
            count: self.count + other.count,
            sum,
        }
    }

    /// Compares these computed totals with the number of transfers (`NbOfTxs`) and the control sum (`CtrlSum`) that
    /// `header` declares, and adds an error to `validation` for each mismatch.
    pub(crate) fn check(
        self,
        header: &Element,
        path: &str,
        scope: Scope,
        validation: &mut Validation,
    ) {
        if let Some(declared) = header
            .text_at(&["NbOfTxs"])
            .and_then(|text| text.parse::<u64>().ok())
            && declared != self.count as u64
        {
            let detail = format!("declared {declared} transfers, found {}", self.count);
            validation.push(MessageError {
                path: format!("{path}/NbOfTxs"),
                code: MessageErrorCode::CountMismatch,
                detail,
                scope,
            });
        }
        if let Some(declared) = header.text_at(&["CtrlSum"]).and_then(ExactDecimal::parse)
            && self.sum != Some(declared)
        {
            let detail = match self.sum {
                Some(sum) => format!("the control sum is {declared}, the amounts add up to {sum}"),
                None => "cannot verify the control sum: an amount is malformed".into(),
            };
            validation.push(MessageError {
                path: format!("{path}/CtrlSum"),
                code: MessageErrorCode::SumMismatch,
                detail,
                scope,
            });
        }
    }
}

/// Sums the amounts for the control sum of an outgoing message. Returns `None` if the sum exceeds the schema's 18
/// digits; the optional element is then left out.
pub(crate) fn sum(amounts: &[ExactDecimal]) -> Option<ExactDecimal> {
    let sum = amounts
        .iter()
        .try_fold(ExactDecimal::ZERO, |sum, amount| sum.checked_add(*amount))?;
    sum.is_decimal_number().then_some(sum)
}

/// ISO 20022 placeholder for a missing end-to-end ID; exempt from uniqueness.
const NOT_PROVIDED: &str = "NOTPROVIDED";

/// The transfer identifiers seen so far in one payment message, used to detect duplicates.
#[derive(Debug)]
pub(crate) struct SeenIds<'a> {
    /// `PmtId` children that must be unique within the message.
    unique: &'static [&'static str],
    ids: HashSet<(&'static str, &'a str)>,
}

impl<'a> SeenIds<'a> {
    /// Creates an empty set that detects duplicates of the identifiers named in `unique`, which are children of a
    /// transfer's `PmtId` element.
    pub(crate) fn new(unique: &'static [&'static str]) -> Self {
        Self {
            unique,
            ids: HashSet::new(),
        }
    }

    /// Remembers a transfer's identifiers, and adds an error to `validation` for each that an earlier transfer of the
    /// message has used. The earlier transfer stays valid.
    pub(crate) fn check(
        &mut self,
        transfer: &'a Element,
        path: &str,
        scope: Scope,
        validation: &mut Validation,
    ) {
        for &name in self.unique {
            let Some(id) = transfer.text_at(&["PmtId", name]) else {
                continue;
            };
            if id != NOT_PROVIDED && !self.ids.insert((name, id)) {
                validation.push(MessageError {
                    path: format!("{path}/PmtId/{name}"),
                    code: MessageErrorCode::IdentifierDuplicate,
                    detail: format!("duplicate identifier {}", quote(id)),
                    scope,
                });
            }
        }
    }
}

/// Checks the banks (agents) in the child elements `names`, and adds an error to `validation` for each that has neither
/// an identifier nor a name, or has a malformed code of the CNAPS payment system. Absent elements are skipped.
pub(crate) fn validate_agents(
    parent: &Element,
    names: &[&str],
    path: &str,
    scope: Scope,
    validation: &mut Validation,
) {
    for name in names {
        let Some(Ok(agent)) = parent.child(name).map(Agent::read) else {
            continue;
        };

        let path = format!("{path}/{name}/FinInstnId");
        if agent.is_anonymous() {
            let detail = "the agent has no identifier or name".into();
            validation.push(MessageError {
                path,
                code: MessageErrorCode::AgentIdentifier,
                detail,
                scope,
            });
        } else if agent.has_malformed_cnaps() {
            let detail = "a CNAPS code must have 12 digits".into();
            let path = format!("{path}/ClrSysMmbId/MmbId");
            validation.push(MessageError {
                path,
                code: MessageErrorCode::AgentIdentifier,
                detail,
                scope,
            });
        }
    }
}

/// Reports each of the `required` paths that is missing below `parent`. These elements are optional in the schema, but
/// the bank needs them to execute the payment.
pub(crate) fn require_elements(
    parent: &Element,
    required: &[&[&str]],
    path: &str,
    scope: Scope,
    validation: &mut Validation,
) {
    for names in required
        .iter()
        .filter(|names| parent.text_at(names).is_none())
    {
        validation.push(MessageError {
            path: format!("{path}/{}", names.join("/")),
            code: MessageErrorCode::ElementRequired,
            detail: "the payment cannot be executed without it".into(),
            scope,
        });
    }
}
