//! The PostgreSQL extensions that applications can create.
//!
//! Every application can create a *trusted* extension, as on any PostgreSQL server. Only a superuser can create an
//! *optional* extension, so the platform creates it for the application if the application's zone allows it.

use std::collections::BTreeSet;

use dujiang_types::validation::{FieldErrors, join};

/// The extensions that PostgreSQL 15 to 18 let an ordinary role install (manual, "Additional Supplied Modules").
pub const TRUSTED: [&str; 20] = [
    "btree_gin",
    "btree_gist",
    "citext",
    "cube",
    "dict_int",
    "fuzzystrmatch",
    "hstore",
    "intarray",
    "isn",
    "lo",
    "ltree",
    "pg_trgm",
    "pgcrypto",
    "seg",
    "tablefunc",
    "tcn",
    "tsm_system_rows",
    "tsm_system_time",
    "unaccent",
    "uuid-ossp",
];

/// Further extensions that a dump may name: the trusted languages, and the extension that every unit already has.
const ALWAYS_ACCEPTED: [&str; 6] = [
    "bool_plperl",
    "jsonb_plperl",
    "pg_stat_statements",
    "plperl",
    "plpgsql",
    "pltcl",
];

/// The extensions that a zone can allow.
///
/// All databases of a host run as one Unix user. Before you add an extension, check that an ordinary role cannot use it
/// to read a file, open a connection or run a program. docs/design/databases.md lists the other requirements.
pub const OPTIONAL: [&str; 5] = ["bloom", "earthdistance", "moddatetime", "orafce", PGAUDIT];

/// The name of the extension pgAudit, and of its library.
pub const PGAUDIT: &str = "pgaudit";

/// Why an application cannot use an extension.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ExtensionError {
    #[error(
        "the extension {name} is not allowed in this zone (an operator can add it to the zone's `database_extensions`)"
    )]
    NotAllowed { name: String },
    #[error("the extension {name} is not available to applications (drop it)")]
    Unsupported { name: String },
    #[error(
        "the extension {name} is not installed for this version of PostgreSQL (install its package on every host of the unit)"
    )]
    NotInstalled { name: String },
}

/// Checks that an application may create the extension `name` in a zone that allows the extensions in `allowed`.
pub fn check(name: &str, allowed: &BTreeSet<String>) -> Result<(), ExtensionError> {
    if TRUSTED.contains(&name) || ALWAYS_ACCEPTED.contains(&name) || allowed.contains(name) {
        return Ok(());
    }

    // The name may come from a dump, and is shown in terminals.
    let name = name.replace(char::is_control, " ");
    if OPTIONAL.contains(&name.as_str()) {
        Err(ExtensionError::NotAllowed { name })
    } else {
        Err(ExtensionError::Unsupported { name })
    }
}

/// Validates the extensions that a zone allows, and adds a message to `errors` for each name that is not in [`OPTIONAL`].
pub fn validate_allowed(field: &str, allowed: &BTreeSet<String>, errors: &mut FieldErrors) {
    for name in allowed {
        let message = if TRUSTED.contains(&name.as_str()) {
            format!(
                "{name:?} is a trusted extension, which every application can create; remove it from the list"
            )
        } else {
            format!(
                "{name:?} is not known to be safe on a host that tenants share; a zone can allow {}",
                join(OPTIONAL)
            )
        };
        errors.require(OPTIONAL.contains(&name.as_str()), field, message);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zone_cannot_allow_access_to_the_host() {
        for (name, is_valid) in [
            ("orafce", true),
            ("file_fdw", false),
            ("dblink", false),
            ("plpython3u", false),
            ("postgis", false),
        ] {
            let mut errors = FieldErrors::default();
            validate_allowed("spec", &[name.to_owned()].into(), &mut errors);
            assert_eq!(errors.0.is_empty(), is_valid, "{name}");
        }
    }
}
