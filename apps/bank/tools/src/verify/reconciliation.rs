//! Reconciles the journal with the ledger: acknowledged operations exist exactly once, rejected ones never,
//! and unknown ones at most once.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use dujiang_bank_domain::AccountNumber;
use dujiang_bank_domain::Money;
use dujiang_hooks::journal::Outcome;
use dujiang_types::headers::client_key;
use uuid::Uuid;

use super::report::{JournalReport, Rule, Violations};
use super::snapshot::{Ledger, Posting, is_system_posting};
use crate::counterparty;
use crate::operations::{Journal, Operation};
use crate::request::{Receipt, Request};
use crate::smoke_test::SMOKE_TEST_CUSTOMER;

/// The first field in which a posting differs from its request.
#[derive(Debug, thiserror::Error)]
#[error("{field} {actual} instead of {expected}")]
struct Mismatch {
    field: &'static str,
    expected: String,
    actual: String,
}

/// A posting that the checker has found, together with the ledger that contains the posting and the posting's ID.
type LocatedPosting<'a> = (&'a Ledger, Uuid, &'a Posting);

/// Groups the postings of all units by their idempotency key, after applying `normalize` to each key. Postings without
/// a key are omitted.
fn by_key(all: &[Ledger], normalize: fn(&str) -> &str) -> HashMap<&str, Vec<LocatedPosting<'_>>> {
    let mut keys = HashMap::<&str, Vec<LocatedPosting<'_>>>::new();
    for ledger in all {
        for (id, posting) in &ledger.postings {
            if let Some(key) = &posting.key {
                keys.entry(normalize(key))
                    .or_default()
                    .push((ledger, *id, posting));
            }
        }
    }

    keys
}

/// Checks that no request was booked twice: adds a violation for each caller's idempotency key that has more than one
/// posting across all units. Needs no journal.
pub(super) fn check_keys(all: &[Ledger], violations: &mut Violations) {
    for (key, matches) in by_key(all, |stored| stored)
        .into_iter()
        .filter(|(_, matches)| matches.len() > 1)
    {
        let locations = matches
            .iter()
            .map(|(ledger, id, _)| format!("{id} in {}", ledger.unit))
            .collect::<Vec<_>>();
        let message = format!(
            "key {key} has {} postings: {}",
            matches.len(),
            locations.join(", ")
        );
        violations.add(Rule::Duplicated, Some(&matches[0].0.unit), message);
    }
}

/// Checks what clients recorded in a load's journal against the ledgers of all units: acknowledged operations must
/// exist once, rejected ones never, and unknown ones at most once. Keys in `lost` may be missing. Adds any violations,
/// and returns the counts by outcome.
pub(super) fn check(
    all: &[Ledger],
    journal: &Journal,
    lost: &BTreeSet<String>,
    complete_history: bool,
    violations: &mut Violations,
) -> JournalReport {
    let keys = by_key(all, client_key);
    let lost: BTreeSet<&str> = lost.iter().map(|key| client_key(key)).collect();
    let mut report = JournalReport {
        loads: journal.loads,
        ..JournalReport::default()
    };
    let mut receipts = HashMap::<String, &str>::new();

    for (key, operation) in &journal.operations {
        if operation.request.moves_money() {
            let matches = keys.get(key.as_str()).map_or(&[][..], Vec::as_slice);
            if matches.is_empty()
                && lost.contains(key.as_str())
                && matches!(operation.outcome(), Outcome::Acknowledged(_))
            {
                // The posting is missing, but a loss manifest lists the posting as lost.
                report.operations += 1;
                report.lost += 1;
                continue;
            }

            check_payment(all, key, operation, matches, &mut report, violations);
            if let Outcome::Acknowledged(Receipt {
                posting: Some(posting),
                ..
            }) = operation.outcome()
                && let Some(other) = receipts.insert(posting.clone(), key)
            {
                let message =
                    format!("{key} and {other} were both acknowledged with posting {posting}");
                violations.add(Rule::Duplicated, Some(&operation.unit), message);
            }
        }
    }

    check_accounts(all, journal, &lost, complete_history, violations);
    if complete_history {
        check_unexplained(all, journal, violations);
    }

    report
}

fn check_payment(
    all: &[Ledger],
    key: &str,
    operation: &Operation,
    matches: &[LocatedPosting<'_>],
    report: &mut JournalReport,
    violations: &mut Violations,
) {
    let unit = Some(&operation.unit);
    report.operations += 1;
    match (operation.outcome(), matches) {
        // The recall was accepted, but the payee's unit no longer had the funds.
        (Outcome::Acknowledged(receipt), []) if is_rejected_recall(all, &receipt) => {
            report.acknowledged += 1;
        }
        (Outcome::Acknowledged(receipt), []) => {
            let posting = receipt.posting.unwrap_or_default();
            let message = format!(
                "{key} was acknowledged with posting {posting}: {:?}",
                operation.request
            );
            violations.add(Rule::AcknowledgedMissing, unit, message);
        }
        (Outcome::Acknowledged(receipt), [(_, id, posting), ..]) => {
            report.acknowledged += 1;
            let left = matches!(posting.kind.as_str(), "transfer_out" | "payment_out");
            report.returned += u64::from(left && posting.state == "reversed");
            if receipt.posting != Some(id.to_string()) {
                let message = format!(
                    "{key} was acknowledged with posting {:?} and is {id}",
                    receipt.posting
                );
                violations.add(Rule::Altered, unit, message);
            }
        }
        (Outcome::Rejected { code, .. }, [(_, id, _), ..]) => {
            violations.add(
                Rule::RejectedPresent,
                unit,
                format!("{key} was rejected ({code}) and is posting {id}"),
            );
        }
        (Outcome::Rejected { .. }, []) => report.rejected += 1,
        (Outcome::Unknown { .. }, []) => report.unknown_not_done += 1,
        (Outcome::Unknown { .. }, _) => report.unknown_done += 1,
    }

    for (ledger, id, posting) in matches {
        if let Err(difference) = compare(all, operation, posting) {
            let message = format!(
                "{key} requested {:?} and posting {id} differs: {difference}",
                operation.request
            );
            violations.add(Rule::Altered, Some(&ledger.unit), message);
        }

        // An upgrade or a split may have replaced the unit since the request.
        if ledger.unit != operation.unit
            && all
                .iter()
                .any(|other| other.unit == operation.unit && other.family.is_none())
        {
            let message = format!("{key} was for {} and posting {id} is here", operation.unit);
            violations.add(Rule::Misplaced, Some(&ledger.unit), message);
        }
    }
}

fn is_rejected_recall(all: &[Ledger], receipt: &Receipt) -> bool {
    let id = receipt
        .posting
        .as_ref()
        .and_then(|id| id.parse::<Uuid>().ok());
    let state = id.and_then(|id| all.iter().find_map(|ledger| ledger.recalls.get(&id)));
    receipt.in_transit && state.is_some_and(|state| state == "rejected")
}

/// Checks that a posting has the kind, accounts and amount that the client requested. The error names the first field
/// that differs.
fn compare(all: &[Ledger], operation: &Operation, posting: &Posting) -> Result<(), Mismatch> {
    let differs = |field: &'static str, expected: &str, actual: &str| {
        if expected == actual {
            Ok(())
        } else {
            Err(Mismatch {
                field,
                expected: expected.to_owned(),
                actual: actual.to_owned(),
            })
        }
    };
    let amount = |amount: &Money| {
        differs(
            "amount",
            &amount.minor.to_string(),
            &posting.amount_minor.to_string(),
        )?;
        differs("currency", amount.currency.code(), &posting.currency)
    };

    match &operation.request {
        Request::Deposit {
            account,
            amount: expected,
        } => {
            differs("kind", "deposit", &posting.kind)?;
            differs("account", account, &posting.account)?;
            amount(expected)
        }
        Request::Withdrawal {
            account,
            amount: expected,
        } => {
            differs("kind", "withdrawal", &posting.kind)?;
            differs("account", account, &posting.account)?;
            amount(expected)
        }
        Request::Transfer {
            from,
            to,
            amount: expected,
        }
        | Request::Capture {
            account: from,
            to,
            amount: expected,
            ..
        } => {
            let payer = owner(all, from);
            let payee = owner(all, to);

            // Within a family, the kind depends on whether the transfer preceded the split.
            let was_split = payer.is_some_and(|index| all[index].family.is_some())
                && posting.kind == "transfer_out";
            let kind = if payer == payee && !was_split {
                "transfer"
            } else {
                "transfer_out"
            };
            differs("kind", kind, &posting.kind)?;
            differs("payer", from, &posting.account)?;
            differs(
                "payee",
                to,
                posting.to_account.as_deref().unwrap_or("(none)"),
            )?;

            amount(expected)
        }
        Request::Payment {
            from,
            to,
            amount: expected,
        } => {
            differs("kind", "payment_out", &posting.kind)?;
            differs("payer", from, &posting.account)?;

            let payee = format!("{}/{to}", counterparty::CODE);
            differs(
                "payee",
                &payee,
                posting.to_account.as_deref().unwrap_or("(none)"),
            )?;
            amount(expected)
        }
        Request::Reversal {
            posting: expected, ..
        } => {
            differs("kind", "reversal", &posting.kind)?;
            let actual = posting.reverses.map_or_default(|id| id.to_string());
            differs("reversed posting", expected, &actual)
        }
        _ => Ok(()),
    }
}

/// Returns the index in `all` of the ledger whose unit owns the account's slot; `None` if the account number is invalid
/// or no unit owns it.
fn owner(all: &[Ledger], account: &str) -> Option<usize> {
    let slot = account.parse::<AccountNumber>().ok()?.slot();
    all.iter()
        .position(|ledger| ledger.slots.iter().any(|range| range.contains(slot)))
}

/// Checks that acknowledged customers and accounts exist and, with a complete history, that no others do.
fn check_accounts(
    all: &[Ledger],
    journal: &Journal,
    lost: &BTreeSet<&str>,
    complete_history: bool,
    violations: &mut Violations,
) {
    let mut customers = BTreeSet::<&str>::new();
    // Account openings that may have been executed, by customer.
    let mut openings = BTreeMap::<&str, usize>::new();
    for (key, operation) in &journal.operations {
        let outcome = operation.outcome();
        let is_lost = lost.contains(key.as_str());
        let rejected = matches!(outcome, Outcome::Rejected { .. });
        match &operation.request {
            Request::OpenCustomer { customer, .. } if !rejected => {
                customers.insert(customer);
                let exists = all.iter().any(|ledger| ledger.customers.contains(customer));
                if matches!(outcome, Outcome::Acknowledged(_)) && !exists && !is_lost {
                    let message = format!("{key}: customer {customer} was acknowledged");
                    violations.add(Rule::AcknowledgedMissing, Some(&operation.unit), message);
                }
            }
            Request::OpenAccount { customer, .. } if !rejected => {
                *openings.entry(customer).or_default() += 1;
                if let Outcome::Acknowledged(receipt) = outcome
                    && !is_lost
                {
                    check_account(all, key, operation, &receipt, violations);
                }
            }
            _ => {}
        }
    }

    if !complete_history {
        return;
    }

    for ledger in all {
        let unexpected = ledger
            .customers
            .iter()
            .filter(|customer| !customers.contains(customer.as_str()));
        for customer in unexpected.filter(|customer| !customer.starts_with(SMOKE_TEST_CUSTOMER)) {
            violations.add(
                Rule::NotInJournal,
                Some(&ledger.unit),
                format!("customer {customer}"),
            );
        }

        for (number, account) in &ledger.accounts {
            if account.customer.starts_with(SMOKE_TEST_CUSTOMER) {
                continue;
            }
            match openings.get_mut(account.customer.as_str()) {
                Some(left) if *left > 0 => *left -= 1,
                _ => violations.add(
                    Rule::NotInJournal,
                    Some(&ledger.unit),
                    format!("account {number}"),
                ),
            }
        }
    }
}

fn check_account(
    all: &[Ledger],
    key: &str,
    operation: &Operation,
    receipt: &Receipt,
    violations: &mut Violations,
) {
    let Request::OpenAccount {
        customer,
        currency,
        limit_minor,
    } = &operation.request
    else {
        return;
    };

    let number = receipt.account.clone().unwrap_or_default();
    let Some(account) = all.iter().find_map(|ledger| ledger.accounts.get(&number)) else {
        let message = format!("{key}: account {number} was acknowledged");
        return violations.add(Rule::AcknowledgedMissing, Some(&operation.unit), message);
    };

    let same = account.customer == *customer
        && account.currency == currency.code()
        && account.limit_minor == *limit_minor;
    if !same {
        let message = format!("{key}: account {number} differs in customer, currency or limit");
        violations.add(Rule::Altered, Some(&operation.unit), message);
    }
}

/// Adds a violation for each posting that neither a request in the journal nor the bank's own processing explains.
/// Valid only if the journal covers the platform's entire history.
fn check_unexplained(all: &[Ledger], journal: &Journal, violations: &mut Violations) {
    for ledger in all {
        for (id, posting) in &ledger.postings {
            let known = match (&posting.key, posting.kind.as_str()) {
                (Some(key), _) if journal.operations.contains_key(client_key(key)) => true,
                _ if is_smoke_test(ledger, posting) || is_system_posting(posting) => true,
                // Other checks match these with their origin.
                (
                    None,
                    "transfer_in" | "transit_return" | "payment_settled" | "payment_return"
                    | "payment_in" | "correction",
                ) => true,
                // A recall from another unit, which is checked there.
                (None, "reversal") => {
                    let reversed = posting.reverses.and_then(|id| ledger.postings.get(&id));
                    reversed.is_some_and(|reversed| reversed.kind == "transfer_in")
                }
                _ => false,
            };
            if !known {
                let message = format!(
                    "posting {id}, {} of {} {}",
                    posting.kind, posting.amount_minor, posting.currency
                );
                violations.add(Rule::NotInJournal, Some(&ledger.unit), message);
            }
        }
    }
}

fn is_smoke_test(ledger: &Ledger, posting: &Posting) -> bool {
    ledger
        .accounts
        .get(&posting.account)
        .is_some_and(|account| account.customer.starts_with(SMOKE_TEST_CUSTOMER))
}
