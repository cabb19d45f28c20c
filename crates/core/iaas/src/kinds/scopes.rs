//! Tenants, projects and environments: the nested scopes that own resources, quotas and roles.

use std::collections::BTreeMap;

use dujiang_api::kind::Harmless;
use dujiang_api::platform::ApplicationSpec;
use dujiang_api::{
    AccessClass, FieldErrors, Kind, Object, Reference, ResourceSet, ScopeLevel, tenancy,
};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::catalog::ZoneSpec;
use super::provision::{validate_text, validate_unchanged};
use crate::allocation::{Allocation, Quota};
use crate::money::Money;

/// The maximum length of one part of a scope's name, which leaves 24 characters for a resource's own name.
const PART_LEN_MAX: usize = 12;

/// The status of a tenant, project or environment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ScopeStatus {
    /// What counts toward its quota.
    pub used: Allocation,
}

fn validate_name(name: &str, pattern: &str, errors: &mut FieldErrors) {
    let is_part = |part: &str| {
        part.len() <= PART_LEN_MAX
            && part.starts_with(|character: char| character.is_ascii_lowercase())
    };
    let is_valid =
        name.split('-').count() == pattern.split('-').count() && name.split('-').all(is_part);
    let message = format!(
        "must be {pattern}, where a part has 1 to {PART_LEN_MAX} letters and digits and no hyphen"
    );
    errors.require(is_valid, "metadata.name", message);
}

fn parent<K: Kind>(name: &str) -> Option<Reference> {
    tenancy::parent(name).map(|parent| Reference::to::<K>("metadata.name", parent))
}

/// An organization with its own users, quota and invoices.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TenantSpec {
    /// The name on invoices.
    #[serde(default)]
    pub display: String,
    /// Limits for all its projects together.
    #[serde(default)]
    pub quota: Quota,
    /// The monthly cost above which an alert fires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub budget: Option<Money>,
    /// By application, the percentage of its instances and databases that this tenant pays for.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub shares: BTreeMap<String, u8>,
}

impl Kind for TenantSpec {
    type Status = ScopeStatus;

    const KIND: &'static str = "Tenant";
    const PLURAL: &'static str = "tenants";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Display", "/spec/display"),
        ("Machines", "/status/used/machines"),
        ("CPU", "/status/used/cpu"),
        ("CPU quota", "/spec/quota/cpu"),
        ("Budget", "/spec/budget"),
    ];
    const RELATED: &'static [&'static str] = &[ApplicationSpec::PLURAL];
    const ACCESS: AccessClass = AccessClass::TenantAccount;
    const HARMLESS: &'static [Harmless] = &[Harmless::Field("spec.display")];

    fn initial_status(&self, _: Timestamp) -> ScopeStatus {
        ScopeStatus::default()
    }

    fn validate(
        new: &Object<Self>,
        _: Option<&Object<Self>>,
        _: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        validate_name(new.name(), "TENANT", errors);
        validate_text("spec.display", &new.spec.display, errors);
        errors.require(
            new.spec.budget.is_none_or(|budget| budget.0 > 0),
            "spec.budget",
            "must be positive",
        );

        for (application, percent) in &new.spec.shares {
            errors.range(&format!("spec.shares.{application}"), *percent, 1..=100);
        }
    }

    fn references(tenant: &Object<Self>) -> Vec<Reference> {
        tenant
            .spec
            .shares
            .keys()
            .map(|name| Reference::to::<ApplicationSpec>("spec.shares", name))
            .collect()
    }
}

/// A tenant's team or system, named `TENANT-PROJECT`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ProjectSpec {
    /// A description.
    #[serde(default)]
    pub display: String,
    /// Limits for all its environments together.
    #[serde(default)]
    pub quota: Quota,
}

impl Kind for ProjectSpec {
    type Status = ScopeStatus;

    const KIND: &'static str = "Project";
    const PLURAL: &'static str = "projects";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Display", "/spec/display"),
        ("Machines", "/status/used/machines"),
        ("CPU", "/status/used/cpu"),
        ("CPU quota", "/spec/quota/cpu"),
    ];
    const RELATED: &'static [&'static str] = &[TenantSpec::PLURAL];
    const LEVEL: ScopeLevel = ScopeLevel::Tenant;
    const ACCESS: AccessClass = AccessClass::TenantPolicy;
    /// A project is created and deleted empty, and stays within its tenant's quota.
    const HARMLESS: &'static [Harmless] = &[
        Harmless::Creation,
        Harmless::Field("spec.display"),
        Harmless::Deletion,
    ];

    fn initial_status(&self, _: Timestamp) -> ScopeStatus {
        ScopeStatus::default()
    }

    fn validate(
        new: &Object<Self>,
        _: Option<&Object<Self>>,
        _: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        validate_name(new.name(), "TENANT-PROJECT", errors);
        validate_text("spec.display", &new.spec.display, errors);
    }

    fn references(project: &Object<Self>) -> Vec<Reference> {
        parent::<TenantSpec>(project.name()).into_iter().collect()
    }
}

/// A project's resources in one zone, named `TENANT-PROJECT-ENV`. Deleting it deletes them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EnvironmentSpec {
    /// Its zone, which cannot change.
    pub zone: String,
    /// The template that it is created from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub template: Option<String>,
    /// Limits for its resources.
    #[serde(default)]
    pub quota: Quota,
    /// When it is deleted automatically. Only for a zone without approval.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub expires_at: Option<Timestamp>,
}

impl Kind for EnvironmentSpec {
    type Status = ScopeStatus;

    const KIND: &'static str = "Environment";
    const PLURAL: &'static str = "environments";
    const SHORT_NAMES: &'static [&'static str] = &["env", "envs"];
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Zone", "/spec/zone"),
        ("Machines", "/status/used/machines"),
        ("CPU", "/status/used/cpu"),
        ("Expires", "/spec/expires_at"),
        ("Deleted", "/metadata/deleted_at"),
    ];
    const RELATED: &'static [&'static str] = &[ProjectSpec::PLURAL, ZoneSpec::PLURAL];
    const LEVEL: ScopeLevel = ScopeLevel::Project;
    const ACCESS: AccessClass = AccessClass::TenantPolicy;
    const HOLDS_DATA: bool = true;

    fn initial_status(&self, _: Timestamp) -> ScopeStatus {
        ScopeStatus::default()
    }

    fn validate(
        new: &Object<Self>,
        old: Option<&Object<Self>>,
        others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        validate_name(new.name(), "TENANT-PROJECT-ENV", errors);
        validate_unchanged(
            "spec.zone",
            &new.spec.zone,
            old.map(|old| &old.spec.zone),
            errors,
        );
        validate_unchanged(
            "spec.template",
            &new.spec.template,
            old.map(|old| &old.spec.template),
            errors,
        );

        let needs_approval = others
            .get::<ZoneSpec>(&new.spec.zone)
            .is_some_and(|zone| zone.spec.approval);
        let message = format!(
            "an environment in {} cannot expire, because deletions there need approval",
            new.spec.zone
        );
        errors.require(
            new.spec.expires_at.is_none() || !needs_approval,
            "spec.expires_at",
            message,
        );
    }

    fn references(environment: &Object<Self>) -> Vec<Reference> {
        let zone = Reference::to::<ZoneSpec>("spec.zone", &environment.spec.zone);
        parent::<ProjectSpec>(environment.name())
            .into_iter()
            .chain([zone])
            .collect()
    }
}
