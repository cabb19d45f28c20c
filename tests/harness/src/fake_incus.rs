//! A fake Incus cluster with two members, kept in memory behind the real Incus REST API.
//!
//! `tests/control/cloud/incus_conformance.rs` checks that the fake behaves like the real Incus. The fake runs no
//! instances, so commands, packets and the content of disks need the tests in `tests/control/cloud/incus.rs`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use axum::extract::State;
use axum::http::{Method, StatusCode, Uri};
use axum::{Json, Router};
use bytes::Bytes;
use data_encoding::HEXLOWER;
use dujiang_pki::testing::TestCa;
use dujiang_pki::{CertificateReloader, TlsListener};
use dujiang_service::http::{Limits, Server};
use dujiang_service::lock;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;

use crate::server::TestServer;

const MEMBERS: [&str; 2] = ["node1", "node2"];
/// The path of the custom volumes in the API of Incus.
pub const VOLUMES: &str = "/storage-pools/dujiang/volumes/custom";
/// The key in which Incus remembers the member from which it evacuated an instance.
const ORIGIN: &str = "volatile.evacuate.origin";
/// The configuration key in which Incus remembers whether an evacuated instance was running.
const POWER: &str = "volatile.last_state.power";
/// The beginning of the paths with which a test changes the simulated hardware.
const CONTROL_PREFIX: &str = "/test/";
/// The size of a tar header, and the offset of its magic number.
const TAR_HEADER_BYTES: usize = 512;
const TAR_MAGIC_OFFSET: usize = 257;

type Reply<T> = Result<T, (StatusCode, &'static str)>;

fn ensure(condition: bool, message: &'static str) -> Reply<()> {
    condition
        .then_some(())
        .ok_or((StatusCode::BAD_REQUEST, message))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Starts a fake Incus for the rest of the test, registers it as the pool of `zone`, and uploads the image `linux`.
pub async fn add_pool(server: &TestServer, zone: &str) {
    let pem = TestCa::default().bundle("control").to_pem();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, &pem).unwrap();
    let acceptor = CertificateReloader::open(&[file.path().to_owned()])
        .unwrap()
        .acceptor();
    let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();

    let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let incus = json!({
        "url": format!("https://{}", tcp.local_addr().unwrap()),
        "fingerprint": HEXLOWER.encode(&Sha256::digest(&certificate)),
        "storage_pool": "dujiang",
    });
    let objects = Objects::new(start_ovn());
    let router = Router::new()
        .fallback(respond)
        .with_state(Arc::new(Mutex::new(objects)));
    let listener = TlsListener::public(tcp, acceptor);
    tokio::spawn(Server::new(router, Limits::DEFAULT).serve(listener, std::future::pending()));

    let path = format!("/v1/pools/{zone}");
    let range = if zone == "dev-test" {
        "10.201.1.0/24"
    } else {
        "10.201.2.0/24"
    };
    let pool = json!({"zone": zone, "data_center": "a", "address_range": range, "incus": incus,
        "protection": {"disks": "physical", "underlay": "physical"}});
    server.put(&path, &json!({"spec": pool})).await;
    server
        .wait_for(&path, |pool| {
            pool["status"]["conditions"][0]["status"] == "True"
        })
        .await;

    let mut image = format!("{:\0<TAR_MAGIC_OFFSET$}ustar", "./").into_bytes();
    image.resize(TAR_HEADER_BYTES, 0);
    let upload = server.request(
        Method::PUT,
        &format!("/v1/images/linux/content?pool={zone}"),
    );
    assert_eq!(upload.body(image).send().await.unwrap().status(), 204);
}

/// Starts a fake of OVN's databases, and returns its address. The fake accepts every change and returns the same row
/// for every query: a gateway that confirms no flow.
fn start_ovn() -> SocketAddr {
    // The southbound port is fixed, so each server needs its own address.
    let listener = (1..u16::MAX)
        .map(u16::to_be_bytes)
        .find_map(|[high, low]| {
            std::net::TcpListener::bind(SocketAddr::from(([127, 66, high, low], 6642))).ok()
        })
        .expect("port 6642 is in use on every address");
    listener.set_nonblocking(true).unwrap();
    let listener = TcpListener::from_std(listener).unwrap();
    let address = listener.local_addr().unwrap();

    let found = json!({"rows": [{"_uuid": "gateway", "chassis": "gateway"}]});
    let response = json!({"id": 0, "result": [found, found]}).to_string();

    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let response = response.clone();
            tokio::spawn(async move {
                let mut request: Vec<u8> = Vec::new();
                while matches!(client.read_buf(&mut request).await, Ok(1..)) {
                    if serde_json::from_slice::<Value>(&request).is_ok() {
                        request.clear();
                        let _ = client.write_all(response.as_bytes()).await;
                    }
                }
            });
        }
    });
    address
}

async fn respond(
    State(objects): State<Arc<Mutex<Objects>>>,
    method: Method,
    uri: Uri,
    body: Bytes,
) -> (StatusCode, Json<Value>) {
    let mut objects = lock(&objects);
    let path = uri.path().trim_start_matches("/1.0");
    let target = uri.query().and_then(|query| query.strip_prefix("target="));
    let reply = if method == Method::GET {
        objects
            .read(path)
            .map(|metadata| json!({"type": "sync", "metadata": metadata}))
    } else {
        let result = objects.change(&method, path, target, &body);
        result.map(|result| objects.announce(path, &result))
    };

    match reply {
        Ok(envelope) => (StatusCode::OK, Json(envelope)),
        Err((code, error)) => (
            code,
            Json(json!({"type": "error", "error_code": code.as_u16(), "error": error})),
        ),
    }
}

/// Everything in the cluster, by its path below `/1.0`.
struct Objects(BTreeMap<String, Value>);

impl Objects {
    fn new(ovn: SocketAddr) -> Self {
        let config = json!({"network.ovn.northbound_connection": format!("tcp:{ovn}")});
        let environment = json!({"server_clustered": true, "server_name": MEMBERS[0], "driver": "lxc", "architectures": ["x86_64"]});
        let fixed = [
            (
                "",
                json!({"auth": "trusted", "config": config, "environment": environment}),
            ),
            (
                "/networks/dujiang",
                json!({"config": {"ipv4.gateway": "10.201.0.1/16", "ipv4.routes": "10.201.0.0/16"}}),
            ),
            ("/operations", json!({})),
            (
                "/resources",
                json!({"cpu": {"total": 8}, "memory": {"total": 16_u64 << 30}}),
            ),
            ("/storage-pools/dujiang", json!({"driver": "btrfs"})),
            (
                "/storage-pools/dujiang/resources",
                json!({"space": {"total": 100_u64 << 30}}),
            ),
        ];

        let mut objects = BTreeMap::from(fixed.map(|(path, object)| (path.to_owned(), object)));
        for member in MEMBERS {
            objects.insert(
                format!("/cluster/members/{member}"),
                json!({"server_name": member, "status": "Online"}),
            );
        }
        Self(objects)
    }

    fn find(&mut self, path: &str) -> Reply<&mut Value> {
        self.0
            .get_mut(path)
            .ok_or((StatusCode::NOT_FOUND, "not found"))
    }

    fn list(&mut self, collection: &str) -> Vec<&mut Value> {
        let is_member = |path: &str| {
            path.rsplit_once('/')
                .is_some_and(|(parent, _)| parent == collection)
        };
        self.0
            .iter_mut()
            .filter(|(path, _)| is_member(path))
            .map(|(_, object)| object)
            .collect()
    }

    /// The instances with a device on the volume or network at `path`.
    fn users(&mut self, path: &str) -> Vec<String> {
        let (key, name) = match path.rsplit_once('/') {
            Some((VOLUMES, name)) => ("source", name),
            Some(("/networks", name)) => ("network", name),
            _ => return Vec::new(),
        };

        let mut users = Vec::new();
        for instance in self.list("/instances") {
            let mut devices = instance["devices"].as_object().unwrap().values();
            if devices.any(|device| device[key] == name) {
                users.push(format!("/1.0/instances/{}", text(&instance["name"])));
            }
        }
        users
    }

    fn read(&mut self, path: &str) -> Reply<Value> {
        if ["/instances", "/networks", VOLUMES, "/cluster/members"].contains(&path) {
            return Ok(json!(self.list(path)));
        }

        if path == "/network-acls" {
            let acls = self.0.keys().filter(|key| key.starts_with(path));
            return Ok(acls.map(|acl| format!("/1.0{acl}")).collect());
        }

        let mut object = self.find(path.trim_end_matches("/wait"))?.clone();
        object["used_by"] = json!(self.users(path));
        Ok(object)
    }

    /// Builds the response to a change. Changes of networks and of volumes are synchronous; every other change,
    /// including a volume snapshot, is reported as a background operation.
    fn announce(&mut self, path: &str, result: &Value) -> Value {
        if path.starts_with("/network")
            || (path.starts_with(VOLUMES) && !path.contains("/snapshots"))
        {
            return json!({"type": "sync"});
        }

        let id = uuid::Uuid::new_v4().to_string();
        self.0.insert(
            format!("/operations/{id}"),
            json!({"status_code": 200, "metadata": result}),
        );
        json!({"type": "async", "metadata": {"id": id}})
    }

    fn change(
        &mut self,
        method: &Method,
        path: &str,
        target: Option<&str>,
        body: &[u8],
    ) -> Reply<Value> {
        if path == "/images" {
            let fingerprint = HEXLOWER.encode(&Sha256::digest(body));
            let image = json!({"fingerprint": fingerprint});
            self.0
                .insert(format!("/images/{fingerprint}"), image.clone());
            return Ok(image);
        }

        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        match (method.as_str(), path.rsplit_once('/').unwrap()) {
            ("POST", (member, "state")) => self.evacuate(member, body["action"] == "evacuate")?,
            ("POST", (source, "snapshots")) => {
                let mut snapshot = self.find(source)?.clone();
                snapshot["name"] = body["name"].clone();
                self.insert(path, snapshot)?;
            }
            ("POST", ("/instances", _)) => self.relocate(path, &body, target)?,
            ("PUT", _) if path.starts_with(CONTROL_PREFIX) => self.simulate(path, &body)?,
            ("POST", _) => self.create(path, body, target)?,
            ("PUT", (instance, "state")) => {
                let wanted = if body["action"] == "start" {
                    "Running"
                } else {
                    "Stopped"
                };
                let instance = self.find(instance)?;
                ensure(
                    instance["status"] != wanted,
                    "the instance is already in this state",
                )?;
                instance["status"] = json!(wanted);
            }
            ("PUT", _) => self.replace(path, body)?,
            ("PATCH", _) => {
                let config = self.find(path)?["config"].as_object_mut().unwrap();
                config.extend(body["config"].as_object().unwrap().clone());
            }
            ("DELETE", _) => self.delete(path)?,
            _ => return Err((StatusCode::NOT_IMPLEMENTED, "not implemented")),
        }

        Ok(Value::Null)
    }

    /// Changes what no client can change: `/test/storage` sets the storage driver, and `/test/power-off` the member that
    /// stops responding.
    fn simulate(&mut self, path: &str, body: &Value) -> Reply<()> {
        if path.ends_with("/storage") {
            self.find("/storage-pools/dujiang")?["driver"] = body["driver"].clone();
            self.find("")?["environment"]["driver"] = json!("lxc | qemu");
            return Ok(());
        }

        let member = text(&body["member"]);
        self.find(&format!("/cluster/members/{member}"))?["status"] = json!("Offline");
        for instance in self.list("/instances") {
            if instance["location"] == member {
                instance["status"] = json!("Error");
            }
        }
        Ok(())
    }

    /// Moves the instance of an offline member. Incus 6.0 does that only on shared storage, and only without a new name.
    fn relocate(&mut self, path: &str, body: &Value, target: Option<&str>) -> Reply<()> {
        let is_shared = self.find("/storage-pools/dujiang")?["driver"] == "ceph";
        let instance = self.find(path)?;
        ensure(
            instance["status"] == "Error" && is_shared && body["name"].is_null(),
            "the fake cannot move this instance",
        )?;

        instance["location"] = json!(target);
        instance["status"] = json!("Stopped");
        Ok(())
    }

    fn insert(&mut self, collection: &str, object: Value) -> Reply<()> {
        let path = format!("{collection}/{}", text(&object["name"]));
        ensure(!self.0.contains_key(&path), "it already exists")?;
        self.0.insert(path, object);
        Ok(())
    }

    fn create(&mut self, collection: &str, mut object: Value, target: Option<&str>) -> Reply<()> {
        ensure(
            ["/instances", "/networks", "/network-acls", VOLUMES].contains(&collection),
            "the fake cannot create this",
        )?;
        if collection == "/instances" {
            self.find(&format!(
                "/images/{}",
                text(&object["source"]["fingerprint"])
            ))?;
            object["status"] = json!("Stopped");
        } else if collection == "/networks" {
            object["status"] = json!("Created");
        }

        object["location"] = json!(target.unwrap_or(MEMBERS[0]));
        self.insert(collection, object)
    }

    /// Replaces an object's settings by the settings in `body`, or by the settings of the snapshot that `body` names.
    fn replace(&mut self, path: &str, mut body: Value) -> Reply<()> {
        if let Some(name) = body["restore"].as_str() {
            body = self.find(&format!("{path}/snapshots/{name}"))?.clone();

            // A volume's snapshot restores only its content.
            if path.starts_with(VOLUMES) {
                return Ok(());
            }
        }

        let object = self.find(path)?;
        for field in ["config", "devices", "ingress", "egress"] {
            object[field] = body[field].take();
        }
        Ok(())
    }

    fn delete(&mut self, path: &str) -> Reply<()> {
        let is_running = self.find(path)?["status"] == "Running";
        ensure(
            !is_running || path.contains("/snapshots/"),
            "the instance is running",
        )?;
        ensure(self.users(path).is_empty(), "it is in use")?;

        let parts = format!("{path}/");
        self.0
            .retain(|other, _| other != path && !other.starts_with(&parts));
        Ok(())
    }

    /// Evacuates the cluster member at `path` if `leaves` is true. Otherwise brings the member back online, together
    /// with its instances.
    fn evacuate(&mut self, path: &str, leaves: bool) -> Reply<()> {
        let member = self.find(path)?;
        let wanted = if leaves { "Evacuated" } else { "Online" };
        ensure(
            member["status"] != wanted,
            "the member is already in this state",
        )?;
        member["status"] = json!(wanted);

        let name = member["server_name"].clone();
        let other = MEMBERS.into_iter().find(|other| name != *other);
        for instance in self.list("/instances") {
            if leaves && instance["location"] == name {
                instance["config"][ORIGIN] = name.clone();
                instance["config"][POWER] = instance["status"].clone();
                if text(&instance["config"]["cluster.evacuate"]).ends_with("migrate") {
                    instance["location"] = json!(other);
                } else {
                    instance["status"] = json!("Stopped");
                }
            } else if !leaves && instance["config"][ORIGIN] == name {
                instance["location"] = instance["config"][ORIGIN].take();
                instance["status"] = instance["config"][POWER].take();
            }
        }
        Ok(())
    }
}
