//! The `TlsCertificate` kind: an application's own certificate, and the form in which gateways receive it.

use dujiang_types::{AppId, FieldErrors, Revision, ScopeLevel, Secret};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::application::ApplicationSpec;
use crate::config::attributes_of;
use crate::{AccessClass, AuthzAttributes, Kind, Object, Reference, ResourceSet};

/// The size limit of a certificate chain, and of a private key, in bytes.
const PEM_BYTES_MAX: usize = 16 << 10;

/// The certificate that gateways present for the hostnames of the application with the same name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TlsCertificateSpec {
    /// The certificate in PEM, followed by its intermediate certificates.
    pub certificate: String,
    /// The private key in PEM, without a passphrase. The API stores and returns the key encrypted.
    #[schema(value_type = String)]
    pub private_key: Secret,
}

/// What admission has read from a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct TlsCertificateStatus {
    /// The certificate's subject alternative names. Gateways use only the names that the application owns.
    pub names: Vec<String>,
    /// When the certificate expires.
    #[schema(value_type = String, format = DateTime)]
    pub expires_at: Timestamp,
}

impl Kind for TlsCertificateSpec {
    type Status = TlsCertificateStatus;

    const KIND: &'static str = "TlsCertificate";
    const PLURAL: &'static str = "tlscertificates";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Names", "/status/names"),
        ("Expires", "/status/expires_at"),
    ];
    const RELATED: &'static [&'static str] = &[ApplicationSpec::PLURAL];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    const ACCESS: AccessClass = AccessClass::Workload;
    const PART_OF: &'static [&'static str] = &[ApplicationSpec::PLURAL];
    const SECRET_FIELDS: &'static [&'static str] = &["spec.private_key"];
    const DELETABLE_IF_CORRUPT: bool = true;

    fn initial_status(&self, _: Timestamp) -> TlsCertificateStatus {
        TlsCertificateStatus::default()
    }

    fn validate(
        new: &Object<Self>,
        _: Option<&Object<Self>>,
        _: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        let Self {
            certificate,
            private_key,
        } = &new.spec;

        // The field `certificate` is stored in plain text, so a combined PEM file would disclose its key.
        errors.require(
            certificate.contains("-----BEGIN CERTIFICATE-----")
                && !certificate.contains("PRIVATE KEY")
                && certificate.len() <= PEM_BYTES_MAX,
            "spec.certificate",
            "must be at most 16 KiB of certificates in PEM, without a key",
        );
        errors.require(
            private_key.0.len() <= PEM_BYTES_MAX,
            "spec.private_key",
            "exceeds 16 KiB",
        );
    }

    fn references(certificate: &Object<Self>) -> Vec<Reference> {
        vec![Reference::to::<ApplicationSpec>(
            "metadata.name",
            certificate.id(),
        )]
    }

    fn attributes(certificate: &Object<Self>) -> AuthzAttributes {
        attributes_of(certificate.id())
    }
}

/// An application's certificate with its decrypted private key. Only gateways receive this message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewayCertificate {
    /// The application that owns the certificate.
    pub application: AppId,
    /// The revision of the `TlsCertificate` resource.
    pub revision: Revision,
    /// The certificate chain and the private key in PEM.
    pub pem: Secret,
}
