//! Tests of peer authentication on the gateway's inbound and outbound connections.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use dujiang_pki::testing::TestCa;
use dujiang_pki::{AllowedPeers, Bundle, Connector, Identity, Role, SigningRequest};
use dujiang_routing::table::BackendRoute;
use dujiang_types::Code;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::support::{
    FakeControl, Fixture, Instance, RawClient, TIMEOUT, admin_client, authority, customer, get,
    host, table, wait_until,
};

/// Sends a request with the given certificate. Returns the raw response, or an empty string.
async fn request_as(identity: &Identity, at: SocketAddr, request: &str) -> String {
    let connector = Connector::new(identity, AllowedPeers::roles(Role::ALL)).unwrap();
    let stream = TcpStream::connect(at).await.unwrap();
    let Ok(mut stream) = connector.connect(at.ip(), stream).await else {
        return String::new();
    };

    let _ = stream.write_all(request.as_bytes()).await;
    let _ = stream.flush().await;
    let mut response = Vec::new();
    let _ = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut response))
        .await
        .expect("a response or EOF");
    String::from_utf8_lossy(&response).into_owned()
}

async fn request_plaintext(at: SocketAddr, request: &str) -> String {
    let mut stream = TcpStream::connect(at).await.unwrap();
    let _ = stream.write_all(request.as_bytes()).await;
    let mut response = Vec::new();
    let _ = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut response))
        .await
        .expect("a response or EOF");
    String::from_utf8_lossy(&response).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn mesh_and_admin_ports_authenticate_peers() {
    let instance = Instance::ok().await;
    let fixture = Fixture::start(table(1, &[instance.address])).await;
    let addresses = fixture.gateway().addresses();
    let request =
        get("/pay", &customer(true)).replace("host: shop", "host: shop\r\nconnection: close");
    assert!(
        request_as(
            &authority().identity("dc/b/gateway"),
            addresses.mesh,
            &request
        )
        .await
        .contains("200 OK")
    );

    let other = TestCa::default();
    let subjects = [
        "dc/a/agent",
        "dc/b/application/shop",
        "operator/zhang",
        "control",
    ];

    for unauthorized in subjects
        .map(|subject| authority().identity(subject))
        .iter()
        .chain([&other.identity("dc/b/gateway")])
    {
        let response = request_as(unauthorized, addresses.mesh, &request).await;
        assert!(
            !response.contains("HTTP/1.1"),
            "{} at the mesh: {response}",
            unauthorized.name()
        );
    }

    for port in [addresses.mesh, addresses.admin] {
        assert!(
            !request_plaintext(port, "GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n")
                .await
                .contains("HTTP/1.1")
        );
    }

    let health = "GET /healthz HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    assert!(
        request_as(&authority().identity("dc/a/agent"), addresses.admin, health)
            .await
            .contains("200 OK")
    );

    let response = request_as(&other.identity("dc/a/agent"), addresses.admin, health).await;
    assert!(!response.contains("HTTP/1.1"), "{response}");
    assert_eq!(instance.requests().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn applications_cannot_pose_as_gateways() {
    let there = Instance::ok().await;
    let mut at_b = table(1, &[]);
    at_b.applications
        .values_mut()
        .for_each(|app| app.instances = [(host("b"), vec![there.address])].into());
    at_b.units.iter_mut().for_each(|unit| unit.home = host("b"));
    let b = Fixture::start_with(at_b.clone(), |options| options.host = host("b")).await;
    let mut at_a = at_b;
    at_a.mesh.insert(host("b"), b.gateway().addresses().mesh);
    let a = Fixture::start(at_a).await;

    let mesh = a.gateway().addresses().mesh;
    let forged = "dujiang-hop: 1\r\ndujiang-unit: unit-2\r\ndujiang-epoch: 9\r\nx-forwarded-for: 9.9.9.9\r\nhost:";
    let request = get("/pay", &customer(true)).replace("host:", forged);
    // Only a gateway certificate marks a request as already forwarded.
    let rejected = RawClient::connect_mesh_as("dc/b/gateway", mesh)
        .await
        .request(&request)
        .await;
    assert_eq!(rejected.code(), Some(Code::UnitMoved));

    // An earlier application with the same name has another UID.
    let revoked = RawClient::connect_mesh_as("dc/a/application/shop/uid/earlier", mesh)
        .await
        .request(&request)
        .await;
    assert_eq!(revoked.code(), Some(Code::Forbidden));

    let response = RawClient::connect_mesh_as("dc/a/application/shop", mesh)
        .await
        .request(&request)
        .await;
    assert_eq!(response.status, 200, "{}", response.text());
    let received = there.last();
    assert_eq!(
        (
            received.header("dujiang-unit"),
            received.header("dujiang-epoch")
        ),
        (Some("unit-1"), Some("1"))
    );
    // A caller of the same environment may name its own client, but nothing else.
    assert_eq!(received.header("x-forwarded-for"), Some("9.9.9.9"));
    assert_eq!(there.requests().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: waits for timeouts"]
async fn forwards_only_to_local_applications() {
    let foreign = TestCa::default();

    // Concurrently, because the gateway holds each request until its deadline.
    let cases = [
        (authority(), "dc/a/gateway"),
        (authority(), "dc/b/application/shop"),
        (authority(), "dc/a/agent"),
        (&foreign, "dc/a/application/shop"),
    ];
    let cases = cases.map(async |(ca, subject)| {
        let impostor = Instance::start_as(&ca.identity(subject)).await;
        let fixture = Fixture::start(table(1, &[impostor.address])).await;
        let response = RawClient::connect(fixture.clients())
            .await
            .request(&get("/pay", &customer(true)))
            .await;
        assert_eq!(response.status, 503, "{subject}: {}", response.text());
        assert!(
            impostor.requests().is_empty(),
            "{subject} was sent a request"
        );

        let address = fixture.gateway().addresses().admin;
        let ready = admin_client()
            .get(format!("https://{address}/readyz"))
            .send()
            .await
            .unwrap();
        assert_eq!(ready.status(), 200);
    });

    futures_util::future::join_all(cases).await;
}

/// A server with a foreign certificate that trusts our CA, so only the client can abort the handshake.
fn foreign_control() -> Identity {
    let ca = authority();
    let key = SigningRequest::new().unwrap();
    let name = ca.name("control");
    let here = [IpAddr::from(Ipv4Addr::LOCALHOST)];
    let certificate = TestCa::default()
        .ca()
        .sign(key.pem(), &name, &here)
        .unwrap();
    let bundle = Bundle::from_response(&key, certificate, ca.ca().certificate().to_owned());

    Identity::from_bundle(&bundle.unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_impostor_control_server() {
    for identity in [authority().identity("dc/b/gateway"), foreign_control()] {
        let impostor = FakeControl::start_as(&identity, table(2, &[])).await;
        // The impostor is tried first. Adopting its newer table would block the real server's table.
        let fixture = Fixture::start_with(table(1, &[]), |options| {
            options.control.insert(0, impostor.url());
        })
        .await;
        wait_until("the watch and report handshakes fail", || {
            impostor.failed_handshakes() >= 2
        })
        .await;
        wait_until("the right server gets reports", || {
            !fixture.control.reports().is_empty()
        })
        .await;
        assert!(
            impostor.reports().is_empty(),
            "{} gets reports",
            identity.name()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_host_is_rejected_on_open_connections() {
    let instance = Instance::ok().await;
    let fixture = Fixture::start(table(1, &[instance.address])).await;
    let mut peer = RawClient::connect_mesh(fixture.gateway().addresses().mesh).await;
    assert_eq!(peer.request(&get("/pay", "c")).await.status, 200);

    let mut next = table(2, &[instance.address]);
    next.revoked.insert(host("b"));
    fixture.publish(next).await;
    assert_eq!(
        peer.request(&get("/pay", "c")).await.code(),
        Some(Code::Forbidden)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn external_system_is_verified_with_its_own_cas() {
    // It accepts only a gateway's certificate.
    let system = Instance::ok().await;
    let cases = [
        ("/trusted/", authority().ca().certificate().to_owned(), 200),
        (
            "/other/",
            TestCa::default().ca().certificate().to_owned(),
            503,
        ),
        (
            "/unreadable/",
            "-----BEGIN CERTIFICATE-----".to_owned(),
            503,
        ),
    ];

    let mut table = table(1, &[]);
    for (prefix, ca, _) in &cases {
        table.backends.push(BackendRoute {
            address: system.address,
            prefixes: vec![(*prefix).to_owned()],
            legacy_of: None,
            ca: Some(ca.clone()),
        });
    }

    let fixture = Fixture::start(table).await;
    for (prefix, _, status) in cases {
        let mut client = RawClient::connect(fixture.clients()).await;
        assert_eq!(
            client.request(&get(prefix, "c")).await.status,
            status,
            "{prefix}"
        );
    }
}
