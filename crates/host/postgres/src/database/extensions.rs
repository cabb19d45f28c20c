//! Lets an application create the optional extensions that its zone allows.
//!
//! `extensions.sql` creates the extensions. This module installs that SQL, and finds the extensions that a host lacks or
//! that a copy of a database could not create.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use dujiang_api::postgres::extensions;
use dujiang_api::postgres::extensions::{ExtensionError, OPTIONAL, PGAUDIT};
use dujiang_api::postgres::parameters::PGAUDIT_LOG;
use dujiang_api::unit::Unit;

use crate::configuration::extension_policy;
use crate::error::PostgresError;
use crate::replica::Replica;
use crate::sql::Session;

const INSTALLER: &str = include_str!("extensions.sql");
const AVAILABLE: &str = "SELECT name FROM pg_available_extensions";

fn installer_digest() -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one((INSTALLER, OPTIONAL))
}

/// SQL for a superuser that creates or replaces the functions of `extensions.sql`, and records their version.
pub(crate) fn installer_sql() -> String {
    format!(
        "{} COMMENT ON FUNCTION dujiang.create_extension IS '{}';",
        INSTALLER.replace("@OPTIONAL@", &OPTIONAL.join(" ")),
        installer_digest()
    )
}

/// Installs `extensions.sql` in a writable database that another version of Dujiang has created.
pub(crate) async fn update_installer(session: &Session) -> Result<(), PostgresError> {
    let operation = "prepare the database for extensions";
    let is_outdated = format!(
        "SELECT WHERE NOT pg_is_in_recovery()
            AND obj_description(to_regproc('dujiang.create_extension'), 'pg_proc') IS DISTINCT FROM '{}'",
        installer_digest()
    );
    if session.exists(operation, &is_outdated).await? {
        session.rows(operation, &installer_sql()).await?;
    }

    Ok(())
}

impl Replica {
    /// Prepares the database for the extensions that the zone allows or the unit's parameters need. Returns the
    /// extensions among them whose packages this host lacks.
    pub(crate) async fn prepare_extensions(
        &self,
        session: &Session,
        unit: &Unit,
    ) -> Result<Vec<String>, PostgresError> {
        let mut wanted = extension_policy::allowed(&self.settings.dir).await?;
        if unit.spec.parameters.contains_key(PGAUDIT_LOG) {
            wanted.insert(PGAUDIT.to_owned());
        }
        if wanted.is_empty() {
            return Ok(Vec::new());
        }

        update_installer(session).await?;

        let mut available: Vec<String> = session.column("list the extensions", AVAILABLE).await?;
        if self
            .settings
            .installation
            .preload_libraries(&[PGAUDIT])
            .is_empty()
        {
            available.retain(|name| name != PGAUDIT);
        }
        Ok(wanted
            .into_iter()
            .filter(|name| !available.contains(name))
            .collect())
    }

    /// Describes each extension of the database `source` that the application could not create in this replica's
    /// database, `local`. Each description has a remedy.
    pub(crate) async fn extension_obstacles(
        &self,
        source: &Session,
        local: &Session,
    ) -> Result<Vec<String>, PostgresError> {
        let operation = "list the extensions";
        let needed = "SELECT extname FROM pg_extension WHERE extname <> 'pg_stat_statements'";
        let needed: Vec<String> = source.column(operation, needed).await?;
        let available: Vec<String> = local.column(operation, AVAILABLE).await?;
        let allowed = extension_policy::allowed(&self.settings.dir).await?;

        let mut obstacles = Vec::new();
        for name in needed {
            if !available.contains(&name) {
                let name = name.replace(char::is_control, " ");
                obstacles.push(match extensions::check(&name, &allowed) {
                    Ok(()) => ExtensionError::NotInstalled { name },
                    Err(error) => error,
                });
            } else if let Err(error) = extensions::check(&name, &allowed)
                && (OPTIONAL.contains(&name.as_str()) || !is_trusted(local, &name).await?)
            {
                obstacles.push(error);
            }
        }

        Ok(obstacles.iter().map(ToString::to_string).collect())
    }
}

/// Whether the extension's control file lets an ordinary role create the extension. The query is slow if an extension has
/// many update scripts.
async fn is_trusted(session: &Session, name: &str) -> Result<bool, PostgresError> {
    let list = "SELECT name FROM pg_available_extension_versions WHERE trusted OR NOT superuser";
    let trusted: Vec<String> = session.column("list the extensions", list).await?;
    Ok(trusted.iter().any(|candidate| candidate == name))
}
