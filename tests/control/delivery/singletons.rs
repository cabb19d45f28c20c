//! The deployment of singletons, on fake hosts.

use std::cell::Cell;

use dujiang_api::application::ApplicationSpec;
use dujiang_api::application::canary::{CanarySample, TrackSample};
use dujiang_api::operation::{Operation, OperationSpec, OperationState};
use dujiang_control_core::cache::ResourceCache;
use dujiang_harness::fake_hosts::{self, FakeHosts, client};
use dujiang_harness::server::TestServer;
use dujiang_harness::tenants::{id, make_cloud};
use dujiang_release::release::ReleaseSpec;
use serde_json::{Value, json};

use crate::delivery::releases::{package_of, upload};

const PIPELINE: &str = "emei/web/web";
const APPLICATION: &str = "emei/web/dev/web";

struct Platform {
    hosts: FakeHosts,
    server: TestServer,
    releases: Cell<u32>,
}

/// The responses to 100 requests, of which `refused` had a 4xx status.
fn responses(refused: u64) -> TrackSample {
    TrackSample {
        errors: 0,
        status_classes: [0, 100 - refused, 0, refused],
        latency_ms: [(5, 100)].into(),
    }
}

impl Platform {
    async fn start(steps: Value) -> Self {
        let server = TestServer::paused().await;
        make_cloud(&server).await;
        let hosts = fake_hosts::start(&server).await;

        let stage =
            json!({"name": "dev", "application": "web", "environment": "dev", "steps": steps});
        let spec = json!({"source": {"url": "git://git.example/web"}, "stages": [stage], "allow_uploads": true, "allow_unisolated": true});
        let pipeline = json!({"spec": spec});
        server
            .put("/v1/pipelines/web?scope=emei/web", &pipeline)
            .await;

        Self {
            hosts,
            server,
            releases: Cell::new(0),
        }
    }

    /// Uploads a project with these further `fields`, and returns the request for its rollout.
    async fn upload(&self, fields: Value) -> Value {
        let number = self.releases.get() + 1;
        self.releases.set(number);
        let mut project = json!({"name": "web", "command": ["web"], "env": {"VERSION": number.to_string()},
            "cpu_millis": 10, "memory_mib": 16, "processes": {"mail": {"command": "work"}}});
        for (name, value) in fields.as_object().unwrap() {
            project[name] = value.clone();
        }

        let response = upload(&self.server, &id(PIPELINE), package_of(&project, &[])).await;
        assert_eq!(response.status(), 201, "{}", response.text().await.unwrap());
        json!({"type": "rollout", "params": {"release": id(&format!("{PIPELINE}-{number}")), "stage": "dev"}})
    }

    /// Rolls a project out. Gateways count the responses `old` while the old version runs, and `new` afterwards.
    async fn roll_out(
        &self,
        fields: Value,
        old: &TrackSample,
        new: &TrackSample,
    ) -> OperationState {
        let request = self.upload(fields).await;
        let operator = client(&self.server, "operator/tester");
        let started: Operation = operator.post("/v1/operations", &request).await.unwrap();

        let state = |cache: &ResourceCache| {
            cache
                .get::<OperationSpec>(started.id())
                .map(|stored| stored.status.state)
        };
        let has_ended = |cache: &ResourceCache| {
            for (id, application) in &cache.applications {
                let Some(canary) = &application.status.canary else {
                    continue;
                };
                let mut sample = CanarySample {
                    window: canary.traffic.window,
                    ..CanarySample::default()
                };
                if application.status.held_revision.is_some() {
                    sample.stable.clone_from(old);
                } else if canary.traffic.percent == 100 {
                    sample.canary.clone_from(new);
                }
                self.hosts.world.state().canaries.insert(id.clone(), sample);
            }

            state(cache)
                .is_some_and(|state| state == OperationState::Succeeded || state.is_unsuccessful())
        };
        self.hosts.until(&self.server, "ended", &has_ended).await;
        state(&self.server.app().unguarded_snapshot()).unwrap()
    }

    fn spec(&self) -> ApplicationSpec {
        let cache = self.server.app().unguarded_snapshot();
        cache
            .get::<ApplicationSpec>(&id(APPLICATION))
            .unwrap()
            .spec
            .clone()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn application_is_a_singleton_until_its_team_declares_otherwise() {
    let platform = Platform::start(json!([])).await;
    let healthy = responses(0);

    let request = platform.upload(json!({"instances": 2})).await;
    let operator = client(&platform.server, "operator/tester");
    let refusal = operator.post::<Operation>("/v1/operations", &request).await;
    let refusal = refusal.unwrap_err().to_string();
    assert!(refusal.contains("add `singleton: false`"), "{refusal}");

    for (fields, is_singleton) in [
        (json!({}), true),
        (json!({"singleton": false}), false),
        (json!({"instances": 2}), false),
    ] {
        let state = platform.roll_out(fields, &healthy, &healthy).await;
        assert_eq!(state, OperationState::Succeeded);

        let spec = platform.spec();
        assert_eq!(spec.is_singleton(), is_singleton);
        assert_eq!(spec.processes["mail"].is_singleton(), is_singleton);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn singleton_is_compared_with_its_old_version_and_rolled_back() {
    let platform = Platform::start(json!([{"percent": 10}])).await;
    let [healthy, refusing] = [responses(0), responses(50)];
    platform.roll_out(json!({}), &healthy, &healthy).await;

    let state = platform.roll_out(json!({}), &healthy, &refusing).await;
    assert!(state.is_unsuccessful(), "{state:?}");
    assert_eq!(platform.spec().env["VERSION"], "1");

    // The same refusals are no regression if the old version refused as many requests.
    let state = platform.roll_out(json!({}), &refusing, &refusing).await;
    assert_eq!(state, OperationState::Succeeded);
    assert_eq!(platform.spec().env["VERSION"], "3");
}

#[tokio::test(flavor = "multi_thread")]
async fn release_names_who_cancelled_its_rollout() {
    let platform = Platform::start(json!([{"percent": 10}])).await;
    let Platform { hosts, server, .. } = &platform;
    let healthy = responses(0);
    platform.roll_out(json!({}), &healthy, &healthy).await;

    let request = platform.upload(json!({})).await;
    let operator = client(server, "operator/tester");
    let started: Operation = operator.post("/v1/operations", &request).await.unwrap();
    let has_canary = |cache: &ResourceCache| {
        let application = cache.get::<ApplicationSpec>(&id(APPLICATION));
        application.is_some_and(|application| application.status.canary.is_some())
    };
    hosts.until(server, "in its canary", &has_canary).await;

    let cancel = format!("/v1/operations/{}/cancel", started.name());
    let _: Operation = operator.post(&cancel, &json!({})).await.unwrap();

    let record = |cache: &ResourceCache| {
        let release = cache.get::<ReleaseSpec>(&id(&format!("{PIPELINE}-2")))?;
        release.status.stages.get("dev").cloned()
    };
    let is_recorded = |cache: &ResourceCache| record(cache).is_some();
    hosts.until(server, "recorded", &is_recorded).await;

    let record = record(&server.app().unguarded_snapshot()).unwrap();
    assert_eq!(record.cancelled_by, Some(started.spec.requested_by));
    assert_eq!(platform.spec().env["VERSION"], "1");
}
