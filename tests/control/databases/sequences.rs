//! Seeded sequences of database operations through the real workflows, on fake hosts.

use std::collections::BTreeSet;
use std::panic::catch_unwind;
use std::time::Duration;

use dujiang_api::datacenter::TimingProfile;
use dujiang_api::unit::{Unit, UnitSpec};
use dujiang_client::Client;
use dujiang_control_core::cluster::clock::Clock;
use dujiang_harness::fake_hosts::{self, FakeHosts};
use dujiang_harness::host_model::{InjectedBug, VERSIONS, World};
use dujiang_harness::sequences::{
    Coverage, Deployment, Fault, Operator, Workload, block_on, fresh_seeds, run_seeds, run_sequence,
};
use dujiang_harness::server::{TIME_STEP, TestServer, application, unit};
use dujiang_pki::{KeyName, RootKeys};
use dujiang_types::validation::join;
use jiff::Timestamp;
use serde_json::json;
use tempfile::TempDir;

/// How far the paused clock is set ahead. Resources get their creation time from the system clock, which must not
/// overtake the paused clock.
const CLOCK_LEAD: Duration = Duration::from_secs(600);
/// The length of the sequences with fixed seeds.
const STEPS: usize = 6;

struct FakeDeployment {
    hosts: FakeHosts,
    server: TestServer,
    /// The backup repository, which holds only the lineage. The backups themselves are in the fake hosts' `World`.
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
        for id in self.server.app().unguarded_snapshot().units.keys() {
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

    fn replace_platform(&mut self) {
        self.server.kill();
        let world = World::default();
        *world.state() = self.hosts.world.state().replace_platform();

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

fn start_operator(bug: Option<InjectedBug>) -> Operator {
    let deployment = FakeDeployment::start();
    deployment.hosts.world.state().bug = bug;
    Operator::new(Box::new(deployment), "shop", VERSIONS[2])
}

fn run_fixed_seed(seed: u64, bug: Option<InjectedBug>) -> Coverage {
    run_sequence(&mut start_operator(bug), seed, STEPS, &mut |line| {
        eprintln!("seed {seed}: {line}");
    })
}

#[test]
#[ignore = "extended: many generated cases"]
fn workflows_keep_acknowledged_writes() {
    run_seeds(fresh_seeds(4), &|_| start_operator(None));
}

#[test]
fn one_sequence_keeps_acknowledged_writes() {
    let coverage = run_fixed_seed(25, None);
    for step in ["split", "upgrade", "restore", "restore platform"] {
        assert!(
            coverage.contains_key(step),
            "choose a seed that draws a {step}"
        );
    }
}

/// Checks that the fixed seeds together draw every step and every fault. After a change of the generator, choose other
/// seeds that do.
#[test]
#[ignore = "extended: many generated cases"]
fn draws_every_step_and_fault() {
    let drawn: BTreeSet<&str> = [2, 7, 11, 57]
        .into_iter()
        .flat_map(|seed| run_fixed_seed(seed, None).into_keys())
        .collect();
    assert_eq!(
        join(drawn),
        "backup, failover, finalize, full disk, full repository, migrate, move, refused, restore, restore platform, restore unit, \
         rollback, split, stop, upgrade, write"
    );
}

/// Checks that the sequences detect each injected bug. Each seed begins with the steps that expose its bug; after a
/// change of the generator, choose other seeds that do.
#[test]
fn finds_injected_bugs() {
    for (bug, seed, symptom) in [
        // The restore of one unit.
        (InjectedBug::IgnoresLiveUnits, 16, "wrong rows"),
        // A restore.
        (InjectedBug::IgnoresReplacedDatabase, 5, "the retry of"),
        // Two restores to the same time.
        (
            InjectedBug::ForgetsRetiredBackups,
            42,
            "the restore has failed",
        ),
        // A split.
        (InjectedBug::SkipsSplitHooks, 3, "wrong rows"),
    ] {
        let Err(panic) = catch_unwind(|| run_fixed_seed(seed, Some(bug))) else {
            panic!("the oracle does not report {bug:?}");
        };

        let message = panic.downcast_ref::<String>().unwrap();
        assert!(message.contains(symptom), "{bug:?}: {message}");
    }
}
