//! Tests of routing by unit and epoch, mesh forwarding, and control plane outages.

use std::collections::BTreeMap;

use dujiang_routing::Mode;
use dujiang_routing::table::{BackendRoute, CanaryRoute};
use dujiang_types::{Code, Epoch, Revision};

use crate::support::{
    Action, FakeControl, Fixture, Instance, RawClient, customer, get, host, post, shop,
    sidecar_table, table, unit, wait_until,
};

/// A worker's place in the round robin stands for all its state, such as the retry budgets.
#[tokio::test(flavor = "multi_thread")]
async fn table_with_the_same_routes_keeps_the_state_of_workers() {
    let instances = [Instance::ok().await, Instance::ok().await];
    let addresses = instances.each_ref().map(|instance| instance.address);
    let fixture = Fixture::start(table(1, &addresses)).await;
    let mut client = RawClient::connect(fixture.clients()).await;
    let request = get("/pay", &customer(true));

    client.request(&request).await;
    fixture.publish(table(2, &addresses)).await;
    client.request(&request).await;

    assert_eq!(instances.map(|instance| instance.requests().len()), [1, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn adds_unit_and_epoch_headers() {
    let instance = Instance::ok().await;
    let fixture = Fixture::start(table(1, &[instance.address])).await;
    let mut client = RawClient::connect(fixture.clients()).await;
    let one = customer(true);
    let two = customer(false);
    for (path, key, name) in [("/pay", &one, "unit-1"), ("/pay?x=1", &two, "unit-2")] {
        let forged = "dujiang-unit: forged\r\ndujiang-epoch: 99\r\ndujiang-hop: 1\r\nconnection: x-secret\r\nx-secret: 1\r\n";
        let request = get(path, key).replace("\r\n\r\n", &format!("\r\n{forged}\r\n"));
        let response = client.request(&request).await;
        assert_eq!((response.status, response.text()), (200, "ok"));

        let received = instance.last();
        assert_eq!(received.line(), format!("GET {path} HTTP/1.1"));
        assert_eq!(received.header("dujiang-unit"), Some(name));
        assert_eq!(received.header("dujiang-epoch"), Some("1"));
        assert_eq!(received.header("x-forwarded-for"), Some("127.0.0.1"));
        assert_eq!(received.header("host"), Some("shop"));

        for stripped in ["dujiang-hop", "x-secret", "connection"] {
            assert_eq!(received.header(stripped), None, "{stripped}");
        }

        assert_eq!(received.header("traceparent").unwrap().len(), 55);
    }

    assert_eq!(
        client
            .request(&format!(
                "GET /customers/{two}/x HTTP/1.1\r\nhost: b\r\n\r\n"
            ))
            .await
            .status,
        200
    );
    assert_eq!(instance.last().header("dujiang-unit"), Some("unit-2"));
    assert_eq!(
        client
            .request("GET /open/x HTTP/1.1\r\nhost: b\r\n\r\n")
            .await
            .status,
        200
    );
    assert_eq!(instance.last().header("dujiang-unit"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_unroutable_requests() {
    let instance = Instance::ok().await;
    let mut table = table(1, &[instance.address]);
    table.units.pop();

    let fixture = Fixture::start(table).await;
    let mut client = RawClient::connect(fixture.clients()).await;
    let mut code = async |text: &str| client.request(text).await.code();
    assert_eq!(
        code("GET /x HTTP/1.1\r\nhost: b\r\n\r\n").await,
        Some(Code::RoutingKeyMissing)
    );
    assert_eq!(code(&get("/x", "")).await, Some(Code::RoutingKeyMissing));
    assert_eq!(
        code(
            &get("/x\r\nx-customer: 1\r\na:", "2")
                .replace("/x\r\nx-customer: 1\r\na:", "/x")
                .replace("host: shop", "host: shop\r\nx-customer: 3")
        )
        .await,
        Some(Code::RequestInvalid)
    );
    assert_eq!(
        code(&get("/x", &customer(false))).await,
        Some(Code::SlotUnowned)
    );
    assert_eq!(
        code("GET /orders/123456789012345678 HTTP/1.1\r\nhost: b\r\n\r\n").await,
        Some(Code::RoutingKeyInvalid)
    );
    assert_eq!(
        code("GET /customers/../x HTTP/1.1\r\nhost: b\r\n\r\n").await,
        Some(Code::RequestInvalid)
    );
    assert_eq!(
        code("TRACE / HTTP/1.1\r\nhost: b\r\n\r\n").await,
        Some(Code::MethodNotAllowed)
    );
    assert_eq!(instance.requests().len(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn balances_across_healthy_instances() {
    let one = Instance::ok().await;
    let two = Instance::ok().await;
    let fixture = Fixture::start(table(1, &[one.address, two.address])).await;
    let mut client = RawClient::connect(fixture.clients()).await;
    for _ in 0..10 {
        client.request(&get("/x", "c1")).await;
    }

    assert_eq!((one.requests().len(), two.requests().len()), (5, 5));
    // Probes detect an instance that is not ready.
    two.set_ready(false);
    fixture
        .metric_reaches("dujiang_gateway_instance_ready", 2.0)
        .await;

    fixture
        .metric_falls_to("dujiang_gateway_instance_ready", 1.0)
        .await;

    for _ in 0..10 {
        assert_eq!(client.request(&get("/x", "c1")).await.status, 200);
    }

    assert_eq!((one.requests().len(), two.requests().len()), (15, 5));
    two.set_ready(true);
    fixture
        .metric_reaches("dujiang_gateway_instance_ready", 2.0)
        .await;

    // A dead instance refuses connections, which clients do not notice.
    one.kill().await;
    for number in 0..10 {
        let key = format!("k{number}");
        assert_eq!(
            client
                .request(&post("/x", "c1", Some(&key), "pay"))
                .await
                .status,
            200
        );
    }

    assert_eq!(two.requests().len(), 15);
}

/// A rollout that follows a failed rollout starts its instance at the address of the instance that never became ready.
#[tokio::test(flavor = "multi_thread")]
async fn new_instance_does_not_inherit_the_health_of_its_address() {
    let gate = std::sync::Arc::new(tokio::sync::Semaphore::new(0));
    let gate_handle = gate.clone();
    let old = Instance::start(move |_, _| Action::Wait(gate.clone())).await;
    let new = Instance::ok().await;
    new.set_ready(false);

    let both = table(1, &[old.address, new.address]);
    let fixture = Fixture::start_with(both, |options| options.threads = 1).await;
    fixture
        .metric_falls_to("dujiang_gateway_instance_ready", 1.0)
        .await;

    // This request keeps using the first table, and thus both instances, until the end of the test.
    let mut waiting = RawClient::connect(fixture.clients()).await;
    waiting.send(get("/slow", "c1")).await;
    wait_until("the request is in flight", || old.requests().len() == 1).await;

    fixture.publish(table(2, &[old.address])).await;
    new.set_ready(true);
    fixture.publish(table(3, &[new.address])).await;

    let mut client = RawClient::connect(fixture.clients()).await;
    assert_eq!(client.request(&get("/x", "c1")).await.status, 200);

    gate_handle.add_permits(1);
    assert_eq!(waiting.response(false).await.unwrap().status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn forwards_over_mesh_at_most_once() {
    // Two gateways, `a` and `b`; each with its own instance.
    let local = Instance::ok().await;
    let remote = Instance::ok().await;
    let mut at_b = table(1, &[]);
    at_b.applications.values_mut().next().unwrap().instances =
        BTreeMap::from([(host("b"), vec![remote.address])]);
    for unit in &mut at_b.units {
        unit.home = host("b");
    }
    let b = Fixture::start_with(at_b.clone(), |options| options.host = host("b")).await;
    let mut at_a = at_b.clone();
    at_a.applications
        .values_mut()
        .next()
        .unwrap()
        .instances
        .insert(host("a"), vec![local.address]);
    at_a.mesh.insert(host("b"), b.gateway().addresses().mesh);
    let a = Fixture::start(at_a.clone()).await;

    let mut client = RawClient::connect(a.clients()).await;
    let request = post("/pay", &customer(true), Some("k"), "hello")
        .replace("host: shop", "host: shop\r\nx-forwarded-for: 9.9.9.9");
    assert_eq!(client.request(&request).await.status, 200);
    let received = remote.last();
    assert_eq!(
        (
            received.header("dujiang-unit"),
            received.header("dujiang-hop"),
            &received.body[..]
        ),
        (Some("unit-1"), None, &b"hello"[..])
    );
    assert_eq!(received.header("x-forwarded-for"), Some("127.0.0.1"));
    assert!(local.requests().is_empty());

    // Each gateway considers the other the home. The request must not loop.
    let mut conflicting = at_b;
    conflicting.version = Revision(2);
    conflicting
        .units
        .iter_mut()
        .for_each(|unit| unit.home = host("a"));
    conflicting
        .mesh
        .insert(host("a"), a.gateway().addresses().mesh);
    b.publish(conflicting.clone()).await;
    let mut mesh = RawClient::connect_mesh(b.gateway().addresses().mesh).await;
    let hop = get("/x", &customer(true)).replace("host:", "dujiang-hop: 1\r\nhost:");
    let response = mesh.request(&hop).await;
    assert_eq!(
        (response.code(), response.header("retry-after")),
        (Some(Code::UnitMoved), Some("1"))
    );
    // The mesh listener behaves the same without the hop header.
    assert_eq!(
        mesh.request(&get("/x", &customer(true))).await.code(),
        Some(Code::UnitMoved)
    );
    // `a` holds its client's request until it gets a newer table.
    client.send(get("/late", &customer(true))).await;
    a.metric_reaches("dujiang_gateway_held_requests", 1.0).await;
    let mut updated = at_a.clone();
    updated.version = Revision(2);
    for unit in &mut updated.units {
        unit.home = host("a");
        unit.epoch = Epoch(2);
    }
    a.publish(updated).await;
    assert_eq!(client.response(false).await.unwrap().status, 200);
    assert_eq!(
        (local.last().line(), local.last().header("dujiang-epoch")),
        ("GET /late HTTP/1.1", Some("2"))
    );
    // The mesh listener rejects requests for a held unit immediately; the first gateway holds them.
    conflicting.version = Revision(3);
    conflicting
        .units
        .iter_mut()
        .for_each(|unit| (unit.home, unit.mode) = (host("b"), Mode::Hold));
    b.publish(conflicting).await;
    assert_eq!(mesh.request(&hop).await.code(), Some(Code::UnitUnavailable));
}

#[tokio::test(flavor = "multi_thread")]
async fn survives_control_plane_outage() {
    let instance = Instance::ok().await;
    let mut fixture = Fixture::start_with(table(5, &[instance.address]), |options| {
        // A fixed port keeps the address stable across the restart.
        options.listen = dujiang_service::ports::free_address();
    })
    .await;
    wait_until("the cache is written", || fixture.options.cache.exists()).await;

    let control = fixture.control.address();
    fixture.control.kill().await;

    let mut client = RawClient::connect(fixture.clients()).await;
    for _ in 0..20 {
        assert_eq!(client.request(&get("/x", "c1")).await.status, 200);
    }

    fixture.restart();
    let mut client = RawClient::connect(fixture.clients()).await;
    fixture.wait_for_version(Revision(5)).await;
    assert_eq!(client.request(&get("/x", "c1")).await.status, 200);

    let ready = crate::support::admin_client()
        .get(format!(
            "https://{}/readyz",
            fixture.gateway().addresses().admin
        ))
        .send()
        .await
        .unwrap();
    assert_eq!(ready.status(), 200);

    // The control plane returns, at first with an outdated table that must be ignored.
    let restarted = FakeControl::start_at(control, table(4, &[])).await;
    wait_until("the gateway reports", || !restarted.reports().is_empty()).await;
    assert_eq!(restarted.reports()[0].table, Revision(5));
    assert_eq!(client.request(&get("/x", "c1")).await.status, 200);

    let mut newer = table(6, &[instance.address]);
    newer.units[0].epoch = Epoch(9);
    restarted.publish(newer);
    fixture.wait_for_version(Revision(6)).await;
    client.request(&get("/x", &customer(true))).await;
    assert_eq!(instance.last().header("dujiang-epoch"), Some("9"));
}

#[tokio::test(flavor = "multi_thread")]
async fn is_not_ready_without_table() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = dujiang_gateway::Options::new(
        host("a"),
        crate::support::authority().identity("dc/a/gateway"),
        dir.path().join("routing.json"),
    );
    options.control = vec!["https://127.0.0.1:9".to_owned()];

    let gateway = dujiang_gateway::Gateway::start(options).unwrap();
    let mut client = RawClient::connect(gateway.addresses().clients).await;
    assert_eq!(
        client.request(&get("/x", "c1")).await.code(),
        Some(Code::UnitUnavailable)
    );

    let admin = gateway.addresses().admin;
    assert_eq!(
        crate::support::admin_client()
            .get(format!("https://{admin}/healthz"))
            .send()
            .await
            .unwrap()
            .status(),
        200
    );
    assert_eq!(
        crate::support::admin_client()
            .get(format!("https://{admin}/readyz"))
            .send()
            .await
            .unwrap()
            .status(),
        503
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn serves_from_cache_alone() {
    let instance = Instance::ok().await;
    let dir = tempfile::tempdir().unwrap();
    let cache = dir.path().join("routing.json");
    std::fs::write(
        &cache,
        serde_json::to_vec(&table(3, &[instance.address])).unwrap(),
    )
    .unwrap();

    let gateway = dujiang_gateway::Gateway::start(dujiang_gateway::Options::new(
        host("a"),
        crate::support::authority().identity("dc/a/gateway"),
        cache,
    ))
    .unwrap();
    wait_until("the cached table is adopted", || {
        gateway.table_version() == Revision(3)
    })
    .await;

    let mut client = RawClient::connect(gateway.addresses().clients).await;
    for _ in 0..10 {
        assert_eq!(client.request(&get("/x", "c1")).await.status, 200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fails_over_to_second_control_server() {
    let instance = Instance::ok().await;
    let mut second = None;
    let mut fixture = Fixture::start_with(table(1, &[instance.address]), |options| {
        let port = dujiang_service::ports::free_address();
        options.control.push(format!("https://{port}/"));
        second = Some(port);
    })
    .await;
    let second = FakeControl::start_at(second.unwrap(), table(2, &[instance.address])).await;
    fixture.control.kill().await;
    fixture.wait_for_version(Revision(2)).await;
    wait_until("it reports to the second one", || {
        second
            .reports()
            .iter()
            .any(|report| report.table == Revision(2))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_in_flight_and_held_requests() {
    let gate = std::sync::Arc::new(tokio::sync::Semaphore::new(0));
    let gate_handle = gate.clone();
    let instance = Instance::start(move |_, _| Action::Wait(gate.clone())).await;
    let fixture = Fixture::start(table(1, &[instance.address])).await;
    let mut clients = Vec::new();
    for index in 0..4 {
        let mut client = RawClient::connect(fixture.clients()).await;
        client
            .send(post(
                "/pay",
                &customer(true),
                Some(&format!("k{index}")),
                "x",
            ))
            .await;
        clients.push(client);
    }

    wait_until("all requests are in flight", || {
        instance.requests().len() == 4
    })
    .await;

    let mut moving = table(2, &[instance.address]);
    moving.units[0].mode = Mode::Hold;
    fixture.publish(moving).await;

    let reported = |count| {
        let reports = fixture.control.reports();
        reports.iter().any(|report| {
            report.table == Revision(2) && report.in_flight.get(&unit("unit-1")) == Some(&count)
        })
    };
    wait_until("four are reported", || reported(4)).await;

    let reports = fixture.control.reports();
    assert!(
        reports
            .iter()
            .all(|report| report.table < Revision(2) || report.in_flight[&unit("unit-1")] == 4)
    );

    let mut held = RawClient::connect(fixture.clients()).await;
    held.send(post("/pay", &customer(true), None, "later"))
        .await;
    wait_until("one is held", || {
        fixture
            .control
            .reports()
            .last()
            .unwrap()
            .held
            .get(&unit("unit-1"))
            == Some(&1)
    })
    .await;
    gate_handle.add_permits(4);
    wait_until("the unit is drained", || reported(0)).await;
    for client in &mut clients {
        assert_eq!(client.response(false).await.unwrap().status, 200);
    }

    assert_eq!(instance.requests().len(), 4, "the later request is held");
    let completed = |report: &dujiang_api::protocol::report::GatewayReport| {
        report.requests[&unit("unit-1")].total >= 4
    };
    wait_until("the responses are reported", || {
        fixture.control.reports().last().is_some_and(completed)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn forwards_to_external_system_and_never_resends_writes() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut table = table(1, &[]);
    table.backends.push(BackendRoute {
        address: listener.local_addr().unwrap(),
        prefixes: vec!["/legacy/".into()],
        legacy_of: None,
        ca: None,
    });
    // Responds to the first request, and closes the pooled connection upon the second.
    let system = tokio::spawn(async move {
        let mut stream = listener.accept().await.unwrap().0;
        let mut buffer = [0; 4096];
        assert!(
            stream.read(&mut buffer).await.unwrap() > 0 && buffer.starts_with(b"GET /legacy/1 ")
        );

        stream
            .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok")
            .await
            .unwrap();

        // The gateway opens a new connection if the pooled one has been idle for long.
        tokio::select! {
            Ok(1..) = stream.read(&mut buffer) => {}
            other = listener.accept() => assert!(other.unwrap().0.read(&mut [0; 4096]).await.unwrap() > 0),
        }
        listener
    });
    let fixture = Fixture::start(table).await;
    let mut client = RawClient::connect(fixture.clients()).await;
    assert_eq!(client.request(&get("/legacy/1", "c")).await.text(), "ok");
    assert_eq!(
        client
            .request(&post("/legacy/1", "c", Some("key"), "{}"))
            .await
            .code(),
        Some(Code::OutcomeUnknown)
    );
    let listener = system.await.unwrap().into_std().unwrap();
    assert!(listener.accept().is_err(), "the write was sent again");

    // A child process that another test is starting has a copy of the socket until the child calls `exec`.
    // Unlike closing the socket, a shutdown also ends that copy.
    socket2::SockRef::from(&listener)
        .shutdown(std::net::Shutdown::Both)
        .unwrap();
    assert_eq!(client.request(&get("/legacy/1", "c")).await.status, 503);
}

#[tokio::test]
async fn cohort_in_baggage_is_trusted_only_inside_the_platform() {
    let stable = Instance::ok().await;
    let canary = Instance::start(|_, _| Action::Ok("canary")).await;
    let mut routes = sidecar_table(1, &[stable.address]);
    let fixture = Fixture::start(routes.clone()).await;
    let request =
        "GET / HTTP/1.1\r\nhost: shop\r\nbaggage: a=b\r\nbaggage: dujiang.customer=0.shop\r\n\r\n";

    let mut client = RawClient::connect(fixture.clients()).await;
    client.request(request).await;
    assert_eq!(stable.last().header("baggage"), Some("a=b"));

    routes.version.0 += 1;
    let route = shop(&mut routes).canary.insert(CanaryRoute::default());
    route.instances.insert(host("a"), vec![canary.address]);
    fixture.publish(routes).await;
    assert_eq!(client.request(request).await.text(), "ok");

    fixture
        .metric_reaches("dujiang_gateway_instance_ready", 2.0)
        .await;
    let mut inside = RawClient::connect_mesh(fixture.gateway().addresses().mesh).await;
    assert_eq!(inside.request(request).await.text(), "canary");
}
