//! What is observed: where it goes beside the platform's own observers, who is told of what is wrong, and what customers may expect.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// The severity of the alert that always fires: who hears it no more knows that alerting is dead.
pub const HEARTBEAT: &str = "heartbeat";

/// Who is to know what a data center's observer knows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Observation {
    /// Where its figures go beside its own observer, if anywhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics: Option<MetricsSpec>,
    /// Where its logs go beside its own observer, if anywhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logs: Option<LogsSpec>,
    /// Where spans of sampled requests go beside its own observer, if anywhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traces: Option<TracesSpec>,
    /// Who is told of alerts, by their severity: a URL they are posted to, or `mailto:` and an address. And by
    /// `heartbeat` who is told every minute that alerting works.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub alerts: BTreeMap<String, String>,
    /// Who takes mail for those addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mail: Option<MailSpec>,
}

/// A Prometheus or VictoriaMetrics that the bank runs for all it has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MetricsSpec {
    /// URL that takes samples by Prometheus' remote write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote_write: Option<String>,
    /// URL below which the Prometheus HTTP API answers: queries are handed on to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub query: Option<String>,
    /// File on the hosts with the certificate of the authority (PEM) that both are certified by.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<String>,
}

/// A Loki that the bank runs for all it has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LogsSpec {
    /// URL below which its push API is.
    pub loki: String,
    /// File on the hosts with the certificate of the authority (PEM) that both are certified by.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<String>,
}

/// A collector, Jaeger or Tempo that the bank runs for all it has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TracesSpec {
    /// URL below which it takes the OpenTelemetry protocol over HTTP, as JSON.
    pub otlp: String,
    /// File on the hosts with the certificate of the authority (PEM) that it is certified by.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<String>,
}

/// The bank's mail server, which takes mail from the platform's hosts without a password.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MailSpec {
    /// Host and port.
    pub server: String,
    /// The sender's address.
    pub from: String,
    /// Whether the server is spoken to without TLS.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub plain: bool,
    /// File on the hosts with the certificate of the authority (PEM) that the server is certified by.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<String>,
}

/// Which lines of the logs somebody asks for. What is empty counts as not given.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct LinesWanted {
    /// Words that stand in the line, `"in quotes"` one after the other; `name=value` for a field; `-` before what shall not be.
    pub query: Option<String>,
    /// Written then or later (RFC 3339).
    pub from: Option<String>,
    /// Written before (RFC 3339).
    pub to: Option<String>,
    /// About this unit.
    pub unit: Option<String>,
    /// Written in this data center.
    pub dc: Option<String>,
    /// Written by this process: `gateway`, `agent`, `control`, `bank`, `postgres`, ...
    pub process: Option<String>,
    /// That level or a graver one: `error`, `warn`, `info`, `debug`, `trace`.
    pub level: Option<String>,
    /// Of this trace: 32 hexadecimal digits.
    pub trace: Option<String>,
}

/// What the customers of an application may expect, judged for each of its units over [`OBJECTIVE_DAYS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[serde(deny_unknown_fields)]
pub struct Objectives {
    /// Requests that do not fail by our fault: answers with a status below 500.
    pub available: Share,
    /// Requests whose answer begins in time.
    pub fast: Share,
    /// In time, in milliseconds: one of [`Objectives::WITHIN_MS`].
    pub within_ms: u32,
}

/// Days over which a share of requests is looked at: what every observer remembers without gaps.
pub const OBJECTIVE_DAYS: u32 = 14;

impl Objectives {
    /// Times that gateways count answers by.
    pub const WITHIN_MS: [u32; 12] = [1, 5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000];
}

impl Default for Objectives {
    fn default() -> Self {
        Self { available: Share(999_000), fast: Share(990_000), within_ms: 500 }
    }
}

/// A share of requests in millionths, less than all of them; written as `99.9%`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(try_from = "String", into = "String")]
#[schema(value_type = String, example = "99.9%")]
pub struct Share(u32);

impl Share {
    /// As a number between zero and one.
    pub fn as_f64(self) -> f64 {
        f64::from(self.0) / 1e6
    }
}

impl FromStr for Share {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || format!("{text:?} is no share of requests: write one below 100%, such as 99.9%");
        let number = text.strip_suffix('%').ok_or_else(wrong)?;
        let (whole, part) = number.split_once('.').unwrap_or((number, ""));
        let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
        if whole.is_empty() || whole.len() > 2 || part.len() > 4 || !digits(whole) || !digits(part) {
            return Err(wrong());
        }
        format!("{whole}{part:0<4}").parse().map(Self).map_err(|_| wrong())
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (whole, part) = (self.0 / 10_000, format!("{:04}", self.0 % 10_000));
        match part.trim_end_matches('0') {
            "" => write!(f, "{whole}%"),
            part => write!(f, "{whole}.{part}%"),
        }
    }
}

impl TryFrom<String> for Share {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Share> for String {
    fn from(share: Share) -> String {
        share.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_written_as_they_were_read() {
        for text in ["99.9%", "99%", "99.9999%", "0.05%", "50%"] {
            assert_eq!(text.parse::<Share>().unwrap().to_string(), text);
        }
        for wrong in ["", "99", "%", "100%", "99.99999%", "-1%", "9 %", ".5%", "99,9%"] {
            assert!(wrong.parse::<Share>().is_err(), "{wrong}");
        }
        assert!(("99.95%".parse::<Share>().unwrap().as_f64() - 0.9995).abs() < 1e-9);
    }

    #[test]
    fn what_is_not_said_is_the_default() {
        let said: Objectives = serde_json::from_str(r#"{"available": "99.99%"}"#).unwrap();
        assert_eq!(said.available.to_string(), "99.99%");
        assert_eq!((said.fast, said.within_ms), (Objectives::default().fast, 500));
    }
}
