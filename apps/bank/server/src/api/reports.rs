//! Bank-wide ledger reports in the platform's generic report format.
//!
//! Any instance can serve a report. The instance queries every unit through the gateway with the caller's token, so
//! each unit applies its own access rules. If a unit does not respond, the report's status is `unknown` and there are
//! no totals.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::{Extension, Json};
use dujiang_bank_domain::{AccountNumber, BankCode, Currency, half_width};
use dujiang_sdk::{Code, InstanceContext, Parameters, Problem, Rejection};
use dujiang_types::app_report::{AppReport, ReportColumn, ReportStatus, ReportTable, Text};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::header::AUTHORIZATION;
use http::{HeaderMap, StatusCode};
use jiff::civil::Date;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use utoipa::IntoParams;

use super::business_day::{BusinessDay, Closing};
use super::trial_balance::{BranchLedger, TrialBalanceReport};
use crate::policy::principal::Principal;
use crate::policy::scope::Scope;

/// General ledger code of transfers in flight between units.
const IN_TRANSIT_CODE: &str = "300101";
/// The maximum number of units that a bank-wide report queries at the same time.
const CONCURRENCY: usize = 16;
/// How long a bank-wide report waits for one unit's response before the unit counts as not responding.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The response of each unit to the query for a bank-wide report, by unit name; `None` if the unit did not respond.
pub(super) type UnitResponses<T> = BTreeMap<String, Option<T>>;

/// The query parameter that selects the day of the trial balance that is consolidated over all units.
#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct ReportQuery {
    /// A day that all units have closed. Defaults to the current moment.
    #[param(format = Date)]
    day: Option<String>,
}

/// Reads a date as a person types it, with the year first.
fn parse_day(typed: &str) -> Result<Date, Rejection> {
    const FORMATS: [&str; 4] = ["%Y-%m-%d", "%Y/%m/%d", "%Y.%m.%d", "%Y年%m月%d日"];

    let text: String = typed.trim().chars().map(half_width).collect();
    let mut dates = FORMATS
        .iter()
        .flat_map(|format| Date::strptime(format, &text));
    // `%Y` also takes the 27 of `27/1/3`, which may be the day.
    dates.find(|date| date.year() >= 1000).ok_or_else(|| {
        let detail = "day: write the year, the month and the day, such as 2027-01-03";
        Rejection::new(Code::RequestInvalid, detail)
    })
}

/// Reports every unit's business day and end-of-day progress.
#[utoipa::path(
    get, path = "/v1/reports/business-days", tag = "reports",
    responses((status = 200, description = "One row per unit", body = AppReport)),
)]
pub(super) async fn report_business_days(
    Extension(context): Extension<InstanceContext>,
    headers: HeaderMap,
) -> Result<Json<AppReport>, Rejection> {
    Ok(Json(business_days(
        &query_units(&context, &headers, "business-day").await?,
    )))
}

/// Reports the trial balance consolidated over all units.
#[utoipa::path(
    get, path = "/v1/reports/trial-balance", tag = "reports", params(ReportQuery),
    responses((status = 200, description = "Totals by currency and general ledger code", body = AppReport)),
)]
pub(super) async fn report_trial_balance(
    Extension(context): Extension<InstanceContext>,
    headers: HeaderMap,
    Parameters(query): Parameters<ReportQuery>,
) -> Result<Json<AppReport>, Rejection> {
    let Some(day) = query.day.as_deref().map(parse_day).transpose()? else {
        let units = query_units(&context, &headers, "trial-balance").await?;
        return Ok(Json(trial_balance(&units, None)));
    };

    match query_units(&context, &headers, &format!("trial-balance?day={day}")).await {
        Ok(units) => Ok(Json(trial_balance(&units, Some(day)))),
        Err(problem) if problem.code == BankCode::DayRejected => Ok(Json(unknown(Text::new(
            format!(
                "{day} is not closed yet. Choose an earlier day, or no day for the current totals"
            ),
            format!("{day} 尚未结账。请选择更早的日期；不填日期则显示当前余额"),
        )))),
        Err(problem) => Err(problem.into()),
    }
}

/// Sends `GET /v1/accounts/{account}/{resource}` to every unit with the caller's token, and collects the responses. If
/// a unit rejects the request, for example because access is denied or the day is not closed, the whole call fails.
pub(super) async fn query_units<T: DeserializeOwned>(
    context: &InstanceContext,
    headers: &HeaderMap,
    resource: &str,
) -> Result<UnitResponses<T>, Problem> {
    Principal::new(Arc::clone(&context.claims))?.require(Scope::Ledger)?;
    let queries = context
        .units
        .slots()
        .into_iter()
        .map(|(unit, slot)| async move {
            let response = async {
                // Any account number in the unit's slots routes to it.
                let mesh = context.units.mesh();
                let account = AccountNumber::new(slot, 0)?;
                let url = format!(
                    "{}/v1/accounts/{account}/{resource}",
                    mesh.trim_end_matches('/')
                );
                let request = context
                    .gateway
                    .get(url)
                    .header(AUTHORIZATION, headers.get(AUTHORIZATION)?);

                let response = request.timeout(TIMEOUT).send().await.ok()?;
                match response.status() {
                    StatusCode::OK => response.json().await.ok().map(Ok),
                    status if status.is_client_error() => response
                        .json::<Problem>()
                        .await
                        .ok()
                        .filter(|problem| !problem.is_not_executed())
                        .map(Err),
                    _ => None,
                }
            };
            Ok((unit.to_string(), response.await.transpose()?))
        });

    stream::iter(queries)
        .buffer_unordered(CONCURRENCY)
        .try_collect()
        .await
}

/// Returns a report with the status `unknown` if any unit did not respond or there are no units. Returns `None` if all
/// units responded.
pub(super) fn incomplete<T>(units: &UnitResponses<T>) -> Option<AppReport> {
    let missing = units
        .iter()
        .filter(|(_, response)| response.is_none())
        .map(|(unit, _)| unit.as_str());
    let summary = match missing.collect::<Vec<_>>().join(", ").as_str() {
        _ if units.is_empty() => Text::new("The bank has no units", "银行尚无单元"),
        "" => return None,
        missing => Text::new(
            format!("No response from {missing}"),
            format!("{missing} 无响应"),
        ),
    };

    Some(unknown(summary))
}

/// A report that only says why it has no result.
fn unknown(summary: Text) -> AppReport {
    AppReport {
        status: ReportStatus::Unknown,
        summary,
        notes: Vec::new(),
        tables: Vec::new(),
    }
}

pub(super) fn column(en: &str, zh: &str, numeric: bool) -> ReportColumn {
    ReportColumn {
        title: Text::new(en, zh),
        numeric,
    }
}

fn business_days(units: &UnitResponses<BusinessDay>) -> AppReport {
    let rows = units.iter().map(|(unit, day)| {
        let Some(BusinessDay {
            open,
            closing,
            closed,
            ..
        }) = day
        else {
            return vec![
                unit.as_str().into(),
                Text::new("unknown", "未知"),
                "-".into(),
                "-".into(),
            ];
        };

        let closing = closing.as_ref().map_or_else(|| "-".into(), progress);
        let closed = closed.map_or_else(|| "-".to_owned(), |day| day.to_string());
        vec![
            unit.as_str().into(),
            open.to_string().into(),
            closing,
            closed.into(),
        ]
    });

    let mut tables = vec![ReportTable {
        title: Text::new("Business days", "营业日"),
        columns: vec![
            column("Unit", "单元", false),
            column("Open day", "当前营业日", false),
            column("End of day", "日终处理", false),
            column("Last closed", "最近已结账日", false),
        ],
        rows: rows.collect(),
        footer: Vec::new(),
    }];
    let set_aside = set_aside_table(units);
    let (status, summary) = if set_aside.rows.is_empty() {
        (
            ReportStatus::Ok,
            Text::new("All units responded", "所有单元均已响应"),
        )
    } else {
        tables.push(set_aside);
        let summary = Text::new(
            "End of day has set accounts aside; follow the runbook RecordsSetAside",
            "日终处理已搁置部分账户，请按运维手册 RecordsSetAside 处理",
        );
        (ReportStatus::Failed, summary)
    };

    if let Some(report) = incomplete(units) {
        return AppReport { tables, ..report };
    }

    AppReport {
        status,
        summary,
        notes: Vec::new(),
        tables,
    }
}

fn set_aside_table(units: &UnitResponses<BusinessDay>) -> ReportTable {
    let mut rows = Vec::new();
    for (unit, day) in units {
        for skipped in day.iter().flat_map(|day| &day.set_aside) {
            let cells = [
                unit,
                &skipped.account,
                &skipped.step,
                &skipped.since.to_string(),
                &skipped.error,
            ];
            rows.push(cells.map(|cell| Text::from(cell.as_str())).to_vec());
        }
    }

    ReportTable {
        title: Text::new("Accounts set aside", "已搁置账户"),
        columns: vec![
            column("Unit", "单元", false),
            column("Account", "账号", false),
            column("Step", "步骤", false),
            column("Since", "起始日", false),
            column("Error", "错误", false),
        ],
        rows,
        footer: Vec::new(),
    }
}

fn progress(
    Closing {
        day,
        step,
        ranges,
        ranges_done,
    }: &Closing,
) -> Text {
    let done = if *ranges > 0 {
        format!(" ({ranges_done}/{ranges})")
    } else {
        String::new()
    };
    let zh = match step.as_str() {
        "loans" => "贷款",
        "deposits" => "存款",
        "receivables" => "应收款",
        "dormancy" => "休眠户",
        "trial_balance" => "试算平衡",
        other => other,
    };

    Text::new(
        format!("{day}: {}{done}", step.replace('_', " ")),
        format!("{day}：{zh}{done}"),
    )
}

fn trial_balance(units: &UnitResponses<TrialBalanceReport>, day: Option<Date>) -> AppReport {
    if let Some(report) = incomplete(units) {
        return report;
    }

    let mut accounts: BTreeMap<(Currency, &str), (Text, [i128; 2])> = BTreeMap::new();
    let mut totals: BTreeMap<Currency, [i128; 2]> = BTreeMap::new();
    let mut balanced = true;
    let mut notes = Vec::new();
    for (unit, trial) in units
        .iter()
        .filter_map(|(unit, trial)| Some((unit, trial.as_ref()?)))
    {
        balanced &= trial.balanced;
        for BranchLedger {
            member,
            branch,
            currency,
            difference_minor,
            lines,
        } in &trial.ledgers
        {
            if *difference_minor != 0 {
                balanced = false;
                let difference = amount((*difference_minor).into(), *currency);
                notes.push(Text::new(
                    format!(
                        "{unit}, member {member}, branch {branch}: out of balance by {difference} {currency}"
                    ),
                    format!("{unit}，成员机构 {member}，网点 {branch}：借贷差额 {difference} {currency}"),
                ));
            }
            for line in lines {
                let empty = || (Text::new(line.name.as_str(), line.name_zh.as_str()), [0; 2]);
                let (_, account) = accounts
                    .entry((*currency, &line.code))
                    .or_insert_with(empty);
                for [debits, credits] in [account, totals.entry(*currency).or_default()] {
                    *debits += i128::from(line.debits_minor);
                    *credits += i128::from(line.credits_minor);
                }
            }
        }
    }

    if let Some(day) = day
        && totals.is_empty()
    {
        return unknown(Text::new(
            format!("The bank has no entries on or before {day}"),
            format!("{day} 及之前没有任何分录"),
        ));
    }

    for (currency, [debits, credits]) in &totals {
        balanced &= debits == credits;
        let [received, sent] = accounts
            .get(&(*currency, IN_TRANSIT_CODE))
            .map_or([0; 2], |(_, sums)| *sums);
        let net = format!("{} {currency}", amount(received - sent, *currency));
        notes.push(Text::new(
            format!("In transit between units: {net}"),
            format!("单元间在途资金：{net}"),
        ));
    }

    let open = units
        .values()
        .flatten()
        .map(|trial| trial.open_discrepancies)
        .sum();
    let (status, summary) = verdict(balanced, open);

    AppReport {
        status,
        summary,
        notes,
        tables: vec![trial_balance_table(accounts, totals, day)],
    }
}

fn verdict(balanced: bool, open_discrepancies: i64) -> (ReportStatus, Text) {
    match (balanced, open_discrepancies) {
        (true, 0) => (
            ReportStatus::Ok,
            Text::new("All ledgers balance", "所有账簿借贷平衡"),
        ),
        (true, open) => (
            ReportStatus::Failed,
            Text::new(
                format!("Open discrepancies: {open}; see the report `discrepancies`"),
                format!("有 {open} 笔未处理差错，详见“差错”报表"),
            ),
        ),
        (false, _) => (
            ReportStatus::Failed,
            Text::new(
                "The ledgers do not balance; investigate immediately",
                "账簿借贷不平，请立即核查",
            ),
        ),
    }
}

/// Formats the consolidated trial balance as a report table, with a total for each currency. Each pair of sums is
/// `[debits, credits]` in minor units.
fn trial_balance_table(
    accounts: BTreeMap<(Currency, &str), (Text, [i128; 2])>,
    totals: BTreeMap<Currency, [i128; 2]>,
    day: Option<Date>,
) -> ReportTable {
    let row = |code: &str, name: Text, currency: Currency, [debits, credits]: [i128; 2]| {
        let [debits, credits, balance] =
            [debits, credits, debits - credits].map(|minor| amount(minor, currency).into());
        vec![
            code.into(),
            name,
            debits,
            credits,
            balance,
            currency.code().into(),
        ]
    };

    let day = day.map_or_default(|day| format!(" ({day})"));
    ReportTable {
        title: Text::new(format!("Trial balance{day}"), format!("试算平衡表{day}")),
        columns: vec![
            column("Code", "科目代码", false),
            column("Account", "科目名称", false),
            column("Debits", "借方", true),
            column("Credits", "贷方", true),
            column("Balance", "余额", true),
            column("Currency", "币种", false),
        ],
        rows: accounts
            .into_iter()
            .map(|((currency, code), (name, sums))| row(code, name, currency, sums))
            .collect(),
        footer: totals
            .into_iter()
            .map(|(currency, sums)| row("", Text::new("Total", "合计"), currency, sums))
            .collect(),
    }
}

/// Formats minor units with thousands separators and the currency's decimals.
pub(super) fn amount(minor: i128, currency: Currency) -> String {
    let decimals = usize::from(currency.decimals());
    let digits = format!("{:0>width$}", minor.unsigned_abs(), width = decimals + 1);
    let (whole, fraction) = digits.split_at(digits.len() - decimals);
    let mut text = if minor < 0 { "-" } else { "" }.to_owned();
    for (index, digit) in whole.char_indices() {
        if index > 0 && (whole.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }

    if decimals > 0 {
        text + "." + fraction
    } else {
        text
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn reads_a_day_as_people_type_it() {
        for typed in [
            "2027-01-03",
            "2027/1/3",
            "2027.1.3",
            "2027年1月3日",
            " ２０２７／１／３",
        ] {
            assert_eq!(
                parse_day(typed).ok(),
                Some(jiff::civil::date(2027, 1, 3)),
                "{typed}"
            );
        }
        for typed in ["27/1/3", "3/1/2027", "2027-02-30", "today"] {
            assert!(parse_day(typed).is_err(), "{typed}");
        }
    }

    fn line(code: &str, debits: i64, credits: i64) -> Value {
        json!({"code": code, "name": "name", "name_zh": "", "debits_minor": debits, "credits_minor": credits,
            "balance_minor": debits - credits})
    }

    fn trial(difference: i64, lines: &[Value]) -> Value {
        json!({"day": "2026-12-18", "balanced": difference == 0, "ledgers": [
            {"member": "1001", "branch": "0001", "currency": "CNY", "difference_minor": difference, "lines": lines}]})
    }

    fn consolidate(units: Value) -> AppReport {
        trial_balance(&serde_json::from_value(units).unwrap(), None)
    }

    fn cells(rows: &[Vec<Text>]) -> Vec<String> {
        rows.iter()
            .map(|row| row.iter().map(Text::en).collect::<Vec<_>>().join("|"))
            .collect()
    }

    #[test]
    fn sums_all_units() {
        let sent = trial(
            0,
            &[
                line("201101", 123_456_789, 0),
                line(IN_TRANSIT_CODE, 0, 123_456_789),
            ],
        );
        let received = trial(
            0,
            &[
                line("201101", 0, 100_000_000),
                line(IN_TRANSIT_CODE, 100_000_000, 0),
            ],
        );

        let report = consolidate(json!({"unit-1": sent, "unit-2": received}));
        assert_eq!(report.status, ReportStatus::Ok);

        let rows = [
            "201101|name|1,234,567.89|1,000,000.00|234,567.89|CNY",
            "300101|name|1,000,000.00|1,234,567.89|-234,567.89|CNY",
        ];
        assert_eq!(cells(&report.tables[0].rows), rows);
        assert_eq!(
            cells(&report.tables[0].footer),
            ["|Total|2,234,567.89|2,234,567.89|0.00|CNY"]
        );
        assert_eq!(
            cells(&[report.notes]),
            ["In transit between units: -234,567.89 CNY"]
        );
    }

    #[test]
    fn locates_imbalance() {
        let report = consolidate(json!({"unit-1": trial(-5, &[line("201101", 0, 5)])}));
        assert_eq!(report.status, ReportStatus::Failed);
        assert_eq!(
            report.notes[0].en(),
            "unit-1, member 1001, branch 0001: out of balance by -0.05 CNY"
        );
    }

    #[test]
    fn omits_totals_without_all_units() {
        for units in [json!({"unit-1": trial(0, &[]), "unit-2": null}), json!({})] {
            let report = consolidate(units);
            assert_eq!(
                (report.status, report.tables.len()),
                (ReportStatus::Unknown, 0)
            );
        }
    }

    #[test]
    fn lists_business_days() {
        let closing =
            json!({"day": "2026-12-17", "step": "trial_balance", "ranges": 0, "ranges_done": 0});
        let units = json!({"a": {"open": "2026-12-18"}, "c": null,
            "b": {"open": "2026-12-18", "closing": closing, "closed": "2026-12-16"}});
        let report = business_days(&serde_json::from_value(units).unwrap());
        assert_eq!(report.status, ReportStatus::Unknown);

        let rows = [
            "a|2026-12-18|-|-",
            "b|2026-12-18|2026-12-17: trial balance|2026-12-16",
            "c|unknown|-|-",
        ];
        assert_eq!(cells(&report.tables[0].rows), rows);
    }

    #[test]
    fn formats_currency_decimals() {
        assert_eq!(amount(-5, Currency::CNY), "-0.05");
        assert_eq!(amount(1_000, "JPY".parse().unwrap()), "1,000");
        assert_eq!(amount(999_999, "KWD".parse().unwrap()), "999.999");
    }
}
