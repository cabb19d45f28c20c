//! Simulates rollouts of instances and of members against scripted hosts.

use dujiang_api::Kind as _;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::application::canary::CanaryTraffic;
use dujiang_api::application::member_set::{MemberHealth, MemberReport};
use dujiang_release::rollout::RolloutSpec;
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
    settings_failure: Option<String>,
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
            settings_failure: None,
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
                    crash_loop: None,
                    isolation: None,
                    database_clients: None,
                    settings_failure: self.settings_failure.clone(),
                    refused_writes: Vec::new(),
                    dumped_at: None,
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
fn first_instance_of_a_release_starts_alone() {
    let started = |platform: &Platform| {
        let application = &platform.application;
        let newest = application.status.last_revision;
        let mut count = 0;
        for (dc, state) in &application.status.data_centers {
            let sets = state.idle.into_iter().chain([state.serving]);
            let new = sets.filter(|set| set.revision == newest);
            count += new
                .flat_map(|set| application.instance_numbers(&dc.into(), set))
                .count();
        }
        count
    };

    let mut platform = Platform::new();
    platform.waits_for = Some(Dependency::Database);
    platform.run();
    assert_eq!(started(&platform), 1);

    platform.down = Some("a");
    platform.run();
    let first = platform.application.status.first_instance.clone();
    assert_eq!(first.unwrap().host.unwrap().as_str(), "b");

    platform.down = None;
    platform.waits_for = None;
    platform.run();
    assert_eq!(started(&platform), 4);

    platform.start_canary("hang");
    let reason = platform.run().1.reason.clone();
    assert!(reason.contains("start_timeout_s"), "{reason}");
    assert_eq!(started(&platform), 1);

    platform.start_canary("v2");
    platform.run();
    assert!(platform.canary_is_ready());
    assert_eq!(started(&platform), 4);
}

#[test]
fn singletons_workers_are_replaced_before_the_release_is_final() {
    for (is_singleton, expected) in [(true, 1), (false, 0)] {
        let spec = json!({"command": "v1", "data_centers": ["a"], "instances": 1, "routes": [], "singleton": is_singleton,
            "processes": {"beat": {"command": ["b"], "singleton": true}}});
        let spec: ApplicationSpec = serde_json::from_value(spec).unwrap();
        let mut status = json!(spec.initial_status(Timestamp::UNIX_EPOCH));
        status["singleton"] = json!({"host": "a", "epoch": 1});
        status["placement"] =
            json!({"a": {"dc": "a", "has_replica": false, "cache_port": 1, "ports": [2, 3]}});

        let mut platform = Platform::new();
        let status = serde_json::from_value(status).unwrap();
        platform.application = Application::new("shop", spec, status);
        platform.start_canary("v2");
        platform.run();

        let application = &platform.application;
        let dc = "a".parse().unwrap();
        let canary = application.status.canary_in(&dc).unwrap();
        let workers = application.workers(&(&dc).into(), canary);
        assert_eq!(workers.len(), expected);

        // The old worker stops exactly if the new worker starts.
        let displaced = application.displaced_set(&dc, "beat");
        assert_eq!(displaced != Some(canary), is_singleton);

        // A renamed worker replaces the old worker too.
        let mut renamed = application.clone();
        let processes = &mut renamed.status.revisions[1].template.processes;
        let beat = processes.remove("beat").unwrap();
        processes.insert("clock".to_owned(), beat);
        let stable = renamed.status.instances_in(&dc).serving;
        let counts = [canary, stable].map(|set| renamed.workers(&(&dc).into(), set).len());
        assert_eq!(counts, [expected, 1 - expected]);
    }
}

#[test]
fn ready_instance_with_outdated_settings_is_not_updated() {
    let mut platform = Platform::new();
    platform.settings_failure = Some("the disk is full".to_owned());
    let (_, condition) = platform.run();
    assert_eq!(condition.status, ConditionStatus::False);
    assert!(condition.reason.ends_with("the disk is full"));

    platform.settings_failure = None;
    let (_, condition) = platform.run();
    assert_eq!(condition.status, ConditionStatus::True);
    assert!(condition.reason.ends_with("its data centers: a, b"));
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
    assert!(is_complete(&platform.application) && platform.application.status.revisions.len() == 1);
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
        let members = json!({"volume_mib": 64, "ports": {}, "scripts": {}, "single_writer": true});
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
            ..InstanceReport::waiting_for(Dependency::Volume, address, self.members[dc].revision)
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

#[test]
fn old_singleton_runs_until_its_host_has_the_new_release() {
    let release =
        |name: &str| serde_json::from_value(json!({"name": name, "package_sha256": name})).ok();
    let mut platform = Platform::new();
    platform.application.spec.singleton = Some(true);
    platform.application.spec.release = release("old");
    let lease = json!({"host": "a", "epoch": 1, "ready": true});
    platform.application.status.singleton = serde_json::from_value(lease).unwrap();
    platform.run();

    let placement = json!({"a": {"dc": "a", "has_replica": false, "cache_port": 1, "ports": []}});
    platform.application.status.placement = serde_json::from_value(placement).unwrap();
    platform.application.spec.release = release("new");
    platform.deploy("v2");
    for (dependency, expected) in [
        (Dependency::Release, "v1"),
        (Dependency::OtherRevision, "v2"),
    ] {
        platform.waits_for = Some(dependency);
        platform.run();
        let routed = platform.application.routed_set(&"a".parse().unwrap());
        assert_eq!(platform.command(routed), expected);
    }
}
