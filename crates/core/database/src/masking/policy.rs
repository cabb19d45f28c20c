//! The `MaskingPolicy` kind, and the syntax of its rules.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::application::ApplicationSpec;
use dujiang_api::resource::Empty;
use dujiang_api::{AccessClass, Kind, Object, Reference, ResourceSet};
use dujiang_types::{FieldErrors, ScopeLevel};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The most columns in one policy. A task carries the whole policy, and must fit into one value of the store.
const COLUMNS_MAX: usize = 10_000;
const CONSTANT_PREFIX: &str = "constant:";
const CONSTANT_BYTES_MAX: usize = 1024;

/// How the data of the application with the same name is masked when it is copied into the dev/test zone.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MaskingPolicySpec {
    /// For each table, such as `public.customers`, the rule of each column: `keep`, `scramble`, `year`, `nullify` or `constant:VALUE`.
    #[serde(default)]
    #[schema(value_type = BTreeMap<String, BTreeMap<String, String>>)]
    pub tables: BTreeMap<String, BTreeMap<String, MaskingRule>>,
    /// The tables that are copied without their rows. Their columns need no rules.
    #[serde(default)]
    pub empty_tables: BTreeSet<String>,
}

/// What a masked copy has in place of a column's value. A null stays null under every rule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum MaskingRule {
    /// The placeholder in a generated policy, which counts as no rule.
    Undecided,
    /// The original value.
    Keep,
    /// Another value of the same format. Equal values stay equal, and different values stay different.
    Scramble,
    /// The start of the year of a date or a timestamp.
    Year,
    /// A null.
    Nullify,
    /// The given value, in PostgreSQL's input syntax for the column's type.
    Constant(String),
}

/// A text is not a [`MaskingRule`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "a masking rule must be keep, scramble, year, nullify, or constant:VALUE with a value of at most 1024 bytes"
)]
pub struct UnknownRule;

impl TryFrom<String> for MaskingRule {
    type Error = UnknownRule;

    fn try_from(text: String) -> Result<Self, UnknownRule> {
        match text.as_str() {
            "undecided" => Ok(Self::Undecided),
            "keep" => Ok(Self::Keep),
            "scramble" => Ok(Self::Scramble),
            "year" => Ok(Self::Year),
            "nullify" => Ok(Self::Nullify),
            other => other
                .strip_prefix(CONSTANT_PREFIX)
                .filter(|value| value.len() <= CONSTANT_BYTES_MAX && !value.contains('\0'))
                .map(|value| Self::Constant(value.to_owned()))
                .ok_or(UnknownRule),
        }
    }
}

impl From<MaskingRule> for String {
    fn from(rule: MaskingRule) -> Self {
        match rule {
            MaskingRule::Undecided => "undecided".to_owned(),
            MaskingRule::Keep => "keep".to_owned(),
            MaskingRule::Scramble => "scramble".to_owned(),
            MaskingRule::Year => "year".to_owned(),
            MaskingRule::Nullify => "nullify".to_owned(),
            MaskingRule::Constant(value) => format!("{CONSTANT_PREFIX}{value}"),
        }
    }
}

impl Kind for MaskingPolicySpec {
    type Status = Empty;

    const KIND: &'static str = "MaskingPolicy";
    const PLURAL: &'static str = "maskingpolicies";
    const COLUMNS: &'static [(&'static str, &'static str)] =
        &[("Generation", "/metadata/generation")];
    const RELATED: &'static [&'static str] = &[ApplicationSpec::PLURAL];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    // Members read the copies, so they must not choose what the copies reveal.
    const ACCESS: AccessClass = AccessClass::TenantPolicy;
    const PART_OF: &'static [&'static str] = &[ApplicationSpec::PLURAL];

    fn initial_status(&self, _now: Timestamp) -> Empty {
        Empty {}
    }

    fn validate(
        new: &Object<Self>,
        _: Option<&Object<Self>>,
        _: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        let spec = &new.spec;
        let columns: usize = spec.tables.values().map(BTreeMap::len).sum();
        errors.length("spec.tables", columns, 0..=COLUMNS_MAX);

        let with_rules = spec.tables.keys().map(|name| ("spec.tables", name));
        let empty = spec.empty_tables.iter();
        for (field, name) in with_rules.chain(empty.map(|name| ("spec.empty_tables", name))) {
            errors.require(
                name.contains('.'),
                field,
                format!("{name:?} lacks its schema; write a name such as public.customers"),
            );
        }
    }

    fn references(resource: &Object<Self>) -> Vec<Reference> {
        vec![Reference::to::<ApplicationSpec>(
            "metadata.name",
            resource.id(),
        )]
    }
}
