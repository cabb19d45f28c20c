//! etcd's mTLS: the client port requires a certificate from the store's CA, and the peer port a member
//! certificate.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dujiang_pki::testing::TestCa;
use dujiang_pki::{AllowedPeers, Connector, EtcdFiles, Identity, LoadedTrust};
use dujiang_store::{EtcdStore, Store as _, Txn};
use dujiang_types::keys::RevokedHolders;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;

use crate::suite::etcd::EtcdServer;

/// A timeout that is generous enough for a loaded machine.
const DEADLINE: Duration = Duration::from_secs(60);

fn address(url: &str) -> SocketAddr {
    url.strip_prefix("https://").unwrap().parse().unwrap()
}

/// The response to a GET, or an empty string if the connection is rejected.
async fn get(mut stream: impl AsyncRead + AsyncWrite + Unpin, path: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
    let mut response = Vec::new();
    let exchange = async {
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;
        stream.read_to_end(&mut response).await
    };

    // A rejected connection is reset.
    drop(
        timeout(DEADLINE, exchange)
            .await
            .expect("the server neither responded nor closed"),
    );
    String::from_utf8_lossy(&response).into_owned()
}

/// A GET over TLS with the given client certificate.
async fn get_as(subject: &Identity, url: &str, path: &str) -> String {
    let connector = Connector::new(subject, AllowedPeers::any()).unwrap();
    let stream = TcpStream::connect(address(url)).await.unwrap();
    match connector.connect(address(url).ip(), stream).await {
        Ok(stream) => get(stream, path).await,
        Err(_) => String::new(),
    }
}

/// Trusts the store's CA and presents no certificate.
fn anonymous(authority: &TestCa) -> TlsConnector {
    let mut roots = RootCertStore::empty();
    let certificate = authority.ca().certificate().to_owned();
    roots
        .add(CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap())
        .unwrap();

    #[expect(deprecated, reason = "the platform's provider is ring")]
    let config =
        ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let config = config
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots);
    TlsConnector::from(Arc::new(config.with_no_client_auth()))
}

/// An identity issued by one CA that trusts another.
fn cross_ca_identity(
    issuer: &TestCa,
    trusted: &TestCa,
    subject: &str,
) -> (tempfile::TempDir, Identity) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("identity.pem");
    let bundle = issuer.bundle(subject);
    std::fs::write(
        &path,
        bundle
            .to_pem()
            .replace(bundle.ca_certificate(), trusted.ca().certificate()),
    )
    .unwrap();

    let identity = Identity::from_file(&path).unwrap();
    (dir, identity)
}

#[tokio::test]
async fn requires_store_certificate() {
    let server = EtcdServer::start().await;
    let ports = [
        (server.endpoint(), "/health"),
        (server.peer_endpoint(), "/members"),
    ];
    let member = server.authority.identity("dc/a/store");

    for (port, path) in &ports {
        // A member is accepted on both ports.
        let response = get_as(&member, port, path).await;
        assert!(response.starts_with("HTTP/1.1 200 "), "{port}: {response}");

        let plain = get(TcpStream::connect(address(port)).await.unwrap(), path).await;
        assert!(!plain.contains("200 OK"), "in plain text: {plain}");
        let stream = TcpStream::connect(address(port)).await.unwrap();
        let response = match anonymous(&server.authority)
            .connect(address(port).ip().into(), stream)
            .await
        {
            Ok(stream) => get(stream, path).await,
            Err(_) => String::new(),
        };
        assert_eq!(
            response, "",
            "{port} accepted a client without a certificate"
        );

        // No certificate from the platform CA is accepted.
        let platform = TestCa::default();
        for subject in [
            "dc/a/store",
            "control",
            "dc/a/agent",
            "dc/a/gateway",
            "dc/a/application/shop",
            "operator/zhang",
        ] {
            let (_dir, stranger) = cross_ca_identity(&platform, &server.authority, subject);
            assert_eq!(
                get_as(&stranger, port, path).await,
                "",
                "{port} accepted {subject} from another CA"
            );
        }
    }

    // A control server is a client, not a member.
    let client = server.client();
    assert!(
        get_as(&client, &ports[0].0, ports[0].1)
            .await
            .starts_with("HTTP/1.1 200 ")
    );
    assert_eq!(get_as(&client, &ports[1].0, ports[1].1).await, "");

    // The certificate of a removed witness is refused on both ports, without a restart.
    let witness = server.authority.identity("dc/w/host/w1/store");
    for (port, path) in &ports {
        assert!(
            get_as(&witness, port, path)
                .await
                .starts_with("HTTP/1.1 200 ")
        );
    }
    let file = server.identity_file();
    let revoked = RevokedHolders {
        hosts: ["w1".parse().unwrap()].into(),
        ..RevokedHolders::default()
    };
    let bundle = server.authority.bundle("dc/a/store");
    bundle.with_revoked_holders(revoked).write(&file).unwrap();
    EtcdFiles::update_revocations(&file).unwrap();
    for (port, path) in &ports {
        assert_eq!(get_as(&witness, port, path).await, "", "{port}");
        assert!(
            get_as(&member, port, path)
                .await
                .starts_with("HTTP/1.1 200 ")
        );
    }
    server.connect().await;

    // A member that was started without the list must restart.
    assert_eq!(EtcdFiles::loaded_trust(&file), Some(LoadedTrust::Current));
    std::fs::remove_file(file.with_extension("crl")).unwrap();
    EtcdFiles::update_revocations(&file).unwrap();
    assert_eq!(EtcdFiles::loaded_trust(&file), Some(LoadedTrust::Outdated));
}

#[tokio::test]
#[ignore = "extended: waits for timeouts"]
async fn rejects_untrusted_server() {
    let server = EtcdServer::start().await;
    let (_dir, misled) = cross_ca_identity(&server.authority, &TestCa::default(), "control");
    let rejected = timeout(DEADLINE, EtcdStore::connect(&[&server.endpoint()], &misled))
        .await
        .unwrap();
    assert!(rejected.is_err(), "the server certificate must be verified");
    server.connect().await;
}

#[tokio::test]
#[ignore = "extended: waits for timeouts"]
async fn survives_certificate_renewal() {
    const LIFETIME_S: u64 = 6;
    let mut server = EtcdServer::start_with_ca(TestCa::with_lifetime(LIFETIME_S)).await;

    // Starting etcd may have taken most of the initial certificate's lifetime.
    server.certify();

    let mut renewed = Instant::now();
    let first = server.authority.bundle("dc/a/store").not_after().unwrap();
    let store = server.connect().await;
    let mut watch = store
        .watch("k", store.revision().await.unwrap())
        .await
        .unwrap();
    let client = server.client();

    // Run past the first certificates' expiry, renewing well before it.
    while std::time::SystemTime::now() < first + Duration::from_secs(2) {
        if renewed.elapsed() > Duration::from_secs(LIFETIME_S / 3) {
            server.certify();
            renewed = Instant::now();
        }

        // Check both the existing connection and a new one.
        let written = store
            .transact(Txn::new().put("k", "v"))
            .await
            .unwrap()
            .committed()
            .unwrap();
        assert_eq!(
            timeout(DEADLINE, watch.next())
                .await
                .unwrap()
                .unwrap()
                .revision,
            written
        );

        let another = EtcdStore::connect(&[&server.endpoint()], &client)
            .await
            .unwrap();
        assert_eq!(another.revision().await.unwrap(), written);

        sleep(Duration::from_millis(100)).await;
    }

    assert!(
        client.not_after() > first,
        "the client certificate was renewed too"
    );

    // A restarted member loads the newest certificate.
    server.certify();
    server.stop().await;
    server.restart().await;
    store
        .transact(Txn::new().put("k", "v"))
        .await
        .unwrap()
        .committed()
        .unwrap();
}
