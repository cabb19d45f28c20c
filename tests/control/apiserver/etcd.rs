//! The API server on etcd: outages, leader election and request forwarding.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use dujiang_api::operation::OperationState;
use dujiang_api::unit::Phase;
use dujiang_harness::browser::signed_in;
use dujiang_harness::fleet::{dc, drain_of, operation, request_move, serving};
use dujiang_harness::server::{DEADLINE, TestServer, data_center, host, problem};
use dujiang_harness::sse::Reader;
use dujiang_pki::EtcdFiles;
use dujiang_pki::testing::TestCa;
use dujiang_service::ports::free_port;
use dujiang_store::EtcdStore;
use dujiang_types::Code;
use reqwest::Method;
use serde_json::json;

const PROGRAM: &str = "etcd";

/// A running etcd on free loopback ports; killed when dropped.
struct Etcd {
    ca: TestCa,
    dir: tempfile::TempDir,
    ports: [u16; 2],
    child: Option<Child>,
}

impl Etcd {
    async fn start() -> Self {
        let ports = [free_port(), free_port()];
        let dir = tempfile::tempdir().unwrap();
        let mut etcd = Self {
            ca: TestCa::default(),
            dir,
            ports,
            child: None,
        };
        etcd.restart().await;

        etcd
    }

    fn endpoint(&self) -> String {
        format!("https://127.0.0.1:{}", self.ports[0])
    }

    /// Starts an API server on this etcd.
    async fn server(&self) -> TestServer {
        TestServer::on_store(format!("etcd:{}", self.endpoint()), None, self.ca.clone()).await
    }

    async fn restart(&mut self) {
        let client = self.endpoint();
        let peer = format!("https://127.0.0.1:{}", self.ports[1]);
        let own = self.dir.path().join("store.pem");
        let client_identity = self.ca.identity("control");
        self.ca.bundle("dc/a/store").write(&own).unwrap();

        let child = Command::new(PROGRAM)
            .args(["--name", "one", "--log-level", "error"])
            .arg("--data-dir")
            .arg(self.dir.path().join("data"))
            .args([
                "--listen-client-urls",
                &client,
                "--advertise-client-urls",
                &client,
            ])
            .args([
                "--listen-peer-urls",
                &peer,
                "--initial-advertise-peer-urls",
                &peer,
            ])
            .args(["--initial-cluster", &format!("one={peer}")])
            .args(EtcdFiles::of(&own).unwrap().member_options())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("etcd; install it with: apt-get install etcd-server");

        self.child = Some(child);
        let started = Instant::now();
        while EtcdStore::connect(&[client.as_str()], &client_identity)
            .await
            .is_err()
        {
            assert!(started.elapsed() < DEADLINE, "etcd did not start");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        self.kill();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn move_survives_server_crash() {
    let etcd = Etcd::start().await;
    let mut server = etcd.server().await;
    server.make_platform().await;

    let mut fleet = serving(&server).await;
    let name = request_move(&server, "b").await;
    fleet
        .until(&server, "moving", |unit| {
            unit.status.phase != Phase::Serving || unit.status.home == dc("b")
        })
        .await;
    server.kill();
    server.restart().await;

    let unit = fleet.until_served(&server).await;
    let operation = operation(&server, &name).await;
    assert_eq!(
        unit.status.home == dc("b"),
        operation.status.state == OperationState::Succeeded
    );

    let gone = server
        .request(Method::GET, "/v1/watch?from=1000000")
        .send()
        .await
        .unwrap();
    assert_eq!(problem(gone).await.code, Code::Compacted);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn recovers_from_etcd_outage() {
    let mut etcd = Etcd::start().await;
    let server = etcd.server().await;
    server.make_platform().await;

    let mut tables = Reader::open(server.request(Method::GET, "/v1/routing/watch")).await;
    assert_eq!(
        tables.next().await.unwrap().data["mesh"]["a"],
        "127.0.11.1:7200"
    );

    etcd.kill();
    let rejected = problem(server.try_put("/v1/datacenters/d", &data_center(14)).await).await;
    let expected = [
        Code::StoreUnavailable,
        Code::OutcomeUnknown,
        Code::NotLeader,
    ];
    assert!(
        expected.contains(&rejected.platform_code().unwrap()),
        "{rejected}"
    );

    let unready = problem(server.request(Method::GET, "/readyz").send().await.unwrap()).await;
    assert_eq!(unready.code, Code::StoreUnavailable);
    assert_eq!(
        server.get("/v1/routing").await["mesh"]["a"],
        "127.0.11.1:7200",
        "cached data is still served"
    );

    etcd.restart().await;
    let again = async {
        while !server
            .try_put("/v1/datacenters/d", &data_center(14))
            .await
            .status()
            .is_success()
        {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(DEADLINE, again).await.unwrap();
    server
        .put("/v1/hosts/d", &host("d", "127.0.14.1", false))
        .await;

    // The watch may have been closed during the outage, and writes may recover before the cache does.
    let actual = async {
        loop {
            match tables.next().await {
                Some(next) if next.data["mesh"]["d"] == "127.0.14.1:7200" => return,
                Some(_) => {}
                None => {
                    tables = Reader::open(server.request(Method::GET, "/v1/routing/watch")).await;
                }
            }
        }
    };

    tokio::time::timeout(DEADLINE, actual).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_takes_over_from_dead_leader() {
    let etcd = Etcd::start().await;
    let mut first = etcd.server().await;
    first.make_platform().await;
    let second = first.another("second").await;
    let mut fleet = serving(&first).await;
    assert!(first.is_leader().await && !second.is_leader().await);
    assert_eq!(second.get("/v1/status").await["leader"], "control");

    // A follower accepts reports and serves reads, but no writes.
    let rejected = problem(second.try_put("/v1/datacenters/d", &data_center(14)).await).await;
    assert_eq!(rejected.code, Code::NotLeader);
    let controllers = second.request(Method::GET, "/v1/controllers").send().await;
    assert_eq!(problem(controllers.unwrap()).await.code, Code::NotLeader);
    let mut units = Reader::open(second.request(Method::GET, "/v1/watch?kinds=units")).await;
    assert_eq!(units.next().await.unwrap().name, "snapshot");
    let started = Instant::now();
    while second.get("/v1/status").await["units"]["unit-1"]["replicas"]["a"]["reporting"] != true {
        assert!(
            started.elapsed() < DEADLINE,
            "the follower does not show the reports"
        );

        fleet.tick(&second).await;
        assert!(
            fleet.leases.is_empty(),
            "a follower granted a lease: {:?}",
            fleet.leases
        );
    }

    first.kill();
    second.wait_for_leadership().await;
    assert_eq!(second.get("/v1/status").await["leader"], "second");
    let unit = fleet.until_served(&second).await;
    assert_eq!(
        unit.status.home,
        dc("a"),
        "a leader change must not move the unit"
    );
    second.put("/v1/datacenters/d", &data_center(14)).await;
    fleet.tick(&second).await;
    let name = request_move(&second, "b").await;
    fleet
        .until(&second, "at b", |unit| {
            unit.status.phase == Phase::Serving && unit.status.home == dc("b")
        })
        .await;
    assert_eq!(
        operation(&second, &name).await.status.state,
        OperationState::Succeeded
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts etcd"]
async fn routing_table_reaches_version_of_later_server() {
    let etcd = Etcd::start().await;
    let first = etcd.server().await;
    let unrelated = json!({"spec": {"production": true}});
    first.put("/v1/settings/test", &unrelated).await;

    let later = first.another("b").await;
    let required = later.app().routing_version();
    assert!(first.app().routing_version() < required);

    let mut tables = first.app().routing_tables();
    let reached = tables.wait_for(|table| table.version >= required);
    let reached = tokio::time::timeout(DEADLINE, reached).await;
    assert!(reached.is_ok_and(|table| table.is_ok()));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn settings_reach_every_server() {
    let etcd = Etcd::start().await;
    let leader = etcd.server().await;
    let follower = leader.another("b").await;

    let policies = r#"forbid (principal == User::"li", action, resource);"#;
    leader
        .put(
            "/v1/settings/test",
            &json!({"spec": {"production": true, "policies": policies}}),
        )
        .await;
    follower.app().cache.linearizable().await.unwrap();

    for server in [&leader, &follower] {
        let request = server.request_as("operator/li", Method::GET, "/v1/datacenters");
        assert_eq!(request.send().await.unwrap().status(), 403);
        assert_eq!(server.get("/v1/jwks").await, json!({"keys": []}));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn follower_forwards_session_writes() {
    let etcd = Etcd::start().await;
    let mut first = etcd.server().await;
    // Followers reach the leader at its data center's control address.
    let mut leader = first.another_at("home", "127.0.0.1:7000").await;
    first.kill();
    leader.wait_for_leadership().await;
    leader.put("/v1/datacenters/home", &data_center(0)).await;
    leader
        .put("/v1/hosts/home", &host("home", "127.0.0.1", true))
        .await;
    leader.put("/v1/datacenters/b", &data_center(12)).await;
    let console = leader.open_console().await;
    let li = signed_in(&leader, console, "li", &["operator"]).await;

    let mut other = leader.another("b").await;
    let other_console = other.open_console().await;
    let li = li.on_server(other_console);
    assert_eq!(
        li.get("/v1/status").await,
        200,
        "the session is in the store"
    );
    let forged = li
        .forged(Method::POST, "/v1/operations")
        .json(&drain_of("b"))
        .send()
        .await
        .unwrap();
    assert_eq!(problem(forged).await.code, Code::CsrfMissing);
    let drained = li
        .request(Method::POST, "/v1/operations")
        .json(&drain_of("b"))
        .send()
        .await
        .unwrap();
    assert_eq!(drained.status(), 201, "{}", drained.text().await.unwrap());
    let rejected = li
        .request(Method::POST, "/v1/operations")
        .json(&drain_of("home"))
        .send()
        .await
        .unwrap();
    assert_eq!(
        problem(rejected).await.code,
        Code::Rejected,
        "the leader's error is passed through"
    );
    assert!(!other.is_leader().await);
    // Both servers append to one audit chain.
    assert_eq!(
        li.request(Method::DELETE, "/v1/session")
            .send()
            .await
            .unwrap()
            .status(),
        204
    );
    let entries = other.get("/v1/audit?user=li&limit=4").await;
    let actual = |index: usize| {
        format!(
            "{} {}",
            entries["items"][index]["object"], entries["items"][index]["result"]
        )
    };
    assert_eq!(actual(0), r#""session" "done""#);
    assert_eq!(actual(1), r#""datacenters/home" "operation.rejected""#);
    assert_eq!(actual(2), r#""datacenters/b" "done""#);
    assert_eq!(actual(3), r#""datacenters/b" "session.csrf_missing""#);

    // A session is valid only at its console, so an upload cannot be redirected.
    let wang = signed_in(&leader, console, "wang", &["operator"]).await;
    let upload = wang
        .on_server(other_console)
        .request(Method::PUT, "/v1/pipelines/missing/content")
        .body("package");
    let refused = problem(upload.send().await.unwrap()).await;
    assert_eq!(refused.status, 404, "{refused}");
}
