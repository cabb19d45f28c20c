//! The IPv6 addresses that fake hosts report, and their effect on DNS and on the status.

use std::net::IpAddr;

use dujiang_api::host::HostSpec;
use dujiang_control_core::cache::ResourceCache;
use dujiang_harness::fake_hosts;
use dujiang_harness::server::{TestServer, application};
use serde_json::{Value, json};

const ADDRESS: &str = "2001:db8:1::11";

fn is_confirmed(cache: &ResourceCache) -> bool {
    let host = cache.get::<HostSpec>("a").unwrap();
    host.confirmed_ipv6_address().is_some()
}

/// The IPv6 address of the host `a` that DNS announces, and the address that the status calls missing.
async fn announced_and_missing(server: &TestServer) -> [Value; 2] {
    server.wait_for_cache().await;
    let mut table = server.get("/v1/routing").await;
    let mut status = server.get("/v1/status").await;

    [
        table["dns"]["gateways"]["a"]["ipv6_address"].take(),
        status["hosts"]["a"]["missing_ipv6_address"].take(),
    ]
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn dns_announces_an_ipv6_address_only_while_the_host_has_the_address() {
    let server = TestServer::paused().await;
    let mut spec = server.get("/v1/hosts/a").await["spec"].take();
    spec["ipv6_address"] = json!(ADDRESS);
    server.put("/v1/hosts/a", &json!({"spec": spec})).await;

    let mut shop = application();
    shop["spec"]["dns"] = json!({"zone": "shop.example", "names": ["www"], "port": 5300});
    server.put("/v1/applications/shop", &shop).await;

    let hosts = fake_hosts::start(&server).await;
    let report = |address: &str| {
        let address: IpAddr = address.parse().unwrap();
        let mut world = hosts.world.state();
        world
            .addresses
            .insert("a".parse().unwrap(), [address].into());
    };
    let missing = [Value::Null, json!(ADDRESS)];
    assert_eq!(announced_and_missing(&server).await, missing);

    report(ADDRESS);
    hosts.until(&server, "confirmed", &is_confirmed).await;
    assert_eq!(
        announced_and_missing(&server).await,
        [json!(ADDRESS), Value::Null]
    );

    report("2001:db8:1::12");
    hosts
        .until(&server, "lost", &|cache| !is_confirmed(cache))
        .await;
    assert_eq!(announced_and_missing(&server).await, missing);
}
