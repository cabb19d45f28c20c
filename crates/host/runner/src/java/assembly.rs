//! Turns a built JAR or WAR into an ordinary project, with `files`, `command` and `env`.
//!
//! A Spring Boot archive or a WAR is unpacked into `.java/app`, so that its libraries can go into the release's
//! dependency layer. Nothing after the build knows that the application is written in Java.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io, slice};

use dujiang_api::application::instances::HEAP_DUMP_PATH;
use dujiang_artifact::{digest_of_inputs, sha256};
use dujiang_release::java::{JAVA_DIR, heap_percent};
use dujiang_release::project::Project;
use dujiang_service::files;
use dujiang_service::text_file;
use serde_json::{Map, Value, json};

use super::archive::{Archive, library_name};
use super::tools::{self, OPENTELEMETRY_AGENT, TOMCAT_9, TOMCAT_10};
use super::{dubbo, gradle, jdk, maven, spring};
use crate::assembly::{Assembly, module_dir};
use crate::error::{JavaError, RunError};

/// A service with Feign, `MyBatis` and Flyway needs about 20 CPU seconds to start, and may have a fraction of a core.
const START_TIMEOUT_S: u32 = 300;
pub(super) const SPRING_LAUNCHERS: &str = "org.springframework.boot.loader.";

/// Assembles the applications of one built project.
pub(crate) struct Assembler<'a> {
    pub(crate) project_dir: &'a Path,
    /// The URL of the Maven mirror.
    pub(crate) mirror: Option<&'a str>,
    /// An existing directory that keeps downloads for the next run.
    pub(crate) cache: PathBuf,
}

impl Assembler<'_> {
    /// A digest of everything that determines the release of a Java application, apart from the time of the build.
    pub(crate) fn fingerprint(&self, project: &Project) -> Result<String, RunError> {
        let dir = module_dir(self.project_dir, project);
        let (_, mut archive) = find_archive(&dir, project)?;
        let inputs = json!([
            archive.fingerprint(&built_jars(self.project_dir))?,
            digest_of_inputs(&dir, project)?,
            project.document,
            jdk::home(slice::from_ref(project))?,
            [
                env!("CARGO_PKG_VERSION"),
                include_str!("spring.yaml"),
                dubbo::DEFAULTS
            ],
            [
                OPENTELEMETRY_AGENT.version,
                TOMCAT_9.version,
                TOMCAT_10.version
            ],
        ]);

        Ok(sha256(inputs.to_string().as_bytes()))
    }

    /// Fills the directory `.java` of a Java application, and derives the project that runs those files. Any other
    /// application is returned as it is.
    pub(crate) fn assemble(&self, project: &Project) -> Result<Assembly, RunError> {
        let mut configuration = BTreeMap::new();
        if !project.needs_java_command() {
            return Ok(Assembly {
                project: project.clone(),
                configuration,
            });
        }

        let dir = module_dir(self.project_dir, project);
        files::remove_dir(&dir.join(JAVA_DIR))?;
        fs::create_dir(dir.join(JAVA_DIR))?;

        let (name, mut archive) = find_archive(&dir, project)?;
        let mut libraries = BTreeSet::new();
        let mut command = self.jvm_command(project, &dir, &mut libraries)?;
        let mut packaged = project.files.clone();
        packaged.push(JAVA_DIR.to_owned());

        let paths = archive.paths();
        let names: Vec<&str> = paths.iter().filter_map(|path| library_name(path)).collect();
        let mut defaults = spring::Defaults::default();
        if names.iter().any(|name| name.starts_with("spring-boot-")) {
            configuration = read_spring_config_files(&mut archive)?;
            defaults = spring::defaults(project, &names, &configuration);
        }

        match archive.main_class()? {
            Some(launcher) if launcher.starts_with(SPRING_LAUNCHERS) => {
                self.unpack(&mut archive, &dir, &mut libraries)?;
                command.extend(["-cp".to_owned(), format!("{JAVA_DIR}/app"), launcher]);
            }
            // The archive stays in place, because its `Class-Path` is relative.
            Some(_) => {
                // The team's own options follow, and so override this option.
                if let Some(option) = dubbo::configure_jar(&mut archive, &dir)? {
                    command.insert(1, option);
                }
                command.extend(["-jar".to_owned(), name.clone()]);
                packaged.push(name);
            }
            None if archive.is_web_archive() => {
                self.unpack(&mut archive, &dir, &mut libraries)?;
                command.extend(self.add_tomcat(&mut archive, &dir, &mut libraries)?);
            }
            None => return Err(JavaError::NotExecutable { name }.into()),
        }

        let mut assembly =
            Assembly::derive(derive_fields(project, &command, &packaged, defaults), &dir)?;
        assembly.project.libraries = libraries;
        assembly.configuration = configuration;
        Ok(assembly)
    }

    /// The program `java` with its options. Copies the OpenTelemetry agent into `dir` if the project asks for the agent.
    fn jvm_command(
        &self,
        project: &Project,
        dir: &Path,
        libraries: &mut BTreeSet<String>,
    ) -> Result<Vec<String>, RunError> {
        let java = project.java.clone().unwrap_or_default();
        let program = match jdk::home(slice::from_ref(project))? {
            Some(home) => format!("{}/bin/java", home.display()),
            None => "java".to_owned(),
        };

        let mut command = vec![program];
        command.extend(default_options(project));

        if java.opentelemetry {
            let agent = format!("{JAVA_DIR}/{}", OPENTELEMETRY_AGENT.file_name());
            fs::copy(
                OPENTELEMETRY_AGENT.fetch(self.mirror, &self.cache)?,
                dir.join(&agent),
            )?;
            command.push(format!("-javaagent:{agent}"));
            libraries.insert(agent);
        }

        command.extend(java.options);
        Ok(command)
    }

    /// Unpacks `archive`, and adds its third-party libraries to `libraries`. The project's own modules and snapshots
    /// change with the code, and so stay out of the dependency layer.
    fn unpack(
        &self,
        archive: &mut Archive,
        dir: &Path,
        libraries: &mut BTreeSet<String>,
    ) -> io::Result<()> {
        let place = |path: &str| format!("{JAVA_DIR}/app/{path}");
        let own = built_jars(self.project_dir);
        for path in archive.paths() {
            if library_name(&path)
                .is_some_and(|name| !own.contains(name) && !name.contains("-SNAPSHOT"))
            {
                libraries.insert(place(&path));
            }
        }

        archive.unpack(dir, |path| Some(place(path)))?;
        dubbo::configure_unpacked(archive, dir)
    }

    /// Installs Tomcat beside an unpacked WAR, and returns the arguments of `java` that start Tomcat.
    fn add_tomcat(
        &self,
        war: &mut Archive,
        dir: &Path,
        libraries: &mut BTreeSet<String>,
    ) -> Result<[String; 5], RunError> {
        let tomcat = tools::tomcat_for(war)?;
        let home = format!("{JAVA_DIR}/tomcat");
        tools::install_tomcat(
            &tomcat.fetch(self.mirror, &self.cache)?,
            tomcat.version,
            &dir.join(&home),
        )?;
        for entry in fs::read_dir(dir.join(&home).join("lib"))? {
            libraries.insert(format!("{home}/lib/{}", entry?.file_name().display()));
        }

        Ok([
            format!("-Dcatalina.home={home}"),
            "-Dport.http=$(PORT)".to_owned(),
            "-cp".to_owned(),
            format!("{home}/lib/*"),
            "org.apache.catalina.startup.Bootstrap".to_owned(),
        ])
    }
}

/// The options that every JVM gets before its own options.
pub(super) fn default_options(project: &Project) -> Vec<String> {
    let mut options = vec![
        // A JVM that has run out of memory often passes its probe, although some of its threads have died.
        "-XX:+ExitOnOutOfMemoryError".to_owned(),
        "-XX:+HeapDumpOnOutOfMemoryError".to_owned(),
        format!("-XX:HeapDumpPath={HEAP_DUMP_PATH}"),
    ];
    let has_own_heap = project
        .env
        .values()
        .any(|value| value.contains("MaxRAMPercentage"));
    if let Some(limit) = project.template().memory_mib
        && !has_own_heap
    {
        options.push(format!("-XX:MaxRAMPercentage={}.0", heap_percent(limit)));
    }
    options
}

/// The file names of the JARs of all modules that were built in `dir` and below.
fn built_jars(dir: &Path) -> BTreeSet<String> {
    let mut jars: BTreeSet<String> = gradle::archives(dir).chain(maven::built_jar(dir)).collect();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let is_skipped = ["src", "target", "node_modules", ".git"]
            .iter()
            .any(|name| entry.file_name() == *name);
        if !is_skipped && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            jars.extend(built_jars(&entry.path()));
        }
    }

    jars
}

/// Opens the archive that the project names, or else the only runnable archive that was built. Also returns its path in `dir`.
fn find_archive(dir: &Path, project: &Project) -> Result<(String, Archive), RunError> {
    let open = |name: String| match Archive::open(&dir.join(&name)) {
        Ok(archive) => Ok((name, archive)),
        Err(error) => Err(RunError::Read { name, error }),
    };
    if let Some(name) = project.java.as_ref().and_then(|java| java.archive.clone()) {
        return open(name);
    }

    // The Shade plugin keeps its input as `original-NAME.jar`, and Spring Boot's plugin for Gradle as `NAME-plain.war`.
    let of_maven = fs::read_dir(dir.join("target"))
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| format!("target/{}", entry.file_name().display()))
        .filter(|name| !name.starts_with("target/original-"));
    let of_gradle = gradle::archives(dir)
        .filter(|name| !name.contains("-plain."))
        .map(|name| format!("{}/{name}", gradle::ARCHIVE_DIR));

    let mut found = Vec::new();
    for name in of_maven.chain(of_gradle) {
        if matches!(name.rsplit('.').next(), Some("jar" | "war")) {
            let (name, mut archive) = open(name)?;
            if archive.main_class()?.is_some() || archive.is_web_archive() {
                found.push((name, archive));
            }
        }
    }

    match found.len() {
        1 => Ok(found.remove(0)),
        count => Err(JavaError::ArchiveCount {
            name: project.name.to_string(),
            count,
        }
        .into()),
    }
}

/// Whether Spring Boot loads the file with this path on the class path by default.
pub(super) fn is_spring_config(resource: &str) -> bool {
    let name = resource.trim_start_matches("config/");
    matches!(
        name.split(['-', '.']).next(),
        Some("application" | "bootstrap")
    ) && matches!(name.rsplit('.').next(), Some("properties" | "yaml" | "yml"))
}

/// Reads the files that Spring Boot loads from the class path by default, such as `application-prod.yaml`.
pub(super) fn read_spring_config_files(
    archive: &mut Archive,
) -> io::Result<BTreeMap<String, String>> {
    let mut configuration = BTreeMap::new();
    for path in archive.paths() {
        let Some((_, resource)) = path.split_once("-INF/classes/") else {
            continue;
        };

        if is_spring_config(resource) {
            let text = text_file::read_up_to(&archive.bytes(&path)?[..], text_file::MIB_MAX)
                .map_err(|error| io::Error::other(format!("{path}: {error}")))?;
            configuration.insert(resource.to_owned(), text);
        }
    }

    Ok(configuration)
}

/// The fields of the release's `dujiang.yaml`. A field or variable that the team has set is kept.
pub(super) fn derive_fields(
    project: &Project,
    command: &[String],
    packaged: &[String],
    defaults: spring::Defaults,
) -> Map<String, Value> {
    let mut env = defaults.env;
    // By default, glibc keeps up to eight memory arenas for each core of the host.
    env.insert("MALLOC_ARENA_MAX".to_owned(), "2".to_owned());
    env.extend(project.env.clone());

    let mut fields = project.document.clone();
    fields.insert("env".to_owned(), json!(env));
    fields.insert("files".to_owned(), json!(packaged));
    fields.entry("probe").or_insert(json!(defaults.probe));
    fields
        .entry("start_timeout_s")
        .or_insert(json!(START_TIMEOUT_S));

    if defaults.is_worker {
        let worker = json!({
            "command": command,
            "instances": fields.remove("instances"),
            "singleton": fields.get("singleton"),
        });
        fields.remove("command");
        fields.entry("processes").or_insert(Value::Null)["java"] = worker;
    } else {
        fields.insert("command".to_owned(), json!(command));
    }

    fields
}
