//! What a database's files depend on outside themselves: collation libraries, extensions and build options.
//!
//! An index on text is sorted by a collation of ICU or of the C library. With another version of that library, PostgreSQL
//! searches the index in another order: it misses rows, and a unique index accepts duplicates.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The provided version of an extension or a collation that the PostgreSQL installation lacks.
pub const MISSING: &str = "none";

/// The kind of thing that a database depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum DependencyKind {
    /// A collation of ICU or of the C library.
    Collation,
    /// A PostgreSQL extension.
    Extension,
    /// The build options that determine the format of PostgreSQL's files.
    Build,
}

impl fmt::Display for DependencyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// A collation, extension or build option on which a database's files depend, with the version that wrote the data and
/// the version that one replica's server provides. A difference can make indexes or data unusable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DataDependency {
    /// The kind of the dependency.
    pub kind: DependencyKind,
    /// The name of the collation or extension. The database's own collation is `default`.
    pub name: String,
    /// The version with which the data was written.
    pub recorded: String,
    /// The version that the replica's server provides.
    pub provided: String,
}

impl DataDependency {
    /// Whether the replica's server does not provide the version with which the data was written.
    pub fn is_mismatched(&self) -> bool {
        self.recorded != self.provided
    }

    /// The dependencies that would stop matching if the server that reports `target` replaced the server that reports
    /// `primary`. A dependency that is already mismatched on the primary needs its repair anyway, and is left out.
    ///
    /// The two servers are compared directly, because a standby may not have replayed the latest recorded version yet.
    pub fn changes(primary: &[Self], target: &[Self]) -> Vec<Self> {
        let mut changes = Vec::new();
        for candidate in target {
            let current = primary
                .iter()
                .find(|other| other.kind == candidate.kind && other.name == candidate.name);
            let recorded = match current {
                Some(current) if current.is_mismatched() => continue,
                Some(current) => &current.recorded,
                None => &candidate.recorded,
            };

            if *recorded != candidate.provided {
                changes.push(Self {
                    recorded: recorded.clone(),
                    ..candidate.clone()
                });
            }
        }

        changes
    }
}

impl fmt::Display for DataDependency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            kind,
            name,
            recorded,
            provided,
        } = self;

        // A primary that has run with another library appends that library's version to the recorded version, as in
        // `153.120+153.121`, so that the mismatch outlasts a return to the first library.
        if *kind == DependencyKind::Collation
            && let Some((first, second)) = recorded.split_once('+')
        {
            return write!(
                f,
                "the library of collation {name} has changed from version {first} to {second}, and the indexes have not been reindexed since (installed version: {provided})"
            );
        }

        if *kind == DependencyKind::Extension && provided == MISSING {
            return write!(
                f,
                "the package of extension {name} {recorded} is not installed"
            );
        }

        write!(
            f,
            "{kind} {name} has version {provided} instead of {recorded}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn explains_a_recorded_change_of_library() {
        let dependency = DataDependency {
            kind: DependencyKind::Collation,
            name: "default".to_owned(),
            recorded: "153.120+153.121".to_owned(),
            provided: "153.121".to_owned(),
        };
        assert_eq!(
            dependency.to_string(),
            "the library of collation default has changed from version 153.120 to 153.121, and the indexes have not been reindexed since (installed version: 153.121)"
        );
    }
}
