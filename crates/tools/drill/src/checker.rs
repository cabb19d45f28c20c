//! Runs the application's checker, and runs it again if it ends without a result.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use dujiang_hooks::Hook;
use dujiang_hooks::environment::Environment;
use dujiang_hooks::protocol::{CheckRequest, Findings};
use dujiang_service::retry::Retry;
use dujiang_types::Failure;

use crate::violations;

/// The most times that a drill runs the application's checker to get a result. A checker can lose its database
/// connection when a replica restarts after the fault.
const ATTEMPTS_MAX: u32 = 3;
pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(3);

/// Runs the application's checker, the hook that verifies the application's data, and returns its findings. With a
/// workload `journal`, the checker also looks for every acknowledged write. `lost` holds the idempotency keys of writes
/// in the journal that may be missing.
///
/// # Errors
/// If the checker cannot be started, or exits without a result. A violation is a result, not an error.
pub async fn check(
    environment: &Environment,
    journal: Option<PathBuf>,
    lost: BTreeSet<String>,
) -> Result<Findings, Failure> {
    let mut checker = Hook::start(environment, "checker", &environment.hooks.checker)?;
    let request = CheckRequest {
        environment: environment.clone(),
        journal,
        lost,
    };

    let mut findings: Findings = checker.call(&request).await?;
    violations::record(&findings.violations);
    findings.violation_count = findings
        .violation_count
        .max(findings.violations.len() as u64);

    Ok(findings)
}

/// Repeats `attempt` until it returns findings, at most three times. The failed attempts are added to the findings'
/// notes. If all attempts fail, returns the last error.
///
/// Findings are final even if they have violations: a second run must not hide what the first run has seen.
pub(crate) async fn with_retries(
    delay: Duration,
    mut attempt: impl AsyncFnMut() -> Result<Findings, Failure>,
) -> Result<Findings, Failure> {
    let mut retry = Retry::every(delay).attempts(ATTEMPTS_MAX);
    let mut notes = Vec::new();
    loop {
        match attempt().await {
            Ok(mut findings) => {
                findings.notes.extend(notes);
                return Ok(findings);
            }
            Err(failure) => {
                if !retry.pause().await {
                    return Err(failure);
                }
                notes.push(format!("the check was repeated: {failure}"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Report;

    async fn check_after(failures: usize) -> Result<Findings, Failure> {
        let mut attempts = 0;
        with_retries(Duration::ZERO, async || {
            attempts += 1;
            if attempts <= failures {
                return Err(Failure::failed("connection closed"));
            }
            Ok(Findings::default())
        })
        .await
    }

    #[tokio::test]
    async fn repeats_a_checker_that_loses_its_connection() {
        let findings = check_after(2).await.unwrap();
        assert_eq!(
            findings.notes,
            ["the check was repeated: connection closed"; 2]
        );
    }

    #[tokio::test]
    async fn drill_without_a_check_says_so_and_fails() {
        let report = Report {
            unverified: Some(check_after(3).await.unwrap_err().to_string()),
            ..Report::default()
        };

        assert!(!report.passed());
        assert_eq!(
            report.conclusion(),
            "the data was not verified: connection closed"
        );
    }
}
