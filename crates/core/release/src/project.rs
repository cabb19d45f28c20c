//! A project's `dujiang.yaml`: the application that it describes, and the steps that build it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use dujiang_api::application::features::{
    AutoscaleSpec, BucketSpec, CacheSpec, JobSpec, ReplicatedVolumeSpec,
};
use dujiang_api::application::instances::InstanceTemplate;
use dujiang_api::application::member_set::MemberSetSpec;
use dujiang_api::application::paths::{Paths, is_inside};
use dujiang_api::application::process::WEB;
use dujiang_api::application::route::RouteRule;
use dujiang_api::postgres::options::DatabaseOptions;
use dujiang_types::ids::check_name;
use dujiang_types::{AppId, DcId, Scope};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::front_end::FrontEnd;
use crate::java::JavaSettings;
use crate::procfile::{self, CommandLine, ProcessDefinition};
use crate::root_image;

/// The name of the file in which a project describes its application and its build steps.
pub const PROJECT_FILE: &str = "dujiang.yaml";
/// The names of the steps that the platform adds to a pipeline's run. A project cannot give these names to its own
/// steps. The steps of pip, npm, Maven and Gradle run only if the project uses these tools. [`BUILD_STEP`] is not listed, because that
/// name is reserved only in a project with a `build` command.
pub const BUILT_IN_STEPS: [&str; 7] = [
    "checkout",
    "pip",
    "npm",
    MAVEN_STEP,
    GRADLE_STEP,
    "standards",
    "package",
];
/// The name of the step that builds a Maven project.
pub const MAVEN_STEP: &str = "mvn-package";
/// The name of the step that builds a Gradle project.
pub const GRADLE_STEP: &str = "gradle-assemble";
/// The virtual environment into which a run installs `requirements.txt`.
pub const PYTHON_DIR: &str = ".venv";
/// The directory into which a run installs the dependencies of `package.json`.
pub const NODE_DIR: &str = "node_modules";
/// The name of the step that runs the project's `build` command.
pub const BUILD_STEP: &str = "build";
/// The limit on the sum of the timeouts of a project's build steps, in seconds.
pub const RUN_SECONDS_MAX: u64 = 6 * 3600;
const STEPS_MAX: usize = 32;

/// Why a `dujiang.yaml` is invalid.
#[derive(Debug, thiserror::Error)]
pub struct ParseError {
    /// The line of the mistake, counted from 1, if it is known.
    pub line: Option<usize>,
    /// The cause and the remedy, without the line.
    pub cause: String,
}

impl ParseError {
    pub(crate) fn without_line(cause: &impl fmt::Display) -> Self {
        Self {
            line: None,
            cause: cause.to_string(),
        }
    }
}

impl From<dujiang_yaml::Error> for ParseError {
    fn from(error: dujiang_yaml::Error) -> Self {
        Self {
            line: Some(error.line),
            cause: error.message,
        }
    }
}

impl fmt::Display for ParseError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            Some(line) => write!(formatter, "line {line}: {}", self.cause),
            None => formatter.write_str(&self.cause),
        }
    }
}

/// Why a project's `dujiang.yaml` is invalid although it could be parsed, such as a duplicate step name or a missing
/// command.
#[derive(Debug, thiserror::Error)]
enum DefinitionError {
    #[error("{path:?} is not a relative path without `.` and `..`")]
    PathOutside { path: String },
    #[error("pipeline.steps: {name:?} is not a unique name of a-z, 0-9 and '-'")]
    StepName { name: String },
    #[error("pipeline.steps: at most {STEPS_MAX} are allowed, whose timeouts add up to 6 hours")]
    TooLong,
    #[error("command: must not be empty, unless `processes` or a Procfile says what to run")]
    NoCommand,
    #[error(
        "java: `archive`, `options` and `opentelemetry` apply only to the platform's own command; remove `command` and `image`, or these fields"
    )]
    UnusedJavaSettings,
    #[error("only one of `image`, `root_image` and `static` can be set")]
    SeveralRoots,
    #[error(
        "static.proxy: {word:?} is invalid; write a path prefix and the URL of a callee, as in {{ /api/: \"http://orders/\" }}"
    )]
    Proxy { word: String },
}

/// The content of `dujiang.yaml`. `docs/applications/dujiang-yaml.md` describes the fields.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "the reference describes them")]
pub struct Project {
    pub name: AppId,
    pub owner: Option<String>,
    pub environment: Option<Scope>,
    #[serde(default)]
    pub sdk: bool,
    pub image: Option<String>,
    pub root_image: Option<String>,
    pub workdir: Option<String>,
    #[serde(rename = "static")]
    pub front_end: Option<FrontEnd>,
    #[serde(default)]
    pub mounts: BTreeMap<String, String>,
    #[serde(default)]
    pub ports: Vec<u16>,
    #[serde(default)]
    aliases: BTreeMap<String, String>,
    pub build: Option<String>,
    #[serde(default)]
    command: CommandLine,
    #[serde(default)]
    processes: BTreeMap<String, ProcessDefinition>,
    grace_period_s: Option<u32>,
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    #[serde(default)]
    pub files: Vec<String>,
    probe: Option<String>,
    metrics: Option<String>,
    cpu_millis: Option<u32>,
    memory_mib: Option<u32>,
    instances: Option<u16>,
    hosts_per_data_center: Option<u16>,
    autoscale: Option<AutoscaleSpec>,
    pub data_centers: Option<BTreeSet<DcId>>,
    #[serde(default)]
    pub hostnames: Vec<String>,
    #[serde(default)]
    routes: Vec<RouteRule>,
    #[serde(default, deserialize_with = "DatabaseOptions::deserialize_shorthand")]
    pub database: Option<DatabaseOptions>,
    pub cache: Option<CacheSpec>,
    pub bucket: Option<BucketSpec>,
    volume: Option<ReplicatedVolumeSpec>,
    #[serde(default)]
    paths: Paths,
    singleton: Option<bool>,
    #[serde(default)]
    pub idempotent_timers: bool,
    pub snowflake_workers: Option<u16>,
    members: Option<MemberSetSpec>,
    #[serde(default)]
    uses: BTreeMap<String, Option<String>>,
    start_timeout_s: Option<u32>,
    #[serde(default)]
    pub services: Vec<AppId>,
    #[serde(default)]
    jobs: Vec<JobSpec>,
    #[serde(default)]
    pub pipeline: BuildDefinition,
    pub java: Option<JavaSettings>,
    pub module: Option<String>,
    #[serde(default)]
    pub(crate) applications: Vec<Self>,
    /// The fields that the file sets for this application. Empty after [`Self::parse`] alone.
    #[serde(skip)]
    pub document: Map<String, Value>,
    /// Whether the project was derived from the file, so that a release must contain `document` instead of the file.
    #[serde(skip)]
    pub is_derived: bool,
    /// The paths of the third-party Java libraries among `files`, which a build has unpacked.
    #[serde(skip)]
    pub libraries: BTreeSet<String>,
}

/// How a project is built and tested. All paths are relative to the project's directory.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BuildDefinition {
    /// The steps between the checkout and the standards, in order.
    pub steps: Vec<BuildStep>,
    /// Directories that are kept from one run to the next.
    pub cache: Vec<String>,
    /// An SBOM in `CycloneDX` JSON that a step writes. Without one, the SBOM lists the packaged files and their libraries.
    pub sbom: Option<String>,
    /// A file to which a step writes the digest of `image`, as `buildah push --digestfile` does.
    pub image_digest: Option<String>,
}

/// One build or test step that a project declares for its pipeline runs.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BuildStep {
    /// The step's name, which is shown in the run's log and status.
    pub name: String,
    /// The shell script that the step runs with `sh -e`.
    pub run: String,
    /// Seconds after which the step is killed.
    #[serde(default = "default_timeout_s")]
    pub timeout_s: u64,
    /// The path of the `JUnit` XML file to which the step writes its test results.
    pub junit: Option<String>,
    /// Runs the application with an empty database and cache for the duration of the step.
    #[serde(default)]
    pub throwaway: bool,
}

impl BuildStep {
    /// Creates a build step that runs the shell script `run`, with the default timeout of 10 minutes and without a test
    /// report.
    pub fn script(name: &str, run: &str) -> Self {
        Self {
            name: name.to_owned(),
            run: run.to_owned(),
            timeout_s: default_timeout_s(),
            junit: None,
            throwaway: false,
        }
    }
}

fn default_timeout_s() -> u64 {
    600
}

impl Project {
    /// Parses a `dujiang.yaml` like [`Self::parse`], and takes the commands that the file omits from the text of a
    /// Procfile. Fails if neither file says what to run.
    pub fn parse_with(text: &str, procfile: Option<&str>) -> Result<Self, ParseError> {
        let mut project = Self::parse(text)?;
        project.complete(procfile, false)?;

        // Only a build can find the command of a Java application, an image or a front end.
        if project.needs_assembly() && project.command.0.is_empty() && project.processes.is_empty()
            || project.needs_java_command()
        {
            return Err(ParseError::without_line(&DefinitionError::NoCommand));
        }
        Ok(project)
    }

    /// Creates a project from the fields of a `dujiang.yaml` with one application, and validates the project.
    pub fn from_document(document: Map<String, Value>) -> Result<Self, ParseError> {
        let mut project = Self::parse(&json!(document).to_string())
            .map_err(|error| ParseError::without_line(&error.cause))?;
        project.document = document;
        project.is_derived = true;
        Ok(project)
    }

    /// Records the untyped `fields` from which this project was parsed. Free text is taken from the typed fields,
    /// because untyped YAML turns `1.10` into `1.1`, and `off` into `false`.
    pub(crate) fn set_document(&mut self, mut fields: Map<String, Value>) {
        for (name, text) in [("env", json!(self.env)), ("command", json!(self.command.0))] {
            fields.entry(name).and_modify(|field| *field = text);
        }
        for (name, process) in &self.processes {
            let pointer = format!("/{name}/command");
            if let Some(command) = fields
                .get_mut("processes")
                .and_then(|all| all.pointer_mut(&pointer))
            {
                *command = json!(process.command.0);
            }
        }

        self.document = fields;
    }

    /// Whether this is a Java application whose command the build derives from its JAR or WAR.
    pub fn needs_java_command(&self) -> bool {
        self.java.is_some() && self.command.0.is_empty() && !self.has_own_runtime()
    }

    /// Whether a build derives files and fields from this project, so that it cannot run as it is.
    pub fn needs_assembly(&self) -> bool {
        self.needs_java_command() || self.root_image.is_some() || self.front_end.is_some()
    }

    /// Whether the program comes from an image or is nginx, so that its release needs no installed packages.
    pub fn has_own_runtime(&self) -> bool {
        self.has_image() || self.front_end.is_some()
    }

    /// Whether the program runs in an image, on Kubernetes or on the hosts.
    pub fn has_image(&self) -> bool {
        self.image.is_some() || self.root_image.is_some()
    }

    /// The JAR or WAR that the project names, unless Maven builds that archive.
    pub fn ready_archive(&self) -> Option<&str> {
        let archive = self.java.as_ref()?.archive.as_deref();
        archive.filter(|name| !name.starts_with("target/"))
    }

    /// Whether the project declares a command that a build runs.
    pub fn has_own_steps(&self) -> bool {
        self.build.is_some() || !self.pipeline.steps.is_empty()
    }

    /// The files and directories of the project that are mounted into the sandbox.
    pub fn mounted(&self) -> impl Iterator<Item = &str> {
        let pages = self.front_end.iter().flat_map(|front_end| &front_end.dir);
        self.mounts.values().chain(pages).map(String::as_str)
    }

    /// The file or directory of the project that holds `root_image`.
    pub fn image_path(&self) -> Option<&str> {
        root_image::path_of(self.root_image.as_deref()?)
    }

    /// Whether the application accepts requests.
    pub fn has_routes(&self) -> bool {
        !self.routes.is_empty()
    }

    /// Takes the missing commands from a Procfile. A project of Maven or Gradle (`is_java`) without any command, and a module,
    /// become Java applications. Fails if there is nothing to run.
    pub fn complete(&mut self, procfile: Option<&str>, is_java: bool) -> Result<(), ParseError> {
        let commands = procfile::parse(procfile.unwrap_or_default())
            .map_err(|error| ParseError::without_line(&error))?;

        for (name, command) in commands {
            let declared = if name == WEB {
                &mut self.command
            } else {
                &mut self.processes.entry(name).or_default().command
            };
            if declared.0.is_empty() {
                *declared = command;
            }
        }

        let has_no_command = self.command.0.is_empty() && self.processes.is_empty();
        if is_java && (has_no_command || self.module.is_some()) {
            self.java.get_or_insert_default();
        }
        if self.needs_java_command() {
            return Ok(());
        }

        let affects_command = |java: &JavaSettings| {
            java.archive.is_some() || java.opentelemetry || !java.options.is_empty()
        };
        if self.java.as_ref().is_some_and(affects_command) {
            return Err(ParseError::without_line(
                &DefinitionError::UnusedJavaSettings,
            ));
        }
        if has_no_command && !self.needs_assembly() {
            return Err(ParseError::without_line(&DefinitionError::NoCommand));
        }
        Ok(())
    }

    /// Parses and validates the text of a `dujiang.yaml`, without considering a Procfile.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        // A stored release must stay readable, so only `applications::split` refuses valid YAML with a typing mistake.
        let project: Self = dujiang_yaml::parse_foreign(text)?;

        project
            .validate()
            .map_err(|error| ParseError::without_line(&error))?;
        Ok(project)
    }

    fn validate(&self) -> Result<(), DefinitionError> {
        let BuildDefinition {
            steps,
            cache,
            sbom,
            image_digest,
        } = &self.pipeline;
        let reports = steps.iter().flat_map(|step| &step.junit);
        let paths = self
            .files
            .iter()
            .chain(cache)
            .chain(&self.module)
            .chain(self.java.iter().flat_map(|java| &java.archive))
            .chain(sbom)
            .chain(image_digest)
            .chain(reports);

        let mut paths = paths
            .map(String::as_str)
            .chain(self.mounted())
            .chain(self.image_path());
        if let Some(path) = paths.find(|path| !is_inside(path)) {
            return Err(DefinitionError::PathOutside {
                path: path.to_owned(),
            });
        }

        let roots = [
            self.image.is_some(),
            self.root_image.is_some(),
            self.front_end.is_some(),
        ];
        if roots.iter().filter(|is_set| **is_set).count() > 1 {
            return Err(DefinitionError::SeveralRoots);
        }
        if let Some(word) = self.front_end.as_ref().and_then(FrontEnd::invalid_word) {
            return Err(DefinitionError::Proxy { word: word.clone() });
        }

        let mut names = BTreeSet::from(BUILT_IN_STEPS);
        names.extend(self.build.as_ref().map(|_| BUILD_STEP));
        if let Some(step) = steps
            .iter()
            .find(|step| check_name(&step.name).is_err() || !names.insert(&step.name))
        {
            return Err(DefinitionError::StepName {
                name: step.name.clone(),
            });
        }

        let seconds = steps
            .iter()
            .fold(0_u64, |sum, step| sum.saturating_add(step.timeout_s));
        if steps.len() > STEPS_MAX || seconds > RUN_SECONDS_MAX {
            return Err(DefinitionError::TooLong);
        }

        Ok(())
    }

    /// Builds the template from which the project's instances start: command, environment, limits and further
    /// processes. The template has no files and no release yet.
    pub fn template(&self) -> InstanceTemplate {
        InstanceTemplate {
            bucket: self.bucket,
            volume: self.volume,
            paths: (!self.sdk).then(|| self.paths.clone()),
            singleton: self.singleton == Some(true),
            members: self.members.clone(),
            uses: self.uses.clone(),
            start_timeout_s: self.start_timeout_s,
            command: self.command.0.first().cloned().unwrap_or_default(),
            image: self.image.clone(),
            root_image: self.root_image.clone(),
            workdir: self.workdir.clone(),
            mounts: self.mounts.clone(),
            ports: self.ports.clone(),
            aliases: self.aliases.clone(),
            args: self.command.0.iter().skip(1).cloned().collect(),
            env: self.env.clone(),
            probe: self.probe.clone(),
            metrics: self.metrics.clone(),
            memory_mib: self.memory_mib,
            cpu_millis: self.cpu_millis,
            services: self.services.clone(),
            processes: self
                .processes
                .iter()
                .map(|(name, process)| (name.clone(), process.to_spec()))
                .collect(),
            grace_period_s: self.grace_period_s,
            ..InstanceTemplate::default()
        }
    }

    /// The fields of an application's spec that a deployment of this project overwrites, as JSON: `template`, and
    /// settings such as routes, database and instance count. For a project on the SDK, routes and similar settings are
    /// left out, because the platform manifest has them.
    pub fn fields(&self, template: &InstanceTemplate) -> Map<String, Value> {
        let Self {
            owner,
            sdk,
            autoscale,
            hostnames,
            routes,
            database,
            cache,
            jobs,
            ..
        } = self;

        let mut parts = vec![
            // The template omits these fields if they have their defaults.
            json!({"volume": null, "start_timeout_s": null}),
            json!({"members": null, "uses": {}}),
            json!({"root_image": null, "workdir": null, "mounts": {}, "ports": [], "aliases": {}}),
            json!({"snowflake_workers": self.snowflake_workers}),
            json!(template),
            json!({"owner": owner, "sdk": sdk, "suspended": false, "held_by": null}),
            // `ApplicationSpec::inherit` replaces a missing value.
            json!({"singleton": self.singleton}),
        ];
        parts.extend((!sdk).then(|| {
            json!({"autoscale": autoscale, "hostnames": hostnames, "routes": routes,
                "database": database.is_some(), "cache": cache, "jobs": jobs})
        }));
        parts.extend(
            database
                .as_ref()
                .map(|options| json!({"database_options": options})),
        );
        let instances = self
            .instances
            .or((self.singleton == Some(true)).then_some(1));
        parts.extend(instances.map(|count| json!({"instances": count})));
        parts.extend(
            self.hosts_per_data_center
                .map(|count| json!({"hosts_per_data_center": count})),
        );
        parts.extend(
            self.data_centers
                .as_ref()
                .map(|all| json!({"data_centers": all})),
        );

        parts
            .iter()
            .filter_map(Value::as_object)
            .flatten()
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect()
    }
}

/// The JSON spec from which a new application starts, with one instance and no routes. [`with_fields`] then adds the
/// project's fields, and the server fills in the data centers.
pub fn initial_spec() -> Value {
    json!({"instances": 1, "routes": []})
}

/// Returns an application's JSON spec with each top-level field in `fields` replaced. All other fields are kept.
pub fn with_fields(mut spec: Value, fields: &Map<String, Value>) -> Value {
    for (name, value) in fields {
        spec[name] = value.clone();
    }
    spec
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn procfile_completes_the_project() {
        let text = "name: a\nprocesses: {worker: {instances: 2}, release: {command: [sleep, 1]}}";
        let template = Project::parse_with(text, Some("web: a\nworker: b\nrelease: c"))
            .unwrap()
            .template();

        assert_eq!(template.args, ["-c", "exec a"]);
        assert_eq!(template.processes["worker"].command[2], "exec b");
        assert_eq!(template.processes["worker"].instances, Some(2));
        assert_eq!(template.processes["release"].command, ["sleep", "1"]);
        assert!(Project::parse_with("name: a", None).is_err());
    }

    #[test]
    fn ctype_reaches_initdb() {
        for (database, expected) in [
            ("true", "--lc-ctype=C.UTF-8"),
            ("{ctype: C}", "--lc-ctype=C"),
        ] {
            let project = Project::parse(&format!("name: a\ndatabase: {database}")).unwrap();
            assert!(project.database.unwrap().initdb_args().contains(&expected));
        }
    }

    #[test]
    fn one_data_center_needs_asynchronous_durability() {
        for (database, count, is_valid) in [
            ("true", 1, false),
            ("true", 2, true),
            ("{durability: asynchronous}", 1, true),
        ] {
            let project = Project::parse(&format!("name: a\ndatabase: {database}")).unwrap();
            assert_eq!(
                project.database.unwrap().check_data_centers(count).is_ok(),
                is_valid
            );
        }
    }

    #[test]
    fn rejects_unsafe_paths_and_ambiguous_steps() {
        for (text, cause) in [
            ("files: [../key]", "not a relative path"),
            ("pipeline: {cache: [/etc]}", "not a relative path"),
            (
                "pipeline: {steps: [{name: standards, run: 'true'}]}",
                "not a unique name",
            ),
            (
                "pipeline: {steps: [{name: a, run: 'true', timeout_s: 18446744073709551615}]}",
                "6 hours",
            ),
            ("database: {extension: [citext]}", "unknown field"),
            ("pipelines: {}", "unknown field"),
        ] {
            let error = Project::parse(&format!("name: a\ncommand: [a]\n{text}"))
                .unwrap_err()
                .cause;
            assert!(error.contains(cause), "{error}");
        }
    }
}
