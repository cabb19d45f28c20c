//! Spec and status of the platform's `Settings`, which every control server follows.

pub mod security;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use dujiang_types::auth::is_loopback_url;
use dujiang_types::validation::check_url;
use dujiang_types::{DcId, FieldErrors, SignatureAlgorithm};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use crate::datacenter::TimingProfile;
use crate::host::HostSpec;
use crate::net::cidr::AddressRange;
use crate::net::proxies::TrustedProxies;
use crate::settings::security::SecuritySettings;
use crate::unit::{FailoverPolicy, UnitSpec};
use crate::{Kind as _, Resource};

/// The `Settings` resource, which holds the settings of the whole platform.
pub type Settings = Resource<SettingsSpec, SettingsStatus>;

/// The settings of the whole platform. There is one such resource, and it has the platform's name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct SettingsSpec {
    /// Marks a production platform, where fault drills and changes of the platform's own resources need approval.
    pub production: bool,
    /// Marks a platform whose data and traffic are made up. `dujiang up --demo` sets it. Refused in production.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub demonstration: bool,
    /// Whether a planned move of a unit, and similar planned changes of a serving database, need approval by a second
    /// person.
    pub approve_moves: bool,
    /// Whether a manifest may have addresses outside 127.0.0.0/8.
    pub allow_non_loopback: bool,
    /// How long hosts may stall before a unit fails over.
    pub timing: TimingProfile,
    /// The default time zone of deployed programs, such as `Asia/Shanghai`. An application gets a changed value with its
    /// next rollout.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// Cedar policies in addition to the built-in ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policies: Option<String>,
    /// By tenant, the addresses of the PostgreSQL servers from which it may import online.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub import_sources: BTreeMap<String, Vec<AddressRange>>,
    /// By tenant, the private networks to which the tenant may request outbound access. Public addresses need no entry.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub outbound_networks: BTreeMap<String, Vec<AddressRange>>,
    /// The OpenID Connect provider through which users sign in to the console.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oidc: Option<OidcConfig>,
    /// The controls for signing in, for administrators and for the audit log.
    #[serde(skip_serializing_if = "SecuritySettings::is_default")]
    pub security: SecuritySettings,
    /// The load balancers in front of the gateways and the console, which are trusted to name a client's address.
    #[serde(skip_serializing_if = "TrustedProxies::is_empty")]
    pub proxies: TrustedProxies,
    /// The control plane of a platform on one machine. Cannot change.
    pub control: ControlSettings,
    /// Command prefixes with which `up` starts the agents of data centers. Each must `exec` the agent. Cannot change.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub launchers: BTreeMap<DcId, Vec<String>>,
    /// Where and how the control servers serve the console.
    pub console: ConsoleSettings,
    /// The lifetime of the certificates that are issued to the platform's own processes.
    pub certificates: CertificateSettings,
    /// The algorithm with which evidence, the reports of operations, is signed.
    pub evidence: EvidenceSettings,
}

impl SettingsSpec {
    /// Returns a copy of a client's document of `kind` with the defaults that depend on the platform's settings; `None`
    /// if there is nothing to add. In production, a unit without `spec.failover` gets the strict failover policy.
    pub fn with_defaults(&self, kind: &str, input: &Value) -> Option<Value> {
        const FAILOVER: &str = "failover";

        let spec = input.get("spec")?.as_object()?;
        if !self.production || kind != UnitSpec::KIND || spec.contains_key(FAILOVER) {
            return None;
        }

        let mut completed = input.clone();
        completed["spec"][FAILOVER] = json!(FailoverPolicy::Strict);
        Some(completed)
    }
}

/// The settings of the control plane.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ControlSettings {
    /// Address of a single control server with an embedded store. Without it, or with `up --ha`, the control hosts run etcd.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "127.0.1.1:7000")]
    pub listen: Option<SocketAddr>,
    /// Lets `dujiang init` install two regions without a witness. The loss of one region then stops all units, and can lose commits.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub without_witness: bool,
}

/// The address and the TLS certificate with which the control servers serve the web console.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ConsoleSettings {
    /// Address of the console of a single control server. Default: port 7080 at the address of its API.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "127.0.1.1:7080")]
    pub listen: Option<SocketAddr>,
    /// PEM file, on every control host, with the certificate, its chain and its key. Without it, only loopback is served.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub tls: Option<PathBuf>,
    /// PEM file, on every control host, with SM2 certificates and keys. With this file, the console also accepts RFC 8998
    /// and TLCP.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub sm_certificate: Option<PathBuf>,
}

impl ConsoleSettings {
    /// The console's address on the control server whose API is at `api`; `None` if that would expose plain HTTP.
    pub fn address(&self, api: SocketAddr, is_replicated: bool) -> Option<SocketAddr> {
        let has_tls = self.tls.is_some();
        if is_replicated {
            return HostSpec::console_address(api.ip(), has_tls);
        }

        let default = SocketAddr::new(api.ip(), HostSpec::PORT_CONSOLE);
        let address = self.listen.unwrap_or(default);
        (has_tls || address.ip().is_loopback()).then_some(address)
    }
}

/// The settings for the certificates that are issued to the platform's own processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CertificateSettings {
    /// Lifetime in seconds, from a minute to a week. A change applies to each certificate at its next renewal.
    pub lifetime_s: u64,
}

impl Default for CertificateSettings {
    fn default() -> Self {
        Self {
            lifetime_s: 24 * 60 * 60,
        }
    }
}

/// The settings for signing evidence, the reports of operations.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct EvidenceSettings {
    /// The algorithm of the evidence key. A change is pending until that key is rotated.
    pub signature_algorithm: SignatureAlgorithm,
}

/// The status of the platform's settings: which settings each control server has applied.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SettingsStatus {
    /// The last report of each control server, by its address.
    pub servers: BTreeMap<String, AppliedSettings>,
}

/// The state of the settings on one control server: the generation that the server follows, and the fields that are not
/// in effect yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct AppliedSettings {
    /// The `metadata.generation` of the settings that this control server follows.
    pub observed_generation: u64,
    /// The fields that are not in effect on this control server, each with the reason.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pending: BTreeMap<String, String>,
}

/// The OpenID Connect provider for console logins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OidcConfig {
    /// Issuer URL, exactly as in the `iss` claim.
    pub issuer: String,
    /// The client ID under which the console is registered with the OpenID Connect provider.
    pub client_id: String,
    /// File, on every control host, with the client secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub client_secret_file: Option<PathBuf>,
    /// Public base URL of the console.
    pub console_url: String,
    /// The ID token claim that holds the user name.
    #[serde(default = "default_username_claim")]
    pub username_claim: String,
    /// PEM file, on every control host, with the CA of the provider's TLS certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub ca_file: Option<PathBuf>,
}

impl OidcConfig {
    /// Adds an error for each invalid field, as a field of `spec.oidc`.
    pub fn validate(&self, errors: &mut FieldErrors) {
        if self.issuer.starts_with("https://") {
            errors.check("spec.oidc.issuer", check_url(&self.issuer));
            errors.require(
                self.ca_file.is_some(),
                "spec.oidc.ca_file",
                "is required to verify the provider's TLS certificate",
            );
        } else if !is_loopback_url(&self.issuer) {
            errors.add(
                "spec.oidc.issuer",
                format!("{:?} must start with https://", self.issuer),
            );
        }

        errors.check("spec.oidc.console_url", check_url(&self.console_url));
        validate_path("spec.oidc.ca_file", self.ca_file.as_deref(), errors);
        validate_path(
            "spec.oidc.client_secret_file",
            self.client_secret_file.as_deref(),
            errors,
        );
    }
}

pub(crate) fn validate_path(field: &str, path: Option<&Path>, errors: &mut FieldErrors) {
    errors.require(
        path.is_none_or(Path::is_absolute),
        field,
        "must be an absolute path",
    );
}

fn default_username_claim() -> String {
    "preferred_username".to_owned()
}
