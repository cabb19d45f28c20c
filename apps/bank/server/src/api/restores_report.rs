//! The bank-wide report of all open discrepancies, together with the restores and the records that the restores
//! discarded.

use std::collections::BTreeSet;

use axum::{Extension, Json};
use dujiang_sdk::{InstanceContext, Rejection};
use dujiang_types::app_report::{AppReport, ReportStatus, ReportTable, Text};
use http::HeaderMap;

use super::reports::{UnitResponses, amount, column, incomplete, query_units};
use super::restores::{LISTED_MAX, RestoreItem, UnitRestores};

/// The remedy for each kind of discrepancy, in English and in Chinese.
const NEXT_STEPS: &[(&str, &str, &str)] = &[
    (
        "gap",
        "gap: have the channels repeat their requests, run `dujiang-bank-tools discrepancies check --records FILE`, and dismiss the gap",
        "数据缺口：请各渠道重发请求，运行 `dujiang-bank-tools discrepancies check --records FILE`，再解除缺口",
    ),
    (
        "mismatch",
        "mismatch: correct what `dujiang verify` or this report names, and then close the mismatch like a gap",
        "历史账务不符：更正 `dujiang verify` 或本报表指出的问题，再按数据缺口的步骤解除",
    ),
    (
        "cash",
        "cash: book the amount if the till's journal confirms it, and otherwise dismiss the discrepancy",
        "现金：柜面流水确认后补记，否则撤销该差错",
    ),
    (
        "unreconciled",
        "unreconciled: book the amount once the account can take it, or book it to another account",
        "未入账：账户可以入账后补记，或记入其他账户",
    ),
    (
        "lost",
        "lost: run `dujiang-bank-tools discrepancies book`, and then check again",
        "已确认但丢失：运行 `dujiang-bank-tools discrepancies book`，再重新检查",
    ),
    (
        "unconfirmed",
        "unconfirmed: have the channel repeat the request if its client saw a success, and otherwise dismiss the discrepancy. \
         If a later request has used the key, have the request repeated once under a new key, and then dismiss the discrepancy",
        "丢失且结果未知：如果客户已得到成功应答，请渠道重发请求，否则撤销该差错。如果幂等键已被后来的请求使用，请用新的幂等键重发一次，然后撤销该差错",
    ),
    (
        "unexplained",
        "unexplained: review the tables that `dujiang unit losses` names, and dismiss the discrepancy",
        "无记录的事务：核查 `dujiang unit losses` 列出的表，再撤销该差错",
    ),
    (
        "incomplete",
        "incomplete: check again when the hosts are back; dismiss the discrepancy only if they are destroyed",
        "丢失报告不完整：主机恢复后重新检查；仅在主机已损毁时撤销该差错",
    ),
    (
        "unbooked",
        "unbooked: have the channel repeat the request, and check the exports again",
        "账本缺记：请渠道重发请求，再重新核验导出文件",
    ),
    (
        "unexported",
        "unexported: get a complete export from the source, and check the exports again",
        "导出文件缺记：向来源系统索取完整的导出文件，再重新核验",
    ),
    (
        "violation",
        "violation: correct the ledger, and check the exports again",
        "账本异常：更正账本，再重新核验导出文件",
    ),
];

/// Lists the discrepancies that await a correction, and what restores have discarded.
#[utoipa::path(
    get, path = "/v1/reports/restores", tag = "reports",
    responses((status = 200, description = "Open discrepancies, restores and discarded records", body = AppReport)),
)]
pub(super) async fn report_restores(
    Extension(context): Extension<InstanceContext>,
    headers: HeaderMap,
) -> Result<Json<AppReport>, Rejection> {
    let units = query_units(&context, &headers, "restores").await?;
    Ok(Json(report(&units)))
}

fn report(responses: &UnitResponses<UnitRestores>) -> AppReport {
    let mut discrepancies = item_table(Text::new("Open discrepancies", "未处理差错"));
    let mut discarded = item_table(Text::new(
        "Discarded by the last restore",
        "最近一次恢复丢弃的记录",
    ));
    let mut restores = restore_table();
    let mut notes = next_steps(responses);
    let mut open = 0;

    for (name, unit) in responses {
        let Some(unit) = unit else { continue };

        open += unit.open_discrepancies;
        discrepancies
            .rows
            .extend(item_rows(name, &unit.discrepancies));
        discarded.rows.extend(item_rows(name, &unit.discarded));
        restores.rows.extend(restore_rows(name, unit));

        for restore in &unit.restores {
            if let Some(obstacle) = &restore.obstacle
                && unit.open_discrepancies > 0
            {
                notes.push(format!("{name}, {}: {obstacle}", restore.restore).into());
            }
        }

        let last_discarded = unit.restores.first().map_or(0, |last| last.discarded);
        if last_discarded.max(unit.open_discrepancies) > LISTED_MAX {
            notes.push(Text::new(
                format!("{name}: the lists end after {LISTED_MAX} rows; the view discrepancy_list and the table discarded_records have all"),
                format!("{name}：仅列出前 {LISTED_MAX} 行，完整内容见 discrepancy_list 视图和 discarded_records 表"),
            ));
        }
    }

    let (status, summary) = match incomplete(responses) {
        Some(unknown) => (unknown.status, unknown.summary),
        None if open == 0 => (
            ReportStatus::Ok,
            Text::new("No discrepancy is open", "没有未处理的差错"),
        ),
        None => (
            ReportStatus::Failed,
            Text::new(
                format!("Open discrepancies: {open}"),
                format!("未处理差错：{open} 笔"),
            ),
        ),
    };

    let mut tables = vec![discrepancies, restores, discarded];
    tables.retain(|table| !table.rows.is_empty());
    AppReport {
        status,
        summary,
        notes,
        tables,
    }
}

/// One note for each kind of open discrepancy, which says how to resolve that kind.
fn next_steps(responses: &UnitResponses<UnitRestores>) -> Vec<Text> {
    let units = responses.values().flatten();
    let kinds: BTreeSet<&str> = units
        .flat_map(|unit| &unit.discrepancies)
        .map(|item| item.kind.as_str())
        .collect();

    NEXT_STEPS
        .iter()
        .filter(|(kind, ..)| kinds.contains(kind))
        .map(|(_, en, zh)| Text::new(*en, *zh))
        .collect()
}

fn restore_table() -> ReportTable {
    ReportTable {
        title: Text::new("Restores", "恢复记录"),
        columns: vec![
            column("Unit", "单元", false),
            column("Operation", "操作", false),
            column("Restored to", "恢复时间点", false),
            column("Replayed", "重放", true),
            column("Discarded", "丢弃", true),
        ],
        rows: Vec::new(),
        footer: Vec::new(),
    }
}

fn restore_rows(name: &str, unit: &UnitRestores) -> Vec<Vec<Text>> {
    let rows = unit.restores.iter().map(|restore| {
        let count = restore.discarded;
        let discarded = if restore.is_complete {
            count.to_string().into()
        } else {
            Text::new(format!("at least {count}"), format!("至少 {count}"))
        };

        vec![
            name.into(),
            restore.restore.as_str().into(),
            restore.restored_to.to_string().into(),
            restore.replayed.to_string().into(),
            discarded,
        ]
    });
    rows.collect()
}

fn item_table(title: Text) -> ReportTable {
    ReportTable {
        title,
        columns: vec![
            column("Unit", "单元", false),
            column("Kind", "类型", false),
            column("ID", "编号", false),
            column("Account", "账号", false),
            column("Amount", "金额", true),
            column("Evidence", "依据", false),
        ],
        rows: Vec::new(),
        footer: Vec::new(),
    }
}

fn item_rows(unit: &str, items: &[RestoreItem]) -> Vec<Vec<Text>> {
    let rows = items.iter().map(|item| {
        let money = item.amount.map(|money| {
            let currency = money.currency;
            format!("{} {currency}", amount(money.minor.into(), currency))
        });

        vec![
            unit.into(),
            kind_name(&item.kind),
            item.id.as_str().into(),
            item.account.as_deref().unwrap_or("-").into(),
            money.as_deref().unwrap_or("-").into(),
            item.detail.as_deref().unwrap_or(&item.restore).into(),
        ]
    });
    rows.collect()
}

fn kind_name(kind: &str) -> Text {
    let zh = match kind {
        "unreconciled" => "未入账",
        "cash" => "现金",
        "gap" => "数据缺口",
        "mismatch" => "历史账务不符",
        "lost" => "已确认但丢失",
        "unconfirmed" => "丢失且结果未知",
        "unexplained" => "无记录的事务",
        "incomplete" => "丢失报告不完整",
        "unbooked" => "账本缺记",
        "unexported" => "导出文件缺记",
        "violation" => "账本异常",
        "posting" => "记账",
        "hold" => "预授权",
        "account" => "账户",
        "customer" => "客户",
        "payment_file" => "支付文件",
        "closed_day" => "已结账日",
        "action" => "业务操作",
        other => other,
    };
    Text::new(kind.replace('_', " "), zh)
}
