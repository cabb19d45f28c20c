//! External systems to which the gateways forward requests.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::host::HostSpec;
use crate::platform::ApplicationSpec;
use crate::{FieldErrors, ResourceSet};

/// Plural of the kind whose spec has an `address` and an optional [`BackendSpec`].
pub const EXTERNAL_SYSTEMS: &str = "externalsystems";

/// The requests that gateways forward to an external system, over plain HTTP.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BackendSpec {
    /// The system's HTTP port.
    pub port: u16,
    /// Path prefixes, such as `/legacy/`. They must not overlap an application's, except its catch-all `/`.
    pub prefixes: Vec<String>,
}

impl BackendSpec {
    /// Validates the field `spec.backend` of the system at `address` against the hosts and applications in `others`.
    pub fn validate(&self, address: IpAddr, others: &ResourceSet, errors: &mut FieldErrors) {
        let field = "spec.backend.prefixes";
        errors.range("spec.backend.port", self.port, 1..=65_535);
        errors.length(field, self.prefixes.len(), 1..=16);
        let is_host = others.list::<HostSpec>().iter().any(|host| host.spec.address == address);
        errors.require(
            !(is_host || address.is_loopback() || address.is_unspecified()),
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
                let mut owned =
                    application.spec.routes.iter().map(|rule| &rule.prefix).filter(|it| *it != "/");
                if let Some(owned) = owned.find(|it| it.starts_with(prefix) || prefix.starts_with(*it)) {
                    errors
                        .add(field, format!("{prefix} overlaps {owned}, a route of {}", application.name()));
                }
            }
        }
    }
}
