//! An API server with its store, CA and clients, and sample resources.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dujiang_api::datacenter::TimingProfile;
use dujiang_api::settings::SettingsSpec;
use dujiang_apiserver::{Server, Trust};
use dujiang_applications::ApplicationCredentials;
use dujiang_archive::StoreBackupKeys;
use dujiang_cloud::CloudKeys;
use dujiang_control_core::Extensions;
use dujiang_control_core::admission::new_object;
use dujiang_control_core::cluster::clock::Clock;
use dujiang_control_core::controller;
use dujiang_databases::DatabaseKeys;
use dujiang_delivery::{ArtifactStore, DeliveryKeys};
use dujiang_failover::EvidenceKey;
use dujiang_hosts::AssignmentKeys;
use dujiang_pki::testing::TestCa;
use dujiang_pki::{AllowedPeers, Connector, Role, http_client};
use dujiang_service::retry::Retry;
use dujiang_store::Store;
use dujiang_types::Problem;
use dujiang_waves::MigrationCredentials;
use reqwest::{Method, RequestBuilder, Response, StatusCode};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use crate::recording_store::RecordingStore;

/// A generous timeout for a busy machine.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// A step of the paused clock that is short compared with every timeout.
pub const TIME_STEP: Duration = Duration::from_millis(250);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const ANY_PORT: &str = "127.0.0.1:0";

/// A control server with every service, its store, its CA and its clients.
pub struct TestServer {
    control: Option<Server>,
    store: String,
    /// The time of the server, which may be paused.
    pub clock: Clock,
    /// Directory of the embedded store.
    _dir: Option<tempfile::TempDir>,
    /// Where the server and its test keep files.
    pub files: PathBuf,
    /// The CA and the root keys of the platform.
    pub ca: TestCa,
    store_ca: TestCa,
    /// A client with an operator certificate.
    pub client: reqwest::Client,
    /// Clients by identity path.
    clients: Arc<Mutex<BTreeMap<String, reqwest::Client>>>,
    /// A hook that customizes the server's extensions the next time the server starts.
    pub extend: fn(&mut Extensions),
    /// The key prefixes that the server has listed.
    pub listed_prefixes: Arc<Mutex<Vec<String>>>,
}

/// The extensions of a control server with every service, which keeps its artifacts in `files`.
pub fn all_services(ca: &TestCa, files: &Path) -> Extensions {
    let keys = || ca.keys().clone();
    let artifacts = ArtifactStore::new(files.join("artifacts"), DeliveryKeys::new(keys()));
    let migration = MigrationCredentials::new(keys(), ca.identity("control"));

    let mut extensions = dujiang_apiserver::extensions();
    dujiang_hosts::register(&mut extensions, AssignmentKeys::new(keys()));
    dujiang_failover::register(&mut extensions, EvidenceKey::new(keys()));
    dujiang_cloud::register(&mut extensions, CloudKeys::new(keys()));
    dujiang_applications::register(&mut extensions, ApplicationCredentials::new(keys()));
    dujiang_services::register(&mut extensions, dujiang_services::ServiceKeys::new(keys()));
    dujiang_databases::register(&mut extensions, DatabaseKeys::new(keys()));
    dujiang_archive::register(&mut extensions, StoreBackupKeys::new(keys()));
    dujiang_billing::register(&mut extensions);
    dujiang_waves::register(&mut extensions, migration);
    dujiang_delivery::register(&mut extensions, artifacts);
    extensions
}

impl TestServer {
    /// Starts a server on an embedded store.
    pub async fn start() -> Self {
        Self::on_clock(Clock::default()).await
    }

    /// Like [`Self::start`], on the given clock.
    pub async fn on_clock(clock: Clock) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = format!("redb:{}", dir.path().join("store.redb").display());
        Self::new(store, Some(dir), TestCa::default(), clock).await
    }

    /// Starts a server on the given store.
    pub async fn on_store(store: String, dir: Option<tempfile::TempDir>, store_ca: TestCa) -> Self {
        Self::new(store, dir, store_ca, Clock::default()).await
    }

    async fn new(
        store: String,
        dir: Option<tempfile::TempDir>,
        store_ca: TestCa,
        clock: Clock,
    ) -> Self {
        let ca = TestCa::default();
        let client = client_as(&ca, "operator/tester");
        let clients = Arc::default();
        let files = dir.as_ref().map_or_default(|dir| dir.path().to_owned());

        let mut server = Self {
            control: None,
            store,
            clock,
            _dir: dir,
            files,
            ca,
            store_ca,
            client,
            clients,
            extend: |_| (),
            listed_prefixes: Arc::default(),
        };

        server.restart().await;
        server
    }

    /// Starts a server with three data centers and an application.
    pub async fn with_platform() -> Self {
        let server = Self::start().await;
        server.make_platform().await;
        server
    }

    /// Like [`Self::with_platform`], on a clock that only [`Self::advance`] moves.
    pub async fn paused() -> Self {
        Self::paused_with(TimingProfile::Patient).await
    }

    /// Like [`Self::paused`], with the given timing profile.
    pub async fn paused_with(timing: TimingProfile) -> Self {
        let server = Self::on_clock(Clock::paused()).await;
        server.make_platform_with(timing).await;
        server
    }

    /// Waits until the controllers have reacted to everything so far, and only timers remain.
    pub async fn settle(&self) {
        let settled = tokio::time::timeout(DEADLINE, controller::settle(self.app())).await;
        settled.expect("the controllers keep running").unwrap();
    }

    /// Waits until the server's cache has every write so far.
    ///
    /// Waiting for the routing table is not enough, because the server publishes a table just before it publishes the
    /// cache from which the table was built.
    pub async fn wait_for_cache(&self) {
        self.app().cache.linearizable().await.unwrap();
    }

    /// Moves the paused clock in one jump, and lets the controllers react.
    pub async fn advance(&self, duration: Duration) {
        self.settle().await;
        self.clock.advance(duration);
        self.settle().await;
    }

    /// Lets time pass between two checks of a condition: `duration` on a paused clock, otherwise a moment.
    pub async fn pass(&self, duration: Duration) {
        if self.clock.is_paused() {
            self.advance(duration).await;
        } else {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Creates the data centers `a`, `b` and `c` with one host each, and the application `shop`.
    pub async fn make_platform(&self) {
        self.make_platform_with(TimingProfile::Patient).await;
    }

    /// Changes the platform's settings in the store, without admission.
    pub async fn change_settings(&self, change: impl FnOnce(&mut SettingsSpec)) {
        let stored = self
            .app()
            .resources
            .get::<SettingsSpec>("test")
            .await
            .unwrap();
        let mut settings = stored.unwrap_or_else(|| new_object("test", SettingsSpec::default()));
        change(&mut settings.spec);
        self.app().save(settings).await.unwrap();
    }

    /// Makes the server follow later changes of the platform's settings.
    pub fn follow_settings(&mut self) {
        self.control.as_mut().unwrap().follow_settings(true);
    }

    /// Like [`Self::make_platform`], with the given timing profile.
    pub async fn make_platform_with(&self, timing: TimingProfile) {
        self.change_settings(|settings| settings.timing = timing)
            .await;
        for (name, number) in [("a", 11), ("b", 12), ("c", 13)] {
            self.put(&format!("/v1/datacenters/{name}"), &data_center(number))
                .await;
            self.put(
                &format!("/v1/hosts/{name}"),
                &host(name, &format!("127.0.{number}.1"), true),
            )
            .await;
        }

        self.put("/v1/applications/shop", &application()).await;
        self.settle().await;
    }

    /// Simulates a crash of the control server. The store is kept for a restart.
    pub fn kill(&mut self) {
        drop(self.control.take());
    }

    /// Opens the store, waiting for the previous server to release it.
    pub async fn open_store(&self) -> Arc<dyn Store> {
        let started = Instant::now();
        loop {
            match dujiang_store::open(&self.store, &self.store_ca.identity("control")).await {
                Ok(store) => return store,
                Err(dujiang_store::Error::Locked { .. }) if started.elapsed() < DEADLINE => {}
                Err(error) => panic!("{error}"),
            }
        }
    }

    /// Starts the server on the same store and waits for its election.
    pub async fn restart(&mut self) {
        self.start_as("control", ANY_PORT).await;
        self.wait_for_leadership().await;
    }

    /// Starts the server without waiting for an election.
    pub async fn start_as(&mut self, name: &str, listen: &str) {
        let listen = listen.parse().unwrap();
        let store = Arc::new(RecordingStore(
            self.open_store().await,
            Arc::clone(&self.listed_prefixes),
        ));
        store.sample_existing().await;
        let mut extensions = all_services(&self.ca, &self.files);
        extensions.state(self.clock.clone());
        (self.extend)(&mut extensions);

        let trust = Trust {
            identity: self.ca.identity("control"),
            keys: self.ca.keys().clone(),
        };

        let started = Server::start(
            store.clone(),
            store,
            name.to_owned(),
            listen,
            trust,
            extensions,
        )
        .await;
        self.control = Some(started.unwrap());
    }

    /// Starts another server on the same store.
    pub async fn another(&self, name: &str) -> Self {
        self.another_at(name, ANY_PORT).await
    }

    /// Like [`Self::another`], on the given address.
    pub async fn another_at(&self, name: &str, listen: &str) -> Self {
        let store = self.store.clone();
        let ca = self.ca.clone();
        let client = self.client.clone();
        let clients = Arc::clone(&self.clients);
        let store_ca = self.store_ca.clone();
        let files = self.files.clone();
        let mut server = Self {
            control: None,
            store,
            clock: self.clock.clone(),
            _dir: None,
            files,
            ca,
            store_ca,
            client,
            clients,
            extend: |_| (),
            listed_prefixes: Arc::default(),
        };

        server.start_as(name, listen).await;
        server
    }

    /// Whether the metrics of the server say that it is the leader.
    pub async fn is_leader(&self) -> bool {
        let text = self
            .request(Method::GET, "/metrics")
            .send()
            .await
            .unwrap()
            .text()
            .await
            .unwrap();
        text.lines()
            .any(|line| line == "dujiang_control_is_leader 1")
    }

    /// Waits until the server is the leader and its controllers have settled.
    pub async fn wait_for_leadership(&self) {
        let mut retry = Retry::every(POLL_INTERVAL).within(DEADLINE);
        while self.app().leader.term().is_none() {
            assert!(retry.pause().await, "the server was not elected");
        }

        // A first leader stores the built-in standards, which would otherwise race with a test's own writes.
        self.settle().await;
    }

    /// Stops the server cleanly.
    pub async fn shutdown(mut self) {
        self.control.take().unwrap().shutdown().await;
    }

    /// Opens the console listener and returns its address.
    pub async fn open_console(&mut self) -> SocketAddr {
        self.try_console(ANY_PORT).await.unwrap()
    }

    /// Opens the console listener on the given address, or returns why the server refuses.
    pub async fn try_console(
        &mut self,
        listen: &str,
    ) -> Result<SocketAddr, dujiang_apiserver::Error> {
        self.control
            .as_mut()
            .unwrap()
            .open_console(listen.parse().unwrap(), None)
            .await
    }

    /// Opens the console with TLS on all addresses and returns its port.
    pub async fn open_tls_console(&mut self, certificate: PathBuf) -> u16 {
        let listen = "0.0.0.0:0".parse().unwrap();
        self.control
            .as_mut()
            .unwrap()
            .open_console(listen, Some(certificate))
            .await
            .unwrap()
            .port()
    }

    /// The state of the running server, for access without the API.
    pub fn app(&self) -> &dujiang_apiserver::App {
        self.control.as_ref().unwrap().app()
    }

    /// The address of the API listener.
    pub fn address(&self) -> SocketAddr {
        self.control.as_ref().unwrap().address()
    }

    /// Opens a raw TLS connection as an operator.
    pub async fn connect(&self) -> TlsStream<TcpStream> {
        let identity = self.ca.identity("operator/tester");
        let connector = Connector::new(&identity, AllowedPeers::roles(&[Role::Control])).unwrap();
        let stream = TcpStream::connect(self.address()).await.unwrap();
        connector
            .connect(self.address().ip(), stream)
            .await
            .unwrap()
    }

    /// The URL of a path on the API listener.
    pub fn url(&self, path: &str) -> String {
        format!("https://{}{path}", self.address())
    }

    /// Starts a request with the identity that the route requires, such as an agent's or a gateway's. Other routes get
    /// an operator's identity.
    pub fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let words: Vec<&str> = path.split('/').collect();
        match words.as_slice() {
            ["", "v1", "agents", dc, _, ..] => {
                self.request_as(&format!("dc/{dc}/agent"), method, path)
            }
            ["", "v1", "gateways", dc, "report" | "certificates"] => {
                self.request_as(&format!("dc/{dc}/gateway"), method, path)
            }
            ["", "v1", "identities" | "keyring"] => self.request_as("dc/a/agent", method, path),
            ["", "v1", "artifacts", ..] => self.request_as("control", method, path),
            ["", "v1", "join"] => self.request_as("dc/a/joiner/t-1", method, path),
            _ => self.client.request(method, self.url(path)),
        }
    }

    /// A request with the given identity.
    pub fn request_as(&self, caller: &str, method: Method, path: &str) -> RequestBuilder {
        let mut clients = self.clients.lock().unwrap();
        let client = clients
            .entry(caller.to_owned())
            .or_insert_with(|| client_as(&self.ca, caller));
        client.request(method, self.url(path))
    }

    /// Returns the JSON at a path, which must respond with 200.
    pub async fn get(&self, path: &str) -> Value {
        let response = self.request(Method::GET, path).send().await.unwrap();
        let status = response.status();
        let body = response.text().await.unwrap();
        assert_eq!(status, StatusCode::OK, "{path}: {body}");
        serde_json::from_str(&body).unwrap()
    }

    /// Polls `path` until its JSON meets `condition`, and returns that JSON.
    pub async fn wait_for(&self, path: &str, condition: impl Fn(&Value) -> bool) -> Value {
        let started = Instant::now();
        loop {
            let value = self.get(path).await;
            if condition(&value) {
                return value;
            }
            assert!(started.elapsed() < DEADLINE, "{path} remains {value}");
            self.pass(TIME_STEP).await;
        }
    }

    /// Puts a resource, and returns the response whatever its status.
    pub async fn try_put(&self, path: &str, body: &Value) -> Response {
        self.request(Method::PUT, path)
            .json(body)
            .send()
            .await
            .unwrap()
    }

    /// Puts a resource, asserts that the request succeeded, and returns the stored resource.
    pub async fn put(&self, path: &str, body: &Value) -> Value {
        let response = self.try_put(path, body).await;
        let status = response.status();
        let body: Value = response.json().await.unwrap();
        assert!(status.is_success(), "{path}: {body}");
        body
    }
}

/// An HTTP client of the control plane whose certificate has the identity path `caller`, such as `operator/tester`.
pub fn client_as(ca: &TestCa, caller: &str) -> reqwest::Client {
    let client = http_client(&ca.identity(caller), AllowedPeers::roles(&[Role::Control])).unwrap();
    client.timeout(DEADLINE).build().unwrap()
}

/// Parses a problem response and checks its media type and status.
pub async fn problem(response: Response) -> Problem {
    let status = response.status();
    let kind = response
        .headers()
        .get("content-type")
        .map(|value| value.to_str().unwrap().to_owned());
    let body = response.text().await.unwrap();
    assert_eq!(
        kind.as_deref(),
        Some("application/problem+json"),
        "{status} {body}"
    );

    let problem: Problem = serde_json::from_str(&body).unwrap();
    assert_eq!(problem.status, status.as_u16(), "{body}");

    problem
}

/// The document of a data center with the network `127.0.NUMBER.0/24`.
pub fn data_center(number: u8) -> Value {
    json!({"spec": {"region": "r", "network": format!("127.0.{number}.0/24"),
        "gateway": {"port": 8080, "threads": 1}}})
}

/// The document of a host.
pub fn host(dc: &str, address: &str, control: bool) -> Value {
    json!({"spec": {"dc": dc, "address": address, "control": control}})
}

/// The document of the application `shop`.
pub fn application() -> Value {
    json!({"spec": {"command": "shop", "sdk": true, "data_centers": ["a", "b", "c"], "instances": 1,
        "routes": [{"prefix": "/v1/orders/", "key": {"in": "segment", "form": {"numeric": {"length": 18}}}}]}})
}

/// The document of a unit of `shop`, with its home in `a` and replicas in all data centers.
pub fn unit(slots: &str, port: u16, durability: &str) -> Value {
    json!({"spec": {"application": "shop", "home": "a", "replicas": ["a", "b", "c"], "slots": [slots],
        "durability": durability, "port": port}})
}
