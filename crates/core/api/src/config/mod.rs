//! The `Config` and `Secret` kinds: settings that an application's instances reload while they run.

pub mod documents;
pub mod escaping;
pub mod secret_names;

use std::collections::BTreeMap;

use dujiang_types::{FieldErrors, ScopeLevel};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::application::ApplicationSpec;
use crate::config::documents::{SHARED_CONFIG, Texts};
use crate::resource::Empty;
use crate::{AccessClass, AuthzAttributes, Kind, Object, Reference, ResourceSet};

/// The number of configuration versions that are kept for a rollback.
const HISTORY_MAX: usize = 10;
/// The maximum size of the kept versions, as JSON. With the spec, the versions must fit in one store value of 512 KiB.
const HISTORY_BYTES_MAX: usize = 320 << 10;
/// The maximum size of the values of a `Config`, and of the encrypted entries of a `Secret`, as JSON.
pub const BYTES_MAX: usize = 16 << 10;

/// The configuration of the application with the same name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ConfigSpec {
    /// The configuration values by key. The application reads them from the JSON file that its environment variable
    /// `CONFIG_FILE` names.
    pub values: BTreeMap<String, String>,
    /// The documents for Nacos clients, by `GROUP/DATA_ID`. A write without this field keeps the stored documents.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub documents: Option<BTreeMap<String, String>>,
}

/// The recent versions of a configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ConfigStatus {
    /// The recent versions, newest first. The first version is the current configuration.
    pub history: Vec<ConfigVersion>,
}

/// One version of a configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ConfigVersion {
    /// The version's number, counted from 1.
    pub version: u64,
    /// The configuration values of this version.
    pub values: BTreeMap<String, String>,
    /// The documents of this version.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub documents: BTreeMap<String, String>,
    /// The user who stored this version.
    pub by: String,
    /// When this version was stored.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
}

impl ConfigSpec {
    /// The documents by `GROUP/DATA_ID`; empty if the configuration has none.
    pub fn documents(&self) -> &Texts {
        static NONE: Texts = Texts::new();
        self.documents.as_ref().unwrap_or(&NONE)
    }
}

impl ConfigStatus {
    /// Adds `spec` as a version unless it equals the current version. Drops the oldest versions beyond ten, or beyond
    /// 320 KiB. The size limits of a spec leave room for at least two versions.
    pub fn record(&mut self, spec: &ConfigSpec, by: &str, at: Timestamp) {
        let current = self.history.first();
        if current.is_some_and(|current| {
            current.values == spec.values && current.documents == *spec.documents()
        }) {
            return;
        }

        let version = ConfigVersion {
            version: current.map_or(1, |current| current.version + 1),
            values: spec.values.clone(),
            documents: spec.documents().clone(),
            by: by.to_owned(),
            at,
        };
        self.history.insert(0, version);
        self.history.truncate(HISTORY_MAX);

        let mut bytes = 0;
        self.history.retain(|version| {
            bytes += serde_json::json!(version).to_string().len();
            bytes <= HISTORY_BYTES_MAX
        });
    }
}

/// The secrets of the application with the same name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SecretSpec {
    /// The content of the application's `SECRETS_FILE`. The API stores and returns the values encrypted.
    pub secrets: BTreeMap<String, String>,
}

/// Validates an application's configuration or secrets: keys may contain only letters, digits, `.`, `_` and `-`, and
/// all entries together may take at most 16 KiB as JSON. Adds each violation to `errors` under `field`.
pub fn validate(field: &str, values: &BTreeMap<String, String>, errors: &mut FieldErrors) {
    let is_key = |key: &String| {
        !key.is_empty()
            && key
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    };
    errors.require(
        values.keys().all(is_key),
        field,
        "a key consists of letters, digits, '.', '_' and '-'",
    );
    errors.require(
        serde_json::json!(values).to_string().len() <= BYTES_MAX,
        field,
        "exceeds 16 KiB",
    );
}

/// The authorization attributes of a resource that belongs to an application. Access to the resource is decided with
/// that application's labels and data centers.
pub(crate) fn attributes_of(application: &str) -> AuthzAttributes {
    AuthzAttributes {
        target: Some(ApplicationSpec::key(application)),
        ..AuthzAttributes::default()
    }
}

/// The id of the application that owns a `Config` or a `Secret`; `None` if the whole environment shares the resource.
fn owner<K: Kind>(settings: &Object<K>) -> Option<&str> {
    (settings.name() != SHARED_CONFIG).then(|| settings.id())
}

fn owner_references<K: Kind>(settings: &Object<K>) -> Vec<Reference> {
    let reference = |id| Reference::to::<ApplicationSpec>("metadata.name", id);
    owner(settings).map(reference).into_iter().collect()
}

impl Kind for ConfigSpec {
    type Status = ConfigStatus;

    const KIND: &'static str = "Config";
    const PLURAL: &'static str = "configs";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Version", "/status/history/0/version"),
        ("Changed by", "/status/history/0/by"),
    ];
    const RELATED: &'static [&'static str] = &[ApplicationSpec::PLURAL];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    const ACCESS: AccessClass = AccessClass::Workload;
    const PART_OF: &'static [&'static str] = &[ApplicationSpec::PLURAL, "environments"];

    fn initial_status(&self, _: Timestamp) -> ConfigStatus {
        ConfigStatus::default()
    }

    fn validate(
        new: &Object<Self>,
        _: Option<&Object<Self>>,
        _: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        validate("spec.values", &new.spec.values, errors);
        documents::validate(new.spec.documents(), errors);
        errors.require(
            owner(new).is_some() || new.spec.values.is_empty(),
            "spec.values",
            "only documents can be shared; set the value for each application",
        );
    }

    fn references(config: &Object<Self>) -> Vec<Reference> {
        owner_references(config)
    }

    fn attributes(config: &Object<Self>) -> AuthzAttributes {
        owner(config).map_or_default(attributes_of)
    }
}

impl Kind for SecretSpec {
    type Status = Empty;

    const KIND: &'static str = "Secret";
    const PLURAL: &'static str = "secrets";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[("Version", "/metadata/generation")];
    const RELATED: &'static [&'static str] = &[ApplicationSpec::PLURAL];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    const ACCESS: AccessClass = AccessClass::Workload;
    const PART_OF: &'static [&'static str] = &[ApplicationSpec::PLURAL, "environments"];
    const HOLDS_DATA: bool = true;
    const SECRET_FIELDS: &'static [&'static str] = &["spec.secrets"];

    fn initial_status(&self, _: Timestamp) -> Empty {
        Empty {}
    }

    fn validate(
        new: &Object<Self>,
        _: Option<&Object<Self>>,
        _: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        validate("spec.secrets", &new.spec.secrets, errors);
    }

    fn references(secret: &Object<Self>) -> Vec<Reference> {
        owner_references(secret)
    }

    fn attributes(secret: &Object<Self>) -> AuthzAttributes {
        owner(secret).map_or_default(attributes_of)
    }
}

/// Whether the text contains `$(secret.KEY)` or `$(config.KEY)`. Such a reference is allowed only in the value of an
/// environment variable.
pub fn refers_to_setting(text: &str) -> bool {
    text.contains("$(secret.") || text.contains("$(config.")
}
