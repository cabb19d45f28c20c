//! The platform's security controls, and the profile that turns them on together.
//!
//! Each control can be set alone. A profile sets a minimum for each control, so a field can only make a control stricter.
//! For example, with `profile: mlps3`, passwords expire after 90 days, or earlier if `password_max_age_days` is 60.
//! The methods of [`SecuritySettings`] return the values in effect. Read those methods, and never the fields.

use std::net::IpAddr;
use std::path::PathBuf;

use dujiang_types::FieldErrors;
use jiff::SignedDuration;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::net::cidr::IpRange;
use crate::operation::Target;

/// The most earlier passwords that can be remembered. A change of the password computes one hash for each of them.
pub const PASSWORD_HISTORY_MAX: u8 = 12;
const DAYS_MAX: u64 = 3_660;
const NETWORKS_MAX: usize = 64;

/// A named set of minimums for the security controls.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum SecurityProfile {
    /// Level 3 of China's Multi-Level Protection Scheme (GB/T 22239-2019).
    Mlps3,
}

/// The numbers that a profile demands.
#[derive(Debug, Clone, Copy)]
pub struct ProfileLimits {
    /// The longest life of a password, in days.
    pub password_max_age_days: u16,
    /// The least number of recent passwords that a user cannot choose again.
    pub password_history: u8,
    /// The longest time for which an account may be unused, in days.
    pub idle_account_days: u16,
    /// The shortest time for which logs are kept, in days.
    pub logs_days: u16,
}

impl SecurityProfile {
    /// The profile's numbers. GB/T 22239 itself says only "regularly" and "promptly", so the first three numbers are the
    /// ones that assessors customarily apply. The Cybersecurity Law demands six months of logs, which are up to 184 days.
    pub fn limits(self) -> ProfileLimits {
        match self {
            Self::Mlps3 => ProfileLimits {
                password_max_age_days: 90,
                password_history: 5,
                idle_account_days: 90,
                logs_days: 184,
            },
        }
    }
}

/// The controls for signing in, for administrators and for the audit log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SecuritySettings {
    /// Turns on all controls with the profile's limits, and keeps logs for six months. The other fields can be stricter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub profile: Option<SecurityProfile>,
    /// Whether every person must sign in with a second factor.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub require_second_factor: bool,
    /// The days after which a user must change the password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_max_age_days: Option<u16>,
    /// The number of recent passwords, including the current password, that a user cannot choose again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_history: Option<u8>,
    /// The days without a request after which an account is disabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idle_account_days: Option<u16>,
    /// The only addresses from which users with a role for the whole platform can work. Empty allows all addresses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub administrator_networks: Vec<IpRange>,
    /// Whether the system, the security controls and the audit log have separate administrators.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub separate_duties: bool,
    /// The server to which each audit entry is forwarded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub siem: Option<SiemSettings>,
}

/// A SIEM that receives syslog over TLS (RFC 5425).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SiemSettings {
    /// The SIEM's hostname or IP address, which its certificate must name.
    pub host: String,
    /// The TCP port. Default: 6514.
    #[serde(default = "syslog_tls_port")]
    pub port: u16,
    /// PEM file, on every control host, with the CA of the SIEM's certificate.
    #[schema(value_type = String)]
    pub ca_file: PathBuf,
}

fn syslog_tls_port() -> u16 {
    6514
}

fn days(count: u16) -> SignedDuration {
    SignedDuration::from_hours(24 * i64::from(count))
}

impl SecuritySettings {
    /// Whether no control is turned on.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    fn limits(&self) -> Option<ProfileLimits> {
        self.profile.map(SecurityProfile::limits)
    }

    /// Whether a person's session or token counts only if the person has signed in with a second factor.
    pub fn requires_second_factor(&self) -> bool {
        self.require_second_factor || self.profile.is_some()
    }

    /// The age at which a password expires; `None` if passwords do not expire.
    pub fn password_max_age(&self) -> Option<SignedDuration> {
        let of_profile = self.limits().map(|limits| limits.password_max_age_days);
        self.password_max_age_days.or(of_profile).map(days)
    }

    /// The number of recent passwords that a user cannot choose again. It is at least 1, for the current password.
    pub fn remembered_passwords(&self) -> usize {
        let of_profile = self.limits().map(|limits| limits.password_history);
        self.password_history.or(of_profile).unwrap_or(1).into()
    }

    /// The time without a request after which an account is disabled; `None` if accounts do not expire.
    pub fn idle_account_max(&self) -> Option<SignedDuration> {
        let of_profile = self.limits().map(|limits| limits.idle_account_days);
        self.idle_account_days.or(of_profile).map(days)
    }

    /// Whether users with a role for the whole platform can work from `address`.
    pub fn admits_administrator_from(&self, address: IpAddr) -> bool {
        let networks = &self.administrator_networks;
        networks.is_empty() || networks.iter().any(|range| range.contains(address))
    }

    /// Whether one account can hold only one of the three duties.
    pub fn separates_duties(&self) -> bool {
        self.separate_duties || self.profile.is_some()
    }

    /// The days for which each data center keeps logs at least, whatever its own retention says.
    pub fn logs_days_min(&self) -> u16 {
        self.limits().map_or(0, |limits| limits.logs_days)
    }

    /// Adds an error for each value that is out of range or weaker than the profile, and for each field that the profile
    /// needs.
    pub(crate) fn validate(&self, errors: &mut FieldErrors) {
        let field = |name: &str| format!("spec.security.{name}");
        let limits = self.limits();

        for (name, value, of_profile) in [
            (
                "password_max_age_days",
                self.password_max_age_days,
                limits.map(|limits| limits.password_max_age_days),
            ),
            (
                "idle_account_days",
                self.idle_account_days,
                limits.map(|limits| limits.idle_account_days),
            ),
        ] {
            if let Some(value) = value {
                let max = of_profile.map_or(DAYS_MAX, u64::from);
                errors.range(&field(name), value, 1..=max);
            }
        }

        if let Some(count) = self.password_history {
            let min = limits.map_or(1, |limits| limits.password_history);
            let range = u64::from(min)..=u64::from(PASSWORD_HISTORY_MAX);
            errors.range(&field("password_history"), count, range);
        }

        let networks = &self.administrator_networks;
        let networks_field = field("administrator_networks");
        errors.length(&networks_field, networks.len(), 0..=NETWORKS_MAX);
        errors.require(
            !networks.iter().any(|range| range.is_too_wide()),
            &networks_field,
            "would allow every address; list the networks of the administrators",
        );

        if self.profile.is_some() {
            const REQUIRED: &str = "is required by the profile";
            errors.require(!networks.is_empty(), &networks_field, REQUIRED);
            errors.require(self.siem.is_some(), &field("siem"), REQUIRED);
        }

        if let Some(siem) = &self.siem {
            let is_hostname = |byte: u8| byte.is_ascii_alphanumeric() || b".-".contains(&byte);
            errors.require(
                siem.host.parse::<IpAddr>().is_ok()
                    || !siem.host.is_empty() && siem.host.bytes().all(is_hostname),
                &field("siem.host"),
                "must be a hostname or an IP address, without a port",
            );
            errors.range(&field("siem.port"), siem.port, 1..=u64::from(u16::MAX));
            errors.require(
                siem.ca_file.is_absolute(),
                &field("siem.ca_file"),
                "must be an absolute path",
            );
        }
    }
}

crate::params! {
    /// Examines each control of a security profile, and signs the findings as evidence. It changes nothing.
    AssessSecurity = "assess-security", |_params| Target::new("platform", "security"), {
        /// The profile against which the platform is examined, whether or not the settings select it.
        pub profile: SecurityProfile,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn profile_can_be_tightened_but_not_weakened() {
        let complete = json!({
            "profile": "mlps3",
            "administrator_networks": ["10.9.0.0/24"],
            "siem": {"host": "siem.example", "ca_file": "/etc/siem.pem"},
        });

        for (field, value, is_valid) in [
            ("password_max_age_days", json!(60), true),
            ("password_max_age_days", json!(91), false),
            ("idle_account_days", json!(0), false),
            ("password_history", json!(12), true),
            ("password_history", json!(4), false),
            ("administrator_networks", json!([]), false),
            ("administrator_networks", json!(["128.0.0.0/1"]), false),
            ("siem", json!(null), false),
            ("siem", json!({"host": "a:1", "ca_file": "/a"}), false),
        ] {
            let mut document = complete.clone();
            document[field] = value;
            let settings: SecuritySettings = serde_json::from_value(document).unwrap();

            let mut errors = FieldErrors::default();
            settings.validate(&mut errors);
            assert_eq!(errors.0.is_empty(), is_valid, "{settings:?}");
        }
    }
}
