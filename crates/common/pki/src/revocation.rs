//! The revocation of certificates: by name in the platform's own processes, and by a list (RFC 5280, section 5) in engines.
//!
//! PostgreSQL and etcd can reject only by serial number. The certificates of a host's databases, applications and etcd
//! member therefore share one serial number, which is derived from the host's name. The database certificates of one user
//! share a serial number in the same way.

use std::time::SystemTime;

use dujiang_types::HostId;
use dujiang_types::keys::RevokedHolders;
use jiff::Timestamp;
use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, SerialNumber};
use ring::digest::{SHA256, digest};
use time::OffsetDateTime;

use crate::spiffe::{Role, SpiffeId};

/// Whether `revoked` covers the certificate that was issued to `name` at `issued_at`.
pub(crate) fn covers(revoked: &RevokedHolders, name: &SpiffeId, issued_at: SystemTime) -> bool {
    match name.role() {
        // A control server is named after its data center, and issues its own certificate. Only a rotation of the CA stops
        // the server of a removed host.
        Role::Control => false,
        Role::Operator => name
            .subject()
            .and_then(|user| revoked.operators.get(user))
            .is_some_and(|end| Timestamp::try_from(issued_at).is_ok_and(|issued| issued < *end)),
        _ => name.host().is_some_and(|host| revoked.hosts.contains(host)),
    }
}

/// Derives the serial number that all revocable certificates of `owner`, a host or a user, share, so that one entry of
/// a revocation list revokes them all. It is 62 bits of the name's SHA-256.
pub fn serial_number_of(owner: &str) -> u64 {
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&digest(&SHA256, owner.as_bytes()).as_ref()[..8]);
    bytes[0] = bytes[0] & 0x3f | 0x40;
    u64::from_be_bytes(bytes)
}

/// The content of a list that revokes the certificates of `hosts`, and the certificates with `serial_numbers`.
pub(crate) fn list_of(
    hosts: &[HostId],
    serial_numbers: &[u64],
    (this_update, next_update): (OffsetDateTime, OffsetDateTime),
) -> CertificateRevocationListParams {
    let revoked = hosts
        .iter()
        .map(|host| serial_number_of(host.as_str()))
        .chain(serial_numbers.iter().copied());
    let entry = |serial_number: u64| RevokedCertParams {
        serial_number: SerialNumber::from(serial_number),
        revocation_time: this_update,
        reason_code: None,
        invalidity_date: None,
    };
    CertificateRevocationListParams {
        this_update,
        next_update,
        // The number must grow from one list to the next.
        crl_number: this_update.unix_timestamp().unsigned_abs().into(),
        issuing_distribution_point: None,
        revoked_certs: revoked.map(entry).collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    }
}

/// The serial numbers in a PEM list, in decimal as in `pg_stat_ssl.client_serial`. Empty if the list is invalid.
pub fn revoked_serial_numbers(list: &str) -> Vec<String> {
    let Ok((_, pem)) = x509_parser::pem::parse_x509_pem(list.as_bytes()) else {
        return Vec::new();
    };
    serial_numbers_in(&pem.contents).unwrap_or_default()
}

/// The serial numbers in a DER list, in decimal. `None` if the list is invalid.
pub(crate) fn serial_numbers_in(list: &[u8]) -> Option<Vec<String>> {
    let (_, list) = x509_parser::parse_x509_crl(list).ok()?;
    let entries = list.iter_revoked_certificates();
    Some(entries.map(|entry| entry.serial().to_string()).collect())
}
