//! The collector's options, listen addresses and startup errors.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use dujiang_api::telemetry::EXPORT_TENANT_HEADER;
use dujiang_api::telemetry::alerting::CREDENTIALS_DIR;
use dujiang_pki::Identity;
use dujiang_service::text_file;
use dujiang_service::{control_servers, layout};
use dujiang_types::{DcId, HostId};
use reqwest::header::{HeaderName, HeaderValue};

pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The default time between two samples of a metric in long-term storage.
pub const LONG_TERM_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// An error in building the HTTP client for an external telemetry server.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExternalClientError {
    #[error("{path}: {error}")]
    CaFile { path: String, error: io::Error },
    #[error(transparent)]
    Tls(#[from] dujiang_pki::Error),
    #[error(transparent)]
    Build(#[from] reqwest::Error),
}

/// The configuration of a host's telemetry collector: its data center, data directory, certificate and listen address.
#[derive(Debug, Clone)]
pub struct Options {
    /// The data center in which this telemetry collector runs.
    pub dc: DcId,
    /// The host's data directory, from which the collector reads log files and cached resources, and in which it stores
    /// metrics and logs.
    pub data: PathBuf,
    /// The certificate and key with which the collector authenticates itself in mutual TLS.
    pub identity: Identity,
    /// The identity's PEM file, which Prometheus also uses.
    pub identity_file: PathBuf,
    /// The address at which the collector serves requests. Its Prometheus servers and Alertmanager use the next four
    /// ports.
    pub listen: SocketAddr,
    /// Sample interval of long-term metrics, normally [`LONG_TERM_INTERVAL`].
    pub long_term_interval: Duration,
}

impl Options {
    /// The addresses in the host's list of control servers.
    pub(crate) fn control_servers(&self) -> Vec<SocketAddr> {
        let urls = control_servers::load(&self.data).unwrap_or_default();
        urls.iter()
            .filter_map(|url| url.strip_prefix("https://")?.parse().ok())
            .collect()
    }

    /// The directory with the credentials of alert receivers. The hosts of `dujiang up` share one.
    pub(crate) fn credentials_dir(&self) -> PathBuf {
        layout::root(&self.data).join(CREDENTIALS_DIR)
    }

    /// The name of the host on which the collector runs, as given in its certificate. If the certificate names no host,
    /// the data center's name is used.
    pub(crate) fn host(&self) -> HostId {
        self.identity
            .name()
            .host()
            .cloned()
            .unwrap_or_else(|| HostId::from(&self.dc))
    }
}

/// Listen addresses of the child processes: the four ports after the collector's.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Addresses {
    pub(crate) metrics: SocketAddr,
    pub(crate) long_term: SocketAddr,
    pub(crate) alerts: SocketAddr,
    /// The address on which the collector accepts Alertmanager's cluster peers.
    pub(crate) alerts_peers: SocketAddr,
    /// The loopback address on which Alertmanager accepts the cluster connections that the collector relays.
    pub(crate) alerts_relayed: SocketAddr,
}

impl Addresses {
    pub(crate) fn after(collector: SocketAddr) -> Self {
        let offset = |ports: u16| SocketAddr::new(collector.ip(), collector.port() + ports);
        Self {
            metrics: offset(1),
            long_term: offset(2),
            alerts: offset(3),
            alerts_peers: offset(4),
            alerts_relayed: SocketAddr::new(private_loopback(collector.ip()), offset(4).port()),
        }
    }
}

/// A loopback address that differs from `host`, and from the result for the other hosts on the same machine. For
/// example, 127.0.1.1 becomes 127.128.1.1. Alertmanager can thus listen there without a further reserved port.
fn private_loopback(host: IpAddr) -> IpAddr {
    let [second, third, fourth] = match host {
        IpAddr::V4(address) => {
            let [_, rest @ ..] = address.octets();
            rest
        }
        IpAddr::V6(address) => {
            let [.., second, third, fourth] = address.octets();
            [second, third, fourth]
        }
    };
    Ipv4Addr::new(127, second ^ 0x80, third, fourth).into()
}

/// Failure to start the collector.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the fields")]
pub enum TelemetryError {
    /// The collector could not create its directory, or write a generated file such as Prometheus' configuration.
    #[error("cannot write {}", path.display())]
    File {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// Opening the log store failed.
    #[error("cannot open the log store")]
    Logs(#[from] dujiang_logs::Error),
    /// A certificate or key is invalid.
    #[error("cannot configure TLS")]
    Identity(#[from] dujiang_pki::Error),
    /// Building an HTTP client failed.
    #[error("cannot build an HTTP client")]
    Client(#[source] reqwest::Error),
    /// The collector could not listen on its address, for example because another process uses the port.
    #[error("cannot listen on {address}")]
    Listen {
        address: SocketAddr,
        #[source]
        source: io::Error,
    },
}

/// Builds a client for an external server. `ca_file` is the path of its CA certificate, and each request names `tenant`.
pub(crate) fn external_client(
    options: &Options,
    ca_file: Option<&str>,
    tenant: Option<&str>,
) -> Result<reqwest::Client, ExternalClientError> {
    let read = |path: &str| {
        text_file::read(path).map_err(|error| ExternalClientError::CaFile {
            path: path.to_owned(),
            error,
        })
    };
    let ca_file = ca_file.map(read).transpose()?;
    let client = dujiang_pki::external_http_client(&options.identity, ca_file.as_deref());
    // Admission allows only tenants that a header can hold.
    let tenant = tenant.and_then(|name| HeaderValue::from_str(name).ok());
    let header = tenant.map(|value| (HeaderName::from_static(EXPORT_TENANT_HEADER), value));
    client?
        .default_headers(header.into_iter().collect())
        .connect_timeout(CONNECT_TIMEOUT)
        .build()
        .map_err(ExternalClientError::Build)
}
