//! Runs a restored copy so that agents can change it before it replaces a database. The application cannot connect.

use std::time::Duration;

use dujiang_api::postgres::dependency::{DataDependency, DependencyKind};
use dujiang_api::postgres::extensions::PGAUDIT;
use dujiang_api::postgres::parameters::PGAUDIT_LOG;
use dujiang_api::unit::SyncSet;
use dujiang_api::unit::migration::Migration;
use dujiang_database::command::WritableCopy;
use dujiang_service::retry::Retry;
use dujiang_types::hooks::SplitHooks;
use dujiang_types::{AppId, Epoch, SlotRange};
use tokio::time::sleep;

use super::copies::{CopyServer, list_copies};
use crate::configuration::extension_policy::{self, with_allowed_extensions};
use crate::configuration::settings::Settings;
use crate::database::extensions::update_installer;
use crate::error::PostgresError;
use crate::logical::LogicalReplication;
use crate::sql::{Session, literal};

/// The most shared buffers of a writable copy, which shares the host's memory with the replica.
const BUFFERS_MB_MAX: u32 = 256;
/// How long a writable copy may take to accept connections, which allows for crash recovery after an agent's restart.
const START_TIMEOUT: Duration = Duration::from_secs(300);
const START_POLL: Duration = Duration::from_millis(100);
/// How often a copy's lease is renewed while the copy is reindexed or masked: a third of the lease's duration.
pub(super) const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// The lock timeout of schema migrations on a restored copy, where only autovacuum or a reader can hold a lock.
const LOCK_TIMEOUT_MS: u32 = 10_000;

fn no_standbys() -> SyncSet {
    SyncSet {
        members: [].into(),
        required_acks: 0,
    }
}

impl CopyServer {
    /// Starts a restored copy for writing, after stopping any server that already runs on that copy.
    ///
    /// # Errors
    /// If there is no such copy, or if the copy is the data that an activation replaced, which must stay unchanged.
    pub async fn start_writable(owner: &Settings, name: &str) -> Result<Self, PostgresError> {
        let record = list_copies(owner)?
            .into_iter()
            .find(|copy| copy.name == name && copy.operation.is_some())
            .ok_or_else(|| {
                PostgresError::State(format!("there is no restored copy {name} in {}", owner.dc))
            })?;

        let mut server = Self::new(owner, name).await?;
        server.is_writable = true;
        server.recovered_until = record.recovered_until.unwrap_or_default();
        server.replica.settings.tuning.shared_buffers_mb =
            owner.tuning.shared_buffers_mb.min(BUFFERS_MB_MAX);

        // The migrations that the copy has yet to apply may create extensions.
        server.allow_extensions(owner).await?;

        let fence = server.replica.fence_sql(Epoch(0), &no_standbys());
        let session = server.start_standalone().await?;
        session.rows("write the fence", &fence).await?;
        update_installer(&session).await?;
        Ok(server)
    }

    /// Reindexes freshly restored data if this host's collation library differs from the library with which the data
    /// was written.
    ///
    /// An index that cannot be reindexed because of duplicate keys does not fail the restore. Its collation remains
    /// mismatched, and a unit that later runs the copy shows that as a condition.
    ///
    /// # Errors
    /// If the host lacks an extension that the data needs.
    pub(super) async fn adapt_to_host(&self) -> Result<(), PostgresError> {
        let replica = &self.replica;
        replica.start().await?;
        replica.wait_for_replay().await?;

        let mut mismatches = replica.inspect_dependencies().await?;
        mismatches.retain(DataDependency::is_mismatched);
        if let Some(missing) = mismatches
            .iter()
            .find(|dependency| dependency.kind != DependencyKind::Collation)
        {
            return Err(PostgresError::Missing(format!(
                "on this host, {missing}; install the build of PostgreSQL that wrote the backup"
            )));
        }
        if mismatches.is_empty() {
            return Ok(());
        }

        self.stop().await?;
        self.start_standalone().await?;

        let renew = async {
            loop {
                sleep(RENEWAL_INTERVAL).await;
                replica.extend_copy_lease().await?;
            }
        };
        let outcome = tokio::select! {
            outcome = replica.reindex_collations() => outcome,
            expired = renew => expired,
        }?;
        for obstacle in outcome.obstacles {
            tracing::warn!(unit = %replica.settings.unit, obstacle, "cannot reindex a restored copy completely");
        }

        self.stop().await
    }

    /// Lets the stopped copy create the extensions that its replica, `owner`, may create.
    pub(super) async fn allow_extensions(&self, owner: &Settings) -> Result<(), PostgresError> {
        let allowed = extension_policy::allowed(&owner.dir).await?;
        let settings = &self.replica.settings;
        let mut parameters = with_allowed_extensions(settings.parameters.clone(), &allowed);
        if allowed.contains(PGAUDIT) {
            parameters.insert(PGAUDIT_LOG.to_owned(), "none".to_owned());
        }
        self.replica
            .files
            .set_parameters(parameters, &settings.installation)?;
        Ok(())
    }

    /// Starts the stopped server outside recovery, and returns a session as soon as the server accepts one.
    pub(super) async fn start_standalone(&self) -> Result<Session, PostgresError> {
        self.replica.start_standalone(no_standbys()).await?;

        let mut retry = Retry::every(START_POLL).within(START_TIMEOUT);
        loop {
            self.replica.extend_copy_lease().await?;
            let session = self.replica.new_session().await;
            if session.is_ok() || !retry.pause().await {
                return session;
            }
        }
    }

    /// Whether the server of this database copy accepts writes, because it was started by [`Self::start_writable`].
    pub fn is_writable(&self) -> bool {
        self.is_writable
    }

    /// Returns the address and the applied schema migrations of a writable copy. If the copy was restored from another
    /// application, `origin`, that application's migrations are first recorded as this application's too.
    pub async fn inspect(&self, origin: &AppId) -> Result<WritableCopy, PostgresError> {
        let replica = &self.replica;
        let application = &replica.settings.application;

        // The rows are copied, not renamed, because the SDK looks for them under the name that the program has.
        if origin != application {
            let inherit = format!(
                "DO $$ BEGIN IF to_regclass('public.dujiang_migrations') IS NOT NULL THEN
                    INSERT INTO public.dujiang_migrations (component, version, checksum)
                    SELECT {}, version, checksum FROM public.dujiang_migrations WHERE component = {} ON CONFLICT DO NOTHING;
                 END IF; END $$",
                literal(application.as_str()),
                literal(origin.as_str())
            );
            let session = replica.maintenance_session().await?;
            session
                .rows("inherit the applied migrations", &inherit)
                .await?;
        }

        Ok(WritableCopy {
            address: replica.settings.address,
            applied: replica.schema_state().await?.applied,
        })
    }

    /// Prepares a restored copy for its activation: ends any logical replication, applies `migrations`, which may
    /// create the split hooks, and reduces the copy to `slots`. Safe to repeat.
    pub async fn prepare(
        &self,
        migrations: &[Migration],
        slots: &[SlotRange],
        hooks: Option<&SplitHooks>,
        is_new: bool,
    ) -> Result<(), PostgresError> {
        // The database may have been replicated at the restored time, which also forbids schema changes.
        LogicalReplication::new(&self.replica).end().await?;

        for migration in migrations {
            Box::pin(self.replica.migrate(migration, LOCK_TIMEOUT_MS)).await?;
        }

        Box::pin(self.replica.narrow_slots(slots, hooks, is_new)).await
    }
}
