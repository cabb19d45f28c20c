//! Reconciles interbank payments with the clearing system's records.

use std::collections::{BTreeMap, BTreeSet};

use crate::Report;
use crate::input::{
    AuditInput, ClearingOutcome, ClearingRecord, Entry, Interbank, Kind, PaymentDirection,
};
use crate::ledger::ExpectedBalances;

/// The amounts that the bank has booked for one interbank payment on the in-transit account and on the settlement
/// account, in minor units, positive for credit.
#[derive(Default)]
struct PaymentTotals<'b> {
    /// The amount that was debited from the customer and credited to the in-transit account when the payment was sent,
    /// in minor units.
    sent: i128,
    in_transit: i128,
    nostro: i128,
    accounts: BTreeSet<&'b str>,
}

impl<'b> PaymentTotals<'b> {
    fn add(&mut self, entry: &'b Entry, interbank: &Interbank) {
        let minor = i128::from(entry.credit_minor);
        if entry.code == interbank.in_transit {
            self.in_transit += minor;
            self.sent += if matches!(entry.kind, Kind::Payment | Kind::Replayed) {
                minor
            } else {
                0
            };
        } else if entry.code == interbank.nostro {
            self.nostro += minor;
        }

        self.accounts.extend(entry.account.as_deref());
    }
}

pub(crate) fn audit(input: &AuditInput, expected: &mut ExpectedBalances, report: &mut Report) {
    let Some(interbank) = &input.interbank else {
        return;
    };

    // Only payments may post to these codes.
    expected.track(&interbank.in_transit);
    expected.track(&interbank.nostro);

    let mut totals: BTreeMap<&str, PaymentTotals<'_>> = BTreeMap::new();
    for entry in &input.entries {
        let Some(payment) = entry.payment.as_deref() else {
            continue;
        };

        totals.entry(payment).or_default().add(entry, interbank);
        let is_interbank = entry.code == interbank.in_transit || entry.code == interbank.nostro;
        if is_interbank && entry.booked_on <= input.closed_through {
            expected.add(
                &entry.entity,
                entry.currency,
                &entry.code,
                entry.credit_minor.into(),
            );
        }
    }

    report.coverage.payments = totals.len() as u64;
    for (payment, totals) in &totals {
        if totals.accounts.len() > 1 {
            report.add(
                "payment.account",
                payment,
                "refunded to a different account",
            );
        }
    }

    for record in &interbank.records {
        let totals = totals.remove(record.payment.as_str());
        if totals.is_none()
            && (record.direction, record.outcome)
                != (PaymentDirection::In, ClearingOutcome::Rejected)
        {
            report.add(
                "payment.missing",
                &record.payment,
                "clearing record has no ledger entries",
            );
            continue;
        }

        check_completed(record, &totals.unwrap_or_default(), report);
    }

    // Payments without a clearing record must be outbound and in transit.
    for (payment, totals) in totals {
        if totals.sent == 0 {
            report.add(
                "payment.unknown",
                payment,
                "the clearing system has no such payment",
            );
            continue;
        }

        report.compare("payment.under_way", payment, totals.in_transit, totals.sent);
        report.compare("payment.held", payment, totals.nostro, 0);
    }
}

/// Checks the entries of an interbank payment against the clearing system's final record. Nothing may remain in
/// transit, and the bank's settlement (nostro) account must have moved only if the payment was settled. Adds
/// differences to `report`.
fn check_completed(record: &ClearingRecord, totals: &PaymentTotals<'_>, report: &mut Report) {
    let minor = i128::from(record.minor);
    let nostro = match (record.direction, record.outcome) {
        (PaymentDirection::Out, ClearingOutcome::Settled) => minor,
        (PaymentDirection::In, ClearingOutcome::Settled) => -minor,
        (_, ClearingOutcome::Rejected) => 0,
    };
    report.compare("payment.under_way", &record.payment, totals.in_transit, 0);
    report.compare("payment.held", &record.payment, totals.nostro, nostro);

    let sent = if record.direction == PaymentDirection::Out {
        minor
    } else {
        0
    };
    report.compare("payment.sent", &record.payment, totals.sent, sent);
}
