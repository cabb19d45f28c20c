//! An application with one unit behind sidecars, which the instances of every host serve.

use dujiang_api::application::route::KeySource;
use dujiang_routing::{Mode, RoutingTable};
use dujiang_types::{Code, Revision};

use crate::support::{Action, Fixture, Instance, RawClient, get, host, post, shop, sidecar_table};

const BUSY: &str =
    "HTTP/1.1 503 Service Unavailable\r\ndujiang-program-busy: 1\r\ncontent-length: 0\r\n\r\n";

fn with_remote_home(version: u64, local: &Instance, home: &Instance) -> RoutingTable {
    let mut table = sidecar_table(version, &[local.address]);
    table.units[0].home = host("b");
    table.mesh.insert(host("b"), home.address);
    table
}

#[tokio::test(flavor = "multi_thread")]
async fn serves_locally_unless_only_the_home_may() {
    let local = Instance::ok().await;
    let home = Instance::start_as_gateway(|_, _| Action::Ok("home")).await;
    let fixture = Fixture::start(with_remote_home(1, &local, &home)).await;
    let mut client = RawClient::connect(fixture.clients()).await;
    let mut other_gateway = RawClient::connect_mesh(fixture.gateway().addresses().mesh).await;
    let request = get("/", "c");

    assert_eq!(client.request(&request).await.text(), "ok");
    assert_eq!(other_gateway.request(&request).await.text(), "ok");

    let mut with_cache = with_remote_home(2, &local, &home);
    shop(&mut with_cache).has_local_cache = true;
    let mut pinned = with_remote_home(3, &local, &home);
    shop(&mut pinned).routes[0].key = KeySource::Home;

    for table in [with_cache, pinned] {
        fixture.publish(table).await;
        assert_eq!(client.request(&request).await.text(), "home");
        assert_eq!(
            other_gateway.request(&request).await.code(),
            Some(Code::UnitMoved)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn large_write_passes_a_hold_a_busy_instance_and_a_refusal() {
    let local = Instance::start(|_, _| Action::bytes(BUSY)).await;
    let home = Instance::start_as_gateway(|_, earlier| match earlier {
        0 => Action::Problem(Code::UnitUnavailable),
        _ => Action::Ok("home"),
    })
    .await;
    let mut table = with_remote_home(1, &local, &home);
    table.units[0].mode = Mode::Hold;
    let fixture = Fixture::start(table.clone()).await;

    let body = "0123456789".repeat(20_000);
    let mut client = RawClient::connect(fixture.clients()).await;
    client.send(post("/", "c", None, &body)).await;
    fixture
        .metric_reaches("dujiang_gateway_retries_total", 1.0)
        .await;
    assert!(local.requests().is_empty());

    table.version = Revision(2);
    table.units[0].mode = Mode::Forward;
    fixture.publish(table).await;

    assert_eq!(client.response(false).await.unwrap().text(), "home");
    assert_eq!(home.last().body, body.as_bytes());
}

#[tokio::test(flavor = "multi_thread")]
async fn write_waits_for_the_only_instance_while_it_is_busy() {
    let instance = Instance::start(|_, earlier| match earlier {
        0..5 => Action::bytes(BUSY),
        _ => Action::Ok("ok"),
    })
    .await;
    let mut table = sidecar_table(1, &[instance.address]);
    table.units.clear();
    let fixture = Fixture::start(table).await;

    let mut client = RawClient::connect(fixture.clients()).await;
    assert_eq!(
        client.request(&post("/", "c", None, "a")).await.text(),
        "ok"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn write_that_may_have_run_goes_nowhere_else() {
    let local = Instance::start(|_, _| Action::Close).await;
    let home = Instance::start_as_gateway(|_, _| Action::Ok("home")).await;
    let fixture = Fixture::start(with_remote_home(1, &local, &home)).await;

    let mut client = RawClient::connect(fixture.clients()).await;
    let response = client.request(&post("/", "c", Some("key"), "a")).await;

    assert_eq!(response.code(), Some(Code::OutcomeUnknown));
    assert_eq!((local.requests().len(), home.requests().len()), (1, 0));
}
