//! The `AdvisorySet` kind, which holds an imported OSV database in parts that fit the store.

use std::collections::BTreeMap;

use dujiang_api::resource::Empty;
use dujiang_api::resource::kind::Harmless;
use dujiang_api::{AccessClass, Kind, Object, ResourceSet};
use dujiang_sbom::Ecosystem;
use dujiang_sbom::osv::{Database, is_valid};
use dujiang_types::FieldErrors;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The maximum size of the entries in one `AdvisorySet`. The limit leaves room in a store record for JSON escapes, and
/// for the copy in a request for approval.
const PART_BYTES_MAX: usize = 160 << 10;
const PARTS_MAX: usize = 64;

/// One part of the known vulnerabilities of a package ecosystem. `dujiang standards import-osv` creates these
/// resources.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AdvisorySetSpec {
    /// The package registry whose vulnerabilities this resource lists: `cargo`, `maven`, `npm` or `pypi`.
    pub ecosystem: String,
    /// The time of the import. All parts of one import have the same time.
    #[schema(value_type = String, format = DateTime)]
    pub imported_at: Timestamp,
    /// Which part of its import this resource is, counted from 1. A large import is divided into several resources.
    pub part: usize,
    /// The number of parts in the import. An import takes effect only while all of its parts exist.
    pub parts: usize,
    /// The known vulnerabilities in this part, as condensed OSV records. Each line has a package's name, and one
    /// advisory for that package.
    pub entries: String,
}

impl AdvisorySetSpec {
    /// Divides an advisory database into `AdvisorySet` specs that are small enough for the control store, each with its
    /// resource name.
    pub fn split(database: &Database, imported_at: Timestamp) -> Vec<(String, Self)> {
        let mut sets = Vec::new();
        for (ecosystem, lines) in &database.0 {
            let mut chunks: Vec<String> = Vec::new();
            for line in lines.split_inclusive('\n') {
                match chunks.last_mut() {
                    Some(last) if last.len() + line.len() <= PART_BYTES_MAX => last.push_str(line),
                    _ => chunks.push(line.to_owned()),
                }
            }

            let parts = chunks.len();
            for (part, entries) in (1..).zip(chunks) {
                let ecosystem = ecosystem.as_str().to_owned();
                let name = format!("{ecosystem}-{}-{part}", imported_at.as_millisecond());
                sets.push((
                    name,
                    Self {
                        ecosystem,
                        imported_at,
                        part,
                        parts,
                        entries,
                    },
                ));
            }
        }
        sets
    }

    /// Merges all complete imports among `sets` into one advisory database. Because the result is a union, adding a
    /// resource can never remove a finding.
    pub fn join(sets: &[&Self]) -> Database {
        let mut imports = BTreeMap::<_, Vec<&Self>>::new();
        for set in sets {
            imports
                .entry((set.ecosystem.as_str(), set.imported_at, set.parts))
                .or_default()
                .push(set);
        }

        let mut database = Database::default();
        for ((ecosystem, _, parts), present) in imports {
            let is_complete = (1..=parts).all(|part| present.iter().any(|set| set.part == part));
            if is_complete && let Some(ecosystem) = Ecosystem::parse(ecosystem) {
                database
                    .0
                    .entry(ecosystem)
                    .or_default()
                    .extend(present.iter().map(|set| set.entries.as_str()));
            }
        }
        database
    }
}

impl Kind for AdvisorySetSpec {
    type Status = Empty;

    const KIND: &'static str = "AdvisorySet";
    const PLURAL: &'static str = "advisorysets";
    const COLUMNS: &'static [(&'static str, &'static str)] =
        &[("Imported", "/spec/imported_at"), ("Parts", "/spec/parts")];
    const ACCESS: AccessClass = AccessClass::Catalog;
    const HARMLESS: &'static [Harmless] = &[Harmless::Creation];
    const DELETABLE_IF_CORRUPT: bool = true;

    fn initial_status(&self, _: Timestamp) -> Empty {
        Empty {}
    }

    fn validate(
        new: &Object<Self>,
        old: Option<&Object<Self>>,
        _: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        let spec = &new.spec;
        errors.require(
            old.is_none_or(|old| old.spec == *spec),
            "spec",
            "cannot be changed; import the database again",
        );
        errors.require(
            Ecosystem::parse(&spec.ecosystem).is_some(),
            "spec.ecosystem",
            "must be cargo, maven, npm or pypi",
        );
        errors.require(
            spec.parts <= PARTS_MAX,
            "spec.parts",
            format!("must be at most {PARTS_MAX}"),
        );
        errors.require(
            (1..=spec.parts).contains(&spec.part),
            "spec.part",
            "must be between 1 and spec.parts",
        );
        errors.require(
            spec.entries.len() <= PART_BYTES_MAX && is_valid(&spec.entries),
            "spec.entries",
            "must be at most 160 KiB from `dujiang standards import-osv`",
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn import_counts_only_with_all_its_parts() {
        let database = Database([(Ecosystem::Npm, "a\t{}\n".repeat(PART_BYTES_MAX / 4))].into());
        let named = AdvisorySetSpec::split(&database, Timestamp::UNIX_EPOCH);
        let sets: Vec<&AdvisorySetSpec> = named.iter().map(|(_, set)| set).collect();

        assert_eq!(sets.len(), 2);
        assert_eq!(AdvisorySetSpec::join(&sets), database);
        assert_eq!(
            AdvisorySetSpec::join(&[sets[0], sets[0]]),
            Database::default()
        );
    }
}
