//! Audits overdraft ageing and the overdraft loss allowance.

use std::collections::{BTreeMap, HashMap};

use jiff::civil::Date;

use crate::Report;
use crate::calendar::days_between;
use crate::input::{Account, AuditInput, Product};
use crate::ledger::ExpectedBalances;
use crate::loans::provision;

/// The number of days for which an account may be overdrawn before the overdraft counts as overdue for its risk class
/// and loss allowance.
const GRACE_DAYS: u32 = 7;

pub(crate) fn audit(input: &AuditInput, expected: &mut ExpectedBalances, report: &mut Report) {
    let Some(code) = &input.overdraft_allowance else {
        return;
    };

    expected.track(code);
    // Loans are provisioned separately.
    let is_loan = |account: &Account| match &account.product {
        Product::Loan(_) => true,
        Product::UnknownTerms(codes) => codes.contains(code),
        _ => false,
    };
    let deposits: HashMap<&str, &Account> = input
        .accounts
        .iter()
        .filter(|account| !is_loan(account))
        .map(|account| (account.account.as_str(), account))
        .collect();

    let mut movements: BTreeMap<&str, BTreeMap<Date, i128>> = BTreeMap::new();
    for entry in &input.entries {
        let day = entry.booked_on.max(entry.value_on);
        let account = entry
            .account
            .as_deref()
            .and_then(|account| deposits.get(account));
        if let Some(account) = account.filter(|account| entry.code == account.principal)
            && day.max(account.opened) <= input.closed_through
        {
            let of_day = movements
                .entry(&account.account)
                .or_default()
                .entry(day.max(account.opened))
                .or_default();
            *of_day += i128::from(entry.credit_minor);
        }
    }

    for (number, movements) in movements {
        let Some((since, owed)) = current_overdraft(&movements) else {
            continue;
        };

        report.coverage.overdrafts += 1;
        let days = u32::try_from(days_between(since, input.closed_through)).unwrap_or(u32::MAX);
        let late = if days > GRACE_DAYS { days } else { 0 };
        let risk = input
            .risk
            .iter()
            .rfind(|risk| risk.from <= input.closed_through);
        let Some(allowance) = risk.and_then(|risk| provision(risk, late, owed)) else {
            report.add("overdraft.class", number, "no effective provision rate");
            continue;
        };

        let Account {
            entity, currency, ..
        } = deposits[number];
        expected.add(entity, *currency, code, allowance);
    }
}

/// Returns the first day of an account's current, uninterrupted overdraft and the amount now owed, in minor units;
/// `None` if the final balance is not negative. `movements` has the net credit per day.
fn current_overdraft(movements: &BTreeMap<Date, i128>) -> Option<(Date, i128)> {
    let mut balance = 0;
    let mut since = None;
    for (day, minor) in movements {
        balance += minor;
        since = (balance < 0).then(|| since.unwrap_or(*day));
    }
    Some((since?, -balance))
}

#[cfg(test)]
mod tests {
    use jiff::civil::date;

    use super::*;

    #[test]
    fn overdraft_age_resets_when_cleared() {
        let day = |day| date(2003, 6, day);
        for (movements, expected) in [
            (&[][..], None),
            (&[(1, 100), (2, -100)], None),
            (&[(1, -100)], Some((1, 100))),
            (&[(1, -100), (5, -20), (9, 119)], Some((1, 1))),
            (&[(1, -100), (5, 100)], None),
            (&[(1, -100), (5, 100), (6, -7), (8, 2)], Some((6, 5))),
        ] {
            let movements: BTreeMap<Date, i128> = movements
                .iter()
                .map(|(on, minor)| (day(*on), *minor))
                .collect();
            assert_eq!(
                current_overdraft(&movements),
                expected.map(|(since, owed)| (day(since), owed)),
                "{movements:?}"
            );
        }
    }
}
