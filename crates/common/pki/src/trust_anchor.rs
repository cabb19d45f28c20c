//! A trust anchor for engines that verify a client's CA, but cannot check its role.

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, GeneralSubtree, IsCa, Issuer,
    NameConstraints, SubjectPublicKeyInfo,
};

use crate::bundle::Bundle;
use crate::crypto::new_key_pair;
use crate::error::Error;
use crate::spiffe::APPLICATION_DOMAIN;

/// Converts each CA of the bundle into a PEM trust anchor with a name constraint (RFC 5280, section 4.2.1.10) that
/// excludes applications.
///
/// Each anchor has its CA's name and public key. It is signed with a throwaway key, because the signature of a trust
/// anchor is not verified.
pub fn anchor_without_applications(bundle: &Bundle) -> Result<String, Error> {
    bundle
        .trust_anchors()?
        .iter()
        .map(|der| constrained(der))
        .collect()
}

fn constrained(der: &[u8]) -> Result<String, Error> {
    let (_, ca) = x509_parser::parse_x509_certificate(der)
        .map_err(|error| Error::Invalid(format!("the CA certificate is invalid: {error}")))?;

    let mut name = DistinguishedName::new();
    for (kind, attribute) in [
        (
            DnType::OrganizationName,
            ca.subject().iter_organization().next(),
        ),
        (DnType::CommonName, ca.subject().iter_common_name().next()),
    ] {
        if let Some(value) = attribute.and_then(|attribute| attribute.as_str().ok()) {
            name.push(kind, value);
        }
    }

    let mut params = CertificateParams::default();
    params.distinguished_name = name;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: Vec::new(),
        excluded_subtrees: vec![GeneralSubtree::DnsName(APPLICATION_DOMAIN.to_owned())],
    });

    let public_key = SubjectPublicKeyInfo::from_der(ca.public_key().raw)?;
    let issuer = Issuer::new(params.clone(), new_key_pair()?);
    Ok(params.signed_by(&public_key, &issuer)?.pem())
}
