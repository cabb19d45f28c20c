//! The conditions that tell of an application's crash loops and refused writes. Each exists only while its fault lasts.

use std::collections::BTreeMap;

use dujiang_api::application::instances::FIRST_WORKER;
use dujiang_api::application::process::WEB;
use dujiang_api::application::{Application, paths};
use dujiang_api::datacenter::DEV_TEST;
use dujiang_api::protocol::report::{InstanceReport, STABLE, WRITABLE};
use dujiang_api::{Condition, ConditionStatus};
use dujiang_control_core::{Cluster, conditions};
use dujiang_types::DcId;
use jiff::Timestamp;

use crate::rollout::HostState;

/// The most refused paths that a condition names.
const PATHS_MAX: usize = 5;

/// Whether the report tells of a fault that becomes a condition.
pub(crate) fn is_faulty(report: &InstanceReport) -> bool {
    report.crash_loop.is_some() || !report.refused_writes.is_empty()
}

/// Whether the condition is one of those that [`of`] returns.
pub(crate) fn is_fault(condition: &Condition) -> bool {
    [STABLE, WRITABLE].contains(&condition.kind.as_str())
}

/// The conditions for the faults that `hosts` report. The stored conditions of `application` supply the times.
pub(crate) fn of(
    application: &Application,
    hosts: &BTreeMap<DcId, Vec<HostState>>,
    now: Timestamp,
) -> Vec<Condition> {
    let old = &application.status.conditions;
    if !application.is_active() {
        return Vec::new();
    }
    // A new leader has no reports yet, which does not show that a fault has ended.
    if hosts.is_empty() {
        return old.iter().filter(|old| is_fault(old)).cloned().collect();
    }

    let mut refused: Vec<String> = hosts
        .values()
        .flatten()
        .flat_map(|host| host.instances.values())
        .flat_map(|report| report.refused_writes.clone())
        .collect();
    refused.sort();
    refused.dedup();
    refused.truncate(PATHS_MAX);

    let reasons = [
        (STABLE, crash_loop(application, hosts)),
        (
            WRITABLE,
            (!refused.is_empty()).then(|| match application.spec.image {
                Some(_) => paths::advice_for_pod(&refused),
                None => paths::advice(&refused),
            }),
        ),
    ];
    reasons
        .into_iter()
        .filter_map(|(kind, reason)| {
            Some(conditions::renewed(
                old,
                kind,
                (ConditionStatus::False, reason?),
                now,
            ))
        })
        .collect()
}

/// Describes an instance that is in a crash loop.
fn crash_loop(application: &Application, hosts: &BTreeMap<DcId, Vec<HostState>>) -> Option<String> {
    let mut loops = Vec::new();
    for (dc, host) in hosts
        .iter()
        .flat_map(|(dc, hosts)| hosts.iter().map(move |host| (dc, host)))
    {
        let sets = application.status.instances_in(dc);
        let workers: Vec<_> = sets
            .idle
            .into_iter()
            .chain([sets.serving])
            .flat_map(|set| application.workers(&host.name, set))
            .collect();

        for (number, report) in &host.instances {
            let Some(cause) = &report.crash_loop else {
                continue;
            };
            let process = match workers.iter().find(|group| group.numbers.contains(number)) {
                Some(group) => group.name,
                None if *number < FIRST_WORKER => WEB,
                // The worker has been removed, and is about to stop.
                None => continue,
            };
            let (revision, host) = (report.revision, &host.name);
            loops.push((
                format!("the process {process} of revision {revision} keeps crashing on {host}:"),
                cause,
            ));
        }
    }

    // The first cause is kept, so that a message with a time or an id does not rewrite the status at each crash.
    if let Some(old) = conditions::find(&application.status.conditions, STABLE)
        && loops
            .iter()
            .any(|(instance, _)| old.reason.starts_with(instance))
    {
        return Some(old.reason.clone());
    }
    loops
        .first()
        .map(|(instance, cause)| format!("{instance} {cause}"))
}

pub(crate) fn has_crash_loop(application: &Application) -> bool {
    conditions::find(&application.status.conditions, STABLE).is_some()
}

/// Publishes the metric of crash loops, with one sample for each application that has the condition.
pub(crate) fn publish(cluster: &Cluster) {
    let cache = cluster.unguarded_snapshot();
    let samples = cache
        .applications
        .values()
        .filter(|application| {
            has_crash_loop(application) && !cache.is_in_zone(application.scope(), DEV_TEST)
        })
        .map(|application| (vec![("application", application.id().to_owned())], 1.0));

    cluster.metrics.set_gauge(
        "application_crash_looping",
        "1 while an instance of an application outside the zone dev-test is in a crash loop",
        samples.collect(),
    );
}

#[cfg(test)]
mod tests {
    use dujiang_api::Kind as _;
    use dujiang_api::application::ApplicationSpec;
    use serde_json::json;

    use super::*;
    use crate::rollout;

    #[test]
    fn crash_loop_fails_a_rollout_although_the_instance_is_ready() {
        let now = Timestamp::UNIX_EPOCH;
        let spec = json!({"command": "a", "data_centers": ["a"], "instances": 1, "routes": []});
        let spec: ApplicationSpec = serde_json::from_value(spec).unwrap();
        let mut application = Application::new("shop", spec.clone(), spec.initial_status(now));
        // The revision's first instance has been ready.
        application.status.revision_for(
            &spec.template(),
            spec.workload(),
            application.metadata.generation,
        );
        application.status.first_instance = None;

        let mut advance = |refused_writes: &[&str]| {
            let report = json!({"address": "127.0.0.1:1", "ready": true, "starts": 4, "note": "", "revision": 1,
                "crash_loop": "exited with status 1", "refused_writes": refused_writes});
            let host = HostState {
                name: "a".parse().unwrap(),
                instances: [(0, serde_json::from_value(report).unwrap())].into(),
                has_current_routes: true,
            };
            let hosts = [("a".parse().unwrap(), vec![host])].into();
            application.status = rollout::advance(&application, &hosts, now);
            application.status.conditions[0].clone()
        };

        let failed = advance(&[]);
        assert_eq!(failed.status, ConditionStatus::False, "{failed:?}");
        assert!(
            failed.reason.ends_with("exited with status 1"),
            "{failed:?}"
        );

        let advice = paths::advice(&["/data/".to_owned()]);
        assert!(advance(&["/data/"]).reason.contains(&advice));
    }
}
