//! Runs a pipeline on a host: checkout, the project's steps, standards and packaging.
//!
//! The agent starts one runner process for each run, in a sandbox. The runner opens the run's log, progress and package as
//! root, and then becomes the pipeline's own user. Steps can therefore neither read the platform's files nor alter the record.

mod assembly;
mod built_tree;
mod dependencies;
mod error;
mod front_end;
mod git;
pub mod image;
mod java;
mod log;
mod run;
mod step;
mod throwaway;

pub use error::{GitError, ImageError, JavaError, ProcessError, RunError};
pub use git::{commit_of, unignored_files};
pub use java::SpringProgram;
pub use run::main;
