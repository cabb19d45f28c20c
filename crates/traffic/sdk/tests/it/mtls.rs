//! Tests of peer authentication at an instance.

use dujiang_pki::testing::TestCa;
use dujiang_pki::{AllowedPeers, Identity, Role, connect_uds, http_client, plain_http_client};
use dujiang_sdk::testing::{Postgres, authority};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::shop::Instance;

#[tokio::test]
async fn accepts_only_local_platform_peers() {
    let postgres = Postgres::start(env!("CARGO_TARGET_TMPDIR"), "unit-1", false).await;
    let shop = Instance::start(1, &postgres).await;
    let url = |scheme: &str| format!("{scheme}://{}/readyz", shop.address);
    let get = async |identity: &Identity, url: String| {
        let client = http_client(identity, AllowedPeers::roles(&[Role::Application]))
            .unwrap()
            .build()
            .unwrap();
        client
            .get(url)
            .send()
            .await
            .map(|response| response.status().as_u16())
    };

    let probe = async |identity: &Identity| get(identity, url("https")).await;
    for subject in ["dc/a/gateway", "dc/a/agent"] {
        assert_eq!(
            probe(&authority().identity(subject)).await.unwrap(),
            200,
            "{subject}"
        );
    }

    // The telemetry collector may only read metrics.
    let collector = authority().identity("dc/a/telemetry");
    let at = |path: &str| format!("https://{}{path}", shop.address);
    assert_eq!(get(&collector, at("/metrics")).await.unwrap(), 200);

    for path in ["/readyz", "/openapi.json", "/v1/messages/x", "/"] {
        assert_eq!(get(&collector, at(path)).await.unwrap(), 403, "{path}");
    }

    for subject in [
        "dc/b/gateway",
        "dc/b/telemetry",
        "dc/b/agent",
        "dc/a/application/shop",
        "dc/a/postgres",
        "operator/zhang",
        "control",
    ] {
        assert!(
            probe(&authority().identity(subject)).await.is_err(),
            "{subject} was accepted"
        );
    }

    assert!(
        probe(&TestCa::default().identity("dc/a/gateway"))
            .await
            .is_err(),
        "another authority"
    );

    let plain = plain_http_client().build().unwrap();
    assert!(
        plain.get(url("http")).send().await.is_err(),
        "in plain text"
    );
    assert!(
        plain.get(url("https")).send().await.is_err(),
        "without a certificate"
    );
}

/// A gateway on the same host connects this way.
#[tokio::test]
async fn unix_socket_accepts_same_user() {
    let postgres = Postgres::start(env!("CARGO_TARGET_TMPDIR"), "unit-1", false).await;
    let shop = Instance::start(1, &postgres).await;
    let mut stream = connect_uds(shop.address).await.unwrap();
    stream
        .write_all(b"GET /readyz HTTP/1.1\r\nhost: shop\r\nconnection: close\r\n\r\n")
        .await
        .unwrap();

    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(
        response.starts_with("HTTP/1.1 200 ") && response.ends_with("{\"ready\":true}"),
        "{response}"
    );
}
