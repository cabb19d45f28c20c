//! Reconciles the general ledger with the entries and the recomputed subledger balances.

use std::collections::{BTreeMap, BTreeSet};

use crate::currency::Currency;
use crate::input::{AuditInput, BookingEntity, Clearing, Line, Product};
use crate::{Report, clearing};

/// The general ledger balances that the auditor has recomputed from accounts and contract terms. Each check adds its
/// amounts, and the sums are finally compared with the booked entries.
#[derive(Debug, Default)]
pub(crate) struct ExpectedBalances {
    /// The expected balance of each general ledger line, in minor units, positive for credit.
    credits: BTreeMap<Line, i128>,
    codes: BTreeSet<String>,
}

impl ExpectedBalances {
    /// Marks a general ledger code so that its booked balance is compared with the expected balance in every branch,
    /// even where the expected balance is zero.
    pub(crate) fn track(&mut self, code: &str) {
        self.codes.insert(code.to_owned());
    }

    /// Adds `credit_minor` (positive for credit) to the expected balance of a general ledger line. Also marks the code,
    /// so that its booked balance is compared with the expected balance in every branch.
    pub(crate) fn add(
        &mut self,
        entity: &BookingEntity,
        currency: Currency,
        code: &str,
        credit_minor: i128,
    ) {
        self.codes.insert(code.to_owned());
        *self
            .credits
            .entry((entity.clone(), currency, code.to_owned()))
            .or_default() += credit_minor;
    }

    /// True if the balance of the GL code is compared with an expected balance.
    pub(crate) fn tracks(&self, code: &str) -> bool {
        self.codes.contains(code)
    }
}

/// The sum of the debits and the sum of the credits on one general ledger line, in minor units.
#[derive(Debug, Clone, Copy, Default)]
struct Turnover {
    debits: i128,
    credits: i128,
}

impl Turnover {
    fn add(&mut self, credit: i128) {
        if credit < 0 {
            self.debits -= credit;
        } else {
            self.credits += credit;
        }
    }
}

pub(crate) fn audit(input: &AuditInput, expected: &ExpectedBalances, report: &mut Report) {
    let mut lines: BTreeMap<Line, Turnover> = BTreeMap::new();
    let principals: BTreeSet<&str> = input
        .accounts
        .iter()
        .map(|account| account.principal.as_str())
        .collect();

    for entry in input
        .entries
        .iter()
        .filter(|entry| entry.booked_on <= input.closed_through)
    {
        let key = (entry.entity.clone(), entry.currency, entry.code.clone());
        let line = lines.entry(key).or_default();
        line.add(i128::from(entry.credit_minor));
        if entry.account.is_none() && principals.contains(entry.code.as_str()) {
            let detail = format!("entry on customer GL code {} has no account", entry.code);
            report.add("ledger.no_account", entry.number, detail);
        }
    }

    if let Some(clearing) = &input.clearing {
        for (line, credit) in clearing::positions(input, clearing) {
            lines.entry(line).or_default().add(credit);
        }

        // Intermember positions must be zero after daily settlement.
        for (line, turnover) in lines
            .iter()
            .filter(|((_, _, code), _)| *code == clearing.members)
        {
            report.compare(
                "members.open",
                line_label(line),
                turnover.credits - turnover.debits,
                0,
            );
        }
    }

    report.coverage.lines = lines.len() as u64;
    check_trial_balance(input, &lines, report);

    let named = |line: &&Line| expected.codes.contains(&line.2);
    let entities: BTreeSet<&Line> = lines
        .keys()
        .filter(named)
        .chain(expected.credits.keys())
        .collect();
    let unverifiable = unverifiable_lines(input);

    for line in entities
        .into_iter()
        .filter(|line| !unverifiable.contains(*line))
    {
        let turnover = lines.get(line).copied().unwrap_or_default();
        let expected = expected.credits.get(line).copied().unwrap_or(0);
        report.compare(
            "ledger.agreements",
            line_label(line),
            turnover.credits - turnover.debits,
            expected,
        );
    }
}

/// Returns the GL lines that cannot be reconciled because they include accounts with unknown terms.
fn unverifiable_lines(input: &AuditInput) -> BTreeSet<Line> {
    let mut unverifiable = BTreeSet::new();
    for account in &input.accounts {
        let Product::UnknownTerms(codes) = &account.product else {
            continue;
        };
        let codes = codes.iter().chain([&account.principal]);
        unverifiable
            .extend(codes.map(|code| (account.entity.clone(), account.currency, code.clone())));
    }

    unverifiable
}

/// Checks that the reported trial balance balances and matches the entries.
fn check_trial_balance(input: &AuditInput, lines: &BTreeMap<Line, Turnover>, report: &mut Report) {
    let mut reported: BTreeMap<Line, Turnover> = BTreeMap::new();
    let mut sums: BTreeMap<(&BookingEntity, Currency), i128> = BTreeMap::new();
    for row in &input.trial {
        let line = (row.entity.clone(), row.currency, row.code.clone());
        let turnover = Turnover {
            debits: row.debits_minor,
            credits: row.credits_minor,
        };
        if reported.insert(line.clone(), turnover).is_some() {
            report.add("trial.twice", line_label(&line), "duplicate line");
        }

        *sums.entry((&row.entity, row.currency)).or_default() +=
            row.debits_minor - row.credits_minor;
    }

    for ((entity, currency), difference) in sums {
        let at = format!("{}/{} {currency}", entity.member, entity.branch);
        report.compare("trial.unbalanced", at, difference, 0);
    }

    for line in lines.keys().chain(reported.keys()).collect::<BTreeSet<_>>() {
        let of = |from: &BTreeMap<Line, Turnover>| from.get(line).copied().unwrap_or_default();
        let actual = of(&reported);
        let expected = of(lines);
        let is_clearing =
            |clearing: &Clearing| line.2 == clearing.branches || line.2 == clearing.members;
        if input.clearing.as_ref().is_some_and(is_clearing) {
            // Clearing positions are netted, so compare balances rather than turnover.
            let balance = |turnover: Turnover| turnover.credits - turnover.debits;
            report.compare(
                "trial.open",
                line_label(line),
                balance(actual),
                balance(expected),
            );
            continue;
        }

        report.compare(
            "trial.debits",
            line_label(line),
            actual.debits,
            expected.debits,
        );
        report.compare(
            "trial.credits",
            line_label(line),
            actual.credits,
            expected.credits,
        );
    }
}

pub(crate) fn line_label((entity, currency, code): &Line) -> String {
    format!("{}/{} {currency} {code}", entity.member, entity.branch)
}
