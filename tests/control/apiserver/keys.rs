//! Host keys and root keys: which hosts can reconnect after a rotation, and which stay locked out.

use std::time::Duration;

use dujiang_api::operation::{Operation, OperationSpec, OperationState};
use dujiang_api::protocol::{AgentRenewal, JoinReply, JoinRequest};
use dujiang_client::{Client, Error};
use dujiang_control_core::cache::ResourceCache;
use dujiang_harness::fake_hosts::{self, FakeHosts, client};
use dujiang_harness::server::{TIME_STEP, TestServer, host};
use dujiang_pki::{Bundle, HostKey, Identity, KeyStore, SealingKey, SigningRequest, seal};
use dujiang_store::Txn;
use dujiang_types::keys::{KeyList, KeyName, RotationReason};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::apiserver::join::token;

/// The files that a host has on its disk after it has joined the platform.
pub(crate) struct Disk {
    dir: TempDir,
    key: HostKey,
    agent: Bundle,
}

fn client_of(server: &TestServer, bundle: &Bundle) -> Client {
    Client::new(&[server.url("")], &Identity::from_bundle(bundle).unwrap()).unwrap()
}

pub(crate) async fn enroll(server: &TestServer, host: &str) -> Disk {
    let (_, token) = token(server, host, 600).await;
    let key = HostKey::generate();
    let request = SigningRequest::new().unwrap();
    let body = JoinRequest {
        request: request.pem().to_owned(),
        host_key: Some(key.public().unwrap()),
    };
    let joiner = Client::new(&[server.url("")], &token.identity().unwrap()).unwrap();
    let JoinReply {
        certificate,
        root_keys,
        ..
    } = joiner.post("/v1/join", &body).await.unwrap();

    let dir = tempfile::tempdir().unwrap();
    key.save(dir.path()).unwrap();
    if let Some(root_keys) = root_keys {
        KeyStore::import(dir.path(), &root_keys).unwrap();
    }

    let agent = Bundle::from_response(
        &request,
        certificate.certificate,
        certificate.ca_certificate,
    )
    .unwrap();
    Disk { dir, key, agent }
}

impl Disk {
    /// Presents the host key in the name of `host`.
    fn claim(&self, server: &TestServer, host: &str) -> Client {
        let name = server.ca.name(&format!("dc/{host}/host-key"));
        client_of(
            server,
            &self.key.bundle(&name, self.agent.ca_certificate()).unwrap(),
        )
    }

    /// Returns a new agent bundle, and any sealed root keys.
    async fn renew(
        &self,
        server: &TestServer,
        host: &str,
    ) -> Result<(Bundle, Option<String>), Error> {
        let request = SigningRequest::new().unwrap();
        let body = json!({"request": request.pem()});
        let AgentRenewal {
            certificate,
            sealed_keys,
        } = self
            .claim(server, host)
            .post("/v1/identities/agent", &body)
            .await?;

        let bundle = Bundle::from_response(
            &request,
            certificate.certificate,
            certificate.ca_certificate,
        );
        Ok((bundle.unwrap(), sealed_keys))
    }

    fn root_keys(&self) -> KeyStore {
        KeyStore::open(self.dir.path()).unwrap()
    }
}

async fn start(server: &TestServer, kind: &str, params: Value) -> Result<Operation, Error> {
    let request = json!({"type": kind, "params": params});
    let started = client(server, "operator/tester")
        .post("/v1/operations", &request)
        .await;
    server.settle().await;
    started
}

fn current(server: &TestServer, operation: &Operation) -> Operation {
    server
        .app()
        .unguarded_snapshot()
        .get::<OperationSpec>(operation.id())
        .unwrap()
        .clone()
}

/// Rotates both CAs while all hosts are off.
async fn rotate_cas(server: &TestServer) {
    let params =
        json!({"keys": ["platform-ca", "store-ca"], "without": ["a", "b"], "overlap_s": 0});
    let operation = start(server, "rotate-keys", params).await.unwrap();
    server.advance(Duration::from_secs(1)).await;

    let status = current(server, &operation).status;
    assert_eq!(status.state, OperationState::Succeeded, "{status:?}");
}

async fn rotation_due(server: &TestServer, name: KeyName) -> Option<RotationReason> {
    let keys: KeyList = client(server, "operator/tester")
        .get("/v1/keys")
        .await
        .unwrap();
    keys.items.iter().find(|key| key.name == name)?.rotation_due
}

async fn assert_problem(server: &TestServer, host: &str, expected: &str) {
    let names_cause = |status: &Value| {
        status["hosts"][host]["credential_problem"]
            .to_string()
            .contains(expected)
    };
    server.wait_for("/v1/status", names_cause).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn host_key_only_certifies_its_own_agent() {
    let server = TestServer::paused().await;
    let disk = enroll(&server, "a").await;
    enroll(&server, "b").await;

    for path in [
        "/healthz",
        "/v1/keyring",
        "/v1/keys",
        "/v1/hosts",
        "/v1/routing",
        "/v1/agents/a/status",
    ] {
        let denied = disk
            .claim(&server, "a")
            .get::<Value>(path)
            .await
            .unwrap_err();
        assert_eq!(denied.status(), Some(403), "{path}");
    }
    for other in ["b", "c", "unknown"] {
        assert_eq!(
            disk.renew(&server, other).await.unwrap_err().status(),
            None,
            "the handshake fails"
        );
    }
    assert_problem(&server, "b", "another host key").await;

    let request = SigningRequest::new().unwrap();
    let body =
        json!({"requests": [{"name": "spiffe://test/dc/a/agent", "request": request.pem()}]});
    let prolonged = client_of(&server, &disk.agent)
        .post::<Value>("/v1/identities", &body)
        .await;
    assert_eq!(prolonged.unwrap_err().status(), Some(403));
}

#[tokio::test(flavor = "multi_thread")]
async fn host_returns_after_rotations_unless_it_is_revoked() {
    let server = TestServer::paused().await;
    let off = enroll(&server, "a").await;
    let stolen = enroll(&server, "b").await;
    rotate_cas(&server).await;
    let backup = server
        .app()
        .store()
        .get("root-keys")
        .await
        .unwrap()
        .unwrap();

    start(&server, "revoke-host-key", json!({"host": "b"}))
        .await
        .unwrap();
    assert_eq!(
        rotation_due(&server, KeyName::PlatformCa).await,
        Some(RotationReason::Exposed)
    );
    let refused = start(&server, "rotate-keys", json!({"keys": ["store-ca"]}))
        .await
        .unwrap_err();
    assert!(refused.to_string().contains("--without"), "{refused}");

    let without_recovery = json!({"keys": ["store-ca"], "without": ["a", "b"]});
    let refused = start(&server, "rotate-keys", without_recovery)
        .await
        .unwrap_err();
    assert!(
        refused.to_string().contains("--recovery-key-out"),
        "{refused}"
    );
    let recovery = SealingKey::generate().recipient();
    let params = json!({"keys": ["recovery"], "recovery_key": recovery, "without": ["a", "b"], "overlap_s": 0});
    start(&server, "rotate-keys", params).await.unwrap();
    rotate_cas(&server).await;
    assert_eq!(rotation_due(&server, KeyName::PlatformCa).await, None);

    // A restore brings back the record of the old keys, and loses the record of the revocation.
    let revocation = format!("revoked-host-keys/{}", stolen.key.fingerprint().unwrap());
    let restore = Txn::new().put("root-keys", backup.value).delete(revocation);
    server.app().commit(restore).await.unwrap();
    server.settle().await;

    let outdated = client_of(&server, &off.agent)
        .get::<Value>("/v1/keyring")
        .await;
    assert_eq!(outdated.unwrap_err().status(), None);
    let (agent, sealed) = off.renew(&server, "a").await.unwrap();
    client_of(&server, &agent)
        .get::<Value>("/v1/keyring")
        .await
        .unwrap();
    let sealed = sealed.unwrap();
    off.root_keys().install_sealed(&sealed).unwrap();
    assert_eq!(off.root_keys().current().active(KeyName::StoreCa).number, 3);

    assert_eq!(
        stolen.renew(&server, "b").await.unwrap_err().status(),
        Some(403)
    );
    assert!(stolen.root_keys().install_sealed(&sealed).is_err());
    let forged = stolen
        .root_keys()
        .platform_ca()
        .issue(&server.ca.name("operator/thief"), &[])
        .unwrap();
    let forged = client_of(&server, &forged).get::<Value>("/v1/keys").await;
    assert_eq!(forged.unwrap_err().status(), None);
    assert_problem(&server, "b", "is revoked").await;

    enroll(&server, "b")
        .await
        .renew(&server, "b")
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_open_with_the_current_recovery_key_and_host_keys() {
    let server = TestServer::paused().await;
    let replaced = enroll(&server, "a").await;
    let disk = enroll(&server, "a").await;
    server.settle().await;

    let recovery = [SealingKey::generate(), SealingKey::generate()];
    for key in &recovery {
        let params = json!({"keys": ["recovery"], "recovery_key": key.recipient(), "without": ["a"], "overlap_s": 0});
        start(&server, "rotate-keys", params).await.unwrap();
        server.advance(Duration::from_secs(1)).await;
    }

    let backup = seal(
        &dujiang_control_core::keys::backup_recipients(server.app()),
        b"records",
    )
    .unwrap();
    let [old, new] = recovery;
    let keys = [old, replaced.key.sealing_key(), new, disk.key.sealing_key()];
    assert_eq!(
        keys.map(|key| key.open(&backup).is_ok()),
        [false, false, true, true]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn new_version_is_not_used_until_every_host_trusts_it() {
    let server = TestServer::paused().await;
    let hosts = fake_hosts::start(&server).await;
    hosts.world.state().down.insert("c".parse().unwrap());

    let operation = start(&server, "rotate-keys", json!({"keys": ["platform-ca"]}))
        .await
        .unwrap();
    for _ in 0..10 {
        hosts.tick(&server).await;
        server.advance(TIME_STEP).await;
    }
    assert_eq!(
        current(&server, &operation).status.step.unwrap().name,
        "trust"
    );

    server.advance(Duration::from_secs(11 * 60)).await;
    assert_eq!(
        current(&server, &operation).status.state,
        OperationState::Failed
    );
    let keys = server.ca.keys().current();
    assert_eq!(
        keys.trusted(KeyName::PlatformCa),
        [&keys.versions(KeyName::PlatformCa)[0]]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn urgent_rotation_supersedes_a_long_overlap() {
    let server = TestServer::paused().await;
    let slow = json!({"keys": ["platform-ca"], "overlap_s": 86_400});
    let slow = start(&server, "rotate-keys", slow).await.unwrap();
    start(&server, "rotate-keys", json!({"keys": ["store-ca"]}))
        .await
        .unwrap_err();

    let urgent = json!({"keys": ["platform-ca"], "overlap_s": 0});
    start(&server, "rotate-keys", urgent).await.unwrap();
    for _ in 0..3 {
        server.advance(Duration::from_secs(1)).await;
    }

    assert_eq!(current(&server, &slow).status.state, OperationState::Failed);
    let keys = server.ca.keys().current();
    assert_eq!(
        keys.trusted(KeyName::PlatformCa),
        [&keys.versions(KeyName::PlatformCa)[2]]
    );
}

/// Lets a host join, removes the host, and waits until a rotation is due.
async fn remove_host(server: &TestServer, hosts: &FakeHosts) {
    let path = "/v1/hosts/old";
    server.put(path, &host("a", "127.0.11.9", false)).await;
    enroll(server, "old").await;
    hosts
        .run(server, "drain-host", json!({"host": "old"}))
        .await;

    let removed = server
        .request(reqwest::Method::DELETE, path)
        .send()
        .await
        .unwrap();
    assert!(removed.status().is_success(), "{:?}", removed.text().await);
    server.advance(Duration::from_secs(61)).await;
    hosts.tick(server).await;
}

fn trusted(server: &TestServer, name: KeyName) -> Vec<u32> {
    let keys = server.ca.keys().current();
    keys.trusted(name)
        .iter()
        .map(|version| version.number)
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn former_host_loses_the_platform_secret_during_a_long_overlap() {
    let server = TestServer::paused().await;
    let hosts = fake_hosts::start(&server).await;
    let slow = json!({"keys": ["platform-secret", "release-signing"], "overlap_s": 86_400});
    let slow = start(&server, "rotate-keys", slow).await.unwrap();
    let is_in_overlap = |_: &ResourceCache| {
        let step = current(&server, &slow).status.step;
        step.is_some_and(|step| step.name == "overlap")
    };
    hosts.until(&server, "in the overlap", &is_in_overlap).await;

    remove_host(&server, &hosts).await;
    let is_replaced = |cache: &ResourceCache| {
        trusted(&server, KeyName::PlatformSecret) == [3] && cache.operations.len() == 1
    };
    hosts.until(&server, "replaced", &is_replaced).await;

    assert_eq!(
        current(&server, &slow).status.state,
        OperationState::Running
    );
    assert_eq!(trusted(&server, KeyName::ReleaseSigning).len(), 2);
    assert_eq!(trusted(&server, KeyName::ObjectStore), [1]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn former_hosts_rotation_gives_way_and_starts_again() {
    let server = TestServer::paused().await;
    let hosts = fake_hosts::start(&server).await;
    remove_host(&server, &hosts).await;
    let has_started = |cache: &ResourceCache| !cache.operations.is_empty();
    hosts.until(&server, "started", &has_started).await;

    let params = json!({"keys": ["release-signing"], "overlap_s": 0});
    hosts.run(&server, "rotate-keys", params).await;
    assert!(trusted(&server, KeyName::PlatformSecret).contains(&1));

    server.advance(Duration::from_secs(10 * 60)).await;
    let is_replaced = |_: &ResourceCache| !trusted(&server, KeyName::PlatformSecret).contains(&1);
    hosts.until(&server, "replaced", &is_replaced).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn former_hosts_disk_makes_the_object_store_key_due() {
    let server = TestServer::paused().await;
    let store = json!({"spec": {"hosts": ["a", "b", "c"]}});
    server.put("/v1/objectstores/default", &store).await;

    // An ordinary host's old disk has only the keys that were assigned to the host.
    let record = json!({"host": "a", "is_control_host": false, "at": server.app().now()});
    let key = format!("revoked-host-keys/{}", "0".repeat(64));
    server
        .app()
        .commit(Txn::new().put(key, record.to_string()))
        .await
        .unwrap();
    enroll(&server, "b").await;

    // No host reports, so the rotation cannot start, and operators are told.
    server.advance(Duration::from_secs(49 * 60 * 60)).await;
    assert_eq!(
        rotation_due(&server, KeyName::ObjectStore).await,
        Some(RotationReason::Exposed)
    );
    assert_eq!(rotation_due(&server, KeyName::PlatformSecret).await, None);
}
