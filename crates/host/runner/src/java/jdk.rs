//! Finds the JDK that a project has selected.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use dujiang_release::project::Project;

use crate::error::JavaError;

/// Where Debian, Red Hat and the packages of JDK vendors install JDKs.
const JVM_DIR: &str = "/usr/lib/jvm";

/// The home directory of the newest JDK that any of `applications` selects; `None` if they all use the host's default.
pub(crate) fn home(applications: &[Project]) -> Result<Option<PathBuf>, JavaError> {
    let versions = applications
        .iter()
        .filter_map(|project| project.java.as_ref()?.version);
    let Some(wanted) = versions.max() else {
        return Ok(None);
    };

    // The path becomes part of a release. The shortest name is the least likely to change with a patch of the JDK.
    let mut homes: Vec<PathBuf> = fs::read_dir(JVM_DIR)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .collect();
    homes.sort_by_key(|home| (home.as_os_str().len(), home.clone()));

    let mut installed = BTreeMap::new();
    for home in homes {
        let release = fs::read_to_string(home.join("release")).unwrap_or_default();
        // A link without the version in its name, such as `default-java`, can later lead to another JDK.
        if let Some(version) = feature_release(&release)
            && home.to_string_lossy().contains(&version.to_string())
        {
            installed.entry(version).or_insert(home);
        }
    }

    let versions: Vec<String> = installed.keys().map(u16::to_string).collect();
    installed.remove(&wanted).map(Some).ok_or(JavaError::NoJdk {
        wanted,
        installed: versions.join(", "),
    })
}

/// The feature release in the text of a JDK's file `release`: 17 for `17.0.15`, and 8 for `1.8.0_452`.
pub(super) fn feature_release(release: &str) -> Option<u16> {
    let version = release
        .lines()
        .find_map(|line| line.strip_prefix("JAVA_VERSION=\""))?;
    version
        .trim_start_matches("1.")
        .split(['.', '"', '-'])
        .next()?
        .parse()
        .ok()
}
