//! Imported term loans. A loan keeps its rate, its instalments and its arrears, and takes all other terms from the
//! product.

use dujiang_bank_domain::end_of_day::loans::{LoanAgreement, LoanState, PostedTotals, Takeover};
use dujiang_bank_domain::rules::Interest;
use dujiang_bank_domain::rules::loan::floating::FloatingRate;
use dujiang_bank_domain::rules::loan::schedule::{Instalment, LoanTerms, PERIODS_MAX, PeriodCount};
use dujiang_bank_domain::rules::product::TermLoan;
use dujiang_bank_domain::{AccountNumber, Currency};
use dujiang_sdk::{Failure, Transaction};
use dujiang_types::import::Fields;
use jiff::civil::Date;
use serde_json::json;
use tokio_postgres::Row;

use super::error::RecordError;
use super::instalments::Unpaid;
use super::record::{Parsed, Record, decimal, fields, percent};
use crate::catalog::products::Catalog;
use crate::common::rows::enum_to_text;
use crate::subledgers::loans::{insert_instalments, write_states};

/// The names of the fields that an imported loan's record may have, in addition to the fields that all account records
/// share.
pub(super) const FIELDS: &[&str] = &[
    "linked_account",
    "rate",
    "period_start",
    "instalments",
    "method",
    "repriced_on",
    "penalty",
    "accrued_penalty",
    "allowance",
];

const UPSERT: &str = "
    WITH agreement AS (
        INSERT INTO loan_agreements (account, principal_minor, agreement, drawn_on, repaid_from)
        SELECT * FROM unnest($1::text[], $2::bigint[], $3::jsonb[], $4::date[], $5::text[])
        ON CONFLICT (account) DO UPDATE SET principal_minor = excluded.principal_minor, agreement = excluded.agreement,
            drawn_on = excluded.drawn_on, repaid_from = excluded.repaid_from
    )
    INSERT INTO loan_state (account, until, penalty_minor, penalty_atoms, penalty_paid_minor, booked_interest_minor,
        booked_penalty_minor, booked_provision_minor, class)
    SELECT unnest($1::text[]), $6::date, 0, 0, 0, 0, 0, 0, 'normal' ON CONFLICT DO NOTHING";

/// A term loan from a legacy system, with its agreement and its state as of the start of the open business day.
pub(super) struct ImportedLoan {
    principal_minor: i64,
    /// The first day of the period of the loan's oldest unpaid instalment.
    start: Date,
    agreement: LoanAgreement,
    /// The loan's servicing state. The state has no instalments until [`Self::set_schedule`] is called.
    state: LoanState,
}

impl ImportedLoan {
    pub(super) fn parse(
        record: Record<'_>,
        product: &TermLoan,
        principal_minor: i64,
        today: Date,
    ) -> Parsed<Self> {
        let penalty_minor = -record.minor("penalty")?;
        let booked = PostedTotals {
            interest_minor: -record.minor("accrued_interest")?,
            penalty_minor: -record.minor("accrued_penalty")?,
            provision_minor: record.minor("allowance")?,
        };
        if !(0..=penalty_minor).contains(&booked.penalty_minor) || booked.provision_minor < 0 {
            return Err(RecordError::InvalidArrears);
        }

        let periods: u16 = record.parse("instalments", "a number")?;
        if periods > PERIODS_MAX {
            return Err(RecordError::TooManyInstalments);
        }

        let floating = match product.repricing {
            Some(repricing) => Some(FloatingRate {
                rate: product.rate.clone(),
                repricing,
                drawn: record.past_date("repriced_on", today)?,
            }),
            None => None,
        };
        let agreement = LoanAgreement {
            terms: LoanTerms {
                method: record.variant("method", "equal_instalments, equal_principal or bullet")?,
                rate: record.rate()?,
                count: product.count,
                every_months: product.every_months,
                periods,
            },
            floating,
            business_days: product.business_days,
            penalty: product.penalty,
            order: product.order.clone(),
            credit: None,
            takeover: Some(Takeover {
                on: today,
                penalty_minor,
                allowance_minor: booked.provision_minor,
            }),
        };

        Ok(Self {
            principal_minor,
            start: record.past_date("period_start", today)?,
            agreement,
            state: LoanState {
                penalty: Interest::from_minor(penalty_minor),
                booked,
                ..LoanState::term_loan(today, &[])
            },
        })
    }

    /// Builds the loan's repayment schedule from the loaded instalments that are due after the loan's `start`. Fails
    /// unless the number of instalments equals the number in the loan's record, and their principal equals the loan's
    /// balance.
    pub(super) fn set_schedule(&mut self, loaded: &[Unpaid], catalog: &Catalog) -> Parsed<()> {
        let terms = self.agreement.terms;
        let unpaid = &loaded[loaded.partition_point(|row| row.due <= self.start)..];
        let repaid: i128 = unpaid
            .iter()
            .map(|row| i128::from(row.principal_minor))
            .sum();
        if unpaid.len() != usize::from(terms.periods) || repaid != i128::from(self.principal_minor)
        {
            return Err(RecordError::IncompleteSchedule);
        }

        let mut schedule = Vec::with_capacity(unpaid.len());
        let mut from = self.start;
        let mut opening_minor = self.principal_minor;
        for (number, row) in (1..=terms.periods).zip(unpaid) {
            schedule.push(Instalment {
                number,
                from,
                due: row.due,
                days: interest_days(terms.count, from, row.due),
                opening_minor,
                principal_minor: row.principal_minor,
                interest_minor: row.interest_minor,
            });
            from = row.due;
            opening_minor -= row.principal_minor;
        }

        // A repricing recomputes the interest of its period, for which every rate must be known.
        let today = self.state.until;
        if let Some(floating) = &self.agreement.floating {
            let next = floating.next(floating.drawn).map_err(RecordError::rule)?;
            if next < today
                || schedule
                    .iter()
                    .any(|row| row.from < floating.drawn && row.due > next)
            {
                return Err(RecordError::UnknownRateHistory);
            }
        }

        let holidays = catalog.tables.holidays(today).map_err(RecordError::rule)?;
        let risk = catalog.tables.risk(today).map_err(RecordError::rule)?;
        self.state.dues = LoanState::term_loan(today, &schedule).dues;
        self.state.class = risk.classes.class(self.state.days_overdue(today));
        self.state
            .adjust_due_dates(&self.agreement, holidays)
            .map_err(RecordError::rule)
    }
}

/// The number of interest days in the instalment period from `from` to `due`. A prepayment or a repricing uses this
/// number to compute the period's interest.
fn interest_days(count: PeriodCount, from: Date, due: Date) -> i32 {
    if let PeriodCount::Days(count) = count {
        return count.days(from, due);
    }

    // A short month moves a due date to its end, which leaves the period whole.
    let lower = if from.day() < due.day() { from } else { due };
    let odd_days = if lower == lower.last_of_month() {
        0
    } else {
        due.day() - from.day()
    };
    let months = i32::from(due.year() - from.year()) * 12 + i32::from(due.month() - from.month());
    (months * 30 + i32::from(odd_days)).max(1)
}

/// Stores imported loans with their agreements, states and repayment schedules. Each loan is given with its account and
/// its repayment account, and must not have a stored schedule yet.
pub(super) async fn write(
    tx: &Transaction,
    today: Date,
    loans: &[(AccountNumber, AccountNumber, &ImportedLoan)],
) -> Result<(), Failure> {
    let accounts: Vec<_> = loans
        .iter()
        .map(|(account, ..)| account.to_string())
        .collect();
    let sources: Vec<_> = loans
        .iter()
        .map(|(_, source, _)| source.to_string())
        .collect();
    let principals: Vec<_> = loans
        .iter()
        .map(|(.., loan)| loan.principal_minor)
        .collect();
    let agreements: Vec<_> = loans
        .iter()
        .map(|(.., loan)| json!(loan.agreement))
        .collect();
    let starts: Vec<_> = loans.iter().map(|(.., loan)| loan.start).collect();
    tx.query(
        UPSERT,
        &[
            &accounts,
            &principals,
            &agreements,
            &starts,
            &sources,
            &today,
        ],
    )
    .await?;

    let mut states = Vec::with_capacity(loans.len());
    let mut dues = Vec::new();
    for (account, _, loan) in loans {
        states.push((*account, loan.state.clone()));
        dues.extend(loan.state.dues.iter().map(|due| (*account, due)));
    }

    write_states(tx, today, &states).await?;
    insert_instalments(tx, &dues).await
}

/// Converts a stored loan's terms, remaining instalments and unpaid penalty interest back into the fields of an import
/// record, for comparison with the legacy extract. The general ledger balances are not included.
pub(super) fn describe(
    agreement: &LoanAgreement,
    row: &Row,
    currency: Currency,
) -> Result<Fields, Failure> {
    let start: Option<Date> = row.try_get("period_start")?;
    let repriced_on = agreement.floating.as_ref().map(|floating| floating.drawn);
    let text = |day: Option<Date>| day.map_or_default(|day| day.to_string());

    Ok(fields([
        ("rate", percent(agreement.terms.rate)),
        ("method", enum_to_text(&agreement.terms.method)?),
        ("period_start", text(start)),
        ("repriced_on", text(repriced_on)),
        (
            "instalments",
            row.try_get::<_, i64>("instalments")?.to_string(),
        ),
        (
            "penalty",
            decimal(row.try_get("owed_penalty_minor")?, currency),
        ),
    ]))
}

#[cfg(test)]
mod tests {
    use jiff::civil::date;

    use super::*;

    #[test]
    fn month_ends_leave_periods_whole() {
        for (from, due, days) in [
            (date(2026, 1, 31), date(2026, 2, 28), 30),
            (date(2026, 2, 28), date(2026, 3, 31), 30),
            (date(2025, 12, 20), date(2026, 3, 20), 90),
            (date(2026, 1, 5), date(2026, 2, 20), 45),
        ] {
            assert_eq!(interest_days(PeriodCount::WholeMonths, from, due), days);
        }
    }
}
