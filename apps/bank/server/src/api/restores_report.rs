//! The bank-wide report of restores, their discarded records and their open discrepancies.

use axum::{Extension, Json};
use dujiang_sdk::{InstanceContext, Rejection};
use dujiang_types::app_report::{AppReport, ReportStatus, ReportTable, Text};
use http::HeaderMap;

use super::reports::{UnitResponses, amount, column, incomplete, query_units};
use super::restores::{LISTED_MAX, RestoreItem, UnitRestores};

/// Reports what restores have discarded, and the discrepancies that await a correction.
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
    let mut notes: Vec<Text> = Vec::new();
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
                format!("{name}: the lists end after {LISTED_MAX} rows; the tables discrepancies and discarded_records have all"),
                format!("{name}：仅列出前 {LISTED_MAX} 行，完整内容见 discrepancies 表和 discarded_records 表"),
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
