//! Private CA for mutual TLS between the collector, Prometheus and Alertmanager. Regenerated at every start.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_pki::{
    AllowedPeers, CertificateAuthority, Connector, Identity, IssuancePolicy, Role, SpiffeId,
    http_client,
};
use dujiang_service::files::{self, MODE_PUBLIC};
use dujiang_types::DcId;

use crate::config;
use crate::options::{CONNECT_TIMEOUT, TelemetryError};

/// The lifetime of the private CA's certificates: ten years, which is longer than any collector runs.
const LIFETIME: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);

/// The certificate files of the collector's private CA, which secures the connections to Prometheus and Alertmanager,
/// and an HTTP client that presents a certificate from that CA.
#[derive(Debug, Clone)]
pub(crate) struct PrivateCa {
    dir: PathBuf,
    pub(crate) client: reqwest::Client,
    /// Presents the same certificate as `client`, for connections that do not carry HTTP.
    pub(crate) connector: Connector,
    /// A short digest of the CA's certificate, which differs at every start. The digest is part of Alertmanager's
    /// arguments, so that an Alertmanager that still trusts the previous CA is replaced instead of adopted.
    pub(crate) stamp: String,
}

impl PrivateCa {
    /// Generates the CA and a certificate for `address` in `dir`.
    pub(crate) fn generate(
        dir: &Path,
        dc: &DcId,
        identity: &Identity,
        address: IpAddr,
    ) -> Result<Self, TelemetryError> {
        let platform = identity.name().platform();
        let policy = IssuancePolicy {
            lifetime_s: LIFETIME.as_secs(),
        };
        let authority = CertificateAuthority::generate(platform, "telemetry", policy)?;
        let bundle =
            authority.issue(&SpiffeId::in_dc(platform, dc, Role::Telemetry), &[address])?;
        let expected_peer = AllowedPeers::roles(&[Role::Telemetry]).within(dc);
        let private = Identity::from_bundle(&bundle)?;
        let connector = Connector::new(&private, expected_peer.clone())?;
        let client = http_client(&private, expected_peer)?.connect_timeout(CONNECT_TIMEOUT);

        let ca = Self {
            dir: dir.to_owned(),
            client: client.build().map_err(TelemetryError::Client)?,
            connector,
            stamp: bundle.stamp(),
        };
        bundle.write(&ca.identity())?;

        let authority = ca.authority();
        write(&authority, bundle.ca_certificate())?;
        write(
            &ca.web(),
            &config::web(&ca.identity(), &authority).to_string(),
        )?;
        Ok(ca)
    }

    /// The path of the PEM file that the collector, Prometheus and Alertmanager share for mutual TLS. The file has
    /// their certificate, that certificate's private key, and the CA's certificate.
    pub(crate) fn identity(&self) -> PathBuf {
        self.dir.join("private.pem")
    }

    /// The path of the PEM file with only the CA's certificate.
    pub(crate) fn authority(&self) -> PathBuf {
        self.dir.join("private.authority")
    }

    /// The path of the web configuration file that makes Prometheus and Alertmanager require a client certificate from
    /// the private CA.
    pub(crate) fn web(&self) -> PathBuf {
        self.dir.join("web.yml")
    }
}

/// Atomically replaces a generated file.
pub(crate) fn write(path: &Path, text: &str) -> Result<(), TelemetryError> {
    files::write_atomically(path, text.as_bytes(), MODE_PUBLIC).map_err(|source| {
        TelemetryError::File {
            path: path.to_owned(),
            source,
        }
    })
}
