//! Finds a Spring Boot program in an archive, or among the files of an image.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use dujiang_artifact::read_text;
use serde_json::Value;

use super::archive::{Archive, library_name};
use super::assembly::{SPRING_LAUNCHERS, is_spring_config, read_spring_config_files};
use super::spring;

/// What the platform needs to know of a Spring Boot program.
#[derive(Debug, Default)]
pub struct SpringProgram {
    /// The configuration files, by their path on the class path.
    pub configuration: BTreeMap<String, String>,
    /// The file names of the libraries.
    pub(super) libraries: Vec<String>,
    /// `None` if the program is unpacked.
    pub(super) archive: Option<PathBuf>,
}

impl SpringProgram {
    /// Reads a JAR or WAR. `None` if it is no Spring Boot program.
    pub fn in_archive(path: &Path) -> io::Result<Option<Self>> {
        let mut archive = Archive::open(path)?;
        if !archive
            .main_class()?
            .is_some_and(|class| class.starts_with(SPRING_LAUNCHERS))
        {
            return Ok(None);
        }

        let paths = archive.paths();
        Ok(Some(Self {
            configuration: read_spring_config_files(&mut archive)?,
            libraries: paths
                .iter()
                .filter_map(|path| library_name(path))
                .map(str::to_owned)
                .collect(),
            archive: Some(path.to_owned()),
        }))
    }

    /// Finds the only such program among regular `files`, packed or unpacked.
    pub fn among(files: &[PathBuf]) -> io::Result<Option<Self>> {
        let is_archive = |path: &&PathBuf| {
            path.extension()
                .is_some_and(|extension| extension == "jar" || extension == "war")
        };
        let archives = files.iter().filter(is_archive);
        // A file with such a name need not be an archive.
        let mut packed: Vec<Self> = archives
            .clone()
            .filter_map(|path| Self::in_archive(path).ok()?)
            .collect();
        if !packed.is_empty() {
            return Ok(packed.pop().filter(|_| packed.is_empty()));
        }

        let libraries: Vec<String> = archives
            .filter_map(|path| Some(path.file_name()?.to_str()?.to_owned()))
            .collect();
        if !libraries
            .iter()
            .any(|name| name.starts_with("spring-boot-"))
        {
            return Ok(None);
        }

        let mut configuration = BTreeMap::new();
        for path in files {
            let text = path.to_string_lossy();
            let resource = text
                .rsplit_once("/classes/")
                .or_else(|| text.rsplit_once("/resources/"));
            if let Some((_, resource)) = resource.filter(|(_, resource)| is_spring_config(resource))
            {
                configuration.insert(resource.to_owned(), read_text(path)?);
            }
        }
        Ok(Some(Self {
            configuration,
            libraries,
            archive: None,
        }))
    }

    pub(super) fn library_names(&self) -> Vec<&str> {
        self.libraries.iter().map(String::as_str).collect()
    }

    /// Whether the file name of a library starts with one of `prefixes`.
    pub fn has_library(&self, prefixes: &[&str]) -> bool {
        spring::has_any(&self.library_names(), prefixes)
    }

    /// Whether the program serves HTTP.
    pub fn has_web_server(&self) -> bool {
        spring::has_web_server(&self.library_names())
    }

    /// The value of a property, if a file without a profile has that value as plain text.
    pub fn property(&self, name: &str) -> Option<String> {
        let mut files = self
            .configuration
            .iter()
            .filter(|(path, _)| !path.contains('-'));
        let value = files.find_map(|(path, text)| {
            if path.rsplit('.').next() == Some("properties") {
                let mut pairs = text.lines().filter_map(|line| line.split_once(['=', ':']));
                return pairs
                    .find(|(key, _)| key.trim() == name)
                    .map(|(_, value)| value.trim().to_owned());
            }
            let documents: Vec<Value> = dujiang_yaml::parse_foreign_documents(text).ok()?;
            documents.iter().find_map(|document| nested(document, name))
        });
        value.filter(|value| !value.contains(['$', '@']))
    }
}

/// YAML can write any part of a property's `path` as one key.
fn nested(value: &Value, path: &str) -> Option<String> {
    value
        .as_object()?
        .iter()
        .find_map(|(key, inner)| match path.strip_prefix(key.as_str())? {
            "" => Some(
                inner
                    .as_str()
                    .map_or_else(|| inner.to_string(), str::to_owned),
            ),
            rest => nested(inner, rest.strip_prefix('.')?),
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_is_found_in_each_notation() {
        for (path, text, expected) in [
            (
                "bootstrap.yml",
                "spring: \n  application:\n    name: orders",
                Some("orders"),
            ),
            (
                "application.yml",
                "a: 1\n---\nspring.application: { name: orders }",
                Some("orders"),
            ),
            (
                "application.properties",
                "spring.application.name = orders\r\n",
                Some("orders"),
            ),
            (
                "application.properties",
                "spring.application.name=${NAME}",
                None,
            ),
            (
                "application-test.yml",
                "spring.application.name: other",
                None,
            ),
        ] {
            let program = SpringProgram {
                configuration: [(path.to_owned(), text.to_owned())].into(),
                ..SpringProgram::default()
            };
            assert_eq!(
                program.property("spring.application.name").as_deref(),
                expected,
                "{text}"
            );
        }
    }
}
