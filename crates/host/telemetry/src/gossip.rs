//! Limits the Alertmanager cluster to the collectors on control hosts.
//!
//! Alertmanager checks only the CA of a peer's certificate. The collector therefore accepts the cluster's incoming
//! connections itself, and relays them to Alertmanager. For outgoing connections, Alertmanager gets trust anchors that
//! are valid only for the members' addresses.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dujiang_pki::{
    Acceptor, AllowedPeers, Bundle, Connector, Error, Peer, Role, anchor_without_applications,
};
use dujiang_service::retry;
use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, DistinguishedName, DnType, GeneralSubtree,
    IsCa, Issuer, KeyPair, NameConstraints, SubjectPublicKeyInfo,
};
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use x509_parser::extensions::GeneralName;
use x509_parser::pem::Pem;

use crate::inventory::{Inventory, RESOURCE_CACHE};
use crate::options::{Addresses, Options, TelemetryError};

/// How often an open connection's peer is looked up in the inventory again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The longest life of a connection. The peer then needs a new handshake, which fails if the peer's CA was retired.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(10 * 60);
/// The most open connections, including unfinished handshakes. A peer normally needs two.
const CONNECTIONS_MAX: usize = 256;
/// The pause after a failed `accept`, for example because the process has no free file descriptor.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

struct Relay {
    acceptor: Acceptor,
    /// Presents the private CA's certificate to the local Alertmanager.
    connector: Connector,
    addresses: Addresses,
    cache: PathBuf,
}

/// Relays the connections of the cluster port to the local Alertmanager, until the future is dropped. `connector` must
/// present a certificate from the collector's private CA.
pub(crate) fn relay(
    options: &Options,
    connector: Connector,
) -> Result<impl Future<Output = ()> + Send + use<>, TelemetryError> {
    let relay = Arc::new(Relay {
        acceptor: Acceptor::new(&options.identity, AllowedPeers::roles(&[Role::Telemetry]))?,
        connector,
        addresses: Addresses::after(options.listen),
        cache: options.data.join(RESOURCE_CACHE),
    });

    Ok(async move {
        // A port that is in use must not stop the rest of the collector.
        let address = relay.addresses.alerts_peers;
        let warn = |error: io::Error| {
            tracing::warn!(%address, %error, "cannot listen for the Alertmanager cluster; retrying");
        };
        let listener = retry::forever(RECHECK_INTERVAL, || TcpListener::bind(address), warn).await;

        let mut connections = JoinSet::new();
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                sleep(ACCEPT_BACKOFF).await;
                continue;
            };

            while connections.try_join_next().is_some() {}
            if connections.len() >= CONNECTIONS_MAX {
                continue;
            }

            let relay = Arc::clone(&relay);
            connections.spawn(async move {
                if let Err(error) = relay.serve(stream).await {
                    tracing::debug!(%error, "a connection of the Alertmanager cluster has ended");
                }
            });
        }
    })
}

impl Relay {
    /// Relays one connection for as long as the peer is a trusted collector with a valid certificate.
    async fn serve(&self, stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let (remote, peer) = self.acceptor.accept(stream).await?;
        self.authorize(&peer)?;

        let relaying = async {
            let local = TcpStream::connect(self.addresses.alerts_relayed).await?;
            local.set_nodelay(true)?;
            // The private certificate names the host's address, not the loopback address.
            let host = self.addresses.alerts_peers.ip();
            copy_records(remote, self.connector.connect(host, local).await?).await
        };
        let rechecking = async {
            loop {
                sleep(RECHECK_INTERVAL).await;
                if let Err(error) = self.authorize(&peer) {
                    return error;
                }
            }
        };

        tokio::select! {
            result = timeout(peer.remaining().min(CONNECTION_AGE_MAX), relaying) => result?,
            error = rechecking => Err(error),
        }
    }

    /// Fails unless `peer` is a trusted collector. The role is not enough, because every host has a telemetry
    /// certificate, and a removed host keeps its certificate.
    fn authorize(&self, peer: &Peer) -> io::Result<()> {
        if Inventory::read(&self.cache)?.is_cluster_member(&peer.name) {
            return Ok(());
        }

        tracing::warn!(peer = %peer.name, "only collectors on control hosts may join the Alertmanager cluster");
        Err(io::ErrorKind::PermissionDenied.into())
    }
}

/// Copies between two TLS streams in both directions, until either stream ends.
///
/// Each TLS record is written separately, because Alertmanager discards the bytes that follow a message in the same
/// record. `copy_bidirectional` could merge two records.
async fn copy_records(
    mut remote: impl AsyncBufRead + AsyncWrite + Unpin,
    mut local: impl AsyncBufRead + AsyncWrite + Unpin,
) -> io::Result<()> {
    loop {
        tokio::select! {
            record = remote.fill_buf() => {
                let record = record?;
                let length = record.len();
                if length == 0 {
                    return local.shutdown().await;
                }
                local.write_all(record).await?;
                local.flush().await?;
                remote.consume(length);
            }
            record = local.fill_buf() => {
                let record = record?;
                let length = record.len();
                if length == 0 {
                    return remote.shutdown().await;
                }
                remote.write_all(record).await?;
                remote.flush().await?;
                local.consume(length);
            }
        }
    }
}

/// The PEM trust anchors with which Alertmanager verifies the peers that it connects to. Name constraints (RFC 5280,
/// section 4.2.1.10) exclude applications, and permit only the addresses in `collectors`, which must not be empty.
///
/// Alertmanager learns addresses from other members, and merges the silences of every member that it connects to.
/// Without the constraints, a removed collector could stay in the cluster by only accepting connections.
pub(crate) fn anchors(bundle: &Bundle, collectors: &BTreeSet<IpAddr>) -> Result<String, Error> {
    let anchors = anchor_without_applications(bundle)?;
    Pem::iter_from_buffer(anchors.as_bytes())
        .map(|pem| permit_only(&pem.map_err(invalid)?, collectors))
        .collect()
}

/// Copies a trust anchor's name, key and excluded DNS names, and adds the permitted `addresses`. A throwaway key signs
/// the copy, because the signature of a trust anchor is not verified.
fn permit_only(anchor: &Pem, addresses: &BTreeSet<IpAddr>) -> Result<String, Error> {
    let anchor = anchor.parse_x509().map_err(invalid)?;
    let subject = anchor.subject();

    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.distinguished_name = DistinguishedName::new();
    for (kind, attribute) in [
        (DnType::OrganizationName, subject.iter_organization().next()),
        (DnType::CommonName, subject.iter_common_name().next()),
    ] {
        if let Some(attribute) = attribute {
            let value = attribute.as_str().map_err(invalid)?;
            params.distinguished_name.push(kind, value);
        }
    }

    let constraints = anchor.name_constraints().map_err(invalid)?;
    let excluded = constraints
        .iter()
        .flat_map(|extension| extension.value.excluded_subtrees.iter().flatten())
        .filter_map(|subtree| match subtree.base {
            GeneralName::DNSName(name) => Some(GeneralSubtree::DnsName(name.to_owned())),
            _ => None,
        });
    let permitted = addresses.iter().map(|address| {
        let prefix = if address.is_ipv4() { 32 } else { 128 };
        GeneralSubtree::IpAddress(CidrSubnet::from_addr_prefix(*address, prefix))
    });
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: permitted.collect(),
        excluded_subtrees: excluded.collect(),
    });

    let public_key = SubjectPublicKeyInfo::from_der(anchor.public_key().raw)?;
    let issuer = Issuer::new(
        params.clone(),
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
    );
    Ok(params.signed_by(&public_key, &issuer)?.pem())
}

fn invalid(error: impl std::fmt::Display) -> Error {
    Error::Invalid(error.to_string())
}
