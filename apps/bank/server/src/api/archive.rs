//! The state of a unit's archive, and the bank-wide report of all archives.

use axum::extract::Path;
use axum::{Extension, Json};
use dujiang_sdk::{Code, Failure, InstanceContext, Rejection};
use dujiang_types::app_report::{AppReport, ReportStatus, ReportTable, Text};
use http::HeaderMap;
use serde::{Deserialize, Serialize};
use tokio_postgres::types::Json as SqlJson;
use utoipa::ToSchema;

use super::access::Access;
use super::reports::{UnitResponses, column, incomplete, query_units};
use crate::archive::file::Query;
use crate::common::input;

const MONTHS: &str = "
    SELECT json_build_object(
        'month', to_char(last_day, 'YYYY-MM'), 'state', state, 'postings', postings, 'deleted_postings', deleted_postings,
        'files', files, 'suspect_files', suspect_files, 'bytes', bytes, 'error', coalesce(file_error, error),
        'waiting', CASE WHEN state IN ('written', 'deleting') THEN deletion_obstacle(months) END)
    FROM archive_months AS months, LATERAL (
        SELECT count(*) AS files, coalesce(sum(bytes), 0) AS bytes, min(error) AS file_error,
            count(*) FILTER (WHERE error IS NOT NULL OR checked_at < months.copy_lost_at) AS suspect_files
        FROM archive_files WHERE month = months.last_day
    ) AS stored
    ORDER BY last_day DESC";

/// A month whose archiving has begun in a unit.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct ArchiveMonth {
    /// The month, such as `2026-01`.
    month: String,
    /// `sorting`, `writing`, `written`, `deleting` or `archived`.
    state: String,
    /// The number of the month's postings.
    postings: u64,
    /// How many of the postings have left the database.
    deleted_postings: u64,
    /// The number of files.
    files: u64,
    /// The number of files that may have only one copy: their last check has failed, or another file has lost a copy since.
    #[serde(default)]
    suspect_files: u64,
    /// The size of one copy of the files.
    bytes: u64,
    /// Why no posting is being deleted now.
    waiting: Option<String>,
    /// Why the last step, or the last check of a file, has failed.
    error: Option<String>,
}

/// Lists the unit's archived months, newest first. Reserved for the centre.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/archive", tag = "business day",
    params(("account" = String, Path, description = "Any account number of the unit")),
    responses((status = 200, description = "The months", body = Vec<ArchiveMonth>)),
)]
pub(super) async fn list_archive_months(
    access: Access,
    Path(account): Path<String>,
) -> Result<Json<Vec<ArchiveMonth>>, Rejection> {
    input::routed_account(&access, &account)?;
    if access.member_filter().is_some() {
        return Err(Rejection::new(
            Code::Forbidden,
            "only the centre can see the archive",
        ));
    }

    let mut months = Vec::new();
    for row in access.read(&Query(MONTHS, &[])).await? {
        let SqlJson(month) = row.try_get(0).map_err(Failure::from)?;
        months.push(month);
    }

    Ok(Json(months))
}

/// Reports the archived months of every unit. Reserved for the centre.
#[utoipa::path(
    get, path = "/v1/reports/archive", tag = "reports",
    responses((status = 200, description = "One row per unit and month", body = AppReport)),
)]
pub(super) async fn report_archive(
    Extension(context): Extension<InstanceContext>,
    headers: HeaderMap,
) -> Result<Json<AppReport>, Rejection> {
    Ok(Json(report(
        &query_units(&context, &headers, "archive").await?,
    )))
}

fn report(units: &UnitResponses<Vec<ArchiveMonth>>) -> AppReport {
    let mut rows = Vec::new();
    let mut notes = Vec::new();
    let mut has_failed = false;
    let mut has_suspects = false;
    for (unit, months) in units {
        for month in months.iter().flatten() {
            let numbers = [
                month.postings,
                month.deleted_postings,
                month.files,
                month.suspect_files,
                month.bytes,
            ];
            let mut row = vec![
                unit.as_str().into(),
                month.month.as_str().into(),
                state_name(&month.state),
            ];
            row.extend(numbers.map(|number| Text::from(number.to_string())));
            rows.push(row);

            has_failed |= month.error.is_some();
            has_suspects |= month.suspect_files > 0;
            if let Some(note) = month.error.as_ref().or(month.waiting.as_ref()) {
                notes.push(format!("{unit}, {}: {note}", month.month).into());
            }
        }
    }

    if rows.len() > 1 {
        notes.push(Text::new(
            "After a split, both units list the files and postings that were archived before the split.",
            "单元拆分后，两个单元都会列出拆分前已归档的文件和记账笔数。",
        ));
    }

    let (status, summary) = match incomplete(units) {
        Some(unknown) => (unknown.status, unknown.summary),
        None if has_failed => (
            ReportStatus::Failed,
            Text::new(
                "The archive has errors; follow the runbook BackgroundJobFailing",
                "归档出错，请按运维手册 BackgroundJobFailing 处理",
            ),
        ),
        None if has_suspects => (
            ReportStatus::Failed,
            Text::new(
                "A copy was lost, so more files may have only one copy; the bank is checking and repairing all files",
                "有副本丢失，其他文件可能也只剩一个副本；银行正在校验并修复所有文件",
            ),
        ),
        None if rows.is_empty() => (
            ReportStatus::Ok,
            Text::new("No month is archived", "尚无已归档的月份"),
        ),
        None => (
            ReportStatus::Ok,
            Text::new(
                "Every file has passed its last check; each file is checked every 30 days",
                "所有文件均已通过最近一次校验；每个文件每 30 天校验一次",
            ),
        ),
    };

    let mut tables = vec![ReportTable {
        title: Text::new("Archived months", "归档月份"),
        columns: vec![
            column("Unit", "单元", false),
            column("Month", "月份", false),
            column("State", "状态", false),
            column("Postings", "记账笔数", true),
            column("Only in files", "已移出数据库", true),
            column("Files", "文件数", true),
            column("Copies in doubt", "副本存疑", true),
            column("Bytes", "字节数", true),
        ],
        rows,
        footer: Vec::new(),
    }];
    tables.retain(|table| !table.rows.is_empty());
    AppReport {
        status,
        summary,
        notes,
        tables,
    }
}

fn state_name(state: &str) -> Text {
    let zh = match state {
        "sorting" => "排序中",
        "writing" => "写入中",
        "written" => "已写入",
        "deleting" => "清理中",
        "archived" => "已归档",
        other => other,
    };
    Text::new(state, zh)
}
