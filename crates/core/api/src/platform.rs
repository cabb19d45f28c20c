//! Specs of data centers and applications.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::app_report::ReportsSpec;
use crate::auth::AuthSpec;
use crate::dns::DnsSpec;
use crate::hooks::HooksSpec;
pub use crate::network::Network;
use crate::telemetry::{Slo, TelemetrySpec};
use crate::{DcId, RegionId, Resource};

/// Disk quota of the control store. Beyond it etcd accepts only deletions.
pub const STORE_BYTES_MAX: u64 = 512 << 20;

/// A data center resource.
pub type DataCenter = Resource<DataCenterSpec, DataCenterStatus>;

/// Status of a data center.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DataCenterStatus {
    /// Set while new clients are directed to other data centers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drained: Option<Drained>,
}

/// The drain of a data center.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Drained {
    /// The requester.
    pub requested_by: String,
    /// Time of the request.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
}

/// The status of a kind that stores none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Empty {}

/// A failure domain with its own network and hosts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DataCenterSpec {
    /// The data center's region.
    pub region: RegionId,
    /// The IPv4 network that contains the addresses of its hosts, such as `10.1.0.0/24`.
    pub network: Network,
    /// Gateway settings.
    pub gateway: GatewaySpec,
    /// External destinations of its metrics, logs, traces and alerts.
    #[serde(default)]
    pub telemetry: TelemetrySpec,
}

/// Settings of the gateway on each host of a data center.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct GatewaySpec {
    /// Port for clients.
    pub port: u16,
    /// Worker threads, each with its own listener.
    pub threads: u16,
    /// Serves clients without TLS, for use behind a proxy that terminates it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub plain_http: bool,
    /// PEM files on the gateway's host, each with a certificate, its chain and its key, selected by SNI. Other clients get a
    /// certificate from the platform's CA.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub certificates: Vec<String>,
}

/// An application resource.
pub type Application = Resource<ApplicationSpec, Empty>;

/// A service that the platform runs and routes requests to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ApplicationSpec {
    /// Executable to run. A bare name is looked up in the directory of `dujiang`, then in `PATH`.
    pub command: String,
    /// Arguments after the platform's own (`--listen`, `--units`).
    #[serde(default)]
    pub args: Vec<String>,
    /// Extra environment. Secrets do not belong here.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// Data centers it runs in.
    pub data_centers: BTreeSet<DcId>,
    /// Instances per host.
    pub instances: u16,
    /// Port of the first instance; the n-th listens on `port + n`.
    pub port: u16,
    /// Routing rules; the first match wins.
    pub routes: Vec<RouteRule>,
    /// DNS names that the gateways serve for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns: Option<DnsSpec>,
    /// The OIDC provider that issues its access tokens. Without one the platform does, except in production.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auth: Option<AuthSpec>,
    /// Service level objectives.
    #[serde(default)]
    pub slo: Slo,
    /// Commands that drills run to load and verify it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hooks: Option<HooksSpec>,
    /// Reports that the CLI and the console show.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reports: Option<ReportsSpec>,
}

impl ApplicationSpec {
    /// The ports of its instances on each host.
    pub(crate) fn ports(&self) -> std::ops::Range<u16> {
        self.port..self.port.saturating_add(self.instances)
    }

    pub(crate) fn dns_port(&self) -> Option<u16> {
        self.dns.as_ref().map(|dns| dns.port)
    }
}

/// Selects the routing key for a path prefix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RouteRule {
    /// Path prefix, such as `/v1/orders/`.
    pub prefix: String,
    /// Source of the routing key.
    pub key: KeySource,
}

/// Location and format of a routing key in a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "in", rename_all = "lowercase")]
#[serde(deny_unknown_fields)]
pub enum KeySource {
    /// The path segment right after the prefix.
    Segment {
        /// Form of the key.
        form: KeyForm,
    },
    /// A header.
    Header {
        /// Its name, in lower case.
        name: String,
        /// Form of the key.
        form: KeyForm,
    },
    /// No key: any healthy local instance serves the request.
    None,
}

/// Form of a routing key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
pub enum KeyForm {
    /// Any text; its slot is its CRC-32 modulo 16384.
    Hash,
    /// A decimal key whose first five digits are the slot.
    Numeric {
        /// Number of digits, at least 6.
        length: u8,
        /// The algorithm of the last digit, if it is a check digit.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        check_digit: Option<CheckDigit>,
    },
}

/// A check digit algorithm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub enum CheckDigit {
    /// ISO/IEC 7064 MOD 11,10.
    #[serde(rename = "iso7064-mod11-10")]
    Iso7064Mod11_10,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_parse_and_overlap() {
        let a: Network = "127.0.11.0/24".parse().unwrap();
        let b: Network = "127.0.12.0/24".parse().unwrap();
        let all: Network = "127.0.0.0/8".parse().unwrap();
        assert!(!a.overlaps(b) && a.overlaps(all) && all.overlaps(b));
        assert_eq!(a.host(1).to_string(), "127.0.11.1");
        for bad in ["127.0.0.1", "127.0.0.1/24", "127.0.11.0/25", "x/24", "0.0.0.0/0"] {
            assert!(bad.parse::<Network>().is_err(), "{bad}");
        }
    }
}
