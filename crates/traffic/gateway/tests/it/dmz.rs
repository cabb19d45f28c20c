//! The DMZ gateway: what it learns, and what it reaches even if it is compromised.

use data_encoding::HEXLOWER;
use dujiang_pki::{AllowedPeers, Role, http_client};
use dujiang_routing::table::{ApplicationRoute, BackendRoute, Grant};
use dujiang_types::{AppId, Code};
use sha2::{Digest as _, Sha256};

use crate::support::{
    Fixture, Instance, RawClient, authority, host, plain_rule, shop, sidecar_table,
};

/// `shop` is in the DMZ. `payroll` and `rates` are internal, and the latter publishes an API to the DMZ.
async fn start(instance: &Instance) -> Fixture {
    let mut table = sidecar_table(1, &[instance.address]);
    let exposed = shop(&mut table);
    exposed.is_in_dmz = true;
    exposed.hostnames = vec!["shop.example".to_owned()];
    exposed.metrics = Some("/stats".to_owned());

    let payroll = ApplicationRoute {
        routes: vec![plain_rule("/payroll/")],
        instances: [(host("a"), vec![instance.address])].into(),
        hostnames: vec!["payroll.internal".to_owned()],
        ..ApplicationRoute::default()
    };
    let rates = ApplicationRoute {
        routes: vec![plain_rule("/")],
        hostnames: vec!["rates.internal".to_owned()],
        api_hostnames: vec!["api.example".to_owned()],
        is_private: true,
        grants: vec![Grant {
            caller: "partner".to_owned(),
            key_sha256: Some(HEXLOWER.encode(&Sha256::digest("key"))),
            prefixes: vec!["/v1/".to_owned()],
            ..Grant::default()
        }],
        ..payroll.clone()
    };
    for (name, route) in [("payroll", payroll), ("rates", rates)] {
        table.applications.insert(AppId::new(name).unwrap(), route);
    }

    table.backends.push(BackendRoute {
        address: instance.address,
        prefixes: vec!["/archive/".to_owned()],
        legacy_of: None,
        ca: None,
    });
    Fixture::start(table).await
}

fn request(hostname: &str, path: &str, header: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nhost: {hostname}\r\n{header}\r\n\r\n")
}

#[tokio::test(flavor = "multi_thread")]
async fn reaches_only_what_is_exposed() {
    let instance = Instance::ok().await;
    let fixture = start(&instance).await;
    let dmz = fixture.start_dmz_gateway().await;
    let mut client = RawClient::connect(dmz.addresses().clients).await;
    let mut compromised =
        RawClient::connect_mesh_as("dc/a/dmz-gateway", fixture.gateway().addresses().mesh).await;

    for sender in [&mut client, &mut compromised] {
        for (hostname, path, header, status) in [
            ("payroll.internal", "/payroll/1", "a: b", 404),
            ("unowned", "/payroll/1", "dujiang-service: payroll", 404),
            ("rates.internal", "/v1/1", "x-api-key: key", 404),
            ("shop.example", "/archive/1", "a: b", 404),
            ("shop.example", "/stats", "a: b", 404),
            ("api.example", "/v1/1", "dujiang-caller: partner", 401),
            ("api.example", "/admin", "x-api-key: key", 403),
            ("api.example", "/v1/1", "x-api-key: key", 200),
            ("shop.example", "/", "dujiang-caller: payroll", 200),
        ] {
            let response = sender.request(&request(hostname, path, header)).await;
            assert_eq!(response.status, status, "{hostname}{path}");
        }
        assert_eq!(instance.last().header("dujiang-caller"), None);
    }

    let tunnel = "x-api-key: key\r\nconnection: upgrade\r\nupgrade: dujiang-tunnel";
    let response = compromised
        .request(&request("api.example", "/v1/1", tunnel))
        .await;
    assert_eq!(response.code(), Some(Code::RouteUnknown));
    assert_eq!(instance.requests().len(), 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn learns_only_what_is_exposed() {
    let instance = Instance::ok().await;
    let fixture = start(&instance).await;
    let admin = fixture.gateway().addresses().admin;
    let identity = authority().identity("dc/a/dmz-gateway");
    let client = http_client(&identity, AllowedPeers::roles(&[Role::Gateway]))
        .unwrap()
        .build()
        .unwrap();
    let get = |path: &str| {
        client
            .get(format!("https://{admin}{path}?version=0"))
            .send()
    };

    let table = get("/v1/dmz").await.unwrap().text().await.unwrap();
    assert!(
        table.contains("shop.example") && table.contains("api.example"),
        "{table}"
    );
    for secret in [
        "payroll",
        ".internal",
        "partner",
        "archive",
        "unit-1",
        "127.0.0.1",
    ] {
        assert!(!table.contains(secret), "{secret} in {table}");
    }

    for path in ["/metrics", "/v1/units"] {
        assert_eq!(get(path).await.unwrap().status(), 403, "{path}");
    }
}
