//! Networks, the external systems that machines talk to, and the flow rules that allow traffic between them.

use std::collections::BTreeSet;
use std::fmt;
use std::net::Ipv4Addr;

use dujiang_api::application::ApplicationSpec;
use dujiang_api::host::HostSpec;
use dujiang_api::resource::kind::{Harmless, qualify};
use dujiang_api::traffic::backend::{BackendSpec, EXTERNAL_SYSTEMS};
use dujiang_api::{AccessClass, AuthzAttributes, Condition, Kind, Object, ResourceSet};
use dujiang_types::{DcId, FieldError, FieldErrors, Scope, ScopeLevel};
use ipnet::Ipv4Net;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::provision::{
    ProvisionStatus, validate_in_environment, validate_text, validate_unchanged,
};
use super::scopes::EnvironmentSpec;

/// The domain of the machines' DNS names, which ICANN reserves for private use.
pub const DNS_DOMAIN: &str = "internal";

/// A private subnet that spans the hosts of one pool. Its machines reach other networks through NAT.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NetworkSpec {
    /// The data center of the network's machines. Default: the data center whose pool has the most free memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_center: Option<DcId>,
    /// A private IPv4 subnet, from /16 to /28, which other networks may use too. By default `172.16.0.0/24`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "192.168.1.0/24")]
    pub subnet: Option<Ipv4Net>,
}

impl Kind for NetworkSpec {
    type Status = ProvisionStatus;

    const KIND: &'static str = "VirtualNetwork";
    const PLURAL: &'static str = "networks";
    const SHORT_NAMES: &'static [&'static str] = &["network"];
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("State", "/status/state"),
        ("Subnet", "/status/address"),
        ("External address", "/status/external_address"),
        ("Pool", "/status/pool"),
    ];
    const RELATED: &'static [&'static str] = &[EnvironmentSpec::PLURAL];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    const ACCESS: AccessClass = AccessClass::TenantWorkload;
    const PART_OF: &'static [&'static str] = &["environments"];

    fn initial_status(&self, _: Timestamp) -> ProvisionStatus {
        ProvisionStatus::default()
    }

    fn validate(
        new: &Object<Self>,
        old: Option<&Object<Self>>,
        others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        validate_in_environment(&new.metadata, others, errors);
        validate_unchanged("spec", &new.spec, old.map(|old| &old.spec), errors);
        if let Some(subnet) = new.spec.subnet {
            errors.require(
                subnet.addr().is_private()
                    && subnet == subnet.trunc()
                    && (16..=28).contains(&subnet.prefix_len()),
                "spec.subnet",
                "must be a private subnet from /16 to /28, such as 192.168.1.0/24",
            );
        }
    }
}

/// A system outside the pools, such as a minicomputer. It is in its environment's zone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ExternalSystemSpec {
    /// The external system's IPv4 address.
    #[schema(value_type = String, example = "10.9.0.7")]
    pub address: Ipv4Addr,
    /// A prefix length from 8 to 32. If set, the system's flow rules apply to the whole network of this size around the
    /// address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix_length: Option<u8>,
    /// The TCP port to which the control plane connects as a health check.
    pub health_port: u16,
    /// Makes the external system a backend, to which the gateways forward requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backend: Option<BackendSpec>,
    /// Allows only connections to the system. A tenant's administrator can request such a system, and the platform's approvers decide.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub outbound_only: bool,
    /// Free text for operators.
    #[serde(default)]
    pub description: String,
}

impl ExternalSystemSpec {
    /// The addresses to which the external system's flow rules apply.
    pub fn network(&self) -> Ipv4Net {
        self.prefix_length
            .and_then(|length| Ipv4Net::new(self.address, length).ok())
            .map_or_else(|| self.address.into(), |network| network.trunc())
    }

    /// Whether the system is outbound access that includes one of the addresses that the agent of `host` has reported.
    /// Such access would open every port of the host to a tenant.
    pub fn exposes(&self, host: &Object<HostSpec>) -> bool {
        let network = self.network();
        let mut addresses = host.status.other_addresses.iter();

        self.outbound_only && addresses.any(|address| network.contains(address))
    }
}

/// The status of an external system, which holds the result of its last health check.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExternalSystemStatus {
    /// The `Ready` condition: the result of the last health check.
    pub conditions: Vec<Condition>,
}

impl Kind for ExternalSystemSpec {
    type Status = ExternalSystemStatus;

    const KIND: &'static str = "ExternalSystem";
    const PLURAL: &'static str = EXTERNAL_SYSTEMS;
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Address", "/spec/address"),
        ("Healthy", "/status/conditions/0/status"),
        ("Zone", "/metadata/labels/zone"),
        ("Description", "/spec/description"),
    ];
    const RELATED: &'static [&'static str] = &[
        EnvironmentSpec::PLURAL,
        HostSpec::PLURAL,
        ApplicationSpec::PLURAL,
    ];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    // Only the platform's staff can vouch for who owns an address, so a tenant's approvers do not decide.
    const ACCESS: AccessClass = AccessClass::TenantAccount;
    const PART_OF: &'static [&'static str] = &["environments"];
    const HARMLESS: &'static [Harmless] = &[Harmless::Field("spec.description")];

    fn initial_status(&self, _: Timestamp) -> ExternalSystemStatus {
        ExternalSystemStatus::default()
    }

    fn qualify(&mut self, scope: &Scope) -> Result<(), FieldError> {
        let application = self
            .backend
            .as_mut()
            .and_then(|backend| backend.legacy_of.as_mut());
        application.map_or(Ok(()), |application| {
            qualify(scope, "spec.backend.legacy_of", application)
        })
    }

    fn validate(
        new: &Object<Self>,
        _: Option<&Object<Self>>,
        others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        validate_in_environment(&new.metadata, others, errors);
        validate_text("spec.description", &new.spec.description, errors);
        errors.range("spec.health_port", new.spec.health_port, 1..=65_535);
        if let Some(length) = new.spec.prefix_length {
            let shortest = if new.spec.outbound_only { 24 } else { 8 };
            errors.range("spec.prefix_length", u16::from(length), shortest..=32);
        }
        if let Some(backend) = &new.spec.backend {
            // The errors of a backend name other tenants' routes, so a tenant's request must not get that far.
            if new.spec.outbound_only {
                errors.add("spec.backend", "cannot be combined with `outbound_only`");
            } else {
                backend.validate(new.spec.address.into(), others, errors);
            }
        }
    }
}

/// The transport protocol of a connection that a flow rule allows.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// The connections use TCP.
    #[default]
    Tcp,
    /// The traffic uses UDP.
    Udp,
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Tcp { "tcp" } else { "udp" })
    }
}

/// One end of a flow: a whole environment, or one application, machine or external system in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// The environment that this end of the flow is, or in which it lies.
    pub environment: Scope,
    /// The name of the application, machine, load balancer or external system; `None` if the end is the whole
    /// environment.
    pub name: Option<String>,
}

impl Endpoint {
    /// The error message for a flow rule's source or destination that [`Self::parse`] rejects. It states the accepted
    /// forms.
    pub const SYNTAX: &str =
        "must be TENANT/PROJECT/ENVIRONMENT[/NAME], or a name in the same environment";

    /// Parses the scope of an environment, `SCOPE/NAME`, or a name in the environment `base`.
    pub fn parse(base: &Scope, text: &str) -> Option<Self> {
        let is_environment = |scope: &Scope| scope.level() == ScopeLevel::Environment;
        if let Some(environment) = text.parse().ok().filter(is_environment) {
            return Some(Self {
                environment,
                name: None,
            });
        }

        let (environment, name) = base.resolve(text).ok()?;
        is_environment(&environment).then(|| Self {
            environment,
            name: Some(name.to_owned()),
        })
    }

    /// Parses the source and the destination of a flow rule, in this order; `None` if either has an invalid form.
    pub fn of_rule(rule: &Object<FlowRuleSpec>) -> Option<(Self, Self)> {
        Self::parse(rule.scope(), &rule.spec.from).zip(Self::parse(rule.scope(), &rule.spec.to))
    }

    /// The id of the application, machine or external system that this end of a flow names; `None` if the end is a
    /// whole environment.
    pub fn id(&self) -> Option<String> {
        self.name.as_ref().map(|name| self.environment.id_of(name))
    }

    /// Whether this endpoint is `other`, or is the whole environment that contains `other`.
    pub fn contains(&self, other: &Self) -> bool {
        self.environment == other.environment && (self.name.is_none() || self.name == other.name)
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => f.write_str(&self.environment.path_of(name)),
            None => f.write_str(self.environment.as_str()),
        }
    }
}

/// Permits connections into an environment from another environment. A flow rule belongs to the environment of its
/// destination.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FlowRuleSpec {
    /// The source: the scope of an environment, or `SCOPE/NAME` of an application, machine or external system.
    pub from: String,
    /// The destination: the rule's own scope, or the name of an application, machine, load balancer or external system in it.
    pub to: String,
    /// Whether the rule allows TCP or UDP traffic.
    #[serde(default)]
    pub protocol: Protocol,
    /// The destination ports. Service calls to an application count as port 443, and its database as port 5432.
    pub ports: BTreeSet<u16>,
    /// The business reason, for approvers and auditors.
    pub reason: String,
}

/// The facts that admission has recorded about a flow rule: the zones of both ends, and the UID of the source's
/// environment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct FlowRuleStatus {
    /// The security zone of the environment from which the connections come.
    pub from_zone: String,
    /// The security zone of the environment to which the connections go.
    pub to_zone: String,
    /// The UID of the source's environment. The rule does not apply to a later environment with the same name.
    pub from_uid: String,
}

impl Kind for FlowRuleSpec {
    type Status = FlowRuleStatus;

    const KIND: &'static str = "FlowRule";
    const PLURAL: &'static str = "flowrules";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("From", "/spec/from"),
        ("To", "/spec/to"),
        ("Protocol", "/spec/protocol"),
        ("Ports", "/spec/ports"),
    ];
    const RELATED: &'static [&'static str] = &[EnvironmentSpec::PLURAL];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    const ACCESS: AccessClass = AccessClass::TenantPolicy;
    const PART_OF: &'static [&'static str] = &["environments"];
    /// Deleting a flow rule needs no approval, because it only restricts access.
    const HARMLESS: &'static [Harmless] = &[Harmless::Deletion];

    fn initial_status(&self, _: Timestamp) -> FlowRuleStatus {
        FlowRuleStatus::default()
    }

    // A rule also opens the ACL of its source.
    fn attributes(rule: &Object<Self>) -> AuthzAttributes {
        let source = Endpoint::parse(rule.scope(), &rule.spec.from);
        AuthzAttributes {
            other_scope: source.map(|source| source.environment),
            ..AuthzAttributes::default()
        }
    }

    fn validate(
        new: &Object<Self>,
        old: Option<&Object<Self>>,
        others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        validate_in_environment(&new.metadata, others, errors);
        errors.require(
            Endpoint::parse(new.scope(), &new.spec.to)
                .is_some_and(|to| to.environment == *new.scope()),
            "spec.to",
            format!("must be in the environment {}", new.scope()),
        );
        errors.require(
            Endpoint::parse(new.scope(), &new.spec.from).is_some(),
            "spec.from",
            Endpoint::SYNTAX,
        );
        validate_unchanged(
            "spec.from",
            &new.spec.from,
            old.map(|old| &old.spec.from),
            errors,
        );
        validate_text("spec.reason", &new.spec.reason, errors);
        errors.require(
            !new.spec.reason.trim().is_empty(),
            "spec.reason",
            "must not be empty",
        );
        validate_ports(&new.spec.ports, errors);
    }
}

/// Validates `spec.ports` of a flow rule or a load balancer: there must be 1 to 16 ports, and none may be 0.
pub(super) fn validate_ports(ports: &BTreeSet<u16>, errors: &mut FieldErrors) {
    errors.length("spec.ports", ports.len(), 1..=16);
    errors.require(!ports.contains(&0), "spec.ports", "0 is not a port");
}
