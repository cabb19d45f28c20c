//! Session affinity by cookie and by client address.

use std::collections::BTreeSet;

use dujiang_api::application::route::SessionAffinity;
use dujiang_routing::RoutingTable;

use crate::support::{Action, Fixture, Instance, RawClient, host, shop, sidecar_table};

const BUSY: &str =
    "HTTP/1.1 503 Service Unavailable\r\ndujiang-program-busy: 1\r\ncontent-length: 0\r\n\r\n";

async fn two_instances() -> [Instance; 2] {
    [
        Instance::start(|_, _| Action::Ok("first")).await,
        Instance::start(|_, _| Action::Ok("second")).await,
    ]
}

fn table(affinity: SessionAffinity, instances: &[Instance; 2]) -> RoutingTable {
    let mut table = sidecar_table(1, &instances.each_ref().map(|instance| instance.address));
    let route = shop(&mut table);
    route.routes[0].affinity = Some(affinity);
    route.is_in_dmz = true;
    table
}

fn request(header: &str) -> String {
    format!("GET / HTTP/1.1\r\nhost: shop\r\n{header}\r\n\r\n")
}

#[tokio::test(flavor = "multi_thread")]
async fn cookie_keeps_its_instance_through_the_dmz_and_the_mesh() {
    let instances = two_instances().await;
    let fixture = Fixture::start(table(SessionAffinity::Cookie, &instances)).await;
    let dmz = fixture.start_dmz_gateway().await;
    let mut direct = RawClient::connect(fixture.clients()).await;
    let mut outside = RawClient::connect(dmz.addresses().clients).await;
    let mut other_gateway = RawClient::connect_mesh(fixture.gateway().addresses().mesh).await;

    let mut used = BTreeSet::new();
    for _ in 0..32 {
        let first = outside.request(&request("cookie: a=b")).await;
        let (cookie, attributes) = first
            .header("set-cookie")
            .unwrap()
            .split_once("; ")
            .unwrap();
        assert_eq!(attributes, "Path=/; HttpOnly; SameSite=Lax");

        for (client, header) in [
            (&mut direct, format!("cookie: a=b; {cookie}")),
            (&mut outside, format!("cookie: {cookie}")),
            (&mut other_gateway, cookie.replace('=', ": ")),
        ] {
            let next = client.request(&request(&header)).await;
            assert_eq!(
                (next.text(), next.header("set-cookie")),
                (first.text(), None)
            );
        }
        used.insert(first.body);
    }

    assert_eq!(used.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn address_waits_for_a_busy_instance_and_leaves_a_dead_instance() {
    let busy_once = || {
        Instance::start(|_, earlier| match earlier {
            1 => Action::bytes(BUSY),
            _ => Action::Ok("ok"),
        })
    };
    let mut instances = [busy_once().await, busy_once().await];
    let fixture = Fixture::start(table(SessionAffinity::ClientAddress, &instances)).await;

    for forged in 0..6 {
        let mut client = RawClient::connect(fixture.clients()).await;
        let response = client
            .request(&request(&format!("dujiang-affinity: {forged}")))
            .await;
        assert_eq!(
            (response.status, response.header("set-cookie")),
            (200, None)
        );
    }

    instances.sort_by_key(|instance| instance.requests().len());
    let [unused, used] = instances;
    assert_eq!(unused.requests().len(), 0);

    used.kill().await;
    let mut client = RawClient::connect(fixture.clients()).await;
    assert_eq!(client.request(&request("a: b")).await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_cookie_stays_local_and_another_hosts_cookie_is_forwarded() {
    let instances = two_instances().await;
    let remote = Instance::start_as_gateway(|_, _| Action::Ok("remote")).await;
    let mut table = table(SessionAffinity::Cookie, &instances);
    table.mesh.insert(host("b"), remote.address);
    shop(&mut table)
        .instances
        .insert(host("b"), vec![remote.address]);
    let fixture = Fixture::start(table).await;
    let mut client = RawClient::connect(fixture.clients()).await;

    for key in 0..16 {
        assert_ne!(client.request(&request("a: b")).await.text(), "remote");
        client
            .request(&request(&format!("cookie: dujiang-affinity={key}")))
            .await;
    }

    let forwarded = remote.last();
    let key = forwarded.header("dujiang-affinity").unwrap();
    let again = request(&format!("cookie: dujiang-affinity={key}"));
    assert_eq!(client.request(&again).await.text(), "remote");

    remote.kill().await;
    assert_eq!(client.request(&again).await.status, 200);
}
