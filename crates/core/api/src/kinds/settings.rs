//! The `Settings` kind: a singleton that cannot be deleted, and the validation of its fields.

use std::ops::RangeInclusive;

use dujiang_types::FieldErrors;
use dujiang_types::error::{Code, Problem};
use jiff::Timestamp;
use jiff::tz::TimeZone;

use crate::settings::{Settings, SettingsSpec, SettingsStatus, validate_path};
use crate::{AccessClass, Kind, ResourceSet};

/// The allowed lifetimes of certificates, in seconds. The minimum leaves time for a renewal. The maximum is short,
/// because a leaked certificate is valid until it expires.
const CERTIFICATE_LIFETIME_S: RangeInclusive<u64> = 60..=7 * 24 * 60 * 60;
/// The size limit of the custom Cedar policies. A request for approval holds the text three times, and must fit in one
/// store value.
const POLICY_BYTES_MAX: usize = 32 << 10;

/// Validates `spec.time_zone`. The C library and Java would silently use UTC for an unknown name, or for a name in the
/// wrong case.
pub(super) fn validate_time_zone(name: Option<&str>, errors: &mut FieldErrors) {
    let is_known =
        |name: &str| TimeZone::get(name).is_ok_and(|zone| zone.iana_name() == Some(name));
    errors.require(
        name.is_none_or(is_known),
        "spec.time_zone",
        "must be a name in the IANA time zone database, such as Asia/Shanghai",
    );
}

impl Kind for SettingsSpec {
    type Status = SettingsStatus;

    const KIND: &'static str = "Settings";
    const PLURAL: &'static str = "settings";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Production", "/spec/production"),
        ("Timing", "/spec/timing"),
        ("Version", "/metadata/generation"),
    ];
    const RELATED: &'static [&'static str] = &[Self::PLURAL];
    const ACCESS: AccessClass = AccessClass::Platform;
    // With these, a stolen session could sign in as anybody, grant itself anything, or read files of the control hosts.
    const PRIVILEGED_FIELDS: &'static [&'static str] = &[
        "production",
        "approve_moves",
        "policies",
        "import_sources",
        "outbound_networks",
        "oidc",
        "proxies",
        "security",
        "console",
        "certificates",
    ];
    const DELETABLE_IF_CORRUPT: bool = true;

    fn initial_status(&self, _now: Timestamp) -> SettingsStatus {
        SettingsStatus::default()
    }

    fn validate(
        new: &Settings,
        old: Option<&Settings>,
        others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        let spec = &new.spec;
        for other in others.documents(Self::KIND) {
            let message = format!(
                "the platform's settings are named {}; change those",
                other.name()
            );
            errors.add("metadata.name", message);
        }

        errors.range(
            "spec.certificates.lifetime_s",
            spec.certificates.lifetime_s,
            CERTIFICATE_LIFETIME_S,
        );
        errors.require(
            spec.policies.as_ref().map_or(0, String::len) <= POLICY_BYTES_MAX,
            "spec.policies",
            format!("exceeds {POLICY_BYTES_MAX} bytes"),
        );
        errors.require(
            !(spec.demonstration && spec.production),
            "spec.demonstration",
            "is not allowed in production; start `dujiang up` without --demo",
        );
        validate_time_zone(spec.time_zone.as_deref(), errors);
        validate_listeners(spec, errors);
        spec.proxies.validate(errors);
        spec.security.validate(errors);
        if let Some(oidc) = &spec.oidc {
            oidc.validate(errors);
        }

        errors.require(
            old.is_none_or(|old| old.spec.control == spec.control),
            "spec.control.listen",
            "cannot change, because the hosts know the control plane by it; keep the current value",
        );
        errors.require(
            old.is_none_or(|old| old.spec.launchers == spec.launchers),
            "spec.launchers",
            "cannot change, because they determine where the hosts run; keep the current value",
        );
    }

    fn check_deletion(_settings: &Settings) -> Result<(), Problem> {
        Err(Problem::new(
            Code::Rejected,
            "the platform's settings cannot be deleted; remove a field to restore its default",
        ))
    }
}

fn validate_listeners(spec: &SettingsSpec, errors: &mut FieldErrors) {
    const FIXED_PORT: &str = "port 0 is not allowed; choose a fixed port";

    if let Some(address) = spec.control.listen {
        let field = "spec.control.listen";
        let ip = address.ip();
        errors.require(address.port() != 0, field, FIXED_PORT);
        errors.require(
            !ip.is_unspecified(),
            field,
            format!("agents cannot connect to {ip}; use this host's address"),
        );
    }

    if let Some(address) = spec.console.listen {
        let field = "spec.console.listen";
        let ip = address.ip();
        errors.require(address.port() != 0, field, FIXED_PORT);
        errors.require(
            spec.control.listen.is_some(),
            field,
            "applies only with `control.listen`; remove it",
        );
        errors.require(
            spec.console.tls.is_some() || ip.is_loopback(),
            field,
            format!(
                "{ip} is not a loopback address; set `console.tls`, so that passwords are encrypted"
            ),
        );
    }

    validate_path("spec.console.tls", spec.console.tls.as_deref(), errors);

    let sm_certificate = spec.console.sm_certificate.as_deref();
    validate_path("spec.console.sm_certificate", sm_certificate, errors);
    errors.require(
        sm_certificate.is_none() || spec.console.tls.is_some(),
        "spec.console.sm_certificate",
        "applies only with `console.tls`; set that field too",
    );
}
