//! The applications' own TLS certificates, at a host's gateway and at a DMZ gateway.

use std::net::SocketAddr;

use dujiang_api::traffic::tls_certificate::GatewayCertificate;
use dujiang_pki::testing::TestCa;
use dujiang_pki::{AllowedPeers, Role, anonymous_http_client, http_client};
use dujiang_routing::table::CertificateRoute;
use dujiang_types::{Revision, Secret};
use tempfile::TempDir;

use crate::support::{Fixture, TIMEOUT, authority, shop, sidecar_table};

const OWN: &str = "shop.example";
const FOREIGN: &str = "payroll.example";

async fn start() -> (Fixture, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("default.pem");
    dujiang_service::files::write_credential(
        &file,
        authority().server_certificate(&[OWN, FOREIGN]).concat(),
    )
    .unwrap();

    let fixture = Fixture::start_with(sidecar_table(1, &[]), |options| {
        options.certificates = vec![file];
    })
    .await;
    (fixture, directory)
}

/// Gives `shop` a certificate of `ca` that also names a hostname which `shop` does not own.
async fn publish(fixture: &Fixture, version: u64, ca: &TestCa, is_in_dmz: bool) {
    fixture.control.add_certificate(GatewayCertificate {
        application: "shop".parse().unwrap(),
        revision: Revision(version),
        pem: Secret(ca.server_certificate(&[OWN, FOREIGN]).concat()),
    });

    let mut table = sidecar_table(version, &[]);
    let route = shop(&mut table);
    route.is_in_dmz = is_in_dmz;
    route.hostnames = vec![OWN.to_owned()];
    route.routes.clear();
    route.certificate = Some(CertificateRoute {
        uid: "first".to_owned(),
        revision: Revision(version),
        hostnames: vec![OWN.to_owned(), FOREIGN.to_owned()],
    });
    fixture.publish(table).await;
}

/// Connects until the gateway at `address` presents a certificate of `ca` for `hostname`.
async fn expect_issuer(address: SocketAddr, hostname: &str, ca: &TestCa) {
    let client = anonymous_http_client(ca.ca().certificate()).unwrap();
    let client = client.resolve(hostname, address).build().unwrap();
    let url = format!("https://{hostname}:{}/", address.port());

    let connected = async { while client.get(&url).send().await.is_err() {} };
    tokio::time::timeout(TIMEOUT, connected).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn presents_a_certificate_only_for_owned_hostnames_and_replaces_it() {
    let (fixture, _directory) = start().await;
    let dmz = fixture.start_dmz_gateway().await;
    let addresses = [fixture.clients(), dmz.addresses().clients];

    for (version, ca) in [(2, TestCa::new("old")), (3, TestCa::new("new"))] {
        publish(&fixture, version, &ca, true).await;
        for address in addresses {
            expect_issuer(address, OWN, &ca).await;
            expect_issuer(address, FOREIGN, authority()).await;
        }
    }

    let mut empty = sidecar_table(4, &[]);
    empty.applications.clear();
    fixture.publish(empty).await;
    for address in addresses {
        expect_issuer(address, OWN, authority()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_dmz_gateway_gets_keys_and_only_exposed_keys() {
    let (fixture, _directory) = start().await;
    let url = format!(
        "https://{}/v1/dmz/certificates",
        fixture.gateway().addresses().admin
    );

    for (version, is_in_dmz) in [(2, true), (3, false)] {
        let ca = TestCa::new("tenant");
        publish(&fixture, version, &ca, is_in_dmz).await;
        expect_issuer(fixture.clients(), OWN, &ca).await;

        for (caller, gets_key) in [
            ("dc/a/dmz-gateway", is_in_dmz),
            ("dc/a/application/shop", false),
            ("operator/zhang", false),
        ] {
            let client = http_client(
                &authority().identity(caller),
                AllowedPeers::roles(&[Role::Gateway]),
            )
            .unwrap();
            let response = client.build().unwrap().get(&url).send().await.unwrap();
            assert_eq!(
                response.text().await.unwrap().contains("PRIVATE KEY"),
                gets_key,
                "{caller}"
            );
        }
    }
}
