//! Records in `postgresql.conf` which optional extensions a replica's zone allows.
//!
//! The list is a comment, which `extensions.sql` reads from the file. Any session could override a custom parameter,
//! and a table would be restored into other zones.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use dujiang_api::postgres::extensions::OPTIONAL;

use crate::error::{PostgresError, file_error};

/// The key under which the list travels with a unit's parameters. Validation refuses a parameter of this name.
const KEY: &str = "allowed extensions";
const COMMENT_START: &str = "# Allowed extensions: ";

/// Adds the extensions that a unit's zone allows to the unit's parameters.
pub fn with_allowed_extensions(
    mut parameters: BTreeMap<String, String>,
    allowed: &BTreeSet<String>,
) -> BTreeMap<String, String> {
    // A later version of the control plane may know more extensions than this agent can create safely.
    let known: Vec<&str> = OPTIONAL
        .into_iter()
        .filter(|name| allowed.contains(*name))
        .collect();
    parameters.insert(KEY.to_owned(), known.join(" "));
    parameters
}

/// The line for `postgresql.conf`, or nothing if `parameters` has no list of extensions.
pub(crate) fn comment(parameters: &BTreeMap<String, String>) -> String {
    parameters
        .get(KEY)
        .map_or_default(|names| format!("{COMMENT_START}{names}\n"))
}

/// The extensions that the configuration of the replica in `dir` allows. Empty if there is no configuration yet.
pub(crate) async fn allowed(dir: &Path) -> Result<BTreeSet<String>, PostgresError> {
    let path = dir.join("conf/postgresql.conf");
    let text = dujiang_service::files::if_exists(tokio::fs::read_to_string(&path).await)
        .map_err(file_error("read", &path))?
        .unwrap_or_default();

    let names = text
        .lines()
        .find_map(|line| line.strip_prefix(COMMENT_START));
    Ok(names
        .unwrap_or_default()
        .split_whitespace()
        .map(str::to_owned)
        .collect())
}
