//! The findings of `dujiang doctor`, including the findings that a host's agent contributes.

use std::fmt::Display;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The clock offset that causes a warning. Beyond this offset, the logs and recovery targets of different hosts are
/// misleading.
const OFFSET_WARNING: SignedDuration = SignedDuration::from_secs(1);
/// The clock offset that fails the check: one time step of a second factor (RFC 6238).
const OFFSET_FAILURE: SignedDuration = SignedDuration::from_secs(30);
/// The advice that `dujiang doctor` gives with any finding about a host's clock.
pub const CLOCK_REMEDY: &str = "install chrony, and give all hosts the same NTP servers";

/// The check of a host's encryption at rest, which a security assessment also reads.
pub const ENCRYPTION: Check = Check("encryption");

/// The outcome of a check, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[schema(as = DiagnosisOutcome)]
pub enum Outcome {
    /// The check found no problem.
    Passed,
    /// The checked part works, but is not fit for production.
    Warning,
    /// The check could not be carried out, which counts as a failure.
    NotExamined,
    /// The checked part does not work, or will soon stop working.
    Failed,
}

impl Outcome {
    /// Whether this outcome makes `dujiang doctor` fail.
    pub fn is_failure(self) -> bool {
        self >= Self::NotExamined
    }
}

/// The result of one check of `dujiang doctor`. Findings are included in support bundles, so a finding never quotes
/// data of a database, an application or a record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = DiagnosisFinding)]
pub struct Finding {
    /// The check's name, such as `disk-latency`.
    pub check: String,
    /// The examined host; absent for the whole platform and for the local machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// Whether the check passed, warned, failed or could not be carried out.
    pub outcome: Outcome,
    /// What the check observed, or why it could not be carried out, as text for the operator.
    pub detail: String,
    /// The action that corrects the problem; absent only if the check passed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
}

impl Finding {
    /// Returns this finding with `host` set as the host that the finding concerns.
    #[must_use]
    pub fn on(self, host: &str) -> Self {
        Self {
            host: Some(host.to_owned()),
            ..self
        }
    }
}

/// The name of a check of `dujiang doctor`, such as `clock-offset`. The methods build the check's findings, and require
/// a remedy for each finding that does not pass.
#[derive(Debug, Clone, Copy)]
pub struct Check(pub &'static str);

impl Check {
    /// Builds a finding with [`Outcome::Passed`]: the check found no problem.
    pub fn passed(self, detail: impl Display) -> Finding {
        self.finding(Outcome::Passed, &detail, None)
    }

    /// Builds a finding with [`Outcome::Warning`]: the part works, but is not fit for production.
    pub fn warning(self, detail: impl Display, remedy: &str) -> Finding {
        self.finding(Outcome::Warning, &detail, Some(remedy))
    }

    /// Builds a finding with [`Outcome::NotExamined`]: the check could not be carried out.
    pub fn not_examined(self, cause: impl Display, remedy: &str) -> Finding {
        self.finding(Outcome::NotExamined, &cause, Some(remedy))
    }

    /// Builds a finding with [`Outcome::Failed`]: the part does not work, or will soon stop working.
    pub fn failed(self, detail: impl Display, remedy: &str) -> Finding {
        self.finding(Outcome::Failed, &detail, Some(remedy))
    }

    fn finding(self, outcome: Outcome, detail: &dyn Display, remedy: Option<&str>) -> Finding {
        Finding {
            check: self.0.to_owned(),
            host: None,
            outcome,
            detail: detail.to_string(),
            remedy: remedy.map(str::to_owned),
        }
    }
}

/// The results of the diagnostic checks that a host's agent has run, as `GET /v1/hosts/{name}/diagnosis` returns them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HostDiagnosis {
    /// When the agent received the request, by its own clock.
    #[schema(value_type = String, format = DateTime)]
    pub started_at: Timestamp,
    /// When the agent responded, by its own clock.
    #[schema(value_type = String, format = DateTime)]
    pub finished_at: Timestamp,
    /// The PostgreSQL release of units that specify none, such as `17.6`; absent if unknown, and on a witness.
    pub postgresql: Option<String>,
    /// The results of the host's checks.
    pub findings: Vec<Finding>,
}

impl HostDiagnosis {
    /// Checks the offset between the host's clock and the control server's clock, which measured `sent_at` and
    /// `received_at`.
    ///
    /// Neither the request nor the response can arrive before it was sent, which bounds the offset on both sides (RFC
    /// 5905, section 8).
    pub fn clock_offset(&self, sent_at: Timestamp, received_at: Timestamp) -> Finding {
        let check = Check("clock-offset");
        let lower = self.finished_at.duration_since(received_at);
        let upper = self.started_at.duration_since(sent_at);
        let detail = format!(
            "between {:+} and {:+} ms from the control server's clock",
            lower.as_millis(),
            upper.as_millis()
        );

        let at_least = lower.max(-upper);
        let at_most = lower.abs().max(upper.abs());
        if at_least > OFFSET_FAILURE {
            check.failed(detail, CLOCK_REMEDY)
        } else if at_least > OFFSET_WARNING {
            check.warning(detail, CLOCK_REMEDY)
        } else if at_most > OFFSET_WARNING {
            check.not_examined(detail, "the round trip was too slow to tell; try again")
        } else {
            check.passed(detail)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_offset_passes_only_if_it_is_proven_small() {
        let at = |ms: i64| Timestamp::from_millisecond(ms).unwrap();

        for (offset_ms, one_way_ms, expected) in [
            (0, 5, Outcome::Passed),
            (-900, 5, Outcome::Passed),
            (2_000, 5, Outcome::Warning),
            (-2_000, 5, Outcome::Warning),
            (60_000, 1_500, Outcome::Failed),
            (-60_000, 5, Outcome::Failed),
            (0, 1_500, Outcome::NotExamined),
        ] {
            let diagnosis = HostDiagnosis {
                started_at: at(offset_ms + one_way_ms),
                finished_at: at(offset_ms + one_way_ms + 3_000),
                ..HostDiagnosis::default()
            };

            let finding = diagnosis.clock_offset(at(0), at(2 * one_way_ms + 3_000));
            assert_eq!(finding.outcome, expected, "{finding:?}");
        }
    }
}
