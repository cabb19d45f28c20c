//! Gives the declared roles what a dump grants to `PUBLIC`, where the platform revokes that grant (`read_only.sql`).
//!
//! `PUBLIC` may execute a new routine by default. The platform revokes that privilege from a `SECURITY DEFINER` routine
//! at once, so the load grants it to the declared roles. If the dump later says `REVOKE ALL ON FUNCTION post FROM
//! PUBLIC`, the load repeats that statement for the declared roles. A dump's grants to single roles follow its
//! revocations, and so stay in force.
//!
//! The platform's event trigger cannot do this. PostgreSQL does not pass the objects of a `REVOKE` to the trigger, so
//! the declared roles would keep access to a routine that the application meant to be private.

use std::collections::BTreeSet;

use dujiang_types::validation::join;
use serde::Deserialize;

use crate::database::schema::IS_APPLICATION_SCHEMA;
use crate::error::PostgresError;
use crate::sql::Session;

/// The kinds of objects on which the platform restricts `PUBLIC`.
const OBJECT_KINDS: [&str; 5] = ["FUNCTION", "PROCEDURE", "ROUTINE", "TABLE", "SEQUENCE"];

#[derive(Deserialize)]
struct Routine {
    oid: u32,
    routine: String,
}

/// Tracks, during the load of one dump, which of the dump's grants to `PUBLIC` must be repeated for the application's
/// declared roles.
pub(super) struct PublicGrants {
    /// The quoted names of the declared roles, with commas. Empty if there are none.
    roles: String,
    /// The OIDs of the `SECURITY DEFINER` routines for which this load has already granted `EXECUTE` to the
    /// application's declared roles.
    granted: BTreeSet<u32>,
}

impl PublicGrants {
    /// Starts tracking the grants of one load. `roles` are the quoted names of the application's declared roles.
    pub(super) fn new(roles: &BTreeSet<String>) -> Self {
        Self {
            roles: join(roles),
            granted: BTreeSet::new(),
        }
    }

    /// The `GRANT` or `REVOKE` statements that give the application's declared roles the access that `PUBLIC` would
    /// have after the dump's `statement`, which has just run in `session`. The caller runs them. Usually empty.
    pub(super) async fn after(
        &mut self,
        session: &Session,
        statement: &str,
    ) -> Result<Vec<String>, PostgresError> {
        if self.roles.is_empty() {
            return Ok(Vec::new());
        }
        if !(statement.starts_with("CREATE ") && statement.contains("SECURITY DEFINER")) {
            return Ok(Vec::from_iter(repeat_for(&self.roles, statement)));
        }

        let list = format!(
            "SELECT p.oid, p.oid::regprocedure AS routine FROM pg_catalog.pg_proc AS p JOIN pg_catalog.pg_namespace AS n ON n.oid = pronamespace
             WHERE prosecdef AND {IS_APPLICATION_SCHEMA} AND pg_has_role(proowner, 'USAGE')"
        );
        let mut grants = Vec::new();
        let routines: Vec<Routine> = session.rows("list the routines", &list).await?.all()?;
        for Routine { oid, routine } in routines {
            if self.granted.insert(oid) {
                grants.push(format!(
                    "GRANT EXECUTE ON ROUTINE {routine} TO {};",
                    self.roles
                ));
            }
        }

        Ok(grants)
    }
}

/// Rewrites a dump's `GRANT` or `REVOKE` for `PUBLIC` so that it names `roles` instead. `None` for any other statement,
/// and for a privilege that the platform lets `PUBLIC` keep.
fn repeat_for(roles: &str, statement: &str) -> Option<String> {
    let start = statement.strip_suffix(" PUBLIC;")?;
    let (action, object) = start.split_once(" ON ")?;
    let object = object.strip_prefix("ALL ").unwrap_or(object);

    let is_change = action.starts_with("GRANT ") || action.starts_with("REVOKE ");
    let is_restricted = OBJECT_KINDS.iter().any(|kind| object.starts_with(kind));
    (is_change && is_restricted && action != "GRANT SELECT").then(|| format!("{start} {roles};"))
}
