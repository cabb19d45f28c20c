//! Refuses a change that would start a singleton beside ordinary instances of the same process.
//!
//! Ordinary instances hold no lease, so nothing makes a singleton wait for them. They must have stopped before the change.

use dujiang_api::application::instances::InstanceTemplate;
use dujiang_api::application::process::WEB;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_types::HostId;

/// Fails if `new` makes a process of the stored application `old` a singleton while earlier instances may still run.
pub fn check_new_singletons(
    cluster: &Cluster,
    new: &ApplicationSpec,
    old: &Application,
) -> ApiResult<()> {
    check(new, old, || host_with_leftovers(cluster, old))
}

fn check(
    new: &ApplicationSpec,
    old: &Application,
    host_with_leftovers: impl Fn() -> Option<HostId>,
) -> ApiResult<()> {
    let name = old.name();
    let new = new.template();
    let declared = old.spec.template();
    let revisions = old.status.revisions.iter();
    let mut running: Vec<&InstanceTemplate> = revisions.map(|known| &known.template).collect();
    running.extend(old.is_active().then_some(&declared));

    for process in new.processes.keys().map(String::as_str).chain([WEB]) {
        // An unfinished rollout can always return to the singleton that the rollout replaces.
        let was_singleton = declared.is_singleton(process)
            || running.iter().any(|other| other.is_singleton(process));
        if was_singleton || !new.is_singleton(process) {
            continue;
        }

        if running.iter().any(|other| has_instances(other, process)) {
            return Err(rejected(format!(
                "the singleton {process} would run beside its old instances; first apply {name} with `suspended: true`, and then deploy again"
            )));
        }
        if let Some(host) = host_with_leftovers() {
            return Err(rejected(format!(
                "old instances of {name} have not stopped on {host}; wait, or remove that host if it is lost"
            )));
        }
    }

    Ok(())
}

fn has_instances(template: &InstanceTemplate, process: &str) -> bool {
    match template.processes.get(process) {
        Some(spec) => spec.worker_count(process) > 0,
        None => process == WEB && !template.command.is_empty(),
    }
}

/// A host that has reported an instance of a revision which the application has dropped. An old report counts too,
/// because a host that is cut off keeps running its instances.
fn host_with_leftovers(cluster: &Cluster, application: &Application) -> Option<HostId> {
    let cache = cluster.unguarded_snapshot();
    let observed = cluster.observed();
    let mut agents = observed.agents.iter();
    let found = agents.find(|(host, agent)| {
        let mut instances = agent.report.instances.iter();
        cache.hosts.contains_key(*host)
            && instances.any(|(name, report)| {
                name.rsplit_once('-').map(|(owner, _)| owner) == Some(application.id())
                    && report.revision != 0
                    && application.status.template(report.revision).is_none()
            })
    });
    found.map(|(host, _)| host.clone())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use dujiang_api::Kind as _;
    use jiff::Timestamp;
    use serde_json::{Value, json};

    use super::*;
    use crate::rollout::advance;

    fn spec(changes: &Value) -> ApplicationSpec {
        let mut spec = json!({"command": "a", "data_centers": [], "instances": 1, "routes": []});
        for (field, value) in changes.as_object().unwrap() {
            spec[field] = value.clone();
        }
        serde_json::from_value(spec).unwrap()
    }

    #[test]
    fn process_becomes_a_singleton_only_after_its_instances_have_stopped() {
        let worker = |singleton: bool| json!({"processes": {"beat": {"command": ["b"], "singleton": singleton}}});
        let plain = json!({});
        let single = json!({"singleton": true});
        let suspended = json!({"suspended": true});
        let both = json!({"singleton": true, "suspended": true});

        // The stored spec, a revision that still runs, the new spec, whether a host is stopping instances, the verdict.
        for (old, revision, new, is_stopping, is_allowed) in [
            (&plain, None, &single, false, false),
            (&plain, None, &both, false, false),
            (&worker(false), None, &worker(true), false, false),
            (&plain, Some(&worker(false)), &worker(true), false, false),
            (&suspended, Some(&plain), &single, false, false),
            (&suspended, None, &single, true, false),
            (&suspended, None, &single, false, true),
            (&plain, None, &worker(true), false, true),
            (&both, None, &single, true, true),
            (&single, None, &plain, true, true),
            (&plain, Some(&single), &single, true, true),
        ] {
            let status = spec(old).initial_status(Timestamp::UNIX_EPOCH);
            let mut application = Application::new("shop", spec(old), status);
            application.status = advance(&application, &BTreeMap::new(), Timestamp::UNIX_EPOCH);
            if let Some(revision) = revision {
                let template = spec(revision).template();
                let workload = application.spec.workload();
                application.status.revision_for(&template, workload, 1);
            }

            let host = || is_stopping.then(|| "a".parse().unwrap());
            let result = check(&spec(new), &application, host);
            assert_eq!(result.is_ok(), is_allowed, "{old} to {new}");
        }
    }
}
