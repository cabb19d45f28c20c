//! Tests that database logins need both a certificate and a password, and of certificate renewal.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, SystemTime};

use dujiang_pki::Bundle;
use dujiang_pki::postgres::Tls;
use dujiang_pki::testing::TestCa;
use tokio::time::{Instant, sleep};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Config, NoTls};

use crate::fixtures;
use crate::support::{Node, TIMEOUT, dc, set, temp_dir};

/// The connection settings of a role, with its correct password.
fn config(node: &Node, role: &str) -> Config {
    let settings = node.replica.settings();
    let mut config = Config::new();
    config
        .host(settings.address.ip().to_string())
        .port(settings.address.port())
        .connect_timeout(TIMEOUT);

    let database = if role == "dujiang_replication" {
        "postgres"
    } else {
        "app"
    };
    config
        .user(role)
        .dbname(database)
        .password(settings.secret.password(&settings.unit, role));

    config
}

/// A certificate that has just expired. Validity includes the whole last second.
async fn expired(ca: &TestCa, path: &str) -> Bundle {
    let name = ca.name(path);
    let issued = ca.ca().issue_for(&name, &[], Duration::ZERO).unwrap();
    let expiry = issued.not_after().unwrap() + Duration::from_secs(1);
    while let Ok(left) = expiry.duration_since(SystemTime::now()) {
        sleep(left).await;
    }
    issued
}

async fn connect_error(config: &Config, tls: &Tls) -> tokio_postgres::Error {
    dujiang_pki::postgres::connect(config, tls)
        .await
        .err()
        .expect("the connection was accepted")
}

#[tokio::test]
async fn requires_certificate_and_password() {
    let dir = temp_dir();
    let (a, _lease) = fixtures::primary(dir.path(), "a", &set(0, &["a"])).await;
    a.replica.open_admission().await.unwrap();

    let identities = [
        "dc/a/agent",
        "dc/b/postgres",
        "dc/b/application/app",
        "dc/a/gateway",
        "operator/app",
    ];
    let roles = [
        ("dujiang", "dc/a/agent"),
        ("dujiang_replication", "dc/b/postgres"),
        ("app", "dc/b/application/app"),
    ];

    let foreign = TestCa::new("test");
    let ca = a.ca();
    let tls = |path: &str, to: &str| Tls::new(&ca.identity(path), &dc(to)).unwrap();
    for (role, owner) in roles {
        let config = config(&a, role);
        let plain = config
            .connect(NoTls)
            .await
            .err()
            .expect("plaintext was accepted");
        assert_eq!(
            plain.code(),
            Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION),
            "{role}: {plain:?}"
        );

        for identity in identities {
            let connected = dujiang_pki::postgres::connect(&config, &tls(identity, "a")).await;
            assert_eq!(connected.is_ok(), identity == owner, "{identity} as {role}");
        }

        let mut guessed = config.clone();
        guessed.password("guessed");
        assert_eq!(
            connect_error(&guessed, &tls(owner, "a")).await.code(),
            Some(&SqlState::INVALID_PASSWORD)
        );

        // A foreign CA with the same platform name is not trusted.
        let foreign_tls = Tls::new(&foreign.identity(owner), &dc("a")).unwrap();
        assert_eq!(
            connect_error(&config, &foreign_tls).await.code(),
            None,
            "{role}: not even the handshake succeeds"
        );
    }

    // The client verifies the server's data center.
    assert_eq!(
        connect_error(&config(&a, "app"), &tls("dc/b/application/app", "b"))
            .await
            .code(),
        None
    );
}

/// Connects `psql` like a WAL receiver, with additional connection parameters.
fn as_receiver(node: &Node, dir: &Path, extra: &str) -> Output {
    let settings = node.replica.settings();
    let pem = dir.join("receiver.pem");
    let ca_pem = dir.join("ca.pem");
    fs::write(&ca_pem, node.ca().bundle("dc/b/postgres").ca_certificate()).unwrap();
    Command::new(settings.installation.path("psql"))
        .env("PGPASSWORD", settings.secret.password(&settings.unit, "dujiang_replication"))
        .arg("-qAtd")
        .arg(format!(
            "host={} port={} user=dujiang_replication dbname=postgres sslmode=verify-full sslcert={pem} \
             sslkey={pem} sslrootcert={} replication=true {extra}",
            settings.address.ip(),
            settings.address.port(),
            ca_pem.display(),
            pem = pem.display(),
        ))
        .args(["-c", "IDENTIFY_SYSTEM"])
        .output()
        .unwrap()
}

#[tokio::test]
async fn replication_requires_database_certificate() {
    let dir = temp_dir();
    let (a, _lease) = fixtures::primary(dir.path(), "a", &set(0, &["a"])).await;
    let pem = dir.path().join("receiver.pem");
    let write = |bundle: Bundle| bundle.write(&pem).unwrap();
    let ca = a.ca();
    write(ca.bundle("dc/b/postgres"));

    let result = as_receiver(&a, dir.path(), "channel_binding=require");
    assert!(
        result.status.success(),
        "{}",
        String::from_utf8_lossy(&result.stderr)
    );

    let assert_rejected = |extra: &str, reason: &str| {
        let result = as_receiver(&a, dir.path(), extra);
        let output = String::from_utf8_lossy(&result.stderr).into_owned();
        assert!(
            !result.status.success() && output.contains(reason),
            "{output}"
        );
    };
    assert_rejected("sslmode=disable", "no pg_hba.conf entry");
    assert_rejected(
        "sslcert=/nowhere sslkey=/nowhere",
        "connection requires a valid client certificate",
    );

    write(ca.bundle("dc/b/gateway"));
    assert_rejected("", "authentication failed");

    write(TestCa::new("test").bundle("dc/b/postgres"));
    assert_rejected("", "unknown ca");

    write(expired(&ca, "dc/b/postgres").await);
    assert_rejected("", "certificate expired");
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn removed_host_cannot_replicate() {
    let dir = temp_dir();
    let (a, _lease) = fixtures::primary(dir.path(), "a", &set(0, &["a"])).await;
    let _b = Node::standby(dir.path(), "b", &a).await;
    let ca = a.ca();
    let admin = a.connect_as("dujiang").await.unwrap();
    let connects = |path: &str| {
        ca.bundle(path)
            .write(&dir.path().join("receiver.pem"))
            .unwrap();
        as_receiver(&a, dir.path(), "").status.success()
    };
    assert!(connects("dc/b/postgres"));

    let list = ca
        .ca()
        .revocation_list(&ca.name("dc/a/postgres"), &["b".parse().unwrap()], &[])
        .unwrap();
    let bundle = ca.bundle("dc/a/postgres").with_revocation_list(list);
    bundle
        .write(&a.replica.settings().database_identity)
        .unwrap();
    a.replica.reload_certificate().await.unwrap();
    let deadline = Instant::now() + TIMEOUT;
    while connects("dc/b/postgres")
        || !admin
            .query("SELECT FROM pg_stat_replication", &[])
            .await
            .unwrap()
            .is_empty()
    {
        assert!(
            Instant::now() < deadline,
            "the removed host is still served"
        );
        sleep(Duration::from_millis(50)).await;
    }
    assert!(connects("dc/b/host/b-2/postgres"));
}

/// Fingerprint of the certificate that the server currently presents.
fn fingerprint(node: &Node) -> String {
    let address = node.replica.settings().address.to_string();
    let result = Command::new("openssl")
        .args(["s_client", "-starttls", "postgres", "-connect", &address])
        .stdin(std::process::Stdio::null())
        .output()
        .unwrap();
    let mut x509 = Command::new("openssl")
        .args(["x509", "-noout", "-fingerprint"])
        .stdin(std::process::Stdio::piped())
        .stdout(std::process::Stdio::piped())
        .stderr(std::process::Stdio::null())
        .spawn()
        .unwrap();

    std::io::Write::write_all(&mut x509.stdin.take().unwrap(), &result.stdout).unwrap();
    String::from_utf8(x509.wait_with_output().unwrap().stdout).unwrap()
}

/// Reloads until the fingerprint differs from `before`.
async fn wait_for_renewal(node: &Node, before: &str) -> String {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        node.replica.reload_certificate().await.unwrap();
        let now = fingerprint(node);
        if !now.is_empty() && now != before {
            return now;
        }

        assert!(
            Instant::now() < deadline,
            "the old certificate is still presented"
        );

        sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn renewal_keeps_connections() {
    let dir = temp_dir();
    let (a, _lease) = fixtures::primary(dir.path(), "a", &set(1, &["b"])).await;
    let b = Node::standby(dir.path(), "b", &a).await;
    assert!(a.replica.set_sync(&set(1, &["b"])).await.unwrap());
    a.replica.open_admission().await.unwrap();
    let client = a.connect().await.unwrap();
    client
        .batch_execute("CREATE TABLE t (n int)")
        .await
        .unwrap();
    let receivers = "SELECT pid FROM pg_stat_replication";
    let admin = a.connect_as("dujiang").await.unwrap();
    let receiver: i32 = admin.query_one(receivers, &[]).await.unwrap().get(0);

    for node in [&a, &b] {
        let before = fingerprint(node);
        let settings = node.replica.settings();
        node.ca()
            .bundle(&format!("dc/{}/postgres", settings.dc))
            .write(&settings.database_identity)
            .unwrap();
        wait_for_renewal(node, &before).await;
    }
    client
        .batch_execute("INSERT INTO t VALUES (1)")
        .await
        .unwrap();
    assert_eq!(
        admin
            .query_one(receivers, &[])
            .await
            .unwrap()
            .get::<_, i32>(0),
        receiver,
        "the WAL sender survived"
    );
    a.connect().await.unwrap();

    // A new WAL receiver presents the renewed certificate.
    b.replica.detach().await.unwrap();
    b.follow(&a).await;
    client
        .batch_execute("INSERT INTO t VALUES (2)")
        .await
        .unwrap();
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn recovers_from_expired_certificate() {
    let dir = temp_dir();
    let a = fixtures::node(dir.path(), "a").await;
    let settings = a.replica.settings();
    expired(&a.ca(), "dc/a/postgres")
        .await
        .write(&settings.database_identity)
        .unwrap();
    a.replica.start().await.unwrap();
    let agent = Tls::new(&settings.identity, &settings.dc).unwrap();
    assert_eq!(
        connect_error(&config(&a, "dujiang"), &agent).await.code(),
        None
    );

    let before = fingerprint(&a);
    a.ca()
        .bundle("dc/a/postgres")
        .write(&settings.database_identity)
        .unwrap();
    wait_for_renewal(&a, &before).await;
    a.position().await;
}
