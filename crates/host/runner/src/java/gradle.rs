//! The step that runs `gradle assemble`, and the settings with which every step finds the mirror.

use std::path::{Path, PathBuf};
use std::{fs, io};

use dujiang_artifact::read_text;
use dujiang_release::java::{GRADLE_FILES, POM_FILE};
use dujiang_release::project::{BuildStep, GRADLE_STEP, Project};

use super::maven::{QUOTED_LINES, TIMEOUT_S};
use crate::error::JavaError;

/// The directory of a module into which Gradle writes its archives.
pub(super) const ARCHIVE_DIR: &str = "build/libs";
/// The wrapper does not run, because it downloads Gradle from a server that is no Maven repository.
const SCRIPT: &str = r#"
PATH=$PATH:/opt/dujiang/gradle/bin
command -v gradle >/dev/null || { echo "the host has no Gradle; an operator must install Gradle into /opt/dujiang/gradle"; exit 1; }
exec bash -o pipefail -c 'gradle --no-daemon --console=plain assemble 2>&1 | tee "$TMPDIR/gradle.log"'"#;

/// The step that builds the Gradle project in `dir`. `None` for a Maven project, and if each Java application has its own
/// `build` command, its own `command` or a ready archive.
pub(crate) fn step(applications: &[Project], dir: &Path) -> Option<BuildStep> {
    let needs_gradle = |project: &Project| {
        let module = dir.join(project.module.as_deref().unwrap_or_default());
        let archive = project.java.as_ref().and_then(|java| java.archive.as_ref());
        project.needs_java_command()
            && project.build.is_none()
            && !archive.is_some_and(|name| module.join(name).is_file())
            && !module.join(POM_FILE).is_file()
    };

    let is_gradle_project = GRADLE_FILES.iter().any(|name| dir.join(name).is_file());
    (is_gradle_project && applications.iter().any(needs_gradle)).then(|| BuildStep {
        timeout_s: TIMEOUT_S,
        ..BuildStep::script(GRADLE_STEP, SCRIPT)
    })
}

/// The value of `GRADLE_USER_HOME`, which keeps the downloaded libraries for the next run in `work`.
pub(crate) fn user_home(work: &Path) -> PathBuf {
    work.join("gradle")
}

/// Makes the `mirror` replace every remote repository, also those of plugins.
pub(crate) fn write_settings(work: &Path, mirror: &str) -> io::Result<()> {
    let dir = user_home(work).join("init.d");
    fs::create_dir_all(&dir)?;
    fs::write(dir.join("mirror.txt"), mirror)?;
    fs::write(dir.join("mirror.gradle"), include_str!("mirror.gradle"))
}

/// The first failure that the failed step has printed. A compiler's errors come before Gradle's own summary.
pub(crate) fn reported_error(work: &Path, project_dir: &Path) -> Option<JavaError> {
    let output = read_text(&work.join("tmp/gradle.log")).ok()?;
    let (before, summary) = output.split_once("* What went wrong:")?;
    let errors: Vec<&str> = before
        .lines()
        .filter(|line| line.contains(": error: ") || line.starts_with("e: "))
        .chain(
            summary
                .trim_start()
                .lines()
                .take_while(|line| !line.is_empty()),
        )
        .map(str::trim)
        .take(QUOTED_LINES)
        .collect();

    let errors = errors
        .join(" ")
        .replace(&*project_dir.join("").to_string_lossy(), "");
    Some(JavaError::Gradle { errors })
}

/// The file names of the archives that Gradle has built for the module in `dir`.
pub(super) fn archives(dir: &Path) -> impl Iterator<Item = String> {
    let entries = fs::read_dir(dir.join(ARCHIVE_DIR)).into_iter().flatten();
    entries
        .flatten()
        .map(|entry| entry.file_name().display().to_string())
}
