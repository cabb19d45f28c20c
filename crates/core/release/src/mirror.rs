//! The `PackageMirror` kind: where builds get their dependencies.

use std::collections::BTreeMap;

use dujiang_api::resource::Empty;
use dujiang_api::{AccessClass, Kind, Object, ResourceSet};
use dujiang_types::FieldErrors;
use dujiang_types::validation::check_url;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The name of the `PackageMirror` from which pip installs Python packages in builds.
pub const PYPI: &str = "pypi";
/// The name of the `PackageMirror` from which npm installs packages in builds.
pub const NPM: &str = "npm";
/// The name of the `PackageMirror` that replaces every Maven repository in builds.
pub const MAVEN: &str = "maven";
const DOWNLOAD_URLS_MAX: usize = 8;

/// A package registry that all builds can reach. pip, npm and Maven use the mirrors named `pypi`, `npm` and `maven`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PackageMirrorSpec {
    /// The URL of the package index, such as `https://mirror.example/pypi/simple`. The build hosts must trust its
    /// certificate.
    pub url: String,
    /// The URLs of further servers to which the index links for downloads, and which builds may therefore reach too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub download_urls: Vec<String>,
}

impl PackageMirrorSpec {
    /// The public registries by name, which are the default outside production.
    pub fn public() -> BTreeMap<String, Self> {
        let pypi = Self {
            url: "https://pypi.org/simple".to_owned(),
            download_urls: vec!["https://files.pythonhosted.org".to_owned()],
        };
        let npm = Self {
            url: "https://registry.npmjs.org".to_owned(),
            download_urls: Vec::new(),
        };
        let maven = Self {
            url: "https://repo.maven.apache.org/maven2".to_owned(),
            download_urls: Vec::new(),
        };

        BTreeMap::from([
            (PYPI.to_owned(), pypi),
            (NPM.to_owned(), npm),
            (MAVEN.to_owned(), maven),
        ])
    }

    /// All URLs that a build needs to reach for this mirror: the index, and then the download servers.
    pub fn urls(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.url).chain(&self.download_urls)
    }
}

impl Kind for PackageMirrorSpec {
    type Status = Empty;

    const KIND: &'static str = "PackageMirror";
    const PLURAL: &'static str = "packagemirrors";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[("URL", "/spec/url")];
    const ACCESS: AccessClass = AccessClass::Platform;
    /// Changing a mirror's URLs needs an operator certificate, because a mirror supplies code to every release,
    /// including releases with privileges.
    const PRIVILEGED_FIELDS: &'static [&'static str] = &["url", "download_urls"];

    fn initial_status(&self, _: Timestamp) -> Empty {
        Empty {}
    }

    fn validate(
        new: &Object<Self>,
        _: Option<&Object<Self>>,
        _: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        let spec = &new.spec;
        errors.check("spec.url", check_url(&spec.url));
        errors.length(
            "spec.download_urls",
            spec.download_urls.len(),
            0..=DOWNLOAD_URLS_MAX,
        );
        for url in &spec.download_urls {
            errors.check("spec.download_urls", check_url(url));
        }

        errors.require(
            spec.urls().all(|url| !url.contains('@')),
            "spec",
            "a URL must not contain credentials, because every build can read it",
        );
    }
}
