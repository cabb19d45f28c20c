//! What cannot be translated.

use std::path::PathBuf;
use std::{fmt, io};

use dujiang_runner::ImageError;
use dujiang_standards::ExportError;

const SAVE_IMAGE: &str =
    "build the image, write it to a file with `docker save`, and give that file with --images";

/// One reason, with its remedy.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum Problem {
    #[error("cannot read {0}: {1}")]
    Read(PathBuf, io::Error),
    #[error("{0}")]
    Syntax(String),
    #[error("the variable {0} has no value; set it in .env, or in your shell")]
    Unset(String),
    #[error("the file has no service {0}")]
    UnknownContainer(String),
    #[error(
        "`{0}` is misspelled, or cannot be translated; correct that, or remove it if the program can do without it"
    )]
    Unsupported(String),
    #[error("`{0}` has a value that Compose does not define")]
    Invalid(&'static str),
    #[error("{0} is no valid name; use up to 32 letters, digits and hyphens, with a letter first")]
    Name(String),
    #[error(
        "{0} is also the name of another application or service; rename one, or leave one out with --skip"
    )]
    SameName(String),
    #[error(
        "the platform does not run {0} as an application; see \"Other middleware\" in docs/applications/compose.md, and leave it out with --skip"
    )]
    Middleware(String),
    #[error(
        "{0} is missing; create it, build the project as for `docker compose build`, or leave the service out with --skip"
    )]
    Missing(PathBuf),
    #[error("the Dockerfile needs Docker for `{0}`; {SAVE_IMAGE}")]
    NeedsBuild(String),
    #[error(
        "the command is not `java [OPTION...] -jar FILE [--NAME=VALUE...]` with a file of the project; {SAVE_IMAGE}"
    )]
    JavaCommand,
    #[error(
        "cannot get the image {0}: {1}; --images must name an archive of `docker save` with that image"
    )]
    Image(String, ImageError),
    #[error("the first start would run {0}; only *.sql files can be loaded")]
    InitScript(PathBuf),
    #[error("the path {0} {1}")]
    Path(String, dujiang_api::application::paths::PathError),
    #[error(
        "{0} has files, and the program may write there; add `:ro` if it only reads them, or else move them away, and copy them in after the deployment"
    )]
    AmbiguousVolume(PathBuf),
    #[error(
        "the volume {0} is also used by {1}, but applications share no files; let one application serve the files, or add `:ro` to both"
    )]
    SharedVolume(String, String),
    #[error("{0} is outside the project; copy it beside the Compose file, or use a named volume")]
    HostPath(PathBuf),
    #[error("the rows of Nacos: {0}")]
    Documents(#[from] ExportError),
}

/// Each problem, with the name of its container or file.
#[derive(Debug, thiserror::Error)]
pub struct Untranslatable(pub Vec<(String, Problem)>);

impl fmt::Display for Untranslatable {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("nothing was imported:")?;
        self.0
            .iter()
            .try_for_each(|(place, problem)| write!(formatter, "\n  {place}: {problem}"))
    }
}
