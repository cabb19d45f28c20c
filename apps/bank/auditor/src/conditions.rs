//! Audits transaction fees and product limits.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use jiff::civil::Date;

use crate::Report;
use crate::fraction::Fraction;
use crate::input::{Account, AuditInput, Conditions, Entry, Fee, Kind};
use crate::ledger::ExpectedBalances;

/// Groups the versions of each account's fees and limits by account number, oldest first.
pub(crate) fn by_account(input: &AuditInput) -> BTreeMap<&str, Vec<&Conditions>> {
    let mut conditions: BTreeMap<&str, Vec<&Conditions>> = BTreeMap::new();
    for one in &input.conditions {
        conditions.entry(&one.account).or_default().push(one);
    }
    for conditions in conditions.values_mut() {
        conditions.sort_by_key(|one| one.from);
    }

    conditions
}

/// Returns the version of an account's fees and limits that applies on `day`; `None` if none has begun yet.
/// `conditions` must be sorted oldest first.
pub(crate) fn effective_on<'b>(conditions: &[&'b Conditions], day: Date) -> Option<&'b Conditions> {
    conditions.iter().rfind(|one| one.from <= day).copied()
}

pub(crate) fn audit(input: &AuditInput, expected: &mut ExpectedBalances, report: &mut Report) {
    let accounts: HashMap<&str, &Account> = input
        .accounts
        .iter()
        .map(|account| (account.account.as_str(), account))
        .collect();
    let mut entries: HashMap<&str, Vec<&Entry>> = HashMap::new();

    // Refund credits by original posting. They go to suspense if the account cannot be credited.
    let mut refund: HashMap<&str, &Entry> = HashMap::new();
    for entry in &input.entries {
        if let Some(account) = entry.account.as_deref() {
            entries.entry(account).or_default().push(entry);
        }
        if entry.credit_minor > 0
            && let Some(taken) = entry.refund_of.as_deref()
        {
            refund.insert(taken, entry);
        }
    }

    let income_complete = input
        .receivables
        .as_ref()
        .is_none_or(|receivables| receivables.income_complete);
    for (number, conditions) in by_account(input) {
        let Some(account) = accounts.get(number) else {
            report.add(
                "conditions.no_account",
                number,
                "conditions without account",
            );
            continue;
        };

        let mut own = entries.remove(number).unwrap_or_default();
        own.retain(|entry| entry.code == account.principal);

        let refunds: Vec<&Entry> = own
            .iter()
            .filter_map(|entry| refund.get(entry.posting.as_str()).copied())
            .collect();
        own.extend(refunds.into_iter().filter(|entry| entry.account.is_none()));
        own.sort_unstable_by_key(|entry| entry.number);

        let Some(fees) = audit_account(account, &conditions, &own, report) else {
            report.add("conditions.fee", number, "invalid fee rate");
            continue;
        };

        if income_complete {
            let through_close = fees
                .range(..=input.closed_through)
                .map(|(_, minor)| minor)
                .sum();
            expected.add(
                &account.entity,
                account.currency,
                &conditions[0].income,
                through_close,
            );
        }
    }
}

/// Tracks one account's transactions during the audit, to recompute the fees that the bank should have charged and to
/// check the daily debit limit.
#[derive(Default)]
struct FeeTracker<'b> {
    /// The number of chargeable transactions so far, by (year, month, kind). It shows when the free transactions are
    /// used up.
    counts: HashMap<(i16, i8, Kind), u32>,
    /// The sum of the account's debits per booking date, in minor units, for the check of the daily limit.
    daily_debits: BTreeMap<Date, i128>,
    /// Each transaction and its fee in minor units, by posting ID, so that a refund can undo them. The fee is `None` if
    /// the kind of transaction was not chargeable that day.
    by_posting: HashMap<&'b str, (&'b Entry, Option<i128>)>,
    /// The fees that the bank should have charged per booking date, in minor units, less refunded fees.
    due: BTreeMap<Date, i128>,
}

impl<'b> FeeTracker<'b> {
    /// Returns the counter of transactions that have the same kind and booking month as `order`. The counter shows when
    /// the month's free transactions are used up.
    fn count(&mut self, order: &Entry) -> &mut u32 {
        let day = order.booked_on;
        self.counts
            .entry((day.year(), day.month(), order.kind))
            .or_default()
    }

    /// Adds a transaction to the daily debits and the monthly count, and adds its fee to the expected fees. Returns
    /// `None` if a fee rate is invalid.
    fn add(&mut self, order: &'b Entry, fees: &[Fee]) -> Option<()> {
        let minor = i128::from(order.credit_minor);
        *self.daily_debits.entry(order.booked_on).or_default() -= minor.min(0);

        let mut costs = None;
        if let Some(fee) = fees.iter().find(|fee| fee.kind == order.kind) {
            let count = self.count(order);
            *count += 1;
            costs = Some(if *count > fee.free {
                cost(fee, minor.abs())?
            } else {
                0
            });
        }

        *self.due.entry(order.booked_on).or_default() += costs.unwrap_or(0);
        self.by_posting.insert(&order.posting, (order, costs));
        Some(())
    }

    /// Refunds a returned transaction's fee and removes it from the monthly and daily counters.
    fn refund(&mut self, refund: &Entry) {
        let order = refund
            .refund_of
            .as_deref()
            .and_then(|order| self.by_posting.remove(order));
        let Some((order, costs)) = order else { return };
        *self.daily_debits.entry(order.booked_on).or_default() += i128::from(order.credit_minor);
        if let Some(costs) = costs {
            *self.count(order) -= 1;
            *self.due.entry(refund.booked_on).or_default() -= costs;
        }
    }
}

/// Replays an account's entries, and adds findings to `report` for exceeded limits and wrongly charged fees. Returns
/// the expected fees by day, in minor units; `None` if a fee rate is invalid.
fn audit_account(
    account: &Account,
    conditions: &[&Conditions],
    own: &[&Entry],
    report: &mut Report,
) -> Option<BTreeMap<Date, i128>> {
    let at = &account.account;
    let mut orders = FeeTracker::default();
    let mut balance = 0_i128;
    let mut taken = BTreeMap::<Date, i128>::new();

    // The final payout of a closed account is exempt from fees and limits.
    let last = if account.closed.is_some() {
        own.iter()
            .rfind(|entry| entry.account.is_some())
            .map(|entry| entry.number)
    } else {
        None
    };

    for entry in own {
        let minor = i128::from(entry.credit_minor);
        let day = entry.booked_on;

        // Refunds in suspense do not affect the account balance.
        balance += if entry.account.is_some() { minor } else { 0 };

        let Some(conditions) = effective_on(conditions, day) else {
            continue;
        };

        let above = |limit: Option<i64>, amount: i128| {
            limit.is_some_and(|limit| amount > i128::from(limit))
        };
        let mut violation = |what: &str| {
            report.add(
                "conditions.limit",
                at,
                format!("entry {} {what}", entry.number),
            );
        };

        match entry.kind {
            Kind::Fee => *taken.entry(day).or_default() -= minor,
            Kind::Transfer if Some(entry.number) == last => {}
            Kind::Transfer | Kind::Payment | Kind::Withdrawal | Kind::Exchange if minor < 0 => {
                orders.add(entry, &conditions.fees)?;
                let of_day = orders.daily_debits[&day];
                if above(conditions.transaction_max_minor, -minor)
                    || above(conditions.day_max_minor, of_day)
                {
                    violation("exceeds a debit limit");
                }

                if conditions
                    .balance_min_minor
                    .is_some_and(|least| balance < i128::from(least))
                {
                    violation("violates the minimum balance");
                }
            }
            Kind::Transfer | Kind::Deposit | Kind::Exchange if minor > 0 => {
                if entry.kind == Kind::Deposit {
                    orders.add(entry, &conditions.fees)?;
                }
                if above(conditions.balance_max_minor, balance) {
                    violation("exceeds the maximum balance");
                }
            }
            _ => orders.refund(entry),
        }
    }

    let due = orders.due;
    report.coverage.fees += due.values().filter(|minor| **minor > 0).count() as u64;

    let days: BTreeSet<Date> = due.keys().chain(taken.keys()).copied().collect();
    for day in days {
        let of = |minors: &BTreeMap<Date, i128>| minors.get(&day).copied().unwrap_or(0);
        report.compare(
            "conditions.fee",
            format!("{at} on {day}"),
            of(&taken),
            of(&due),
        );
    }

    Some(due)
}

fn cost(fee: &Fee, amount: i128) -> Option<i128> {
    let share = Fraction::percent(&fee.rate)?.scaled(amount, 1).rounded();
    let least = share.max(fee.min_minor.into());
    Some(fee.max_minor.map_or(least, |most| least.min(most.into())))
}

#[cfg(test)]
mod tests {
    use jiff::civil::date;

    use super::*;
    use crate::currency::Currency;
    use crate::input::{BookingEntity, Exchanges, Product};

    /// (posting, kind, day, credit amount, refunded posting).
    type Movement = (&'static str, Kind, Date, i64, Option<&'static str>);

    /// One payment a month is free, the others cost 10.
    const MOVEMENTS: [Movement; 12] = [
        ("in", Kind::Deposit, date(2003, 6, 2), 10_000, None),
        ("a", Kind::Payment, date(2003, 6, 2), -600, None),
        ("b", Kind::Payment, date(2003, 6, 2), -300, None),
        ("fee of b", Kind::Fee, date(2003, 6, 2), -10, None),
        ("b is back", Kind::Other, date(2003, 6, 2), 300, Some("b")),
        (
            "fee of b is back",
            Kind::Fee,
            date(2003, 6, 2),
            10,
            Some("fee of b"),
        ),
        ("a is back", Kind::Other, date(2003, 6, 2), 600, Some("a")),
        ("free again", Kind::Payment, date(2003, 6, 2), -1_000, None),
        ("c", Kind::Payment, date(2003, 6, 3), -100, None),
        ("fee of c", Kind::Fee, date(2003, 6, 3), -10, None),
        // The account no longer accepts credits, so both refunds go to suspense.
        ("c is back", Kind::Other, date(2003, 7, 1), 100, Some("c")),
        (
            "fee of c is back",
            Kind::Fee,
            date(2003, 7, 1),
            10,
            Some("fee of c"),
        ),
    ];

    fn test_entity() -> BookingEntity {
        BookingEntity {
            member: "qingshen".into(),
            branch: "1".into(),
        }
    }

    fn entry((number, movement): (u64, Movement)) -> Entry {
        let (posting, kind, day, credit_minor, refund_of) = movement;
        let in_suspense = day == date(2003, 7, 1);
        Entry {
            number,
            posting: posting.into(),
            kind,
            account: (!in_suspense).then(|| "payer".into()),
            entity: test_entity(),
            code: if in_suspense { "224101" } else { "201101" }.into(),
            currency: Currency::CNY,
            credit_minor,
            booked_on: day,
            value_on: day,
            payment: None,
            refund_of: refund_of.map(Into::into),
        }
    }

    fn fixture() -> AuditInput {
        let fee = Fee {
            kind: Kind::Payment,
            free: 1,
            rate: "0%".into(),
            min_minor: 10,
            max_minor: None,
        };
        AuditInput {
            closed_through: date(2003, 7, 1),
            accounts: vec![Account {
                account: "payer".into(),
                entity: test_entity(),
                currency: Currency::CNY,
                opened: date(2003, 6, 2),
                closed: None,
                limit_minor: 0,
                principal: "201101".into(),
                product: Product::Plain,
            }],
            entries: (1..).zip(MOVEMENTS).map(entry).collect(),
            conditions: vec![Conditions {
                account: "payer".into(),
                from: date(2003, 6, 1),
                income: "602101".into(),
                opening_minor: 0,
                month_minor: 0,
                fees: vec![fee],
                balance_min_minor: None,
                balance_max_minor: None,
                transaction_max_minor: None,
                day_max_minor: Some(1_000),
            }],
            rates: Vec::new(),
            risk: Vec::new(),
            holidays: Vec::new(),
            closings: Vec::new(),
            clearing: None,
            receivables: None,
            interbank: None,
            overdraft_allowance: None,
            rate_floor_from: None,
            retained_profit: None,
            exchanges: Exchanges::default(),
            balances: Vec::new(),
            servicing: crate::input::Servicing::default(),
            trial: Vec::new(),
        }
    }

    fn audited(input: &AuditInput) -> Report {
        let mut report = Report::default();
        audit(input, &mut ExpectedBalances::default(), &mut report);
        report
    }

    #[test]
    fn returned_payments_are_free_and_uncounted() {
        let report = audited(&fixture());
        assert!(
            report.is_clean() && report.coverage.fees == 1,
            "{report:#?}"
        );

        for (removed, rule) in [
            ("fee of b is back", "conditions.fee"),
            ("fee of c is back", "conditions.fee"),
            ("c is back", "conditions.fee"),
            ("a is back", "conditions.fee"),
            ("a is back", "conditions.limit"),
        ] {
            let mut input = fixture();
            input.entries.retain(|entry| entry.posting != removed);
            assert!(
                audited(&input).counts.contains_key(rule),
                "without {removed:?}"
            );
        }
    }

    #[test]
    fn uses_effective_conditions() {
        let mut input = fixture();
        let later = Conditions {
            from: date(2003, 6, 3),
            fees: Vec::new(),
            ..input.conditions[0].clone()
        };
        input.conditions.insert(0, later);

        let report = audited(&input);
        assert_eq!(
            report.findings[0].at, "payer on 2003-06-03",
            "discontinued fee was charged: {report:#?}"
        );

        input.conditions[0].balance_min_minor = Some(8_901);
        assert!(
            audited(&input).counts.contains_key("conditions.limit"),
            "8,900 are left on 3 June"
        );
    }

    #[test]
    fn closing_payout_is_exempt() {
        let mut input = fixture();
        let last = ("the rest", Kind::Transfer, date(2003, 6, 4), -8_870, None);
        input.entries.push(entry((13, last)));
        assert!(audited(&input).counts.contains_key("conditions.limit"));
        input.accounts[0].closed = Some(date(2003, 6, 4));
        assert!(audited(&input).is_clean());
    }
}
