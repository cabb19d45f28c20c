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
//! A canary instead starts in all data centers at once. When the spec takes on the canary's template, the canary
//! replaces all old instances at once.

use std::collections::BTreeMap;

use dujiang_api::instances::{
    ApplicationStatus, DataCenterInstances, Endpoint, FIRST_WORKER, InstanceSet, InstanceTemplate,
    UPDATED,
};
use dujiang_api::platform::Application;
use dujiang_api::report::InstanceReport;
use dujiang_api::{Condition, ConditionStatus};
use dujiang_types::{DcId, HostId};
use jiff::{SignedDuration, Timestamp};

/// How long a rolling update waits for lagging members, before it also restarts the members that cannot commit.
const STALL_MIN: SignedDuration = SignedDuration::from_secs(30);

/// What one host last reported about an application's instances, and whether the host's gateway has the current routing
/// table.
#[derive(Debug)]
pub(crate) struct HostState {
    pub(crate) name: HostId,
    /// The host's reports of the application's instances, by instance number.
    pub(crate) instances: BTreeMap<u16, InstanceReport>,
    /// Whether the host's gateway has the current routing table, or is down.
    pub(crate) has_current_routes: bool,
}

/// Whether the application's rollout has finished: the instances of the current spec have become ready in every data
/// center. This does not say that they are still healthy.
pub(crate) fn is_complete(
    Application {
        metadata, status, ..
    }: &Application,
) -> bool {
    status.observed_generation == metadata.generation
        && status
            .conditions
            .iter()
            .any(|condition| condition.status == ConditionStatus::True)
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
    let revision = status.revision_for(&spec.template(), generation);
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
    let mut previous = status.conditions.pop();
    if status.observed_generation != generation {
        previous = None;
    }
    let candidate = status
        .canary
        .as_ref()
        .map(|canary| canary.revision)
        .filter(|candidate| *candidate != revision);
    status.target_revision = status
        .needs_lease()
        .then_some(candidate.unwrap_or(revision));
    let rollout = Rollout {
        application,
        all_hosts: hosts,
        revision: candidate.unwrap_or(revision),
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
    status
}

/// The status and reason for the application's condition once all reporting data centers run `revision`.
fn final_state(
    application: &Application,
    status: &ApplicationStatus,
    hosts: &BTreeMap<DcId, Vec<HostState>>,
    revision: u64,
) -> (ConditionStatus, String) {
    let spec = &application.spec;
    match spec.data_centers.iter().find(|dc| !hosts.contains_key(*dc)) {
        Some(dc) => (
            ConditionStatus::Unknown,
            absence(dc, status, hosts.is_empty()),
        ),
        None if spec.singleton => (
            ConditionStatus::True,
            format!("revision {revision} is deployed as a singleton"),
        ),
        None => (
            ConditionStatus::True,
            format!("revision {revision} runs in all data centers"),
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

    /// Advances the rolling update of an application's members, each of which restarts in place. Returns the status and
    /// reason for the application's condition, or `None` if all reporting members run the revision and have caught up.
    ///
    /// A member stops only while all others have caught up, unless stopping the member cannot make matters worse: the
    /// cluster has never started, the member has crashed, or the member has not served for a while, as with a full volume.
    fn replace_members(
        &self,
        states: &mut BTreeMap<DcId, DataCenterInstances>,
    ) -> Option<(ConditionStatus, String)> {
        let status = &self.application.status;
        let volume = |dc: &DcId| {
            let mut members = status.members.as_ref()?.routes.members.iter();
            Some(members.find(|member| member.dc == *dc)?.volume)
        };
        let report = |dc: &DcId| {
            let set = states.get(dc)?.serving;
            let report = self.all_hosts.get(dc)?.first()?.instances.get(&set.first)?;

            // A process that still runs on a replaced volume is about to stop, however healthy that process is.
            let member = report.member.as_ref();
            let is_replaced = member.is_some_and(|member| Some(member.volume) != volume(dc));
            (report.revision == set.revision && !is_replaced).then_some(report)
        };
        let health = |dc: &DcId| Some(&report(dc)?.member.as_ref()?.health);
        let can_commit = |dc: &DcId| health(dc).is_some_and(|health| health.serves(false));
        let lagging_other = |own: &DcId| {
            states
                .keys()
                .find(|dc| *dc != own && !report(dc).is_some_and(|report| report.ready))
        };

        let is_new = !status
            .members
            .as_ref()
            .is_some_and(|set| set.is_initialized);
        let has_waited = self
            .previous
            .is_some_and(|condition| condition.since + STALL_MIN < self.now);
        let updated_can_commit = states
            .iter()
            .all(|(dc, state)| state.serving.revision != self.revision || can_commit(dc));
        let is_stalled = has_waited && (updated_can_commit || !states.keys().any(can_commit));
        let may_stop = |dc: &DcId| {
            let has_crashed =
                report(dc).is_some_and(|report| report.failure.is_some()) && !can_commit(dc);
            is_new
                || has_crashed
                || lagging_other(dc).is_none()
                || is_stalled && health(dc).is_some() && !can_commit(dc)
        };

        let outdated = || {
            states
                .iter()
                .filter(|(_, state)| state.serving.revision != self.revision)
                .map(|(dc, _)| dc)
        };
        // The writer restarts last, so that applications see only one change of the writer.
        let next = outdated()
            .filter(|dc| may_stop(dc))
            .min_by_key(|dc| health(dc).is_some_and(|health| health.writer));
        if let Some(dc) = next.cloned() {
            states.get_mut(&dc)?.serving.revision = self.revision;
            return Some((
                ConditionStatus::Unknown,
                format!("replacing the instances in {dc}"),
            ));
        }

        let starting = states
            .iter()
            .filter(|(_, state)| state.serving.revision == self.revision)
            .find_map(|(dc, state)| self.not_ready(dc, state.serving, self.all_hosts.get(dc)?));
        starting.or_else(|| {
            let lagging = lagging_other(outdated().next()?)?;
            Some((
                ConditionStatus::Unknown,
                format!("the update waits until the member in {lagging} has caught up"),
            ))
        })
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
        let waiting = instances.filter(|(.., report)| report.is_none_or(|report| !report.ready));
        let (host, number, report) = waiting
            .min_by_key(|(.., report)| report.is_none_or(|report| report.failure.is_none()))?;
        if let Some(report) = report.filter(|report| report.waiting && report.failure.is_none()) {
            return Some((
                ConditionStatus::Unknown,
                format!("revision {} is {} in {dc}", set.revision, report.note),
            ));
        }

        let starting = format!("revision {} is starting in {dc}", set.revision);
        let failed = format!("revision {} fails in {dc}:", set.revision);
        // The first cause is kept, so that a crash loop does not rewrite the status.
        if let Some(previous) = self
            .previous
            .filter(|condition| condition.reason.starts_with(&failed))
        {
            return Some((ConditionStatus::False, previous.reason.clone()));
        }
        let template = self.application.status.template(set.revision);
        let start_timeout = template
            .map(InstanceTemplate::start_timeout)
            .unwrap_or_default();
        let is_late = self.previous.is_some_and(|condition| {
            condition.reason == starting && condition.since + start_timeout < self.now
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
        let log = log
            .map(|log| format!("; last log lines:\n{log}"))
            .unwrap_or_default();
        Some(
            match report
                .and_then(|report| report.failure.clone())
                .or_else(|| is_late.then(late))
            {
                Some(cause) => (
                    ConditionStatus::False,
                    format!(
                        "{failed} {}-{number} on {} {cause}{log}",
                        self.application.name(),
                        host.name
                    ),
                ),
                None => (ConditionStatus::Unknown, starting),
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use dujiang_api::Kind as _;
    use dujiang_api::canary::CanaryTraffic;
    use dujiang_api::member_set::{MemberHealth, MemberReport};
    use dujiang_api::platform::ApplicationSpec;
    use dujiang_api::report::Dependency;
    use dujiang_api::rollout::RolloutSpec;
    use jiff::SignedDuration;
    use serde_json::json;

    use super::*;
    use crate::canary;

    /// Two data centers with one host each, whose agents start instances at once.
    struct Platform {
        application: Application,
        down: Option<&'static str>,
        has_current_routes: bool,
        had_canary: bool,
        waits_for: Option<Dependency>,
        now: Timestamp,
    }

    impl Platform {
        fn new() -> Self {
            let spec =
                json!({"command": "v1", "data_centers": ["a", "b"], "instances": 2, "routes": []});
            let spec: ApplicationSpec = serde_json::from_value(spec).unwrap();
            let now = Timestamp::UNIX_EPOCH;
            let application = Application::new("shop", spec.clone(), spec.initial_status(now));
            Self {
                application,
                down: None,
                has_current_routes: true,
                had_canary: false,
                waits_for: None,
                now,
            }
        }

        fn deploy(&mut self, command: &str) {
            command.clone_into(&mut self.application.spec.command);
            self.application.metadata.generation += 1;
        }

        fn start_canary(&mut self, command: &str) {
            let mut template = self.application.spec.template();
            command.clone_into(&mut template.command);
            let rollout = RolloutSpec {
                operation: command.to_owned(),
                operation_uid: command.to_owned(),
                template,
                traffic: CanaryTraffic::default(),
                is_held: false,
            };

            canary::apply(&mut self.application, Some(&rollout), |_| true);
            self.had_canary = true;
        }

        fn end_canary(&mut self) {
            canary::apply(&mut self.application, None, |dc| {
                Some(dc.as_str()) != self.down
            });
        }

        fn canary_is_ready(&self) -> bool {
            self.application.status.canary.as_ref().unwrap().is_ready
        }

        fn command(&self, set: InstanceSet) -> &str {
            &self
                .application
                .status
                .template(set.revision)
                .unwrap()
                .command
        }

        fn host(&self, dc: &DcId, state: DataCenterInstances) -> HostState {
            let instances = state
                .idle
                .into_iter()
                .chain([state.serving])
                .flat_map(|set| {
                    let report = InstanceReport {
                        address: "127.0.0.1:1".parse().unwrap(),
                        ready: self.command(set).starts_with('v'),
                        pid: None,
                        starts: 1,
                        note: "probe failed".to_owned(),
                        revision: set.revision,
                        log_tail: None,
                        isolation: None,
                        database_clients: None,
                        written_files: Vec::new(),
                        member: None,
                        waiting: false,
                        failure: (self.command(set) == "crash")
                            .then(|| format!("exited at {}", self.now)),
                    };

                    let report = match self.waits_for {
                        Some(dependency) => {
                            InstanceReport::waiting_for(dependency, report.address, set.revision)
                        }
                        None => report,
                    };
                    set.numbers(2).map(move |number| (number, report.clone()))
                });
            HostState {
                name: dc.into(),
                instances: instances.collect(),
                has_current_routes: self.has_current_routes,
            }
        }

        /// Runs for 100 seconds, and returns the serving commands and the condition.
        fn run(&mut self) -> (Vec<&str>, &Condition) {
            for _ in 0..100 {
                let states = self
                    .application
                    .status
                    .data_centers
                    .iter()
                    .filter(|(dc, _)| Some(dc.as_str()) != self.down);
                let hosts = states
                    .map(|(dc, state)| (dc.clone(), vec![self.host(dc, *state)]))
                    .collect();
                self.now += SignedDuration::from_secs(1);
                self.application.status = advance(&self.application, &hosts, self.now);

                let states = || self.application.status.data_centers.values();
                assert!(
                    states().all(|state| self.command(state.serving).starts_with('v')),
                    "a broken revision serves"
                );

                let changing = states().filter(|state| state.idle.is_some()).count();
                assert!(
                    changing <= 1 || self.had_canary,
                    "two data centers change at once"
                );
            }

            let status = &self.application.status;
            (
                status
                    .data_centers
                    .values()
                    .map(|state| self.command(state.serving))
                    .collect(),
                &status.conditions[0],
            )
        }
    }

    #[test]
    fn old_revision_serves_until_a_working_one_is_deployed() {
        let mut platform = Platform::new();
        for (command, cause) in [
            ("crash", "exited at 1970-01-01T00:00:01Z"),
            ("hang", "is not ready within start_timeout_s: probe failed"),
        ] {
            platform.deploy(command);
            let (serving, condition) = platform.run();
            assert_eq!(
                (serving, condition.status),
                (vec!["v1", "v1"], ConditionStatus::False)
            );
            assert!(
                condition
                    .reason
                    .ends_with(&format!("fails in a: shop-32 on a {cause}")),
                "{}",
                condition.reason
            );
        }

        platform.deploy("v2");
        assert_eq!(platform.run().0, ["v2", "v2"]);
        assert!(
            is_complete(&platform.application) && platform.application.status.revisions.len() == 1
        );
    }

    #[test]
    fn waiting_for_a_binding_is_shown_and_is_no_failure() {
        let mut platform = Platform {
            waits_for: Some(Dependency::Database),
            ..Platform::new()
        };
        let (_, condition) = platform.run();
        assert_eq!(condition.status, ConditionStatus::Unknown);
        assert_eq!(
            condition.reason,
            "revision 1 is waiting for its database in a"
        );

        platform.waits_for = None;
        assert_eq!(platform.run().1.status, ConditionStatus::True);
    }

    #[test]
    fn old_instances_wait_for_gateways_and_can_serve_again() {
        let mut platform = Platform {
            has_current_routes: false,
            ..Platform::new()
        };
        platform.deploy("v2");
        assert_eq!(platform.run().0, ["v2", "v1"]);

        platform.deploy("v1");
        platform.has_current_routes = true;
        assert_eq!(platform.run().0, ["v1", "v1"]);
        assert!(is_complete(&platform.application));
    }

    #[test]
    fn canary_serves_only_after_promotion() {
        let mut platform = Platform::new();
        platform.start_canary("crash");
        assert_eq!(platform.run().1.status, ConditionStatus::False);
        assert!(!platform.canary_is_ready());

        platform.start_canary("v2");
        assert_eq!(platform.run().0, ["v1", "v1"]);
        assert!(platform.canary_is_ready() && !is_complete(&platform.application));

        let canaries: Vec<_> = platform
            .application
            .status
            .data_centers
            .values()
            .map(|sets| sets.idle.unwrap())
            .collect();
        platform.deploy("v2");
        assert_eq!(platform.run().0, ["v2", "v2"]);
        assert!(
            platform
                .application
                .status
                .data_centers
                .values()
                .map(|sets| sets.serving)
                .eq(canaries),
            "no instance restarts"
        );
    }

    #[test]
    fn promoted_canary_replaces_all_data_centers_at_once() {
        let mut platform = Platform::new();
        platform.start_canary("v2");
        platform.run();

        platform.has_current_routes = false;
        platform.deploy("v2");
        assert_eq!(platform.run().0, ["v2", "v2"]);
        assert!(
            !is_complete(&platform.application),
            "the old instances wait for the gateways"
        );
    }

    #[test]
    fn replaced_canary_stops_only_after_routes_have_left_it() {
        let mut platform = Platform::new();
        platform.start_canary("v2");
        platform.run();

        let before = platform.application.status.data_centers.clone();
        platform.has_current_routes = false;
        platform.start_canary("v3");
        platform.run();
        assert!(platform.application.status.data_centers == before && !platform.canary_is_ready());

        platform.end_canary();
        platform.has_current_routes = true;
        assert_eq!(platform.run().0, ["v1", "v1"]);
        assert_eq!(platform.application.status.revisions.len(), 1);
    }

    #[test]
    fn unreachable_data_center_returns_with_a_promoted_canary_only() {
        let mut platform = Platform {
            down: Some("a"),
            ..Platform::new()
        };
        platform.start_canary("v2");
        platform.run();
        platform.end_canary();
        assert_eq!(platform.run().0, ["v1", "v1"]);

        platform.start_canary("v3");
        platform.run();
        platform.deploy("v3");
        assert_eq!(platform.run().0, ["v1", "v3"]);

        platform.end_canary();
        assert_eq!(platform.run().0, ["v3", "v3"]);
        assert_eq!(
            platform.application.status.revisions[0].number, 3,
            "2 is not reused"
        );
    }

    #[test]
    fn endpoints_outlast_an_empty_report() {
        let mut platform = Platform::new();
        platform.application.status.revisions[0].template.image = Some("shop".to_owned());

        let dc = "a".parse().unwrap();
        let mut status = platform.application.status.clone();
        let mut hosts = BTreeMap::from([(
            DcId::clone(&dc),
            vec![platform.host(&dc, status.instances_in(&dc))],
        )]);

        for (reported, kept) in [(2, 2), (0, 2)] {
            hosts.get_mut(&dc).unwrap()[0]
                .instances
                .retain(|number, _| *number < reported);
            update_endpoints(&mut status, &hosts);
            assert_eq!(status.endpoints.len(), kept);
        }
    }

    #[test]
    fn application_without_any_host_is_not_passed_over() {
        let platform = Platform::new();
        let status = advance(&platform.application, &BTreeMap::new(), platform.now);

        assert!(
            status.conditions[0]
                .reason
                .starts_with("waiting for a host")
        );
    }

    #[test]
    fn unreachable_data_center_is_updated_when_it_returns() {
        let mut platform = Platform {
            down: Some("a"),
            ..Platform::new()
        };
        platform.deploy("v2");
        assert_eq!(platform.run().0, ["v1", "v2"]);
        assert!(!is_complete(&platform.application));

        platform.down = None;
        assert_eq!(platform.run().0, ["v2", "v2"]);
    }

    /// The process of one member.
    struct Member {
        revision: u64,
        ready_at: Timestamp,
    }

    /// Three members with one host each. The member in `a` is the writer, and a restart takes ten seconds.
    struct MemberCluster {
        application: Application,
        members: BTreeMap<DcId, Member>,
        /// The data center whose host does not report.
        lost: Option<&'static str>,
        /// The size of the data. A member with a smaller volume cannot commit.
        data_mib: u32,
        now: Timestamp,
    }

    impl MemberCluster {
        fn new() -> Self {
            let members =
                json!({"volume_mib": 64, "ports": {}, "scripts": {}, "single_writer": true});
            let spec = json!({"command": "v1", "data_centers": ["a", "b", "c"], "instances": 1, "routes": [],
                "members": members});
            let spec: ApplicationSpec = serde_json::from_value(spec).unwrap();
            let now = Timestamp::UNIX_EPOCH;

            let placements = ["a", "b", "c"].map(|dc| json!({"dc": dc, "host": dc, "volume": 0}));
            let set = json!({"routes": {"members": placements}, "is_initialized": true});
            let mut status = spec.initial_status(now);
            status.members = serde_json::from_value(set).unwrap();

            let running = |dc: &DcId| {
                (
                    dc.clone(),
                    Member {
                        revision: 1,
                        ready_at: now,
                    },
                )
            };
            Self {
                members: spec.data_centers.iter().map(running).collect(),
                application: Application::new("orders", spec, status),
                lost: None,
                data_mib: 0,
                now,
            }
        }

        fn deploy(&mut self, command: &str) {
            command.clone_into(&mut self.application.spec.command);
            self.application.metadata.generation += 1;
        }

        fn is_lost(&self, dc: &DcId) -> bool {
            Some(dc.as_str()) == self.lost
        }

        /// What a member runs; `None` if the member's revision has been withdrawn.
        fn template(&self, dc: &DcId) -> Option<&InstanceTemplate> {
            self.application.status.template(self.members[dc].revision)
        }

        fn is_up(&self, dc: &DcId) -> bool {
            let works = self.template(dc).is_some_and(|template| {
                template.command != "crash"
                    && template.members.as_ref().unwrap().volume_mib > self.data_mib
            });
            works && !self.is_lost(dc) && self.members[dc].ready_at <= self.now
        }

        fn has_majority(&self) -> bool {
            self.members.keys().filter(|dc| self.is_up(dc)).count() >= 2
        }

        fn host(&self, dc: &DcId) -> HostState {
            let is_ready = self.is_up(dc) && self.has_majority();
            let crashes = self
                .template(dc)
                .is_some_and(|template| template.command == "crash");
            let member = MemberReport {
                health: MemberHealth {
                    ready: is_ready,
                    synced: is_ready,
                    writer: is_ready && dc.as_str() == "a",
                    ..MemberHealth::default()
                },
                ..MemberReport::default()
            };

            let address = "127.0.0.1:1".parse().unwrap();
            let report = InstanceReport {
                ready: is_ready,
                waiting: false,
                failure: crashes.then(|| "exited".to_owned()),
                member: (!crashes).then(|| Box::new(member)),
                ..InstanceReport::waiting_for(
                    Dependency::Volume,
                    address,
                    self.members[dc].revision,
                )
            };
            HostState {
                name: dc.into(),
                instances: [(0, report)].into(),
                has_current_routes: true,
            }
        }

        /// Restarts each reachable member whose revision has changed, and returns the data centers of these members.
        fn restart_outdated(&mut self) -> Vec<String> {
            let mut restarted = Vec::new();
            for (dc, member) in &mut self.members {
                let revision = self.application.status.instances_in(dc).serving.revision;
                if member.revision != revision && Some(dc.as_str()) != self.lost {
                    member.revision = revision;
                    member.ready_at = self.now + SignedDuration::from_secs(10);
                    restarted.push(dc.to_string());
                }
            }
            restarted
        }

        /// Runs for five minutes, and returns the data centers of the restarted members in order. Panics if a restart
        /// costs the members their majority.
        fn run(&mut self) -> Vec<String> {
            let mut restarted = Vec::new();
            for second in 0..300 {
                let had_majority = self.has_majority();
                let reporting = self.members.keys().filter(|dc| !self.is_lost(dc));
                let hosts = reporting
                    .map(|dc| (dc.clone(), vec![self.host(dc)]))
                    .collect();
                self.now += SignedDuration::from_secs(1);
                self.application.status = advance(&self.application, &hosts, self.now);

                // The agents lag, so the rollout also sees the reports of members that it has already told to stop.
                if second % 3 == 2 {
                    restarted.extend(self.restart_outdated());
                }
                assert!(
                    self.has_majority() || !had_majority,
                    "two members are down: {restarted:?}"
                );
            }
            restarted
        }

        fn reason(&self) -> &str {
            &self.application.status.conditions[0].reason
        }
    }

    #[test]
    fn members_restart_one_at_a_time_with_the_writer_last() {
        let mut cluster = MemberCluster::new();
        cluster.deploy("v2");

        assert_eq!(cluster.run(), ["b", "c", "a"]);
        assert!(is_complete(&cluster.application));
    }

    #[test]
    fn members_are_not_restarted_while_one_is_lost() {
        let mut cluster = MemberCluster::new();
        cluster.lost = Some("c");
        cluster.deploy("v2");
        assert_eq!(cluster.run(), [""; 0]);
        assert_eq!(
            cluster.reason(),
            "the update waits until the member in c has caught up"
        );

        cluster.lost = None;
        assert_eq!(cluster.run(), ["c", "b", "a"]);
        assert!(is_complete(&cluster.application));
    }

    #[test]
    fn member_on_a_replaced_volume_does_not_count_as_caught_up() {
        let mut cluster = MemberCluster::new();
        cluster.application.status.replace_member(2);
        cluster.deploy("v2");

        assert_eq!(cluster.run(), ["c"]);
    }

    #[test]
    fn members_with_full_volumes_get_larger_ones() {
        let mut cluster = MemberCluster::new();
        cluster.data_mib = 64;
        cluster
            .application
            .spec
            .members
            .as_mut()
            .unwrap()
            .volume_mib = 128;
        cluster.deploy("v1");

        assert_eq!(cluster.run(), ["a", "b", "c"]);
        assert!(is_complete(&cluster.application));
    }

    #[test]
    fn crashing_revision_reaches_one_member_and_can_be_rolled_back() {
        let mut cluster = MemberCluster::new();
        cluster.deploy("crash");
        assert_eq!(cluster.run(), ["b"]);
        assert!(
            cluster.reason().contains("fails in b"),
            "{}",
            cluster.reason()
        );

        // The rollback does not wait for a lost member, because the crashed member has nothing to lose.
        cluster.lost = Some("c");
        cluster.deploy("v1");
        assert_eq!(cluster.run(), ["b"]);
        assert!(cluster.has_majority());

        cluster.lost = None;
        assert_eq!(cluster.run(), [""; 0]);
        assert!(is_complete(&cluster.application));
    }
}
