//! Components, and lists of them with their gaps.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// A package registry, with its rules for names and versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Ecosystem {
    /// Rust.
    Cargo,
    /// Java, whether built with Maven or Gradle.
    Maven,
    /// Node.js.
    Npm,
    /// Python.
    Pypi,
}

impl Ecosystem {
    /// Its type in a package URL.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Cargo => "cargo",
            Self::Maven => "maven",
            Self::Npm => "npm",
            Self::Pypi => "pypi",
        }
    }

    /// Accepts the type of a package URL, and the name that OSV uses.
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "cargo" | "crates.io" => Some(Self::Cargo),
            "maven" | "Maven" => Some(Self::Maven),
            "npm" => Some(Self::Npm),
            "pypi" | "PyPI" => Some(Self::Pypi),
            _ => None,
        }
    }

    /// The same text for all spellings of a package's name (PEP 503).
    pub(crate) fn normalize(self, name: &str) -> String {
        match self {
            Self::Cargo | Self::Pypi => name.to_lowercase().replace(['_', '.'], "-"),
            Self::Maven | Self::Npm => name.to_owned(),
        }
    }
}

/// A library that a project uses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Component {
    /// `None` if it is unknown or unsupported.
    pub ecosystem: Option<Ecosystem>,
    /// Maven's group ID, if it is known.
    pub group: Option<String>,
    /// Maven's artifact ID, or the name of a package with its npm scope.
    pub name: String,
    /// `None` for a range, or for a version that is set elsewhere.
    pub version: Option<String>,
    /// An SPDX license expression.
    pub license: Option<String>,
    /// Its line in a manifest, counted from 1.
    pub line: Option<usize>,
    /// Its place in a CycloneDX document, such as `components[0]`.
    pub path: String,
}

impl Component {
    /// A `version` that is a range, a variable or a URL is dropped.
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

/// The components that were found.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Inventory {
    /// In the order of their source.
    pub components: Vec<Component>,
    /// Why there may be others, each with its remedy.
    pub gaps: BTreeSet<String>,
}

impl Inventory {
    /// Components that are not all, for this reason.
    pub fn incomplete(components: Vec<Component>, gap: &str) -> Self {
        Self {
            components,
            gaps: [gap.to_owned()].into(),
        }
    }

    /// Adds what was found in the file at `path`.
    pub fn add(&mut self, path: &str, found: Self) {
        self.components.extend(found.components);
        self.gaps
            .extend(found.gaps.iter().map(|gap| format!("{path}: {gap}")));
    }
}

/// Why a file cannot be read.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ReadError {
    #[error("invalid JSON: {0}")]
    Json(#[from] serde_json::Error),
    #[error("invalid XML: {0}")]
    Xml(#[from] quick_xml::Error),
    #[error("invalid TOML in line {line}: {message}")]
    Toml { line: usize, message: String },
    #[error("it is not {0}")]
    Format(&'static str),
}
