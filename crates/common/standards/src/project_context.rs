//! What the check of one file must know about the other files of its project. Each of those files is parsed once.

use std::collections::BTreeMap;

use dujiang_release::applications;
use dujiang_release::project::{PROJECT_FILE, Project};
use dujiang_sbom::{Inventory, cyclonedx};

/// The name of each shipped service class, and whether the class gives applications a JDBC URL.
const CLASSES: &[(&str, bool)] = include!(concat!(env!("OUT_DIR"), "/classes.rs"));
const JDBC_PREFIX: &str = "jdbc:";

pub(crate) struct ProjectContext<'a> {
    /// The texts of the project's files, by path.
    pub(crate) files: &'a BTreeMap<String, String>,
    /// For each application, the directory of its module, and whether its SQL is for a service.
    modules: Vec<(String, bool)>,
    /// The libraries that the SBOMs of each directory list.
    sboms: BTreeMap<&'a str, Inventory>,
}

/// The directory of `path` with its final slash, which is empty for the project's root.
pub(crate) fn directory_of(path: &str) -> &str {
    path.trim_end_matches(|character| character != '/')
}

pub(crate) fn is_sbom(path: &str) -> bool {
    path.to_ascii_lowercase().ends_with(".cdx.json")
}

impl<'a> ProjectContext<'a> {
    /// Skips a file that cannot be parsed, because the check of that file reports the error.
    pub(crate) fn new(files: &'a BTreeMap<String, String>) -> Self {
        let text = files.get(PROJECT_FILE);
        let applications = text.and_then(|text| applications::split(text).ok());
        let modules = applications.iter().flatten().map(|application| {
            let module = application.module.as_ref().map(|name| format!("{name}/"));
            let module = module.unwrap_or_default();
            let is_for_service = has_sql_for_a_service(application, &module, files);
            (module, is_for_service)
        });

        let mut sboms = BTreeMap::<&str, Inventory>::new();
        for (path, text) in files.iter().filter(|(path, _)| is_sbom(path)) {
            let document = serde_json::from_str(text).unwrap_or_default();
            let found = cyclonedx::read(&document).unwrap_or_default();
            sboms
                .entry(directory_of(path))
                .or_default()
                .add(path, found);
        }

        Self {
            files,
            modules: modules.collect(),
            sboms,
        }
    }

    /// Whether the migration at `path` is for a service with another dialect of SQL than PostgreSQL's.
    pub(crate) fn is_for_a_service(&self, path: &str) -> bool {
        let is_owner = |module: &str| !module.is_empty() && path.starts_with(module);
        let has_owner = self.modules.iter().any(|(module, _)| is_owner(module));
        let mut users = self
            .modules
            .iter()
            .filter(|(module, _)| !has_owner || is_owner(module));
        !self.modules.is_empty() && users.all(|(_, is_for_service)| *is_for_service)
    }

    /// The libraries in the nearest SBOM beside or above the file at `path`.
    pub(crate) fn sbom_for(&self, path: &str) -> Option<&Inventory> {
        let mut ends = path.rmatch_indices('/').map(|(at, _)| at + 1).chain([0]);
        ends.find_map(|end| self.sboms.get(&path[..end]))
    }
}

/// Whether `application` uses a service that speaks SQL or an embedded SQLite, and no PostgreSQL. For SQLite, and for a
/// class that is not shipped, only a JDBC URL in the files of `module` shows that.
fn has_sql_for_a_service(
    application: &Project,
    module: &str,
    files: &BTreeMap<String, String>,
) -> bool {
    let uses = application.template().uses;
    if application.database.is_some() {
        return false;
    }

    let configurations = files
        .iter()
        .filter(|(path, _)| path.starts_with(module) && crate::spring::profile_of(path).is_some());
    let urls: Vec<&str> = configurations
        .map(|(_, text)| text)
        .chain(application.env.values())
        .flat_map(|text| text.lines())
        .filter(|line| !line.trim_start().starts_with('#'))
        .flat_map(|line| line.split(JDBC_PREFIX).skip(1))
        // In YAML, `jdbc:` can also be a key.
        .filter(|url| url.starts_with(|first: char| first.is_ascii_alphabetic()))
        .collect();

    let speaks_sql = |class: &Option<String>| {
        let shipped = CLASSES
            .iter()
            .find(|(name, _)| Some(*name) == class.as_deref());
        shipped.map_or(!urls.is_empty(), |(_, has_jdbc)| *has_jdbc)
    };
    let has_url = |scheme| urls.iter().any(|url| url.starts_with(scheme));
    (uses.values().any(speaks_sql) || has_url("sqlite:")) && !has_url("postgresql:")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn migrations_for_sqlite_are_not_read_as_postgresql() {
        let project = Project::parse("name: a").unwrap();
        for (url, expected) in [("sqlite:db/a.db", true), ("postgresql://db/a", false)] {
            let path = "src/main/resources/application.properties".to_owned();
            let files = [(path, format!("spring.datasource.url=jdbc:{url}"))].into();
            assert_eq!(has_sql_for_a_service(&project, "", &files), expected);
        }
    }
}
