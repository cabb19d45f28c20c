//! Upgrades of Dujiang itself on fake hosts, to a release with another store format.

use std::collections::BTreeSet;

use async_trait::async_trait;
use dujiang_api::operation::upgrade::UpgradeProgress;
use dujiang_api::operation::{Operation, OperationSpec, OperationState};
use dujiang_api::unit::Unit;
use dujiang_control_core::UnfencedStore;
use dujiang_control_core::cache::ResourceCache;
use dujiang_harness::fake_hosts::{self, FakeHosts, client};
use dujiang_harness::fleet::UNIT;
use dujiang_harness::host_model::NEXT_BUILD;
use dujiang_harness::server::{TIME_STEP, TestServer, problem};
use dujiang_store::Txn;
use dujiang_store::versioned::{RecordTypes, VersionedStore};
use dujiang_types::HostId;
use dujiang_types::version::{Build, PLATFORM_VERSION_KEY, format_of};
use reqwest::Method;
use serde_json::{Value, json};

use crate::apiserver::records::raw;
use crate::workflows::faults::{Case, cases, stored};

const OLD: &str = Build::RELEASE.version;
const NEW: &str = NEXT_BUILD.version;
const UPGRADE: &str = "upgrade-platform";
const ROLLBACK: &str = "roll-back-platform";
const FINALIZE: &str = "finalize-platform";

cases! { setup:
    #[ignore = "extended: a fault at every step"]
    finalize_platform => "finalize-platform",
    #[ignore = "extended: a fault at every step"]
    roll_back_platform => "roll-back-platform",
    #[ignore = "extended: a fault at every step"]
    upgrade_platform => "upgrade-platform",
}

struct Platform {
    kind: String,
    hosts: FakeHosts,
    server: TestServer,
}

fn host_ids() -> [HostId; 3] {
    ["a", "b", "c"].map(|name| name.parse().unwrap())
}

async fn setup(kind: &str) -> Platform {
    let server = TestServer::paused().await;
    let hosts = fake_hosts::with_unit(&server).await;
    hosts.world.state().with_next_build.extend(host_ids());

    let mut platform = Platform {
        kind: kind.to_owned(),
        hosts,
        server,
    };
    if kind != UPGRADE {
        platform
            .hosts
            .run(&platform.server, UPGRADE, json!({"version": NEW}))
            .await;
        platform.kill_leader().await;
    }
    platform
}

fn operation<'a>(cache: &'a ResourceCache, id: &str) -> &'a Operation {
    cache.get::<OperationSpec>(id).unwrap()
}

/// The position of an upgrade operation: its current step, with the stage of the host that has the primary.
fn position(operation: &Operation) -> String {
    let step = operation.status.step.as_ref().map(|step| &step.name);
    let host = UpgradeProgress::of(operation).and_then(|progress| progress.host);
    let stage = host
        .filter(|host| host.name.as_str() == "a")
        .map(|host| host.stage);

    format!("{:?} {step:?} {stage:?}", operation.status.state)
}

impl Platform {
    fn versions(&self) -> [String; 3] {
        host_ids().map(|host| self.hosts.world.state().version_of(&host))
    }

    /// Kills the leading control server. The successor runs the same version as the first host.
    async fn kill_leader(&mut self) {
        self.server.kill();
        self.server.extend = |_| ();
        if self.versions()[0] == NEW {
            self.server.extend = |extensions| {
                extensions.state(NEXT_BUILD);
            };
        }

        self.server.restart().await;
        self.hosts.restart(&self.server).await;
        assert!(!self.server.app().unguarded_snapshot().is_incomplete());
    }

    async fn request(&self, kind: &str, version: &str) -> reqwest::Response {
        let body = json!({"type": kind, "params": {"version": version}});
        self.server
            .request(Method::POST, "/v1/operations")
            .json(&body)
            .send()
            .await
            .unwrap()
    }

    async fn start(&self, kind: &str, version: &str) -> String {
        let response = self.request(kind, version).await;
        assert!(
            response.status().is_success(),
            "{:?}",
            response.text().await
        );
        response.json::<Operation>().await.unwrap().id().to_owned()
    }

    async fn refusal(&self, kind: &str, version: &str) -> String {
        problem(self.request(kind, version).await).await.detail
    }

    async fn control(&self, id: &str, action: &str) {
        let path = format!("/v1/operations/{id}/{action}");
        client(&self.server, "operator/tester")
            .request(Method::POST, &path)
            .send()
            .await
            .unwrap();
    }

    async fn until(&self, id: &str, condition: &dyn Fn(&Operation) -> bool) -> Operation {
        self.hosts
            .until(&self.server, id, &|cache| condition(operation(cache, id)))
            .await;
        operation(&self.server.app().unguarded_snapshot(), id).clone()
    }

    /// Runs a workflow, and kills the leader at its start and in each position in which it waits.
    async fn run_with_crashes(&mut self, kind: &str, version: &str) {
        let id = self.start(kind, version).await;
        let mut visited = BTreeSet::new();
        loop {
            self.kill_leader().await;
            let current = self
                .until(&id, &|current| !visited.contains(&position(current)))
                .await;
            if current.status.state.is_finished() {
                assert_eq!(
                    current.status.state,
                    OperationState::Succeeded,
                    "{current:?}"
                );
                return;
            }
            visited.insert(position(&current));
        }
    }

    async fn stored_unit(&self) -> Value {
        raw(&self.server, &format!("units/{UNIT}")).await
    }
}

#[async_trait(?Send)]
impl Case for Platform {
    fn server(&self) -> &TestServer {
        &self.server
    }

    async fn prepare(&mut self) -> Value {
        self.hosts.until_replicated(&self.server).await;
        json!({"version": if self.kind == ROLLBACK { OLD } else { NEW }})
    }

    async fn tick(&mut self) {
        self.hosts.tick(&self.server).await;
    }

    async fn effect(&self) -> Option<Value> {
        let field = if self.kind == UPGRADE {
            "/upgraded_at"
        } else {
            "/target"
        };
        stored(&self.server, PLATFORM_VERSION_KEY, field).await
    }

    async fn verify(&mut self, operation: &Operation) {
        let has_succeeded = operation.status.state == OperationState::Succeeded;
        if has_succeeded {
            assert_eq!(
                self.versions(),
                [operation.spec.params["version"].as_str().unwrap(); 3]
            );
        }

        let is_migrated = format_of(&self.stored_unit().await) == NEXT_BUILD.format;
        assert_eq!(is_migrated, has_succeeded && self.kind == FINALIZE);
        assert_eq!(
            self.server.app().unguarded_snapshot().restarting_host(),
            None
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn upgrades_rolls_back_and_finalizes_while_leaders_die() {
    let mut platform = Box::pin(setup(UPGRADE)).await;
    let before: Unit = serde_json::from_value(platform.stored_unit().await).unwrap();

    for (kind, version) in [(UPGRADE, NEW), (ROLLBACK, OLD)] {
        Box::pin(platform.run_with_crashes(kind, version)).await;
        assert_eq!(platform.versions(), [version; 3]);

        let after: Unit = serde_json::from_value(platform.stored_unit().await).unwrap();
        assert!(
            after.status.epoch > before.status.epoch,
            "the primary has left its host"
        );
        assert_eq!(after.status.home, before.status.home);
        assert_eq!(after.status.placement, before.status.placement);
    }

    platform
        .hosts
        .run(&platform.server, UPGRADE, json!({"version": NEW}))
        .await;
    platform.kill_leader().await;
    Box::pin(platform.run_with_crashes(FINALIZE, NEW)).await;

    assert!(serde_json::from_value::<Unit>(platform.stored_unit().await).is_err());
    assert!(platform.refusal(ROLLBACK, OLD).await.contains("is final"));
    assert!(platform.refusal(UPGRADE, OLD).await.contains("is older"));

    let app = platform.server.app();
    let UnfencedStore(store) = app.extension();
    let old = VersionedStore::open(
        store.clone(),
        Build::RELEASE,
        &app.kinds,
        RecordTypes::default(),
    );
    assert!(old.await.is_err(), "the old version must not start");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn refuses_a_rollback_to_a_version_that_a_unit_has_locked_out() {
    let platform = Box::pin(setup(ROLLBACK)).await;

    for (locked_out, expected) in [(OLD, NEW), ("0.0.1", OLD)] {
        let marker = format!("locked out {locked_out} at 1767225600");
        let digits: Vec<String> = marker.bytes().map(|byte| format!("{byte:02x}")).collect();
        for database in platform.hosts.world.state().databases.values_mut() {
            database.schema.applied.insert(25, digits.concat());
        }

        let id = platform.start(ROLLBACK, OLD).await;
        let finished = platform
            .until(&id, &|current| current.status.state.is_finished())
            .await;
        let events = format!("{:?}", finished.status.events);
        assert_eq!(
            events.contains("cannot use the data"),
            locked_out == OLD,
            "{events}"
        );
        assert_eq!(platform.versions(), [expected; 3]);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn refuses_a_new_field_until_the_upgrade_is_finalized() {
    let platform = Box::pin(setup(FINALIZE)).await;
    let server = &platform.server;
    let mut version = server
        .app()
        .unguarded_snapshot()
        .platform_version
        .clone()
        .unwrap();
    "0.2.0".clone_into(&mut version.current);
    let txn = Txn::new().put(PLATFORM_VERSION_KEY, json!(version).to_string());
    server.app().commit(txn).await.unwrap();
    server.wait_for_cache().await;

    // Version 0.2 knows this kind.
    let policy = json!({"spec": {"application": "shop", "timeout_ms": 800}});
    server
        .put(
            "/v1/trafficpolicies/limit?scope=union/core/production",
            &policy,
        )
        .await;

    let path = "/v1/datacenters/a";
    let mut spec = server.get(path).await["spec"].take();
    spec["telemetry"]["logs"] = json!({"loki": "https://127.0.0.1:3100", "tenant": "bank"});
    let data_center = json!({"spec": spec});
    let refusal = problem(server.try_put(path, &data_center).await).await;
    assert!(refusal.detail.contains("during an upgrade"), "{refusal:?}");

    platform
        .hosts
        .run(server, FINALIZE, json!({"version": NEW}))
        .await;
    server.wait_for_cache().await;
    let response = server.try_put(path, &data_center).await;
    assert!(
        response.status().is_success(),
        "{:?}",
        response.text().await
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn rollback_waits_for_a_silent_primary_unless_forced() {
    let platform = Box::pin(setup(ROLLBACK)).await;
    platform.hosts.world.state().schema_error = Some("timed out".to_owned());

    let id = platform.start(ROLLBACK, OLD).await;
    let names_the_unit = |current: &Operation| {
        let mut events = current.status.events.iter();
        events.any(|event| event.reason.contains("does not answer"))
    };
    platform.until(&id, &names_the_unit).await;
    platform.control(&id, "cancel").await;
    platform
        .until(&id, &|current| current.status.state.is_finished())
        .await;
    assert_eq!(platform.versions(), [NEW; 3]);

    assert!(
        !platform
            .hosts
            .assignment("a")
            .await
            .platform
            .is_version_final
    );

    let forced = json!({"version": OLD, "force": true});
    platform.hosts.run(&platform.server, ROLLBACK, forced).await;
    assert_eq!(platform.versions(), [OLD; 3]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn checks_every_host_first_and_pauses_between_hosts() {
    let platform = Box::pin(setup(UPGRADE)).await;
    let is_finished = |current: &Operation| current.status.state.is_finished();
    let has_host = |current: &Operation| {
        UpgradeProgress::of(current).is_some_and(|progress| progress.host.is_some())
    };
    assert!(
        platform
            .refusal(UPGRADE, "9.0.0")
            .await
            .contains("skips a release")
    );

    platform.hosts.world.state().with_next_build.pop_last();
    let failed = platform
        .until(&platform.start(UPGRADE, NEW).await, &is_finished)
        .await;
    let reason = &failed.status.events.last().unwrap().reason;
    assert!(reason.contains("does not start on c"), "{reason}");

    platform
        .hosts
        .world
        .state()
        .with_next_build
        .extend(host_ids());
    let checked = platform
        .hosts
        .run(&platform.server, UPGRADE, json!({"check": true}))
        .await;
    assert_eq!(UpgradeProgress::of(&checked).unwrap().version, NEW);
    assert_eq!(platform.versions(), [OLD; 3]);

    // The first host waits for the TTL on the paused clock, so the pause arrives during its turn.
    let mut shop = dujiang_harness::server::application();
    shop["spec"]["dns"] =
        json!({"zone": "shop.example", "names": ["www"], "port": 5300, "ttl_s": 1});
    platform.server.put("/v1/applications/shop", &shop).await;

    let id = platform.start(UPGRADE, NEW).await;
    platform.until(&id, &has_host).await;
    platform.control(&id, "pause").await;
    assert_eq!(
        platform.server.get("/v1/routing").await["dns"]["gateways"]["a"]["drained"],
        true
    );

    platform.until(&id, &|current| !has_host(current)).await;
    platform.server.advance(TIME_STEP * 4).await;
    assert_eq!(
        platform.server.app().unguarded_snapshot().restarting_host(),
        None
    );
    assert_eq!(platform.versions(), [NEW, OLD, OLD]);
    assert!(
        platform
            .refusal(ROLLBACK, OLD)
            .await
            .contains("is in progress")
    );

    platform.control(&id, "cancel").await;
    platform.until(&id, &is_finished).await;
    assert!(
        platform
            .refusal(FINALIZE, NEW)
            .await
            .contains("is complete")
    );

    platform
        .hosts
        .run(&platform.server, ROLLBACK, json!({"version": OLD}))
        .await;
    assert_eq!(platform.versions(), [OLD; 3]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn records_the_version_with_which_all_hosts_have_restarted() {
    let mut platform = Box::pin(setup(UPGRADE)).await;
    let current = |cache: &ResourceCache| cache.platform_version.clone().unwrap().current;
    let [first, others @ ..] = host_ids().map(|host| (host, NEW.to_owned()));

    platform
        .hosts
        .world
        .state()
        .selected_versions
        .extend([first]);
    platform.kill_leader().await;
    platform.hosts.until_replicated(&platform.server).await;
    assert_eq!(current(&platform.server.app().unguarded_snapshot()), OLD);

    platform
        .hosts
        .world
        .state()
        .selected_versions
        .extend(others);
    let is_recorded = |cache: &ResourceCache| current(cache) == NEW;
    platform
        .hosts
        .until(&platform.server, "recorded", &is_recorded)
        .await;
}
