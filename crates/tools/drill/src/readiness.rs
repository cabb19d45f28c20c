//! The readiness drill: runs preflight checks and test promotions on every failover candidate without injecting a fault.

use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::unit::readiness::{
    Aspect, Check, FailoverReadiness, Findings, PreflightRequest, PreflightStatus, PromotionStats,
    Readiness, TestPromotion,
};
use dujiang_client::Client;
use dujiang_evidence::{Report, Verdict};
use dujiang_hooks::environment::not_found;
use dujiang_hooks::protocol::count;
use dujiang_service::retry::Retry;
use dujiang_types::{DcId, Failure, UnitId};
use dujiang_unit::readiness::{check_certificates, check_test_promotion};
use jiff::Timestamp;
use serde::Serialize;

use crate::evidence;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long to wait for a preflight check. This is longer than the five minutes after which an agent abandons a test
/// promotion.
const PREFLIGHT_TIMEOUT: Duration = Duration::from_secs(360);

/// Selects the replicas that a readiness drill checks, and whether the drill tests their promotion.
#[derive(Debug, Default)]
pub struct Scope {
    /// The units whose replicas the readiness drill checks; empty for all units.
    pub units: Vec<UnitId>,
    /// The data centers whose replicas the readiness drill checks; empty for all data centers.
    pub data_centers: Vec<DcId>,
    /// Whether to skip the test promotion, in which an agent promotes a temporary copy of each standby. The other
    /// checks still run.
    pub skip_test_promotion: bool,
}

/// One replica in a readiness drill, with the checks that show whether a failover to it would succeed.
#[derive(Debug, Serialize)]
pub struct Candidate {
    /// The replica's unit and data center, with the results of the checks that show whether it could take over as
    /// primary. The checks include the certificates, and the test promotion if it has run. A primary has no checks.
    #[serde(flatten)]
    pub readiness: FailoverReadiness,
    /// Whether a failover to this replica would succeed. False for the primary.
    pub ready: bool,
    /// What the replica's agent found when it checked its certificates and tested the promotion. `None` for a primary,
    /// or if the agent could not run the check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub findings: Option<Findings>,
}

impl Candidate {
    /// Formats this replica as a row of the readiness drill's table: unit, data center, state, size and time of the
    /// test copy, promotion time, and failed checks.
    pub fn row(&self) -> [String; 6] {
        let FailoverReadiness { unit, dc, home, .. } = &self.readiness;
        let state = match (home, self.ready) {
            (true, _) => "primary",
            (false, true) => "ready",
            (false, false) => "not ready",
        };
        let seconds = |ms: u64| format!("{}.{} s", ms / 1000, ms % 1000 / 100);
        let times = |stats: &PromotionStats| {
            (
                format!("{} MiB in {}", stats.bytes >> 20, seconds(stats.copied_ms)),
                seconds(stats.promoted_ms),
            )
        };

        let (copy, promotion) = self.promotion().map_or_default(times);
        [
            unit.to_string(),
            dc.to_string(),
            state.to_owned(),
            copy,
            promotion,
            self.failed_checks(),
        ]
        .map(|cell| {
            if cell.is_empty() {
                "-".to_owned()
            } else {
                cell
            }
        })
    }

    fn promotion(&self) -> Option<&PromotionStats> {
        match self.findings.as_ref()?.test_promotion.as_ref()? {
            TestPromotion::Promoted(stats) => Some(stats),
            _ => None,
        }
    }

    fn failed_checks(&self) -> String {
        let failed = self.readiness.checks.iter().filter(|check| !check.passed);
        failed
            .map(|check| format!("{}: {}", check.aspect, check.detail))
            .collect::<Vec<_>>()
            .join("; ")
    }
}

/// The result of a readiness drill, which checks without a fault whether a failover to each selected standby would
/// succeed.
#[derive(Debug, Serialize)]
pub struct ReadinessReport {
    /// Whether a failover to every standby that the readiness drill has checked would succeed.
    pub ready: bool,
    /// The readiness drill's result in one sentence, such as `5 of 6 failover candidates are ready`.
    pub conclusion: String,
    /// The replicas that the readiness drill has covered, including primaries, each with its checks.
    pub candidates: Vec<Candidate>,
    /// The path of the signed HTML report; `None` if the evidence could not be submitted.
    pub evidence: Option<PathBuf>,
    /// Why the readiness drill's evidence report could not be signed or saved; `None` if that has succeeded.
    #[serde(skip)]
    pub evidence_error: Option<Failure>,
}

/// Runs a readiness drill, which checks without any fault whether a failover to each standby in `scope` would succeed,
/// and submits the evidence. The replicas are checked one at a time, because a test promotion needs disk space. A
/// standby that is not ready is reported in the result, not as an error.
pub async fn run(
    client: &Client,
    data: &Path,
    scope: &Scope,
    progress: &dyn Fn(&str),
) -> Result<ReadinessReport, Failure> {
    let started_at = Timestamp::now();
    let list = async || {
        client
            .get::<Readiness>("/v1/readiness")
            .await
            .map(|readiness| readiness.candidates.into_iter())
    };
    let in_scope = |replica: &FailoverReadiness| {
        (scope.units.is_empty() || scope.units.contains(&replica.unit))
            && (scope.data_centers.is_empty() || scope.data_centers.contains(&replica.dc))
    };

    let mut candidates = Vec::new();
    for FailoverReadiness { unit, dc, .. } in list().await?.filter(in_scope) {
        // Refresh, because the previous checks may have taken minutes.
        let Some(mut readiness) = list()
            .await?
            .find(|replica| replica.unit == unit && replica.dc == dc)
        else {
            continue;
        };

        let mut findings = None;
        if !readiness.home {
            match preflight(client, &readiness, !scope.skip_test_promotion, progress).await {
                Ok(result) => {
                    readiness
                        .checks
                        .push(check_certificates(&result.certificates, Timestamp::now()));
                    readiness
                        .checks
                        .extend(result.test_promotion.as_ref().map(check_test_promotion));
                    findings = Some(result);
                }
                Err(failure) => {
                    let detail = format!("not checked: {}", failure.message());
                    readiness.checks.push(Check {
                        aspect: Aspect::Certificates,
                        passed: false,
                        detail,
                    });
                }
            }
        }

        candidates.push(Candidate {
            ready: !readiness.home && readiness.is_ready(),
            readiness,
            findings,
        });
    }

    if candidates.is_empty() {
        return Err(not_found(
            "a replica of the selected units in the selected data centers",
        ));
    }

    progress("submitting the evidence");
    let report = evidence_report(started_at, scope, &candidates);
    let page = evidence::submit(client, data, &report).await;
    let ready = report.outcome == dujiang_evidence::Outcome::Succeeded;
    Ok(ReadinessReport {
        ready,
        conclusion: report.conclusion,
        candidates,
        evidence: page.clone().ok(),
        evidence_error: page.err(),
    })
}

async fn preflight(
    client: &Client,
    replica: &FailoverReadiness,
    test_promotion: bool,
    progress: &dyn Fn(&str),
) -> Result<Findings, Failure> {
    // An unreachable agent would never receive the request.
    if let Some(check) = replica
        .checks
        .iter()
        .find(|check| check.aspect == Aspect::DataCenter && !check.passed)
    {
        return Err(Failure::failed(&check.detail));
    }

    let request = PreflightRequest {
        unit: replica.unit.clone(),
        dc: replica.dc.clone(),
        test_promotion,
    };
    let PreflightStatus { id, .. } = client.post("/v1/preflight-checks", &request).await?;
    let mut retry = Retry::every(POLL_INTERVAL).within(PREFLIGHT_TIMEOUT);

    loop {
        match client
            .get_opt(&format!("/v1/preflight-checks/{id}"))
            .await?
        {
            None => {
                return Err(Failure::failed(
                    "the agent did not start the check, or was restarted",
                ));
            }
            Some(PreflightStatus {
                findings: Some(findings),
                ..
            }) => return Ok(findings),
            Some(status) => progress(&format!(
                "{} in {}: {}",
                replica.unit, replica.dc, status.progress
            )),
        }
        if !retry.pause().await {
            break;
        }
    }

    Err(Failure::failed(format!(
        "timed out after {} s",
        PREFLIGHT_TIMEOUT.as_secs()
    )))
}

fn evidence_report(started_at: Timestamp, scope: &Scope, candidates: &[Candidate]) -> Report {
    let standbys: Vec<_> = candidates
        .iter()
        .filter(|candidate| !candidate.readiness.home)
        .collect();
    let ready = standbys.iter().filter(|candidate| candidate.ready).count();
    let total = standbys.len();
    let subject = format!("readiness of {total} failover candidates");
    let conclusion = format!("{ready} of {total} failover candidates are ready");
    let mut report = evidence::new_report(
        evidence::new_id(started_at),
        subject,
        ready == total,
        conclusion,
        started_at,
    );

    for candidate in standbys {
        let FailoverReadiness {
            unit, dc, checks, ..
        } = &candidate.readiness;
        report.rules.extend(checks.iter().map(|check| Verdict {
            name: format!("{unit} in {dc}: {}", check.aspect),
            holds: Some(check.passed),
            unknown: false,
            detail: check.detail.clone(),
        }));

        if let Some(stats) = candidate.promotion() {
            let times = [
                ("copy", stats.copied_ms),
                ("startup", stats.started_ms),
                ("promotion", stats.promoted_ms),
            ];
            report.measurements.extend(
                times.map(|(phase, ms)| count(format!("{unit} in {dc}: {phase} time"), ms, "ms")),
            );
        }

        if !candidate.ready {
            report
                .remarks
                .push(format!("{unit} in {dc}: {}", candidate.failed_checks()));
        }
    }

    if scope.skip_test_promotion {
        report
            .remarks
            .push("test promotions were skipped on request".to_owned());
    }

    report
}

#[cfg(test)]
mod tests {
    use dujiang_evidence::Outcome;

    use super::*;

    fn candidate(dc: &str, passed: Option<bool>) -> Candidate {
        let checks = Vec::from_iter(passed.map(|passed| Check {
            aspect: Aspect::Replica,
            passed,
            detail: "detail".to_owned(),
        }));
        let readiness = FailoverReadiness {
            unit: UnitId::new("unit-1").unwrap(),
            dc: DcId::new(dc).unwrap(),
            home: passed.is_none(),
            checks,
        };

        let stats = PromotionStats {
            timeline: 3,
            bytes: 50 << 20,
            copied_ms: 2_150,
            started_ms: 300,
            promoted_ms: 480,
        };
        let ready = passed == Some(true);
        let findings = ready.then(|| Findings {
            certificates: Vec::new(),
            test_promotion: Some(TestPromotion::Promoted(stats)),
        });

        Candidate {
            readiness,
            ready,
            findings,
        }
    }

    #[test]
    fn reports_unready_candidate_with_reason() {
        let all = [
            candidate("a", None),
            candidate("b", Some(true)),
            candidate("c", Some(false)),
        ];
        let rows = all.each_ref().map(Candidate::row);
        assert_eq!(rows[0], ["unit-1", "a", "primary", "-", "-", "-"]);
        assert_eq!(
            rows[1],
            ["unit-1", "b", "ready", "50 MiB in 2.1 s", "0.4 s", "-"]
        );
        assert_eq!(
            rows[2],
            ["unit-1", "c", "not ready", "-", "-", "replica: detail"]
        );

        let report = evidence_report(Timestamp::UNIX_EPOCH, &Scope::default(), &all);
        assert_eq!(
            (report.outcome, report.conclusion.as_str()),
            (Outcome::Failed, "1 of 2 failover candidates are ready")
        );
        assert_eq!(
            (
                report.rules.len(),
                report.measurements.len(),
                report.remarks.len()
            ),
            (2, 3, 1)
        );

        let report = evidence_report(Timestamp::UNIX_EPOCH, &Scope::default(), &all[..2]);
        assert_eq!(
            (report.outcome, report.remarks.len()),
            (Outcome::Succeeded, 0)
        );
    }
}
