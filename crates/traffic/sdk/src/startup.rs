//! An instance's options, and loading of the files that the agent provides.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use dujiang_pki::postgres::Tls;
use dujiang_pki::{Identity, Keyring, SpiffeId};
use dujiang_service::files::read_json;
use dujiang_types::units_file::UnitsFile;

use crate::files::agent_client;
use crate::units::{Units, UnitsError};

/// The settings with which an instance of an SDK application starts: its listen address, and the paths of the files
/// that the agent provides.
#[derive(Debug, Clone)]
pub struct Options {
    /// The address on which the instance accepts mutual TLS connections from the gateway, the agent and the telemetry
    /// collector.
    pub listen: SocketAddr,
    /// The path of the units file, in which the agent lists the application's units and their local databases. The
    /// instance reloads it when it changes.
    pub units: PathBuf,
    /// The file with the host's keyring, or with the platform's secret. The instance gets its database passwords and
    /// the key that signs messages between units from it.
    pub secret: PathBuf,
    /// The PEM file with the instance's certificate and key, for mutual TLS with the gateway and the databases.
    pub identity: PathBuf,
}

/// Why an instance of an application that uses the SDK could not start.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the fields")]
pub enum StartError {
    /// The instance cannot read the file with its keyring or secret, from which it gets its database passwords.
    #[error("cannot read the secret's file {path}")]
    Secret {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    /// The instance cannot read or parse the units file, in which the agent lists the application's units.
    #[error(transparent)]
    Units(#[from] UnitsError),
    /// A schema migration was edited after it was applied, so its checksum differs from the one in the database. The
    /// text names the migration.
    #[error("{0}")]
    Migration(String),
    /// A batch tool cannot use the database of a unit whose home is this data center.
    #[error("cannot open {unit} in its home data center: {cause}; see `dujiang status`")]
    UnitUnavailable { unit: String, cause: String },
    /// The instance cannot listen on its address, for example because another process uses the port.
    #[error("cannot listen on {address}")]
    Listen {
        address: SocketAddr,
        #[source]
        source: std::io::Error,
    },
    /// The instance cannot set up TLS, because its certificate or key is unreadable or invalid.
    #[error("cannot configure TLS")]
    Identity(#[from] dujiang_pki::Error),
    /// The instance's certificate names no data center, so the instance cannot tell which gateway and databases to
    /// trust.
    #[error("the identity {0} belongs to no data center")]
    NoDataCenter(Box<SpiffeId>),
    /// The instance cannot build the HTTP client with which it sends messages to other units.
    #[error("cannot build an HTTP client")]
    Client(#[from] reqwest::Error),
}

/// Reads the database credentials, and the units file that tells the application how to connect to its units'
/// databases. Returns the application's units.
pub(crate) fn open_units(
    application: &str,
    units: &Path,
    secret: &Path,
    identity: &Identity,
) -> Result<Units, StartError> {
    let unreadable = |source| StartError::Secret {
        path: secret.to_owned(),
        source,
    };
    let secret = Keyring::read(secret).map_err(unreadable)?;

    // A user's read-only certificate names no data center.
    let listed = || Some(read_json::<UnitsFile>(units).ok()??.dc);
    let dc = identity.name().dc().cloned().or_else(listed);
    let dc = &dc.ok_or_else(|| StartError::NoDataCenter(Box::new(identity.name().clone())))?;

    // PostgreSQL requires the certificate's name to match the role.
    let role = identity.name().subject().unwrap_or(application);
    Ok(Units::open(
        units,
        secret,
        Tls::new(identity, dc)?,
        agent_client(identity)?.build()?,
        role,
        application,
    )?)
}
