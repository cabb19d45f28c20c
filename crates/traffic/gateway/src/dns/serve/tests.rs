//! Tests of the DNS listeners over real sockets.

use std::net::Ipv4Addr;
use std::str::FromStr as _;

use dujiang_api::net::dns::{DnsEndpoint, DnsSpec};
use dujiang_pki::testing::TestCa;
use dujiang_pki::{Acceptor, AllowedPeers, Role};
use dujiang_types::{RegionId, Revision};
use hickory_proto::op::{MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};

use super::*;

const DEADLINE: Duration = Duration::from_secs(30);

fn dc(name: &str) -> dujiang_types::DcId {
    name.parse().unwrap()
}

fn host(name: &str) -> HostId {
    HostId::new(name).unwrap()
}

/// Health check client with the local gateway's certificate.
fn client(authority: &TestCa) -> reqwest::Client {
    let own = authority.in_dc(&dc("here"), Role::Gateway);
    dujiang_pki::http_client(&own, AllowedPeers::roles(&[Role::Gateway]))
        .unwrap()
        .build()
        .unwrap()
}

/// A zone with a local data center and a remote one that is probed at `health`.
fn dns_table(port: u16, health: SocketAddr) -> DnsTable {
    let gateway = |name: &str, last: u8, health| {
        let address = IpAddr::from([10, 0, 0, last]);
        (
            host(name),
            DnsEndpoint {
                ipv6_address: None,
                dc: dc(name),
                region: RegionId::new("r").unwrap(),
                address,
                health,
                drained: false,
            },
        )
    };
    DnsTable {
        spec: DnsSpec {
            zone: "shop.example".to_owned(),
            names: BTreeSet::from(["www".to_owned()]),
            port,
            ttl_s: 1,
            weights: [(dc("here"), 0), (dc("there"), 1)].into(),
            regions: std::collections::BTreeMap::new(),
            resolvers: BTreeSet::new(),
        },
        gateways: [gateway("here", 1, health), gateway("there", 2, health)].into(),
        serial: Revision(1),
    }
}

fn question(name: &str) -> Vec<u8> {
    let mut message = Message::new(7, MessageType::Query, OpCode::Query);
    message.add_query(Query::query(Name::from_str(name).unwrap(), RecordType::A));
    message.to_vec().unwrap()
}

async fn by_udp(port: u16, bytes: &[u8]) -> Option<Message> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    socket.connect((Ipv4Addr::LOCALHOST, port)).await.unwrap();
    socket.send(bytes).await.ok()?;

    let mut buffer = vec![0; 4_096];
    let received = timeout(Duration::from_millis(300), socket.recv(&mut buffer))
        .await
        .ok()?
        .ok()?;
    Message::from_vec(&buffer[..received]).ok()
}

async fn by_tcp(stream: &mut TcpStream, bytes: &[u8]) -> Message {
    stream
        .write_all(
            &[
                &u16::try_from(bytes.len()).unwrap().to_be_bytes()[..],
                bytes,
            ]
            .concat(),
        )
        .await
        .unwrap();

    let mut buffer = vec![0; usize::from(stream.read_u16().await.unwrap())];
    stream.read_exact(&mut buffer).await.unwrap();
    Message::from_vec(&buffer).unwrap()
}

fn records_of(message: &Message) -> Vec<String> {
    message
        .answers
        .iter()
        .map(|record| record.data.to_string())
        .collect()
}

/// Queries until the expected records are returned.
async fn wait_for(port: u16, expected: &[&str]) {
    let request = async {
        loop {
            let received = by_udp(port, &question("www.shop.example.")).await;
            if received.is_some_and(|message| records_of(&message) == expected) {
                return;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(DEADLINE, request)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting for {expected:?}"));
}

#[tokio::test]
async fn serves_udp_and_tcp_and_tracks_health() {
    let port = dujiang_service::ports::free_port();
    // The remote gateway reports ready until it is aborted.
    let health = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = health.local_addr().unwrap();
    let authority = TestCa::default();
    let acceptor = Acceptor::new(
        &authority.in_dc(&dc("there"), Role::Gateway),
        AllowedPeers::any(),
    )
    .unwrap();
    let gateway = tokio::spawn(async move {
        while let Ok((stream, _)) = health.accept().await {
            let Ok((mut stream, _)) = acceptor.accept(stream).await else {
                continue;
            };

            let mut request = [0; 1024];
            let _ = stream.read(&mut request).await;
            let _ = stream
                .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")
                .await;
        }
    });
    let (dns_table_tx, dns_table_rx) = watch::channel(None);
    let client = client(&authority);
    let server = Server {
        local_host: host("here"),
        host: Ipv4Addr::LOCALHOST.into(),
        dns_table: dns_table_rx,
        client,
    };
    let server = tokio::spawn(run(server));
    assert!(
        by_udp(port, &question("www.shop.example.")).await.is_none(),
        "DNS is not configured yet"
    );
    dns_table_tx.send_replace(Some(Arc::new(dns_table(port, address))));
    wait_for(port, &["10.0.0.2"]).await;

    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))
        .await
        .unwrap();
    for (name, code, records) in [
        (
            "www.shop.example.",
            ResponseCode::NoError,
            vec!["10.0.0.2".to_owned()],
        ),
        ("nothing.shop.example.", ResponseCode::NXDomain, vec![]),
        ("example.org.", ResponseCode::Refused, vec![]),
    ] {
        let response = by_tcp(&mut stream, &question(name)).await;
        assert_eq!(
            (response.metadata.response_code, records_of(&response)),
            (code, records),
            "{name}"
        );
    }
    // Invalid input affects only its own connection.
    assert!(by_udp(port, b"garbage").await.is_none());
    let malformed = async {
        loop {
            if let Some(response) = by_udp(port, &[7; 40]).await {
                return response.metadata.response_code;
            }
        }
    };
    assert_eq!(
        timeout(DEADLINE, malformed).await.unwrap(),
        ResponseCode::FormErr
    );
    stream.write_all(&[0xff, 0xff, 1, 2, 3]).await.unwrap();
    wait_for(port, &["10.0.0.2"]).await;

    // Drain the remote data center. The local one needs a non-zero weight to replace it.
    let mut other = dns_table(port, address);
    other.spec.weights.insert(dc("here"), 1);
    other.gateways.get_mut(&host("there")).unwrap().drained = true;
    dns_table_tx.send_replace(Some(Arc::new(other.clone())));
    wait_for(port, &["10.0.0.1"]).await;
    other.gateways.get_mut(&host("there")).unwrap().drained = false;
    other.spec.weights.insert(dc("there"), 1_000);
    dns_table_tx.send_replace(Some(Arc::new(other)));
    wait_for(port, &["10.0.0.2"]).await;
    // Make the remote data center unreachable.
    gateway.abort();
    let lost = async {
        let mut in_a_row = 0;
        while in_a_row < 20 {
            let received = by_udp(port, &question("www.shop.example.")).await;
            let away = received.is_some_and(|message| records_of(&message) == ["10.0.0.1"]);
            in_a_row = if away { in_a_row + 1 } else { 0 };
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(DEADLINE, lost)
        .await
        .expect("the unreachable data center is excluded");
    drop(dns_table_tx);
    timeout(DEADLINE, server).await.unwrap().unwrap();
}

#[tokio::test]
async fn truncates_over_rate_limit() {
    let port = dujiang_service::ports::free_port();
    let closed_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
    let (_wanted, dns_table_rx) = watch::channel(Some(Arc::new(dns_table(port, closed_port))));
    let client = client(&TestCa::default());
    let server = Server {
        local_host: host("here"),
        host: Ipv4Addr::LOCALHOST.into(),
        dns_table: dns_table_rx,
        client,
    };
    tokio::spawn(run(server));
    wait_for(port, &["10.0.0.2"]).await;

    let flood = async {
        loop {
            let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
            socket.connect((Ipv4Addr::LOCALHOST, port)).await.unwrap();
            for _ in 0..200 {
                socket.send(&question("www.shop.example.")).await.unwrap();
            }

            let mut buffer = vec![0; 4_096];
            while let Ok(Ok(length)) =
                timeout(Duration::from_millis(50), socket.recv(&mut buffer)).await
            {
                let message = Message::from_vec(&buffer[..length]).unwrap();
                if message.metadata.truncation {
                    assert!(message.answers.is_empty());
                    return;
                }
            }
        }
    };

    timeout(DEADLINE, flood)
        .await
        .expect("a truncated response");

    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))
        .await
        .unwrap();
    assert_eq!(
        records_of(&by_tcp(&mut stream, &question("www.shop.example.")).await),
        ["10.0.0.2"]
    );
}
