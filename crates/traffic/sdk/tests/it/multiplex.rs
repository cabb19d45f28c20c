//! Tests of the connection that a gateway's requests share.

use dujiang_ingress::multiplex::{HANDSHAKE, Multiplexer};
use dujiang_pki::{AllowedPeers, Role, http_client};
use dujiang_sdk::testing::{Postgres, authority, gateway_stream, wait_for};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::shop::Instance;

async fn add(multiplexer: &Multiplexer, key: &str, epoch: u64) -> String {
    let request = format!(
        "POST /v1/items/pen/ok HTTP/1.1\r\ndujiang-unit: unit-1\r\ndujiang-epoch: {epoch}\r\n\
         idempotency-key: {key}\r\ncontent-length: 0\r\n\r\n"
    );
    let mut call = multiplexer.call().unwrap();
    call.write_all(request.as_bytes()).await.unwrap();

    let mut response = String::new();
    call.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test]
async fn each_call_has_its_own_key_and_epoch_and_shutdown_waits_for_calls() {
    let postgres = Postgres::start(env!("CARGO_TARGET_TMPDIR"), "unit-1", false).await;
    let mut shop = Instance::start(1, &postgres).await;
    assert_eq!(shop.add("pen", "ok", "first").await.0, 201);

    let mut stream = gateway_stream(shop.address).await;
    stream.write_all(HANDSHAKE).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    assert!(head.starts_with(b"HTTP/1.1 101"));

    let (multiplexer, connection) = Multiplexer::new(stream);
    let calls = async {
        let (new, replay, stale) = tokio::join!(
            add(&multiplexer, "second", 1),
            add(&multiplexer, "first", 1),
            add(&multiplexer, "third", 2)
        );
        assert!(
            new.starts_with("HTTP/1.1 201") && !new.contains("replayed"),
            "{new}"
        );
        assert!(replay.contains("idempotency-replayed"), "{replay}");
        assert!(stale.starts_with("HTTP/1.1 503"), "{stale}");
        assert_eq!(shop.count("pen").await, 2);

        let (admin, watcher) = (postgres.admin().await, postgres.admin().await);
        admin
            .batch_execute("BEGIN; LOCK TABLE items")
            .await
            .unwrap();
        let stop = async {
            wait_for("the request waits", || async {
                let waiter =
                    watcher.query_opt("SELECT FROM pg_locks WHERE NOT granted LIMIT 1", &[]);
                waiter.await.unwrap().map(drop)
            })
            .await;
            shop.stop();
            wait_for("the instance closes", || async {
                multiplexer.is_closing().then_some(())
            })
            .await;
            admin.batch_execute("COMMIT").await.unwrap();
        };
        let (last, ()) = tokio::join!(add(&multiplexer, "last", 1), stop);
        assert!(last.starts_with("HTTP/1.1 201"), "{last}");
    };

    tokio::join!(calls, connection).1.unwrap();
    (&mut shop.task).await.unwrap();
}

#[tokio::test]
async fn only_the_gateway_of_the_host_can_multiplex() {
    let postgres = Postgres::start(env!("CARGO_TARGET_TMPDIR"), "unit-1", false).await;
    let shop = Instance::start(1, &postgres).await;

    for (subject, status) in [
        ("dc/a/gateway", 101),
        ("dc/a/agent", 200),
        ("dc/a/telemetry", 403),
    ] {
        let client = http_client(
            &authority().identity(subject),
            AllowedPeers::roles(&[Role::Application]),
        );
        let request = client
            .unwrap()
            .build()
            .unwrap()
            .get(format!("https://{}/readyz", shop.address));
        let request = request
            .header("connection", "upgrade")
            .header("upgrade", "dujiang-multiplex/1");
        assert_eq!(request.send().await.unwrap().status(), status, "{subject}");
    }
}
