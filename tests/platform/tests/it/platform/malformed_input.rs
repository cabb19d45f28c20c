//! Sends malformed input to every port and expects an error or a closed connection, bounded memory and
//! continued service.

use dujiang_bank_tools::workload::Mix;
use dujiang_hooks::environment::Credentials;
use dujiang_local::processes::{self, Kind};
use dujiang_platform::cluster::Cluster;
use dujiang_platform::sharing::Fixture;
use futures_util::future::join_all;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::invalid_requests;
use super::ports::{self, Port, RESPONSE_TIMEOUT, Server, assert_rejected};
use super::slow_clients;
use super::support::{RATE, assert_clean};

/// Memory limit per process after megabytes of malformed input.
const PSS_KIB_MAX: u64 = 120 * 1024;

/// Invalid HTTP requests.
fn malformed(token: &str) -> Vec<(&'static str, Vec<u8>)> {
    let head = format!(
        "POST /v1/accounts/1/transfers HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {token}\r\n"
    );
    let many = "x-many: y\r\n".repeat(20_000);
    vec![
        ("noise", (0..=255).cycle().take(4096).collect()),
        (
            "a TLS ClientHello",
            b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03".repeat(40),
        ),
        ("no version", b"GET /\r\n\r\n".to_vec()),
        (
            "a space in a header's name",
            format!("{head}content-length : 2\r\n\r\n{{}}").into_bytes(),
        ),
        (
            "two lengths",
            format!("{head}content-length: 2\r\ncontent-length: 3\r\n\r\n{{}}").into_bytes(),
        ),
        (
            "a negative length",
            format!("{head}content-length: -2\r\n\r\n").into_bytes(),
        ),
        (
            "length and chunks",
            format!("{head}content-length: 2\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n")
                .into_bytes(),
        ),
        (
            "an invalid chunk size",
            format!("{head}transfer-encoding: chunked\r\n\r\nzz\r\n").into_bytes(),
        ),
        (
            "a huge header",
            format!("{head}x: {}\r\n\r\n", "y".repeat(4 << 20)).into_bytes(),
        ),
        ("many headers", format!("{head}{many}\r\n").into_bytes()),
        (
            "a huge path",
            format!("GET /{} HTTP/1.1\r\nhost: x\r\n\r\n", "y".repeat(4 << 20)).into_bytes(),
        ),
        (
            "a huge length",
            format!("{head}content-length: 99999999999\r\n\r\n").into_bytes(),
        ),
    ]
}

/// Bodies that are not JSON or match no schema.
fn invalid_json() -> Vec<String> {
    let deep = "[".repeat(2_000);
    [
        "",
        "{",
        "[]",
        "7",
        "\"text\"",
        "{\"name\": }",
        "{\"name\": 1e999}",
        "\0",
        &deep,
    ]
    .map(str::to_owned)
    .into()
}

/// Sends bytes, optionally half-closes, and reads until the server closes.
async fn exchange(
    port: &Port,
    credentials: &Credentials,
    bytes: &[u8],
    half_close: bool,
) -> Vec<u8> {
    let mut stream = port.connect(credentials).await;
    // The server may close before reading everything.
    let _ = stream.write_all(bytes).await;
    if half_close {
        let _ = stream.shutdown().await;
    }

    // Alertmanager can keep an invalid peer connection open for minutes, so the test does not wait for that port.
    let mut response = Vec::new();
    if port.server == Server::Gossip {
        return response;
    }

    let read = tokio::time::timeout(RESPONSE_TIMEOUT, stream.read_to_end(&mut response)).await;
    assert!(read.is_ok(), "{port:?} neither responds nor closes");

    response
}

async fn malformed_bytes(ports: &[Port], credentials: &Credentials) {
    for (case, bytes) in malformed(&credentials.token()) {
        let responses = join_all(
            ports
                .iter()
                .map(|port| exchange(port, credentials, &bytes, true)),
        )
        .await;
        for (port, response) in ports.iter().zip(responses) {
            assert_rejected(port, case, &response);
        }
    }
}

async fn malformed_documents(ports: &[Port], credentials: &Credentials) {
    for document in invalid_json() {
        for port in ports.iter().filter(|port| port.is_http()) {
            let request = format!(
                "{}connection: close\r\n\r\n{document}",
                slow_clients::head(port, document.len(), credentials)
            );
            let response = exchange(port, credentials, request.as_bytes(), false).await;
            assert!(
                !response.is_empty(),
                "{port:?} does not respond to {document:.20}"
            );
            assert_rejected(port, &document, &response);
        }
    }
}

/// Asserts that every gateway still serves valid requests.
async fn assert_serving(ports: &[Port], credentials: &Credentials) {
    for gateway in ports.iter().filter(|port| port.server == Server::Gateway) {
        let request = format!(
            "GET /v1/customers/nobody HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {}\r\nconnection: close\r\n\r\n",
            credentials.token()
        );
        let response = exchange(gateway, credentials, request.as_bytes(), false).await;
        let text = String::from_utf8_lossy(&response);
        assert!(
            text.starts_with("HTTP/1.1 404") && text.contains("customer.not_found"),
            "{text}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn every_port_rejects_malformed_input() {
    let cluster = Cluster::shared(Fixture::Patient).await.unwrap();
    let load = cluster.load(RATE, Mix::default(), 9).await.unwrap();
    let credentials = cluster.environment().unwrap().credentials;
    let ports = ports::list(&cluster);
    let slow = slow_clients::open(&ports, &credentials).await;
    assert_serving(&ports, &credentials).await;

    malformed_bytes(&ports, &credentials).await;
    malformed_documents(&ports, &credentials).await;
    invalid_requests::requests(&cluster, &load).await;
    slow_clients::assert_disconnected(slow).await;
    assert_serving(&ports, &credentials).await;

    for kind in [
        Kind::Control,
        Kind::Agent,
        Kind::Guard,
        Kind::Gateway,
        Kind::Application,
    ] {
        for process in cluster.processes(&kind, None).unwrap() {
            let rollup = match procfs::process::Process::new(process.pid)
                .and_then(|process| process.smaps_rollup())
            {
                // A short-lived tool that exits during the scan is listed as an application.
                Err(_) if !process.is_alive() => continue,
                rollup => rollup.unwrap(),
            };
            let pss = rollup.memory_map_rollup.0[0].extension.map["Pss"] / 1024;
            assert!(
                pss < PSS_KIB_MAX,
                "{kind:?} in {:?} holds {pss} KiB",
                process.dc
            );
        }
    }

    cluster.wait_healthy().await.unwrap();
    let summary = load.stop().await.unwrap();
    assert_eq!(summary.total.unknown, 0, "{summary:#?}");
    assert_eq!(summary.total.failed_requests, 0, "{summary:#?}");

    let postings = cluster.verify().await.unwrap();
    assert_clean(&postings, 100);
    assert!(!processes::find(cluster.data(), None).unwrap().is_empty());
    cluster.hand_over().await;
}
