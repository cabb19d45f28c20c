//! Derives an instance's report from its Pod.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use dujiang_api::protocol::report::InstanceReport;
use dujiang_service::process::{Exits, last_exception};
use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, PodStatus};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;
use kube::core::{NotUsed, Object};

use crate::containers::{LAUNCHER_CONTAINER, POD_PORT, PROGRAM_CONTAINER};
use crate::manifests::{
    APPLICATION_UID_ANNOTATION, PROCESS_LABEL, REVISION_LABEL, SINGLETON_LABEL,
};
use crate::refusals;
use crate::workload::SingletonProcess;

const LOG_LINES: usize = 6;

/// A Pod without its spec, whose many types are slow to compile.
pub(crate) type Pod = Object<NotUsed, PodStatus>;

/// A Pod that needs its host's singleton lease. A Pod that is being deleted still does.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SingletonPod {
    /// The process that the Pod runs.
    pub singleton: SingletonProcess,
    /// The Pod's IP address.
    pub address: IpAddr,
}

/// Describes the Pod if it runs a singleton, and has an address.
pub(crate) fn singleton(pod: &Pod) -> Option<SingletonPod> {
    let labels = pod.labels();
    labels.get(SINGLETON_LABEL)?;
    // Another Pod may have the address of a Pod that has ended.
    if has_ended(pod) {
        return None;
    }

    Some(SingletonPod {
        singleton: SingletonProcess {
            application_uid: pod.annotations().get(APPLICATION_UID_ANNOTATION)?.clone(),
            process: labels.get(PROCESS_LABEL)?.clone(),
            revision: labels.get(REVISION_LABEL)?.parse().ok()?,
        },
        address: pod.status.as_ref()?.pod_ip.as_ref()?.parse().ok()?,
    })
}

/// Whether all containers of the Pod have stopped for good. A node that shuts down leaves its Pods behind, as
/// `Succeeded` if their containers exit with 0, and as `Failed` otherwise.
pub(crate) fn has_ended(pod: &Pod) -> bool {
    let phase = pod
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref());
    matches!(phase, Some("Failed" | "Succeeded"))
}

/// Whether the Pod has neither ended nor been deleted.
pub(crate) fn is_live(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_none() && !has_ended(pod)
}

/// The statuses of a Pod's containers, beginning with a native sidecar. The installation of a launcher is left out once
/// it has succeeded.
pub(crate) fn containers(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status
        .iter()
        .flat_map(|status| {
            status
                .init_container_statuses
                .iter()
                .chain(&status.container_statuses)
        })
        .flatten()
        .filter(|container| container.name != LAUNCHER_CONTAINER || !container.ready)
}

/// The report of an instance whose Pod is missing or unknown.
pub(crate) fn without_pod(note: String, revision: u64) -> InstanceReport {
    InstanceReport {
        address: SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), POD_PORT),
        ready: false,
        pid: None,
        starts: 0,
        note,
        revision,
        waiting: false,
        failure: None,
        crash_loop: None,
        log_tail: None,
        isolation: None,
        database_clients: None,
        settings_failure: None,
        refused_writes: Vec::new(),
        dumped_at: None,
        member: None,
    }
}

/// Builds an instance's report from its Pod's status. `ready` is always false here; the caller determines readiness
/// afterwards.
pub(crate) fn report(pod: &Pod, revision: u64) -> InstanceReport {
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    let Some(status) = &pod.status else {
        return without_pod(format!("Pod {name} has no status"), revision);
    };

    let unschedulable = status
        .conditions
        .iter()
        .flatten()
        .find(|condition| condition.reason.as_deref() == Some("Unschedulable"));
    let state = unschedulable
        .map_or(&status.phase, |condition| &condition.message)
        .as_deref()
        .unwrap_or_default();
    let mut report = without_pod(format!("Pod {name}: {state}"), revision);

    if let Some(address) = status
        .pod_ip
        .as_ref()
        .and_then(|address| address.parse().ok())
    {
        report.address.set_ip(address);
    }
    report.starts = containers(pod)
        .map(|container| container.restart_count.unsigned_abs() + 1)
        .max()
        .unwrap_or_default();
    report.failure = cause_of_exit(pod)
        .into_iter()
        .chain(containers(pod))
        .find_map(failure);
    if cause_of_exit(pod).is_some_and(|container| is_in_crash_loop(container, Timestamp::now())) {
        report.crash_loop.clone_from(&report.failure);
    }

    // A container can exit before its log is copied.
    report.log_tail = cause_of_exit(pod).and_then(last_exit).map(|exit| {
        let output = exit.message.as_deref().unwrap_or_default();
        refusals::add_paths(output, &mut report.refused_writes);

        let lines: Vec<&str> = output.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
    });

    report
}

/// The container whose last exit best explains a restart. The launcher and its sidecar exit together, and only the
/// container that has caused the exit has a message.
fn cause_of_exit(pod: &Pod) -> Option<&ContainerStatus> {
    containers(pod)
        .filter_map(|container| Some((container, last_exit(container)?)))
        .min_by_key(|(_, exit)| exit.message.is_none())
        .map(|(container, _)| container)
}

/// Whether the kubelet counts all containers as ready. The sidecar of a singleton worker is ready only with the lease.
pub(crate) fn is_ready(pod: &Pod) -> bool {
    containers(pod).all(|container| container.ready)
}

/// The ID of the container that runs the application's program in this Pod; `None` if that container is not running. A
/// restart of the container changes the ID.
pub(crate) fn running_program(pod: &Pod) -> Option<&String> {
    let program = containers(pod).find(|container| container.name == PROGRAM_CONTAINER)?;
    program
        .state
        .as_ref()?
        .running
        .as_ref()
        .and(program.container_id.as_ref())
}

/// The state of the Pod that runs a one-off command.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CommandState {
    Pending,
    Running,
    Exited(i32),
    Failed(String),
}

pub(crate) fn command_state(pod: &Pod) -> CommandState {
    let program = containers(pod).find(|container| container.name == PROGRAM_CONTAINER);
    let is_interrupted = pod.metadata.deletion_timestamp.is_some();

    match program.and_then(last_exit) {
        Some(exit) if exit.reason.as_deref() == Some("StartError") => {
            CommandState::Failed(exit.message.clone().unwrap_or_default())
        }
        Some(exit) if !is_interrupted => CommandState::Exited(exit.exit_code),
        _ if !is_live(pod) => CommandState::Failed("its Pod was evicted or deleted".to_owned()),
        _ if running_program(pod).is_some() => CommandState::Running,
        _ => containers(pod)
            .find_map(failure)
            .map_or(CommandState::Pending, CommandState::Failed),
    }
}

fn last_exit(container: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    container
        .state
        .iter()
        .chain(&container.last_state)
        .find_map(|state| state.terminated.as_ref())
}

/// Whether a container keeps exiting. Kubernetes records only the last run, and not when that run became ready, so
/// the whole run counts.
fn is_in_crash_loop(container: &ContainerStatus, now: Timestamp) -> bool {
    let Some(exit) = last_exit(container) else {
        return false;
    };

    let times = exit.started_at.as_ref().zip(exit.finished_at.as_ref());
    let lasted = times.map_or_default(|(start, end)| end.0.duration_since(start.0).unsigned_abs());
    let running_for = container.state.as_ref().and_then(|state| {
        let start = state.running.as_ref()?.started_at.as_ref()?;
        Some(now.duration_since(start.0).unsigned_abs())
    });

    // The count of restarts includes an exit only when the next run has begun.
    let count = container.restart_count.unsigned_abs() + u32::from(running_for.is_none());
    Exits::new(count, lasted).is_loop(running_for)
}

/// Why a container last exited, or why it cannot start. `None` if the container has never exited, and is running or
/// starting normally.
fn failure(container: &ContainerStatus) -> Option<String> {
    if let Some(exit) = last_exit(container) {
        let reason = exit.reason.as_deref().unwrap_or_default();
        let exception = exit.message.as_deref().and_then(last_exception);
        let exit = format!("exited with status {} ({reason})", exit.exit_code);
        return Some(InstanceReport::cause(exit, exception.as_deref()));
    }

    let waiting = container.state.as_ref()?.waiting.as_ref()?;
    let reason = waiting.reason.as_deref()?;
    let message = waiting.message.as_deref().unwrap_or_default();

    let is_failure = !matches!(reason, "" | "ContainerCreating" | "PodInitializing");
    is_failure.then(|| format!("cannot start ({reason}): {message}"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn reports_the_cause_of_a_failure() {
        let failure = |status: Value| {
            let pod = json!({"metadata": {}, "spec": {"containers": []}, "status": {"containerStatuses": [status]}});
            report(&serde_json::from_value(pod).unwrap(), 1).failure
        };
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

    #[test]
    fn reports_a_crash_loop_with_its_exception() {
        let waiting = json!({"waiting": {"reason": "CrashLoopBackOff"}});
        let recovered = json!({"running": {"startedAt": "2026-01-05T10:01:00Z"}});
        let cause = "exited with status 1 (Error); last exception: KeyError: 'a'";

        for (restarts, state, expected) in [
            (1, &waiting, None),
            (2, &waiting, Some(cause)),
            (3, &recovered, None),
        ] {
            let exit = json!({"exitCode": 1, "reason": "Error", "message": "  File \"a.py\", line 1\nKeyError: 'a'\n",
                "startedAt": "2026-01-05T10:00:00Z", "finishedAt": "2026-01-05T10:00:08Z"});
            let status = json!({"restartCount": restarts, "state": state, "lastState": {"terminated": exit}});
            let pod =
                json!({"metadata": {}, "spec": {}, "status": {"containerStatuses": [status]}});

            let report = report(&serde_json::from_value(pod).unwrap(), 1);
            assert_eq!(report.crash_loop.as_deref(), expected, "{restarts}");
        }
    }

    #[test]
    fn pod_that_has_ended_gives_up_its_place() {
        for (phase, expected) in [
            ("Pending", true),
            ("Running", true),
            ("Succeeded", false),
            ("Failed", false),
        ] {
            let labels =
                json!({SINGLETON_LABEL: "true", PROCESS_LABEL: "web", REVISION_LABEL: "1"});
            let pod = json!({"metadata": {"labels": labels, "annotations": {APPLICATION_UID_ANNOTATION: "1"}},
                "spec": {}, "status": {"phase": phase, "podIP": "10.244.0.7"}});
            let pod = serde_json::from_value(pod).unwrap();

            assert_eq!(is_live(&pod), expected, "{phase}");
            assert_eq!(singleton(&pod).is_some(), expected, "{phase}");
        }
    }
}
