//! Derives an instance's report from its Pod.

use std::net::{Ipv4Addr, SocketAddr};

use dujiang_api::report::InstanceReport;
use serde_json::Value;

use crate::cluster::text;
use crate::manifests::POD_PORT;

const LOG_LINES: usize = 6;

/// The statuses of the sidecar and the program.
pub(crate) fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    ["initContainerStatuses", "containerStatuses"]
        .into_iter()
        .filter_map(|list| pod["status"][list].as_array())
        .flatten()
}

/// The report before the readiness probe.
pub(crate) fn report(pod: &Value, revision: u64) -> InstanceReport {
    let address = text(pod, "/status/podIP")
        .parse()
        .unwrap_or(Ipv4Addr::UNSPECIFIED.into());
    let restarts = containers(pod)
        .filter_map(|status| status["restartCount"].as_u64())
        .max();
    let conditions = || pod["status"]["conditions"].as_array().into_iter().flatten();
    let unschedulable = conditions()
        .find(|condition| condition["reason"] == "Unschedulable")
        .map(|condition| text(condition, "/message"));

    InstanceReport {
        address: SocketAddr::new(address, POD_PORT),
        ready: false,
        pid: None,
        starts: restarts
            .and_then(|count| u32::try_from(count + 1).ok())
            .unwrap_or_default(),
        note: format!(
            "Pod {}: {}",
            text(pod, "/metadata/name"),
            unschedulable.unwrap_or(text(pod, "/status/phase"))
        ),
        revision,
        waiting: false,
        failure: containers(pod).find_map(failure),
        // A container can exit before its log is copied.
        log_tail: containers(pod).find_map(last_exit).map(|exit| {
            let lines: Vec<&str> = text(exit, "/message").lines().collect();
            lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
        }),
    }
}

fn last_exit(status: &Value) -> Option<&Value> {
    status
        .pointer("/state/terminated")
        .or(status.pointer("/lastState/terminated"))
}

/// Why a container has exited or cannot start.
fn failure(status: &Value) -> Option<String> {
    if let Some(exit) = last_exit(status) {
        return Some(format!(
            "exited with status {} ({})",
            exit["exitCode"],
            text(exit, "/reason")
        ));
    }

    let reason = text(status, "/state/waiting/reason");
    let is_failure = !matches!(reason, "" | "ContainerCreating" | "PodInitializing");
    is_failure.then(|| {
        format!(
            "cannot start ({reason}): {}",
            text(status, "/state/waiting/message")
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reports_the_cause_of_a_failure() {
        let failure =
            |status: Value| report(&json!({"status": {"containerStatuses": [status]}}), 1).failure;
        assert_eq!(
            failure(json!({"state": {"waiting": {"reason": "ContainerCreating"}}})),
            None
        );

        let missing =
            json!({"state": {"waiting": {"reason": "ErrImagePull", "message": "not found"}}});
        assert_eq!(
            failure(missing).unwrap(),
            "cannot start (ErrImagePull): not found"
        );

        let crashing = json!({"state": {"waiting": {"reason": "CrashLoopBackOff"}},
            "lastState": {"terminated": {"exitCode": 137, "reason": "OOMKilled", "message": "loading\n"}}});
        assert_eq!(
            failure(crashing).unwrap(),
            "exited with status 137 (OOMKilled)"
        );
    }
}
