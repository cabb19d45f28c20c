//! Certificate revocation lists (RFC 5280, section 5) for PostgreSQL.
//!
//! The platform's own processes reject a removed host by the name in its certificate. PostgreSQL can reject only by serial
//! number, so the certificates of a host's databases and applications share one, which is derived from the host's name.

use dujiang_api::HostId;
use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, SerialNumber};
use ring::digest::{SHA256, digest};
use time::OffsetDateTime;

/// The serial number of those certificates: 62 bits of the SHA-256 of the host's name.
pub(crate) fn serial_number(host: &HostId) -> SerialNumber {
    let mut bytes = digest(&SHA256, host.as_str().as_bytes()).as_ref()[..8].to_vec();
    bytes[0] = bytes[0] & 0x3f | 0x40;
    bytes.into()
}

/// The content of a list that revokes those certificates of `hosts`.
pub(crate) fn list_of(
    hosts: &[HostId],
    (this_update, next_update): (OffsetDateTime, OffsetDateTime),
) -> CertificateRevocationListParams {
    let entry = |host| RevokedCertParams {
        serial_number: serial_number(host),
        revocation_time: this_update,
        reason_code: None,
        invalidity_date: None,
    };
    CertificateRevocationListParams {
        this_update,
        next_update,
        // Hosts are never reinstated, so their number only grows.
        crl_number: (hosts.len() as u64 + 1).into(),
        issuing_distribution_point: None,
        revoked_certs: hosts.iter().map(entry).collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    }
}

/// The serial numbers in a PEM list, in decimal as in `pg_stat_ssl.client_serial`. Empty if the list is invalid.
pub fn revoked_serial_numbers(list: &str) -> Vec<String> {
    let Ok((_, pem)) = x509_parser::pem::parse_x509_pem(list.as_bytes()) else {
        return Vec::new();
    };
    let Ok((_, list)) = x509_parser::parse_x509_crl(&pem.contents) else {
        return Vec::new();
    };

    list.iter_revoked_certificates()
        .map(|entry| entry.serial().to_string())
        .collect()
}
