//! Runs the AWS SDKs for Java, with their default settings, through the gateway against real stores.

use std::fs;
use std::future::pending;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;

use axum::http::{Method, StatusCode};
use dujiang_api::net::s3_addressing::S3Addressing;
use dujiang_api::storage::bucket::BucketPhase;
use dujiang_api::storage::object_store::READINESS_PATH;
use dujiang_assignment::{StorageAssignment, bucket_name};
use dujiang_pki::testing::TestCa;
use dujiang_pki::{Acceptor, AllowedPeers, Connector, Role, TlsListener};
use dujiang_service::http::Server;
use nix::sched::{CloneFlags, unshare};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::time::Instant;

use super::{SECRET, send};
use crate::connection_key::ConnectionKey;
use crate::gateway::Gateway;
use crate::{LIMITS, proxy};

const CRATE_DIR: &str = env!("CARGO_MANIFEST_DIR");

/// Starts the store, and writes an assignment with the bucket `shop` into `dir`.
async fn start_store(dir: &Path, engine: &str, addressing: S3Addressing) -> Child {
    let mut store = Command::new(format!("{CRATE_DIR}/../../../scripts/s3-server"))
        .arg(dir)
        .args([&dujiang_service::ports::free_port().to_string(), engine])
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(store.stdout.take().unwrap()).lines();
    let mut spec: Value = serde_json::from_str(&lines.next_line().await.unwrap().unwrap()).unwrap();
    spec["s3"].as_object_mut().unwrap().remove("bucket");
    spec["s3"]["addressing"] = json!(addressing);
    if addressing == S3Addressing::VirtualHost {
        spec["s3"]["endpoint"] = json!(format!("s3.{}", spec["s3"]["endpoint"].as_str().unwrap()));
        resolve_bucket_host(dir).await;
    }

    let bucket =
        json!({"id": "shop", "application_uid": "1", "quota_bytes": 1 << 30, "phase": "active"});
    let assignment =
        json!({"uid": "store", "key": [], "hosts": {}, "s3": spec["s3"], "buckets": {"1": bucket}});
    fs::write(dir.join(StorageAssignment::FILE), assignment.to_string()).unwrap();
    store
}

/// Gives this thread, and those that it starts, an `/etc/hosts` with the host name of the bucket.
async fn resolve_bucket_host(dir: &Path) {
    let hosts = dir.join("hosts");
    let names = format!("127.0.0.1 {}.s3.localhost\n", bucket_name("1"));
    fs::write(&hosts, names + &fs::read_to_string("/etc/hosts").unwrap()).unwrap();

    unshare(CloneFlags::CLONE_NEWNS).unwrap();
    let script = r#"mount -n --make-rprivate / && mount -n --bind "$0" /etc/hosts"#;
    let mount = Command::new("sh").args(["-c", script]).arg(hosts).status();
    assert!(mount.await.unwrap().success());
}

/// Relays plain connections to the gateway with the certificate of `shop`, as a sidecar does.
async fn start_sidecar(ca: &TestCa, gateway: SocketAddr) -> SocketAddr {
    let identity = ca.identity(&format!("dc/a/{}/shop/uid/1", Role::Application));
    let connector = Arc::new(Connector::new(&identity, AllowedPeers::any()).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();

    tokio::spawn(async move {
        while let Ok((mut program, _)) = listener.accept().await {
            let connector = Arc::clone(&connector);
            tokio::spawn(async move {
                let stream = TcpStream::connect(gateway).await?;
                let mut stream = connector.connect(gateway.ip(), stream).await?;
                copy_bidirectional(&mut program, &mut stream).await
            });
        }
    });
    address
}

async fn run_sdks(engine: &str, addressing: S3Addressing) {
    let dir = tempfile::tempdir().unwrap();
    let _store = start_store(dir.path(), engine, addressing).await;

    let ca = TestCa::default();
    let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = tcp.local_addr().unwrap();
    let gateway = Arc::new(Gateway::open(dir.path().to_owned(), address.ip()).unwrap());
    let bucket = Arc::clone(&gateway.buckets()["shop"].1);
    bucket
        .reconcile(&gateway.upstream, BucketPhase::Pending)
        .await;
    gateway.pass(Instant::now());

    // All connections share the key that the readiness probe brings.
    let acceptor = Acceptor::new(&ca.identity("dc/a/gateway"), AllowedPeers::any()).unwrap();
    let router = proxy::router(gateway).layer(axum::Extension(ConnectionKey::default()));
    tokio::spawn(Server::new(router, LIMITS).serve(TlsListener::mutual(tcp, acceptor), pending()));
    assert_eq!(
        send(&ca, address, "shop", Method::HEAD, READINESS_PATH).await,
        StatusCode::OK
    );

    let script = r#"mvn -q dependency:build-classpath -Dmdep.outputFile="$1/classpath" && exec java -cp "$(cat "$1/classpath")" Sdks.java"#;
    let status = Command::new("sh")
        .args(["-c", script, "sdks"])
        .arg(dir.path())
        .current_dir(format!("{CRATE_DIR}/src/tests"))
        .env(
            "AWS_ENDPOINT_URL",
            format!("http://{}", start_sidecar(&ca, address).await),
        )
        .envs([
            ("AWS_ACCESS_KEY_ID", "shop"),
            ("AWS_SECRET_ACCESS_KEY", SECRET),
            ("AWS_REGION", "us-east-1"),
        ])
        .status();
    assert!(status.await.unwrap().success());
}

#[tokio::test]
#[ignore = "full: MinIO and Maven"]
async fn sdks_work_on_minio() {
    run_sdks("minio", S3Addressing::Path).await;
}

#[tokio::test]
#[ignore = "full: needs root for a private /etc/hosts, MinIO and Maven"]
async fn sdks_work_on_a_store_with_the_bucket_in_the_host_name() {
    run_sdks("minio", S3Addressing::VirtualHost).await;
}

#[tokio::test]
#[ignore = "full: SeaweedFS and Maven"]
async fn sdks_work_on_seaweedfs() {
    run_sdks("seaweedfs", S3Addressing::Path).await;
}
