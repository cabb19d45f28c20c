//! The libraries (components) that a project uses, and inventories that list them together with the reasons why a list
//! may be incomplete.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// A package registry, with its rules for names and versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Ecosystem {
    /// The library is a Rust crate, as Cargo installs from crates.io.
    Cargo,
    /// The library is a Java artifact from a Maven repository, whether the project is built with Maven or Gradle.
    Maven,
    /// The library is a Node.js package from the npm registry.
    Npm,
    /// The library is a Python package from the Python Package Index.
    Pypi,
}

impl Ecosystem {
    /// The ecosystem's type in a package URL, such as `maven` in `pkg:maven/...`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Cargo => "cargo",
            Self::Maven => "maven",
            Self::Npm => "npm",
            Self::Pypi => "pypi",
        }
    }

    /// Parses an ecosystem from its package URL type (`cargo`) or from its name in OSV (`crates.io`).
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "cargo" | "crates.io" => Some(Self::Cargo),
            "maven" | "Maven" => Some(Self::Maven),
            "npm" => Some(Self::Npm),
            "pypi" | "PyPI" => Some(Self::Pypi),
            _ => None,
        }
    }

    /// Normalizes a package name, so that all spellings of a Cargo or Python name compare equal (PEP 503). Maven and
    /// npm names are unchanged.
    pub(crate) fn normalize(self, name: &str) -> String {
        match self {
            Self::Cargo | Self::Pypi => name.to_lowercase().replace(['_', '.'], "-"),
            Self::Maven | Self::Npm => name.to_owned(),
        }
    }
}

/// A library that a project uses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Component {
    /// The package registry that the library comes from, or `None` if the registry is unknown or unsupported.
    pub ecosystem: Option<Ecosystem>,
    /// The group ID of a Java library in Maven, such as `org.slf4j`; `None` if it is unknown, or the library is not
    /// from Maven.
    pub group: Option<String>,
    /// The library's name: the artifact ID for Maven, and otherwise the package name, including any npm scope.
    pub name: String,
    /// The library's exact version. `None` if only a range is declared, or the version is set elsewhere.
    pub version: Option<String>,
    /// The library's license as an SPDX expression, such as `MIT OR Apache-2.0`; `None` if the license is not known.
    pub license: Option<String>,
    /// The line of the manifest that declares the library, counted from 1.
    pub line: Option<usize>,
    /// The library's position in a CycloneDX document, such as `components[0]`.
    pub path: String,
}

impl Component {
    /// Creates a component. `version` is kept only if it is exact: a range, a variable or a URL is dropped.
    pub fn new(ecosystem: Ecosystem, name: &str, version: Option<&str>) -> Self {
        Self {
            ecosystem: Some(ecosystem),
            name: name.to_owned(),
            version: version.filter(|text| is_exact(text)).map(str::to_owned),
            ..Self::default()
        }
    }
}

pub(crate) fn is_exact(version: &str) -> bool {
    version
        .trim_start_matches('v')
        .starts_with(|first: char| first.is_ascii_digit())
        && !version.ends_with('+')
        && !version
            .split('.')
            .any(|part| part.eq_ignore_ascii_case("x"))
        && version
            .chars()
            .all(|character| character.is_ascii_alphanumeric() || ".-_+!".contains(character))
}

/// The libraries found in a project, and the reasons why the list may be incomplete.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// The libraries, in the order in which their source lists them.
    pub components: Vec<Component>,
    /// The reasons why the project may use libraries that are not listed. Each text includes its remedy.
    pub gaps: BTreeSet<String>,
}

impl Inventory {
    /// Creates an inventory that is known to be incomplete, for the reason `gap`.
    pub fn incomplete(components: Vec<Component>, gap: &str) -> Self {
        Self {
            components,
            gaps: [gap.to_owned()].into(),
        }
    }

    /// Adds the libraries that were found in the file at `path` to this inventory, and the reasons why that file's list
    /// may be incomplete. Each reason is prefixed with `path`.
    pub fn add(&mut self, path: &str, found: Self) {
        self.components.extend(found.components);
        self.gaps
            .extend(found.gaps.iter().map(|gap| format!("{path}: {gap}")));
    }
}

/// Why the list of libraries cannot be read from a dependency manifest, a Java archive or an SBOM.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ReadError {
    #[error("invalid JSON: {0}")]
    Json(#[from] serde_json::Error),
    #[error("invalid XML: {}", dujiang_types::error::chain(.0))]
    Xml(#[from] quick_xml::Error),
    #[error("invalid TOML in line {line}: {message}")]
    Toml { line: usize, message: String },
    #[error("it is not {0}")]
    Format(&'static str),
}
