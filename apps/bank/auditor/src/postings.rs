//! Audits posting integrity, account balances and the immutability of closed days.

use std::collections::{BTreeMap, HashMap, HashSet};

use crate::Report;
use crate::currency::Currency;
use crate::input::{Account, AuditInput, BookingEntity, Entry, Kind, Product};
use crate::value_dates;

pub(crate) fn audit(input: &AuditInput, report: &mut Report) {
    report.coverage.entries = input.entries.len() as u64;
    check_postings(input, report);
    check_closed_days(input, report);

    let accounts: HashMap<&str, &Account> = input
        .accounts
        .iter()
        .map(|account| (account.account.as_str(), account))
        .collect();
    if accounts.len() != input.accounts.len() {
        report.add("account.twice", "the list of accounts", "duplicate account");
    }

    let mut account_entries: HashMap<&str, Vec<&Entry>> = HashMap::new();
    for entry in &input.entries {
        let Some(number) = entry.account.as_deref() else {
            continue;
        };
        match accounts.get(number) {
            None => report.add(
                "entry.no_account",
                number,
                format!("referenced by entry {}", entry.number),
            ),
            Some(account) => {
                check_entry(account, entry, report);
                if entry.code == account.principal {
                    account_entries.entry(number).or_default().push(entry);
                }
            }
        }
    }

    check_balances(input, &accounts, account_entries, report);
}

/// Checks that each posting has one kind and one booking date, and sums to zero per currency. Without internal
/// clearing, it must also sum to zero per branch. Also reports duplicate entry numbers and zero amounts.
fn check_postings(input: &AuditInput, report: &mut Report) {
    let mut numbers = HashSet::with_capacity(input.entries.len());
    let mut postings: HashMap<&str, Vec<&Entry>> = HashMap::new();
    for entry in &input.entries {
        if !numbers.insert(entry.number) {
            report.add("entry.twice", entry.number, "duplicate entry number");
        }
        if entry.credit_minor == 0 {
            report.add("entry.nothing", entry.number, "zero amount");
        }
        postings.entry(&entry.posting).or_default().push(entry);
    }

    report.coverage.postings = postings.len() as u64;
    for (posting, entries) in postings {
        let mut sums: BTreeMap<(Option<&BookingEntity>, Currency), i128> = BTreeMap::new();
        for entry in &entries {
            let entity = input.clearing.is_none().then_some(&entry.entity);
            *sums.entry((entity, entry.currency)).or_default() += i128::from(entry.credit_minor);
        }

        for ((entity, currency), sum) in sums {
            let entity =
                entity.map_or_default(|entity| format!("{}/{} ", entity.member, entity.branch));
            report.compare(
                "posting.unbalanced",
                format!("{posting} ({entity}{currency})"),
                sum,
                0,
            );
        }

        let first = entries[0];
        if entries
            .iter()
            .any(|entry| entry.booked_on != first.booked_on || entry.kind != first.kind)
        {
            report.add(
                "posting.torn",
                posting,
                "entries differ in booking date or kind",
            );
        }
    }
}

/// Checks that no entry was added to a closed day.
fn check_closed_days(input: &AuditInput, report: &mut Report) {
    let closings: BTreeMap<_, _> = input
        .closings
        .iter()
        .map(|closing| (closing.day, closing))
        .collect();
    for entry in &input.entries {
        let closing = closings.range(entry.booked_on..).next();
        if let Some((day, closing)) =
            closing.filter(|(_, closing)| entry.number > closing.last_entry)
        {
            let detail = format!(
                "booked on {}, which was closed with {day} at entry {}",
                entry.booked_on, closing.last_entry
            );
            report.add("entry.after_closing", entry.number, detail);
        }
    }
}

/// Checks an entry against its account's currency, booking entity and lifetime.
fn check_entry(account: &Account, entry: &Entry, report: &mut Report) {
    if entry.currency != account.currency {
        let detail = format!("{} on an account in {}", entry.currency, account.currency);
        report.add("entry.currency", entry.number, detail);
    }

    if entry.code == account.principal && entry.entity != account.entity {
        report.add(
            "entry.place",
            entry.number,
            format!("{} belongs to another entity", account.account),
        );
    }

    if entry.booked_on < account.opened && entry.kind != Kind::Migration
        || account
            .closed
            .is_some_and(|closed| entry.booked_on > closed)
    {
        let detail = format!("{} on {} was not open", account.account, entry.booked_on);
        report.add("entry.not_open", entry.number, detail);
    }
}

/// Checks reported balances against the entries, and running balances against limits.
fn check_balances<'b>(
    input: &'b AuditInput,
    accounts: &HashMap<&str, &Account>,
    mut account_entries: HashMap<&'b str, Vec<&'b Entry>>,
    report: &mut Report,
) {
    let mut reported: HashMap<&str, i64> = HashMap::new();
    for row in &input.balances {
        if reported.insert(&row.account, row.balance_minor).is_some() {
            report.add("balance.twice", &row.account, "duplicate balance");
        }
        if !accounts.contains_key(row.account.as_str()) {
            report.add(
                "balance.no_account",
                &row.account,
                "a balance without account",
            );
        }
    }

    for account in &input.accounts {
        report.coverage.balances += 1;
        let mut entries = account_entries
            .remove(account.account.as_str())
            .unwrap_or_default();
        entries.sort_unstable_by_key(|entry| entry.number);

        let limited = !matches!(account.product, Product::Loan(_));
        if limited {
            value_dates::check_debits(account, &entries, report);
        }

        let mut balance = 0_i128;
        for entry in entries {
            balance += i128::from(entry.credit_minor);
            if limited && entry.credit_minor < 0 && balance < i128::from(account.limit_minor) {
                let detail = format!(
                    "{balance} after entry {}, limit {}",
                    entry.number, account.limit_minor
                );
                report.add("balance.below_limit", &account.account, detail);
            }
        }

        match reported.get(account.account.as_str()) {
            None => report.add("balance.missing", &account.account, "no reported balance"),
            Some(actual) => {
                report.compare("balance", &account.account, i128::from(*actual), balance);
            }
        }

        if account.closed.is_some() {
            report.compare("balance.closed", &account.account, balance, 0);
        }
    }
}
