//! The platform's roles and schema in a unit's database: creation, verification and repair.
//!
//! A digest of each definition is stored as the object's comment, so it replicates with the object and any later primary
//! can verify it. The digest detects changes; it is no defense against a superuser who also rewrites the comment.

use dujiang_api::unit::SyncSet;
use dujiang_service::lock;
use dujiang_types::Epoch;
use dujiang_types::read_lease::MESSAGE_PREFIX;
use jiff::Timestamp;
use serde::Deserialize;

use super::extensions::installer_sql;
use super::logged_tables;
use super::options::extensions_sql;
use super::write_restriction::IS_CLOSED;
use crate::configuration::config::{READ_ONLY_CONNECTIONS, sync_names};
use crate::configuration::drift::{FENCE, protected};
use crate::configuration::settings::{
    ROLE_AGENT, ROLE_DBA, ROLE_DECLARED, ROLE_MAINTENANCE, ROLE_READ_ONLY, ROLE_REPLICATION,
};
use crate::error::PostgresError;
use crate::replica::Replica;
use crate::sql::{Session, UNLOGGED_STATEMENTS, identifier, literal};

/// SQL that creates the function behind [`Session::application_rows`]. The function's owner cannot log in, and has only
/// the application's privileges.
const READ_UNPRIVILEGED: &str = "
    CREATE FUNCTION dujiang.read_unprivileged(statement text) RETURNS SETOF record LANGUAGE plpgsql
        SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$ BEGIN RETURN QUERY EXECUTE statement; END $$;
    REVOKE ALL ON FUNCTION dujiang.read_unprivileged FROM PUBLIC;
    ALTER FUNCTION dujiang.read_unprivileged OWNER TO dujiang_reader;";

const REPLICATED_SNAPSHOT: &str = include_str!("../replicated_snapshot.sql");

/// SQL expression: digest of the definitions, owners and privileges of the fence's objects.
const SCHEMA_DIGEST: &str = "(SELECT encode(sha256(textsend(concat(nspowner, nspacl,
    ARRAY(SELECT (proname, proargtypes, prosrc, provolatile, prosecdef, proconfig, proowner, proacl)::text
        FROM pg_proc WHERE pronamespace = n.oid
        AND proname IN ('enter', 'track_commits', 'before_commit', 'after_commit', 'is_replicated', 'read_unprivileged',
            'counter_time', 'next_counter', 'replicated_snapshot', 'prove_commits_since',
            'reject_reader_ddl', 'revoke_public_writes', 'custom_settings', 'serialized_settings', 'integer_at') ORDER BY oid),
    ARRAY(SELECT (relname, relkind, relpersistence, relowner, relacl, relhasrules, relhastriggers, relrowsecurity,
            relchecks, attname, atttypid, attacl)::text
        FROM pg_class AS c JOIN pg_attribute ON attrelid = c.oid AND attnum > 0 WHERE relnamespace = n.oid
        AND relname IN ('fence', 'probe', 'promotions', 'slots', 'sync_sets') ORDER BY relname, attnum)
    ))), 'hex') FROM pg_namespace AS n WHERE nspname = 'dujiang')";

/// A query that lists each default set by `ALTER ROLE` or `ALTER DATABASE`. The columns are `name=value`, the start of
/// the command that would change the default, and the role.
const DEFAULTS: &str = "SELECT unnest(setconfig) AS setting, CASE WHEN setrole = 0 AND setdatabase <> 0
        THEN 'ALTER DATABASE ' || quote_ident(datname)
        ELSE concat('ALTER ROLE ', coalesce(nullif(setrole, 0)::regrole::text, 'ALL'), ' IN DATABASE ' || quote_ident(datname))
    END AS alter, setrole::regrole AS role FROM pg_db_role_setting LEFT JOIN pg_database ON pg_database.oid = setdatabase";

/// A row of [`DEFAULTS`].
#[derive(Deserialize)]
struct SessionDefault {
    /// `name=value`.
    setting: Option<String>,
    /// The start of the statement that changes the default.
    alter: Option<String>,
    role: String,
}

impl Replica {
    /// SQL that creates the roles and the database of a new unit, to be run in database `postgres`.
    ///
    /// The application does not own the database: an owner can set defaults for the agent's sessions and lock the fence
    /// and the system catalogs with `VACUUM FULL` or `REINDEX`.
    pub(crate) fn roles_sql(&self) -> String {
        let name = self.settings.application.as_str();
        let app = identifier(name);
        format!(
            "CREATE ROLE {ROLE_REPLICATION} IN ROLE pg_read_all_data; CREATE ROLE {ROLE_READ_ONLY} IN ROLE pg_read_all_stats;
             CREATE ROLE {app}; CREATE ROLE {ROLE_MAINTENANCE} IN ROLE {app}; CREATE ROLE {ROLE_DBA} IN ROLE {app}; {}
             ALTER ROLE {ROLE_DBA} SET log_statement = 'all'; ALTER ROLE {ROLE_DBA} SET role = {app};
             CREATE ROLE dujiang_reader BYPASSRLS IN ROLE {app}; CREATE ROLE {ROLE_DECLARED};
             GRANT pg_monitor, pg_checkpoint TO {ROLE_REPLICATION};
             GRANT EXECUTE ON FUNCTION pg_backup_start, pg_backup_stop, pg_switch_wal, pg_create_restore_point
             TO {ROLE_REPLICATION};
             GRANT EXECUTE ON FUNCTION pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean),
             pg_read_binary_file(text), pg_read_binary_file(text, bigint, bigint, boolean) TO {ROLE_REPLICATION};\n\n\
             CREATE DATABASE {app};\n\n\
             REVOKE ALL ON DATABASE {app} FROM PUBLIC; GRANT ALL ON DATABASE {app} TO {app};
             GRANT TEMPORARY ON DATABASE {app} TO {ROLE_DECLARED};
             GRANT CONNECT ON DATABASE {app} TO {ROLE_READ_ONLY}, {ROLE_REPLICATION};\n\n",
            self.all_roles_sql(self.due_secret_version()),
        )
    }

    fn roles(&self) -> [&str; 6] {
        [
            self.settings.application.as_str(),
            ROLE_DBA,
            ROLE_MAINTENANCE,
            ROLE_READ_ONLY,
            ROLE_REPLICATION,
            ROLE_AGENT,
        ]
    }

    /// The two PostgreSQL roles with which clients can write: the application's role and the DBA role.
    pub(crate) fn writer_roles(&self) -> [&str; 2] {
        [self.settings.application.as_str(), ROLE_DBA]
    }

    /// SQL that lets the [`Self::writer_roles`] log in, unless the fence admits no slot, a promotion awaits its reconciliation,
    /// or the database has kept growing past its size limit. A fence that is closed for a repair still lets the DBA role in.
    pub(crate) fn login_sql(&self) -> String {
        let repair_generation = *lock(&self.repair_generation);
        let alter = |role| {
            let object = format!("ROLE {}", identifier(role));
            let unless_repair = match repair_generation {
                Some(generation) if role == ROLE_DBA => format!(" AND generation <> {generation}"),
                _ => String::new(),
            };
            format!(
                "DO $$ BEGIN IF EXISTS (SELECT FROM dujiang.slots WHERE isempty(admitted){unless_repair})
                    OR EXISTS (SELECT FROM dujiang.promotions WHERE is_pending) OR {IS_CLOSED} THEN ALTER {object} NOLOGIN;
                 ELSE ALTER {object} LOGIN; END IF; END $$; {}",
                store_digest_sql(&object, &role_digest(role))
            )
        };
        self.writer_roles().map(alter).concat()
    }

    /// The version of the platform secret from which passwords should be derived: the newer of the keyring's active
    /// version and the version that the database already uses. A host whose keyring lags thus never reverts a rotation.
    pub(crate) fn due_secret_version(&self) -> u32 {
        let active = self.settings.keyring().secret_version();
        active.max(self.secret_version().unwrap_or_default())
    }

    /// Whether the database's role passwords were derived from an older version of the platform secret than the
    /// keyring's active version, and so must be set again. False while the database's version is unknown.
    pub fn has_outdated_passwords(&self) -> bool {
        self.secret_version()
            .is_some_and(|version| version < self.settings.keyring().secret_version())
    }

    /// Sets the passwords of all roles from the active version of the platform secret. The roles with which clients can
    /// write get the passwords of `generation`; the call fails if the agent has not obtained those yet. Open sessions
    /// continue.
    pub async fn set_passwords(&self, generation: u32) -> Result<(), PostgresError> {
        if self
            .settings
            .keyring()
            .generation(&self.settings.unit, ROLE_DBA)
            != generation
        {
            return Err(PostgresError::State(
                "the agent has not obtained the new passwords yet".to_owned(),
            ));
        }

        let session = self.new_session().await?;
        let version = self.due_secret_version();
        let sql = self.all_roles_sql(version) + &self.login_sql();
        session
            .rows("configure the session", UNLOGGED_STATEMENTS)
            .await?;
        session.commit_replicated("set the passwords", &sql).await?;

        *lock(&self.secret_version) = Some(version);
        Ok(())
    }

    pub(crate) fn all_roles_sql(&self, secret_version: u32) -> String {
        self.roles()
            .map(|role| self.role_sql(role, secret_version))
            .join(" ")
    }

    /// SQL that sets a role's attributes and password.
    fn role_sql(&self, role: &str, secret_version: u32) -> String {
        let password = literal(&self.settings.password(role, Some(secret_version)).0);
        let row_security = if [ROLE_REPLICATION, ROLE_MAINTENANCE, ROLE_READ_ONLY].contains(&role) {
            "BYPASSRLS"
        } else {
            "NOBYPASSRLS"
        };

        let specific = match role {
            ROLE_AGENT => "SUPERUSER CONNECTION LIMIT -1".to_owned(),
            ROLE_REPLICATION => "NOSUPERUSER REPLICATION CONNECTION LIMIT -1".to_owned(),
            ROLE_DBA => "NOSUPERUSER NOREPLICATION CONNECTION LIMIT 2".to_owned(),
            ROLE_READ_ONLY => {
                format!("NOSUPERUSER NOREPLICATION CONNECTION LIMIT {READ_ONLY_CONNECTIONS}")
            }
            _ => format!(
                "NOSUPERUSER NOREPLICATION CONNECTION LIMIT {}",
                self.settings.connections_max()
            ),
        };

        let object = format!("ROLE {}", identifier(role));
        format!(
            "ALTER {object} LOGIN NOCREATEDB NOCREATEROLE {row_security} INHERIT {specific} \
             PASSWORD {password} VALID UNTIL 'infinity'; {}",
            store_digest_sql(&object, &role_digest(role))
        )
    }

    /// SQL that creates the platform's schema, to be run in the application's database.
    pub(crate) fn schema_sql(&self) -> String {
        let app = identifier(self.settings.application.as_str());
        let fence = self.fence_sql(
            Epoch(0),
            &SyncSet {
                members: [].into(),
                required_acks: 1,
            },
        );
        let outbox = self.settings.connector.has_platform_outbox().then(|| {
            format!(
                "CREATE SCHEMA outbox AUTHORIZATION {app}; SET ROLE {app};\n{}\n{}\nRESET ROLE;\n\n",
                dujiang_outbox::SCHEMA,
                dujiang_outbox::HEAD_LIMIT
            )
        });
        let declared = format!(
            "{} SET ROLE {app}; {} RESET ROLE;\n\n",
            self.create_roles_sql(&self.settings.options.roles),
            extensions_sql(&self.settings.options)
        );

        format!(
            "ALTER SCHEMA public OWNER TO {app}; GRANT USAGE ON SCHEMA public TO {ROLE_READ_ONLY};\n{}\n{}\n{fence}\n\n{}{declared}",
            self.read_only_privileges_sql(),
            objects_sql(),
            outbox.unwrap_or_default()
        )
    }

    /// SQL that resets the fence's tables, so that the database admits only transactions of `epoch`, and accepts only
    /// `set` as the standbys that confirm commits.
    pub(crate) fn fence_sql(&self, epoch: Epoch, set: &SyncSet) -> String {
        format!(
            "DELETE FROM dujiang.fence; INSERT INTO dujiang.fence (unit, epoch) VALUES ({}, {epoch});
             INSERT INTO dujiang.probe DEFAULT VALUES ON CONFLICT DO NOTHING; DELETE FROM dujiang.sync_sets; {};",
            literal(self.settings.unit.as_str()),
            allow_set_sql(set)
        )
    }

    /// Recreates schema `dujiang` in one transaction if its objects were altered or dropped. The altered schema is
    /// renamed, which preserves it for inspection and does not wait for transactions that use it.
    pub(crate) async fn repair_schema(
        &self,
        session: &Session,
        epoch: Epoch,
        set: &SyncSet,
    ) -> Result<(), PostgresError> {
        if is_schema_intact(session).await? {
            return Ok(());
        }

        self.files.drift().record(FENCE, "altered object");
        let altered = format!("dujiang_altered_{}", Timestamp::now().as_millisecond());

        // The old event trigger would fire on the new schema's CREATE EXTENSION, and call a function that does not exist yet.
        let repair = format!(
            "DROP EVENT TRIGGER IF EXISTS dujiang_create_extension;
             DROP EXTENSION IF EXISTS pg_stat_statements CASCADE; CREATE SCHEMA IF NOT EXISTS dujiang;
             ALTER SCHEMA dujiang RENAME TO {altered}; {} {}
             DO $$ BEGIN
                INSERT INTO dujiang.promotions SELECT epoch, complete_until, is_pending FROM {altered}.promotions;
             EXCEPTION WHEN OTHERS THEN
                RAISE WARNING 'the record of promotions is lost: %', SQLERRM;
             END $$",
            objects_sql(),
            self.fence_sql(epoch, set)
        );

        session.rows("recreate the fence", &repair).await.map(drop)
    }

    /// Makes sure that the intact schema of this primary of `epoch` protects the reads of clients without a read lease. The
    /// schema of version 0.2 does not, and is changed in place, because sidecars call the function by its OID.
    pub(crate) async fn require_read_leases(
        &self,
        session: &Session,
        epoch: Epoch,
    ) -> Result<(), PostgresError> {
        if *lock(&self.read_leases) == Some(epoch) {
            return Ok(());
        }

        let is_current = format!(
            "SELECT FROM pg_proc WHERE oid = 'dujiang.replicated_snapshot'::regproc AND strpos(prosrc, '{MESSAGE_PREFIX}') > 0"
        );
        if !session
            .exists("examine the commit proof", &is_current)
            .await?
        {
            let upgrade = [
                REPLICATED_SNAPSHOT,
                &store_digest_sql("SCHEMA dujiang", SCHEMA_DIGEST),
            ];
            session
                .rows("upgrade the commit proof", &upgrade.concat())
                .await?;
        }

        *lock(&self.read_leases) = Some(epoch);
        Ok(())
    }

    /// Verifies and repairs the fence of a primary, unless the agent is changing it at this moment.
    pub(crate) async fn repair_fence(&self, session: &Session) -> Result<(), PostgresError> {
        let Ok(fenced_set) = self.fenced_set.try_lock() else {
            return Ok(());
        };

        let state = self.state();
        let (Some(epoch), Some(set)) = (state.primary_epoch, &state.sync_set) else {
            return Ok(());
        };

        self.repair_schema(session, epoch, set).await?;
        self.require_read_leases(session, epoch).await?;
        if fenced_set.as_ref() != Some(set) {
            return Ok(());
        }

        let intact = format!(
            "SELECT bool_and((names, members, required_acks) = ({})) AND EXISTS (SELECT FROM dujiang.probe)
             FROM dujiang.sync_sets WHERE valid_until = 'infinity'",
            set_values(set)
        );
        if session
            .row::<Option<bool>>("verify the fence's rows", &intact)
            .await?
            != Some(true)
        {
            self.files.drift().record(FENCE, "changed row");
            session
                .rows("rewrite the fence", &self.fence_sql(epoch, set))
                .await?;
        }

        Ok(())
    }

    /// Undoes unauthorized changes of roles: resets role and database defaults of protected parameters, resets all
    /// defaults of the read-only role, and sets role attributes and passwords back. Each change is recorded as drift.
    pub(crate) async fn repair_roles(&self, session: &Session) -> Result<(), PostgresError> {
        let defaults: Vec<SessionDefault> = session
            .prepared_rows("list role and database defaults", DEFAULTS)
            .await?
            .all()?;
        for SessionDefault {
            setting,
            alter,
            role,
        } in defaults
        {
            let Some(alter) = alter else {
                continue;
            };
            if let Some(name) = setting.and_then(|pair| protected(&pair)) {
                self.files.drift().record(name, &alter);
                session
                    .rows(
                        "reset a role or database default",
                        &format!("{alter} RESET {name}"),
                    )
                    .await?;
            } else if role == ROLE_READ_ONLY {
                // One reader's defaults would apply to all others, including the checkers.
                self.files
                    .drift()
                    .record(&format!("role {ROLE_READ_ONLY}"), &alter);
                session
                    .rows(
                        "reset the read-only role's defaults",
                        &format!("{alter} RESET ALL"),
                    )
                    .await?;
            }
        }

        for role in self.roles() {
            let digest = role_digest(role);
            let name = literal(&identifier(role));
            let intact =
                format!("SELECT {digest} = shobj_description(to_regrole({name}), 'pg_authid')");
            let is_intact: Option<bool> = session.prepared_row("verify a role", &intact).await?;
            if is_intact != Some(true) {
                self.files
                    .drift()
                    .record(&format!("role {role}"), "ALTER ROLE");

                // The agent's password shows which secret version all roles use, so it never changes alone.
                let version = self.due_secret_version();
                let restore = if role == ROLE_AGENT {
                    self.all_roles_sql(version)
                } else {
                    self.role_sql(role, version)
                };
                session
                    .rows("restore a role", &(restore + &self.login_sql()))
                    .await?;
            }
        }

        self.repair_database(session).await
    }

    /// Sets the database's owner, its connection settings and the application's access back, if any of them was
    /// changed.
    async fn repair_database(&self, session: &Session) -> Result<(), PostgresError> {
        let name = self.settings.application.as_str();
        let intact = format!(
            "SELECT datallowconn AND datconnlimit = -1 AND datdba = '{ROLE_AGENT}'::regrole
                AND has_database_privilege(datname, oid, 'CONNECT') FROM pg_database WHERE datname = {}",
            literal(name)
        );

        let is_intact: Option<bool> = session
            .row("verify the database's attributes", &intact)
            .await?;
        if is_intact == Some(true) {
            return Ok(());
        }

        self.files
            .drift()
            .record(&format!("database {name}"), "ALTER DATABASE or REVOKE");

        let app = identifier(name);
        let repair = format!(
            "ALTER DATABASE {app} ALLOW_CONNECTIONS true CONNECTION LIMIT -1;
             ALTER DATABASE {app} OWNER TO {ROLE_AGENT}; GRANT ALL ON DATABASE {app} TO {app}"
        );
        session
            .rows("restore the database's attributes", &repair)
            .await
            .map(drop)
    }
}

/// Whether the platform's functions and tables in the schema `dujiang` still match the digest that was stored at their
/// creation. False means that an object was altered or dropped.
pub(crate) async fn is_schema_intact(session: &Session) -> Result<bool, PostgresError> {
    let intact = format!(
        "SELECT {SCHEMA_DIGEST} = obj_description(to_regnamespace('dujiang'), 'pg_namespace')"
    );
    let is_intact: Option<bool> = session
        .prepared_row("verify the fence's objects", &intact)
        .await?;
    Ok(is_intact == Some(true))
}

fn objects_sql() -> String {
    [
        include_str!("../fence.sql"),
        REPLICATED_SNAPSHOT,
        include_str!("custom_settings.sql"),
        include_str!("read_only.sql"),
        logged_tables::TRIGGER,
        &installer_sql(),
        READ_UNPRIVILEGED,
        &store_digest_sql("SCHEMA dujiang", SCHEMA_DIGEST),
    ]
    .concat()
}

/// SQL expression: digest of a role's attributes and password verifier.
fn role_digest(role: &str) -> String {
    format!(
        "(SELECT encode(sha256(textsend(a::text)), 'hex') FROM pg_authid AS a WHERE rolname = {})",
        literal(role)
    )
}

fn store_digest_sql(object: &str, digest: &str) -> String {
    format!("DO $$ BEGIN EXECUTE format('COMMENT ON {object} IS %L', {digest}); END $$;")
}

/// Formats a sync set as SQL values for the columns `names, members, required_acks` of the table `dujiang.sync_sets`.
fn set_values(set: &SyncSet) -> String {
    let members: Vec<String> = set.members.iter().map(|dc| literal(dc.as_str())).collect();
    format!(
        "{}, ARRAY[{}]::text[], {}",
        literal(&sync_names(Some(set))),
        members.join(", "),
        set.required_acks
    )
}

/// SQL that lets commits wait for `set`, in addition to the sets that are already allowed.
pub(crate) fn allow_set_sql(set: &SyncSet) -> String {
    format!(
        "INSERT INTO dujiang.sync_sets VALUES ({}) ON CONFLICT (names)
         DO UPDATE SET members = excluded.members, required_acks = excluded.required_acks, valid_until = 'infinity'",
        set_values(set)
    )
}

/// SQL that ends the validity of every sync set in `dujiang.sync_sets` except `set`.
pub(crate) fn retire_other_sets_sql(set: &SyncSet) -> String {
    let names = literal(&sync_names(Some(set)));
    format!(
        "UPDATE dujiang.sync_sets SET valid_until = now() WHERE valid_until = 'infinity' AND names <> {names}"
    )
}
