//! Lets one instance of a new revision become ready before the others start.
//!
//! Many programs migrate their schema when they start, and not every migration tool locks the database. The instances
//! that start later find the schema current.

use std::collections::BTreeMap;

use dujiang_api::ConditionStatus;
use dujiang_api::application::Application;
use dujiang_api::application::instances::{ApplicationStatus, InstanceSet};
use dujiang_api::application::process::WEB;
use dujiang_types::DcId;

use super::host_state::HostState;

/// The first instance of a revision, on a host that reports.
pub(super) struct Starter<'a> {
    pub(super) dc: &'a DcId,
    pub(super) host: &'a HostState,
    pub(super) set: InstanceSet,
    number: u16,
}

/// Whether the instances of `revision` wait for the first instance now. A canary has no workers, so a first instance
/// that is a worker starts only after the promotion.
pub(super) fn is_pending(application: &Application, revision: u64) -> bool {
    let status = &application.status;
    let first = status.first_instance.as_ref();

    first.is_some_and(|first| first.revision == revision)
        && status.template(revision).is_some_and(|template| {
            template.first_process() == Some(WEB) || *template == application.spec.template()
        })
}

/// The status and reason for the application's condition while `revision` waits for its first instance.
pub(super) fn progress(revision: u64) -> (ConditionStatus, String) {
    let reason = format!("revision {revision} is starting its first instance");
    (ConditionStatus::Unknown, reason)
}

/// The first instance that the application's status names; `None` until a reporting host has been chosen.
pub(super) fn starter<'a>(
    application: &Application,
    hosts: &'a BTreeMap<DcId, Vec<HostState>>,
) -> Option<Starter<'a>> {
    let status = &application.status;
    let first = status.first_instance.as_ref()?;
    let (dc, host) = all_hosts(hosts).find(|(_, host)| first.host.as_ref() == Some(&host.name))?;
    let set = status.set_in(dc, first.revision)?;

    let process = status.template(first.revision)?.first_process()?;
    let mut numbers = if process == WEB {
        application.web_numbers(&host.name, set)
    } else {
        let mut groups = application.workers(&host.name, set).into_iter();
        groups.find(|group| group.name == process)?.numbers
    };
    let number = numbers.next()?;
    Some(Starter {
        dc,
        host,
        set,
        number,
    })
}

/// Ends the wait in the next `status` of `application` if the first instance is ready, or its revision is gone.
/// Otherwise chooses the instance's host, unless the chosen host still reports.
pub(super) fn update(
    status: &mut ApplicationStatus,
    application: &Application,
    hosts: &BTreeMap<DcId, Vec<HostState>>,
) {
    let Some(mut first) = status.first_instance.take() else {
        return;
    };

    let report =
        starter(application, hosts).and_then(|starter| starter.host.instances.get(&starter.number));
    let is_ready =
        report.is_some_and(|report| report.is_healthy() && report.revision == first.revision);
    if is_ready || status.template(first.revision).is_none() {
        return;
    }

    let suitable = all_hosts(hosts).filter(|(dc, _)| status.set_in(dc, first.revision).is_some());
    let best = suitable.min_by_key(|(_, host)| first.host.as_ref() != Some(&host.name));
    // A new leader has no reports yet, which must not stop the instance.
    if let Some((_, host)) = best {
        first.host = Some(host.name.clone());
    }
    status.first_instance = Some(first);
}

pub(super) fn all_hosts(
    hosts: &BTreeMap<DcId, Vec<HostState>>,
) -> impl Iterator<Item = (&DcId, &HostState)> {
    let by_dc = hosts.iter();
    by_dc.flat_map(|(dc, hosts)| hosts.iter().map(move |host| (dc, host)))
}
