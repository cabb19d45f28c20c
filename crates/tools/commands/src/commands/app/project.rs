//! Reads a project's `dujiang.yaml`, and holds the templates of new projects.

use std::path::Path;
use std::{fs, io};

use dujiang_release::applications;
use dujiang_release::java::build_files;
use dujiang_release::procfile::PROCFILE;
use dujiang_release::project::{PROJECT_FILE, Project};
use dujiang_service::{files, text_file};
use dujiang_types::{AppId, Failure, Scope};

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub(super) enum Template {
    /// Python with psycopg; needs python3-psycopg on the hosts
    Python,
    /// Java with JDBC; needs default-jdk-headless and libpostgresql-jdbc-java on the hosts
    Java,
    /// Rust with axum and tokio-postgres
    Rust,
}

impl Template {
    /// Creates a new project for `dujiang app new`: the directory `name` with the template's files, in which the
    /// application's name and hostname are filled in. Fails if the directory exists.
    pub(super) fn create(self, name: &AppId, scope: &Scope) -> Result<(), Failure> {
        let files: &[_] = match self {
            Self::Python => &[
                (
                    PROJECT_FILE,
                    include_str!("../../../templates/python/dujiang.yaml"),
                ),
                ("app.py", include_str!("../../../templates/python/app.py")),
            ],
            Self::Java => &[
                (
                    PROJECT_FILE,
                    include_str!("../../../templates/java/dujiang.yaml"),
                ),
                ("App.java", include_str!("../../../templates/java/App.java")),
            ],
            Self::Rust => &[
                (
                    PROJECT_FILE,
                    include_str!("../../../templates/rust/dujiang.yaml"),
                ),
                (
                    ".gitignore",
                    include_str!("../../../templates/rust/gitignore"),
                ),
                (
                    "Cargo.toml",
                    include_str!("../../../templates/rust/Cargo.toml.in"),
                ),
                (
                    "src/main.rs",
                    include_str!("../../../templates/rust/main.rs"),
                ),
            ],
        };

        let dir = Path::new(name.as_str());
        fs::create_dir(dir).map_err(Failure::file("create", dir))?;
        for (file, text) in files {
            let path = dir.join(file);
            let text = text
                .replace(
                    "APPLICATION_NAME.localhost",
                    &format!("{name}{}", local_domain(scope)),
                )
                .replace("APPLICATION_NAME", name.as_str());
            fs::create_dir_all(files::parent(&path))
                .and_then(|()| fs::write(&path, text))
                .map_err(Failure::file("write", &path))?;
        }

        Ok(())
    }
}

/// What follows the name in the default hostname of a new application: `.ENVIRONMENT.PROJECT.TENANT.localhost`, or
/// `.localhost` in the built-in scope. Applications of the same name in different scopes thus get different hostnames.
pub(super) fn local_domain(scope: &Scope) -> String {
    let mut labels = vec!["localhost"];
    if !scope.is_built_in() {
        labels.extend(scope.segments());
    }
    labels.push("");

    labels.reverse();
    labels.join(".")
}

/// Reads a project that has one application with its own command, and so can be used without a build on the platform.
pub(crate) fn read(dir: &Path) -> Result<Project, Failure> {
    read_all(dir)?
        .pop()
        .filter(|project| !project.is_derived && project.module.is_none() && !project.needs_assembly())
        .ok_or_else(|| {
            Failure::usage("this command needs a dujiang.yaml with `command`, and without `applications`, `module`, `root_image` or `static`")
                .hint("`dujiang app deploy` and pipelines can build this project")
        })
}

/// Reads the applications of the project in `dir`. There is at least one, and all have the same `environment`.
pub(crate) fn read_all(dir: &Path) -> Result<Vec<Project>, Failure> {
    let path = dir.join(PROJECT_FILE);
    let text = text_file::read(&path).map_err(|error| {
        let is_missing = error.kind() == io::ErrorKind::NotFound;
        let failure = Failure::file("read", &path)(error);
        if is_missing {
            failure.hint("`dujiang app new NAME` creates a project")
        } else {
            failure
        }
    })?;
    let procfile = dir.join(PROCFILE);
    let procfile =
        files::if_exists(text_file::read(&procfile)).map_err(Failure::file("read", &procfile))?;

    let is_java = build_files().any(|name| dir.join(name).is_file());
    applications::parse(&text, procfile.as_deref(), is_java)
        .map_err(|error| Failure::usage(format!("{}: {error}", path.display())))
}
