//! Compares the interest of imported contracts with the bank's own calculation, for the reconciliation.
//!
//! Reading a record back cannot show that a mapping is wrong, because the bank returns what the mapping gave it. For example,
//! a deposit of 100,000 whose rate was mapped as 0.0175 instead of 1.75 matches field by field. But the legacy system has
//! accrued 1,730.56 for that deposit, and the bank computes 17.31. Such a difference is a break if it exceeds a tolerance
//! for the legacy system's day count and rounding.

use std::collections::{BTreeMap, HashMap};

use dujiang_bank_domain::end_of_day::loans::LoanState;
use dujiang_bank_domain::rules::loan::schedule::Instalment;
use dujiang_bank_domain::rules::{Interest, Rate, RuleError};
use dujiang_sdk::{Failure, Transaction};
use dujiang_types::import::Fields;
use jiff::ToSpan;
use jiff::civil::Date;

use super::position::StoredAccount;
use super::record::decimal;
use crate::catalog::products::Catalog;
use crate::common::errors::internal_error;

/// The names of two fields that the bank adds to an imported loan or time deposit when the reconciliation reads the
/// record back. The first field holds the difference between the bank's interest and the legacy system's interest. The
/// second field holds the largest difference that is tolerated.
type Names = (&'static str, &'static str);

/// The field names for the accrual difference: the bank's accrued interest minus the legacy system's, positive for a
/// credit. This difference is posted to profit and loss.
const ACCRUAL: Names = ("accrual_difference", "accrual_tolerance");
/// The field names for the schedule difference: the interest of a loan's future instalments at the loan's rate, minus
/// the interest that the instalments state. This difference is not posted.
const SCHEDULE: Names = ("schedule_difference", "schedule_tolerance");

/// The part of the tolerance that is a percentage of the interest. It covers the 1.4 % between a year of 365 days and a
/// year of 360 days.
const TOLERANCE_PERCENT: i64 = 2;
/// The part of the tolerance that is a number of days of interest. February is two days shorter than a month of 30
/// days, and a legacy system may also count the day of the takeover.
const TOLERANCE_DAYS: i128 = 3;
const YEAR_DAYS: i32 = 360;

const SCHEDULES: &str = "
    SELECT account, instalment, from_day, due, days, opening_minor, principal_minor, interest_minor
    FROM unnest($1::text[]) AS wanted
        CROSS JOIN LATERAL (SELECT * FROM repayment_schedule WHERE account = wanted OFFSET 0) AS found
    ORDER BY account, instalment";

/// Returns the names of the fields in which the reconciliation of an import finds interest differences for this record
/// type, each mapped to the name of its tolerance field. Empty except for time deposits and loans.
pub(super) fn declared(kind: &str) -> BTreeMap<String, String> {
    let names: &[Names] = match kind {
        "time-deposit" => &[ACCRUAL],
        "loan" => &[ACCRUAL, SCHEDULE],
        _ => &[],
    };

    names
        .iter()
        .map(|(difference, tolerance)| ((*difference).to_owned(), (*tolerance).to_owned()))
        .collect()
}

/// One amount of interest as the bank calculates it and as the legacy system states it, in minor units.
struct Comparison {
    names: Names,
    own_minor: i64,
    legacy_minor: i64,
}

/// Returns the largest difference between the bank's and the legacy system's interest that another day count and
/// rounding explain, in minor units. It is 2 % of the interest, plus three days of interest, plus one minor unit.
fn tolerance_minor(own_minor: i64, principal_minor: i64, rate: Rate) -> Result<i64, RuleError> {
    let minor_days = i128::from(principal_minor).abs() * TOLERANCE_DAYS;
    let of_days = Interest::earned(minor_days, rate, YEAR_DAYS)?.rounded()?;
    let of_amount = own_minor.saturating_abs().saturating_mul(TOLERANCE_PERCENT) / 100;

    Ok(of_days.saturating_add(of_amount).saturating_add(1))
}

/// Computes, for imported time deposits or loans, how the bank's own interest calculation differs from the legacy
/// system's amounts, and the tolerance for each difference. Returns them as record fields by account number, for the
/// reconciliation; empty for other record types.
pub(super) async fn read(
    tx: &Transaction,
    kind: &str,
    stored: &HashMap<String, StoredAccount>,
) -> Result<HashMap<String, Fields>, Failure> {
    let mut all = HashMap::new();
    if declared(kind).is_empty() {
        return Ok(all);
    }

    let catalog = Catalog::read(tx).await?;
    let schedules = schedules(tx, &stored.keys().collect::<Vec<_>>()).await?;
    for (number, account) in stored {
        // A closed account has no contract, and so no difference.
        let rate = account.rate.unwrap_or(Rate::ZERO);
        let position = account.position;
        let comparisons = if kind == "loan" {
            let schedule = schedules.get(number).map_or(&[][..], Vec::as_slice);
            let on = account.row.try_get("opened_on")?;
            let suspended_after_days = catalog.tables.risk(on)?.suspended_after_days;
            compare_loan(schedule, rate, position.accrued, (on, suspended_after_days))
                .map_err(|error| internal_error(&error))?
        } else {
            vec![Comparison {
                names: ACCRUAL,
                own_minor: position.accrued + position.adjustment,
                legacy_minor: position.accrued,
            }]
        };

        let mut fields = Fields::new();
        let currency = account.booking.currency;
        for compared in comparisons {
            let difference = compared.own_minor.saturating_sub(compared.legacy_minor);
            let tolerance = tolerance_minor(compared.own_minor, position.balance, rate)
                .map_err(|error| internal_error(&error))?;
            fields.insert(compared.names.0.to_owned(), decimal(difference, currency));
            fields.insert(compared.names.1.to_owned(), decimal(tolerance, currency));
        }

        all.insert(number.clone(), fields);
    }

    Ok(all)
}

/// Compares the accrued and the scheduled interest of an imported loan with the bank's own calculation. The loan is
/// taken over at the start of the day `on`. `accrued_minor` is negative, like the loan's balance.
fn compare_loan(
    schedule: &[Instalment],
    rate: Rate,
    accrued_minor: i64,
    (on, suspended_after_days): (Date, u32),
) -> Result<Vec<Comparison>, RuleError> {
    let state = LoanState::term_loan(on, schedule);
    let yesterday = on.saturating_sub(1.day());
    let mut earned_minor = 0_i64;

    // The interest of a non-accrual loan is not on the balance sheet.
    if state.days_overdue(yesterday) <= suspended_after_days {
        for due in &state.dues {
            earned_minor = earned_minor.saturating_add(due.earned(yesterday)?);
        }
    }

    // An overdue instalment can be partly paid, so only future instalments show the rate.
    let mut minor_days = 0;
    let mut scheduled_minor = 0_i64;
    for instalment in schedule.iter().filter(|instalment| instalment.due > on) {
        minor_days += i128::from(instalment.opening_minor) * i128::from(instalment.days);
        scheduled_minor = scheduled_minor.saturating_add(instalment.interest_minor);
    }

    Ok(vec![
        Comparison {
            names: ACCRUAL,
            own_minor: -earned_minor,
            legacy_minor: accrued_minor,
        },
        Comparison {
            names: SCHEDULE,
            own_minor: Interest::earned(minor_days, rate, YEAR_DAYS)?.rounded()?,
            legacy_minor: scheduled_minor,
        },
    ])
}

async fn schedules(
    tx: &Transaction,
    loans: &[&String],
) -> Result<HashMap<String, Vec<Instalment>>, Failure> {
    let mut schedules = HashMap::<String, Vec<Instalment>>::new();
    for row in tx.query(SCHEDULES, &[&loans]).await? {
        let instalment = Instalment {
            number: row.try_get::<_, i16>("instalment")?.unsigned_abs(),
            from: row.try_get("from_day")?,
            due: row.try_get("due")?,
            days: row.try_get("days")?,
            opening_minor: row.try_get("opening_minor")?,
            principal_minor: row.try_get("principal_minor")?,
            interest_minor: row.try_get("interest_minor")?,
        };
        let schedule = schedules.entry(row.try_get("account")?).or_default();
        schedule.push(instalment);
    }

    Ok(schedules)
}

#[cfg(test)]
mod tests {
    use jiff::civil::date;

    use super::*;

    #[test]
    fn loan_shows_wrong_rate_and_wrong_accrual() {
        // A month of 12,000 yuan at 7.2 % is 72 yuan. On 5 January, 16 of its 31 days have accrued: 37.16 yuan.
        let schedule = [Instalment {
            number: 1,
            from: date(2025, 12, 20),
            due: date(2026, 1, 20),
            days: 30,
            opening_minor: 1_200_000,
            principal_minor: 1_200_000,
            interest_minor: 7_200,
        }];

        for (rate, accrued_minor, on, expected) in [
            ("7.2%", -3_787, date(2026, 1, 5), vec![]),
            ("7.2%", 0, date(2026, 1, 5), vec![ACCRUAL]),
            ("0.072%", -3_716, date(2026, 1, 5), vec![SCHEDULE]),
            ("7.2%", -7_200, date(2026, 2, 1), vec![]),
            // After 90 days in arrears, the interest is no longer income.
            ("7.2%", 0, date(2026, 6, 1), vec![]),
        ] {
            let rate: Rate = rate.parse().unwrap();
            let mut breaks = Vec::new();
            for compared in compare_loan(&schedule, rate, accrued_minor, (on, 90)).unwrap() {
                let tolerance = tolerance_minor(compared.own_minor, -1_200_000, rate).unwrap();
                if (compared.own_minor - compared.legacy_minor).abs() > tolerance {
                    breaks.push(compared.names);
                }
            }

            assert_eq!(breaks, expected, "{rate} {accrued_minor} {on}");
        }
    }
}
