//! Recognizes and parses the files of a project.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use dujiang_api::migration::Migration;
use dujiang_api::platform::ApplicationSpec;
use dujiang_api::scope::name_of;
use dujiang_api::{Kind as _, Registry, Scope};
use dujiang_release::project::{PROJECT_FILE, Project, initial_spec, with_fields};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::input_error::InputError;
use crate::subject::{RESOURCE_KINDS, Source, Subject};

static KINDS: LazyLock<Registry> = LazyLock::new(dujiang_iaas::kinds::registry);

/// What the files themselves do not say.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SourceOptions {
    /// The name, or the id of the pipeline, to which waivers refer. By default, that of the project.
    pub name: Option<String>,
    /// The zone of subjects that have no `zone` label. By default, `internal`.
    pub zone: Option<String>,
    /// The environment whose tenant's standards apply. By default, that of the project.
    pub environment: Option<Scope>,
    /// The text of the OpenAPI document that consumers use.
    pub previous_openapi: Option<String>,
}

/// The kinds of files that have subjects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileKind {
    Project,
    Migration,
    OpenApi,
    Sbom,
    /// Resources, if the content says so.
    Yaml,
}

impl FileKind {
    pub(crate) fn of(path: &str) -> Option<Self> {
        let mut parts = path.rsplit('/');
        let name = parts.next()?;
        let dir = parts.next();
        match name.rsplit_once('.')? {
            _ if name == PROJECT_FILE => Some(Self::Project),
            (_, "sql" | "SQL") if dir == Some("migrations") => Some(Self::Migration),
            ("openapi", "json" | "yaml" | "yml") => Some(Self::OpenApi),
            _ if name.ends_with(".cdx.json") => Some(Self::Sbom),
            (_, "yaml" | "yml") => Some(Self::Yaml),
            _ => None,
        }
    }
}

/// The subjects of all files that have any, by path.
pub fn subjects_of_files(
    files: &BTreeMap<String, String>,
    options: &SourceOptions,
) -> Vec<Subject> {
    let project = files
        .get(PROJECT_FILE)
        .and_then(|text| Project::parse(text).ok());
    let options = SourceOptions {
        name: options
            .name
            .as_deref()
            .map(|id| name_of(id).to_owned())
            .or_else(|| Some(project.as_ref()?.name.to_string())),
        environment: options.environment.clone().or_else(|| project?.environment),
        ..options.clone()
    };

    let subjects = |(path, text): (&String, &String)| {
        Some(subjects_of_file(FileKind::of(path)?, path, text, &options))
    };
    files.iter().filter_map(subjects).flatten().collect()
}

pub(crate) fn subjects_of_file(
    kind: FileKind,
    path: &str,
    text: &str,
    options: &SourceOptions,
) -> Vec<Subject> {
    let name = options.name.as_deref().unwrap_or_default();
    let text = text.trim_start_matches('\u{feff}');
    let source = |is_flat| Source {
        text: Arc::from(text),
        document: 0,
        prefix: String::new(),
        is_flat,
    };
    let parsed = match kind {
        FileKind::Project => project(text, options.name.as_deref(), &source(true)),
        FileKind::Migration => Ok(vec![Subject::migration(
            name,
            &Migration {
                version: 0,
                sql: text.to_owned(),
            },
        )]),
        FileKind::OpenApi => document(text).map(|current| {
            let previous = options
                .previous_openapi
                .as_deref()
                .map(|text| document(text.trim_start_matches('\u{feff}')).unwrap_or_default());
            vec![Subject {
                source: Some(source(false)),
                ..Subject::openapi(name, &current, previous.as_ref())
            }]
        }),
        FileKind::Sbom => sbom(text).map(|facts| {
            vec![Subject {
                source: Some(source(false)),
                ..Subject::new("Sbom", name, Ok(facts))
            }]
        }),
        FileKind::Yaml => resources(&source(false)),
    };

    let mut subjects = parsed.unwrap_or_else(|error| vec![Subject::new("File", name, Err(error))]);
    for subject in &mut subjects {
        let label = subject
            .facts
            .as_ref()
            .ok()
            .and_then(|facts| Some(facts["labels"]["zone"].as_str()?.to_owned()));
        subject.zone = label
            .or_else(|| options.zone.clone())
            .unwrap_or_else(|| subject.zone.clone());
        subject.file = Some(path.to_owned());
        subject.owner_scope = options.environment.clone().unwrap_or_default();
    }

    subjects
}

fn yaml_error(error: &serde_saphyr::Error) -> InputError {
    let line = error
        .location()
        .and_then(|location| usize::try_from(location.line()).ok());
    (
        line,
        format!(
            "invalid YAML: {}",
            error.to_string().lines().next().unwrap_or_default()
        ),
    )
}

/// Parses JSON or YAML.
pub(crate) fn document(text: &str) -> Result<Value, InputError> {
    if text.trim_start().starts_with("{\"") || text.starts_with("{\n") {
        return serde_json::from_str(text)
            .map_err(|error| (Some(error.line()), format!("invalid JSON: {error}")));
    }
    serde_saphyr::from_str(text).map_err(|error| yaml_error(&error))
}

/// Applies the API's defaults, so that rules see what admission would.
fn resource(
    kind: &str,
    name: &str,
    input: &Value,
    source: &Source,
) -> Result<Vec<Subject>, InputError> {
    let Some(kind) = KINDS.find(kind).filter(|found| {
        RESOURCE_KINDS
            .iter()
            .any(|(kind, _)| *kind == found.info.kind)
    }) else {
        return Ok(Vec::new());
    };

    let document = kind
        .decode(
            &kind.scope_of(input).id_of(name),
            input,
            None,
            Timestamp::UNIX_EPOCH,
        )
        .map_err(|error| (None, format!("{name}: {error}")))?;
    let mut subjects = Subject::of_resource(&document, None);
    for subject in subjects
        .iter_mut()
        .filter(|subject| subject.kind != "Migration")
    {
        let prefix = if subject.kind == "OpenApi" {
            "spec.openapi"
        } else {
            &source.prefix
        };
        subject.source = Some(Source {
            prefix: prefix.to_owned(),
            ..source.clone()
        });
    }

    Ok(subjects)
}

fn project(text: &str, name: Option<&str>, source: &Source) -> Result<Vec<Subject>, InputError> {
    let project = Project::parse(text)?;
    let spec = with_fields(initial_spec(), &project.fields(&project.template()));
    resource(
        ApplicationSpec::KIND,
        name.unwrap_or(project.name.as_str()),
        &json!({"spec": spec}),
        source,
    )
}

/// Other YAML files, such as templates, are none of the platform's business.
fn resources(source: &Source) -> Result<Vec<Subject>, InputError> {
    let is_marker = |line: &str| {
        let kind = line.strip_prefix("kind:").map(str::trim);
        RESOURCE_KINDS.iter().any(|(known, _)| Some(*known) == kind)
    };
    if !source.text.lines().any(is_marker) {
        return Ok(Vec::new());
    }

    let documents: Vec<Value> =
        serde_saphyr::from_multiple(&source.text).map_err(|error| yaml_error(&error))?;
    let mut subjects = Vec::new();
    for (index, document) in documents.iter().enumerate() {
        let source = Source {
            document: index,
            ..source.clone()
        };
        let is_own = document["apiVersion"]
            .as_str()
            .is_none_or(|version| version.starts_with("dujiang/"));

        if let Some(kind) = document["kind"].as_str().filter(|_| is_own) {
            subjects.extend(resource(
                kind,
                document["metadata"]["name"].as_str().unwrap_or_default(),
                document,
                &source,
            )?);
        }
    }

    Ok(subjects)
}

/// The components of a `CycloneDX` document, including nested ones. Each license is a list of alternatives.
fn sbom(text: &str) -> Result<Value, InputError> {
    let document = document(text)?;
    if document["bomFormat"] != "CycloneDX" {
        return Err((None, "it is not a CycloneDX document".to_owned()));
    }

    let mut pending = vec![(String::new(), &document)];
    let mut components = Vec::new();
    while let Some((parent, holder)) = pending.pop() {
        for (index, component) in holder["components"]
            .as_array()
            .into_iter()
            .flatten()
            .enumerate()
        {
            let path = format!("{parent}components[{index}]");
            let text = |field: &str| component[field].as_str().unwrap_or_default();
            let declared = component["licenses"].as_array().into_iter().flatten();
            let expressions = declared.filter_map(|candidate| {
                [
                    &candidate["expression"],
                    &candidate["license"]["id"],
                    &candidate["license"]["name"],
                ]
                .into_iter()
                .find_map(Value::as_str)
            });

            let alternatives = |term: &str| -> Vec<String> {
                term.split(" OR ")
                    .flat_map(|alternative| alternative.split('/'))
                    .map(|alternative| alternative.trim_matches(['(', ')', ' ']).to_owned())
                    .collect()
            };
            let licenses: Vec<_> = expressions
                .flat_map(|expression| expression.split(" AND "))
                .map(alternatives)
                .collect();
            components.push(json!({"path": path, "type": text("type"), "name": text("name"), "version": text("version"), "licenses": licenses}));
            pending.push((format!("{path}."), component));
        }
    }

    Ok(json!({"components": components}))
}
