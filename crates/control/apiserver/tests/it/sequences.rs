//! Seeded sequences of database operations on fake hosts: a few through the workflows, and thousands in a simulation.

use std::collections::BTreeSet;
use std::ops::Range;
use std::panic::catch_unwind;
use std::time::Duration;

use dujiang_api::platform::TimingProfile;
use dujiang_api::unit::{Unit, UnitSpec};
use dujiang_client::Client;
use dujiang_cluster::clock::Clock;
use dujiang_fleet::{VERSIONS, World};
use dujiang_pki::{KeyName, RootKeys};
use dujiang_sequences::{
    Coverage, Deployment, Fault, InjectedBug, Operator, Simulation, Workload, block_on, run_seeds,
    run_sequence,
};
use dujiang_types::validation::join;
use jiff::Timestamp;
use serde_json::json;
use tempfile::TempDir;

use crate::fake_hosts::{self, FakeHosts};
use crate::server::{TIME_STEP, TestServer, application, unit};

/// Resources get their creation time from the system clock, which must not overtake the paused one.
const CLOCK_LEAD: Duration = Duration::from_secs(600);
/// Enough to draw every step, and to find each injected bug.
const SAMPLE_SEEDS: Range<u64> = 0..300;

struct FakeDeployment {
    hosts: FakeHosts,
    server: TestServer,
    /// Holds the lineage. The backups are in the hosts' world.
    repository: TempDir,
}

/// Declares the application with two units on a new server, and starts the hosts.
async fn install(server: &TestServer, repository: &TempDir, world: World) -> FakeHosts {
    server.make_platform_with(TimingProfile::Fast).await;
    let document = json!({"spec": {"path": repository.path()}});
    server
        .put("/v1/backuprepositories/default", &document)
        .await;

    let mut shop = application();
    shop["spec"]["hooks"] = json!({
        "split": {"prepare": "prepare", "cleanup": "clean_up"},
        "reconcile": {"export": "export", "apply": "apply", "check": "compare", "unresolved": "unresolved"},
    });
    server.put("/v1/applications/shop", &shop).await;

    for (name, slots, port) in [("unit-1", "0-3", 5401), ("unit-2", "4-16383", 5402)] {
        let mut declared = unit(slots, port, "synchronous");
        declared["spec"]["replicas"] = json!(["a", "b"]);
        server.put(&format!("/v1/units/{name}"), &declared).await;
    }

    fake_hosts::start_in(server, world).await
}

impl FakeDeployment {
    fn start() -> Self {
        let clock = Clock::paused();
        clock.advance(CLOCK_LEAD);
        let server = block_on(TestServer::on_clock(clock));
        let repository = tempfile::tempdir().unwrap();
        let hosts = block_on(install(&server, &repository, World::default()));

        Self {
            hosts,
            server,
            repository,
        }
    }
}

impl Deployment for FakeDeployment {
    fn workload(&mut self) -> &mut dyn Workload {
        &mut self.hosts.world
    }

    fn clients(&self) -> (Client, Client) {
        let client = |identity| fake_hosts::client(&self.server, identity);
        (client("operator/tester"), client("operator/approver"))
    }

    fn now(&self) -> Timestamp {
        self.server.clock.now()
    }

    fn pause(&self) {
        block_on(self.server.advance(TIME_STEP));
        block_on(self.hosts.tick(&self.server));
    }

    fn expire_archive_timeout(&self) {
        for id in self.server.app().cache().units.keys() {
            self.hosts.world.state().archive(id).unwrap();
        }
    }

    fn await_replicated(&self) {
        block_on(self.hosts.until_replicated(&self.server));
    }

    fn fail_primary(&mut self, unit: &Unit) {
        let home = &unit.status.home;
        let host = unit.status.host_in(home).unwrap();

        self.hosts.world.state().down.insert(host.clone());
        block_on(self.hosts.until(&self.server, "failed over", &|cache| {
            cache.get::<UnitSpec>(unit.id()).unwrap().status.home != *home
        }));
        self.hosts.world.state().down.clear();
    }

    fn restart(&mut self) {
        block_on(async {
            self.server.kill();
            self.server.restart().await;
            self.hosts.restart(&self.server).await;
        });
    }

    fn rebuild(&mut self) {
        self.server.kill();
        let world = World::default();
        *world.state() = self.hosts.world.state().rebuild();

        let server = block_on(TestServer::on_clock(self.server.clock.clone()));
        let mut keys = RootKeys::clone(&server.ca.keys().current());
        keys.adopt(KeyName::PlatformSecret, &self.server.ca.keys().current());
        server.ca.keys().install(keys).unwrap();

        self.hosts = block_on(install(&server, &self.repository, world));
        self.server = server;
    }

    fn set_full(&mut self, fault: Fault, is_full: bool) {
        let mut world = self.hosts.world.state();
        match fault {
            Fault::FullDisk => world.is_disk_full = is_full,
            Fault::FullRepository => world.is_repository_full = is_full,
        }
    }
}

#[test]
#[ignore = "extended: many generated cases"]
fn workflows_keep_acknowledged_writes() {
    run_seeds("0-3", &|_| {
        Box::new(Operator::new(
            Box::new(FakeDeployment::start()),
            "shop",
            VERSIONS[2],
        ))
    });
}

#[test]
fn simulation_keeps_acknowledged_writes() {
    run_seeds("0-2999", &|_| Box::new(Simulation::new(None)));
}

fn simulate(seed: u64, bug: Option<InjectedBug>) -> Coverage {
    run_sequence(&mut Simulation::new(bug), seed, 6, &mut drop)
}

#[test]
#[ignore = "extended: many generated cases"]
fn draws_every_step_and_fault() {
    let drawn: BTreeSet<&str> = SAMPLE_SEEDS
        .flat_map(|seed| simulate(seed, None).into_keys())
        .collect();
    assert_eq!(
        join(drawn),
        "backup, failover, finalize, full disk, full repository, migrate, move, rebuild, refused, restore, restore unit, \
         rollback, split, stop, upgrade, write"
    );
}

#[test]
fn finds_injected_bugs() {
    for (bug, symptom) in [
        (InjectedBug::IgnoresLiveUnits, "wrong rows"),
        (InjectedBug::IgnoresReplacedDatabase, "the retry of"),
        (InjectedBug::ForgetsRetiredBackups, "no database served"),
        (InjectedBug::SkipsSplitHooks, "wrong rows"),
    ] {
        let is_found = SAMPLE_SEEDS
            .filter_map(|seed| catch_unwind(move || simulate(seed, Some(bug))).err())
            .any(|panic| {
                panic
                    .downcast_ref::<String>()
                    .is_some_and(|message| message.contains(symptom))
            });
        assert!(is_found, "{bug:?}");
    }
}
