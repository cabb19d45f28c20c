//! Tenants, projects and environments: the nested scopes that own resources, quotas and roles.

use std::collections::BTreeMap;

use dujiang_api::application::ApplicationSpec;
use dujiang_api::resource::kind::Harmless;
use dujiang_api::settings::OidcConfig;
use dujiang_api::{AccessClass, Kind, Object, Reference, ResourceSet};
use dujiang_types::scope::SEGMENT_LEN_MAX;
use dujiang_types::{FieldErrors, Scope, ScopeLevel};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::catalog::{INTERNAL, ZoneSpec};
use super::provision::{validate_text, validate_unchanged};
use crate::allocation::{Allocation, Quota};
use crate::money::Money;

/// The status of a tenant, project or environment, which shows how much of its quota is used.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ScopeStatus {
    /// The amounts of cloud resources, such as CPUs and memory, that currently count toward this scope's quota.
    pub used: Allocation,
}

fn validate_name(name: &str, errors: &mut FieldErrors) {
    errors.require(
        name.len() <= SEGMENT_LEN_MAX,
        "metadata.name",
        format!("must have at most {SEGMENT_LEN_MAX} characters"),
    );
}

/// An organization with its own users, quota and invoices.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TenantSpec {
    /// The tenant's display name, which appears on its invoices.
    #[serde(default)]
    pub display: String,
    /// The limits on the resources of all the tenant's projects together.
    #[serde(default)]
    pub quota: Quota,
    /// The monthly cost above which an alert fires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub budget: Option<Money>,
    /// By application, the percentage of its instances and databases that this tenant pays for. A key is
    /// `SCOPE/NAME`, or only the name in the built-in environment.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub shares: BTreeMap<String, u8>,
    /// The tenant's own OpenID Connect provider, through which its members sign in to the console.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oidc: Option<OidcConfig>,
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
    // The provider can sign in as any member, and the field names files of the control hosts.
    const PRIVILEGED_FIELDS: &'static [&'static str] = &["oidc"];
    const HOLDS_DATA: bool = true;
    const CASCADES: bool = true;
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
        validate_name(new.name(), errors);
        validate_text("spec.display", &new.spec.display, errors);
        errors.require(
            new.spec.budget.is_none_or(|budget| budget.0 > 0),
            "spec.budget",
            "must be positive",
        );

        if let Some(oidc) = &new.spec.oidc {
            oidc.validate(errors);
        }

        for (application, percent) in &new.spec.shares {
            let field = format!("spec.shares.{application}");
            errors.range(&field, *percent, 1..=100);

            // With a second spelling, the shares of an application could exceed 100 %.
            let is_canonical = Scope::PLATFORM
                .resolve(application)
                .is_ok_and(|(scope, _)| scope.is_platform() || !scope.is_built_in());
            errors.require(
                is_canonical,
                &field,
                "must be SCOPE/NAME, or only NAME in the built-in environment",
            );
        }
    }

    fn references(tenant: &Object<Self>) -> Vec<Reference> {
        tenant
            .spec
            .shares
            .keys()
            .filter_map(|path| Scope::PLATFORM.resolve_id(path))
            .map(|id| Reference::to::<ApplicationSpec>("spec.shares", id))
            .collect()
    }
}

/// A group of environments within a tenant, for one team or system, with its own quota.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ProjectSpec {
    /// A description of the project, for display.
    #[serde(default)]
    pub display: String,
    /// The limits on the resources of all the project's environments together.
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
    const CASCADES: bool = true;
    /// The changes of a project that need no approval. A project is empty when it is created or deleted, and stays
    /// within its tenant's quota.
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
        validate_name(new.name(), errors);
        validate_text("spec.display", &new.spec.display, errors);
    }

    fn references(project: &Object<Self>) -> Vec<Reference> {
        Reference::to_scope("metadata.scope", project.scope())
            .into_iter()
            .collect()
    }
}

/// A project's resources in one zone. Deleting an environment deletes the resources in it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EnvironmentSpec {
    /// The environment's zone, which cannot change.
    pub zone: String,
    /// The template from which the environment is created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub template: Option<String>,
    /// The limits on the environment's resources, such as CPUs, memory and storage.
    #[serde(default)]
    pub quota: Quota,
    /// When the environment is deleted automatically. Only allowed in a zone without approval.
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
    const CASCADES: bool = true;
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
        validate_name(new.name(), errors);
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

        errors.require(
            !new.inner_scope().is_built_in() || new.spec.zone == INTERNAL,
            "spec.zone",
            format!("must be {INTERNAL} for the built-in environment"),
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
        Reference::to_scope("metadata.scope", environment.scope())
            .into_iter()
            .chain([zone])
            .collect()
    }
}
