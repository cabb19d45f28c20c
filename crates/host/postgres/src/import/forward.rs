//! The steps of an online import up to its cutover. After the initial copy, the steps are the same as in a major
//! upgrade, except that only the privileges of the declared roles are compared.

use std::collections::BTreeMap;

use dujiang_api::postgres::extensions::OPTIONAL;
use dujiang_api::unit::import::{DatabaseImportSource, DatabaseImportStage};
use dujiang_database::replication::{LinkStatus, ReplicationState};
use dujiang_types::validation::join;
use serde::Deserialize;

use super::Import;
use super::blockers::{blocking_transactions, old_readers};
use super::connection::Purpose;
use super::replaced::check_replaceable;
use super::source::{
    OUTPUT_SETTINGS, WRITER_SETTINGS, connect_source, drop_source_slot, is_claimed, seal,
};
use super::untrusted_code::{check_code, wait_for_open_transactions};
use crate::database::locale::{self, Locale};
use crate::database::options::declared_roles_sql;
use crate::dump::{COPIED_SETTINGS, TUNING_SETTINGS, check_empty, row_security};
use crate::error::PostgresError;
use crate::logical::comparison::refresh_and_compare;
use crate::logical::declared_roles::{indirect_privileges, superuser_warnings};
use crate::logical::divergence::DivergenceMonitor;
use crate::logical::inventory::Privileges;
use crate::logical::preflight::{added_extension_rows, check_replicable};
use crate::logical::publisher::publish;
use crate::logical::stream::{NAME, SETUP_TIMEOUT, marker_sql, slot_status, write_marker};
use crate::logical::subscriber::{Start, subscribe};
use crate::replica::Replica;
use crate::sql::{Session, WRITE_PROBE, literal};

const SETTINGS_SHOWN: usize = 20;
const PIPE_FILE: &str = "snapshot.pipe";
const HAS_TRIGGERS: &str =
    "SELECT FROM dujiang.import WHERE triggers_version = dujiang.triggers_version()";

/// Statements that give the current role the source's defaults, and a warning about the settings of the roles that are
/// not imported. Fails if the application would lose a setting.
async fn source_settings(remote: &Session) -> Result<(String, Option<String>), PostgresError> {
    #[derive(Deserialize)]
    struct Setting {
        name: String,
        value: Option<String>,
        is_needed: bool,
    }

    let sql = format!(
        "WITH copied (name) AS (SELECT unnest(ARRAY[{}])), tuning (name) AS (SELECT unnest(ARRAY[{}])),\n{}",
        join(COPIED_SETTINGS.map(literal)),
        join(TUNING_SETTINGS.map(literal)),
        include_str!("settings.sql")
    );

    let mut statements = Vec::new();
    let mut refused = Vec::new();
    let mut omitted = Vec::new();
    let settings: Vec<Setting> = remote
        .rows("read the source's settings", &sql)
        .await?
        .all()?;
    for Setting {
        name,
        value,
        is_needed,
    } in settings
    {
        match value {
            Some(value) if COPIED_SETTINGS.contains(&name.as_str()) => statements.push(format!(
                "SELECT pg_catalog.set_config('{name}', {}, true); ALTER ROLE CURRENT_USER SET {name} FROM CURRENT;",
                literal(&value)
            )),
            Some(value) if TUNING_SETTINGS.contains(&name.as_str()) => {
                statements.push(format!("ALTER ROLE CURRENT_USER SET {name} = {};", literal(&value)));
            }
            _ if is_needed => refused.push(name.replace(char::is_control, " ")),
            _ => omitted.push(name.replace(char::is_control, " ")),
        }
    }

    if !refused.is_empty() {
        return Err(PostgresError::State(format!(
            "the source cannot be imported online: these settings cannot be copied: {}; make the application set what it needs in its sessions and reset them on the source, or import a dump",
            join(refused.iter().take(SETTINGS_SHOWN))
        )));
    }

    omitted.truncate(SETTINGS_SHOWN);
    let warning = (!omitted.is_empty()).then(|| {
        format!(
            "these settings of other roles are not copied: {}",
            join(omitted)
        )
    });
    Ok((statements.concat(), warning))
}

/// Describes what the source database needs and the unit lacks: a newer major version, or roles that row
/// security policies name.
async fn missing_features(remote: &Session, local: &Session) -> Result<Vec<String>, PostgresError> {
    let mut missing = Vec::new();
    let version = remote.major_version().await?;
    if version > local.major_version().await? {
        missing.push(format!(
            "the unit must first be upgraded to PostgreSQL {version}"
        ));
    }

    let needed =
        "SELECT rolname FROM pg_roles WHERE oid IN (SELECT unnest(polroles) FROM pg_policy)";
    let needed: Vec<String> = remote.column("examine the source", needed).await?;
    let available: Vec<String> = local
        .column("examine the unit", "SELECT rolname FROM pg_roles")
        .await?;
    for name in needed.iter().filter(|name| !available.contains(name)) {
        missing.push(format!(
            "the role {name} has a policy (declare it in `database.roles`)"
        ));
    }

    Ok(missing)
}

/// Fails if the source restricts its roles in a way that cannot apply to the application's role. Returns a note if the
/// cutover will force row security.
async fn check_restrictions(
    remote: &Session,
    local: &Session,
) -> Result<Option<String>, PostgresError> {
    let declared = format!(
        "SELECT member::regrole FROM ({}) AS declared",
        declared_roles_sql()
    );
    let declared: Vec<String> = local.column("list the roles", &declared).await?;
    let mut restricted = row_security::restricted_roles(remote).await?;
    restricted.retain(|role| !declared.contains(role));
    row_security::check_one_role(remote, &restricted).await?;

    let tables = row_security::unforced_tables(remote).await?;
    Ok(row_security::forcing_note(&tables))
}

/// The source's extensions that must be created with another version than the unit's default, each with that version.
/// The names are quoted as in a dump. Fails if the unit cannot create an extension in the source's version.
async fn extension_versions(
    remote: &Session,
    local: &Session,
) -> Result<BTreeMap<String, String>, PostgresError> {
    #[derive(Deserialize)]
    struct Installed {
        name: String,
        version: String,
    }

    #[derive(Deserialize)]
    struct Available {
        name: String,
        quoted: String,
        version: String,
        default_version: Option<String>,
        trusted: bool,
    }

    let installed = "SELECT extname AS name, extversion AS version FROM pg_extension WHERE extname <> 'pg_stat_statements'";
    let installed: Vec<Installed> = remote.rows("examine the source", installed).await?.all()?;
    let available = "SELECT name, quote_ident(name) AS quoted, version, default_version, trusted
        FROM pg_available_extension_versions JOIN pg_available_extensions USING (name)";
    let available: Vec<Available> = local.rows("examine the unit", available).await?.all()?;

    let mut versions = BTreeMap::new();
    let mut obstacles = Vec::new();
    for Installed { name, version } in installed {
        let mut offers = available.iter().filter(|offer| offer.name == name);
        let default = offers
            .clone()
            .find_map(|offer| offer.default_version.as_deref());
        let Some(default) = default.filter(|default| *default != version) else {
            continue;
        };

        // The platform's installer creates an optional extension, and only in the default version.
        let is_optional = OPTIONAL.contains(&name.as_str());
        if let Some(offer) =
            offers.find(|offer| offer.version == version && offer.trusted && !is_optional)
        {
            versions.insert(offer.quoted.clone(), version);
        } else {
            let version = version.replace(char::is_control, " ");
            obstacles.push(format!(
                "the extension {name} has version {version}, but the unit can create only {default} (give both sides the same version, or import a dump)"
            ));
        }
    }

    if obstacles.is_empty() {
        return Ok(versions);
    }
    Err(PostgresError::State(format!(
        "the source cannot be imported online: {}",
        obstacles.join("; ")
    )))
}

impl Import<'_> {
    /// The marker that the unit's database stores once it has taken over from the import's source.
    fn cutover_token(self) -> String {
        format!("cutover {}", self.record.id)
    }

    /// Checks that an external database can be imported, and returns warnings. Changes nothing on either side.
    ///
    /// The check runs before the import has a record.
    pub async fn check(
        replica: &Replica,
        source: &DatabaseImportSource,
        replace: bool,
        as_owner: bool,
    ) -> Result<Vec<String>, PostgresError> {
        let local = replica.maintenance_session().await?;
        let remote = connect_source(replica, source, "dujiang_preflight", Purpose::Check).await?;

        let checks = concat!(
            "SET search_path = pg_catalog, pg_temp;\n",
            include_str!("preflight.sql")
        );
        let mut obstacles: Vec<String> = remote.column("examine the source", checks).await?;
        obstacles.extend(missing_features(&remote, &local).await?);
        obstacles.extend(replica.extension_obstacles(&remote, &local).await?);
        obstacles.extend(blocking_transactions(&remote).await?);

        // This check reads the catalogs in a way that only the supported versions allow.
        if obstacles.is_empty() {
            obstacles = Box::pin(indirect_privileges(&remote, &local)).await?;
            obstacles.extend(added_extension_rows(&remote).await?);
        }
        if !obstacles.is_empty() {
            return Err(PostgresError::State(format!(
                "the source cannot be imported online: {}",
                obstacles.join("; ")
            )));
        }
        if replace {
            check_replaceable(&local).await?;
        } else {
            check_empty(&local).await?;
        }

        remote
            .rows("configure the session", WRITER_SETTINGS)
            .await?;
        Box::pin(check_code(&remote)).await?;
        let mut warnings = Box::pin(check_replicable(&remote)).await?;
        if !as_owner {
            warnings.extend(check_restrictions(&remote, &local).await?);
        }
        warnings.extend(source_settings(&remote).await?.1);
        warnings.extend(old_readers(&remote).await?);
        warnings.extend(superuser_warnings(&remote, &local).await?);
        extension_versions(&remote, &local).await?;
        if let Some(locale) = Locale::parse(&locale::options(&remote).await?) {
            warnings.extend(locale.require(&local).await?);
        }
        Ok(warnings)
    }

    /// Publishes the source's tables, replaces the application's objects in the unit by a snapshot of the source, and
    /// subscribes to later changes. Returns warnings.
    ///
    /// # Errors
    /// If the unit's fence is open. The database is unchanged unless the whole snapshot could be loaded.
    pub async fn copy(self, replace: bool) -> Result<Vec<String>, PostgresError> {
        let id = &self.record.id;
        let admin = self.replica.new_session().await?;
        self.replica.close_to_application().await?;

        // An agent that restarts repeats the step.
        let is_repeated = admin
            .exists("find the import's marker", &marker_sql(id))
            .await?;
        let remote = self.source_session().await?;
        self.stop_subscription().await?;
        drop_source_slot(&remote, id).await?;
        if !is_repeated {
            Box::pin(self.save_replaced(replace)).await?;
        }

        if !is_claimed(&remote, id).await? {
            let claim = format!(
                "{} INSERT INTO dujiang.import (id) VALUES ({})",
                include_str!("source.sql"),
                literal(id)
            );
            remote.rows("prepare the source", &claim).await?;
        }
        Box::pin(publish(&remote)).await?;
        Box::pin(wait_for_open_transactions(&remote)).await?;

        let connection = self.source_conninfo()?;
        let dir = self.scratch_dir()?;
        let pipe = dir.file(PIPE_FILE);
        let (settings, _) = source_settings(&remote).await?;

        let (snapshot, exporter) = self.create_source_slot().await?;
        // The slot has also waited for prepared transactions, so the schema is now final.
        Box::pin(check_code(&remote)).await?;
        let versions = extension_versions(&remote, &admin).await?;

        let local = self
            .dump()
            .begin_replacement(replace || is_repeated)
            .await?;
        let warnings =
            Box::pin(
                self.dump()
                    .load_snapshot(&local, &connection, &snapshot, &pipe, versions),
            )
            .await?;
        drop(exporter);

        if !remote
            .exists(
                "find schema public",
                "SELECT FROM pg_namespace WHERE nspname = 'public'",
            )
            .await?
        {
            local
                .rows("drop schema public", "DROP SCHEMA public")
                .await?;
        }
        local.rows("copy the settings", &settings).await?;
        self.dump().commit_replacement(&local, id).await?;

        subscribe(&admin, &connection, id, Start::ExistingSlot).await?;
        admin
            .rows(
                "start the subscription",
                &format!("ALTER SUBSCRIPTION {NAME} ENABLE"),
            )
            .await?;
        Ok(warnings)
    }

    /// The state and lag of the replication from the source. While the subscription is being set up or removed, the
    /// state is `Copying`.
    pub async fn status(
        self,
        monitor: &mut DivergenceMonitor,
    ) -> Result<LinkStatus, PostgresError> {
        let remote = self.connect("dujiang_monitor", Purpose::Import).await?;
        remote
            .rows(
                "configure the session",
                &format!("{WRITER_SETTINGS}; {OUTPUT_SETTINGS}"),
            )
            .await?;
        let slot = slot_status(&remote, &self.record.id).await?;
        let state = match self.logical().report().await?.subscription {
            Some(ReplicationState::Streaming) => {
                let local = self.replica.maintenance_session().await?;
                Box::pin(monitor.state(&remote, &local, Privileges::Declared)).await?
            }
            other => other.unwrap_or(ReplicationState::Copying),
        };

        Ok(LinkStatus {
            state,
            lag_bytes: slot.and_then(|slot| slot.lag_bytes),
        })
    }

    /// Compares every row and the schema of the unit's copy with the import's source, and fails if they differ. Also
    /// gathers planner statistics, and publishes the unit's tables for the later reverse replication, which forbids
    /// schema changes. Returns the number of rows.
    pub async fn compare(self) -> Result<u64, PostgresError> {
        let remote = self.source_session().await?;
        let marking = self.source_session().await?;
        let rows = Box::pin(self.logical().compare_rows(&remote, &marking)).await?;

        // Publishing changes the catalogs, so doing it later would make the cutover compare them again.
        self.logical().publish().await?;
        self.catch_up(&marking).await?;
        Ok(rows)
    }

    async fn catch_up(self, remote: &Session) -> Result<(), PostgresError> {
        let local = self.replica.maintenance_session().await?;
        refresh_and_compare(remote, &local, Privileges::Declared).await?;

        let admin = self.replica.new_session().await?;
        self.logical()
            .wait_for_apply(&admin, &marker_sql(&write_marker(remote).await?))
            .await
    }

    /// Prepares an import's cutover: creates the replication slot from which the unit's later changes are replayed on
    /// the source, waits until the sync set has the copy, and catches up with the source so that little is left to
    /// apply.
    pub async fn prepare_cutover(self) -> Result<(), PostgresError> {
        let create = format!(
            "SELECT pg_create_logical_replication_slot('{NAME}', 'pgoutput')
             WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = '{NAME}')"
        );
        let admin = self.replica.new_session().await?;
        admin
            .rows_within(SETUP_TIMEOUT, "create the replication slot", &create)
            .await?;

        // The standbys may still be receiving the copy.
        admin
            .commit_replicated("replicate the copy", WRITE_PROBE)
            .await?;
        self.catch_up(&self.source_session().await?).await
    }

    /// The cutover of an import: seals the source, and applies the source's last commits and sequence values to the
    /// unit. On success, the unit's sync set has all of that data. Unless `as_owner`, the tables' row security then
    /// restricts the application's own role.
    pub async fn take_over(self, as_owner: bool) -> Result<(), PostgresError> {
        let (remote, local) =
            tokio::try_join!(self.source_session(), self.replica.maintenance_session())?;
        seal(&remote, &self.record.id).await?;

        // Until the commit, the locks of the new triggers stop writes, and the last comparison does not see them.
        let operation = "make the source's tables read-only";
        let token = self.cutover_token();
        let locking = self.source_session().await?;
        locking.rows(operation, "BEGIN").await?;
        if !local
            .exists("find the cutover's marker", &marker_sql(&token))
            .await?
        {
            let create = format!("CALL dujiang.create_triggers({})", literal(&self.record.id));
            locking.rows(operation, &create).await?;
        } else if !locking.exists(operation, HAS_TRIGGERS).await? {
            return Err(PostgresError::Diverged(
                "the cutover was interrupted, so the source may have later commits; run the import again".to_owned(),
            ));
        }

        Box::pin(
            self.logical()
                .take_over_from(&remote, Privileges::Declared, &token, None),
        )
        .await?;
        locking.rows(operation, "COMMIT").await?;

        // These changes make the schemas differ, so they follow the last comparison.
        let unforced = if as_owner {
            Vec::new()
        } else {
            row_security::unforced_tables(&local).await?
        };
        let outbox = format!(
            "{}; {} {}",
            self.replica.as_application_sql(),
            row_security::force_sql(&unforced),
            self.dump().outbox_sql()
        );
        local.commit_replicated("create the outbox", &outbox).await
    }

    /// Resolves an import of which the control store has lost track, and returns the import's resulting stage.
    ///
    /// If the unit has already taken over, it may have commits of its own, so the import is kept as `Switched`.
    /// Otherwise the import is discarded and becomes `Abandoned`.
    pub async fn recover(self) -> Result<DatabaseImportStage, PostgresError> {
        if self.dump().has_loaded(&self.cutover_token()).await? {
            return Ok(DatabaseImportStage::Switched);
        }

        self.discard().await?;
        Ok(DatabaseImportStage::Abandoned)
    }
}
