//! The cloud on a real Incus cluster in a private test host: machines, storage, faults and a second member.

mod restore;

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use dujiang_api::Document;
use dujiang_harness::browser::{PASSWORD, signed_in};
use dujiang_harness::server::{TestServer, problem};
use dujiang_harness::tenants::{id, make_cloud};
use dujiang_types::Code;
use nix::sched::{CloneFlags, setns};
use reqwest::Method;
use serde_json::{Value, json};

use crate::console::pages::run_script;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/incus");
const URL: &str = "https://10.200.0.1:8443";
const WEB: &str = "emei/web/dev/web";
const DATA: &str = "emei/web/dev/data";

pub(crate) fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The process of the private test host. The host exits when the process's standard input closes.
struct PrivateHost(Child);

impl Drop for PrivateHost {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        let _ = self.0.wait();
    }
}

/// Runs a scenario in the network namespace of a new Incus cluster with one member, which `DIR/join` extends.
pub(crate) fn with_cluster(scenario: impl AsyncFnOnce(Cloud) + Send) {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    run(Command::new(SCRIPT).arg("image").arg(dir.join("image.tar")));

    let mut command = Command::new(SCRIPT);
    command
        .args(["isolated", "--members", "2"])
        .arg(dir)
        .args(["sh", "-c", "echo ready; cat"]);

    let mut host = PrivateHost(
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap(),
    );
    assert_eq!(
        BufReader::new(host.0.stdout.take().unwrap())
            .lines()
            .next()
            .unwrap()
            .unwrap(),
        "ready"
    );

    let pid = std::fs::read_to_string(dir.join("pid")).unwrap();
    // The runtime's threads inherit this thread's namespace.
    let thread = || {
        setns(
            File::open(format!("/proc/{}/ns/net", pid.trim())).unwrap(),
            CloneFlags::CLONE_NEWNET,
        )
        .unwrap();
        tokio::runtime::Runtime::new()
            .unwrap()
            .block_on(Box::pin(async { scenario(Cloud::start(dir).await).await }));
    };

    std::thread::scope(|scope| drop(scope.spawn(thread)));
}

pub(crate) struct Cloud {
    pub(crate) server: TestServer,
    pub(crate) dir: std::path::PathBuf,
}

impl Cloud {
    async fn start(dir: &Path) -> Self {
        let cloud = Self {
            server: TestServer::with_platform().await,
            dir: dir.to_owned(),
        };
        make_cloud(&cloud.server).await;

        let certificate = cloud
            .server
            .request(Method::GET, "/v1/engine-certificate")
            .send()
            .await
            .unwrap();
        std::fs::write(dir.join("client.crt"), certificate.text().await.unwrap()).unwrap();
        cloud.incus(&[
            "config",
            "trust",
            "add-certificate",
            dir.join("client.crt").to_str().unwrap(),
        ]);

        let fingerprint = cloud.query("/1.0")["environment"]["certificate_fingerprint"].take();
        for (index, zone) in ["dev-test", "internal"].into_iter().enumerate() {
            let incus = json!({"url": URL, "fingerprint": fingerprint, "storage_pool": "dujiang"});
            let range = format!("10.201.{}.0/24", index + 1);
            let share = [80, 20][index];
            let pool = json!({"zone": zone, "data_center": "a", "address_range": range, "share_percent": share, "cpu_overcommit": 16, "incus": incus});
            cloud.apply(&format!("pools/{zone}"), pool).await;
            assert_eq!(
                cloud
                    .upload(&format!("images/linux/content?pool={zone}"), cloud.image())
                    .await,
                204
            );
        }

        cloud
    }

    fn incus(&self, args: &[&str]) -> String {
        run(Command::new("incus")
            .env("INCUS_DIR", self.dir.join("node1"))
            .args(args))
    }

    pub(crate) fn query(&self, path: &str) -> Value {
        serde_json::from_str(&self.incus(&["query", path])).unwrap()
    }

    fn image(&self) -> Vec<u8> {
        std::fs::read(self.dir.join("image.tar")).unwrap()
    }

    async fn upload(&self, path: &str, content: Vec<u8>) -> u16 {
        self.server
            .request(Method::PUT, &format!("/v1/{path}"))
            .body(content)
            .send()
            .await
            .unwrap()
            .status()
            .as_u16()
    }

    /// Writes a resource and waits until it is ready.
    pub(crate) async fn apply(&self, key: &str, spec: Value) -> Value {
        self.server
            .put(&format!("/v1/{key}"), &Value::from_iter([("spec", spec)]))
            .await;
        self.wait(key, "/status/conditions/0/status", "True").await
    }

    pub(crate) async fn wait(&self, key: &str, pointer: &str, expected: &str) -> Value {
        self.server
            .wait_for(&format!("/v1/{key}"), |document| {
                document
                    .pointer(pointer)
                    .is_some_and(|value| value == expected)
            })
            .await
    }

    pub(crate) async fn machine(&self, name: &str, flavor: &str, power: &str) -> Value {
        self.apply(
            &format!("machines/{}", id(name)),
            json!({"flavor": flavor, "image": "linux", "power": power}),
        )
        .await
    }

    /// Creates a machine, waits until the machine has configured its address, and returns the address.
    async fn booted(&self, name: &str) -> String {
        let address = self.machine(name, "small", "running").await["status"]["address"]
            .as_str()
            .unwrap()
            .to_owned();
        self.wait_for_address(name).await;
        address
    }

    pub(crate) async fn wait_for_address(&self, name: &str) {
        assert!(
            self.shell(name, "until ip route | grep -q default; do sleep 0.1; done")
                .await
                .is_some()
        );
    }

    /// Runs a shell script in the machine `name`. Returns the script's output, or `None` if the script fails.
    pub(crate) async fn shell(&self, name: &str, script: &str) -> Option<String> {
        let request = self
            .server
            .request(Method::POST, &format!("/v1/machines/{}/exec", id(name)));
        let result: Value = request
            .json(&json!({"command": ["sh", "-c", script]}))
            .send()
            .await
            .unwrap()
            .json()
            .await
            .unwrap();

        (result["exit_code"]
            .as_i64()
            .unwrap_or_else(|| panic!("{result}"))
            == 0)
            .then(|| result["stdout"].as_str().unwrap().trim().to_owned())
    }

    pub(crate) async fn connects(&self, from: &str, address: &str, port: u16) -> bool {
        self.shell(from, &format!("nc -w 2 {address} {port} </dev/null"))
            .await
            .is_some()
    }

    pub(crate) async fn delete(&self, key: &str) -> u16 {
        self.server
            .request(Method::DELETE, &format!("/v1/{key}"))
            .send()
            .await
            .unwrap()
            .status()
            .as_u16()
    }

    pub(crate) async fn request(&self, kind: &str, params: Value) -> reqwest::Response {
        let body = Value::from_iter([("type", json!(kind)), ("params", params)]);
        self.server
            .request(Method::POST, "/v1/operations")
            .json(&body)
            .send()
            .await
            .unwrap()
    }

    pub(crate) async fn finish(&self, response: reqwest::Response) {
        let operation: Value = response.json().await.unwrap();
        let name = operation["metadata"]["name"]
            .as_str()
            .unwrap_or_else(|| panic!("{operation}"));
        self.wait(&format!("operations/{name}"), "/status/state", "succeeded")
            .await;
    }
}

#[test]
#[ignore = "engines: needs root to run Incus"]
fn incus_conforms() {
    with_cluster(async |cloud| {
        run(&mut Command::new(cloud.dir.join("join")));
        let before = cloud.query("/1.0/certificates");
        let rotation = json!({"keys": ["engine-client"], "overlap_s": 0});
        cloud
            .finish(cloud.request("rotate-keys", rotation).await)
            .await;

        // The suite then runs with the certificate that has replaced the first one.
        let after = cloud.query("/1.0/certificates");
        assert_ne!(after, before);
        assert_eq!(
            after.as_array().unwrap().len(),
            before.as_array().unwrap().len()
        );
        crate::cloud::incus_conformance::check(&cloud.server).await;
    });
}

#[test]
#[ignore = "full: needs root to run Incus"]
fn incus_machine_is_managed_in_a_browser() {
    with_cluster(async |mut cloud| {
        let console = cloud.server.open_console().await;
        signed_in(&cloud.server, console, "chen", &["tenant-admin@emei"]).await;
        let url = format!("http://{console}");
        run_script("machines", "light,phone", &[&url, PASSWORD]).await;
    });
}

#[test]
#[ignore = "engines: needs root to run Incus"]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
fn incus_machine_lifecycle() {
    with_cluster(async |mut cloud| {
        cloud.booted(WEB).await;
        cloud
            .apply(
                "floatingaddresses/web?scope=emei/web/dev",
                json!({"machine": "web"}),
            )
            .await;
        cloud
            .apply(
                "loadbalancers/front?scope=emei/web/dev",
                json!({"machines": ["web"], "ports": [80]}),
            )
            .await;
        let volume = |size: u32| json!({"size_gib": size, "attachment": {"machine": id(WEB), "path": "/data"}});
        cloud
            .apply(&format!("volumes/{}", id(DATA)), volume(1))
            .await;
        cloud
            .shell(WEB, "echo old | tee /data/file >/file")
            .await
            .unwrap();
        assert_eq!(cloud.shell(WEB, "missing-command").await, None);
        cloud
            .apply(
                "snapshots/root?scope=emei/web/dev",
                json!({"machine": id(WEB)}),
            )
            .await;
        cloud
            .apply(
                "snapshots/files?scope=emei/web/dev",
                json!({"volume": id(DATA)}),
            )
            .await;
        cloud
            .shell(WEB, "echo new | tee /data/file >/file")
            .await
            .unwrap();
        cloud
            .apply(&format!("volumes/{}", id(DATA)), volume(2))
            .await;

        // A crash in the middle of a change loses nothing.
        cloud
            .server
            .put(
                &format!("/v1/machines/{}", id(WEB)),
                &json!({"spec": {"flavor": "large", "image": "linux"}}),
            )
            .await;
        cloud.server.kill();
        cloud.server.restart().await;
        cloud.machine(WEB, "large", "running").await;
        let memory = "awk '/MemTotal/ { print $2 }' /proc/meminfo";
        assert_eq!(cloud.shell(WEB, memory).await.unwrap(), "131072");

        let restore = async |name: &str| {
            cloud
                .request(
                    "restore-snapshot",
                    json!({"snapshot": id(&format!("emei/web/dev/{name}"))}),
                )
                .await
        };
        assert!(
            problem(restore("root").await)
                .await
                .detail
                .contains("must be stopped")
        );
        assert_eq!(
            cloud.machine(WEB, "large", "stopped").await["status"]["provisioned"]["cpu"],
            0
        );
        cloud.finish(restore("root").await).await;
        cloud.finish(restore("files").await).await;
        cloud.machine(WEB, "large", "running").await;
        assert_eq!(
            cloud
                .shell(WEB, &format!("cat /file /data/file; {memory}"))
                .await
                .unwrap(),
            "old\nold\n131072"
        );
        assert_eq!(
            cloud.delete(&format!("machines/{}", id(WEB))).await,
            409,
            "a volume and a snapshot depend on it"
        );

        // An import fails visibly and leaves nothing behind.
        let imported = &format!("machines/{}", id("emei/web/dev/old"));
        cloud
            .server
            .put(
                &format!("/v1/{imported}"),
                &json!({"spec": {"flavor": "small"}}),
            )
            .await;
        let content = format!("{imported}/content");
        assert_eq!(cloud.upload(&content, b"\x1f\x8b".repeat(1000)).await, 400);
        assert_eq!(
            cloud
                .upload(&content, cloud.image()[..100_000].to_vec())
                .await,
            204
        );
        cloud.wait(imported, "/status/state", "failed").await;
        assert_eq!(cloud.upload(&content, cloud.image()).await, 204);
        cloud.wait(imported, "/status/state", "running").await;
        assert_eq!(
            cloud.query("/1.0/images").as_array().unwrap().len(),
            2,
            "only the catalog's remain"
        );

        // An unreachable engine is unknown, and a deletion waits for it.
        let mut pool = cloud.server.get("/v1/pools/dev-test").await;
        pool["spec"]["incus"]["url"] = json!("https://10.200.0.1:1");
        cloud.server.put("/v1/pools/dev-test", &pool).await;
        let unknown = cloud
            .wait(&format!("machines/{}", id(WEB)), "/status/state", "unknown")
            .await;
        assert_eq!(
            unknown["status"]["provisioned"]["cpu"], 2,
            "it is still billed"
        );
        let rejected = cloud
            .server
            .try_put(
                "/v1/volumes/more?scope=emei/web/dev",
                &json!({"spec": {"size_gib": 1}}),
            )
            .await;
        assert_eq!(problem(rejected).await.code, Code::NoCapacity);
        assert_eq!(
            cloud
                .delete("environments/dev?scope=emei/web&cascade=true")
                .await,
            200
        );
        assert_eq!(
            cloud.server.get("/v1/machines").await["items"]
                .as_array()
                .unwrap()
                .len(),
            2
        );
        pool["spec"]["incus"]["url"] = json!(URL);
        cloud.server.put("/v1/pools/dev-test", &pool).await;
        cloud
            .server
            .wait_for("/v1/environments", |list| {
                !list.to_string().contains(&id("emei/web/dev"))
            })
            .await;
        assert!(
            !cloud
                .query("/1.0/storage-pools/dujiang/volumes/custom")
                .to_string()
                .contains(&id(DATA))
        );
        for collection in ["instances", "network-acls"] {
            assert_eq!(
                cloud.query(&format!("/1.0/{collection}")),
                json!([]),
                "{collection}"
            );
        }
        assert!(
            cloud
                .server
                .get("/v1/billing/costs?scope=emei/web/dev")
                .await["meters"]["cpu"]
                .is_string()
        );
    });
}

#[test]
#[ignore = "engines: needs root to run Incus"]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
fn incus_cluster_grows_and_drains() {
    with_cluster(async |cloud| {
        let web_ip = cloud.booted(WEB).await;
        let plain = "emei/web/dev/plain";
        cloud.machine(plain, "small", "running").await;
        cloud
            .apply(&format!("volumes/{}", id(DATA)), json!({"size_gib": 1}))
            .await;
        let before =
            cloud.server.get("/v1/pools/dev-test").await["status"]["capacity"]["cpu"].as_u64();
        run(&mut Command::new(cloud.dir.join("join")));
        let pool = cloud
            .wait("pools/dev-test", "/status/members/node2", "online")
            .await;
        assert!(pool["status"]["capacity"]["cpu"].as_u64() > before);

        // Of three parallel members of an anti-affinity group, two fit.
        let grouped = json!({"spec": {"flavor": "small", "image": "linux", "anti_affinity": "db"}});
        let create = async |index| {
            cloud
                .server
                .try_put(
                    &format!("/v1/machines/db{index}?scope=emei/web/dev"),
                    &grouped,
                )
                .await
        };
        let mut by_member = std::collections::BTreeMap::new();
        for response in futures_util::future::join_all((1..=3).map(create))
            .await
            .into_iter()
            .filter(|response| response.status() != 409)
        {
            let name = &response.json::<Document>().await.unwrap().path();
            cloud
                .wait(
                    &format!("machines/{}", id(name)),
                    "/status/state",
                    "running",
                )
                .await;

            let member = cloud.query(&format!("/1.0/instances/{}", id(name)))["location"]
                .as_str()
                .unwrap()
                .to_owned();
            assert_eq!(by_member.insert(member, name.clone()), None);
        }
        let pinned = &by_member["node1"];
        let remote = &by_member["node2"];

        // A network and a volume follow machines to the new member.
        cloud.wait_for_address(remote).await;
        assert!(cloud.connects(remote, &web_ip, 80).await);
        cloud
            .apply(
                &format!("volumes/{}", id(DATA)),
                json!({"size_gib": 1, "attachment": {"machine": id(remote), "path": "/data"}}),
            )
            .await;
        cloud.shell(remote, "touch /data/file").await.unwrap();

        let files = json!({"size_gib": 1, "attachment": {"machine": "web", "path": "/data"}});
        cloud.apply("volumes/files?scope=emei/web/dev", files).await;
        cloud.shell(WEB, "echo kept >/data/file").await.unwrap();
        cloud
            .apply(
                "snapshots/files?scope=emei/web/dev",
                json!({"volume": "files"}),
            )
            .await;

        let node1 = json!({"pool": "dev-test", "member": "node1"});
        let drain = cloud.request("drain-member", node1.clone()).await;
        assert_eq!(
            problem(cloud.request("undrain-member", node1.clone()).await)
                .await
                .code,
            Code::Rejected
        );
        cloud
            .wait("pools/dev-test", "/status/members/node1", "drained")
            .await;
        assert_eq!(
            cloud.query(&format!("/1.0/instances/{}", id(WEB)))["location"],
            "node2",
            "drained only once it has left"
        );
        let volume = format!(
            "/1.0/storage-pools/dujiang/volumes/custom/{}",
            id("emei/web/dev/files")
        );
        assert_eq!(cloud.query(&volume)["location"], "node2");
        assert!(cloud.query(&format!("{volume}/snapshots"))[0].is_string());
        cloud.finish(drain).await;
        cloud
            .wait(
                &format!("machines/{}", id(plain)),
                "/status/member",
                "node2",
            )
            .await;
        cloud
            .wait(&format!("machines/{}", id(WEB)), "/status/state", "running")
            .await;
        assert_eq!(cloud.shell(WEB, "cat /data/file").await.unwrap(), "kept");
        assert_eq!(
            cloud
                .wait(
                    &format!("machines/{}", id(pinned)),
                    "/status/state",
                    "stopped"
                )
                .await["status"]["member"],
            "node1"
        );
        assert_eq!(
            cloud.server.get("/v1/pools/dev-test").await["status"]["allocated"]["machines"],
            4
        );
        cloud
            .finish(cloud.request("undrain-member", node1).await)
            .await;
        cloud
            .wait(
                &format!("machines/{}", id(plain)),
                "/status/member",
                "node1",
            )
            .await;
        cloud
            .wait(
                &format!("machines/{}", id(pinned)),
                "/status/state",
                "running",
            )
            .await;
    });
}
