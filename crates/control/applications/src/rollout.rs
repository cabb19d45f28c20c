//! The rollout state machine, which replaces an application's instances without failing requests.
//!
//! In one data center at a time, the state machine:
//!
//! 1. starts the new instances beside the old instances,
//! 2. switches the routes once all new instances are ready,
//! 3. stops the old instances once every gateway has the new routes.
//!
//! For example, `orders` changes from revision 4 to revision 5 at 14:00. In chengdu-1, two new instances are ready at
//! 14:01 and take the requests, and the two old instances stop. Only then does chengdu-2 begin. If revision 5 never
//! becomes ready in chengdu-1, revision 4 keeps serving everywhere.
//!
//! A canary instead starts in all data centers, after its [first instance](first_instance) is ready. When the spec takes on the canary's template, the canary
//! replaces all old instances at once.

mod first_instance;
mod host_state;
mod members;

use std::collections::BTreeMap;
use std::slice;

use dujiang_api::application::instances::{
    ApplicationStatus, DataCenterInstances, Endpoint, FIRST_WORKER, InstanceSet, InstanceTemplate,
    UPDATED,
};
use dujiang_api::application::{Application, paths};
use dujiang_api::protocol::report::{Dependency, InstanceReport};
use dujiang_api::{Condition, ConditionStatus};
use dujiang_control_core::conditions;
use dujiang_types::DcId;
use dujiang_types::validation::join;
use jiff::Timestamp;

pub(crate) use self::host_state::HostState;
pub(crate) use self::members::update_member_addresses;

/// Whether the application's rollout has finished: the instances of the current spec have become ready in every data
/// center. This does not say that they are still healthy.
pub(crate) fn is_complete(
    Application {
        metadata, status, ..
    }: &Application,
) -> bool {
    status.observed_generation == metadata.generation
        && conditions::is_met(&status.conditions, UPDATED)
}

/// Advances an application's rollout by one step, and returns the new status. A data center without a reporting host is
/// skipped until one of its hosts reports.
pub(crate) fn advance(
    application: &Application,
    hosts: &BTreeMap<DcId, Vec<HostState>>,
    now: Timestamp,
) -> ApplicationStatus {
    if !application.is_active() {
        return suspended(application, now);
    }

    let spec = &application.spec;
    let generation = application.metadata.generation;
    let mut status = application.status.clone();
    let revision = status.revision_for(&spec.template(), spec.workload(), generation);
    status
        .data_centers
        .retain(|dc, _| spec.data_centers.contains(dc));
    for dc in &spec.data_centers {
        let initial = DataCenterInstances {
            serving: InstanceSet { revision, first: 0 },
            idle: None,
        };
        status.data_centers.entry(dc.clone()).or_insert(initial);
    }
    let mut previous = conditions::find(&status.conditions, UPDATED).cloned();
    if status.observed_generation != generation {
        previous = None;
    }
    let candidate = status
        .canary
        .as_ref()
        .map(|canary| canary.revision)
        .filter(|candidate| *candidate != revision);
    let next = candidate.unwrap_or(revision);
    if !awaits_download(&status, hosts, next) {
        status.target_revision = status.needs_lease().then_some(next);
    }
    let rollout = Rollout {
        application,
        all_hosts: hosts,
        revision: next,
        previous: previous.as_ref(),
        now,
    };
    let mut reporting = status
        .data_centers
        .iter_mut()
        .filter_map(|(dc, state)| Some((dc, state, hosts.get(dc)?)));
    let progress = if spec.members.is_some() {
        let progress = rollout.replace_members(&mut status.data_centers);
        if let Some(canary) = &mut status.canary {
            canary.is_ready = progress.is_none();
        }
        progress.or_else(|| {
            candidate.map(|candidate| {
                (
                    ConditionStatus::Unknown,
                    format!("revision {candidate} runs as a canary"),
                )
            })
        })
    } else if candidate.is_some()
        && let Some(canary) = status.canary.as_mut()
    {
        let pending: Vec<_> = reporting
            .filter_map(|(dc, state, hosts)| rollout.start_canary(dc, state, hosts))
            .collect();
        canary.is_ready = pending.is_empty() && !hosts.is_empty();

        let pending = pending
            .into_iter()
            .min_by_key(|(state, _)| *state != ConditionStatus::False);
        pending.or_else(|| {
            Some((
                ConditionStatus::Unknown,
                format!("revision {} runs as a canary", canary.revision),
            ))
        })
    } else if status.canary.is_some() {
        // A promoted canary already has all requests, so an order among data centers would protect no request.
        reporting
            .filter_map(|(dc, state, hosts)| rollout.step(dc, state, hosts))
            .min_by_key(|(state, _)| *state != ConditionStatus::False)
    } else {
        reporting.find_map(|(dc, state, hosts)| rollout.step(dc, state, hosts))
    };
    let (state, reason) =
        progress.unwrap_or_else(|| final_state(application, &status, hosts, revision));
    let since = previous
        .filter(|condition| condition.reason == reason)
        .map_or(now, |condition| condition.since);
    status.conditions = vec![Condition {
        kind: UPDATED.to_owned(),
        status: state,
        reason,
        since,
    }];
    status.observed_generation = generation;

    remove_unused_revisions(&mut status, revision, candidate);
    first_instance::update(&mut status, application, hosts);
    status
}

/// Whether the singleton of the revision `next` still lacks its release on the singleton's host. The old singleton serves
/// meanwhile, because gateways hold requests only for a limited time.
fn awaits_download(
    status: &ApplicationStatus,
    hosts: &BTreeMap<DcId, Vec<HostState>>,
    next: u64,
) -> bool {
    let release_of = |revision| {
        let template = status.template(revision)?;
        template.singleton.then_some(&template.release)
    };
    let releases = status
        .target_revision
        .and_then(release_of)
        .zip(release_of(next));
    let mut all = first_instance::all_hosts(hosts);
    let holder = all.find(|(_, host)| status.singleton_host() == Some(&host.name));

    releases.is_some_and(|(old, new)| new.is_some() && new != old)
        && holder.is_some_and(|(_, host)| {
            let mut reports = host.instances.range(..FIRST_WORKER);
            !reports.any(|(_, report)| {
                report.revision == next && report.note != Dependency::Release.note()
            })
        })
}

/// Describes an instance that has not received its current settings. Such an instance reopens a complete rollout.
pub(crate) fn outdated_settings(hosts: &BTreeMap<DcId, Vec<HostState>>) -> Option<String> {
    hosts.values().flatten().find_map(|host| {
        let mut reports = host.instances.values();
        let cause = reports.find_map(|report| report.settings_failure.as_ref())?;
        Some(format!(
            "an instance on {} runs with outdated settings: {cause}",
            host.name
        ))
    })
}

/// The status and reason for the application's condition once all reporting data centers run `revision`.
fn final_state(
    application: &Application,
    status: &ApplicationStatus,
    hosts: &BTreeMap<DcId, Vec<HostState>>,
    revision: u64,
) -> (ConditionStatus, String) {
    if let Some(reason) = outdated_settings(hosts) {
        return (ConditionStatus::False, reason);
    }

    let spec = &application.spec;
    match spec.data_centers.iter().find(|dc| !hosts.contains_key(*dc)) {
        Some(dc) => (
            ConditionStatus::Unknown,
            absence(dc, status, hosts.is_empty()),
        ),
        None if spec.is_singleton() => (
            ConditionStatus::True,
            format!("revision {revision} is deployed as a singleton"),
        ),
        None => (
            ConditionStatus::True,
            format!(
                "revision {revision} runs in its data centers: {}",
                join(&spec.data_centers)
            ),
        ),
    }
}

/// Keeps only the revisions that have instances, the `revision` of the spec, and the `candidate` of a canary.
fn remove_unused_revisions(status: &mut ApplicationStatus, revision: u64, candidate: Option<u64>) {
    let sets = || {
        status
            .data_centers
            .values()
            .flat_map(|sets| sets.idle.into_iter().chain([sets.serving]))
    };
    status.revisions.retain(|kept| {
        kept.number == revision
            || Some(kept.number) == candidate
            || sets().any(|set| set.revision == kept.number)
    });
}

/// Explains why the rollout skips a data center. Workflows do not wait for that data center if the text starts with "no
/// host in".
fn absence(dc: &DcId, status: &ApplicationStatus, runs_nowhere: bool) -> String {
    let summary = if runs_nowhere {
        "waiting for a host".to_owned()
    } else {
        format!("no host in {dc} runs its instances yet")
    };

    match &status.placement_error {
        Some(cause) => format!("{summary}: {cause}"),
        None => summary,
    }
}

/// Returns the status of a suspended or deleted application. The status has no revisions, so that only the next spec
/// runs when the application resumes.
fn suspended(application: &Application, now: Timestamp) -> ApplicationStatus {
    let reason = if application.metadata.deleted_at.is_some() {
        "the application is deleted; `dujiang undelete` restores it"
    } else {
        "the application is suspended; deploy it, or promote a release"
    }
    .to_owned();
    let previous = application
        .status
        .conditions
        .iter()
        .find(|condition| condition.reason == reason);
    let since = previous.map_or(now, |condition| condition.since);

    ApplicationStatus {
        observed_generation: application.metadata.generation,
        last_revision: application.status.last_revision,
        flows: application.status.flows.clone(),
        // The lease must end before the singletons start again.
        singleton: application.status.singleton.clone(),
        // The members must return to their volumes.
        members: application.status.members.clone(),
        member_backups: application.status.member_backups.clone(),
        // A durable cache needs its hosts and ports until its final backup.
        placement: if application.runs_cache() {
            application.status.placement.clone()
        } else {
            BTreeMap::new()
        },
        conditions: vec![Condition {
            kind: UPDATED.to_owned(),
            status: ConditionStatus::False,
            reason,
            since,
        }],
        ..ApplicationStatus::default()
    }
}

/// Updates the Pod endpoints in an application's status to the ready Pods that each host reports for a revision.
///
/// If a host reports no ready Pod of a revision, its previous endpoints are kept. The host's agent may have restarted
/// or lost contact with Kubernetes, and gateways probe the endpoints anyway.
pub(crate) fn update_endpoints(
    status: &mut ApplicationStatus,
    hosts: &BTreeMap<DcId, Vec<HostState>>,
) {
    let runs_pods = |revision| {
        status
            .template(revision)
            .is_some_and(|template| template.image.is_some())
    };
    let reports = hosts.values().flatten().flat_map(|host| {
        host.instances
            .range(..FIRST_WORKER)
            .map(move |(_, report)| (host, report))
    });

    let ready = reports.filter(|(_, report)| report.ready);
    let mut endpoints: Vec<_> = ready
        .map(|(host, instance)| Endpoint {
            host: host.name.clone(),
            revision: instance.revision,
            address: instance.address,
        })
        .collect();
    let is_replaced = |old: &Endpoint| {
        endpoints
            .iter()
            .any(|new| (&new.host, new.revision) == (&old.host, old.revision))
    };

    endpoints.extend(
        status
            .endpoints
            .iter()
            .filter(|old| !is_replaced(old))
            .cloned()
            .collect::<Vec<_>>(),
    );
    endpoints.retain(|endpoint| runs_pods(endpoint.revision));
    endpoints.sort();
    status.endpoints = endpoints;
}

/// The end of a failure's description, if the instance with this `report` could not write some paths.
fn advice(report: Option<&InstanceReport>, template: Option<&InstanceTemplate>) -> String {
    let is_pod = template.is_some_and(|template| template.image.is_some());
    match report.map_or_default(|report| report.refused_writes.as_slice()) {
        [] => String::new(),
        refused if is_pod => format!("; {}", paths::advice_for_pod(refused)),
        refused => format!("; {}", paths::advice(refused)),
    }
}

struct Rollout<'a> {
    all_hosts: &'a BTreeMap<DcId, Vec<HostState>>,
    application: &'a Application,
    revision: u64,
    previous: Option<&'a Condition>,
    now: Timestamp,
}

impl Rollout<'_> {
    /// Advances the rollout in one data center. Returns the status and reason for the application's condition, or
    /// `None` if the data center is done.
    fn step(
        &self,
        dc: &DcId,
        state: &mut DataCenterInstances,
        hosts: &[HostState],
    ) -> Option<(ConditionStatus, String)> {
        let revision = self.revision;
        match state.idle {
            None if state.serving.revision == revision => {
                return self.not_ready(dc, state.serving, hosts);
            }
            None => state.idle = Some(state.serving.successor(revision)),
            Some(new) if new.revision == revision => {
                if let Some(waiting) = self.not_ready(dc, new, hosts) {
                    return Some(waiting);
                }
                *state = DataCenterInstances {
                    serving: new,
                    idle: Some(state.serving),
                };
            }
            Some(_) if hosts.iter().all(|host| host.has_current_routes) => state.idle = None,
            Some(_) => {}
        }

        Some((
            ConditionStatus::Unknown,
            format!("replacing the instances in {dc}"),
        ))
    }

    /// Starts the canary's instances in one data center. Works like [`Self::step`], but never switches the serving
    /// instances to the canary.
    fn start_canary(
        &self,
        dc: &DcId,
        state: &mut DataCenterInstances,
        hosts: &[HostState],
    ) -> Option<(ConditionStatus, String)> {
        match state.idle {
            _ if state.serving.revision == self.revision => {
                self.not_ready(dc, state.serving, hosts)
            }
            Some(set) if set.revision == self.revision => self.not_ready(dc, set, hosts),
            _ => self.step(dc, state, hosts),
        }
    }

    /// Describes the host that `set` lacks for its singletons or its volume. Without that host, the set has no instance
    /// that could fail, and would count as ready.
    fn missing_host(&self, set: InstanceSet) -> Option<String> {
        let status = &self.application.status;
        let template = status.template(set.revision)?;
        let is_suitable = |host: &HostState| {
            (!template.needs_lease() || status.singleton_host() == Some(&host.name))
                && (template.volume.is_none() || status.mounts_on(&host.name))
        };
        if self.all_hosts.values().flatten().any(is_suitable) {
            return None;
        }

        Some(match &status.placement_error {
            Some(cause) => format!("a host: {cause}"),
            None => "a host".to_owned(),
        })
    }

    /// The name under which an instance logs, such as `orders-0`, or `orders-64 (beat)` for a worker.
    fn instance_name(&self, host: &HostState, set: InstanceSet, number: u16) -> String {
        let workers = self.application.workers(&host.name, set);
        let group = workers.iter().find(|group| group.numbers.contains(&number));
        let process = group.map_or_default(|group| format!(" ({})", group.name));
        format!("{}-{number}{process}", self.application.name())
    }

    /// Returns the status and reason for the application's condition if an instance of `set` is not ready on some host.
    /// Returns `None` if all instances are ready.
    fn not_ready(
        &self,
        dc: &DcId,
        set: InstanceSet,
        hosts: &[HostState],
    ) -> Option<(ConditionStatus, String)> {
        let status = &self.application.status;
        let mut used = status
            .template(set.revision)
            .into_iter()
            .flat_map(|template| template.uses.keys());
        if let Some((name, cause)) = used.find_map(|name| status.binding_errors.get_key_value(name))
        {
            return Some((
                ConditionStatus::False,
                format!("revision {} cannot use {name}: {cause}", set.revision),
            ));
        }

        if let Some(missing) = self.missing_host(set) {
            return Some((
                ConditionStatus::Unknown,
                format!("revision {} is waiting for {missing}", set.revision),
            ));
        }

        // Every data center gives the same answer, so that the start timeout of the first instance is not reset.
        let is_first = first_instance::is_pending(self.application, set.revision);
        let (dc, hosts, set) = match first_instance::starter(self.application, self.all_hosts) {
            Some(starter) if is_first => (starter.dc, slice::from_ref(starter.host), starter.set),
            _ if is_first => return Some(first_instance::progress(set.revision)),
            _ => (dc, hosts, set),
        };

        let instances = hosts.iter().flat_map(|host| {
            let report = |number| {
                host.instances
                    .get(&number)
                    .filter(|report| report.revision == set.revision)
            };
            self.application
                .instance_numbers(&host.name, set)
                .into_iter()
                .map(move |number| (host, number, report(number)))
        });
        let waiting =
            instances.filter(|(.., report)| report.is_none_or(|report| !report.is_healthy()));
        let Some((host, number, report)) =
            waiting.min_by_key(|(.., report)| report.and_then(InstanceReport::fault).is_none())
        else {
            return is_first.then(|| first_instance::progress(set.revision));
        };
        if let Some(report) = report.filter(|report| report.waiting && report.failure.is_none()) {
            return Some((
                ConditionStatus::Unknown,
                format!("revision {} is {} in {dc}", set.revision, report.note),
            ));
        }

        let starting = if is_first {
            first_instance::progress(set.revision).1
        } else {
            format!("revision {} is starting in {dc}", set.revision)
        };
        let failed = format!("revision {} fails in {dc}:", set.revision);
        let template = status.template(set.revision);
        let advice = advice(report, template);
        // The first cause is kept, so that a crash loop does not rewrite the status.
        if let Some(previous) = self.previous.filter(|condition| {
            condition.reason.starts_with(&failed) && condition.reason.contains(&advice)
        }) {
            return Some((ConditionStatus::False, previous.reason.clone()));
        }
        let mut start_timeout = template.map_or_default(InstanceTemplate::start_timeout);
        if number >= FIRST_WORKER {
            // A busy worker is watched for this long before it counts as ready.
            start_timeout += 3 * dujiang_api::application::process::WORKER_MIN_READY;
        }
        let is_late = self.previous.is_some_and(|condition| {
            condition.reason == starting && condition.since + start_timeout < self.now
                || condition.reason.starts_with(&failed)
        });
        let late = || {
            format!(
                "is not ready within start_timeout_s: {}",
                report.map_or("it has not started", |report| &report.note)
            )
        };
        let log = report
            .and_then(|report| report.log_tail.as_ref())
            .filter(|log| !log.is_empty());
        let log = log.map_or_default(|log| format!("; last log lines:\n{log}"));
        Some(
            match report
                .and_then(|report| report.fault().map(str::to_owned))
                .or_else(|| is_late.then(late))
            {
                Some(cause) => {
                    let instance = self.instance_name(host, set, number);
                    let reason =
                        format!("{failed} {instance} on {} {cause}{advice}{log}", host.name);
                    (ConditionStatus::False, reason)
                }
                None => (ConditionStatus::Unknown, starting),
            },
        )
    }
}

#[cfg(test)]
mod tests;
