//! `units.json`, in which an agent publishes units, database addresses and token issuers to local applications.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::auth::Jwks;
use crate::{DcId, Slot, SlotRange, UnitId};

/// The port on which an agent stores the files of applications in backup repositories, and returns those files.
pub const FILES_PORT: u16 = 7101;
/// The size limit of one application file, in bytes.
pub const FILE_BYTES_MAX: usize = 16 << 20;

fn default_files_port() -> u16 {
    FILES_PORT
}

/// The content of `units.json`, which covers all of the host's applications.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnitsFile {
    /// The data center of the host that wrote this file.
    pub dc: DcId,
    /// Base URL of the local gateway's public listener.
    #[serde(default)]
    pub gateway: String,
    /// Base URL of the local gateway's mutual TLS listener, for messages between units.
    pub mesh: String,
    /// The port on which the agent of a replica's host stores and returns application files.
    #[serde(default = "default_files_port")]
    pub files_port: u16,
    /// Whether the agent knows that no upgrade of the platform awaits its finalization.
    #[serde(default)]
    pub is_version_final: bool,
    /// Whether the platform's settings have `production: true`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_production: bool,
    /// The units that have a replica on this host, each with the details for connecting to that replica.
    pub units: Vec<LocalUnit>,
    /// The units of the host's applications that have no replica on this host, and are reached through the gateway.
    #[serde(default)]
    pub remote_units: Vec<RemoteUnit>,
    /// Token issuers by application. An application without an entry rejects every token.
    #[serde(default)]
    pub issuers: BTreeMap<String, TrustedIssuer>,
}

/// An entry of `units.json` that tells an application how to connect to a unit's replica on its own host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalUnit {
    /// The unit's name.
    pub unit: UnitId,
    /// The application that owns the unit.
    pub application: String,
    /// IP address of the replica.
    pub host: String,
    /// Port of the replica.
    pub port: u16,
    /// The name of the PostgreSQL database to which the application connects.
    pub database: String,
    /// PostgreSQL role to connect as.
    pub role: String,
    /// The number of times that the password of `role` has been rotated, which identifies the password to use.
    #[serde(default)]
    pub password_generation: u32,
    /// The unit's slots.
    pub slots: Vec<SlotRange>,
    /// True (the default) if this data center is the unit's home.
    #[serde(default = "default_home")]
    pub home: bool,
    /// True from the preparation of a planned move to this data center until the move ends. The standby briefly admits
    /// the application, which opens its sessions and then runs [`WARMED_UP`] in one of those sessions.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub incoming: bool,
}

/// The statement that an instance runs to signal that it is ready for a move. The agent sees the statement in
/// `pg_stat_activity`.
pub const WARMED_UP: &str = "SELECT 'warmed up'";

fn default_home() -> bool {
    true
}

impl LocalUnit {
    /// True if both entries have the same address, database, role and password generation, so that an application can
    /// keep using the same connection pool.
    pub fn same_database(&self, other: &Self) -> bool {
        (
            &self.host,
            self.port,
            &self.database,
            &self.role,
            self.password_generation,
        ) == (
            &other.host,
            other.port,
            &other.database,
            &other.role,
            other.password_generation,
        )
    }
}

/// A unit that is reachable only through the gateway.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteUnit {
    /// The unit's name.
    pub unit: UnitId,
    /// The application that owns the unit.
    pub application: String,
    /// One of the unit's slots, for routing messages to it.
    pub slot: Slot,
}

/// What an application needs to verify access tokens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustedIssuer {
    /// The value that the `iss` claim of an access token must have.
    pub issuer: String,
    /// The value that the `aud` claim of an access token must contain.
    pub audience: String,
    /// The issuer's public keys.
    pub jwks: Jwks,
}
