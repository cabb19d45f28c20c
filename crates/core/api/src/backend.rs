//! External systems to which the gateways forward requests.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::FieldErrors;

/// Plural of the kind whose spec has an `address` and an optional [`BackendSpec`].
pub const EXTERNAL_SYSTEMS: &str = "externalsystems";

/// The requests that gateways forward to an external system, over plain HTTP.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BackendSpec {
    /// The system's HTTP port.
    pub port: u16,
    /// Path prefixes, such as `/legacy/`. The longest matching prefix wins; an application wins a tie.
    pub prefixes: Vec<String>,
}

impl BackendSpec {
    /// Validates the field `spec.backend`.
    pub fn validate(&self, errors: &mut FieldErrors) {
        errors.range("spec.backend.port", self.port, 1..=65_535);
        errors.length("spec.backend.prefixes", self.prefixes.len(), 1..=16);
        for prefix in self.prefixes.iter().filter(|prefix| !prefix.starts_with('/')) {
            errors.add("spec.backend.prefixes", format!("{prefix:?} must start with '/'"));
        }
    }
}
