//! Subjects: the resources and files that standards check, each with the facts that a rule gets as `input`.

use std::sync::Arc;

use dujiang_api::config::ConfigSpec;
use dujiang_api::unit::migration::{Migration, MigrationSetSpec};
use dujiang_api::{Document, Kind as _};
use dujiang_iaas::money::Money;
use dujiang_sbom::Inventory;
use dujiang_types::Scope;
use serde_json::{Value, json};

use crate::input_error::InputError;
use crate::positions::IndexedText;
use crate::{openapi, scheduled, spring, sql};

/// The resource kinds that standards can have as their scope, with their plurals.
pub const RESOURCE_KINDS: [(&str, &str); 13] = [
    ("Api", "apis"),
    ("Application", "applications"),
    ("BackupRepository", "backuprepositories"),
    ("Config", "configs"),
    ("DataCenter", "datacenters"),
    ("Environment", "environments"),
    ("FlowRule", "flowrules"),
    ("Machine", "machines"),
    ("MigrationSet", "migrationsets"),
    ("Subscription", "subscriptions"),
    ("Tenant", "tenants"),
    ("Unit", "units"),
    ("Volume", "volumes"),
];
/// The kind of the subject that describes a release as it enters a stage.
pub(crate) const PROMOTION: &str = "Promotion";
/// The kind of the subject for one use of a scheduler, in a command or in the program's code.
pub(crate) const SCHEDULER: &str = "Scheduler";
/// The kinds of subject that come from a release or its source files. Together with the resource kinds, these are the
/// possible scopes of a standard.
pub(crate) const SOURCE_KINDS: [&str; 9] = [
    "Migration",
    "OpenApi",
    spring::KIND,
    scheduled::KIND,
    SCHEDULER,
    "Sbom",
    "Licenses",
    "Vulnerabilities",
    PROMOTION,
];

/// One thing that standards check, such as a resource, a migration, an OpenAPI document or an SBOM, with the facts that
/// a rule gets as its input.
#[derive(Debug, Clone)]
pub struct Subject {
    /// The kind of subject, such as `Application` or `Migration`. A standard applies if its `scope` equals this kind.
    pub kind: String,
    /// The name of the subject's resource or project, to which waivers refer.
    pub name: String,
    /// The security zone of the subject, which decides whether a standard that is limited to some zones applies.
    pub zone: String,
    /// The tenant, project or environment that contains the subject, or the platform.
    pub owner_scope: Scope,
    /// The team whose scorecard counts the subject's results.
    pub team: String,
    /// The file that the subject was read from, if any.
    pub file: Option<String>,
    pub(crate) source: Option<Source>,
    pub(crate) facts: Result<Value, InputError>,
    /// The components that have yet to be matched against advisories.
    pub(crate) inventory: Option<Inventory>,
}

/// The YAML or JSON text from which a checked resource or document was read, kept to find the line of each finding.
#[derive(Debug, Clone)]
pub(crate) struct Source {
    pub(crate) text: Arc<IndexedText>,
    /// The index of the subject's document within the text, which can hold several YAML documents.
    pub(crate) document: usize,
    /// The path at which the subject lies within the document, such as `spec.openapi`. This prefix is put before the
    /// paths that a rule reports.
    pub(crate) prefix: String,
    /// Whether the file has the spec's fields without an enclosing `spec` key, as the project file does.
    pub(crate) is_flat: bool,
}

impl Source {
    /// The first document of `text`, as a whole.
    pub(crate) fn new(text: &str) -> Self {
        Self {
            text: Arc::new(IndexedText::new(text)),
            document: 0,
            prefix: String::new(),
            is_flat: false,
        }
    }
}

impl Subject {
    pub(crate) fn new(kind: &str, name: &str, facts: Result<Value, InputError>) -> Self {
        let kind = kind.to_owned();
        let name = name.to_owned();
        let zone = "internal".to_owned();
        Self {
            kind,
            name,
            zone,
            owner_scope: Scope::PLATFORM,
            team: String::new(),
            file: None,
            source: None,
            facts,
            inventory: None,
        }
    }

    /// Creates a subject that could not be read because of `cause`. Every check reports such a subject as a finding.
    pub fn unreadable(kind: &str, name: &str, cause: String) -> Self {
        Self::new(kind, name, Err((None, cause)))
    }

    pub(crate) fn migration(
        name: &str,
        migration: &Migration,
        constraints: &mut sql::Constraints,
    ) -> Self {
        Self::new("Migration", name, sql::facts(migration, constraints))
    }

    pub(crate) fn openapi(name: &str, document: &Value, previous: Option<&Value>) -> Self {
        Self::new(
            "OpenApi",
            name,
            openapi::facts(document, previous).map_err(|error| (None, error.to_string())),
        )
    }

    /// One subject for the facts of each document in the Spring configuration `text`.
    pub(crate) fn spring(name: &str, text: &str, documents: Vec<Value>) -> Vec<Self> {
        let source = Source::new(text);
        let located = |(document, facts)| Self {
            source: Some(Source {
                document,
                ..source.clone()
            }),
            ..Self::new(spring::KIND, name, Ok(facts))
        };
        documents.into_iter().enumerate().map(located).collect()
    }

    /// The subjects of a document in a `Config`. A running program can load any stored document of its environment, so
    /// the document counts as active whatever its profile is.
    fn stored_document(name: &str, key: &str, text: &str) -> Vec<Self> {
        // A client of the API can send a byte order mark within a string.
        let text = text.trim_start_matches('\u{feff}');
        let mut subjects = match spring::of_nacos_document(key, text) {
            Ok(documents) => Self::spring(name, text, documents),
            Err(error) => vec![Self::new(spring::KIND, name, Err(error))],
        };

        for subject in &mut subjects {
            subject.file = Some(key.to_owned());
            if let Ok(facts) = &mut subject.facts {
                facts["is_active"] = true.into();
            }
        }
        subjects
    }

    /// The subjects of a resource: the resource itself, and any migrations or documents that it contains. `old`
    /// is the resource's previous version.
    pub fn of_resource(document: &Document, old: Option<&Document>) -> Vec<Self> {
        let name = document.name();
        let spec = &document.spec;
        let mut facts = json!({"labels": document.metadata.labels, "spec": spec});
        if let Some(budget) = spec["budget"]
            .as_str()
            .and_then(|text| text.parse::<Money>().ok())
        {
            facts["budget_minor"] = json!(i64::try_from(budget.0).ok());
        }

        let mut subjects = vec![Self::new(&document.kind, name, Ok(facts))];
        if document.kind == MigrationSetSpec::KIND {
            let migrations = document
                .typed::<MigrationSetSpec>()
                .into_iter()
                .flat_map(|set| set.spec.migrations);
            let mut constraints = sql::Constraints::default();
            let parse = |candidate: Migration| Self {
                file: Some(format!("migration {}", candidate.version)),
                ..Self::migration(name, &candidate, &mut constraints)
            };
            subjects.extend(migrations.map(parse));
        } else if document.kind == ConfigSpec::KIND {
            for (key, text) in spec["documents"].as_object().into_iter().flatten() {
                // A write is judged by the documents that it changes. The scan has no `old`, and checks all documents.
                if old.is_some_and(|old| old.spec["documents"][key] == *text) {
                    continue;
                }

                subjects.extend(Self::stored_document(
                    name,
                    key,
                    text.as_str().unwrap_or_default(),
                ));
            }
        } else if let Some(openapi) = spec.get("openapi") {
            subjects.push(Self::openapi(
                name,
                openapi,
                old.and_then(|old| old.spec.get("openapi")),
            ));
        }

        subjects
    }

    /// The reasons why the subject's facts are incomplete, each prefixed with the subject's file or name.
    pub(crate) fn gaps(&self) -> Vec<String> {
        let listed = self
            .facts
            .as_ref()
            .ok()
            .and_then(|facts| facts["gaps"].as_array());
        let place = self.file.as_ref().unwrap_or(&self.name);
        listed
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .map(|gap| format!("{place}: {gap}"))
            .collect()
    }

    /// The line in the subject's source text for a field `path` that a rule reports.
    pub(crate) fn line_of(&self, path: &str) -> Option<usize> {
        let source = self.source.as_ref()?;
        let path = match path.strip_prefix("spec") {
            Some(rest) if source.is_flat => rest,
            _ => path,
        };

        let path = format!("{}.{}", source.prefix, path.trim_start_matches('.'));
        source.text.line_of(source.document, path.trim_matches('.'))
    }
}
