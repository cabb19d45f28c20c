//! The instructions that an agent gives a runner on standard input, and the files of a run.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::build::{BuildRequest, Repository};

/// The name of the file in a run's directory that receives the output of all its steps.
pub const LOG_FILE: &str = "log";
/// The name of the file in a run's directory to which the runner appends one line of JSON for each change of its
/// progress. The last valid line is the current progress.
pub const PROGRESS_FILE: &str = "progress";
/// The name of the file in a run's directory that receives the release package.
pub const PACKAGE_FILE: &str = "package.tar";
/// The name of the file in a run's directory that receives the release's dependency layer.
pub const DEPENDENCIES_FILE: &str = "dependencies.tar";
/// The name of the file in a run's directory that holds the uploaded source archive. The runner deletes the file once
/// it has opened it.
pub const SOURCE_FILE: &str = "source.tar";
/// The part of a workspace that the steps can write.
pub const WORK_DIR: &str = "work";

/// The input of one runner process, which the agent writes to the runner's standard input as JSON.
#[derive(Debug, Serialize, Deserialize)]
pub struct Job {
    /// The user and group ID to which the runner switches if it starts as root.
    pub uid: u32,

    /// The pipeline's directory on the host, which holds the files of its runs.
    pub dir: PathBuf,

    /// The parent of the work directory: `dir`, or a directory that several pipelines share.
    pub workspace: PathBuf,

    /// What the runner must do.
    pub task: Task,
}

/// What a runner process does for its [`Job`]: look up the latest commit of a Git branch, or run a pipeline.
#[derive(Debug, Serialize, Deserialize)]
pub enum Task {
    /// Asks the Git server for the commit at the head of the repository's branch, and prints the commit's ID.
    Resolve(Repository),
    /// Runs the pipeline, and writes the files of the run into this directory.
    Build(PathBuf, Box<BuildRequest>),
}
