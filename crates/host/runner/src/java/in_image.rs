//! Gives a JVM in a root image the defaults of a Java application.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use dujiang_api::application::instances::IMAGE_DIR;
use dujiang_release::java::JAVA_DIR;
use dujiang_release::project::Project;
use serde_json::json;

use super::assembly::{default_options, derive_fields};
use super::{SpringProgram, spring};
use crate::assembly::Assembly;
use crate::error::RunError;

/// Every JVM reads this variable, whatever script starts the JVM.
const OPTIONS_VARIABLE: &str = "JAVA_TOOL_OPTIONS";

/// Derives the application in `dir` that runs `command` in an image with these `files` and `variables`.
/// `project` has the image's other settings already.
pub(crate) fn assemble(
    project: &Project,
    dir: &Path,
    files: &[PathBuf],
    variables: &BTreeMap<String, String>,
    command: &[String],
) -> Result<Assembly, RunError> {
    let found = SpringProgram::among(files)?;
    let defaults = found.as_ref().map_or_default(|program| {
        spring::defaults(project, &program.library_names(), &program.configuration)
    });
    let program = found.unwrap_or_default();

    // The archive leaves the dependency layer, so that the standards examine it, and a new version is a small package.
    let mut mounts = project.mounts.clone();
    if let Some(path) = &program.archive
        && let Ok(relative) = path.strip_prefix(dir.join(IMAGE_DIR))
        && let Some(name) = relative.file_name()
    {
        let own = format!("{JAVA_DIR}/{}", name.display());
        fs::create_dir_all(dir.join(JAVA_DIR))?;
        fs::rename(path, dir.join(&own))?;
        File::create(path)?;
        mounts
            .entry(format!("/{}", relative.display()))
            .or_insert(own);
    }

    // An image can have a JVM that is older than these options.
    let mut options = vec!["-XX:+IgnoreUnrecognizedVMOptions".to_owned()];
    options.extend(default_options(project));
    options.extend(
        project
            .env
            .get(OPTIONS_VARIABLE)
            .or(variables.get(OPTIONS_VARIABLE))
            .cloned(),
    );

    let mut fields = derive_fields(project, command, &project.files, defaults);
    fields["env"][OPTIONS_VARIABLE] = options.join(" ").into();
    fields.insert("mounts".to_owned(), json!(mounts));
    Ok(Assembly {
        configuration: program.configuration,
        ..Assembly::derive(fields, dir)?
    })
}
