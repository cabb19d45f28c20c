//! A gateway behind a load balancer: the health check, the PROXY protocol, `X-Forwarded-For` and IPv6.

use std::net::{Ipv6Addr, SocketAddr, TcpListener};
use std::time::{Duration, Instant};

use dujiang_api::net::proxies::TrustedProxies;
use dujiang_routing::RoutingTable;
use dujiang_types::DcId;
use tokio::net::TcpSocket;
use tokio::process::Command;

use crate::support::{Fixture, Instance, RawClient, TIMEOUT, get, host, table};

const HEALTH_CHECK: &str = "GET /readyz HTTP/1.1\r\nhost: 127.0.0.1\r\n\r\n";
/// The address from which the load balancers of these tests connect.
const LOAD_BALANCER: &str = "127.0.0.9";

fn behind(version: u64, instance: &Instance, proxies: TrustedProxies) -> RoutingTable {
    RoutingTable {
        proxies,
        ..table(version, &[instance.address])
    }
}

fn with_proxy_protocol() -> TrustedProxies {
    TrustedProxies {
        proxy_protocol: vec![LOAD_BALANCER.parse().unwrap()],
        ..TrustedProxies::default()
    }
}

async fn connect_from(source: &str, address: SocketAddr) -> RawClient {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(format!("{source}:0").parse().unwrap()).unwrap();
    RawClient::new(socket.connect(address).await.unwrap())
}

async fn wait_for_answer(address: SocketAddr, expected: &str) {
    let deadline = Instant::now() + TIMEOUT;
    let mut client = RawClient::connect(address).await;
    loop {
        let response = client.request(HEALTH_CHECK).await;
        if response.text().contains(expected) {
            assert_eq!(response.status == 200, expected == "ok\n");
            return;
        }

        assert!(Instant::now() < deadline, "{}", response.text());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn health_check_follows_drains_and_the_gateway_behind_the_dmz() {
    let instance = Instance::ok().await;
    let mut routes = table(1, &[instance.address]);
    routes.data_centers.clear();
    let mut fixture = Fixture::start(routes.clone()).await;
    let dmz = fixture.start_dmz_gateway().await;
    let dmz_address = dmz.addresses().clients;
    wait_for_answer(fixture.clients(), "ok\n").await;
    wait_for_answer(dmz_address, "ok\n").await;

    routes.version.0 += 1;
    routes.drained.insert(host("a"));
    fixture.publish(routes.clone()).await;
    wait_for_answer(fixture.clients(), "is drained").await;
    wait_for_answer(dmz_address, "not ready").await;

    // A drained gateway still serves the clients that arrive.
    let mut client = RawClient::connect(fixture.clients()).await;
    assert_eq!(client.request(&get("/open/x", "c")).await.status, 200);
    drop(client);

    routes.version.0 += 1;
    routes.drained.clear();
    fixture.publish(routes).await;
    wait_for_answer(dmz_address, "ok\n").await;

    fixture.gateway.take().unwrap().stop();
    wait_for_answer(dmz_address, "not ready").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn gateway_that_is_cut_off_is_not_ready() {
    let instance = Instance::ok().await;
    // A socket that is bound but does not listen refuses connections, and keeps its port.
    let remote = TcpSocket::new_v4().unwrap();
    remote.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let mut routes = table(1, &[instance.address]);
    routes.mesh.insert(host("b"), remote.local_addr().unwrap());
    routes.data_centers = ["a", "b"]
        .map(|name| (host(name), DcId::new(name).unwrap()))
        .into();

    // The control server of the fixture has no store, and fails its own readiness probe.
    let fixture = Fixture::start(routes).await;
    wait_for_answer(fixture.clients(), "cut off").await;

    let _listener = remote.listen(128).unwrap();
    wait_for_answer(fixture.clients(), "ok\n").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_listed_addresses_can_name_a_client() {
    let instance = Instance::ok().await;
    let proxies = TrustedProxies {
        forwarded_for: vec!["127.0.0.10".parse().unwrap()],
        ..with_proxy_protocol()
    };
    let fixture = Fixture::start(behind(1, &instance, proxies)).await;
    let plain = get("/open/x", "c");
    let forwarded = plain.replace("host:", "x-forwarded-for: 1.2.3.4, 198.51.100.9\r\nhost:");
    let header = "PROXY TCP6 2001:db8::7 2001:db8::1 5000 443\r\n";

    for (source, request, client_address) in [
        (LOAD_BALANCER, format!("{header}{forwarded}"), "2001:db8::7"),
        ("127.0.0.10", forwarded.clone(), "198.51.100.9"),
        ("127.0.0.11", forwarded.clone(), "127.0.0.11"),
    ] {
        let mut client = connect_from(source, fixture.clients()).await;
        assert_eq!(client.request(&request).await.status, 200, "{source}");
        assert_eq!(
            instance.last().header("x-forwarded-for"),
            Some(client_address)
        );
    }

    let mut stranger = connect_from("127.0.0.11", fixture.clients()).await;
    let response = stranger.request(&format!("{header}{plain}")).await;
    assert_eq!(response.status, 400);

    let mut misconfigured = connect_from(LOAD_BALANCER, fixture.clients()).await;
    misconfigured.send(&plain).await;
    assert!(misconfigured.is_closed().await);
    fixture
        .metric_reaches("dujiang_gateway_client_proxy_headers_invalid_total", 1.0)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "engines: needs nginx and HAProxy, and the IPv6 loopback address"]
async fn haproxy_follows_drains_and_passes_ipv6_clients() {
    let instances = [Instance::ok().await, Instance::ok().await];
    let routes = |version, index: usize, is_drained: bool| RoutingTable {
        drained: is_drained.then(|| host("a")).into_iter().collect(),
        data_centers: [].into(),
        ..behind(version, &instances[index], with_proxy_protocol())
    };
    let first = Fixture::start_with(routes(1, 0, false), |options| {
        options.listen_ipv6 = Some(Ipv6Addr::LOCALHOST);
    })
    .await;
    let second = Fixture::start(routes(1, 1, false)).await;

    // HAProxy gets the listening socket as its standard input, so that no other test can take the port.
    let listener = TcpListener::bind("[::1]:0").unwrap();
    let frontend = listener.local_addr().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("haproxy.cfg");
    let text = format!(
        "listen gateways
           mode tcp
           bind fd@0
           timeout connect 10s
           timeout client 60s
           timeout server 60s
           timeout check 60s
           option httpchk GET /readyz
           default-server check inter 100ms fall 1 rise 1 source {LOAD_BALANCER}
           server first {} send-proxy-v2
           server second {} send-proxy backup\n",
        first.clients(),
        second.clients(),
    );
    std::fs::write(&config, text).unwrap();
    let _haproxy = Command::new("/usr/sbin/haproxy")
        .args(["-db", "-f"])
        .arg(&config)
        .stdin(std::os::fd::OwnedFd::from(listener))
        .kill_on_drop(true)
        .spawn()
        .unwrap();

    // Every request must succeed, also while HAProxy changes the gateway.
    let send_until_served_by = async |instance: &Instance| {
        let deadline = Instant::now() + TIMEOUT;
        let before = instance.requests().len();
        while instance.requests().len() == before {
            assert!(Instant::now() < deadline, "HAProxy keeps the other gateway");
            let mut client = RawClient::connect(frontend).await;
            assert_eq!(client.request(&get("/open/x", "c")).await.status, 200);
        }
        assert_eq!(instance.last().header("x-forwarded-for"), Some("::1"));
    };

    send_until_served_by(&instances[0]).await;
    first.publish(routes(2, 0, true)).await;
    send_until_served_by(&instances[1]).await;
    first.publish(routes(3, 0, false)).await;
    send_until_served_by(&instances[0]).await;

    let own_ipv6 = SocketAddr::from((Ipv6Addr::LOCALHOST, first.clients().port()));
    let mut direct = RawClient::connect(own_ipv6).await;
    assert_eq!(direct.request(&get("/open/x", "c")).await.status, 200);
    assert_eq!(instances[0].last().header("x-forwarded-for"), Some("::1"));
}
