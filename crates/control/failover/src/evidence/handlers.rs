//! HTTP handlers that list and read evidence, and accept the reports of drills.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use dujiang_access::Action;
use dujiang_api::backup::archive::Period;
use dujiang_api::operation::OperationSpec;
use dujiang_control_core::caller::{Operator, OperatorCertificate};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::router::Routes;
use dujiang_control_core::{Cluster, archive, body};
use dujiang_evidence::{Envelope, EvidenceList, EvidenceSummary, FORMAT, Kind, Report, Verdict};
use dujiang_service::routes;
use dujiang_types::{Code, OperationId};
use serde::Deserialize;
use utoipa::IntoParams;

use super::reports::{self, internal};
use crate::keys::EvidenceKey;

pub(crate) fn routes(routes: &mut Routes) {
    routes.add(Action::EvidenceRead, routes!(list_evidence));
    routes.add(Action::EvidenceRead, routes!(get_evidence));
    routes.add(Action::EvidenceCreate, routes!(create_evidence));
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct EvidenceQuery {
    /// Lists the reports of this month or day in UTC, including archived reports. Without a period, only the recent
    /// reports are listed.
    #[param(value_type = Option<String>, example = "2026-11")]
    period: Option<Period>,
    /// Whether the response also lists the months for which the archive holds evidence reports.
    #[serde(default)]
    months: bool,
}

/// Lists summaries of the signed evidence reports, newest first, with the public key that signs new reports. Clients
/// should verify signatures with an independently obtained key.
#[utoipa::path(get, path = "/v1/evidence", tag = "evidence", params(EvidenceQuery), responses((status = 200, body = EvidenceList)))]
async fn list_evidence(
    State(cluster): State<Arc<Cluster>>,
    Query(query): Query<EvidenceQuery>,
) -> ApiResult<Json<EvidenceList>> {
    let key = EvidenceKey::of(&cluster).public()?;
    let mut items = Vec::new();
    for (id, envelope) in reports::list(&cluster, query.period.as_ref()).await? {
        let digest = envelope.digest(key.algorithm()).map_err(internal)?;
        let Report {
            kind,
            subject,
            outcome,
            started_at,
            requested_by,
            ..
        } = envelope.read_unverified().map_err(internal)?;
        items.push(EvidenceSummary {
            id,
            kind,
            subject,
            outcome,
            started_at,
            requested_by,
            digest,
        });
    }

    items.sort_by_key(|item| std::cmp::Reverse(item.started_at));
    let archived_months = if query.months {
        archive::months(&cluster, &reports::COLLECTION).await?
    } else {
        Vec::new()
    };

    Ok(Json(EvidenceList {
        items,
        archived_months,
        key: key.to_pem().map_err(internal)?,
        fingerprint: key.fingerprint(),
    }))
}

/// Returns one evidence report in its signed envelope, from the archive if the report has moved there.
#[utoipa::path(get, path = "/v1/evidence/{id}", tag = "evidence", params(("id" = String, Path,)),
    responses((status = 200, body = Envelope)))]
async fn get_evidence(
    State(cluster): State<Arc<Cluster>>,
    Path(id): Path<String>,
) -> ApiResult<Json<Envelope>> {
    let envelope = reports::get(&cluster, &id).await?;
    envelope
        .map(Json)
        .ok_or_else(|| ApiError::new(Code::NotFound, format!("report {id:?} was not found")))
}

/// Submits the report of a drill or a reconciliation for signing. Requires an operator certificate. The server sets the requester and approvers, and
/// adds the verdicts of the drill's operations; the signature attests only that the rest was submitted as is.
#[utoipa::path(post, path = "/v1/evidence", tag = "evidence", request_body = Report, responses((status = 201, body = Envelope)))]
async fn create_evidence(
    State(cluster): State<Arc<Cluster>>,
    _: OperatorCertificate,
    Operator(requested_by): Operator,
    body::Json(report): body::Json<Report>,
) -> ApiResult<(StatusCode, Json<Envelope>)> {
    if !matches!(
        (report.kind, report.id.split('-').next()),
        (Kind::Drill, Some("drill")) | (Kind::Reconciliation, Some("reconciliation"))
    ) {
        return Err(ApiError::invalid(
            "only drill reports and reconciliations can be submitted; the server writes all others",
        ));
    }

    OperationId::new(&report.id).map_err(|error| ApiError::invalid(format!("id: {error}")))?;
    if report.format != FORMAT {
        return Err(ApiError::invalid(format!("format: must be {FORMAT}")));
    }

    let mut report = Report {
        requested_by,
        approved_by: Vec::new(),
        created_at: cluster.now(),
        ..report
    };
    let mut stored = reports::list(&cluster, None).await?;

    for operation in &report.operations {
        let Some(envelope) = stored.remove(operation) else {
            continue;
        };

        let Report {
            rules,
            mut approved_by,
            ..
        } = envelope.read_unverified().map_err(internal)?;
        report.rules.extend(rules.into_iter().map(|rule| Verdict {
            name: format!("{operation}: {}", rule.name),
            ..rule
        }));
        approved_by.retain(|name| !report.approved_by.contains(name));
        report.approved_by.extend(approved_by);
    }

    if let Some(drill) = cluster.resources.get::<OperationSpec>(&report.id).await? {
        report.requested_by = drill.spec.requested_by;
        report
            .approved_by
            .extend(drill.status.approval.and_then(|approval| approval.by));
    }

    Ok((
        StatusCode::CREATED,
        Json(reports::append(&cluster, report).await?),
    ))
}
