//! Telemetry configuration (export destinations and alert receivers), log queries and service level
//! objectives.

pub mod alerting;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use dujiang_types::{FieldErrors, ParseError};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::telemetry::alerting::{MailSpec, ReceiverSpec};

/// The metric label by which series are filtered for tenants. On an application's own series, collectors set the label
/// to the application's UID. On the platform's series about a resource, they set the label to the resource's store key.
pub const OWNER_LABEL: &str = "dujiang_owner";

/// The response header with which a collector says that another collector may know more, for example because its own
/// Prometheus has just started.
pub const INCOMPLETE_HEADER: &str = "dujiang-incomplete";
/// The metric labels that hold a resource's id, each with the plural of the resource's kind. If a series has several of
/// these labels, the last in this list determines the owner.
pub const RESOURCE_LABELS: [(&str, &str); 5] = [
    ("process", "applications"),
    ("application", "applications"),
    ("service", "applications"),
    ("pipeline", "pipelines"),
    ("unit", "units"),
];
/// The values of the `process` label that name the platform's own processes. No application has one of these
/// values as its id.
pub const PLATFORM_PROCESSES: [&str; 13] = [
    "agent",
    "alertmanager",
    "control",
    "datacenters",
    "dmz-gateway",
    "drill",
    "etcd",
    "gateway",
    "history",
    "postgres",
    "prometheus",
    "supervisor",
    "telemetry",
];

/// The applications and units whose logs a caller may read. The API server adds this restriction to the log query of a
/// caller who may not read all logs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSources {
    /// The creation time of each readable application, by id. Older log lines belong to an earlier application with the
    /// same name.
    pub applications: BTreeMap<String, Timestamp>,
    /// The ids of the readable units. No time is needed, because a unit's id never passes to another application.
    pub units: BTreeSet<String>,
}

impl LogSources {
    /// The name of the query parameter that carries the log sources, as JSON.
    pub const PARAMETER: &str = "sources";
}

/// The retention and the external destinations of a data center's telemetry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TelemetrySpec {
    /// The external Prometheus-compatible server that receives the data center's metrics, or answers queries about
    /// them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics: Option<MetricsSpec>,
    /// The external Loki server to which the data center's logs are pushed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logs: Option<LogsSpec>,
    /// The external OpenTelemetry collector to which the data center's traces are exported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traces: Option<TracesSpec>,
    /// Alert receivers by severity (`critical`, `warning`): a webhook URL or a `mailto:` address. The
    /// `heartbeat` webhook is called every minute.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub alerts: BTreeMap<String, String>,
    /// Further alert receivers by name, which can have credentials and a template.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub receivers: BTreeMap<String, ReceiverSpec>,
    /// The SMTP server through which alerts are sent to email receivers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mail: Option<MailSpec>,
    /// How long the data center keeps metrics and logs, and how much disk space they may use.
    #[serde(default, skip_serializing_if = "TelemetryRetention::is_default")]
    pub retention: TelemetryRetention,
}

/// The time limits and size limits of metrics and logs. The oldest data is deleted when either limit is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[serde(deny_unknown_fields)]
pub struct TelemetryRetention {
    /// The days for which metrics are kept at full resolution. Default and minimum: 15.
    pub metrics_days: u16,
    /// The disk space for metrics at full resolution on each collector, in GiB. Default: 1/40 of the disk, and at least 2.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metrics_gib: Option<u16>,
    /// The days for which one sample per five minutes is kept. Default: 400.
    pub history_days: u16,
    /// The disk space for the samples per five minutes on each collector, in GiB. Default: 1/40 of the disk, and at least 2.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history_gib: Option<u16>,
    /// The days for which logs and traces are kept. Default: 14.
    pub logs_days: u16,
    /// The disk space for logs and traces on each host, in GiB. Default: 1/20 of the disk, and at least 4.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub logs_gib: Option<u16>,
}

impl Default for TelemetryRetention {
    fn default() -> Self {
        Self {
            metrics_days: 15,
            metrics_gib: None,
            history_days: 400,
            history_gib: None,
            logs_days: 14,
            logs_gib: None,
        }
    }
}

/// The size limits of metrics and logs on one host, in GiB.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TelemetrySizes {
    /// For metrics at full resolution.
    pub metrics: u64,
    /// For the samples per five minutes.
    pub history: u64,
    /// For logs and traces.
    pub logs: u64,
}

impl TelemetryRetention {
    const DAYS_MAX: u64 = 3660;

    /// The size limits on a disk of `disk_bytes`. The defaults take a tenth of the disk together. The history needs no
    /// more space than the metrics, because it keeps 1/30 of the samples 27 times as long.
    pub fn sizes(&self, disk_bytes: u64) -> TelemetrySizes {
        let share = |divisor: u64, min: u64| ((disk_bytes >> 30) / divisor).max(min);
        TelemetrySizes {
            metrics: self.metrics_gib.map_or(share(40, 2), u64::from),
            history: self.history_gib.map_or(share(40, 2), u64::from),
            logs: self.logs_gib.map_or(share(20, 4), u64::from),
        }
    }

    fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Adds a message to `errors` for each limit that is out of range. Metrics must cover [`SLO_WINDOW_DAYS`]. No limit
    /// can be 0, which Prometheus would read as unlimited.
    pub(crate) fn validate(&self, errors: &mut FieldErrors) {
        let gib_max = u64::from(u16::MAX);
        for (field, value, min, max) in [
            (
                "metrics_days",
                self.metrics_days,
                u64::from(SLO_WINDOW_DAYS) + 1,
                Self::DAYS_MAX,
            ),
            (
                "history_days",
                self.history_days,
                u64::from(self.metrics_days),
                Self::DAYS_MAX,
            ),
            ("logs_days", self.logs_days, 1, Self::DAYS_MAX),
            ("metrics_gib", self.metrics_gib.unwrap_or(1), 1, gib_max),
            ("history_gib", self.history_gib.unwrap_or(1), 1, gib_max),
            ("logs_gib", self.logs_gib.unwrap_or(1), 1, gib_max),
        ] {
            errors.range(
                &format!("spec.telemetry.retention.{field}"),
                value,
                min..=max,
            );
        }
    }
}

impl TelemetrySpec {
    /// Whether alerts of this severity are sent anywhere.
    pub fn has_receiver(&self, severity: &str) -> bool {
        let mut receivers = self.receivers.values();
        self.alerts.contains_key(severity)
            || receivers.any(|receiver| receiver.severities.contains(severity))
    }
}

/// An external Prometheus-compatible server, to which the platform writes its metrics or forwards metric queries.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MetricsSpec {
    /// The URL to which metrics are sent with Prometheus's remote write protocol.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote_write: Option<String>,
    /// Base URL of a Prometheus HTTP API to which queries are forwarded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub query: Option<String>,
    /// The tenant at a server such as Mimir, which is sent as `X-Scope-OrgID`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// PEM file, on every host, with the server's CA certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<String>,
}

/// An external Loki server, to which the platform pushes its logs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LogsSpec {
    /// The base URL of the Loki server to which logs are pushed.
    pub loki: String,
    /// The tenant at the server, which is sent as `X-Scope-OrgID`. Default: `dujiang` if the server demands a tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// PEM file, on every host, with the server's CA certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<String>,
}

/// An external OpenTelemetry collector, to which the platform exports its traces.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TracesSpec {
    /// Base URL of the OTLP/HTTP endpoint.
    pub otlp: String,
    /// The tenant at the server, which is sent as `X-Scope-OrgID`. Default: `dujiang` if the server demands a tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// PEM file, on every host, with the server's CA certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<String>,
}

/// The request header that names the tenant at Loki, Mimir and Tempo.
pub const EXPORT_TENANT_HEADER: &str = "x-scope-orgid";

/// Whether Loki, Mimir and Tempo accept `name` as the ID of one tenant.
pub(crate) fn is_export_tenant(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"!-_.*'()".contains(&byte);
    name.len() <= 150 && name.bytes().all(is_allowed) && !matches!(name, "" | "." | "..")
}

/// Filters of a log query. Empty values are ignored.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct LogQuery {
    /// Search terms: words, `"quoted phrases"` and `field=value`. A leading `-` negates a term.
    pub query: Option<String>,
    /// Selects only the log lines at or after this time (RFC 3339).
    pub from: Option<String>,
    /// Selects only the log lines before this time (RFC 3339).
    pub to: Option<String>,
    /// Selects only the log lines about the unit with this name.
    pub unit: Option<String>,
    /// Selects only the log lines from the data center with this name.
    pub dc: Option<String>,
    /// Selects only the log lines of this process, such as `gateway`, `agent`, `control`, `postgres` or an application.
    pub process: Option<String>,
    /// Selects only the log lines that are at least this severe: `error`, `warn`, `info`, `debug` or `trace`.
    pub level: Option<String>,
    /// Selects only the log lines of the trace with this ID, which has 32 hexadecimal digits.
    pub trace: Option<String>,
    /// The applications and units whose logs the caller may read, as JSON. The API server sets this parameter for a
    /// caller who may not read all logs.
    pub sources: Option<String>,
}

/// An application's service level objectives, evaluated per unit over [`SLO_WINDOW_DAYS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[serde(deny_unknown_fields)]
pub struct Slo {
    /// Target ratio of responses with a status below 500.
    pub availability: Ratio,
    /// The latency objective: the fraction of responses that should start within `threshold_ms`.
    pub latency: Ratio,
    /// The time, in milliseconds, within which a response must start to meet the latency objective. It must be one of
    /// [`Slo::THRESHOLDS_MS`].
    pub threshold_ms: u32,
}

/// The number of days over which service level objectives are evaluated. The period fits within the retention of
/// full-resolution metrics.
pub const SLO_WINDOW_DAYS: u32 = 14;

impl Slo {
    /// The bucket bounds of the gateways' latency histogram in milliseconds, which are the only allowed values of
    /// `threshold_ms`.
    pub const THRESHOLDS_MS: [u32; 12] =
        [1, 5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000];
}

impl Default for Slo {
    fn default() -> Self {
        Self {
            availability: Ratio(999_000),
            latency: Ratio(990_000),
            threshold_ms: 500,
        }
    }
}

/// A ratio below 1 in millionths, written as `99.9%`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(try_from = "String", into = "String")]
#[schema(value_type = String, example = "99.9%")]
pub struct Ratio(u32);

impl Ratio {
    /// Converts the ratio to a number between zero and one, such as 0.999 for `99.9%`.
    pub fn as_f64(self) -> f64 {
        f64::from(self.0) / 1e6
    }
}

impl FromStr for Ratio {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, ParseError> {
        let invalid = || ParseError::Percentage {
            text: text.to_owned(),
        };
        let number = text.strip_suffix('%').ok_or_else(invalid)?;
        let (whole, part) = number.split_once('.').unwrap_or((number, ""));
        let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
        if whole.is_empty() || whole.len() > 2 || part.len() > 4 || !digits(whole) || !digits(part)
        {
            return Err(invalid());
        }

        format!("{whole}{part:0<4}")
            .parse()
            .map(Self)
            .map_err(|_| invalid())
    }
}

impl fmt::Display for Ratio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let whole = self.0 / 10_000;
        let part = format!("{:04}", self.0 % 10_000);
        match part.trim_end_matches('0') {
            "" => write!(f, "{whole}%"),
            part => write!(f, "{whole}.{part}%"),
        }
    }
}

impl TryFrom<String> for Ratio {
    type Error = ParseError;
    fn try_from(text: String) -> Result<Self, ParseError> {
        text.parse()
    }
}

impl From<Ratio> for String {
    fn from(share: Ratio) -> String {
        share.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratio_round_trips() {
        for text in ["99.9%", "99%", "99.9999%", "0.05%", "50%"] {
            assert_eq!(text.parse::<Ratio>().unwrap().to_string(), text);
        }

        for invalid in [
            "",
            "99",
            "%",
            "100%",
            "99.99999%",
            "-1%",
            "9 %",
            ".5%",
            "99,9%",
        ] {
            assert!(invalid.parse::<Ratio>().is_err(), "{invalid}");
        }

        assert!(("99.95%".parse::<Ratio>().unwrap().as_f64() - 0.9995).abs() < 1e-9);
    }

    #[test]
    fn slo_fields_have_defaults() {
        let slo: Slo = serde_json::from_str(r#"{"availability": "99.99%"}"#).unwrap();
        assert_eq!(slo.availability.to_string(), "99.99%");
        assert_eq!(
            (slo.latency, slo.threshold_ms),
            (Slo::default().latency, 500)
        );
    }
}
