//! Fault injection into the cutover of a wave and its fallback, while customers keep changing its record.

use async_trait::async_trait;
use dujiang_api::operation::Operation;
use dujiang_harness::approvals::approve_as_another;
use dujiang_harness::fake_hosts::{self, FakeHosts};
use dujiang_harness::fake_migration::{FakeMigration, mapping};
use dujiang_harness::fleet::UNIT;
use dujiang_harness::server::{TIME_STEP, TestServer, application, data_center, problem};
use dujiang_types::import::ImportState;
use jiff::{SignedDuration, Timestamp};
use reqwest::Method;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use crate::apiserver::records::{overwrite, raw};
use crate::databases::lineage::replace_platform;
use crate::workflows::faults::{Case, cases};

const WAVE: &str = "/v1/waves/first";

cases! { setup:
    #[ignore = "extended: a fault at every step"]
    fall_back => "fall-back",
    #[ignore = "extended: a fault at every step"]
    migrate_wave => "migrate-wave",
    recover_wave => "recover-wave",
}

struct WaveCase {
    hosts: FakeHosts,
    server: TestServer,
    fake: FakeMigration,
    params: Value,
    _token: NamedTempFile,
}

async fn setup(kind: &str) -> WaveCase {
    let server = TestServer::paused().await;
    let fake = FakeMigration::default();

    // The fake takes the place of each data center's gateway.
    for (name, number) in [("a", 11), ("b", 12), ("c", 13)] {
        let gateway = fake.listen(&format!("127.0.{number}.1")).await;
        let mut data_center = data_center(number);
        data_center["spec"]["gateway"] =
            json!({"port": gateway.port(), "threads": 1, "plain_http": true});
        server
            .put(&format!("/v1/datacenters/{name}"), &data_center)
            .await;
    }

    let token = NamedTempFile::new().unwrap();
    dujiang_service::files::write_credential(&token, "e30.e30.e30").unwrap();
    let mut shop = application();
    shop["spec"]["hooks"] = json!({"import": {"token_file": token.path()}});
    server.put("/v1/applications/shop", &shop).await;
    let hosts = fake_hosts::with_unit(&server).await;

    // Without a lineage in the repository, a cutover has no barrier to wait for.
    hosts
        .until(&server, "recorded", &|_| {
            server.files.join("_lineage").exists()
        })
        .await;

    let adapter = fake.listen("127.0.0.2").await;
    let system = json!({"address": adapter.ip(), "health_port": adapter.port(), "backend": {"port": adapter.port(), "legacy_of": "shop", "plain_http": true}});
    server
        .put("/v1/externalsystems/legacy", &json!({"spec": system}))
        .await;

    if kind == "recover-wave" {
        fake.systems()
            .interrupt(ImportState::Held, true, true, true);
    }

    let wave =
        json!({"application": "shop", "source": "legacy", "selector": "all", "mapping": mapping()});
    let metadata = server.put(WAVE, &json!({"spec": wave})).await["metadata"].take();
    let params =
        json!({"wave": "first", "uid": metadata["uid"], "generation": metadata["generation"]});

    if kind == "fall-back" {
        server.pass(TIME_STEP).await;
        let request = server
            .request(Method::POST, "/v1/operations")
            .json(&json!({"type": "migrate-wave", "params": params}));
        approve_as_another(&server, request.send().await.unwrap()).await;
        hosts.until_replicated(&server).await;
    }

    WaveCase {
        hosts,
        server,
        fake,
        params,
        _token: token,
    }
}

#[async_trait(?Send)]
impl Case for WaveCase {
    fn server(&self) -> &TestServer {
        &self.server
    }

    async fn prepare(&mut self) -> Value {
        self.params.clone()
    }

    async fn tick(&mut self) {
        self.hosts.tick(&self.server).await;
    }

    async fn effect(&self) -> Option<Value> {
        Some(self.server.get(WAVE).await["status"]["phase"].take())
    }

    async fn verify(&mut self, operation: &Operation) {
        let phase = self.effect().await.unwrap();
        if phase != "interrupted" {
            assert_eq!(
                self.fake.systems().check(),
                phase == "migrated",
                "{operation:?}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_and_cutovers_exclude_each_other() {
    let case = Box::pin(setup("fall-back")).await;
    let server = &case.server;
    case.hosts
        .run(server, "backup", json!({"database": UNIT}))
        .await;
    case.hosts.tick(server).await;

    let submit = async |kind: &str, params: Value| {
        let request = server.request(Method::POST, "/v1/operations");
        request
            .json(&json!({"type": kind, "params": params}))
            .send()
            .await
            .unwrap()
    };
    let restore = |time: Timestamp| {
        submit(
            "restore-application",
            json!({"application": "shop", "time": time}),
        )
    };

    let switched_at =
        server.get("/v1/databases").await["items"][0]["status"]["barrier"]["at"].take();
    let switched_at: Timestamp = serde_json::from_value(switched_at).unwrap();
    let detail = problem(restore(switched_at - SignedDuration::from_nanos(1)).await)
        .await
        .detail;
    assert!(detail.contains("undo the cutover"), "{detail}");

    assert!(restore(switched_at).await.status().is_success());
    let detail = problem(submit("fall-back", case.params.clone()).await)
        .await
        .detail;
    assert!(detail.contains("is unfinished"), "{detail}");
}

#[tokio::test(flavor = "multi_thread")]
async fn cutover_is_archived_and_binds_a_restored_platform() {
    let case = Box::pin(setup("fall-back")).await;
    let archived_until = case
        .hosts
        .world
        .state()
        .databases
        .values()
        .next()
        .unwrap()
        .archived_until;

    let restored = replace_platform(&case.server, json!({})).await;
    let status = restored.get("/v1/databases").await["items"][0]["status"].take();
    assert!(
        archived_until.is_some() && status["barrier"].is_object(),
        "{status}"
    );

    let params = json!({"application": "shop", "time": Timestamp::UNIX_EPOCH});
    let request = restored
        .request(Method::POST, "/v1/operations")
        .json(&json!({"type": "restore-application", "params": params}));
    let detail = problem(request.send().await.unwrap()).await.detail;
    assert!(detail.contains("undo the cutover"), "{detail}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn systems_on_different_business_days_are_not_switched() {
    for kind in ["migrate-wave", "fall-back"] {
        let case = Box::pin(setup(kind)).await;
        let server = &case.server;
        case.fake.systems().days_ahead = 1;

        server.pass(TIME_STEP).await;
        let request = server
            .request(Method::POST, "/v1/operations")
            .json(&json!({"type": kind, "params": case.params}));
        approve_as_another(server, request.send().await.unwrap()).await;
        case.hosts.until_replicated(server).await;

        let operations = server.get("/v1/operations").await.to_string();
        assert!(
            operations.contains("business_day is 2026-01-06"),
            "{operations}"
        );
        assert_eq!(case.fake.systems().check(), kind == "fall-back");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn interrupted_wave_is_reported_and_goes_to_the_system_with_its_changes() {
    let case = Box::pin(setup("migrate-wave")).await;
    let server = &case.server;

    for (state, is_final, is_sealed, expected) in [
        (ImportState::Loading, false, true, "planned"),
        (ImportState::Held, false, true, "planned"),
        (ImportState::Held, true, false, "planned"),
        (ImportState::Live, true, true, "migrated"),
        (ImportState::Sealed, true, true, "migrated"),
        (ImportState::Sealed, true, false, "planned"),
        (ImportState::Live, true, false, "interrupted"),
    ] {
        case.fake
            .systems()
            .interrupt(state, is_final, is_sealed, expected == "migrated");
        server.app().events.trigger("waves", "shop");
        server.pass(TIME_STEP).await;
        server.settle().await;
        assert_eq!(case.effect().await.unwrap(), "interrupted");
        assert!(
            server
                .get("/v1/units")
                .await
                .to_string()
                .contains("wave resolve first")
        );

        let request = server
            .request(Method::POST, "/v1/operations")
            .json(&json!({"type": "recover-wave", "params": case.params}));
        approve_as_another(server, request.send().await.unwrap()).await;
        case.hosts.until_replicated(server).await;

        assert_eq!(case.effect().await.unwrap(), expected, "{state}");
        if expected != "interrupted" {
            assert_eq!(case.fake.systems().check(), expected == "migrated");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn wave_of_version_0_2_falls_back_with_the_conventions_that_it_has_assumed() {
    let case = Box::pin(setup("fall-back")).await;
    let mut wave = raw(&case.server, "waves/first").await;
    let strict = wave["status"].as_object_mut().unwrap().remove("strict");
    assert_eq!(strict, Some(json!(true)));

    // Version 0.2 has read the first definition, and this version asks for a rule.
    let copybook = &mut wave["spec"]["mapping"]["copybooks"]["stock.cpy"];
    let packed = "           05 PACKED REDEFINES QUANTITY PIC S9(15) COMP-3.\n";
    *copybook = json!([copybook.as_str().unwrap(), packed].concat());
    overwrite(&case.server, "waves/first", &wave).await;

    let request = case
        .server
        .request(Method::POST, "/v1/operations")
        .json(&json!({"type": "fall-back", "params": case.params}));
    approve_as_another(&case.server, request.send().await.unwrap()).await;
    case.hosts.until_replicated(&case.server).await;

    assert_eq!(case.effect().await.unwrap(), "returned");
    assert!(!case.fake.systems().check());
}
