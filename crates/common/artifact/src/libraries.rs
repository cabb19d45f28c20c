//! Lists the libraries that pip and npm have installed in a project, as `CycloneDX` components.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use dujiang_release::project::{NODE_DIR, PYTHON_DIR};
use serde_json::{Value, json};

use crate::error::{ArtifactError, file_error};
use crate::files::read_text;

/// npm's "hidden lockfile", which describes what is installed.
const NPM_INVENTORY: &str = ".package-lock.json";
const AGPL_CLASSIFIER: &str = "Classifier: License :: OSI Approved :: GNU Affero";

/// The libraries of the project in `dir`, with the licenses that they declare.
pub(crate) fn components(dir: &Path) -> Result<Vec<Value>, ArtifactError> {
    let read = |path: &Path| read_text(path).map_err(file_error("read", path));
    let mut components = Vec::new();

    for python in children(&dir.join(PYTHON_DIR).join("lib")) {
        for path in children(&python.join("site-packages")) {
            if path
                .extension()
                .is_some_and(|extension| extension == "dist-info")
            {
                components.push(python_component(&read(&path.join("METADATA"))?));
            }
        }
    }

    let inventory = dir.join(NODE_DIR).join(NPM_INVENTORY);
    if inventory.exists() {
        let inventory: Value =
            serde_json::from_str(&read(&inventory)?).map_err(|error| ArtifactError::Json {
                file: NPM_INVENTORY,
                error,
            })?;
        for (path, package) in inventory["packages"].as_object().into_iter().flatten() {
            // Only a package that is installed under an alias has a `name`.
            let name = package["name"]
                .as_str()
                .or(path.rsplit("node_modules/").next());
            components.push(component(
                name,
                package["version"].as_str(),
                package["license"].as_str(),
            ));
        }
    }

    Ok(components)
}

fn children(dir: &Path) -> BTreeSet<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).collect()
}

/// `metadata` follows <https://packaging.python.org/specifications/core-metadata/>.
fn python_component(metadata: &str) -> Value {
    let field = |prefix: &str| {
        let mut headers = metadata.lines().take_while(|line| !line.is_empty());
        headers.find_map(|line| line.strip_prefix(prefix))
    };

    // Before PEP 639, a license had only free text and a classifier, neither of which is an SPDX identifier.
    let license = field("License-Expression: ")
        .or_else(|| field(AGPL_CLASSIFIER).map(|_| "AGPL-3.0"))
        .or_else(|| field("Classifier: License :: OSI Approved :: "))
        .or_else(|| field("License: "));
    component(field("Name: "), field("Version: "), license)
}

fn component(name: Option<&str>, version: Option<&str>, license: Option<&str>) -> Value {
    let licenses = Vec::from_iter(license.map(|name| json!({"license": {"name": name}})));
    json!({"type": "library", "name": name.unwrap_or_default(), "version": version.unwrap_or_default(), "licenses": licenses})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_python_and_node_libraries_with_their_licenses() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        write(
            ".venv/lib/python3.11/site-packages/charts-1.0.dist-info/METADATA",
            "Metadata-Version: 2.1\nName: charts\nVersion: 1.0\nLicense: see COPYING\n\
             Classifier: License :: OSI Approved :: GNU Affero General Public License v3\n\nLicense-Expression: MIT",
        );
        write(
            "node_modules/.package-lock.json",
            r#"{"packages": {"node_modules/a/node_modules/@scope/b": {"version": "2.0.0", "license": "SSPL-1.0"}}}"#,
        );

        assert_eq!(
            components(dir.path()).unwrap(),
            [
                component(Some("charts"), Some("1.0"), Some("AGPL-3.0")),
                component(Some("@scope/b"), Some("2.0.0"), Some("SSPL-1.0"))
            ]
        );
    }
}
