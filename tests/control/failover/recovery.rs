//! Fault injection into the workflows that follow the loss of hosts, and their admission.

use async_trait::async_trait;
use dujiang_api::datacenter::TimingProfile;
use dujiang_api::operation::{Operation, OperationSpec, OperationState, PARENT_LABEL};
use dujiang_api::unit::{Phase, Unit, UnitSpec};
use dujiang_assignment::Work;
use dujiang_harness::fake_hosts::{self, FakeHosts, client};
use dujiang_harness::fleet::{UNIT, dc};
use dujiang_harness::server::{TestServer, host};
use dujiang_types::HostId;
use serde_json::{Value, json};

use crate::workflows::faults::{Case, cases};

cases! { setup:
    #[ignore = "extended: a fault at every step"]
    recover_units => "recover-units",
    #[ignore = "extended: a fault at every step"]
    failback => "failback",
    #[ignore = "extended: a fault at every step"]
    repair_member => "repair-member",
}

struct RecoveryCase {
    kind: String,
    hosts: FakeHosts,
    server: TestServer,
}

async fn setup(kind: &str) -> RecoveryCase {
    let server = TestServer::paused_with(TimingProfile::Fast).await;
    let hosts = fake_hosts::with_unit(&server).await;

    RecoveryCase {
        kind: kind.to_owned(),
        hosts,
        server,
    }
}

impl RecoveryCase {
    async fn unit(&self) -> Unit {
        self.server.app().require::<UnitSpec>(UNIT).await.unwrap()
    }

    /// Stops the home and one standby.
    async fn lose_hosts(&self) -> Value {
        let lost = ["a", "c"].map(|name| HostId::new(name).unwrap());
        self.hosts.world.state().down.extend(lost.clone());

        let app = self.server.app();
        self.hosts
            .until(&self.server, "unreachable", &|_| {
                !lost.iter().any(|host| app.is_reporting(host))
            })
            .await;
        json!({"hosts": lost})
    }

    async fn request(&self, kind: &str, params: Value) -> Result<Operation, dujiang_client::Error> {
        let request = json!({"type": kind, "params": params});
        client(&self.server, "operator/tester")
            .post("/v1/operations", &request)
            .await
    }
}

#[async_trait(?Send)]
impl Case for RecoveryCase {
    fn server(&self) -> &TestServer {
        &self.server
    }

    async fn prepare(&mut self) -> Value {
        match self.kind.as_str() {
            "recover-units" => self.lose_hosts().await,
            "repair-member" => json!({"host": "a"}),
            _ => {
                self.hosts.until_replicated(&self.server).await;
                if self.unit().await.status.home == dc("a") {
                    self.hosts
                        .run(&self.server, "move", json!({"unit": UNIT, "to": "b"}))
                        .await;
                }
                json!({})
            }
        }
    }

    async fn tick(&mut self) {
        self.hosts.tick(&self.server).await;
    }

    /// The workflow's observable effect. A failed failback does not revert its moves, so [`Self::verify`] checks the
    /// outcomes.
    async fn effect(&self) -> Option<Value> {
        let cache = self.server.app().unguarded_snapshot();
        let succeeded = cache.list::<OperationSpec>().filter(|other| {
            other.spec.kind == self.kind && other.status.state == OperationState::Succeeded
        });
        Some(succeeded.count().into())
    }

    async fn verify(&mut self, operation: &Operation) {
        let status = self.unit().await.status;
        assert_eq!(status.phase, Phase::Serving);
        if operation.status.state != OperationState::Succeeded {
            return;
        }

        let cache = self.server.app().unguarded_snapshot();
        let children: Vec<&str> = cache
            .list::<OperationSpec>()
            .filter(|other| {
                other.metadata.labels.get(PARENT_LABEL) == Some(&operation.metadata.name)
            })
            .map(|child| child.spec.kind.as_str())
            .collect();

        match self.kind.as_str() {
            "recover-units" => {
                assert_eq!(children, ["force-promote", "suspend-sync"]);
                assert_eq!(status.home, dc("b"));
                assert_eq!(status.desired_set().unwrap().required_acks, 0);
            }
            "repair-member" => {
                let executed = self.hosts.world.state().executed.clone();
                let repairs = executed
                    .iter()
                    .filter(|(_, work)| *work == Work::RepairMember);
                assert_eq!(repairs.count(), 1);
            }
            _ => {
                assert_eq!(children, ["move"]);
                assert_eq!(status.home, dc("a"));
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn recovery_needs_lost_hosts_and_an_approval() {
    let case = Box::pin(setup("recover-units")).await;
    case.server
        .put("/v1/hosts/a2", &host("a", "127.0.11.2", false))
        .await;
    case.hosts.tick(&case.server).await;

    for (kind, params, expected) in [
        ("recover-units", json!({"hosts": ["a"]}), "is not lost"),
        ("repair-member", json!({"host": "a2"}), "no etcd member"),
        (
            "drill",
            json!({"kind": "regions", "object": "r"}),
            "loses acknowledged writes",
        ),
    ] {
        let error = case.request(kind, params).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{kind}: {error}");
    }

    let params = case.lose_hosts().await;
    let status = case.request("recover-units", params).await.unwrap().status;
    assert_eq!(status.state, OperationState::Awaiting);
    assert!(
        status.events[0].reason.contains("may be missing in b"),
        "{status:?}"
    );
}
