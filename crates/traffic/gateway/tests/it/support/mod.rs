//! Gateway test fixture, sample routing table and a raw HTTP client.

pub(crate) mod control;
pub(crate) mod instance;
pub(crate) mod sidecar;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::SocketAddr;
use std::ops::RangeBounds;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use dujiang_api::application::route::{CheckDigit, KeyForm, KeySource, RouteRule};
use dujiang_api::application::workload;
use dujiang_gateway::{Gateway, HostGateway, Options};
use dujiang_pki::testing::TestCa;
use dujiang_pki::{AllowedPeers, Connector, Role, http_client};
use dujiang_routing::table::ApplicationRoute;
use dujiang_routing::{Mode, RoutingTable, UnitRoute};
use dujiang_types::{AppId, Code, Epoch, HostId, Problem, Revision, UnitId, slot_of};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

pub(crate) use control::FakeControl;
pub(crate) use instance::{Action, Instance};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// The CA shared by all tests.
pub(crate) fn authority() -> &'static TestCa {
    static AUTHORITY: OnceLock<TestCa> = OnceLock::new();
    AUTHORITY.get_or_init(TestCa::default)
}

/// Client for the admin port.
pub(crate) fn admin_client() -> reqwest::Client {
    let operator = authority().identity("operator/zhang");
    http_client(&operator, AllowedPeers::roles(&[Role::Gateway]))
        .unwrap()
        .build()
        .unwrap()
}

pub(crate) fn host(name: &str) -> HostId {
    HostId::new(name).unwrap()
}

pub(crate) fn unit(name: &str) -> UnitId {
    UnitId::new(name).unwrap()
}

/// A table with `unit-1` (lower half of the slots) and `unit-2`, both with home `a` and epoch 1.
pub(crate) fn table(version: u64, instances: &[SocketAddr]) -> RoutingTable {
    let header = |prefix: &str, name: &str| RouteRule {
        prefix: prefix.to_owned(),
        key: KeySource::Header {
            name: name.to_owned(),
            form: KeyForm::Hash,
        },
        limits: None,
        aliases: false,
        deduplicates: true,
        affinity: None,
    };

    let segment = |prefix: &str, form| RouteRule {
        prefix: prefix.to_owned(),
        key: KeySource::Segment { form },
        limits: None,
        aliases: false,
        deduplicates: true,
        affinity: None,
    };
    let routes = vec![
        segment("/customers/", KeyForm::Hash),
        segment(
            "/orders/",
            KeyForm::Numeric {
                length: 18,
                check_digit: Some(CheckDigit::Iso7064Mod11_10),
            },
        ),
        RouteRule {
            prefix: "/open/".to_owned(),
            key: KeySource::None,
            limits: None,
            aliases: false,
            deduplicates: true,
            affinity: None,
        },
        header("/", "x-customer"),
    ];

    let route = |name: &str, slots: &str| UnitRoute {
        unit: unit(name),
        application: AppId::new("shop").unwrap(),
        epoch: Epoch(1),
        home: host("a"),
        mode: Mode::Forward,
        slots: vec![slots.parse().unwrap()],
        database: None,
    };

    let here = BTreeMap::from([(host("a"), instances.to_vec())]);
    RoutingTable {
        version: Revision(version),
        units: vec![route("unit-1", "0-8191"), route("unit-2", "8192-16383")],
        mesh: BTreeMap::new(),
        data_centers: BTreeMap::new(),
        dns: None,
        is_incomplete: false,
        restarting: None,
        revoked: [].into(),
        drained: [].into(),
        proxies: dujiang_api::net::proxies::TrustedProxies::default(),
        backends: Vec::new(),
        applications: BTreeMap::from([(
            AppId::new("shop").unwrap(),
            ApplicationRoute {
                routes,
                instances: here,
                ..ApplicationRoute::default()
            },
        )]),
    }
}

/// A route without a key that does not deduplicate.
pub(crate) fn plain_rule(prefix: &str) -> RouteRule {
    RouteRule {
        prefix: prefix.to_owned(),
        key: KeySource::None,
        limits: None,
        aliases: false,
        deduplicates: false,
        affinity: None,
    }
}

/// A table in which `shop` runs behind sidecars, and has only `unit-1`.
pub(crate) fn sidecar_table(version: u64, instances: &[SocketAddr]) -> RoutingTable {
    let mut table = table(version, instances);
    table.units.truncate(1);

    let route = shop(&mut table);
    route.connector = workload::Connector::Sidecar;
    route.routes = vec![plain_rule("/")];
    table
}

pub(crate) fn shop(table: &mut RoutingTable) -> &mut ApplicationRoute {
    table
        .applications
        .get_mut(&AppId::new("shop").unwrap())
        .unwrap()
}

/// A customer of `unit-1` (`true`) or `unit-2`.
pub(crate) fn customer(of_unit_1: bool) -> String {
    (0..100)
        .map(|index| format!("c{index}"))
        .find(|key| (slot_of(key.as_bytes()).get() < 8192) == of_unit_1)
        .unwrap()
}

/// Waits until the condition holds.
pub(crate) async fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// A gateway of data center `a` with its control server.
pub(crate) struct Fixture {
    pub(crate) gateway: Option<Gateway>,
    pub(crate) control: FakeControl,
    pub(crate) options: Options,
    _dir: tempfile::TempDir,
}

impl Fixture {
    /// Starts a gateway and waits until it has adopted the table.
    pub(crate) async fn start(table: RoutingTable) -> Self {
        Self::start_with(table, |_| ()).await
    }

    pub(crate) async fn start_with(table: RoutingTable, change: impl FnOnce(&mut Options)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let control = FakeControl::start(table.clone()).await;
        let mut options = Options::new(
            host("a"),
            authority().identity("dc/a/gateway"),
            dir.path().join("routing.json"),
        );
        options.control = vec![control.url()];
        options.threads = 2;
        change(&mut options);

        let gateway = Gateway::start(options.clone()).unwrap();
        let fixture = Self {
            gateway: Some(gateway),
            control,
            options,
            _dir: dir,
        };
        fixture.wait_for_version(table.version).await;

        fixture
    }

    pub(crate) fn gateway(&self) -> &Gateway {
        self.gateway.as_ref().unwrap()
    }

    pub(crate) fn clients(&self) -> SocketAddr {
        self.gateway().addresses().clients
    }

    /// Starts a DMZ gateway in front of the gateway, and waits until it has its table.
    pub(crate) async fn start_dmz_gateway(&self) -> Gateway {
        let addresses = self.gateway().addresses();
        let gateway = Gateway::start(Options {
            identity: authority().identity("dc/a/dmz-gateway"),
            control: Vec::new(),
            host_gateway: Some(HostGateway {
                mesh: addresses.mesh,
                admin: addresses.admin,
            }),
            ..self.options.clone()
        })
        .unwrap();

        wait_until("the DMZ gateway has the table", || {
            gateway.table_version() == self.gateway().table_version()
        })
        .await;
        gateway
    }

    /// Publishes a table and waits until all workers have adopted it.
    pub(crate) async fn publish(&self, table: RoutingTable) {
        let version = table.version;
        self.control.publish(table);
        self.wait_for_version(version).await;
    }

    pub(crate) async fn wait_for_version(&self, version: Revision) {
        wait_until("all threads follow the table", || {
            self.gateway().table_version() == version
        })
        .await;
    }

    /// The metric's value, summed over its labels.
    pub(crate) async fn metric(&self, name: &str) -> f64 {
        let text = crate::support::admin_client()
            .get(format!(
                "https://{}/metrics",
                self.gateway().addresses().admin
            ))
            .send()
            .await
            .unwrap();
        let text = text.text().await.unwrap();

        let lines = text.lines().filter(|line| {
            line.strip_prefix(name)
                .is_some_and(|rest| rest.starts_with(['{', ' ']))
        });
        lines
            .map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap())
            .sum()
    }

    pub(crate) async fn metric_reaches(&self, name: &str, value: f64) {
        self.wait_for_metric(name, value..).await;
    }

    pub(crate) async fn metric_falls_to(&self, name: &str, value: f64) {
        self.wait_for_metric(name, ..=value).await;
    }

    async fn wait_for_metric(&self, name: &str, range: impl RangeBounds<f64> + Debug) {
        let deadline = Instant::now() + TIMEOUT;
        while !range.contains(&self.metric(name).await) {
            assert!(Instant::now() < deadline, "{name} stays outside {range:?}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Restarts the gateway with the same cache.
    pub(crate) fn restart(&mut self) {
        self.gateway.take().unwrap().stop();
        self.gateway = Some(Gateway::start(self.options.clone()).unwrap());
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RawResponse {
    pub(crate) status: u16,
    pub(crate) head: String,
    pub(crate) body: Vec<u8>,
}

impl RawResponse {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().skip(1).find_map(|line| {
            let (key, value) = line.split_once(':')?;
            key.eq_ignore_ascii_case(name).then(|| value.trim())
        })
    }

    /// The error code, if the body is problem details.
    pub(crate) fn code(&self) -> Option<Code> {
        (self.header("content-type") == Some("application/problem+json")).then(|| {
            let problem: Problem = serde_json::from_slice(&self.body).unwrap();
            assert_eq!(problem.status, self.status);
            problem.platform_code().unwrap()
        })
    }

    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }
}

/// A plain or TLS stream.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A client that sends raw bytes.
pub(crate) struct RawClient {
    pub(crate) stream: Box<dyn Stream>,
    rest: Vec<u8>,
}

impl RawClient {
    pub(crate) fn new(stream: TcpStream) -> Self {
        Self {
            stream: Box::new(stream),
            rest: Vec::new(),
        }
    }

    pub(crate) async fn connect(address: SocketAddr) -> Self {
        Self::new(TcpStream::connect(address).await.unwrap())
    }

    /// Connects as the gateway of data center `b`.
    pub(crate) async fn connect_mesh(address: SocketAddr) -> Self {
        Self::connect_mesh_as("dc/b/gateway", address).await
    }

    /// Connects with a certificate for `subject`.
    pub(crate) async fn connect_mesh_as(subject: &str, address: SocketAddr) -> Self {
        let connector = Connector::new(
            &authority().identity(subject),
            AllowedPeers::roles(&[Role::Gateway]),
        )
        .unwrap();
        let stream = TcpStream::connect(address).await.unwrap();
        let stream = connector.connect(address.ip(), stream).await.unwrap();

        Self {
            stream: Box::new(stream),
            rest: Vec::new(),
        }
    }

    /// Sends bytes, ignoring write errors.
    pub(crate) async fn send(&mut self, bytes: impl AsRef<[u8]>) {
        let _ = self.stream.write_all(bytes.as_ref()).await;
        let _ = self.stream.flush().await;
    }

    /// Sends a request and reads the response.
    pub(crate) async fn request(&mut self, request: &str) -> RawResponse {
        self.send(request).await;
        self.response(request.starts_with("HEAD"))
            .await
            .expect("a response")
    }

    /// Reads one response. Returns `None` if it is truncated.
    pub(crate) async fn response(&mut self, head_only: bool) -> Option<RawResponse> {
        tokio::time::timeout(TIMEOUT, self.read_response(head_only))
            .await
            .expect("a response or EOF")
    }

    async fn read_response(&mut self, head_only: bool) -> Option<RawResponse> {
        let end = loop {
            if let Some(at) = self
                .rest
                .windows(4)
                .position(|window| window == b"\r\n\r\n")
            {
                break at + 4;
            }
            self.fill().await?;
        };

        let head = String::from_utf8(self.rest.drain(..end).collect()).unwrap();
        let status = head[9..12].parse().unwrap();
        let mut response = RawResponse {
            status,
            head,
            body: Vec::new(),
        };
        if head_only || status == 204 || status == 304 || status < 200 {
            return Some(response);
        }

        if response.header("transfer-encoding") == Some("chunked") {
            loop {
                let line = self.line().await?;
                let size = usize::from_str_radix(&line, 16).unwrap();
                let data = self.take(size + 2).await?;
                response.body.extend_from_slice(&data[..size]);
                if size == 0 {
                    return Some(response);
                }
            }
        }

        let length = response
            .header("content-length")
            .expect("a length")
            .parse()
            .unwrap();
        response.body = self.take(length).await?;
        Some(response)
    }

    async fn line(&mut self) -> Option<String> {
        loop {
            if let Some(at) = self.rest.windows(2).position(|window| window == b"\r\n") {
                let line = self.rest.drain(..at + 2).collect::<Vec<_>>();
                return Some(String::from_utf8(line[..at].to_vec()).unwrap());
            }
            self.fill().await?;
        }
    }

    async fn take(&mut self, count: usize) -> Option<Vec<u8>> {
        while self.rest.len() < count {
            self.fill().await?;
        }
        Some(self.rest.drain(..count).collect())
    }

    async fn fill(&mut self) -> Option<()> {
        let mut buffer = vec![0; 64 << 10];
        match self.stream.read(&mut buffer).await {
            Ok(0) | Err(_) => None,
            Ok(read) => {
                self.rest.extend_from_slice(&buffer[..read]);
                Some(())
            }
        }
    }

    /// Whether the peer closes the connection without sending more data.
    pub(crate) async fn is_closed(&mut self) -> bool {
        assert_eq!(self.rest, b"");
        tokio::time::timeout(TIMEOUT, self.fill())
            .await
            .expect("the connection to end")
            .is_none()
    }
}

/// A GET for a customer.
pub(crate) fn get(path: &str, customer: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nhost: shop\r\nx-customer: {customer}\r\n\r\n")
}

/// A POST for a customer.
pub(crate) fn post(path: &str, customer: &str, key: Option<&str>, body: &str) -> String {
    let key = key.map_or_default(|key| format!("idempotency-key: {key}\r\n"));
    let length = body.len();
    format!(
        "POST {path} HTTP/1.1\r\nhost: shop\r\nx-customer: {customer}\r\n{key}content-length: {length}\r\n\r\n{body}"
    )
}
