//! Executes the control plane's commands on a replica.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dujiang_api::unit::{Phase, Unit};
use dujiang_database::command::Command;
use dujiang_database::series::BackupType;
use dujiang_postgres::backup::{
    Archiver, CopyServer, Repository, delete_copy, restore, restore_masked,
};
use dujiang_postgres::reconciliation::ReplicaReconciler;
use dujiang_postgres::{Import, LogicalReplication, PostgresError, Upstream, exchange};
use dujiang_service::lock;
use dujiang_service::retry::Retry;
use dujiang_types::hooks::HooksSpec;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use super::state::Maintenance;

/// How long a read-only copy of a database keeps running after it was last opened. This equals the lifetime of a user's
/// database credentials.
const COPY_UPTIME: Duration = Duration::from_secs(3 * 3600);
/// How long a writable copy of a database keeps running after its last use. This covers the longest step of a restore.
const WRITABLE_COPY_UPTIME: Duration = Duration::from_secs(24 * 3600);
/// How long a backup command waits for the replica's archiver to start, because the agent's watch may lag behind the
/// control plane.
const ARCHIVER_TIMEOUT: Duration = Duration::from_secs(5);

impl Maintenance {
    #[expect(clippy::too_many_lines, reason = "one match arm per command")]
    pub(super) async fn execute(&self, command: Command) -> Result<Value, PostgresError> {
        Ok(match command {
            Command::Archive => {
                let archiver = self.archiver().await?;
                let error = archiver
                    .archive(true)
                    .await
                    .err()
                    .map(|error| error.chain());
                json!((archiver.status(), error))
            }
            Command::Backup { full } => {
                let kind = if full {
                    BackupType::Full
                } else {
                    BackupType::Differential
                };
                json!(self.archiver().await?.back_up(kind).await?)
            }
            Command::ListSeries => json!(self.repository()?.list_series().await?),
            Command::ReadSeries { source } => {
                let repository = Repository::of_source(self.replica.clone(), &source)?;
                json!(repository.series(&source.series).await?)
            }
            Command::DeleteSeries { source, before } => {
                let repository = Repository::of_source(self.replica.clone(), &source)?;
                json!(repository.delete_series(&source.series, before).await?)
            }
            Command::Restore {
                copy,
                source,
                target,
                operation,
            } => {
                let restored =
                    Box::pin(restore(&self.replica, &copy, &operation, &source, &target)).await?;
                self.refresh_copies().await;
                json!(restored)
            }
            Command::RestoreMasked {
                copy,
                source,
                target,
                operation,
                masking,
            } => {
                let restored =
                    restore_masked(&self.replica, &copy, &operation, &source, &target, &masking)
                        .await?;
                self.refresh_copies().await;
                json!(restored)
            }
            Command::ListMaskableTables => {
                json!(dujiang_postgres::maskable_tables(&self.replica).await?)
            }
            Command::OpenWritableCopy { copy, origin } => {
                let server = Box::pin(self.open_writable(&copy)).await?;
                json!(Box::pin(server.inspect(&origin)).await?)
            }
            Command::PrepareCopy {
                copy,
                migrations,
                is_new,
            } => {
                let server = Box::pin(self.open_writable(&copy)).await?;
                let unit = self.current_unit()?;
                let hooks = self.hooks()?.split;
                let prepared =
                    server.prepare(&migrations, &unit.spec.slots, hooks.as_ref(), is_new);
                json!(Box::pin(prepared).await?)
            }
            Command::PrecheckRestore(request) => {
                let hooks = self.hooks()?;
                json!(
                    Box::pin(ReplicaReconciler::new(&self.replica).precheck(&request, &hooks))
                        .await?
                )
            }
            Command::Reconcile(request) => {
                let server = Box::pin(self.open_writable(&request.copy)).await?;
                let hooks = self.hooks()?;
                json!(
                    Box::pin(
                        ReplicaReconciler::new(server.replica()).reconcile_copy(&request, &hooks)
                    )
                    .await?
                )
            }
            Command::CheckCopy(request) => {
                let server = Box::pin(self.open_writable(&request.copy)).await?;
                let hooks = self.hooks()?;
                let unresolved =
                    Box::pin(ReplicaReconciler::new(server.replica()).check_copy(&request, &hooks))
                        .await?;

                // An activation stops the server at once, and the hooks may have committed asynchronously.
                server.replica().checkpoint().await?;
                json!(unresolved)
            }
            Command::VerifyRepository => json!(Box::pin(self.archiver().await?.verify()).await?),
            Command::MarkVerified { backup } => {
                let archiver = self.archiver().await?;
                let damage = Box::pin(archiver.verify()).await?;
                archiver.mark_verified(&backup).await?;
                json!(damage)
            }
            Command::OpenCopy { copy } => json!(self.open(&copy).await?.endpoint()),
            Command::DeleteCopy {
                copy,
                only_incomplete: true,
            } if lock(&self.copies)
                .iter()
                .any(|existing| existing.name == copy) =>
            {
                Value::Null
            }
            Command::DeleteCopy { copy: name, .. } => {
                self.cancel_jobs(|command| match command {
                    Command::Restore { copy, .. }
                    | Command::RestoreMasked { copy, .. }
                    | Command::OpenCopy { copy }
                    | Command::CheckIntegrity { copy }
                    | Command::OpenWritableCopy { copy, .. }
                    | Command::PrepareCopy { copy, .. } => *copy == name,
                    Command::Reconcile(request) | Command::CheckCopy(request) => {
                        request.copy == name
                    }
                    _ => false,
                })
                .await;
                json!(self.delete(&name).await?)
            }
            Command::ListSessions => json!(self.replica.client_sessions().await?),
            Command::Examine(probe) => {
                let standbys = self.other_replicas()?;
                json!(Box::pin(self.replica.examine(probe, &standbys)).await?)
            }
            Command::Explain { query_id } => json!(Box::pin(self.replica.explain(query_id)).await?),
            Command::Vacuum { table, freeze } => {
                json!(
                    with_retries(|| Box::pin(self.replica.vacuum(table.as_deref(), freeze)))
                        .await?
                )
            }
            Command::RebuildIndexes { table } => {
                json!(
                    with_retries(|| Box::pin(self.replica.rebuild_indexes(table.as_deref())))
                        .await?
                )
            }
            Command::CancelSession { pid, terminate } => {
                json!(self.replica.cancel_session(pid, terminate).await?)
            }
            Command::ListVersions => json!(self.versions().await),
            Command::ProbeDependencies { version } => {
                let installation = &self.replica.settings().installation;
                let candidate = installation.alternatives().await.remove(&version);
                let candidate = candidate.ok_or_else(|| {
                    PostgresError::Missing(format!("PostgreSQL {version} is not installed"))
                })?;
                json!(Box::pin(self.replica.probe_dependencies(&candidate)).await?)
            }
            Command::Reindex => {
                let outcome = Box::pin(self.replica.reindex_collations()).await?;
                if let Err(error) = Box::pin(self.replica.inspect_dependencies()).await {
                    tracing::warn!(unit = %self.name(), error = error.chain(), "cannot inspect the database's dependencies");
                }
                json!(outcome)
            }
            Command::CheckIntegrity { copy } => {
                let server = Box::pin(self.open_writable(&copy)).await?;
                json!(Box::pin(server.replica().check_integrity()).await?)
            }
            Command::Restart => {
                if let Some(version) = self.current_unit()?.version()
                    && !self
                        .versions()
                        .await
                        .iter()
                        .any(|installed| installed == version)
                {
                    return Err(PostgresError::Missing(format!(
                        "PostgreSQL {version} is not installed"
                    )));
                }
                // The report on which the command is based may precede the last restart.
                let is_pending = lock(&self.inspection)
                    .as_ref()
                    .is_some_and(|report| !report.pending_restart.is_empty());
                self.restart.store(is_pending, Ordering::Relaxed);
                Value::Null
            }
            Command::InspectSchema => json!(self.replica.schema_state().await?),
            Command::Migrate {
                migration,
                lock_timeout_ms,
            } => {
                json!(self.replica.migrate(&migration, lock_timeout_ms).await?)
            }
            Command::PrepareExchange => {
                exchange::check_support(&self.replica.settings().dir)?;
                json!(self.replica.checkpoint().await?)
            }
            Command::PrepareMove { to, .. } => json!(Box::pin(self.prepare_move(to)).await?),
            Command::Checkpoint => json!(self.replica.checkpoint().await?),
            Command::CheckReplicable => {
                json!(LogicalReplication::new(&self.replica).check().await?)
            }
            Command::CheckImport {
                source,
                replace,
                as_owner,
            } => {
                json!(Box::pin(Import::check(&self.replica, &source, replace, as_owner)).await?)
            }
            Command::Import {
                revision,
                epoch,
                step,
            } => Box::pin(self.import(revision, epoch, step)).await?,
            Command::Transfer {
                revision,
                epoch,
                step,
            } => Box::pin(self.transfer(revision, epoch, step)).await?,
        })
    }

    pub(super) fn current_unit(&self) -> Result<Arc<Unit>, PostgresError> {
        let unit = self.unit(&self.resources.borrow());
        unit.ok_or_else(|| {
            PostgresError::State("the agent has no current record of the unit".to_owned())
        })
    }

    /// The unit's replicas in the other data centers.
    fn other_replicas(&self) -> Result<Vec<Upstream>, PostgresError> {
        let unit = self.current_unit()?;
        let resources = self.resources.borrow();
        let others = unit
            .status
            .placement
            .keys()
            .filter(|dc| **dc != self.replica.settings().dc && !unit.status.is_stand_in(dc));

        let replicas = others.filter_map(|dc| {
            let (_, address) = resources.replica(self.name(), dc)?;
            Some(Upstream {
                dc: dc.clone(),
                address,
            })
        });
        Ok(replicas.collect())
    }

    async fn versions(&self) -> Vec<String> {
        self.replica
            .settings()
            .installation
            .alternatives()
            .await
            .into_keys()
            .collect()
    }

    fn repository(&self) -> Result<Repository, PostgresError> {
        let unit = self.current_unit()?;
        let name = unit.spec.repository();
        let spec = self
            .resources
            .borrow()
            .repositories
            .get(name)
            .map(|repository| repository.spec.clone());
        let spec = spec.ok_or_else(|| {
            PostgresError::Missing(format!("BackupRepository {name} does not exist"))
        })?;

        Ok(Repository::new(self.replica.clone(), spec))
    }

    async fn archiver(&self) -> Result<Arc<Archiver>, PostgresError> {
        let mut archiver = self.archiver.subscribe();
        let found = timeout(ARCHIVER_TIMEOUT, archiver.wait_for(Option::is_some)).await;
        found
            .ok()
            .and_then(|found| found.ok()?.clone())
            .ok_or_else(|| {
                PostgresError::State(
                    "the replica is not a serving primary with a backup repository".to_owned(),
                )
            })
    }

    /// The hooks that the replica's application declares. Fails if the agent has no record of the application, so that
    /// unknown hooks are never treated as "no check is needed".
    pub(super) fn hooks(&self) -> Result<HooksSpec, PostgresError> {
        let resources = self.resources.borrow();
        let application = resources
            .applications
            .get(&self.replica.settings().application);

        application
            .map(|application| application.spec.hooks.clone().unwrap_or_default())
            .ok_or_else(|| {
                PostgresError::State("the agent has no record of the application".to_owned())
            })
    }

    async fn open_writable(&self, name: &str) -> Result<Arc<CopyServer>, PostgresError> {
        let _lock = self.copy_lock.lock().await;
        let running = lock(&self.servers)
            .get(name)
            .map(|(server, _)| server.clone());
        let server = match running {
            Some(server) if server.is_writable() && server.renew().await.is_ok() => server,
            _ => Arc::new(CopyServer::start_writable(self.replica.settings(), name).await?),
        };
        lock(&self.servers).insert(
            name.to_owned(),
            (server.clone(), Instant::now() + WRITABLE_COPY_UPTIME),
        );

        Ok(server)
    }

    async fn open(&self, name: &str) -> Result<Arc<CopyServer>, PostgresError> {
        let _lock = self.copy_lock.lock().await;
        let running = lock(&self.servers)
            .get(name)
            .map(|(server, _)| server.clone());
        let server = match running {
            Some(server) if server.renew().await.is_ok() => server,
            _ => Arc::new(CopyServer::start(self.replica.settings(), name).await?),
        };
        lock(&self.servers).insert(
            name.to_owned(),
            (server.clone(), Instant::now() + COPY_UPTIME),
        );
        self.refresh_copies().await;

        Ok(server)
    }

    async fn delete(&self, name: &str) -> Result<(), PostgresError> {
        let _lock = self.copy_lock.lock().await;
        let status = &self.current_unit()?.status;
        if status.phase == Phase::Initializing
            && status
                .activation
                .as_ref()
                .is_some_and(|activation| activation.copy == name)
        {
            return Err(PostgresError::State(format!("{name} is being activated")));
        }

        lock(&self.servers).remove(name);
        delete_copy(self.replica.settings(), name).await?;
        self.refresh_copies().await;
        Ok(())
    }
}

/// Repeats a long command whose connection has failed. The pauses outlast the detection of a lost primary, after which the
/// control plane gives the command to the new primary.
async fn with_retries<F>(run: impl Fn() -> F) -> Result<String, PostgresError>
where
    F: Future<Output = Result<String, PostgresError>>,
{
    const ATTEMPTS: u32 = 5;
    const PAUSE: Duration = Duration::from_secs(8);

    let is_transient = |error: &PostgresError| {
        matches!(error, PostgresError::Sql { .. } | PostgresError::Timeout(_))
    };
    Retry::every(PAUSE)
        .attempts(ATTEMPTS)
        .run(run, is_transient)
        .await
}
