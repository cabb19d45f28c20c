//! The errors of a pipeline run, which its log and status show.

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;

use dujiang_artifact::ArtifactError;

/// Why a child process did not succeed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ProcessError {
    #[error("cannot start {program}: {error}")]
    Start { program: String, error: io::Error },
    #[error(transparent)]
    Wait(#[from] io::Error),
    #[error("it ended with {status}")]
    Failed { status: ExitStatus },
    #[error("it was killed after its timeout of {seconds} s")]
    TimedOut { seconds: u64 },
}

/// Why a branch cannot be resolved, or a commit checked out.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum GitError {
    #[error("cannot run git: {error}")]
    Start { error: io::Error },
    #[error("{stderr}")]
    Failed { stderr: String },
    #[error("git did not respond in time")]
    TimedOut,
    #[error("cannot read {url}: {cause}")]
    Unreadable { url: String, cause: Box<Self> },
    #[error("{url} has no branch {branch}")]
    NoBranch { url: String, branch: String },
    #[error("git {subcommand}: {cause}")]
    Checkout {
        subcommand: String,
        cause: ProcessError,
    },
    #[error("the commit has no valid time")]
    InvalidTime,
}

/// Why a Java application cannot be built or assembled.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum JavaError {
    #[error(
        "the host has no JDK {wanted} in /usr/lib/jvm; set java.version to one of [{installed}], or ask an operator to install that JDK"
    )]
    NoJdk { wanted: u16, installed: String },
    #[error("Maven has no repository; an operator must create the PackageMirror named maven")]
    NoMirror,
    #[error("Maven reports: {errors}")]
    Maven { errors: String },
    #[error("Gradle reports: {errors}")]
    Gradle { errors: String },
    #[error(
        "{name} needs one executable JAR or WAR in its directory target or build/libs, but has {count}; set `module` or `java.archive` in dujiang.yaml"
    )]
    ArchiveCount { name: String, count: usize },
    #[error(
        "{name} has no Main-Class; package it with the goal repackage of spring-boot-maven-plugin, or set `command`"
    )]
    NotExecutable { name: String },
    #[error("cannot download {url}: {cause}")]
    Download { url: String, cause: String },
    #[error("{url} does not have the expected SHA-256; an operator must check the mirror")]
    AlteredDownload { url: String },
}

/// Why an image cannot become a directory.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ImageError {
    #[error("cannot run {program}: {error}; install the packages skopeo and umoci")]
    Start {
        program: &'static str,
        error: io::Error,
    },
    #[error("{program} reports: {stderr}")]
    Failed {
        program: &'static str,
        stderr: String,
    },
    #[error(
        "the image is for {found}, but this machine needs {needed}; ask for an image of that platform"
    )]
    Platform { found: String, needed: &'static str },
    #[error("the image has neither ENTRYPOINT nor CMD; set `command`")]
    NoCommand,
    #[error("the image's configuration is invalid: {0}")]
    Configuration(#[from] serde_json::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Why a run, or one of its steps, failed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum RunError {
    #[error("invalid job: {error}")]
    InvalidJob { error: serde_json::Error },
    #[error("cannot prepare {dir}: {error}")]
    Prepare { dir: PathBuf, error: io::Error },
    #[error("cannot empty {dir}: {error}")]
    Clean { dir: PathBuf, error: io::Error },
    #[error("the uploaded source is missing; deploy again")]
    NoSource,
    #[error("cannot record the progress: {error}")]
    Progress { error: io::Error },
    #[error("step {name} failed: {cause}")]
    Step { name: String, cause: Box<Self> },
    #[error("cannot read {name}: {error}")]
    Read { name: String, error: io::Error },
    #[error("{file}: {cause}")]
    InvalidProject { file: &'static str, cause: String },
    #[error(
        "{file} needs {program} {wanted}, but the host has {installed}; allow that version in {file}, or deploy an image"
    )]
    RuntimeVersion {
        file: &'static str,
        program: &'static str,
        wanted: String,
        installed: String,
    },
    #[error(
        "{file} needs {program}, which the host does not have; ask an operator to install it, or deploy an image"
    )]
    RuntimeMissing {
        file: &'static str,
        program: &'static str,
    },
    #[error(
        "npm does not install from {file}; start `build` in dujiang.yaml with `{command}`, or replace {file} with a package-lock.json"
    )]
    NodeLock {
        file: &'static str,
        command: &'static str,
    },
    #[error(
        "pip does not install from {file}; run `{command} > requirements.txt`, and deploy again"
    )]
    PythonLock {
        file: &'static str,
        command: &'static str,
    },
    #[error("{0}")]
    Sources(dujiang_standards::DirectoryError),
    #[error(
        "dujiang.yaml has the applications {names}; set the pipeline's source.application to one of them"
    )]
    UnknownApplication { names: String },
    #[error(transparent)]
    Java(#[from] JavaError),
    #[error("root_image: {0}")]
    Image(#[from] ImageError),
    #[error("static.dir: {dir} has no index.html; name the directory with the built pages")]
    NoIndex { dir: String },
    #[error("{count} tests failed")]
    TestsFailed { count: u32 },
    #[error("{name}: {cause}")]
    TestReport { name: String, cause: io::Error },
    #[error("{finding}")]
    Standards { finding: String },
    #[error("no port is free: {error}")]
    NoFreePort { error: io::Error },
    #[error("{program}: {cause}")]
    Setup {
        program: String,
        cause: ProcessError,
    },
    #[error("`{program} {arguments}` did not start listening")]
    NotListening { program: String, arguments: String },
    #[error(transparent)]
    Rulebook(#[from] serde_json::Error),
    #[error(transparent)]
    Artifact(#[from] ArtifactError),
    #[error(transparent)]
    Git(#[from] GitError),
    #[error(transparent)]
    Process(#[from] ProcessError),
    #[error(transparent)]
    Io(#[from] io::Error),
}
