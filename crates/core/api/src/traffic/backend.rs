//! External systems to which the gateways forward requests.

use std::net::{IpAddr, Ipv4Addr};

use dujiang_types::{AppId, FieldErrors};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ResourceSet;
use crate::application::ApplicationSpec;
use crate::host::HostSpec;

/// Plural of the kind whose spec has an `address` and an optional [`BackendSpec`].
pub const EXTERNAL_SYSTEMS: &str = "externalsystems";

/// The size limit of a backend's CA certificates, which are copied into every gateway's routing table.
const CA_BYTES_MAX: usize = 16 * 1024;

/// The settings with which gateways forward requests to an external system: which requests, to which port, and whether
/// over TLS.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BackendSpec {
    /// The system's HTTP port.
    pub port: u16,
    /// Path prefixes, such as `/legacy/`. They must not overlap an application's, except its catch-all `/`.
    #[serde(default)]
    pub prefixes: Vec<String>,
    /// The application that replaces this legacy system. The legacy system gets the requests whose alias the
    /// application does not own. The legacy system must deduplicate requests by `Idempotency-Key`, and must have no
    /// `prefixes`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub legacy_of: Option<AppId>,
    /// The CAs of the system's TLS certificate, in PEM. The system's certificate must name its IP address; gateways and
    /// control servers present their own certificates. Required unless `plain_http` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<String>,
    /// Whether requests and their tokens reach the system without encryption, instead of over TLS with `ca`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub plain_http: bool,
}

impl BackendSpec {
    /// Validates the field `spec.backend` of the system at `address` against the hosts and applications in `others`.
    pub fn validate(&self, address: IpAddr, others: &ResourceSet, errors: &mut FieldErrors) {
        let field = "spec.backend.prefixes";
        errors.range("spec.backend.port", self.port, 1..=65_535);

        errors.require(
            self.ca.is_some() || self.plain_http,
            "spec.backend.ca",
            "is required, so that requests and their tokens are encrypted; if the system has no TLS, set `plain_http: true`",
        );
        if let Some(ca) = &self.ca {
            errors.require(
                !self.plain_http,
                "spec.backend.ca",
                "conflicts with plain_http; remove one of them",
            );

            let is_pem = ca.contains("-----BEGIN CERTIFICATE-----") && !ca.contains("PRIVATE KEY");
            errors.require(
                is_pem && ca.len() <= CA_BYTES_MAX,
                "spec.backend.ca",
                "must be at most 16 KiB of certificates in PEM, without a key",
            );
        }

        // A prefix would expose a legacy system's migration and message endpoints to clients.
        errors.length(
            field,
            self.prefixes.len(),
            if self.legacy_of.is_some() {
                0..=0
            } else {
                1..=16
            },
        );

        if let Some(application) = &self.legacy_of {
            let exists = others
                .get::<ApplicationSpec>(application.as_str())
                .is_some();
            errors.require(
                exists,
                "spec.backend.legacy_of",
                format!("there is no application {application}"),
            );
        }

        let hosts = others.list::<HostSpec>();
        let is_host = hosts.iter().any(|host| host.spec.address == address);

        // A platform on one machine has all its addresses on the loopback interface.
        let is_neighbor = self.legacy_of.is_some()
            && address != Ipv4Addr::LOCALHOST
            && hosts.iter().all(|host| host.spec.address.is_loopback());
        errors.require(
            !(is_host || address.is_loopback() && !is_neighbor || address.is_unspecified()),
            "spec.address",
            "a backend must not be a host of the platform",
        );

        for prefix in &self.prefixes {
            errors.require(
                prefix.starts_with('/') && prefix != "/",
                field,
                format!("{prefix:?} must be a path below '/'"),
            );
            for application in others.list::<ApplicationSpec>() {
                let mut owned = application
                    .spec
                    .routes
                    .iter()
                    .map(|rule| &rule.prefix)
                    .filter(|prefix| *prefix != "/");
                if let Some(owned) =
                    owned.find(|owned| owned.starts_with(prefix) || prefix.starts_with(*owned))
                {
                    errors.add(
                        field,
                        format!(
                            "{prefix} overlaps {owned}, a route of {}",
                            application.path()
                        ),
                    );
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_must_be_chosen() {
        let pem = "-----BEGIN CERTIFICATE-----";
        for (ca, plain_http, is_valid) in [
            (None, false, false),
            (None, true, true),
            (Some(pem), false, true),
            (Some(pem), true, false),
        ] {
            let backend = BackendSpec {
                port: 8080,
                prefixes: vec!["/archive/".to_owned()],
                legacy_of: None,
                ca: ca.map(str::to_owned),
                plain_http,
            };
            let mut errors = FieldErrors::default();
            backend.validate([192, 0, 2, 7].into(), &ResourceSet::default(), &mut errors);
            assert_eq!(errors.0.is_empty(), is_valid, "{errors:?}");
        }
    }
}
