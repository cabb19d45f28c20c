//! The steps that precede a project's own: the installation of its dependencies, and its build command.

use std::collections::BTreeMap;
use std::path::Path;

use dujiang_release::mirror::{NPM, PYPI, PackageMirrorSpec};
use dujiang_release::project::{BUILD_STEP, BuildStep, NODE_DIR, PYTHON_DIR, Project};
use dujiang_service::files::SYSTEM_ROOTS;

struct PackageManager {
    name: &'static str,
    /// The file whose presence selects it.
    manifest: &'static str,
    /// Where it installs, which is kept for the next run.
    dir: &'static str,
    script: &'static str,
    mirror: &'static str,
    mirror_variable: &'static str,
    roots_variable: &'static str,
}

const MANAGERS: [PackageManager; 2] = [
    PackageManager {
        name: "pip",
        manifest: "requirements.txt",
        dir: PYTHON_DIR,
        script: include_str!("pip.sh"),
        mirror: PYPI,
        mirror_variable: "PIP_INDEX_URL",
        roots_variable: "PIP_CERT",
    },
    PackageManager {
        name: "npm",
        manifest: "package.json",
        dir: NODE_DIR,
        script: include_str!("npm.sh"),
        mirror: NPM,
        mirror_variable: "NPM_CONFIG_REGISTRY",
        roots_variable: "NODE_EXTRA_CA_CERTS",
    },
];

/// Adds the steps and caches that the files in `dir` call for. An image already has its dependencies.
pub(crate) fn add_steps(project: &mut Project, dir: &Path) {
    let definition = &mut project.pipeline;
    let mut steps = Vec::new();
    for manager in MANAGERS {
        if project.image.is_none() && dir.join(manager.manifest).is_file() {
            steps.push(BuildStep::script(manager.name, manager.script));
            definition.cache.retain(|cached| cached != manager.dir);
            definition.cache.push(manager.dir.to_owned());
        }
    }

    if let Some(command) = &project.build {
        steps.push(BuildStep::script(BUILD_STEP, command));
    }
    definition.steps.splice(..0, steps);
}

/// The environment variables that point the package managers to their mirrors.
pub(crate) fn variables(
    mirrors: &BTreeMap<String, PackageMirrorSpec>,
) -> Vec<(&'static str, &str)> {
    let mut variables = Vec::new();
    for manager in MANAGERS {
        if let Some(mirror) = mirrors.get(manager.mirror) {
            variables.push((manager.mirror_variable, mirror.url.as_str()));
            // pip and Node.js would use their own lists of CAs.
            variables.push((manager.roots_variable, SYSTEM_ROOTS));
        }
    }

    variables
}
