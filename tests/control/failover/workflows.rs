//! Fault injection into the workflows of the failover service and of the API server itself.

use async_trait::async_trait;
use dujiang_api::datacenter::TimingProfile;
use dujiang_api::operation::Operation;
use dujiang_api::unit::{LastFailover, UnitSpec};
use dujiang_harness::fleet::{Fleet, UNIT, dc, drain_of, operations, serving};
use dujiang_harness::server::{TestServer, data_center, host};
use dujiang_harness::tenants::{id, make_cloud};
use dujiang_iaas::kinds::EnvironmentSpec;
use dujiang_pki::SigningRequest;
use dujiang_store::Txn;
use dujiang_types::{Epoch, HostId};
use reqwest::Method;
use serde_json::{Value, json};

use crate::workflows::faults::{Case, cases, stored};

const UNIT_KEY: &str = "units/unit-1";
/// The effect of a workflow that changes nothing but its own `status.result`.
const RESULT: (&str, &str) = ("", "");

cases! { setup:
    move_unit => "move",
    failover => "failover",
    #[ignore = "extended: a fault at every step"]
    restart_primary => "restart-primary",
    force_promote => "force-promote",
    suspend_sync => "suspend-sync",
    #[ignore = "extended: a fault at every step"]
    allow_failover => "allow-failover",
    acknowledge_loss => "acknowledge-loss",
    request_rebuild => "request-rebuild",
    drain => "drain",
    undrain => "undrain",
    #[ignore = "extended: a fault at every step"]
    cordon_host => "cordon-host",
    #[ignore = "extended: a fault at every step"]
    drain_host => "drain-host",
    uncordon_host => "uncordon-host",
    delete => "delete",
    apply => "apply",
    #[ignore = "extended: a fault at every step"]
    undelete => "undelete",
    #[ignore = "extended: a fault at every step"]
    change_user => "change-user",
    join => "join",
    #[ignore = "extended: a fault at every step"]
    issue_token => "issue-token",
    #[ignore = "extended: a fault at every step"]
    certify_operator => "certify-operator",
}

struct PlatformCase {
    server: TestServer,
    fleet: Fleet,
    params: Value,
    /// Store key and JSON pointer of the value that the workflow changes.
    effect: (&'static str, &'static str),
    /// The operation, if a controller has created it.
    started: Option<Operation>,
}

async fn setup(kind: &str) -> PlatformCase {
    PlatformCase::new(kind).await
}

impl PlatformCase {
    /// Establishes a workflow's preconditions.
    #[expect(clippy::too_many_lines, reason = "one table of cases")]
    async fn new(kind: &str) -> Self {
        let server = TestServer::paused_with(TimingProfile::Fast).await;
        let mut fleet = serving(&server).await;
        let app = server.app();
        let now = app.now();
        let home = (UNIT_KEY, "/status/home");
        let (params, effect) = match kind {
            "move" => (json!({"unit": UNIT, "to": "b"}), home),
            "failover" => {
                fleet.alive.remove(&dc("a"));
                fleet
                    .until(&server, "electing", |unit| unit.status.epoch > Epoch(1))
                    .await;
                (json!({}), (UNIT_KEY, "/status/phase"))
            }
            "restart-primary" => {
                // One round of reports decides the election. A further round would finish the operation.
                fleet.crash_primary(&server, &dc("a")).await;
                fleet.tick(&server).await;
                server.settle().await;
                (json!({}), (UNIT_KEY, "/status/phase"))
            }
            "force-promote" => {
                fleet.alive = [dc("b")].into();
                let is_stale = |name| {
                    app.age_ms(app.observed().agents[&HostId::from(&dc(name))].at)
                        > app.timing().fresh_ms
                };
                fleet
                    .until(&server, "unreachable", |_| is_stale("a") && is_stale("c"))
                    .await;

                (json!({"unit": UNIT, "to": "b"}), home)
            }
            "suspend-sync" => {
                fleet.alive = [dc("a")].into();
                fleet.tick(&server).await;
                (json!({"unit": UNIT}), (UNIT_KEY, "/status/claims"))
            }
            "allow-failover" => {
                let mut unit = app.require::<UnitSpec>(UNIT).await.unwrap();
                unit.status.last_failover = Some(LastFailover {
                    at: now,
                    from: dc("c"),
                    consecutive: 1,
                });
                app.save(unit).await.unwrap();

                (json!({"unit": UNIT}), (UNIT_KEY, "/status/last_failover"))
            }
            "acknowledge-loss" => {
                let lost = json!([{"dc": "c", "epoch": 0, "until": now, "reason": "promoted without proof"}]);
                let mut unit = app.require::<UnitSpec>(UNIT).await.unwrap();
                unit.status.unverified = serde_json::from_value(lost).unwrap();
                app.save(unit).await.unwrap();

                let effect = (UNIT_KEY, "/status/unverified/0/acknowledged_by");
                (json!({"unit": UNIT, "reason": "order 2031"}), effect)
            }
            "request-rebuild" => (
                json!({"unit": UNIT, "dc": "b"}),
                (UNIT_KEY, "/status/rebuild"),
            ),
            "drain" => (json!({"dc": "a"}), ("datacenters/a", "/status/drained")),
            "undrain" => {
                server
                    .request(Method::POST, "/v1/operations")
                    .json(&drain_of("a"))
                    .send()
                    .await
                    .unwrap();
                (json!({"dc": "a"}), ("datacenters/a", "/status/drained"))
            }
            "cordon-host" => (json!({"host": "a"}), ("hosts/a", "/status/phase")),
            // A rolled back drain leaves its host cordoned.
            "drain-host" | "uncordon-host" => {
                server
                    .put("/v1/hosts/a2", &host("a", "127.0.11.2", false))
                    .await;

                let cordon = json!({"type": "cordon-host", "params": {"host": "a2"}});
                server
                    .request(Method::POST, "/v1/operations")
                    .json(&cordon)
                    .send()
                    .await
                    .unwrap();

                (json!({"host": "a2"}), ("hosts/a2", "/status/phase"))
            }
            "delete" => {
                server.put("/v1/datacenters/d", &data_center(14)).await;
                (
                    json!({"kind": "datacenters", "object": "d"}),
                    ("datacenters/d", ""),
                )
            }
            "apply" => (
                json!({"kind": "datacenters", "object": "d", "document": data_center(14)}),
                ("datacenters/d", ""),
            ),
            "undelete" => {
                make_cloud(&server).await;
                server
                    .put(
                        "/v1/environments/prod?scope=emei/web",
                        &json!({"spec": {"zone": "internal"}}),
                    )
                    .await;

                let system = json!({"spec": {"address": "127.0.0.1", "health_port": 1}});
                server
                    .put("/v1/externalsystems/host?scope=emei/web/prod", &system)
                    .await;

                let mut environment = app
                    .require::<EnvironmentSpec>(&id("emei/web/prod"))
                    .await
                    .unwrap();
                environment.metadata.deleted_at = Some(now);
                app.save(environment).await.unwrap();
                (
                    json!({"kind": "environments", "object": id("emei/web/prod")}),
                    (
                        &*format!("environments/{}", id("emei/web/prod")).leak(),
                        "/metadata/deleted_at",
                    ),
                )
            }
            "certify-operator" => {
                let key = SigningRequest::new().unwrap();
                (
                    json!({"operator": "test", "days": 1, "request": key.pem()}),
                    RESULT,
                )
            }
            "change-user" => {
                server
                    .put("/v1/users/li", &json!({"roles": ["member"]}))
                    .await;
                (
                    json!({"user": "li", "change": {"to": "delete"}}),
                    ("users/li", ""),
                )
            }
            "issue-token" => {
                let account = json!({"roles": ["auditor"], "service": true});
                server.put("/v1/users/ci", &account).await;
                let params = json!({"user": "ci", "label": "", "roles": ["auditor"], "expires_at": now, "digest": "0a"});
                (params, ("sessions/0a", ""))
            }
            "join" => {
                let token = json!({"id": "t-1", "host": "a", "created_by": "li", "created_at": now, "expires_at": now,
                    "pending_approval": "op-1"});
                app.commit(Txn::new().put("tokens/t-1", token.to_string()))
                    .await
                    .unwrap();
                (
                    json!({"host": "a", "token": "t-1"}),
                    ("tokens/t-1", "/pending_approval"),
                )
            }
            _ => panic!("add a test case for the workflow {kind}"),
        };

        let started = operations(&server)
            .await
            .into_iter()
            .find(|operation| operation.spec.kind == kind);
        Self {
            server,
            fleet,
            params,
            effect,
            started,
        }
    }
}

#[async_trait(?Send)]
impl Case for PlatformCase {
    fn server(&self) -> &TestServer {
        &self.server
    }

    async fn prepare(&mut self) -> Value {
        self.params.clone()
    }

    fn started(&mut self) -> Option<Operation> {
        self.started.take()
    }

    async fn tick(&mut self) {
        self.fleet.tick(&self.server).await;
    }

    async fn effect(&self) -> Option<Value> {
        if self.effect == RESULT {
            let all = operations(&self.server).await;
            return all
                .into_iter()
                .find_map(|operation| operation.status.result);
        }

        let (key, pointer) = self.effect;
        stored(&self.server, key, pointer).await
    }

    async fn verify(&mut self, operation: &Operation) {
        let events = &operation.status.events;
        assert!(
            events.windows(2).all(|pair| pair[0].name != pair[1].name),
            "{events:?}"
        );
    }
}
