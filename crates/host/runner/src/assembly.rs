//! An application that a build has made ready to be packaged.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dujiang_artifact::read_text;
use dujiang_release::procfile::PROCFILE;
use dujiang_release::project::{PROJECT_FILE, ParseError, Project};
use dujiang_service::files;
use serde_json::{Map, Value};

use crate::error::RunError;

/// The directory of an application: its module, or else the whole project.
pub(crate) fn module_dir(project_dir: &Path, project: &Project) -> PathBuf {
    project_dir.join(project.module.as_deref().unwrap_or_default())
}

/// The text of the Procfile in `dir`; `None` if there is no Procfile.
pub(crate) fn read_procfile(dir: &Path) -> Result<Option<String>, RunError> {
    files::if_exists(read_text(&dir.join(PROCFILE))).map_err(|error| RunError::Read {
        name: PROCFILE.to_owned(),
        error,
    })
}

pub(crate) struct Assembly {
    pub(crate) project: Project,
    /// Spring's configuration files after Maven's filtering, by their path on the class path.
    pub(crate) configuration: BTreeMap<String, String>,
}

impl Assembly {
    /// The application in `dir` whose release has a `dujiang.yaml` with these `fields`.
    pub(crate) fn derive(mut fields: Map<String, Value>, dir: &Path) -> Result<Self, RunError> {
        let invalid = |error: ParseError| RunError::InvalidProject {
            file: PROJECT_FILE,
            cause: error.cause,
        };
        fields.retain(|name, _| name != "java" && name != "module");
        let mut project = Project::from_document(fields).map_err(invalid)?;
        project
            .complete(read_procfile(dir)?.as_deref(), false)
            .map_err(invalid)?;

        Ok(Self {
            project,
            configuration: BTreeMap::new(),
        })
    }
}
