//! Fault injection into the workflows of the delivery service, on fake hosts.

use async_trait::async_trait;
use dujiang_api::Kind as _;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::application::canary::{CanarySample, TrackSample};
use dujiang_api::operation::{Operation, OperationSpec, OperationState};
use dujiang_assignment::Work;
use dujiang_control_core::cache::ResourceCache;
use dujiang_harness::fake_hosts::{self, FakeHosts};
use dujiang_harness::server::{TestServer, host};
use dujiang_harness::tenants::{id, make_cloud};
use dujiang_release::rollout::RolloutSpec;
use serde_json::{Value, json};

use crate::delivery::releases::{COMMIT, package, upload};
use crate::workflows::faults::{self, Case, cases, stored};

const PIPELINE: &str = "emei/web/web";
const APPLICATION: &str = "emei/web/dev/web";
/// The test migrations. The first release has only the first migration, and the second release has all three.
const MIGRATIONS: [&str; 3] = ["SELECT 1", "SELECT 2", "-- dujiang: contract\nSELECT 3"];

cases! { setup:
    #[ignore = "extended: a fault at every step"]
    emergency_rollout => "emergency-rollout",
    #[ignore = "extended: a fault at every step"]
    lift_hold => "lift-hold",
    #[ignore = "extended: a fault at every step"]
    pipeline_run => "pipeline-run",
    #[ignore = "extended: a fault at every step"]
    rollback => "rollback",
    #[ignore = "extended: a fault at every step"]
    rollout => "rollout",
}

/// Without a stable release there is no canary, and the undo removes the application.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: a fault at every step"]
async fn first_rollout_survives_faults_at_every_step() {
    let mut case = Box::pin(setup("first-rollout")).await;
    Box::pin(faults::check("rollout", &mut case)).await;
}

struct DeliveryCase {
    kind: String,
    hosts: FakeHosts,
    server: TestServer,
}

fn promotion(number: u8) -> Value {
    json!({"release": id(&format!("{PIPELINE}-{number}")), "stage": "dev"})
}

async fn configure(server: &TestServer, steps: &Value, automatic: bool) {
    let stage = json!({"name": "dev", "application": "web", "environment": "dev", "steps": steps, "automatic": automatic});
    let spec = json!({"source": {"url": "git://git.example/web"}, "stages": [stage], "allow_uploads": true, "allow_unisolated": true});
    server
        .put("/v1/pipelines/web?scope=emei/web", &json!({"spec": spec}))
        .await;
}

async fn setup(kind: &str) -> DeliveryCase {
    let server = TestServer::paused().await;
    make_cloud(&server).await;
    if kind == "pipeline-run" {
        let mut builder = host("a", "127.0.11.201", false);
        builder["spec"]["roles"] = json!(["builds"]);
        server.put("/v1/hosts/builder", &builder).await;
    }

    let hosts = fake_hosts::start(&server).await;
    configure(&server, &json!([]), kind == "lift-hold").await;

    let deployed = match kind {
        "first-rollout" | "pipeline-run" => 0,
        "rollout" | "emergency-rollout" => 1,
        _ => 2,
    };
    for (number, migrations) in [(1, &MIGRATIONS[..1]), (2, &MIGRATIONS[..])] {
        let migrations = if kind == "rollout" { migrations } else { &[] };
        let response = upload(&server, &id(PIPELINE), package(&json!({}), migrations)).await;
        assert_eq!(response.status(), 201, "{}", response.text().await.unwrap());

        // An automatic stage promotes the release by itself.
        if number <= deployed && kind != "lift-hold" {
            hosts.run(&server, "rollout", promotion(number)).await;
        }
        hosts.until_replicated(&server).await;
    }

    match kind {
        "lift-hold" => drop(hosts.run(&server, "rollback", promotion(1)).await),
        "pipeline-run" => {
            COMMIT.clone_into(&mut hosts.world.state().commit);
            hosts.world.state().package = package(&json!({}), &[]);
            hosts.serve_packages(&server, "builder").await;
        }
        _ => configure(&server, &json!([{"percent": 50}]), false).await,
    }

    DeliveryCase {
        kind: kind.to_owned(),
        hosts,
        server,
    }
}

/// Whether every application runs only the instances that its spec declares.
fn runs_only_its_spec(cache: &ResourceCache) -> bool {
    cache
        .get::<ApplicationSpec>(&id(APPLICATION))
        .is_none_or(|application| {
            let template = application.spec.template();
            application
                .status
                .revisions
                .iter()
                .all(|revision| revision.template == template)
        })
}

#[async_trait(?Send)]
impl Case for DeliveryCase {
    fn server(&self) -> &TestServer {
        &self.server
    }

    async fn prepare(&mut self) -> Value {
        self.hosts.world.state().executed.clear();
        match self.kind.as_str() {
            "pipeline-run" => json!({"pipeline": id(PIPELINE)}),
            "lift-hold" => json!({"pipeline": id(PIPELINE), "stage": "dev"}),
            "rollback" => promotion(1),
            "emergency-rollout" => {
                let mut params = promotion(2);
                params["reason"] = json!("INC-1: an outage");
                params
            }
            _ => promotion(2),
        }
    }

    /// Lets the fake gateways report healthy responses for whichever canary is currently routed.
    async fn tick(&mut self) {
        let cache = self.server.app().unguarded_snapshot();
        for (id, application) in &cache.applications {
            if let Some(canary) = &application.status.canary {
                let healthy = TrackSample {
                    errors: 0,
                    status_classes: [0, 100, 0, 0],
                    latency_ms: [(5, 100)].into(),
                };
                let sample = CanarySample {
                    window: canary.traffic.window,
                    stable: healthy.clone(),
                    canary: healthy,
                };
                self.hosts.world.state().canaries.insert(id.clone(), sample);
            }
        }

        self.hosts.tick(&self.server).await;
    }

    async fn effect(&self) -> Option<Value> {
        let pipeline = format!("pipelines/{}", id(PIPELINE));
        let (key, pointer) = match self.kind.as_str() {
            "pipeline-run" => (pipeline, "/status/releases"),
            "lift-hold" => (pipeline, "/status/stages/dev/held_by"),
            _ => (format!("applications/{}", id(APPLICATION)), "/spec"),
        };
        stored(&self.server, &key, pointer).await
    }

    async fn verify(&mut self, operation: &Operation) {
        let cache = self.server.app().unguarded_snapshot();
        assert_eq!(cache.list::<RolloutSpec>().count(), 0, "{operation:?}");
        assert!(
            cache
                .applications
                .values()
                .all(|application| application.status.canary.is_none()),
            "{operation:?}"
        );
        self.hosts
            .until(&self.server, "one revision", &runs_only_its_spec)
            .await;

        let succeeded = operation.status.state == OperationState::Succeeded;
        if self.kind.ends_with("rollout") {
            // The pipeline belongs to the project, but an auditor looks for the rollout in the environment.
            let query = "/v1/audit?scope=emei/web/dev&object=applications/web&limit=1";
            let entry = &self.server.get(query).await["items"][0];
            assert!(
                entry["after"]
                    .get(OperationSpec::key(operation.name()))
                    .is_some(),
                "{entry}"
            );

            let executed = std::mem::take(&mut self.hosts.world.state().executed);
            let commands = executed
                .iter()
                .filter(|(_, work)| matches!(work, Work::Command(_)))
                .count();
            assert!(
                commands == 1 || commands == 0 && !succeeded,
                "the release command ran {commands} times"
            );
        }

        if self.kind == "rollout" {
            let world = self.hosts.world.state();
            let applied = world
                .databases
                .values()
                .next()
                .unwrap()
                .schema
                .applied
                .len();
            assert_eq!(
                applied == MIGRATIONS.len(),
                succeeded,
                "only a final release contracts the schema"
            );
        } else if self.kind == "pipeline-run" && succeeded {
            assert_eq!(
                self.effect().await,
                Some(json!(3)),
                "one release follows the two uploads"
            );
        }
    }
}
