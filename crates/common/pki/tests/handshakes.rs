//! Tests of mutual TLS handshakes and certificate issuance.

#![allow(clippy::unwrap_used, reason = "test helpers fail by panicking")]

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use dujiang_api::PlatformId;
use dujiang_pki::testing::TestCa;
use dujiang_pki::{
    Acceptor, AllowedPeers, Bundle, CaDirectory, CertificateAuthority, Connector, Identity,
    IssuancePolicy, Peer, Role, SigningRequest,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// Performs a handshake and echoes one byte. Returns the server's and the client's result.
async fn handshake(
    server: Acceptor,
    client: Connector,
    at: IpAddr,
) -> (io::Result<Peer>, io::Result<()>) {
    let (client_io, server_io) = tokio::io::duplex(1 << 16);
    let serving = async {
        let (mut stream, peer) = server.accept(server_io).await?;
        let byte = stream.read_u8().await?;
        stream.write_u8(byte).await?;
        stream.flush().await?;
        Ok(peer)
    };
    let calling = async {
        let mut stream = client.connect(at, client_io).await?;
        stream.write_u8(7).await?;
        stream.flush().await?;
        // In TLS 1.3 the client learns of its rejection only when it reads.
        stream.read_u8().await.map(drop)
    };

    tokio::join!(serving, calling)
}

fn acceptor(identity: &Identity, roles: &[Role]) -> Acceptor {
    Acceptor::new(identity, AllowedPeers::roles(roles)).unwrap()
}

fn connector(identity: &Identity, roles: &[Role]) -> Connector {
    Connector::new(identity, AllowedPeers::roles(roles)).unwrap()
}

#[tokio::test]
async fn authenticates_both_peers() {
    let ca = TestCa::default();
    let gateway = ca.identity("dc/a/gateway");
    let instance = ca.identity("dc/a/application/app");
    let server = acceptor(&instance, &[Role::Gateway]);
    let (peer, result) =
        handshake(server, connector(&gateway, &[Role::Application]), LOCALHOST).await;
    assert_eq!(peer.unwrap().name.to_string(), "spiffe://test/dc/a/gateway");

    result.unwrap();
}

#[tokio::test]
async fn rejects_wrong_role_ca_data_center_or_address() {
    let ca = TestCa::default();
    let other = TestCa::default();
    let gateway = ca.identity("dc/a/gateway");
    let instance = ca.identity("dc/a/application/app");
    let here = AllowedPeers::roles(&[Role::Gateway]).within(gateway.name().dc().unwrap());
    let to_instance = |identity: &Identity| connector(identity, &[Role::Application]);

    for untrusted in [
        ca.identity("dc/a/agent"),
        ca.identity("dc/b/gateway"),
        other.identity("dc/a/gateway"),
    ] {
        let server = Acceptor::new(&instance, here.clone()).unwrap();
        let (peer, result) = handshake(server, to_instance(&untrusted), LOCALHOST).await;
        assert!(
            peer.is_err() && result.is_err(),
            "client {} was accepted",
            untrusted.name()
        );
    }

    for untrusted in [
        ca.identity("dc/a/agent"),
        other.identity("dc/a/application/app"),
    ] {
        let (peer, result) = handshake(
            acceptor(&untrusted, &[Role::Gateway]),
            to_instance(&gateway),
            LOCALHOST,
        )
        .await;
        assert!(
            peer.is_err() && result.is_err(),
            "server {} was accepted",
            untrusted.name()
        );
    }

    let elsewhere = IpAddr::from([127, 0, 0, 2]);
    let to_gateway = connector(&instance, &[Role::Gateway]);
    let (peer, result) = handshake(
        acceptor(&gateway, &[Role::Application]),
        to_gateway,
        elsewhere,
    )
    .await;
    assert!(
        peer.is_err() && result.is_err(),
        "an address the certificate does not name"
    );

    let (peer, result) = handshake(
        acceptor(&instance, &[Role::Gateway]),
        to_instance(&gateway),
        elsewhere,
    )
    .await;
    assert!(
        peer.is_ok() && result.is_ok(),
        "an application is verified by its name"
    );
}

#[tokio::test]
async fn rejects_plaintext() {
    let ca = TestCa::default();
    let server = acceptor(&ca.identity("dc/a/control"), Role::ALL);
    let (mut client_io, server_io) = tokio::io::duplex(1 << 16);
    let plain = async {
        client_io
            .write_all(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n")
            .await
            .unwrap();
        client_io.shutdown().await.unwrap();
    };

    let (accepted, ()) = tokio::join!(server.accept(server_io), plain);
    assert!(accepted.is_err());
}

#[tokio::test]
async fn rejects_expired_certificate_until_renewed() {
    let ca = TestCa::default();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("identity.pem");
    let name = ca.name("dc/a/gateway");
    let short = ca
        .ca()
        .issue_for(&name, &[LOCALHOST], Duration::from_secs(1))
        .unwrap();
    short.write(&path).unwrap();

    let gateway = Identity::from_file(&path).unwrap();
    let instance = ca.identity("dc/a/application/app");
    let attempt = || {
        handshake(
            acceptor(&instance, &[Role::Gateway]),
            connector(&gateway, &[Role::Application]),
            LOCALHOST,
        )
    };
    while SystemTime::now() <= short.not_after().unwrap() + Duration::from_secs(1) {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    let (peer, _) = attempt().await;
    assert!(peer.is_err());

    // Renewed, without a new configuration.
    ca.bundle("dc/a/gateway").write(&path).unwrap();

    let started = SystemTime::now();
    loop {
        let (peer, result) = attempt().await;
        if peer.is_ok() {
            result.unwrap();
            break;
        }

        assert!(
            started.elapsed().unwrap() < Duration::from_secs(60),
            "the renewal is not noticed"
        );

        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    // A certificate with another SPIFFE ID is not loaded as a renewal.
    ca.bundle("dc/a/agent").write(&path).unwrap();
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    attempt().await.0.unwrap();
}

#[test]
fn persists_two_separate_cas() {
    let data = tempfile::tempdir().unwrap();
    let dir = CaDirectory::of(data.path());
    let platform = PlatformId::new("demo").unwrap();
    dir.prepare(&platform, IssuancePolicy::default()).unwrap();

    let first = dir.platform().unwrap();
    dir.prepare(&platform, IssuancePolicy { lifetime_s: 60 })
        .unwrap();
    assert_eq!(dir.platform().unwrap().certificate(), first.certificate());
    assert_ne!(dir.store().unwrap().certificate(), first.certificate());
    assert_eq!(first.platform(), &platform);

    for file in std::fs::read_dir(data.path().join("ca")).unwrap() {
        use std::os::unix::fs::PermissionsExt as _;
        assert_eq!(
            file.unwrap().metadata().unwrap().permissions().mode() & 0o077,
            0
        );
    }

    let name = "spiffe://demo/control".parse().unwrap();
    let left = dir
        .platform()
        .unwrap()
        .issue(&name, &[])
        .unwrap()
        .not_after()
        .unwrap();
    assert!(left < SystemTime::now() + Duration::from_secs(61));
}

#[test]
fn ca_chooses_the_name_of_a_csr() {
    let ca = Arc::new(
        CertificateAuthority::generate(
            &PlatformId::new("p").unwrap(),
            "platform",
            IssuancePolicy::default(),
        )
        .unwrap(),
    );
    let request = SigningRequest::new().unwrap();
    let name = "spiffe://p/dc/a/gateway".parse().unwrap();
    let certificate = ca.sign(request.pem(), &name, &[LOCALHOST]).unwrap();
    let bundle =
        Bundle::from_response(&request, certificate.clone(), ca.certificate().to_owned()).unwrap();

    assert_eq!(bundle.name().unwrap(), name);
    let again = Bundle::from_pem(&bundle.to_pem()).unwrap();
    assert_eq!(again.to_pem(), bundle.to_pem());

    let another = SigningRequest::new().unwrap();
    assert!(
        Bundle::from_response(&another, certificate, ca.certificate().to_owned()).is_err(),
        "mismatched key"
    );

    let broken = request
        .pem()
        .replace("BEGIN CERTIFICATE REQUEST", "BEGIN NONSENSE");
    assert!(ca.sign(&broken, &name, &[]).is_err());
}
