//! The client port: TLS, internal endpoints and forged headers.

use std::time::{Duration, Instant};

use dujiang_identity::testing::TestAuthority;
use dujiang_identity::{Bundle, KeyRequest, client_of_site};
use dujiang_types::Code;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::support::{Instance, PATIENCE, Raw, World, authority, customer, get, table};

fn certificate(ca: &TestAuthority, dns_name: &str) -> String {
    let key = KeyRequest::new().unwrap();
    let signed =
        ca.authority().sign_with_dns_names(key.pem(), &ca.name("dc/a/gateway"), &[], &[dns_name.to_owned()]);
    Bundle::answered(&key, signed.unwrap(), ca.authority().certificate().to_owned()).unwrap().to_pem()
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_are_selected_by_sni_and_reloaded_without_closing_connections() {
    let directory = tempfile::tempdir().unwrap();
    let files = ["wildcard.pem", "named.pem", "default.pem"].map(|name| directory.path().join(name));
    let [old_ca, new_ca] = ["old", "new"].map(TestAuthority::new);
    std::fs::write(&files[0], certificate(&old_ca, "*.bank.example")).unwrap();
    std::fs::write(&files[1], certificate(&old_ca, "a.b.bank.example")).unwrap();
    authority().bundle("dc/a/gateway").write(&files[2]).unwrap();
    let instance = Instance::ok().await;
    let world = World::start_with(table(1, &[instance.address]), |options| {
        options.certificates = files.to_vec();
        options.limits.header_read_max = Duration::from_secs(2);
    })
    .await;
    let address = world.clients();
    let silent = TcpStream::connect(address).await.unwrap();
    let mut stalled = TcpStream::connect(address).await.unwrap();
    stalled.write_all(b"\x16\x03\x01\x02").await.unwrap();
    let client = |ca: &TestAuthority| {
        let client = client_of_site(ca.authority().certificate()).unwrap();
        client.resolve("www.bank.example", address).resolve("a.b.bank.example", address).build().unwrap()
    };
    let served = async |client: &reqwest::Client, host: &str| {
        let response = client.get(format!("https://{host}:{}/open/x", address.port())).send().await;
        let Ok(response) = response else { return false };
        response.error_for_status().unwrap().bytes().await.is_ok()
    };
    let connected = client(&old_ca);
    assert!(served(&connected, "www.bank.example").await && served(&connected, "a.b.bank.example").await);
    assert!(served(&client(authority()), "127.0.0.1").await);
    assert!(!served(&client(&new_ca), "www.bank.example").await);
    world.metric_reaches("dujiang_gateway_client_tls_handshakes_failed_total", 1.0).await;

    let plain = Raw::connect(address).await.ask(&get("/open/x", "c")).await;
    assert!(plain.status == 400 && plain.text().contains("https://"), "{}", plain.text());

    std::fs::write(&files[0], certificate(&new_ca, "*.bank.example")).unwrap();
    let deadline = Instant::now() + PATIENCE;
    while !served(&client(&new_ca), "www.bank.example").await {
        assert!(Instant::now() < deadline, "the certificate was not reloaded");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(served(&connected, "www.bank.example").await);
    for mut stream in [silent, stalled] {
        let closed = tokio::time::timeout(PATIENCE, stream.read_to_end(&mut Vec::new())).await;
        assert!(closed.is_ok(), "an unfinished handshake stays open");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_reach_no_internal_endpoint_and_forge_no_trusted_header() {
    let instance = Instance::ok().await;
    let world = World::start(table(1, &[instance.address])).await;
    let mut client = Raw::connect(world.clients()).await;
    for path in ["/metrics", "/metrics?x", "http://bank/metrics", "//healthz", "/%72eadyz", "/v1/messages/1"]
    {
        assert_eq!(client.ask(&get(path, &customer(true))).await.code(), Some(Code::RouteUnknown), "{path}");
    }
    assert_eq!(instance.seen().len(), 0);

    let forged = "x-real-ip x-forwarded-host x-forwarded-proto forwarded x_forwarded_for true-client-ip x-original-url \
        x-http-method-override x-forwarded-client-cert remote-user proxy dujiang-signature dujiang_unit";
    let headers = forged.replace(' ', ": 1\r\n")
        + ": 1\r\nX-Forwarded-For: 9.9.9.9\r\nauthorization: Bearer t\r\nhost:";
    let request = |path| get(path, &customer(true)).replace("host:", &headers);
    assert_eq!(client.ask(&request("/pay")).await.status, 200);
    let seen = instance.last();
    for name in forged.split(' ') {
        assert_eq!(seen.header(name), None, "{name}");
    }
    assert_eq!(
        (seen.header("x-forwarded-for"), seen.header("authorization")),
        (Some("127.0.0.1"), Some("Bearer t"))
    );

    let mut application =
        Raw::connect_mesh_as("dc/a/application/bank", world.gateway().addresses().mesh).await;
    assert_eq!(application.ask(&request("/v1/messages/1")).await.status, 200);
    assert_eq!(instance.last().header("dujiang-signature"), Some("1"));
}
