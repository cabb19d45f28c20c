//! Floating addresses and load balancers, through which machines are reached from outside their network.

use std::collections::BTreeSet;

use dujiang_api::resource::kind::qualify;
use dujiang_api::{AccessClass, Kind, Object, ResourceSet};
use dujiang_types::{FieldError, FieldErrors, Scope, ScopeLevel};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::network::validate_ports;
use super::provision::{ProvisionStatus, validate_in_environment};
use super::scopes::EnvironmentSpec;

/// An external address that forwards to one machine. Flow rules that name the machine decide who may connect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FloatingAddressSpec {
    /// The machine to which the floating address forwards. The address can move to another machine in the same network.
    pub machine: String,
}

impl Kind for FloatingAddressSpec {
    type Status = ProvisionStatus;

    const KIND: &'static str = "FloatingAddress";
    const PLURAL: &'static str = "floatingaddresses";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("State", "/status/state"),
        ("Ready", "/status/conditions/0/status"),
        ("External address", "/status/external_address"),
        ("Machine", "/spec/machine"),
    ];
    const RELATED: &'static [&'static str] = &[EnvironmentSpec::PLURAL];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    const ACCESS: AccessClass = AccessClass::TenantWorkload;
    const PART_OF: &'static [&'static str] = &["environments"];

    fn initial_status(&self, _: Timestamp) -> ProvisionStatus {
        ProvisionStatus::default()
    }

    fn qualify(&mut self, scope: &Scope) -> Result<(), FieldError> {
        qualify(scope, "spec.machine", &mut self.machine)
    }

    fn validate(
        new: &Object<Self>,
        _: Option<&Object<Self>>,
        others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        validate_in_environment(&new.metadata, others, errors);
    }
}

/// An external address that spreads TCP connections over healthy machines. Flow rules that name it decide who may connect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LoadBalancerSpec {
    /// The machines over which connections are spread. All of them must be in one network.
    pub machines: Vec<String>,
    /// The TCP ports on which the load balancer and its machines listen.
    pub ports: BTreeSet<u16>,
}

impl Kind for LoadBalancerSpec {
    type Status = ProvisionStatus;

    const KIND: &'static str = "LoadBalancer";
    const PLURAL: &'static str = "loadbalancers";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("State", "/status/state"),
        ("Ready", "/status/conditions/0/status"),
        ("External address", "/status/external_address"),
        ("Ports", "/spec/ports"),
        ("Healthy targets", "/status/healthy_targets"),
    ];
    const RELATED: &'static [&'static str] = &[EnvironmentSpec::PLURAL];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    const ACCESS: AccessClass = AccessClass::TenantWorkload;
    const PART_OF: &'static [&'static str] = &["environments"];

    fn initial_status(&self, _: Timestamp) -> ProvisionStatus {
        ProvisionStatus::default()
    }

    fn qualify(&mut self, scope: &Scope) -> Result<(), FieldError> {
        self.machines
            .iter_mut()
            .try_for_each(|machine| qualify(scope, "spec.machines", machine))
    }

    fn validate(
        new: &Object<Self>,
        _: Option<&Object<Self>>,
        others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        validate_in_environment(&new.metadata, others, errors);
        validate_ports(&new.spec.ports, errors);

        let machines = &new.spec.machines;
        let distinct: BTreeSet<&String> = machines.iter().collect();
        errors.length("spec.machines", machines.len(), 1..=32);
        errors.require(
            distinct.len() == machines.len(),
            "spec.machines",
            "must not list a machine twice",
        );
    }
}
