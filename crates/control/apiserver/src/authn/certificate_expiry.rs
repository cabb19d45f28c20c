//! The validity of operator certificates, and the expiries for the alert `OperatorCertificateExpiring`.
//!
//! A control host issues certificates without the control plane, so a server learns of a certificate only by its use.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use dujiang_access::Grant;
use dujiang_access::person::AccessEnded;
use dujiang_control_core::Cluster;
use dujiang_control_core::accounts::persons;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_pki::Peer;
use dujiang_service::lock;
use jiff::{SignedDuration, Timestamp};

use super::deleted_users;

/// A certificate with a shorter lifetime is issued for one task, and is meant to expire.
const LIFETIME_MIN: SignedDuration = SignedDuration::from_hours(14 * 24);

/// The period for which an operator certificate was issued.
#[derive(Debug, Clone, Copy)]
pub(super) struct Validity {
    issued_at: Timestamp,
    lifetime: SignedDuration,
}

impl Validity {
    pub(super) fn of(peer: &Peer) -> ApiResult<Self> {
        let issued_at = Timestamp::try_from(peer.issued_at).map_err(ApiError::internal)?;
        let not_after = Timestamp::try_from(peer.not_after).map_err(ApiError::internal)?;
        Ok(Self {
            issued_at,
            lifetime: not_after.duration_since(issued_at),
        })
    }

    fn expires_at(self) -> Timestamp {
        self.issued_at + self.lifetime
    }

    /// Returns the roles that the operator certificate of `name` has now, or the reason why the holder's access has
    /// ended.
    pub(super) fn roles(
        self,
        cluster: &Cluster,
        name: &str,
    ) -> ApiResult<Result<BTreeSet<Grant>, AccessEnded>> {
        let person = persons::cached(&cluster.unguarded_snapshot(), name)?;
        let person = deleted_users::complete(cluster, person);
        Ok(person.certificate_roles(self.issued_at, self.lifetime))
    }
}

/// The certificate with the latest expiry that each operator has presented to this server.
#[derive(Debug, Default)]
pub(crate) struct CertificateExpiries(Mutex<BTreeMap<String, Validity>>);

impl CertificateExpiries {
    /// Records that the operator `name` has used a certificate.
    pub(super) fn record(&self, name: &str, validity: Validity) {
        if validity.lifetime >= LIFETIME_MIN {
            let mut latest = lock(&self.0);
            let known = latest.entry(name.to_owned()).or_insert(validity);
            if validity.expires_at() > known.expires_at() {
                *known = validity;
            }
        }
    }

    /// Returns each operator's expiry, and forgets the certificates whose access has ended.
    pub(crate) fn list(&self, cluster: &Cluster) -> Vec<(String, Timestamp)> {
        let mut latest = lock(&self.0);
        latest.retain(|name, validity| !matches!(validity.roles(cluster, name), Ok(Err(_))));

        let expiries = latest.iter();
        expiries
            .map(|(name, validity)| (name.clone(), validity.expires_at()))
            .collect()
    }
}
