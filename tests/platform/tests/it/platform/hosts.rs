//! A platform installed with `init` and `join` on six hosts that share no files: drain, removal, host loss, and the
//! replacement of a control host, all under load.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use dujiang_api::status::Status;
use dujiang_api::unit::{SyncSet, UnitStatus};
use dujiang_client::Client;
use dujiang_drill::health::ClientExt as _;
use dujiang_local::processes;
use dujiang_pki::{Identity, anonymous_http_client};
use dujiang_platform::cluster::{Cluster, DATA_CENTERS, TIMEOUT, WITNESS};
use dujiang_types::versioned_secret::HostKeys;
use dujiang_types::{DcId, HostId};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::process::Child;
use tokio_util::sync::CancellationToken;

use super::support::{dc, unit};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The host from which the test operates the platform and sends payments.
const FIRST: &str = "guiyang-1a";

/// A machine with its own data directory, and its agent.
struct Machine {
    dir: Cluster,
    agent: Child,
}

pub(super) struct Installation {
    first: Cluster,
    _first_agent: Child,
    others: BTreeMap<String, Machine>,
}

/// The address of a host such as `chengdu-2b`.
fn address(cluster: &Cluster, host: &str) -> String {
    let number = DATA_CENTERS
        .iter()
        .position(|dc| host.starts_with(dc))
        .unwrap();
    let last = if host.ends_with('a') { "11" } else { "21" };
    format!(
        "{}{last}",
        cluster
            .host(number.try_into().unwrap())
            .strip_suffix('1')
            .unwrap()
    )
}

/// Runs `init` or `join`, and starts the agent when systemd would.
pub(super) async fn install(machine: &Cluster, args: &[&str]) -> Child {
    let start_agent = async {
        let config = machine.data().join("host.json");
        wait_until("the host is configured", async || config.exists()).await;
        Ok(spawn_agent(machine))
    };

    let args = [args, &["--no-start"]].concat();
    tokio::try_join!(machine.dujiang(&args), start_agent)
        .unwrap()
        .1
}

fn spawn_agent(machine: &Cluster) -> Child {
    let log = std::fs::File::create(machine.data().with_file_name("agent.log")).unwrap();
    let mut agent = machine.command(&["agent"]);
    agent
        .env("DUJIANG_DATA", machine.data())
        .stderr(log)
        .spawn()
        .unwrap()
}

async fn wait_until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition().await {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The manifest of the bank with two units.
fn two_units() -> Cluster {
    let first = Cluster::prepare().unwrap().with_fast_failover().unwrap();
    first.remove_from_manifest("Unit").unwrap();
    for (name, slots) in [("unit-1", "0-8191"), ("unit-2", "8192-16383")] {
        let unit = json!({"application": "bank", "home": DATA_CENTERS[0], "replicas": DATA_CENTERS,
            "slots": [slots], "durability": "synchronous"});
        first.edit_manifest("Unit", name, unit).unwrap();
    }
    first
}

impl Installation {
    /// Installs the bank with two units.
    async fn start() -> Self {
        Self::with_manifest_of(two_units()).await
    }

    /// Installs a manifest on two hosts per data center, such as `chengdu-1a` and `chengdu-1b`.
    pub(super) async fn with_manifest_of(first: Cluster) -> Self {
        let without_witness = json!({"control": {"without_witness": true}});
        first.edit_settings(without_witness).unwrap();
        let names = DATA_CENTERS
            .map(|dc| [format!("{dc}a"), format!("{dc}b")])
            .concat();
        Self::on_hosts(first, &names, |name| name.ends_with('a')).await
    }

    /// Installs a manifest on these hosts. The manifest must already have the witness, if that is among them.
    async fn on_hosts(first: Cluster, names: &[String], is_control: impl Fn(&str) -> bool) -> Self {
        let settings = json!({"control": {"listen": null}, "production": false});
        first.edit_settings(settings).unwrap();
        let backups = first.data().with_file_name("backups");
        std::fs::create_dir_all(&backups).unwrap();
        first
            .edit_manifest("BackupRepository", "default", json!({"path": backups}))
            .unwrap();

        for name in names.iter().filter(|name| *name != WITNESS) {
            let host = json!({"dc": name[..name.len() - 1], "address": address(&first, name), "control": is_control(name)});
            first.edit_manifest("Host", name, host).unwrap();
        }

        let agent = install(
            &first,
            &[
                "init",
                "-f",
                first.manifest().to_str().unwrap(),
                "--host",
                FIRST,
            ],
        )
        .await;
        let mut installation = Self {
            first,
            _first_agent: agent,
            others: BTreeMap::new(),
        };
        for name in names.iter().filter(|name| *name != FIRST) {
            installation.join(name).await;
        }
        installation
    }

    async fn join(&mut self, host: &str) {
        let dir = self.first.another_machine().unwrap();
        let token = dir.data().with_file_name("token").display().to_string();
        self.run(&["token", "create", "--host", host, "--out", &token])
            .await;

        let agent = install(
            &dir,
            &["join", &token, "--control", &self.control_urls().join(",")],
        )
        .await;
        self.others.insert(host.to_owned(), Machine { dir, agent });
    }

    /// The machine from which the platform is operated.
    pub(super) fn first(&self) -> &Cluster {
        &self.first
    }

    /// Kills all processes of a host other than the first.
    pub(super) fn kill(&self, host: &str) {
        processes::kill_all(self.others[host].dir.data(), None).unwrap();
    }

    fn control_urls(&self) -> Vec<String> {
        self.first.control().unwrap().endpoints()
    }

    async fn run(&self, args: &[&str]) -> String {
        self.first.dujiang(args).await.unwrap()
    }

    async fn teller(&self) -> Teller {
        let scopes = "customers:write,accounts:open,accounts:read,cash:write";
        let claims = [
            "--claim",
            "principal_type=channel",
            "--claim",
            "member=0000",
        ];
        let token = self
            .run(
                &[
                    &[
                        "app-token",
                        "bank",
                        "--subject",
                        "branch",
                        "--oauth-scope",
                        scopes,
                    ],
                    &claims[..],
                ]
                .concat(),
            )
            .await;
        let ca = std::fs::read_to_string(self.first.data().join("ca.pem")).unwrap();
        Teller {
            http: anonymous_http_client(&ca)
                .unwrap()
                .timeout(Duration::from_secs(30))
                .build()
                .unwrap(),
            gateway: format!("https://{}:8080", address(&self.first, FIRST)),
            token: token.trim().to_owned(),
        }
    }

    async fn status(&self) -> Option<Status> {
        self.first.control().unwrap().get("/v1/status").await.ok()
    }

    /// Waits until both units serve with at least `standbys` synchronous standbys, and neither has its primary on the
    /// host `except`.
    async fn wait_replicated(&self, except: &str, standbys: usize) -> Status {
        let is_ready = |status: Status| {
            status
                .units
                .values()
                .map(|view| &view.unit.status)
                .all(|unit| {
                    let is_elsewhere = unit
                        .host_in(&unit.home)
                        .is_some_and(|host| host.as_str() != except);
                    let is_settled = unit.claims.len() == 1 && !unit.phase.holds();
                    is_elsewhere
                        && is_settled
                        && unit
                            .desired_set()
                            .is_some_and(|set| set.members.len() >= standbys)
                })
        };

        wait_until("the units are replicated", async || {
            self.status().await.is_some_and(is_ready)
        })
        .await;
        self.status().await.unwrap()
    }
}

/// A bank client on the first host's gateway.
#[derive(Clone)]
struct Teller {
    http: reqwest::Client,
    gateway: String,
    token: String,
}

impl Teller {
    async fn send(&self, method: Method, path: &str, key: &str, body: &Value) -> Option<Value> {
        let request = self
            .http
            .request(method, format!("{}{path}", self.gateway))
            .bearer_auth(&self.token);
        let response = request
            .header("idempotency-key", key)
            .json(body)
            .send()
            .await
            .ok()?;

        response.error_for_status().ok()?.json().await.ok()
    }

    /// Repeats a request until it succeeds. Returns its response and the number of failed attempts.
    async fn insist(&self, method: Method, path: &str, key: &str, body: &Value) -> (Value, u64) {
        let deadline = Instant::now() + TIMEOUT;
        for failures in 0.. {
            if let Some(response) = self.send(method.clone(), path, key, body).await {
                return (response, failures);
            }
            assert!(Instant::now() < deadline, "{method} {path} keeps failing");
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        unreachable!("the deadline ends the loop")
    }

    /// Opens one account in each unit.
    async fn open_accounts(&self) -> Vec<String> {
        let mut accounts = BTreeMap::new();
        for customer in (0..).map(|number| format!("customer-{number}")) {
            let path = format!("/v1/customers/{customer}");
            self.insist(Method::PUT, &path, &customer, &json!({"name": "Li"}))
                .await;

            let key = format!("{customer}-account");
            let (account, _) = self
                .insist(
                    Method::POST,
                    &format!("{path}/accounts"),
                    &key,
                    &json!({"currency": "CNY"}),
                )
                .await;

            let number = account["account"].as_str().unwrap().to_owned();
            accounts.insert(number[..5] < *"08192", number);
            if accounts.len() == 2 {
                break;
            }
        }

        accounts.into_values().collect()
    }

    /// Deposits one minor unit at a time until `stop`. Then checks that the balance equals the acknowledged deposits.
    async fn deposit(self, account: String, failures: Arc<AtomicU64>, stop: CancellationToken) {
        let path = format!("/v1/accounts/{account}");
        let mut acknowledged = 0;
        let amount = json!({"amount": {"minor": 1, "currency": "CNY"}});
        while tokio::time::timeout(2 * POLL_INTERVAL, stop.cancelled())
            .await
            .is_err()
        {
            let key = format!("{account}-{acknowledged}");
            let (_, failed) = self
                .insist(Method::POST, &format!("{path}/deposits"), &key, &amount)
                .await;
            failures.fetch_add(failed, Ordering::Relaxed);
            acknowledged += 1;
        }

        let (read, _) = self.insist(Method::GET, &path, "read", &Value::Null).await;
        assert!(
            acknowledged > 0 && read["balance"]["minor"] == acknowledged,
            "{acknowledged} deposits: {read}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full: six hosts"]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
async fn hosts_join_drain_fail_and_are_replaced() {
    let mut platform = Installation::start().await;
    let status = platform.wait_replicated("", 2).await;
    let host_of = |status: &Status, number| {
        status.units[&unit(number)]
            .unit
            .status
            .host_in(&dc(0))
            .unwrap()
            .to_string()
    };
    assert_eq!(
        [1, 2].map(|number| host_of(&status, number)),
        ["chengdu-1a", "chengdu-1b"]
    );

    // A host without a control server has the passwords of its own replica, and no key.
    let worker = platform.others["chengdu-1b"].dir.data().to_owned();
    assert!(!dujiang_pki::KeyStore::exists(&worker));
    let keys: HostKeys =
        serde_json::from_slice(&std::fs::read(worker.join("keyring.json")).unwrap()).unwrap();
    assert_eq!(keys.passwords.into_keys().collect::<Vec<_>>(), [unit(2)]);

    let teller = platform.teller().await;
    let failures = Arc::new(AtomicU64::new(0));
    let stop = CancellationToken::new();
    let deposit = |account| {
        tokio::spawn(
            teller
                .clone()
                .deposit(account, failures.clone(), stop.clone()),
        )
    };
    let loads: Vec<_> = teller
        .open_accounts()
        .await
        .into_iter()
        .map(deposit)
        .collect();

    // Draining and removing the host of a primary fails no request.
    assert!(
        platform
            .first
            .dujiang(&["host", "remove", "chengdu-1b"])
            .await
            .is_err()
    );
    platform.run(&["host", "drain", "chengdu-1b"]).await;
    assert_eq!(
        host_of(&platform.wait_replicated("chengdu-1b", 2).await, 2),
        "chengdu-1a"
    );
    platform.run(&["host", "remove", "chengdu-1b"]).await;
    let removed = platform.others.get_mut("chengdu-1b").unwrap();
    assert!(
        tokio::time::timeout(TIMEOUT, removed.agent.wait())
            .await
            .unwrap()
            .unwrap()
            .success()
    );
    assert_eq!(failures.load(Ordering::Relaxed), 0);
    let revoked = Identity::from_file(&worker.join("identity/agent.pem")).unwrap();
    let denied = Client::new(&platform.control_urls(), &revoked)
        .unwrap()
        .get::<serde_json::Value>("/v1/agents/chengdu-1b/status")
        .await;
    assert_eq!(denied.unwrap_err().status(), Some(403));

    // A control host dies with a primary. Another machine takes its replicas, and a third its address and role.
    platform.kill("chengdu-1a");
    platform.wait_replicated("chengdu-1a", 1).await;
    let [worker, control] = ["chengdu-1b", "chengdu-1a"].map(|host| address(&platform.first, host));
    let reused = [
        "host",
        "add",
        "chengdu-1b",
        "--dc",
        "chengdu-1",
        "--address",
        &worker,
    ];
    assert!(
        platform
            .first
            .dujiang(&reused)
            .await
            .unwrap_err()
            .message()
            .contains("revoked")
    );
    platform
        .run(&[
            "host",
            "add",
            "chengdu-1c",
            "--dc",
            "chengdu-1",
            "--address",
            &worker,
        ])
        .await;
    platform.join("chengdu-1c").await;
    platform.run(&["host", "drain", "chengdu-1a"]).await;
    platform.run(&["host", "remove", "chengdu-1a"]).await;
    platform
        .run(&[
            "host",
            "add",
            "chengdu-1d",
            "--dc",
            "chengdu-1",
            "--address",
            &control,
            "--control-host",
        ])
        .await;
    platform.join("chengdu-1d").await;
    platform.wait_replicated("", 2).await;

    // The quorum now depends on the new member.
    for host in ["chengdu-2a", "chengdu-2b"] {
        processes::kill_all(platform.others[host].dir.data(), None).unwrap();
    }
    let has_left = |status: Status| {
        status
            .units
            .values()
            .all(|view| view.unit.status.home != dc(1))
    };
    wait_until("the units have left the lost data center", async || {
        platform.status().await.is_some_and(has_left)
    })
    .await;
    platform.wait_replicated("", 1).await;
    stop.cancel();
    for load in loads {
        load.await.unwrap();
    }
}

/// Waits until both units serve on `home`, with a confirmed sync set of exactly the hosts `standbys`.
async fn wait_for_hosts(platform: &Installation, home: &str, standbys: &[&str]) {
    let is_reached = |unit: &UnitStatus| {
        let host = |dc: &DcId| unit.host_in(dc).map(HostId::as_str);
        let has_standbys = |set: &SyncSet| {
            set.members
                .iter()
                .filter_map(host)
                .eq(standbys.iter().copied())
        };
        !unit.phase.holds()
            && host(&unit.home) == Some(home)
            && matches!(unit.claims.as_slice(), [claim] if has_standbys(&claim.set))
    };
    let unmet = |status: &Status| {
        let mut units = status.units.values().map(|view| &view.unit.status);
        units
            .find(|unit| !is_reached(unit))
            .map(|unit| format!("{unit:?}"))
    };

    let control = platform.first.control().unwrap();
    control.wait_for(2 * TIMEOUT, unmet).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full: five hosts"]
async fn survivor_builds_a_second_replica_that_takes_over_and_returns() {
    let first = two_units().with_witness().unwrap();
    // The operator's host gets no replica at first, and so becomes the stand-in.
    let names = [FIRST, WITNESS, "chengdu-1a", "guiyang-1b", "chengdu-2a"].map(str::to_owned);
    first
        .edit_manifest("Host", FIRST, json!({"roles": ["applications"]}))
        .unwrap();
    let is_control = |name: &str| name == FIRST || name == "chengdu-1a";
    let mut platform = Installation::on_hosts(first, &names, is_control).await;
    wait_for_hosts(&platform, "chengdu-1a", &["guiyang-1b"]).await;

    let mut host: Value =
        serde_json::from_str(&platform.run(&["get", "host", FIRST, "-o", "json"]).await).unwrap();
    host["spec"]["roles"] = json!(["applications", "databases"]);
    let file = platform.first.data().with_file_name("host.json");
    let document = json!({"kind": "Host", "metadata": {"name": FIRST}, "spec": host["spec"]});
    std::fs::write(&file, document.to_string()).unwrap();
    platform.run(&["apply", "-f", file.to_str().unwrap()]).await;

    let (teller, stop) = (platform.teller().await, CancellationToken::new());
    let deposit = |account| {
        tokio::spawn(
            teller
                .clone()
                .deposit(account, Arc::default(), stop.clone()),
        )
    };
    let loads: Vec<_> = teller
        .open_accounts()
        .await
        .into_iter()
        .map(deposit)
        .collect();

    platform.kill("chengdu-1a");
    platform.kill("chengdu-2a");
    wait_for_hosts(&platform, "guiyang-1b", &[FIRST]).await;
    let status = platform.run(&["status"]).await;
    assert!(status.contains("guiyang-1a for chengdu-2"), "{status}");

    platform.kill("guiyang-1b");
    wait_for_hosts(&platform, FIRST, &[]).await;

    for name in ["chengdu-1a", "chengdu-2a", "guiyang-1b"] {
        let machine = platform.others.get_mut(name).unwrap();
        machine.agent = spawn_agent(&machine.dir);
    }
    wait_for_hosts(&platform, FIRST, &["chengdu-1a", "chengdu-2a"]).await;

    stop.cancel();
    for load in loads {
        load.await.unwrap();
    }
}
