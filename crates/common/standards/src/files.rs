//! Recognizes and parses the files of a project.

use std::collections::BTreeMap;

use dujiang_api::Kind as _;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::unit::migration::Migration;
use dujiang_artifact::TIMERS_FILE;
use dujiang_release::applications;
use dujiang_release::procfile::PROCFILE;
use dujiang_release::project::{PROJECT_FILE, ParseError, Project, initial_spec, with_fields};
use dujiang_sbom::manifests::{self, Manifest};
use dujiang_sbom::{ReadError, cyclonedx, jar};
use dujiang_types::Scope;
use dujiang_types::scope::name_of;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::input_error::{InputError, invalid_yaml};
use crate::project_context::{ProjectContext, directory_of, is_sbom};
use crate::sql::Constraints;
use crate::subject::{PROMOTION, Source, Subject};
use crate::{dependencies, effective_config, flyway, resources, scheduled, spring, timers};

/// Context for checking a project's files, which the files themselves do not contain.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SourceOptions {
    /// The name under which the files are checked, and by which waivers refer to them; a pipeline's id is reduced to
    /// its name. The default is the project's name.
    pub name: Option<String>,
    /// The security zone for checked resources and files that have no `zone` label, which decides which standards
    /// apply. By default, `internal`.
    pub zone: Option<String>,
    /// The environment whose tenant's standards apply. The default is the environment in the project file.
    pub environment: Option<Scope>,
    /// The text of the OpenAPI document that consumers currently use. The project's document is checked for
    /// compatibility with this text.
    pub previous_openapi: Option<String>,
}

/// The kinds of project files that standards can check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileKind {
    Project,
    /// The commands of the project file beside it, with which the Procfile is checked.
    Procfile,
    Migration,
    OpenApi,
    Sbom,
    /// A package manager's list of dependencies, such as `pom.xml` or a lock file.
    Manifest,
    /// A Java archive, whose text is its SBOM, or the reason why the archive cannot be read.
    Archive,
    /// A database migration in Flyway's layout, such as `V1_2__add_fees.sql`, written in SQL, Java or Kotlin.
    Flyway,
    Spring,
    /// A document of a Nacos export: `EXPORT!/GROUP/DATA_ID`, or a file in a directory such as `DEFAULT_GROUP`.
    NacosDocument,
    /// Java or Kotlin code, which is searched for scheduled methods.
    JavaSource,
    /// What the search of a program's code for timers has found.
    Timers,
    /// The facts of a promotion, in an example of a standard. No file of a project has this kind.
    Promotion,
    /// Any other YAML file. The file is checked only if it contains platform resources.
    Yaml,
    /// Any other JSON file, which is treated like [`Self::Yaml`].
    Json,
}

impl FileKind {
    pub(crate) fn of(path: &str) -> Option<Self> {
        if Manifest::of(path).is_some() {
            return Some(Self::Manifest);
        }

        let is_within = |dir: &str| format!("/{path}").contains(dir);
        // Tests are not deployed, and Gradle copies resources into its output.
        let is_source = !is_within("/src/test/") && !is_within("/build/resources/");
        let mut parts = path.rsplit('/');
        let name = parts.next()?;
        let dir = parts.next();
        let is_exported = dir.is_some_and(|dir| dir.ends_with("_GROUP"))
            || parts.next().is_some_and(|export| export.ends_with('!'));

        let (stem, extension) = name.rsplit_once('.').unwrap_or((name, ""));
        match (stem, extension.to_ascii_lowercase().as_str()) {
            _ if name == PROJECT_FILE => Some(Self::Project),
            _ if path == TIMERS_FILE => Some(Self::Timers),
            _ if name == PROCFILE => Some(Self::Procfile),
            _ if is_source && jar::is_archive(name) && dir != Some("wrapper") => {
                Some(Self::Archive)
            }
            // Flyway runs `U` migrations only to undo others.
            (_, "sql" | "java" | "kt") if is_within("/db/migration/") || is_versioned(name) => {
                (is_source && !name.starts_with('U')).then_some(Self::Flyway)
            }
            _ if is_source && is_exported && !is_within("/migrations/") => {
                Some(Self::NacosDocument)
            }
            _ if is_source && spring::profile_of(path).is_some() => Some(Self::Spring),
            (_, "sql") if dir == Some("migrations") => Some(Self::Migration),
            // Diesel and Prisma have a directory for each migration.
            (stem, "sql") if is_within("/migrations/") && stem != "down" => Some(Self::Migration),
            ("openapi", "json" | "yaml" | "yml") => Some(Self::OpenApi),
            _ if is_sbom(name) => Some(Self::Sbom),
            (_, "java" | "kt") if is_source => Some(Self::JavaSource),
            (_, "yaml" | "yml") => Some(Self::Yaml),
            (_, "json") => Some(Self::Json),
            _ => None,
        }
    }
}

/// Whether a file is a dependency manifest or a Java archive. For a release, the SBOM is checked instead of these
/// files.
pub fn is_dependency_source(path: &str) -> bool {
    matches!(
        FileKind::of(path),
        Some(FileKind::Manifest | FileKind::Archive)
    )
}

/// Whether a file name has the form of a versioned Flyway migration, such as `V1_2__add_fees.sql`.
fn is_versioned(name: &str) -> bool {
    name.strip_prefix('V').is_some_and(|rest| {
        rest.starts_with(|first: char| first.is_ascii_digit()) && rest.contains("__")
    })
}

/// Locates a migration file. Returns the directory that holds all migrations of the same database, and the numbers of
/// the file's version: `[1, 10]` for `V1_10__fees.sql`.
fn migration_place(path: &str) -> (&str, Vec<u64>) {
    let (dir, mut name) = path.rsplit_once('/').unwrap_or(("", path));
    let mut database = dir;

    // Diesel and Prisma have a directory for each migration, whose name has the version.
    if let Some((parent, own)) = dir.rsplit_once('/')
        && parent.rsplit('/').next() == Some("migrations")
        && matches!(name, "up.sql" | "migration.sql")
    {
        database = parent;
        name = own;
    }

    let version = name.split_once("__").map_or(name, |(version, _)| version);
    let mut numbers: Vec<u64> = version
        .trim_start_matches('V')
        .split(['_', '-', '.'])
        .map_while(|digits| digits.parse().ok())
        .collect();

    // Flyway runs repeatable migrations, which have no version, after all others.
    if numbers.is_empty() {
        numbers.push(u64::MAX);
    }
    (database, numbers)
}

/// Parses a project's `files`, which are texts by path, into the subjects that standards check.
pub fn subjects_of_files(
    files: &BTreeMap<String, String>,
    options: &SourceOptions,
) -> Vec<Subject> {
    let mut subjects = parse_files(files, options);
    effective_config::resolve(&mut subjects);
    timers::resolve(&mut subjects);
    subjects
}

/// The subjects of each file, ordered by path, before [`effective_config::resolve`] has related them to each other.
pub(crate) fn parse_files(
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

    let context = ProjectContext::new(files);

    // A migration is judged with the constraints that the earlier migrations of its database have created.
    let mut ordered: Vec<(&String, &String)> = files.iter().collect();
    ordered.sort_by_cached_key(|(path, _)| migration_place(path).1);

    let mut databases: BTreeMap<&str, Constraints> = BTreeMap::new();
    let mut by_path = BTreeMap::new();
    for (path, text) in ordered {
        if let Some(kind) = FileKind::of(path) {
            let constraints = databases.entry(migration_place(path).0).or_default();
            by_path.insert(
                path,
                subjects_of_file(kind, path, text, &context, &options, constraints),
            );
        }
    }
    let mut all: Vec<Subject> = by_path.into_values().flatten().collect();

    // Deleting the document removes all of its operations.
    let has_openapi = files
        .keys()
        .any(|path| FileKind::of(path) == Some(FileKind::OpenApi));
    if options.previous_openapi.is_some() && !has_openapi {
        all.extend(subjects_of_file(
            FileKind::OpenApi,
            "openapi.yaml",
            "openapi: 3.1.0",
            &context,
            &options,
            &mut Constraints::default(),
        ));
    }

    all
}

pub(crate) fn subjects_of_file(
    kind: FileKind,
    path: &str,
    text: &str,
    context: &ProjectContext,
    options: &SourceOptions,
    constraints: &mut Constraints,
) -> Vec<Subject> {
    let name = options.name.as_deref().unwrap_or_default();
    let source = |is_flat| Source {
        is_flat,
        ..Source::new(text)
    };
    let parsed = match kind {
        FileKind::Project => project(path, options.name.as_deref(), &source(true), context),
        FileKind::Procfile => Ok(Vec::new()),
        FileKind::Migration => Ok(vec![Subject::migration(
            name,
            &Migration {
                version: 0,
                sql: text.to_owned(),
            },
            constraints,
        )]),
        FileKind::OpenApi => document(text).map(|current| {
            let previous = options
                .previous_openapi
                .as_deref()
                .map(|text| document(text).unwrap_or_default());
            vec![Subject {
                source: Some(source(false)),
                ..Subject::openapi(name, &current, previous.as_ref())
            }]
        }),
        FileKind::Archive if !text.starts_with('{') => Err((None, text.to_owned())),
        FileKind::Sbom | FileKind::Archive => sbom(name, &source(false)),
        FileKind::Manifest => manifest(name, path, context),
        FileKind::Promotion => match document(text) {
            Ok(facts) if !facts.is_object() => Ok(Vec::new()),
            facts => Ok(vec![Subject::new(PROMOTION, name, facts)]),
        },
        FileKind::Flyway if context.is_for_a_service(path) => Ok(vec![flyway::unexamined(name)]),
        FileKind::Flyway => Ok(vec![flyway::subject(name, path, text, constraints)]),
        // A file of platform resources can have the same name as a Spring configuration file.
        FileKind::Spring if !text.lines().any(|line| line.starts_with("kind:")) => {
            let listed = resources::of_file(&source(false)).unwrap_or_default();
            let text = spring::mask_build_properties(text);
            spring::of_file(path, &text)
                .map(|all| [Subject::spring(name, &text, all), listed].concat())
        }
        FileKind::NacosDocument => {
            spring::of_nacos_document(path, text).map(|all| Subject::spring(name, text, all))
        }
        FileKind::JavaSource => {
            let subject = |facts| Subject::new(scheduled::KIND, name, Ok(facts));
            Ok(scheduled::facts(text).map(subject).into_iter().collect())
        }
        FileKind::Timers => timers::subjects(name, text),
        FileKind::Spring | FileKind::Yaml | FileKind::Json => resources::of_file(&source(false)),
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
        // A timer's subject names the file that has the timer.
        if kind != FileKind::Timers || subject.file.is_none() {
            subject.file = Some(path.to_owned());
        }
        subject.owner_scope = options.environment.clone().unwrap_or_default();
    }

    subjects
}

/// Parses the text of a JSON or YAML document into a JSON value. The error has the line number, if it is known, and a
/// message.
pub(crate) fn document(text: &str) -> Result<Value, InputError> {
    if text.trim_start().starts_with("{\"") || text.lines().next() == Some("{") {
        return serde_json::from_str(text)
            .map_err(|error| (Some(error.line()), format!("invalid JSON: {error}")));
    }
    dujiang_yaml::parse_foreign(text).map_err(|error| invalid_yaml(&error))
}

/// Builds the subjects of the applications in the project file at `path`, with the commands of the Procfile beside it.
fn project(
    path: &str,
    name: Option<&str>,
    source: &Source,
    context: &ProjectContext,
) -> Result<Vec<Subject>, InputError> {
    let invalid = |error: ParseError| (error.line, error.cause);
    let procfile_path = format!("{}{PROCFILE}", directory_of(path));
    let procfile = context.files.get(&procfile_path);

    let mut subjects = Vec::new();
    for mut project in applications::split(source.text.as_str()).map_err(invalid)? {
        let declared = project.template();
        // A module's release does not contain the Procfile of the project's root.
        if let Some(procfile) = procfile.filter(|_| project.module.is_none()) {
            project.complete(Some(procfile), true).map_err(invalid)?;
        }

        let mut template = project.template();
        let has_procfile_command =
            template.args != declared.args || template.processes != declared.processes;
        // The build of a Maven project supplies the command.
        let is_completed_by_build = template.command.is_empty() && template.processes.is_empty();
        if is_completed_by_build {
            "java".clone_into(&mut template.command);
        }

        let spec = with_fields(initial_spec(), &project.fields(&template));
        let name = match name {
            Some(name) if !project.is_derived => name,
            _ => project.name.as_str(),
        };
        subjects.extend(resources::of_document(
            ApplicationSpec::KIND,
            name,
            &json!({"spec": spec}),
            source,
        )?);

        if let Some(Subject {
            facts: Ok(facts), ..
        }) = subjects.last_mut()
        {
            timers::declare(facts, name, directory_of(path), &project);
            if has_procfile_command {
                facts["command_file"] = procfile_path.as_str().into();
            }
            if is_completed_by_build && template.probe.is_none() {
                facts["undecided_path"] = "spec.probe".into();
                facts["gaps"] = json!(["the build chooses the readiness probe, and checks it"]);
            }
        }
    }

    Ok(subjects)
}

/// Builds the subjects of the libraries that the manifest at `path` declares, apart from those that an SBOM lists.
fn manifest(name: &str, path: &str, context: &ProjectContext) -> Result<Vec<Subject>, InputError> {
    let Some(read) = manifests::read(context.files, path) else {
        return Ok(Vec::new());
    };

    let mut inventory = read.map_err(|error| unreadable(&error))?;
    if let Some(sbom) = context.sbom_for(path) {
        manifests::subtract_sbom(path, &mut inventory, sbom);
        if inventory.components.is_empty() && inventory.gaps.is_empty() {
            return Ok(Vec::new());
        }
    }
    Ok(dependencies::subjects(name, inventory))
}

fn unreadable(error: &ReadError) -> InputError {
    (None, error.to_string())
}

fn sbom(name: &str, source: &Source) -> Result<Vec<Subject>, InputError> {
    let inventory =
        cyclonedx::read(&document(source.text.as_str())?).map_err(|error| unreadable(&error))?;
    let mut subjects = dependencies::subjects(name, inventory);
    for subject in &mut subjects {
        subject.source = Some(source.clone());
    }
    Ok(subjects)
}
