//! The `Standard`, `TenantStandard` and `Waiver` kinds.

use std::collections::BTreeMap;

use dujiang_api::resource::Empty;
use dujiang_api::resource::kind::Harmless;
use dujiang_api::{AccessClass, Kind, Object, Reference, Registry, ResourceSet};
use dujiang_types::validation::join;
use dujiang_types::{FieldErrors, Scope, ScopeLevel};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::advisories::AdvisorySetSpec;
use crate::subject::{RESOURCE_KINDS, SOURCE_KINDS};

const RULE_BYTES_MAX: usize = 8 << 10;
const STANDARD_BYTES_MAX: usize = 32 << 10;
const EXAMPLES_MAX: usize = 12;
/// The maximum number of standards of one tenant, which bounds the time that the tenant's rules take at admission.
const PER_TENANT_MAX: usize = 20;

/// Adds the `AdvisorySet`, `Standard`, `TenantStandard` and `Waiver` kinds to `registry`.
pub fn register(registry: &mut Registry) {
    registry.register::<AdvisorySetSpec>();
    registry.register::<StandardSpec>();
    registry.register::<TenantStandardSpec>();
    registry.register::<WaiverSpec>();
}

/// An architecture standard that applies to the whole banking group: a rule against which resources or the files of
/// releases are checked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StandardSpec {
    /// The standard's version number, which must increase whenever the rule, level, scope or zones change.
    pub version: u32,
    /// How strongly the standard is required, in the terms of RFC 2119: `must`, `should` or `may`.
    pub level: Level,
    /// The chapter of the standards handbook that the standard belongs to.
    pub category: Category,
    /// The kind of subject: a resource kind such as `Application`, or `Migration`, `OpenApi`, `SpringConfig`, `Sbom`,
    /// `Licenses`, `Vulnerabilities` or `Promotion`.
    pub scope: String,
    /// The zones in which the standard applies. An empty list means all zones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub zones: Vec<String>,
    /// The effect of a violation. A new or changed rule starts at `audit`, and is raised one step at a time, to `warn`
    /// and then to `enforce`.
    #[serde(default)]
    pub enforcement: Enforcement,
    /// The standard's title, which states its requirement in one line, in English and in Chinese.
    pub title: LocalizedText,
    /// The reason why the standard exists.
    pub rationale: LocalizedText,
    /// What a team must change to comply with the standard. Each finding of the standard includes this text.
    pub remedy: LocalizedText,
    /// A Rego module of the package `standard` that defines the set `violations`.
    #[serde(default)]
    pub rule: String,
    /// Example files that test the rule, by file name. A name starts with `pass` or `fail`, according to the expected
    /// result.
    #[serde(default)]
    pub examples: BTreeMap<String, String>,
}

/// A text in English and in Chinese.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = StandardText)]
pub struct LocalizedText {
    /// The English version of the text.
    pub en: String,
    /// The Chinese version of the text.
    pub zh: String,
}

/// How strongly an architecture standard is required, in the terms of RFC 2119.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = RequirementLevel)]
pub enum Level {
    /// The standard is mandatory. A violation that is not waived fails a local check, and is an error in SARIF output.
    Must,
    /// The standard is recommended. A violation that is not waived still fails a local check, but is only a warning in
    /// SARIF output.
    Should,
    /// Optional advice, which never fails a check.
    May,
}

/// The subject area of an architecture standard, which is its chapter in the standards handbook. Scorecards have one
/// score for each category.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = StandardCategory)]
#[expect(missing_docs, reason = "the names are the chapters")]
pub enum Category {
    Resilience,
    Security,
    Api,
    Data,
    Observability,
    Technology,
    Ownership,
}

/// What the platform does when a standard is violated: it only reports the violation, also warns of it, or refuses the
/// change.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Enforcement {
    /// Only the platform's scan of existing resources reports a violation. Pipelines and admission do not warn.
    #[default]
    Audit,
    /// A violation appears in the scan, and pipelines and admission warn of it but let the change pass.
    Warn,
    /// A violation makes the pipeline fail, and makes admission reject the change.
    Enforce,
}

impl StandardSpec {
    /// Whether both standards produce the same findings, because their rule, scope, zones and level are equal.
    pub fn has_same_rule(&self, other: &Self) -> bool {
        (&self.rule, &self.scope, &self.zones, self.level)
            == (&other.rule, &other.scope, &other.zones, other.level)
    }

    /// Adds the validation errors that do not depend on a stored version of the standard. The examples are not run.
    pub(crate) fn validate_content(&self, errors: &mut FieldErrors) {
        let scopes = || {
            RESOURCE_KINDS
                .iter()
                .map(|(kind, _)| *kind)
                .chain(SOURCE_KINDS)
        };
        errors.require(
            scopes().any(|scope| scope == self.scope),
            "spec.scope",
            format!("must be one of {}", join(scopes())),
        );

        let is_zone = |zone: &String| ["dev-test", "dmz", "internal"].contains(&zone.as_str());
        errors.require(
            self.zones.iter().all(is_zone),
            "spec.zones",
            "must be among dev-test, dmz and internal",
        );

        for (field, text) in [
            ("spec.title", &self.title),
            ("spec.rationale", &self.rationale),
            ("spec.remedy", &self.remedy),
        ] {
            errors.require(
                !text.en.is_empty() && !text.zh.is_empty(),
                field,
                "needs an English and a Chinese text",
            );
        }

        errors.require(
            self.rule.len() <= RULE_BYTES_MAX,
            "spec.rule",
            "exceeds 8 KiB",
        );
        errors.require(
            serde_json::json!(self).to_string().len() <= STANDARD_BYTES_MAX,
            "spec",
            "exceeds 32 KiB",
        );

        let count = |prefix| {
            self.examples
                .keys()
                .filter(|name| name.starts_with(prefix))
                .count()
        };
        let passing = count("pass");
        let failing = count("fail");
        let all = self.examples.len();
        let message =
            format!("needs 2 to {EXAMPLES_MAX} files, some named pass* and the others fail*");
        errors.require(
            passing > 0 && failing > 0 && passing + failing == all && all <= EXAMPLES_MAX,
            "spec.examples",
            message,
        );
    }

    fn validate_change(&self, old: Option<&Self>, errors: &mut FieldErrors) {
        self.validate_content(errors);
        let is_new_rule = old.is_none_or(|old| !old.has_same_rule(self));
        errors.require(
            !is_new_rule || old.is_none_or(|old| old.version < self.version),
            "spec.version",
            "must increase, because the rule has changed",
        );

        let old_enforcement = if is_new_rule {
            None
        } else {
            old.map(|old| old.enforcement)
        };
        let message = match (old_enforcement, self.enforcement) {
            (None, Enforcement::Warn | Enforcement::Enforce) => {
                "a new or changed rule starts at audit"
            }
            (Some(Enforcement::Audit), Enforcement::Enforce) => "goes from audit to warn first",
            (_, Enforcement::Enforce) if self.level == Level::May => {
                "the level `may` cannot be enforced"
            }
            _ => return,
        };

        errors.add("spec.enforcement", message);
    }
}

const COLUMNS: &[(&str, &str)] = &[
    ("Level", "/spec/level"),
    ("Scope", "/spec/scope"),
    ("Enforcement", "/spec/enforcement"),
    ("Title", "/spec/title/en"),
];

impl Kind for StandardSpec {
    type Status = Empty;

    const KIND: &'static str = "Standard";
    const PLURAL: &'static str = "standards";
    const COLUMNS: &'static [(&'static str, &'static str)] = COLUMNS;
    const ACCESS: AccessClass = AccessClass::Catalog;
    const DELETABLE_IF_CORRUPT: bool = true;

    fn initial_status(&self, _: Timestamp) -> Empty {
        Empty {}
    }

    fn validate(
        new: &Object<Self>,
        old: Option<&Object<Self>>,
        _: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        new.spec.validate_change(old.map(|old| &old.spec), errors);
    }
}

/// An additional standard of one tenant, project or environment. The group's standards still apply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TenantStandardSpec(pub StandardSpec);

impl Kind for TenantStandardSpec {
    type Status = Empty;

    const KIND: &'static str = "TenantStandard";
    const PLURAL: &'static str = "tenantstandards";
    const COLUMNS: &'static [(&'static str, &'static str)] = COLUMNS;
    const RELATED: &'static [&'static str] = &["tenants", "projects", "environments", Self::PLURAL];
    const LEVEL: ScopeLevel = ScopeLevel::Any;
    const ACCESS: AccessClass = AccessClass::TenantPolicy;
    const PART_OF: &'static [&'static str] = &["environments"];
    const DELETABLE_IF_CORRUPT: bool = true;

    fn initial_status(&self, _: Timestamp) -> Empty {
        Empty {}
    }

    fn validate(
        new: &Object<Self>,
        old: Option<&Object<Self>>,
        others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        new.spec
            .0
            .validate_change(old.map(|old| &old.spec.0), errors);

        let own = others
            .documents(Self::KIND)
            .filter(|other| !other.is_foreign_to(new.scope()));
        errors.require(
            own.count() < PER_TENANT_MAX,
            "",
            format!("a tenant has at most {PER_TENANT_MAX} standards"),
        );
    }

    fn references(standard: &Object<Self>) -> Vec<Reference> {
        Reference::to_scope("metadata.scope", standard.scope())
            .into_iter()
            .collect()
    }
}

/// A temporary exception from one standard. It always needs four-eyes approval.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct WaiverSpec {
    /// The standard to waive: the name of a standard of the group, or `SCOPE/NAME` for a standard of the tenant.
    pub standard: String,
    /// The names of the exempt resources, and of the pipelines whose source is exempt. A name applies throughout the
    /// waiver's project, and `SCOPE/NAME` in one of its environments.
    pub subjects: Vec<String>,
    /// The reason why the exempt resources cannot comply yet.
    pub reason: String,
    /// The time at which the waiver expires, at most a year ahead.
    #[schema(value_type = String, format = DateTime)]
    pub expires_at: Timestamp,
}

/// Records who requested a waiver from a standard, and who approved it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WaiverStatus {
    /// The person who requested the waiver.
    pub requested_by: String,
    /// The person who approved the waiver.
    pub approved_by: String,
}

impl Kind for WaiverSpec {
    type Status = WaiverStatus;

    const KIND: &'static str = "Waiver";
    const PLURAL: &'static str = "waivers";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Standard", "/spec/standard"),
        ("Subjects", "/spec/subjects"),
        ("Expires", "/spec/expires_at"),
        ("Approver", "/status/approved_by"),
    ];
    const RELATED: &'static [&'static str] =
        &[StandardSpec::PLURAL, TenantStandardSpec::PLURAL, "projects"];
    const LEVEL: ScopeLevel = ScopeLevel::Project;
    const ACCESS: AccessClass = AccessClass::Workload;
    const DELETABLE_IF_CORRUPT: bool = true;
    /// Deleting a waiver needs no approval, because the deletion only makes the standard apply again.
    const HARMLESS: &'static [Harmless] = &[Harmless::Deletion];

    fn initial_status(&self, _: Timestamp) -> WaiverStatus {
        WaiverStatus::default()
    }

    fn references(waiver: &Object<Self>) -> Vec<Reference> {
        Reference::to_scope("metadata.scope", waiver.scope())
            .into_iter()
            .collect()
    }

    fn validate(
        new: &Object<Self>,
        _: Option<&Object<Self>>,
        others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        let exists = Scope::PLATFORM
            .resolve(&new.spec.standard)
            .is_ok_and(|(scope, name)| {
                let kind = if scope.is_platform() {
                    StandardSpec::KIND
                } else {
                    TenantStandardSpec::KIND
                };
                others
                    .document(kind, &scope.id_of(name))
                    .is_some_and(|standard| {
                        *standard.scope() == scope && !standard.is_foreign_to(new.scope())
                    })
            });
        errors.require(
            exists,
            "spec.standard",
            "does not exist; see `dujiang get standards`",
        );
        errors.length("spec.subjects", new.spec.subjects.len(), 1..=32);
        errors.require(
            (1..=1_024).contains(&new.spec.reason.trim().len()),
            "spec.reason",
            "must have 1 to 1024 bytes",
        );
    }
}
