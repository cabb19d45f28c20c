//! Audits the year-end closing of income and expense into retained earnings.

use std::collections::{BTreeMap, BTreeSet};

use jiff::civil::Date;

use crate::Report;
use crate::calendar::next_day;
use crate::input::{AuditInput, Entry, Kind, Line};
use crate::ledger::{ExpectedBalances, line_label};

/// The first digit of the general ledger codes for income and expenses, whose balances must move to retained earnings
/// at year end.
const PROFIT_AND_LOSS_PREFIX: char = '6';

fn line(entry: &Entry) -> Line {
    (entry.entity.clone(), entry.currency, entry.code.clone())
}

/// True if a year has ended, and its last day is closed.
fn has_ended(year: i16, closed_through: Date) -> bool {
    Date::new(year, 12, 31).is_ok_and(|last| last <= closed_through)
}

pub(crate) fn audit(input: &AuditInput, expected: &mut ExpectedBalances, report: &mut Report) {
    let Some(retained) = &input.retained_profit else {
        return;
    };

    // Expected and actual closing amounts by year, positive for credit.
    let mut required: BTreeMap<(i16, Line), i128> = BTreeMap::new();
    let mut closed: BTreeMap<(i16, Line), i128> = BTreeMap::new();
    for entry in &input.entries {
        let line = line(entry);
        let credit = i128::from(entry.credit_minor);
        if entry.kind == Kind::YearEnd {
            let year = entry.value_on.year();
            if next_day(entry.value_on).year() == year
                || entry.booked_on != next_day(entry.value_on)
            {
                report.add(
                    "year.day",
                    entry.number,
                    "closing entries must be booked on 1 January with value date 31 December",
                );
            }

            if entry.booked_on <= input.closed_through && expected.tracks(&entry.code) {
                expected.add(&entry.entity, entry.currency, &entry.code, credit);
            }

            *closed.entry((year, line)).or_default() += credit;
        } else if entry.code.starts_with(PROFIT_AND_LOSS_PREFIX)
            && has_ended(entry.booked_on.year(), input.closed_through)
        {
            let year = entry.booked_on.year();
            let into = (line.0.clone(), line.1, retained.clone());
            *required.entry((year, into)).or_default() += credit;
            *required.entry((year, line)).or_default() -= credit;
        }
    }

    for key in required
        .keys()
        .chain(closed.keys())
        .collect::<BTreeSet<_>>()
    {
        let of = |from: &BTreeMap<_, i128>| from.get(key).copied().unwrap_or(0);
        report.coverage.closed_results += 1;
        report.compare(
            "year.closed",
            format!("{} {}", key.0, line_label(&key.1)),
            of(&closed),
            of(&required),
        );
    }
}

#[cfg(test)]
mod tests {
    use jiff::civil::date;

    use super::*;
    use crate::input::tests::{Line as TestLine, input_from};

    const LAST: Date = date(2025, 12, 31);
    const NEXT: Date = date(2026, 1, 1);

    /// A ledger with a rent expense of 30 and fee income of 100. Of the fees, 5 are earned in the new year, which is
    /// still open.
    const ENTRIES: [TestLine<'_>; 9] = [
        (
            "rent",
            Kind::Other,
            None,
            "660101",
            "CNY",
            -30,
            (date(2025, 3, 1), date(2025, 3, 1)),
        ),
        (
            "rent",
            Kind::Other,
            None,
            "100101",
            "CNY",
            30,
            (date(2025, 3, 1), date(2025, 3, 1)),
        ),
        ("fee", Kind::Fee, None, "602101", "CNY", 95, (LAST, LAST)),
        ("fee", Kind::Fee, None, "100101", "CNY", -95, (LAST, LAST)),
        ("new", Kind::Fee, None, "602101", "CNY", 5, (NEXT, NEXT)),
        ("new", Kind::Fee, None, "100101", "CNY", -5, (NEXT, NEXT)),
        (
            "end",
            Kind::YearEnd,
            None,
            "602101",
            "CNY",
            -95,
            (NEXT, LAST),
        ),
        (
            "end",
            Kind::YearEnd,
            None,
            "660101",
            "CNY",
            30,
            (NEXT, LAST),
        ),
        (
            "end",
            Kind::YearEnd,
            None,
            "410401",
            "CNY",
            65,
            (NEXT, LAST),
        ),
    ];

    fn audited(through: Date, entries: &[TestLine<'_>]) -> Report {
        let input = AuditInput {
            retained_profit: Some("410401".into()),
            ..input_from(through, entries)
        };
        let mut report = Report::default();
        audit(&input, &mut ExpectedBalances::default(), &mut report);
        report
    }

    #[test]
    fn checks_year_end_closing() {
        let report = audited(LAST, &ENTRIES);
        assert!(
            report.is_clean() && report.coverage.closed_results == 3,
            "{report:#?}"
        );
        assert!(
            audited(date(2025, 12, 30), &ENTRIES[..6]).is_clean(),
            "it has not ended"
        );

        let changed = |change: fn(&mut Vec<TestLine<'_>>)| {
            let mut entries = ENTRIES.to_vec();
            change(&mut entries);
            audited(LAST, &entries)
                .counts
                .into_keys()
                .collect::<Vec<_>>()
        };
        assert_eq!(
            changed(|entries| entries.truncate(6)),
            ["year.closed"],
            "not at all"
        );
        assert_eq!(
            changed(|entries| entries.extend_from_slice(&ENTRIES[6..])),
            ["year.closed"],
            "twice"
        );
        assert_eq!(
            changed(|entries| entries[2].5 += 1),
            ["year.closed"],
            "not all of it"
        );
        assert_eq!(
            changed(|entries| entries[8].4 = "USD"),
            ["year.closed"],
            "into another currency"
        );
        assert_eq!(
            changed(|entries| entries[7].6.0 = date(2026, 1, 2)),
            ["year.day"]
        );
    }

    #[test]
    fn closing_adjusts_expected_balances() {
        let input = AuditInput {
            retained_profit: Some("410401".into()),
            ..input_from(NEXT, &ENTRIES)
        };
        let entity = input.entries[0].entity.clone();
        let mut expected = ExpectedBalances::default();
        expected.add(&entity, crate::currency::Currency::CNY, "602101", 100);

        let mut report = Report::default();
        audit(&input, &mut expected, &mut report);
        crate::ledger::audit(&input, &expected, &mut report);
        assert!(
            !report.counts.contains_key("ledger.agreements"),
            "{report:#?}"
        );
    }
}
