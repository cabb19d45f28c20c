//! The list of loans in arrears and of written-off debt, by unit and as a bank-wide report.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use axum::extract::Path;
use axum::{Extension, Json};
use dujiang_bank_domain::{AccountNumber, Currency};
use dujiang_sdk::{Failure, InstanceContext, Parameters, Rejection, Transaction, TransactionBody};
use dujiang_types::app_report::{AppReport, ReportStatus, ReportTable, Text};
use http::HeaderMap;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::access::Access;
use super::loans::DebtView;
use super::reports::{UnitResponses, amount, column, incomplete, query_units};
use crate::common::input;
use crate::common::rows::{account_numbers, enum_to_text};
use crate::subledgers::loans;

/// The maximum number of loans in one page of the list of arrears. The whole repayment schedule of each loan must be
/// read.
const PAGE: u16 = 500;
/// Selects a page of the loans that are in arrears or have written-off debt, for the member `$2` or, if `$2` is null,
/// for all members. Accrued penalty interest is rounded up from half a minor unit.
const CANDIDATES: &str = "
    SELECT account FROM loan_state JOIN accounts USING (account)
    WHERE account > $1 AND ($2::text IS NULL OR member = $2) AND account NOT IN (SELECT account FROM skipped_accounts)
        AND (is_recoverable OR state <> 'closed' AND (
            penalty_minor + (penalty_atoms >= 131400000000000)::integer > penalty_paid_minor + penalty_waived_minor OR EXISTS (
                SELECT FROM repayment_schedule WHERE account = loan_state.account AND coalesce(payable, due) < until
                    AND (principal_paid_minor < principal_minor OR interest_paid_minor < interest_minor))))
    ORDER BY account LIMIT $3";
const SET_ASIDE: &str = "
    SELECT count(DISTINCT account) AS loans FROM skipped_accounts JOIN loan_state USING (account) JOIN accounts USING (account)
    WHERE $1::text IS NULL OR member = $1";

/// The query parameter that selects a page in the list of loans in arrears.
#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct ArrearsQuery {
    /// The value of `next` in the previous page.
    after: Option<u64>,
}

/// A page of a unit's loans in arrears, in the order of their account numbers.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct ArrearsPage {
    /// The loans on this page that have an overdue amount or written-off debt, ordered by account number.
    loans: Vec<LoanInArrears>,
    /// The parameter `after` for the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    next: Option<String>,
    /// The number of loans that are not listed, because end-of-day processing failed on them and now skips them, so
    /// that their arrears are unknown.
    set_aside: i64,
}

/// A loan with an overdue amount, or with written-off debt.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct LoanInArrears {
    /// Account number of the loan.
    loan: String,
    /// The member that granted the loan.
    member: String,
    /// The loan's risk class, from normal to loss, as determined by its days overdue.
    class: String,
    /// Days past due of the oldest unpaid instalment.
    days_overdue: u32,
    /// The principal, interest and penalty interest that the borrower must pay now.
    due: DebtView,
    /// Day of the write-off, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = Date)]
    written_off_on: Option<Date>,
}

struct ListArrears<'a> {
    after: String,
    /// The member whose loans are listed; `None` for all members.
    member: Option<&'a str>,
}

impl TransactionBody for ListArrears<'_> {
    type Output = ArrearsPage;
    async fn run(&self, tx: &Transaction) -> Result<ArrearsPage, Failure> {
        let found = tx
            .query(CANDIDATES, &[&self.after, &self.member, &i64::from(PAGE)])
            .await?;
        let numbers = account_numbers(&found)?;

        let mut listed = Vec::with_capacity(numbers.len());
        for loan in loans::read(tx, &numbers).await? {
            let state = &loan.row.state;
            listed.push(LoanInArrears {
                loan: loan.row.account_ref.account.to_string(),
                class: enum_to_text(&state.class)?,
                days_overdue: state.days_overdue(state.until),
                due: DebtView::due(&loan.row)?,
                written_off_on: state.write_off.map(|write_off| write_off.on),
                member: loan.agreement.member,
            });
        }

        Ok(ArrearsPage {
            loans: listed,
            next: numbers
                .get(usize::from(PAGE) - 1)
                .map(AccountNumber::to_string),
            set_aside: tx
                .query_one(SET_ASIDE, &[&self.member])
                .await?
                .try_get("loans")?,
        })
    }
}

/// Lists up to 500 of the unit's loans that are in arrears or have written-off debt. Staff see only their own member's loans.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/arrears", tag = "loans",
    params(("account" = String, Path, description = "Any account number of the unit"), ArrearsQuery),
    responses((status = 200, description = "A page of loans", body = ArrearsPage)),
)]
pub(super) async fn list_arrears(
    access: Access,
    Path(account): Path<String>,
    Parameters(query): Parameters<ArrearsQuery>,
) -> Result<Json<ArrearsPage>, Rejection> {
    input::routed_account(&access, &account)?;
    let list = ListArrears {
        // Account numbers have 18 digits, and are compared as text.
        after: format!("{:018}", query.after.unwrap_or(0)),
        member: access.member_filter(),
    };

    Ok(Json(access.read(&list).await?))
}

/// Reports the loans in arrears and the written-off debt of all units.
#[utoipa::path(
    get, path = "/v1/reports/arrears", tag = "reports",
    responses((status = 200, description = "One row per loan, longest overdue first", body = AppReport)),
)]
pub(super) async fn report_arrears(
    Extension(context): Extension<InstanceContext>,
    headers: HeaderMap,
) -> Result<Json<AppReport>, Rejection> {
    Ok(Json(arrears(
        &query_units(&context, &headers, "arrears").await?,
    )))
}

fn arrears(units: &UnitResponses<ArrearsPage>) -> AppReport {
    if let Some(report) = incomplete(units) {
        return report;
    }

    let mut listed = Vec::new();
    let mut notes = Vec::new();
    for (unit, page) in units {
        let Some(ArrearsPage {
            loans,
            next,
            set_aside,
        }) = page
        else {
            continue;
        };

        listed.extend(loans);
        if let Some(next) = next {
            let path = format!("/v1/accounts/{next}/arrears?after={next}");
            notes.push(Text::new(
                format!("{unit} has more loans; continue with {path}"),
                format!("{unit} 还有更多贷款，请继续查询 {path}"),
            ));
        }
        if *set_aside > 0 {
            notes.push(Text::new(
                format!("{unit}: loans that end of day has set aside are not listed: {set_aside}"),
                format!("{unit}：{set_aside} 笔贷款被日终处理搁置，未列入本表"),
            ));
        }
    }

    listed.sort_by_key(|loan| Reverse(loan.days_overdue));
    let (written_off, overdue): (Vec<_>, Vec<_>) = listed
        .into_iter()
        .partition(|loan| loan.written_off_on.is_some());
    let is_complete = notes.is_empty();
    let (status, summary) = if is_complete {
        let en = format!(
            "Loans in arrears: {}; written off and not recovered: {}",
            overdue.len(),
            written_off.len()
        );
        let zh = format!(
            "逾期贷款 {} 笔，已核销未收回 {} 笔",
            overdue.len(),
            written_off.len()
        );
        (ReportStatus::Ok, Text::new(en, zh))
    } else {
        (
            ReportStatus::Unknown,
            Text::new(
                "The list is incomplete, and has no totals",
                "清单不完整，不提供合计",
            ),
        )
    };

    AppReport {
        status,
        summary,
        notes,
        tables: vec![
            table(
                Text::new("Loans in arrears", "逾期贷款"),
                &overdue,
                is_complete,
            ),
            table(
                Text::new("Written-off debt (off balance sheet)", "已核销债权（表外）"),
                &written_off,
                is_complete,
            ),
        ],
    }
}

fn table(title: Text, loans: &[&LoanInArrears], has_totals: bool) -> ReportTable {
    let row = |labels: [Text; 3], minors: [i128; 4], currency: Currency| -> Vec<Text> {
        let amounts = minors.map(|minor| Text::from(amount(minor, currency)));
        labels
            .into_iter()
            .chain(amounts)
            .chain([currency.code().into()])
            .collect()
    };

    let mut rows = Vec::with_capacity(loans.len());
    let mut totals: BTreeMap<Currency, [i128; 4]> = BTreeMap::new();
    for LoanInArrears {
        loan,
        member,
        days_overdue,
        due,
        ..
    } in loans
    {
        let minors = [
            due.principal_minor,
            due.interest_minor,
            due.penalty_minor,
            due.total.minor,
        ]
        .map(i128::from);
        let labels = [
            loan.as_str().into(),
            member.as_str().into(),
            days_overdue.to_string().into(),
        ];
        rows.push(row(labels, minors, due.total.currency));

        if has_totals {
            for (sum, minor) in totals
                .entry(due.total.currency)
                .or_default()
                .iter_mut()
                .zip(minors)
            {
                *sum += minor;
            }
        }
    }

    let total_row = |(currency, sums)| {
        row(
            [Text::new("Total", "合计"), "".into(), "".into()],
            sums,
            currency,
        )
    };
    ReportTable {
        title,
        columns: vec![
            column("Loan", "贷款账号", false),
            column("Member", "成员机构", false),
            column("Days overdue", "逾期天数", true),
            column("Principal", "本金", true),
            column("Interest", "利息", true),
            column("Penalty", "罚息", true),
            column("Amount due", "应还金额", true),
            column("Currency", "币种", false),
        ],
        rows,
        footer: totals.into_iter().map(total_row).collect(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn page(days_overdue: u32, next: Option<&str>) -> Value {
        let due = json!({"principal_minor": 1_000, "interest_minor": 20, "penalty_minor": 3, "total": {"minor": 1_023, "currency": "CNY"}});
        let loan = json!({"loan": "1", "member": "0001", "class": "normal", "days_overdue": days_overdue, "due": due});
        json!({"loans": [loan], "next": next, "set_aside": 0})
    }

    #[test]
    fn totals_only_a_complete_list() {
        let report = |units| arrears(&serde_json::from_value(units).unwrap());
        let complete = report(json!({"a": page(5, None), "b": page(40, None)}));
        let overdue = &complete.tables[0];
        assert_eq!(complete.status, ReportStatus::Ok);
        assert_eq!(
            (overdue.rows[0][2].en(), overdue.footer[0][6].en()),
            ("40", "20.46")
        );

        let partial = report(json!({"a": page(5, Some("1")), "b": page(40, None)}));
        assert_eq!(
            (partial.status, partial.tables[0].footer.len()),
            (ReportStatus::Unknown, 0)
        );
    }
}
