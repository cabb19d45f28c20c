//! The peer of a TLS connection, as its certificate describes the peer.

use std::io;
use std::time::{Duration, SystemTime};

use rustls::pki_types::CertificateDer;

use crate::bundle::CertificateInfo;
use crate::ca::renew_at;
use crate::crypto::Fingerprint;
use crate::error::Error;
use crate::identity::Identity;
use crate::spiffe::SpiffeId;

/// The authenticated peer of a TLS connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The SPIFFE ID in the peer's certificate, which names the peer's platform, data center and role.
    pub name: SpiffeId,
    /// When the peer's certificate was issued, rounded down to a second.
    pub issued_at: SystemTime,
    /// Expiry of the peer's certificate.
    pub not_after: SystemTime,
    /// When the certificate is due for renewal: halfway through its lifetime.
    pub renew_at: SystemTime,
    /// The fingerprint of the certificate's public key.
    pub key: Fingerprint,
    pub(crate) issuer: Fingerprint,
    pub(crate) serial_number: Option<u64>,
}

impl Peer {
    /// Reads the peer's identity and validity from the first certificate of the chain that the peer presented in a TLS
    /// handshake. Fails if there is no certificate.
    pub(crate) fn from_chain(chain: Option<&[CertificateDer<'_>]>) -> io::Result<Self> {
        let missing = || {
            io::Error::new(
                io::ErrorKind::PermissionDenied,
                "the peer presented no certificate",
            )
        };
        let certificate = chain.and_then(|chain| chain.first()).ok_or_else(missing)?;
        Self::of(certificate).map_err(io::Error::other)
    }

    pub(crate) fn of(certificate: &CertificateDer<'_>) -> Result<Self, Error> {
        let CertificateInfo {
            name,
            not_before,
            not_after,
            key,
            issuer,
            serial_number,
            ..
        } = CertificateInfo::parse(certificate)?;

        Ok(Self {
            serial_number,
            name,
            issued_at: crate::ca::issued_at(not_before),
            not_after,
            key,
            issuer,
            renew_at: renew_at(not_before, not_after),
        })
    }

    /// Whether the process with `identity` refuses this peer's certificate as revoked.
    pub(crate) fn is_revoked_for(&self, identity: &Identity) -> bool {
        identity.refuses(&self.name, self.issued_at, self.serial_number)
    }

    /// Time until the certificate expires.
    pub fn remaining(&self) -> Duration {
        self.not_after
            .duration_since(SystemTime::now())
            .unwrap_or_default()
    }
}
