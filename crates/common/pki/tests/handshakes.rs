//! Tests of mutual TLS handshakes and certificate issuance.

#![allow(clippy::unwrap_used, reason = "test helpers fail by panicking")]

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use dujiang_pki::testing::TestCa;
use dujiang_pki::{
    Acceptor, AllowedPeers, Bundle, CertificateAuthority, CertificateReloader, Connector, Identity,
    IssuancePolicy, KeyName, KeyStore, Peer, Role, RootKeys, SigningRequest, serial_number_of,
};
use dujiang_types::PlatformId;
use dujiang_types::keys::RevokedHolders;
use jiff::Timestamp;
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

/// The host `a2` is removed, `li` is disabled, and `wang` was reset long ago.
fn revoked_holders() -> RevokedHolders {
    let ends = [("li", Timestamp::MAX), ("wang", Timestamp::UNIX_EPOCH)];
    RevokedHolders {
        hosts: ["a2".parse().unwrap()].into(),
        operators: ends.map(|(name, end)| (name.to_owned(), end)).into(),
        serial_numbers: [serial_number_of("li")].into(),
    }
}

#[tokio::test]
async fn refuses_revoked_holders_as_clients_and_as_servers() {
    let ca = TestCa::default();
    let bundle = ca
        .bundle("dc/a/telemetry")
        .with_revoked_holders(revoked_holders());
    let own = Identity::from_bundle(&Bundle::from_pem(&bundle.to_pem()).unwrap()).unwrap();

    for (path, is_accepted) in [
        ("dc/a/host/a2/telemetry", false),
        ("dc/a/host/a2/agent", false),
        ("dc/a/host/a2/application/shop", false),
        ("dc/a/host/a3/telemetry", true),
        ("operator/li", false),
        ("operator/wang", true),
        ("operator/zhang", true),
    ] {
        let other = ca.identity(path);
        for (server, client) in [(&own, &other), (&other, &own)] {
            let (peer, result) = handshake(
                acceptor(server, Role::ALL),
                connector(client, Role::ALL),
                LOCALHOST,
            )
            .await;
            assert_eq!([peer.is_ok(), result.is_ok()], [is_accepted; 2], "{path}");
        }
    }
}

#[tokio::test]
async fn refuses_the_local_run_of_a_user_who_has_left() {
    let ca = TestCa::default();
    let own = ca.identity("dc/a/gateway");
    own.refuse(revoked_holders());

    for (user, is_accepted) in [("li", false), ("zhang", true)] {
        let key = SigningRequest::new().unwrap();
        let name = ca.name("dc/a/application/shop");
        let hour = Duration::from_secs(3_600);
        let certificate = ca
            .ca()
            .sign_revocable(key.pem(), &name, hour, serial_number_of(user));
        let bundle =
            Bundle::from_response(&key, certificate.unwrap(), ca.ca().certificate().to_owned());
        let client = connector(&Identity::from_bundle(&bundle.unwrap()).unwrap(), Role::ALL);

        let (peer, _) = handshake(acceptor(&own, Role::ALL), client, LOCALHOST).await;
        assert_eq!(peer.is_ok(), is_accepted, "{user}");
    }
}

#[tokio::test]
async fn notices_the_revocation_of_a_connected_peer() {
    let ca = TestCa::default();
    let own = ca.identity("dc/a/telemetry");
    let server = acceptor(&own, Role::ALL);
    let client = connector(&ca.identity("dc/a/host/a2/telemetry"), Role::ALL);
    let (peer, _) = handshake(server.clone(), client, LOCALHOST).await;
    let peer = peer.unwrap();
    let poll = || tokio::time::timeout(Duration::ZERO, server.revocation_of(&peer));

    poll().await.unwrap_err();
    own.refuse(revoked_holders());
    poll().await.unwrap();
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
    let platform = PlatformId::new("demo").unwrap();
    let create = || KeyStore::create(data.path(), &platform, IssuancePolicy::default()).unwrap();

    let first = create().platform_ca();
    change(&create(), |keys| {
        keys.set_policy(IssuancePolicy { lifetime_s: 60 });
    });
    let keys = create();
    assert_eq!(keys.platform_ca().certificate(), first.certificate());
    assert_ne!(keys.store_ca().certificate(), first.certificate());
    assert_eq!(first.platform(), &platform);

    for file in std::fs::read_dir(data.path().join("keys")).unwrap() {
        use std::os::unix::fs::PermissionsExt as _;
        assert_eq!(
            file.unwrap().metadata().unwrap().permissions().mode() & 0o077,
            0
        );
    }

    let name = "spiffe://demo/control".parse().unwrap();
    let left = keys
        .platform_ca()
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

fn change(store: &KeyStore, edit: impl FnOnce(&mut RootKeys)) {
    let mut keys = RootKeys::clone(&store.current());
    edit(&mut keys);
    store.install(keys).unwrap();
}

fn add_version(store: &KeyStore, name: KeyName) {
    let material = store.generate(name).unwrap();
    change(store, |keys| keys.add(name, material, Timestamp::now()));
}

fn rotate(store: &KeyStore, name: KeyName) {
    add_version(store, name);
    change(store, |keys| keys.activate(name));
    change(store, |keys| keys.retire(name));
}

#[tokio::test]
async fn adjacent_stages_of_a_rotation_trust_each_other() {
    let ca = TestCa::default();
    let name = KeyName::PlatformCa;
    let issue = || {
        let bundle = Bundle::from_pem(&ca.bundle("dc/a/postgres").to_pem()).unwrap();
        assert_eq!(bundle.stamp(), ca.keys().current().stamp(name));
        Identity::from_bundle(&bundle).unwrap()
    };
    let running = acceptor(&ca.identity("control"), Role::ALL);

    let mut stages = vec![issue()];
    add_version(ca.keys(), name);
    stages.push(issue());
    change(ca.keys(), |keys| keys.activate(name));
    stages.push(issue());
    change(ca.keys(), |keys| keys.retire(name));
    stages.push(issue());

    for (client_stage, client) in stages.iter().enumerate() {
        let client = connector(client, Role::ALL);
        for (server_stage, server) in stages.iter().enumerate() {
            let (_, result) =
                handshake(acceptor(server, Role::ALL), client.clone(), LOCALHOST).await;
            assert_eq!(
                result.is_ok(),
                client_stage.abs_diff(server_stage) <= 1,
                "{client_stage} to {server_stage}"
            );
        }

        let (peer, _) = handshake(running.clone(), client, LOCALHOST).await;
        assert_eq!(
            peer.is_ok(),
            client_stage >= 2,
            "a running server has followed"
        );
    }
}

#[tokio::test]
async fn openssl_verifies_a_gateway_with_any_of_the_last_cas() {
    let ca = TestCa::default();
    let mut trust_stores = vec![ca.ca().certificate().to_owned()];
    for _ in 0..5 {
        // A cancelled version must not break the chain.
        add_version(ca.keys(), KeyName::PlatformCa);
        rotate(ca.keys(), KeyName::PlatformCa);
        trust_stores.push(ca.ca().certificate().to_owned());
    }

    let dir = tempfile::tempdir().unwrap();
    let bundle = dir.path().join("gateway.pem");
    ca.bundle("dc/a/gateway").write(&bundle).unwrap();
    let gateway = CertificateReloader::open(&[bundle]).unwrap().acceptor();
    let listener = tokio::net::TcpListener::bind((LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();

    for trusted in trust_stores {
        let file = dir.path().join("ca.pem");
        std::fs::write(&file, &trusted).unwrap();
        let openssl = tokio::process::Command::new("openssl")
            .args([
                "s_client",
                "-verify_return_error",
                "-x509_strict",
                "-connect",
                &address,
                "-CAfile",
            ])
            .arg(&file)
            .stdin(std::process::Stdio::null())
            .output();
        let serving = async { gateway.accept(listener.accept().await.unwrap().0).await };
        let (_connection, output) = tokio::join!(serving, async { openssl.await.unwrap() });
        assert!(output.status.success(), "{output:?}");

        let (client_io, server_io) = tokio::io::duplex(1 << 16);
        let client = Connector::anonymous(&trusted).unwrap();
        let (_, connected) = tokio::join!(
            gateway.accept(server_io),
            client.connect(LOCALHOST, client_io)
        );
        connected.unwrap();
    }
}

#[test]
fn local_keys_never_go_back_and_keep_what_has_diverged() {
    let [first_dir, second_dir] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let first = TestCa::persisted_in(first_dir.path()).keys().clone();
    let backup = first.current().export();
    let second = KeyStore::import(second_dir.path(), &backup).unwrap();

    rotate(&first, KeyName::PlatformSecret);
    rotate(&first, KeyName::StoreCa);
    let restored = KeyStore::import(first_dir.path(), &backup)
        .unwrap()
        .current();
    assert_eq!(restored, first.current());
    assert!(restored.private(KeyName::PlatformSecret, 1).is_some());
    assert!(restored.private(KeyName::StoreCa, 1).is_none());

    // The other region has made fewer changes, and has the store.
    rotate(&second, KeyName::PlatformSecret);
    KeyStore::import(first_dir.path(), &second.current().export()).unwrap();
    first.refresh().unwrap();
    assert_eq!(first.current(), second.current());

    let diverged = first_dir
        .path()
        .join(format!("keys/diverged-{}.json", restored.id()));
    assert_eq!(
        std::fs::read_to_string(diverged).unwrap(),
        restored.export().0
    );
}
