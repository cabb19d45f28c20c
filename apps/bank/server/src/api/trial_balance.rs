//! Trial balance endpoint, for the current moment or the end of a closed day.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::Path;
use dujiang_bank_domain::general_ledger::TrialBalance;
use dujiang_bank_domain::{BankCode, Currency};
use dujiang_sdk::{Failure, Parameters, Rejection, Transaction, TransactionBody};
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::access::Access;
use crate::common::chart::{accounting_rules, centre};
use crate::common::input;
use crate::ledger::turnover::{
    Days, aggregated_turnover, closed_turnover, sum_entries, unaggregated_chunks,
};
use crate::operations::year_end::{self, is_year_end};

const OPEN_DISCREPANCIES: &str = "SELECT open_discrepancies()";

/// The query parameter that selects the day of a unit's trial balance.
#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct TrialBalanceQuery {
    /// The closed business day at whose end the trial balance is taken. If it is omitted, the trial balance shows the
    /// current totals.
    #[param(value_type = Option<String>, format = Date)]
    day: Option<Date>,
    /// Whether to include the closing entries of the year that ends on `day`.
    #[serde(default)]
    year_closed: bool,
}

/// A unit's trial balance.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct TrialBalanceReport {
    /// The business day of the trial balance: the requested day, or the open day if the request named none.
    #[schema(value_type = String, format = Date)]
    pub(super) day: Date,
    /// True if every ledger balances. False indicates corruption and needs immediate investigation.
    pub(super) balanced: bool,
    /// The number of discrepancies from restores and forced promotions that currently await a correction. Until they
    /// are corrected, balances may be wrong.
    #[serde(default)]
    pub(super) open_discrepancies: i64,
    /// One ledger for each member, branch and currency.
    pub(super) ledgers: Vec<BranchLedger>,
}

/// The part of a trial balance that covers one branch in one currency, with the totals of each general ledger account.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct BranchLedger {
    /// The member credit union to which this ledger belongs; `0000` is the settlement centre.
    pub(super) member: String,
    /// The branch to which this ledger belongs; `0000` is the member's head office.
    pub(super) branch: String,
    /// The currency of this ledger's amounts, as an ISO 4217 code.
    pub(super) currency: Currency,
    /// Debits less credits, in minor units; must be 0.
    pub(super) difference_minor: i64,
    /// One line for each general ledger account, ordered by code.
    pub(super) lines: Vec<TrialBalanceLine>,
}

/// The totals of one general ledger account.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct TrialBalanceLine {
    /// General ledger code.
    #[schema(example = "201101")]
    pub(super) code: String,
    /// English account name.
    pub(super) name: String,
    /// Chinese account name.
    pub(super) name_zh: String,
    /// Sum of debits, in minor units.
    pub(super) debits_minor: i64,
    /// The sum of the credits to this general ledger account, in minor units.
    pub(super) credits_minor: i64,
    /// The general ledger account's balance: debits less credits, in minor units.
    pub(super) balance_minor: i64,
}

struct GetTrialBalance {
    /// The closed day at whose end the trial balance is taken; `None` for the current moment.
    day: Option<Date>,
    /// Whether to include the year-end entries that move income and expense into retained earnings. Requires `day` to
    /// be the last day of a year.
    year_closed: bool,
}

impl TransactionBody for GetTrialBalance {
    type Output = TrialBalanceReport;
    async fn run(&self, tx: &Transaction) -> Result<TrialBalanceReport, Failure> {
        let days = Days::read(tx).await?;
        if let Some(day) = self
            .day
            .filter(|day| days.closed.is_none_or(|closed| *day > closed))
        {
            return Err(Failure::rejected(
                BankCode::DayRejected,
                format!("{day} is not closed"),
            ));
        }

        let mut trial = closed_turnover(tx, self.day.or(days.closed)).await?;
        if self.year_closed {
            if !self.day.is_some_and(is_year_end) {
                let detail = "year_closed requires day to be the last day of a year";
                return Err(Failure::rejected(BankCode::DayRejected, detail));
            }
            trial.merge(&year_end::closing(&trial)?);
        }

        if self.day.is_none() {
            let mut now = TrialBalance::default();
            for day in days.unclosed() {
                now.merge(&aggregated_turnover(tx, day).await?);
                for part in unaggregated_chunks(tx).await? {
                    now.merge(&sum_entries(tx, day, part).await?);
                }
            }

            now.clear(accounting_rules()?.chart, centre()?);
            trial.merge(&now);
        }

        let open = tx.query_one(OPEN_DISCREPANCIES, &[]).await?.try_get(0)?;
        report(self.day.unwrap_or(days.open), &trial, open)
    }
}

fn report(
    day: Date,
    trial: &TrialBalance,
    open_discrepancies: i64,
) -> Result<TrialBalanceReport, Failure> {
    let to_i64 = |minor: i128| {
        i64::try_from(minor).map_err(|_| Failure::internal("a turnover is out of range"))
    };
    let chart = accounting_rules()?.chart;
    let mut all: BTreeMap<(String, String, Currency), BranchLedger> = BTreeMap::new();
    for (place, currency, code, turnover) in trial.lines() {
        let member = place.member.to_string();
        let branch = place.branch.to_string();
        let ledger = all
            .entry((member.clone(), branch.clone(), currency))
            .or_insert_with(|| BranchLedger {
                member,
                branch,
                currency,
                difference_minor: 0,
                lines: Vec::new(),
            });

        let balance_minor = to_i64(turnover.balance())?;
        ledger.difference_minor = ledger.difference_minor.saturating_add(balance_minor);

        let account = chart.get(code);
        ledger.lines.push(TrialBalanceLine {
            code: code.to_string(),
            name: account.map_or_default(|account| account.english.clone()),
            name_zh: account.map_or_default(|account| account.name.clone()),
            debits_minor: to_i64(turnover.debits)?,
            credits_minor: to_i64(turnover.credits)?,
            balance_minor,
        });
    }

    Ok(TrialBalanceReport {
        day,
        balanced: trial.imbalances().is_empty(),
        open_discrepancies,
        ledgers: all.into_values().collect(),
    })
}

/// Returns the unit's trial balance, now or at the end of a closed day. Only the centre sees other members'
/// ledgers.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/trial-balance", tag = "business day",
    params(("account" = String, Path, description = "Any account number of the unit"), TrialBalanceQuery),
    responses(
        (status = 200, description = "Totals by member, branch, currency and code", body = TrialBalanceReport),
    ),
)]
pub(super) async fn get_trial_balance(
    access: Access,
    Path(account): Path<String>,
    Parameters(as_of): Parameters<TrialBalanceQuery>,
) -> Result<Json<TrialBalanceReport>, Rejection> {
    input::routed_account(&access, &account)?;
    let TrialBalanceQuery { day, year_closed } = as_of;
    let mut trial = access.read(&GetTrialBalance { day, year_closed }).await?;
    trial.ledgers.retain(|ledger| {
        access
            .member_filter()
            .is_none_or(|member| ledger.member == member)
    });

    Ok(Json(trial))
}
