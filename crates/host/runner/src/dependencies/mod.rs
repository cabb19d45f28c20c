//! The steps that precede a project's own: the installation of its dependencies, and its build command.

mod locks;
mod runtimes;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use dujiang_release::mirror::{NPM, PYPI, PackageMirrorSpec};
use dujiang_release::project::{BUILD_STEP, BuildStep, NODE_DIR, PYTHON_DIR, Project};
use dujiang_service::files::SYSTEM_ROOTS;

use crate::error::RunError;

const PIP_SCRIPT: &str = concat!(
    "check_locked() { /usr/bin/python3 -I - <<'END'\n",
    include_str!("locked.py"),
    "END\n}\nrelocate() { /usr/bin/python3 -I - <<'END'\n",
    include_str!("relocate.py"),
    "END\n}\n",
    include_str!("pip.sh"),
);

struct PackageManager {
    name: &'static str,
    /// The project file whose presence selects this package manager, such as `package.json`.
    manifest: &'static str,
    /// The directory into which the package manager installs. The directory is cached for the next run.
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
        script: PIP_SCRIPT,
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

/// Fails if the files in `dir` pin a dependency or runtime version that the build would not honor. A project with a
/// container image is not checked, because the image has its own versions.
///
/// `command` creates a `Command` with the build's environment.
pub(crate) fn check_pins(
    project: &Project,
    dir: &Path,
    command: &dyn Fn(&str) -> Command,
) -> Result<(), RunError> {
    if project.has_image() {
        return Ok(());
    }

    locks::check(dir, project.build.as_deref().unwrap_or_default())?;
    runtimes::check(dir, command)
}

/// Prepends steps to the project's pipeline: pip and npm installations, if `dir` has their manifests, and then the
/// project's build command. A project with a container image gets no installation steps.
pub(crate) fn add_steps(project: &mut Project, dir: &Path) {
    let replaces_npm = locks::replaces_npm(dir, project.build.as_deref().unwrap_or_default());
    let has_image = project.has_image();
    let definition = &mut project.pipeline;
    let mut steps = Vec::new();
    for manager in MANAGERS {
        let is_replaced = manager.dir == NODE_DIR && replaces_npm;
        if !has_image && !is_replaced && dir.join(manager.manifest).is_file() {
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

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// The names of the steps of a project with these empty files, or the error.
    fn plan(files: &[&str], yaml: &str) -> String {
        let dir = tempfile::tempdir().unwrap();
        for file in files {
            fs::write(dir.path().join(file), "").unwrap();
        }

        let mut project = Project::parse(&format!("name: a\ncommand: [a]\n{yaml}")).unwrap();
        if let Err(error) = check_pins(&project, dir.path(), &|program| Command::new(program)) {
            return error.to_string();
        }

        add_steps(&mut project, dir.path());
        let steps = project.pipeline.steps.iter();
        let names: Vec<&str> = steps.map(|step| step.name.as_str()).collect();
        format!("steps: {}.", names.join(" "))
    }

    #[test]
    fn never_ignores_a_lock_file() {
        let pnpm = ["package.json", "pnpm-lock.yaml"];
        for (files, yaml, expected) in [
            (
                &["package.json", "package-lock.json"][..],
                "",
                "steps: npm.",
            ),
            (&pnpm, "", "npm does not install from pnpm-lock.yaml"),
            (&pnpm, "build: cat pnpm-lock.yaml", "npx --yes pnpm@10"),
            (&pnpm, "build: echo pnpm is missing", "npx --yes pnpm@10"),
            (&pnpm, "build: pnpm -v; npm install", "npx --yes pnpm@10"),
            (&pnpm, "build: npx pnpm@9 install", "steps: build."),
            (&pnpm, "image: registry.example/a", "steps: ."),
            (
                &["package.json", "package-lock.json", "yarn.lock"],
                "",
                "yarn.lock",
            ),
            (
                &["package.json", "bun.lockb"],
                "build: npx yarn",
                "bun.lockb",
            ),
            (&["uv.lock"], "", "uv export"),
            (&["poetry.lock"], "", "poetry export"),
            (&["Pipfile.lock"], "", "pipenv requirements"),
            (&["uv.lock", "requirements.txt"], "", "steps: pip."),
        ] {
            let outcome = plan(files, yaml);
            assert!(outcome.contains(expected), "{files:?} {yaml}: {outcome}");
        }
    }

    /// A build backend that needs no index. Its editable wheel has a path and an import hook, which are the two forms that
    /// setuptools, Hatch, Flit and Poetry write.
    const BACKEND: &str = r#"
import os, zipfile

def build_editable(wheel_directory, config_settings=None, metadata_directory=None):
    with zipfile.ZipFile(f"{wheel_directory}/lib-1.0-py3-none-any.whl", "w") as wheel:
        wheel.writestr("lib.pth", f"{os.getcwd()}/plain\nimport finder\n")
        wheel.writestr("finder.py", f"import sys\nsys.path.append({os.getcwd() + '/hooked'!r})\n")
        wheel.writestr("lib-1.0.dist-info/METADATA", "Metadata-Version: 2.1\nName: Lib\nVersion: 1.0\n")
        wheel.writestr("lib-1.0.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr("lib-1.0.dist-info/RECORD", "")
    return "lib-1.0-py3-none-any.whl"
"#;

    #[test]
    #[ignore = "extended: runs pip twice"]
    fn editable_requirement_works_at_another_path_and_matches_the_lock_file() {
        let root = tempfile::tempdir().unwrap();
        let [build, run] = ["build", "run"].map(|name| root.path().join(name));
        let lock = |version: &str| format!("[[package]]\nname = 'lib'\nversion = '{version}'");
        let system =
            "[build-system]\nrequires = []\nbuild-backend = 'backend'\nbackend-path = ['.']";
        for (name, text) in [
            ("requirements.txt", "-e ./lib"),
            ("lib/pyproject.toml", system),
            ("lib/backend.py", BACKEND),
            ("lib/plain/first.py", ""),
            ("lib/hooked/second.py", ""),
        ] {
            let path = build.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }

        let install = |version: &str| {
            fs::write(build.join("uv.lock"), lock(version)).unwrap();
            let mut shell = Command::new("sh");
            shell.args(["-ec", PIP_SCRIPT]).current_dir(&build);
            shell
                .env("PIP_INDEX_URL", "unused")
                .env("PIP_NO_INDEX", "1");
            let output = shell.output().unwrap();
            (
                output.status.success(),
                String::from_utf8(output.stderr).unwrap(),
            )
        };

        let (is_installed, errors) = install("0.9");
        assert!(
            !is_installed && errors.contains("uv.lock pins Lib 0.9"),
            "{errors}"
        );
        let (is_installed, errors) = install("1.0.0");
        assert!(is_installed, "{errors}");

        fs::rename(&build, &run).unwrap();
        let mut python = Command::new(run.join(".venv/bin/python3"));
        let status = python.args(["-c", "import first, second"]).status();
        assert!(status.unwrap().success());
    }
}
