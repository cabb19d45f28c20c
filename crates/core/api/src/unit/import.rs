//! The state of an online import from a PostgreSQL server outside the platform.

use std::fmt;
use std::net::SocketAddr;

use dujiang_types::Epoch;
use dujiang_types::validation::FieldErrors;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The longest database or user name, in bytes. PostgreSQL truncates longer identifiers.
const IDENTIFIER_BYTES_MAX: usize = 63;
const HOSTNAME_BYTES_MAX: usize = 253;
const CA_BYTES_MAX: usize = 16 << 10;

/// A PostgreSQL database outside the platform, from which an application imports data. libpq's other connection options
/// are deliberately missing, because they can name files on the host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ExternalDatabase {
    /// Where the server listens. Hosts resolve no name, so they connect to the address that admission has checked.
    #[schema(value_type = String, example = "192.0.2.7:5432")]
    pub address: SocketAddr,
    /// The database's name.
    pub name: String,
    /// The superuser as which the import connects to the external server.
    pub user: String,
    /// How the server is authenticated. Without it, connections are not encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<ExternalDatabaseTls>,
}

/// The settings for verifying an external PostgreSQL server's certificate and name, like libpq's `sslmode=verify-full`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ExternalDatabaseTls {
    /// The name or address in the server's certificate.
    pub hostname: String,
    /// The CA certificates, in PEM, against which the external server's certificate is verified.
    pub ca_certificate: String,
}

impl ExternalDatabase {
    /// Validates the database's name, user and TLS settings, and adds a message to `errors` for each invalid value.
    /// `field` is the path of this object in the document.
    pub fn validate(&self, field: &str, errors: &mut FieldErrors) {
        for (name, value) in [("name", &self.name), ("user", &self.user)] {
            // libpq's programs expand a database name that looks like a connection string.
            let is_special = |character: char| character.is_control() || "=/".contains(character);
            errors.require(
                (1..=IDENTIFIER_BYTES_MAX).contains(&value.len()) && !value.contains(is_special),
                &format!("{field}.{name}"),
                format!("must have 1 to {IDENTIFIER_BYTES_MAX} bytes, without '=', '/' or control characters"),
            );
        }

        if let Some(tls) = &self.tls {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-:".contains(&byte);
            errors.require(
                (1..=HOSTNAME_BYTES_MAX).contains(&tls.hostname.len())
                    && tls.hostname.bytes().all(is_allowed),
                &format!("{field}.tls.hostname"),
                "must be one DNS name or IP address",
            );
            errors.require(
                tls.ca_certificate.len() <= CA_BYTES_MAX,
                &format!("{field}.tls.ca_certificate"),
                format!("exceeds {CA_BYTES_MAX} bytes; give only the CA of this server"),
            );
        }
    }

    /// The associated data with which this database's password is encrypted. The associated data binds the ciphertext
    /// to this server, so the password cannot be sent to another server.
    pub fn password_context(&self) -> String {
        match &self.tls {
            Some(tls) => format!("{self}\n{}\n{}", tls.hostname, tls.ca_certificate),
            None => self.to_string(),
        }
    }
}

impl fmt::Display for ExternalDatabase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}/{}", self.user, self.address, self.name)
    }
}

/// An external database with its password, as `POST /v1/units/{name}/import-source` returns it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DatabaseImportSource {
    /// The address, name, user and TLS settings of the external database that is imported.
    pub database: ExternalDatabase,
    /// The source's password, encrypted so that only the control plane and the hosts of the importing unit can read it.
    pub encrypted_password: String,
}

/// An online import, from its first change until it is finalized.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DatabaseImport {
    /// The import's identifier. The identifier names the replication slot on the source, and marks all other objects
    /// that the import creates.
    pub id: String,
    /// The external database that is imported.
    pub source: DatabaseImportSource,
    /// The unit's epoch when the import began. Replication in either direction ends when the epoch changes.
    pub epoch: Epoch,
    /// The stage of the import, which determines whether the source or the unit accepts writes.
    pub stage: DatabaseImportStage,
}

/// The stage of an online import from an external PostgreSQL database, which determines whether the source database or
/// the unit accepts writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DatabaseImportStage {
    /// The source database still serves, and its data is replicated into the unit, which refuses the application's
    /// requests.
    Copying,
    /// The unit serves, and its changes are replicated back to the source database, which accepts no other writes.
    Switched,
    /// The source serves again, with every commit of the unit, which is closed.
    RolledBack,
    /// The import has failed. The source may still have its replication slot, and may be sealed.
    Abandoned,
}

impl fmt::Display for DatabaseImportStage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Copying => "copying",
            Self::Switched => "switched",
            Self::RolledBack => "rolled back",
            Self::Abandoned => "abandoned",
        })
    }
}
