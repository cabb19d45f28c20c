//! The step that runs `mvn package`, and the settings with which every step finds the mirror and the local repository.

use std::path::Path;
use std::{fs, io};

use dujiang_artifact::read_text;
use dujiang_release::java::POM_FILE;
use dujiang_release::project::{BuildStep, MAVEN_STEP, Project};

use crate::error::JavaError;

/// The first build of a large project downloads several hundred libraries.
pub(super) const TIMEOUT_S: u64 = 1_800;
pub(super) const QUOTED_LINES: usize = 4;
/// A wrapper that was checked out on Windows has carriage returns, and is not executable.
const SCRIPT: &str = r#"
maven=mvn
if [ -f mvnw ] && [ -f .mvn/wrapper/maven-wrapper.properties ]; then
  sed -i 's/\r$//' mvnw && chmod +x mvnw && maven=./mvnw
fi
command -v $maven >/dev/null || { echo "the host has no Maven; an operator must run apt-get install maven"; exit 1; }
exec bash -o pipefail -c '"$0" "$@" 2>&1 | tee "$TMPDIR/maven.log"' $maven"#;

/// The step that builds the modules of all `applications` in `dir`. `None` without a `pom.xml`, and if each Java application
/// has its own `build` command, an image or a ready archive.
pub(crate) fn step(applications: &[Project], dir: &Path) -> Option<BuildStep> {
    let needs_maven = |project: &&Project| {
        let module = dir.join(project.module.as_deref().unwrap_or_default());
        project.java.is_some()
            && project.build.is_none()
            && !project.has_image()
            && project.ready_archive().is_none()
            && module.join(POM_FILE).is_file()
    };
    let built: Vec<&Project> = applications.iter().filter(needs_maven).collect();
    if built.is_empty() {
        return None;
    }

    let java = built
        .iter()
        .find_map(|project| project.java.clone())
        .unwrap_or_default();
    // Without `--update-snapshots`, Maven remembers for a day that the mirror lacked a library.
    let mut arguments = vec![
        "--batch-mode",
        "--no-transfer-progress",
        "--update-snapshots",
    ];
    if !java
        .maven_args
        .iter()
        .any(|argument| argument.starts_with("-DskipTests"))
    {
        arguments.push("-DskipTests");
    }

    let modules: Option<Vec<&str>> = built
        .iter()
        .map(|project| project.module.as_deref())
        .collect();
    let modules = modules.map(|modules| modules.join(","));
    if let Some(modules) = &modules {
        arguments.extend(["--also-make", "--projects", modules]);
    }
    arguments.extend(java.maven_args.iter().map(String::as_str));

    let quoted: Vec<String> = arguments
        .iter()
        .map(|word| format!("'{}'", word.replace('\'', r"'\''")))
        .collect();
    Some(BuildStep {
        timeout_s: TIMEOUT_S,
        ..BuildStep::script(
            MAVEN_STEP,
            &format!("{SCRIPT} {} package", quoted.join(" ")),
        )
    })
}

/// Writes Maven's user settings into the work directory `work`. The `mirror` replaces every remote repository that a
/// project names, because the sandbox can reach no other server.
pub(crate) fn write_settings(work: &Path, mirror: &str) -> io::Result<()> {
    let escape = |text: &str| text.replace('&', "&amp;").replace('<', "&lt;");
    let settings = format!(
        "<settings><localRepository>{}/maven-repository</localRepository><mirrors><mirror>\
         <id>dujiang</id><mirrorOf>external:*</mirrorOf><url>{}</url></mirror></mirrors></settings>",
        escape(&work.to_string_lossy()),
        escape(mirror)
    );

    let dir = work.join("home/.m2");
    fs::create_dir_all(&dir)?;
    fs::write(dir.join("settings.xml"), settings)
}

/// The value of `MAVEN_OPTS`. Java ignores `HOME`, and the optimizing compiler does not pay off during a build.
pub(crate) fn jvm_options(work: &Path) -> String {
    format!(
        "-Duser.home={}/home -XX:TieredStopAtLevel=1",
        work.display()
    )
}

/// The first errors that the failed step has printed, with paths relative to `project_dir`.
pub(crate) fn reported_error(work: &Path, project_dir: &Path) -> Option<JavaError> {
    let output = read_text(&work.join("tmp/maven.log")).ok()?;
    let lines = output
        .lines()
        .filter_map(|line| line.split_once("[ERROR] ").or(line.split_once("[FATAL] ")));
    let errors: Vec<&str> = lines
        .map(|(_, error)| error.trim())
        .take_while(|error| !error.is_empty())
        .take(QUOTED_LINES)
        .collect();

    let errors = errors
        .join(" ")
        .replace(&*project_dir.join("").to_string_lossy(), "");
    (!errors.is_empty()).then_some(JavaError::Maven { errors })
}

/// The file name, `ARTIFACT-VERSION.jar`, under which other modules package the module that Maven has built in `dir`.
pub(super) fn built_jar(dir: &Path) -> Option<String> {
    let properties = read_text(&dir.join("target/maven-archiver/pom.properties")).ok()?;
    let property = |prefix| {
        properties
            .lines()
            .find_map(|line| line.strip_prefix(prefix))
    };
    Some(format!(
        "{}-{}.jar",
        property("artifactId=")?,
        property("version=")?
    ))
}
