//! The trial balance as the API shows it: at any time, and as it was at the end of a day.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::Path;
use dujiang_bank_general_ledger::{Entry, Side, TrialBalance};
use dujiang_sdk::{Code, Failure, Parameters, Problem, Rejection, Transaction, Work};
use dujiang_types::{Currency, Money};
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use utoipa::{IntoParams, ToSchema};

use super::tallies::{Days, tallied};
use super::{centre, numbers, of_entries, parse, parts, year};
use crate::access::Access;
use crate::accounts::currency_of;
use crate::end_of_day::{books, failed};
use crate::input;

/// Days that are closed, up to one.
const CLOSED: &str = "
    SELECT gl, currency, sum(debits_minor)::bigint AS debits, sum(credits_minor)::bigint AS credits
    FROM turnovers WHERE day <= $1::date GROUP BY gl, currency";

/// As of when.
#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct AsOf {
    /// A day that is closed; this moment if not said.
    #[param(value_type = Option<String>, format = Date)]
    day: Option<Date>,
    /// True: with income and expense of the year that ends with `day` closed into retained profit.
    #[serde(default)]
    year_closed: bool,
}

/// What all entries of a unit come to.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Trial {
    /// The day it is of: the one that is open, unless another one was asked for.
    #[schema(value_type = String, format = Date)]
    day: Date,
    /// True if all books balance. If not, stop and look: money was made or lost.
    balanced: bool,
    /// By member, branch and currency.
    books: Vec<Books>,
}

/// The books of a branch in a currency.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Books {
    /// Whose. `0000` is the centre over which members clear.
    member: String,
    /// Which branch. `0000` is where the member clears.
    branch: String,
    /// ISO 4217 code.
    currency: Currency,
    /// Debits less credits, in minor units: 0.
    off_minor: i64,
    /// By code.
    lines: Vec<Line>,
}

/// An account of the chart.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Line {
    /// Its code.
    #[schema(example = "201101")]
    code: String,
    /// What it is.
    name: String,
    /// The same in Chinese.
    chinese: String,
    /// Sum of debits, in minor units.
    debits_minor: i64,
    /// Sum of credits.
    credits_minor: i64,
    /// Debits less credits.
    balance_minor: i64,
}

struct Draw {
    /// The end of a closed day, or now.
    day: Option<Date>,
    /// True: after the year that ends with the day was closed.
    year_closed: bool,
}

impl Work for Draw {
    type Output = Trial;
    async fn run(&self, tx: &Transaction) -> Result<Trial, Failure> {
        let days = Days::read(tx).await?;
        if let Some(day) = self.day.filter(|day| days.closed.is_none_or(|closed| *day > closed)) {
            return Err(Failure::refused(Code::DayRefused, format!("{day} is not closed")));
        }
        let mut trial = of_closed(tx, self.day.or(days.closed)).await?;
        if self.year_closed {
            if !self.day.is_some_and(year::ends_with) {
                let detail = "a year is closed with its last day: name that one";
                return Err(Failure::refused(Code::DayRefused, detail));
            }
            trial.merge(&year::closing(&trial)?);
        }
        if self.day.is_none() {
            let mut now = TrialBalance::default();
            for day in days.taking_entries() {
                now.merge(&tallied(tx, day).await?);
                for part in parts(numbers(tx, day).await?) {
                    now.merge(&of_entries(tx, day, part).await?);
                }
            }
            now.clear(books()?.chart, centre()?);
            trial.merge(&now);
        }
        told(self.day.unwrap_or(days.open), &trial)
    }
}

/// What closed days come to. What was open between places was kept with them.
pub(super) async fn of_closed(tx: &Transaction, through: Option<Date>) -> Result<TrialBalance, Failure> {
    match through {
        Some(day) => turnovers(&tx.query(CLOSED, &[&day]).await?),
        None => Ok(TrialBalance::default()),
    }
}

/// What was kept of entries, as a trial balance again.
pub(super) fn turnovers(rows: &[Row]) -> Result<TrialBalance, Failure> {
    let mut entries = Vec::new();
    for row in rows {
        let ((place, code), currency) = (parse(row.try_get("gl")?)?, currency_of(row)?);
        for (side, column) in [(Side::Debit, "debits"), (Side::Credit, "credits")] {
            let minor: i64 = row.try_get(column)?;
            if minor != 0 {
                entries.push(Entry { place: place.clone(), code, side, amount: Money::new(minor, currency) });
            }
        }
    }
    TrialBalance::of(books()?.chart, &entries).map_err(|error| failed(&error))
}

fn told(day: Date, trial: &TrialBalance) -> Result<Trial, Failure> {
    let small =
        |minor: i128| i64::try_from(minor).map_err(|_| Failure::internal("a turnover is out of range"));
    let chart = books()?.chart;
    let mut all: BTreeMap<(String, String, Currency), Books> = BTreeMap::new();
    for (place, currency, code, turnover) in trial.lines() {
        let (member, branch) = (place.member.to_string(), place.branch.to_string());
        let books = all.entry((member.clone(), branch.clone(), currency)).or_insert_with(|| Books {
            member,
            branch,
            currency,
            off_minor: 0,
            lines: Vec::new(),
        });
        let balance_minor = small(turnover.balance())?;
        books.off_minor = books.off_minor.saturating_add(balance_minor);
        let account = chart.get(code);
        books.lines.push(Line {
            code: code.to_string(),
            name: account.map(|account| account.english.clone()).unwrap_or_default(),
            chinese: account.map(|account| account.name.clone()).unwrap_or_default(),
            debits_minor: small(turnover.debits)?,
            credits_minor: small(turnover.credits)?,
            balance_minor,
        });
    }
    Ok(Trial { day, balanced: trial.imbalances().is_empty(), books: all.into_values().collect() })
}

/// The trial balance of the account's unit, at this moment or as it was at the end of a day. Only the centre sees other
/// members' books.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/trial-balance", tag = "business day",
    params(("account" = String, Path, description = "Any account number of the unit"), AsOf),
    responses(
        (status = 200, description = "What all entries come to, by member, branch, currency and code", body = Trial),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn get_trial_balance(
    access: Access,
    Path(account): Path<String>,
    Parameters(as_of): Parameters<AsOf>,
) -> Result<Json<Trial>, Rejection> {
    input::own_account(&access, &account)?;
    let AsOf { day, year_closed } = as_of;
    let mut trial = access.read(&Draw { day, year_closed }).await?;
    trial.books.retain(|books| access.member_filter().is_none_or(|member| books.member == member));
    Ok(Json(trial))
}
