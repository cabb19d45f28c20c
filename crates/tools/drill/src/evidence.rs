//! Builds a drill's evidence report, has the control plane sign it, and exports it to the data directory.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::operation::drill::Drill;
use dujiang_api::operation::{Operation, OperationSpec};
use dujiang_client::Client;
use dujiang_evidence::{
    Digest, Envelope, EvidenceList, FORMAT, Hasher, Kind, Load, Outcome, PublicKey, Report,
    Verification, html,
};
use dujiang_hooks::protocol::WriteCounts;
use dujiang_local::current_user;
use dujiang_service::files;
use dujiang_service::retry::Retry;
use dujiang_types::{Failure, UnitId};
use jiff::Timestamp;

use crate::context::DrillContext;

/// How long to wait for the evidence of related operations. The control plane signs the evidence of a move or failover
/// a few seconds after the operation finishes.
const OPERATION_EVIDENCE_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const EXAMPLES_MAX: usize = 20;

/// Generates a unique ID for a drill's evidence report, such as `drill-20261201-090000-3fa9c1`. The IDs sort by the
/// drill's start time.
pub(crate) fn new_id(started_at: Timestamp) -> String {
    format!(
        "drill-{}-{}",
        started_at.strftime("%Y%m%d-%H%M%S"),
        &uuid::Uuid::new_v4().simple().to_string()[..6]
    )
}

/// Creates a drill's evidence report with only its subject, outcome and conclusion, ending now. The caller adds the
/// measurements and checks. The server adds the platform, versions, approvals and hash chain.
pub(crate) fn new_report(
    id: String,
    subject: String,
    passed: bool,
    conclusion: String,
    started_at: Timestamp,
) -> Report {
    let now = Timestamp::now();
    Report {
        format: FORMAT.to_owned(),
        id,
        platform: String::new(),
        kind: Kind::Drill,
        subject,
        outcome: if passed {
            Outcome::Succeeded
        } else {
            Outcome::Failed
        },
        conclusion,
        started_at,
        ended_at: now,
        created_at: now,
        requested_by: current_user(),
        approved_by: Vec::new(),
        units: Vec::new(),
        rules: Vec::new(),
        measurements: Vec::new(),
        load: None,
        verification: None,
        remarks: Vec::new(),
        operations: Vec::new(),
        versions: BTreeMap::new(),
        previous: None,
    }
}

/// Submits a report for the control plane to sign, exports the signed report, and returns the path of its HTML page.
pub(crate) async fn submit(
    client: &Client,
    data: &Path,
    report: &Report,
) -> Result<PathBuf, Failure> {
    let envelope = client.post("/v1/evidence", report).await?;
    export_report(&data.join("evidence"), &report.id, &envelope)
}

/// Writes a signed report to `dir` as `ID.json` and `ID.html`, and returns the path of the latter.
pub fn export_report(dir: &Path, id: &str, envelope: &Envelope) -> Result<PathBuf, Failure> {
    let page = html::page(envelope)
        .map_err(|error| Failure::because("cannot render the report", &error))?;
    let path = dir.join(format!("{id}.html"));
    std::fs::create_dir_all(dir)
        .and_then(|()| files::write_json(&dir.join(format!("{id}.json")), envelope))
        .and_then(|()| files::write_durably(&path, page.as_bytes(), files::MODE_PUBLIC))
        .map_err(|error| {
            Failure::because(format!("cannot export {id} to {}", dir.display()), &error)
        })?;

    Ok(path)
}

/// Submits the evidence report of a finished drill, and returns the path of its HTML page. The report includes the
/// operations since `started_at` on `unit`, or on any unit if `unit` is `None`.
pub(crate) async fn submit_drill(
    client: &Client,
    context: &DrillContext<'_>,
    id: &str,
    started_at: Timestamp,
    unit: Option<&UnitId>,
) -> Result<PathBuf, Failure> {
    let drill = &context.report;
    let findings = &context.report.verification;
    let mut report = new_report(
        id.to_owned(),
        drill.subject.clone(),
        drill.passed(),
        drill.conclusion(),
        started_at,
    );
    report.measurements = drill.measurements();
    report.remarks = drill
        .failures
        .iter()
        .chain(&findings.notes)
        .cloned()
        .collect();
    report
        .remarks
        .extend(drill.losses.iter().map(|(unit, loss)| {
            format!(
                "automatic failover of {unit} was blocked: {}",
                loss.blocked_by
            )
        }));
    report.remarks.extend(
        drill
            .approved_operations
            .iter()
            .map(|name| format!("{name} had four-eyes approval")),
    );
    report
        .remarks
        .push(format!("measured with the timing profile {}", drill.timing));

    let WriteCounts {
        acknowledged,
        rejected,
        unknown,
        lost,
    } = findings.writes;
    let examples = findings
        .violations
        .iter()
        .take(EXAMPLES_MAX)
        .cloned()
        .collect();
    // Without a check, zero violations would read as a clean result.
    report.verification = drill.unverified.is_none().then_some(Verification {
        acknowledged,
        rejected,
        unknown,
        violations: findings.violation_count,
        lost,
        examples,
    });

    let list: EvidenceList = client.get("/v1/evidence").await?;
    let key = PublicKey::from_pem(&list.key)
        .map_err(|error| Failure::because("the platform's evidence key is invalid", &error))?;
    let path = &context.options.journal;
    let (journal, journal_bytes) =
        digest(Hasher::new(key.algorithm()), path).map_err(Failure::file("read", path))?;
    let total = &drill.load.total;
    report.load = Some(Load {
        sent: total.operations,
        acknowledged: total.acknowledged,
        failed: total.failed_requests,
        journal,
        journal_bytes,
    });

    let mut operations = client.resources::<OperationSpec>().list(None).await?;
    operations.retain(|operation| is_related(operation, started_at, unit));
    operations.sort_by_key(|operation| operation.status.events.first().map(|event| event.at));
    report.operations = operations
        .into_iter()
        .map(|operation| operation.metadata.name)
        .collect();
    let mut retry = Retry::every(POLL_INTERVAL).within(OPERATION_EVIDENCE_TIMEOUT);
    for name in &report.operations {
        let path = format!("/v1/evidence/{name}");
        let envelope = loop {
            let envelope = client.get_opt::<Envelope>(&path).await?;
            if envelope.is_some() || !retry.pause().await {
                break envelope;
            }
        };
        report.units.extend(
            envelope
                .and_then(|envelope| envelope.read_unverified().ok())
                .into_iter()
                .flat_map(|other| other.units),
        );
    }
    submit(client, &context.environment.data, &report).await
}

fn is_related(operation: &Operation, since: Timestamp, unit: Option<&UnitId>) -> bool {
    !operation.spec.is::<Drill>()
        && operation
            .status
            .events
            .first()
            .is_some_and(|event| event.at >= since)
        && operation
            .spec
            .unit()
            .is_some_and(|target| unit.is_none_or(|unit| *unit == target))
}

/// Hashes the file at `path`, and returns its digest and its length in bytes. A drill's evidence uses both to identify
/// the workload's journal.
fn digest(mut hasher: Hasher, path: &Path) -> io::Result<(Digest, u64)> {
    let mut file = File::open(path)?;
    let mut buffer = vec![0; 1 << 16];
    let mut total = 0;
    while let length @ 1.. = file.read(&mut buffer)? {
        hasher.update(&buffer[..length]);
        total += length as u64;
    }

    Ok((hasher.finish(), total))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn excludes_earlier_and_unrelated_operations() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let unit = UnitId::new("unit-1").unwrap();
        let other = UnitId::new("unit-2").unwrap();
        let move_unit = json!({"type": "move", "params": {"unit": "unit-1", "to": "b"}});
        let change_user =
            json!({"type": "change-user", "params": {"user": "li", "change": {"to": "reset"}}});

        for (spec, second, scope, expected) in [
            (&move_unit, 10, None, true),
            (&move_unit, 10, Some(&unit), true),
            (&move_unit, 10, Some(&other), false),
            (&move_unit, 9, Some(&unit), false),
            (&change_user, 10, None, false),
        ] {
            let operation = dujiang_workflow::request(
                "op-1",
                serde_json::from_value(spec.clone()).unwrap(),
                "",
                None,
                at(second),
            );
            assert_eq!(
                is_related(&operation, at(10), scope),
                expected,
                "{spec} at {second} for {scope:?}"
            );
        }
    }
}
