//! Judges whether an application has instances for its requests, from its placement and the reports of its hosts.

use std::collections::BTreeSet;

use dujiang_api::application::Application;
use dujiang_api::application::instances::UPDATED;
use dujiang_api::protocol::AgentReport;
use dujiang_api::protocol::report::{InstanceReport, STABLE};
use dujiang_api::status::{ApplicationState, ApplicationView};
use dujiang_api::{Condition, ConditionStatus};
use dujiang_types::{DcId, HostId};
use jiff::Timestamp;

/// One instance that an application should have.
struct Instance<'a> {
    host: &'a HostId,
    dc: &'a DcId,
    is_web: bool,
    is_host_reporting: bool,
    report: Option<&'a InstanceReport>,
}

impl Instance<'_> {
    fn is_ready(&self) -> bool {
        self.report.is_some_and(|report| report.ready)
    }

    fn is_healthy(&self) -> bool {
        self.report.is_some_and(InstanceReport::is_healthy)
    }

    /// Why the instance has exited, cannot start or keeps crashing.
    fn failure(&self) -> Option<&str> {
        self.report?.fault()
    }
}

/// What an application's state depends on, apart from the application and the reports.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Circumstances<'a> {
    pub(crate) now: Timestamp,
    pub(crate) is_dev_test: bool,
    /// Whether a planned operation keeps a unit of the application closed, so that its instances may have no database.
    pub(crate) is_closed: bool,
    /// The data centers in which no host reports.
    pub(crate) silent_data_centers: &'a BTreeSet<DcId>,
}

/// The state of an application, or `None` if the application is not meant to serve: it is deleted, or was suspended
/// before it had a release. `fresh_report` gives a host's report, unless the report is stale.
pub(crate) fn view<'a>(
    application: &Application,
    fresh_report: impl Fn(&HostId) -> Option<&'a AgentReport>,
    circumstances: Circumstances,
) -> Option<ApplicationView> {
    let spec = &application.spec;
    if application.metadata.deleted_at.is_some() || spec.suspended && spec.release.is_none() {
        return None;
    }

    let mut instances = Vec::new();
    for (host, placement) in &application.status.placement {
        let set = application.routed_set(&placement.dc);
        let web = application.web_numbers(host, set);
        let agent = fresh_report(host);

        for number in application.instance_numbers(host, set) {
            let name = format!("{}-{number}", application.id());
            instances.push(Instance {
                host,
                dc: &placement.dc,
                is_web: web.contains(&number),
                is_host_reporting: agent.is_some(),
                report: agent.and_then(|agent| agent.instances.get(&name)),
            });
        }
    }

    let (state, detail) = if spec.suspended {
        let detail =
            "a failed first rollout suspends its application; deploy the application, or delete it";
        (ApplicationState::Suspended, detail.to_owned())
    } else {
        judge(application, &instances, circumstances)
    };

    Some(ApplicationView {
        name: application.name().to_owned(),
        scope: application.scope().clone(),
        dev_test: circumstances.is_dev_test,
        state,
        ready: instances.iter().filter(|one| one.is_healthy()).count(),
        desired: instances.len(),
        detail,
    })
}

/// The state of an active application, and the cause of that state.
fn judge(
    application: &Application,
    instances: &[Instance],
    circumstances: Circumstances,
) -> (ApplicationState, String) {
    let status = &application.status;
    let rollout = status
        .conditions
        .iter()
        .find(|condition| condition.kind == UPDATED);
    // The reason of a failed rollout continues with the last lines of the log.
    let rollout_failure = rollout
        .filter(|condition| condition.status == ConditionStatus::False)
        .and_then(|condition| condition.reason.lines().next());
    // The condition of a crash loop also names the process.
    let crash_loop = dujiang_control_core::conditions::find(&status.conditions, STABLE);
    let failure = instances.iter().find_map(Instance::failure);
    let failure = failure.map(|cause| crash_loop.map_or(cause, |condition| &condition.reason));

    // Ready workers answer no request. An application with neither kind of process runs only scheduled commands.
    let has_web = !application.spec.command.is_empty();
    let needed: Vec<&Instance> = instances
        .iter()
        .filter(|instance| instance.is_web || !has_web)
        .collect();
    let is_served = needed.iter().any(|one| one.is_ready()) || !has_web && needed.is_empty();

    if is_served {
        // A lost data center is one problem of the platform, and not one more of every application.
        let silent = instances.iter().find(|one| {
            !one.is_host_reporting && !circumstances.silent_data_centers.contains(one.dc)
        });
        return match (rollout_failure, failure, silent) {
            (Some(cause), ..) => (ApplicationState::RolloutFailed, cause.to_owned()),
            (None, Some(cause), _) => (ApplicationState::Reduced, cause.to_owned()),
            (None, None, Some(Instance { host, .. })) => (
                ApplicationState::Reduced,
                format!("the host {host} does not report"),
            ),
            (None, None, None) => (ApplicationState::Ready, String::new()),
        };
    }

    let cause = rollout_failure
        .or(failure)
        .or(status.placement_error.as_deref());
    let state = if circumstances.is_closed {
        ApplicationState::Closed
    } else if !needed.is_empty() && needed.iter().all(|one| !one.is_host_reporting) {
        ApplicationState::Unknown
    } else if cause.is_none() && is_starting(application, rollout, circumstances.now) {
        ApplicationState::Starting
    } else {
        ApplicationState::Unavailable
    };

    let note = needed
        .iter()
        .find_map(|one| Some(one.report?.note.as_str()));
    (state, cause.or(note).unwrap_or_default().to_owned())
}

/// Whether the application's rollout is in progress, and within the time that its instances have to become ready.
fn is_starting(application: &Application, rollout: Option<&Condition>, now: Timestamp) -> bool {
    // The release command of a first rollout has a timeout of its own.
    if application.spec.held_by.is_some() {
        return true;
    }

    let template = application.spec.template();
    rollout.is_none_or(|condition| {
        condition.status == ConditionStatus::Unknown
            && now <= condition.since + template.start_timeout()
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const NOW: &str = "2026-01-05T10:00:10Z";

    /// The state of an application with one instance on each of the hosts `a` and `b`. A report of `null` is a silent host.
    /// The host `a` is alone in its data center.
    fn state(
        spec: &Value,
        rollout: (&str, &str),
        reports: [&Value; 2],
    ) -> Option<ApplicationState> {
        let place =
            |dc: &str| json!({"dc": dc, "has_replica": false, "cache_port": 1, "ports": [2, 3]});
        let mut application = json!({"apiVersion": "dujiang/v1", "kind": "Application",
            "metadata": {"name": "shop", "scope": "union/core/production"},
            "spec": {"command": "shop", "data_centers": ["a", "b"], "instances": 1, "routes": []},
            "status": {"placement": {"a": place("a"), "b": place("b")},
                "conditions": [{"type": UPDATED, "status": rollout.0, "reason": "why\nlog", "since": rollout.1}]}});
        for (field, value) in spec.as_object().unwrap() {
            application["spec"][field] = value.clone();
        }

        let agents = reports.map(|report| {
            let agent = json!({"dc": "a", "session": "s", "sequence": 1, "units": {}, "renew": {}, "instances": {"shop-0": report}});
            (!report.is_null()).then(|| serde_json::from_value::<AgentReport>(agent).unwrap())
        });
        let circumstances = Circumstances {
            now: NOW.parse().unwrap(),
            is_dev_test: false,
            is_closed: false,
            silent_data_centers: &BTreeSet::from(["a".parse().unwrap()]),
        };

        let application: Application = serde_json::from_value(application).unwrap();
        let fresh_report = |host: &HostId| agents[usize::from(host.as_str() == "b")].as_ref();
        view(&application, fresh_report, circumstances).map(|view| view.state)
    }

    #[test]
    fn an_application_serves_only_with_a_ready_instance() {
        use ApplicationState::{
            Ready, Reduced, RolloutFailed, Starting, Suspended, Unavailable, Unknown,
        };
        let report = |ready: bool, failure: Option<&str>| json!({"address": "10.0.0.1:80", "ready": ready, "starts": 1, "note": "", "failure": failure});
        let up = &report(true, None);
        let pending = &report(false, None);
        let crashed = &report(false, Some("exited with status 1"));
        let mut between_crashes = up.clone();
        between_crashes["crash_loop"] = "exited with status 1".into();
        let silent = &Value::Null;
        let long_ago = "2026-01-05T08:00:00Z";

        for (rollout, reports, expected) in [
            (("True", long_ago), [up, up], Ready),
            (("True", long_ago), [up, crashed], Reduced),
            (("True", long_ago), [up, &between_crashes], Reduced),
            (("True", long_ago), [up, silent], Reduced),
            (("True", long_ago), [silent, up], Ready),
            (("False", NOW), [up, up], RolloutFailed),
            (("Unknown", NOW), [pending, pending], Starting),
            (("Unknown", long_ago), [pending, pending], Unavailable),
            (("Unknown", NOW), [pending, crashed], Unavailable),
            (("False", NOW), [pending, pending], Unavailable),
            (("True", long_ago), [pending, silent], Unavailable),
            (("True", long_ago), [silent, silent], Unknown),
        ] {
            let actual = state(&json!({}), rollout, reports);
            assert_eq!(actual, Some(expected), "{rollout:?} {reports:?}");
        }

        let release = json!({"name": "shop-1", "package_sha256": "00"});
        let failed_first_rollout = json!({"suspended": true, "release": release});
        let suspended = |spec: &Value| state(spec, ("False", NOW), [silent, silent]);
        assert_eq!(suspended(&failed_first_rollout), Some(Suspended));
        assert_eq!(suspended(&json!({"suspended": true})), None);
    }
}
