//! The manifest's YAML schema. A resource entry is its `name` plus the fields of its API spec.

use std::net::SocketAddr;
use std::path::PathBuf;

use dujiang_api::config::OidcConfig;
use dujiang_api::platform::TimingProfile;
use dujiang_api::{PlatformId, RegionId};
use dujiang_evidence::SignatureAlgorithm;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::model::Witness;
use crate::duration::parse_duration;

/// A lifetime that is malformed or out of range.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub(super) enum LifetimeError {
    #[error("{value} is not a duration from 1m to 168h, such as 24h")]
    Invalid { value: String },
}

pub(super) type Entry = Map<String, Value>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a platform manifest")]
pub(super) struct ManifestFile {
    pub(super) platform: PlatformId,
    #[serde(default)]
    pub(super) production: bool,
    #[serde(default)]
    pub(super) approve_moves: bool,
    #[serde(default)]
    pub(super) allow_non_loopback: bool,
    pub(super) control: Control,
    #[serde(default)]
    pub(super) console: Console,
    pub(super) auth: Option<Auth>,
    pub(super) access: Option<Access>,
    pub(super) evidence: Option<Evidence>,
    pub(super) identities: Option<Identities>,
    /// The default `telemetry` of every data center.
    pub(super) telemetry: Option<Value>,
    /// The default `timing` of every data center.
    pub(super) timing: Option<TimingProfile>,
    pub(super) regions: Vec<Region>,
    /// The servers of an installation. Without any, `up` simulates one per data center.
    #[serde(default)]
    pub(super) hosts: Vec<Entry>,
    pub(super) witness: Option<Witness>,
    #[serde(default)]
    pub(super) applications: Vec<Entry>,
    #[serde(default)]
    pub(super) units: Vec<Entry>,
    /// Resources of other kinds, each with its `kind`.
    #[serde(default)]
    pub(super) resources: Vec<Entry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Control {
    pub(super) listen: Option<SocketAddr>,
    pub(super) store: Option<StoreKind>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum StoreKind {
    Redb,
    Etcd,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Console {
    pub(super) listen: Option<SocketAddr>,
    pub(super) tls: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Auth {
    pub(super) oidc: OidcConfig,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Access {
    pub(super) policies: PathBuf,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Evidence {
    pub(super) signature_algorithm: SignatureAlgorithm,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Identities {
    pub(super) lifetime: Lifetime,
}

/// A certificate lifetime in seconds: long enough for renewal, and at most a week because there is no revocation.
#[derive(Deserialize)]
#[serde(try_from = "Value")]
pub(super) struct Lifetime(pub(super) u64);

impl TryFrom<Value> for Lifetime {
    type Error = LifetimeError;

    fn try_from(value: Value) -> Result<Self, LifetimeError> {
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        parse_duration(&text)
            .ok()
            .map(|duration| duration.as_secs())
            .filter(|seconds| (60..=168 * 3600).contains(seconds))
            .map(Self)
            .ok_or_else(|| LifetimeError::Invalid {
                value: value.to_string(),
            })
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Region {
    pub(super) name: RegionId,
    pub(super) data_centers: Vec<Entry>,
}
