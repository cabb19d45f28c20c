//! Short-lived access of a user to an application's databases.

use std::collections::BTreeMap;

use dujiang_types::{Secret, UnitId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A request for short-lived database credentials, as the body of `POST /v1/applications/{name}/database-credentials`
/// and `POST /v1/units/{name}/write-credentials`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DatabaseCredentialsRequest {
    /// The certificate signing request, in PEM, for the client certificate with which the user will connect to
    /// PostgreSQL.
    pub request: String,
    /// For read-only access to a copy of a database: the version of the platform secret from which the copy's passwords
    /// were derived. Default: the active version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_version: Option<u32>,
}

/// Credentials of the read-only or the DBA role. PostgreSQL requires both the certificate and a password.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DatabaseCredentials {
    /// The client certificate in PEM.
    pub certificate: String,
    /// The CA certificate in PEM.
    pub ca_certificate: String,
    /// The role's password by unit.
    pub passwords: BTreeMap<UnitId, Secret>,
}
