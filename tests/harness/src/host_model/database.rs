//! A model of the commands that an agent runs on a replica. The model refuses what the real commands refuse, and also
//! steps that come in an unsafe order.

use dujiang_api::unit::{Phase, Unit};
use dujiang_assignment::Assignment;
use dujiang_client::tasks::TaskError;
use dujiang_database::command::{
    Command, CopyEndpoint, CopyProgress, TransferCommand, WritableCopy,
};
use dujiang_database::import::ImportCommand;
use dujiang_database::masking::{Column, Table, coverage};
use dujiang_database::reconciliation::ReconciliationReport;
use dujiang_database::replication::{LinkStatus, ReplicationReport, ReplicationState};
use dujiang_database::report::{BackupStatus, DatabaseReport, ReindexOutcome};
use dujiang_database::series::Series;
use dujiang_types::{DcId, HostId, UnitId};
use serde_json::{Value, json};

use super::world::{Database, SESSION_PID, VERSIONS, WorldState, require};

/// A view of one fake replica, which exists for the duration of one command or report.
pub(super) struct Replica<'a> {
    pub(super) host: &'a HostId,
    pub(super) dc: &'a DcId,
    pub(super) id: &'a UnitId,
    pub(super) unit: &'a Unit,
    pub(super) assignment: &'a Assignment,
    pub(super) world: &'a mut WorldState,
}

/// The version of the platform secret that fake databases report. A fake database has no passwords and no encrypted
/// backups, so it never lags behind a key rotation.
const SECRET_VERSION: Option<u32> = Some(u32::MAX);

impl Replica<'_> {
    fn database(&mut self) -> &mut Database {
        self.world.database(self.id)
    }

    fn is_primary(&self) -> bool {
        self.unit.status.home == *self.dc && self.unit.status.phase == Phase::Serving
    }

    fn backup_status(&mut self) -> Result<BackupStatus, TaskError> {
        let has_repository = self
            .assignment
            .repositories
            .contains_key(self.unit.spec.repository());
        require(
            self.is_primary() && has_repository,
            "the replica is not a serving primary with a backup repository",
        )?;

        let series = self.database().read_series();
        Ok(BackupStatus {
            windows: series.windows(self.database().archived_until),
            series: Some(series),
            secret_version: SECRET_VERSION,
            error: self
                .world
                .check_repository()
                .err()
                .map(|error| error.to_string()),
        })
    }

    pub(super) fn report(&mut self) -> DatabaseReport {
        let host = self.host;
        let wanted = self.unit.version().unwrap_or(VERSIONS[0]);
        let version = self
            .database()
            .versions
            .entry(host.clone())
            .or_insert_with(|| wanted.to_owned())
            .clone();
        let copies = self
            .database()
            .copies
            .iter()
            .filter(|((at, _), _)| at == host)
            .map(|(_, copy)| copy.clone())
            .collect();

        DatabaseReport {
            revision: self.unit.metadata.revision,
            pending_restart: (version != wanted)
                .then(|| "version".to_owned())
                .into_iter()
                .collect(),
            version: (!self.unit.status.awaits_restore).then_some(version),
            missing_extensions: Vec::new(),
            bytes: Some(1),
            unresolved: None,
            awaits_reconciliation: self.database().awaits_reconciliation,
            secret_version: SECRET_VERSION,
            fence: self.database().fence.clone(),
            replication: self.unit.status.link().map(|_| ReplicationReport {
                subscription: Some(ReplicationState::Streaming),
                slot: Some(LinkStatus {
                    state: ReplicationState::Streaming,
                    lag_bytes: Some(0),
                }),
            }),
            backups: self.backup_status().ok(),
            copies,
            ..DatabaseReport::default()
        }
    }

    #[expect(clippy::too_many_lines, reason = "one match arm per command")]
    pub(super) fn execute(&mut self, command: &Command) -> Result<Value, TaskError> {
        let host = self.host;
        match command {
            Command::Archive => {
                self.backup_status()?;
                let error = self
                    .world
                    .archive(self.id)
                    .err()
                    .map(|error| error.to_string());
                return Ok(json!((self.backup_status()?, error)));
            }
            Command::Backup { .. } => {
                self.backup_status()?;
                return Ok(json!(self.world.back_up(self.id)?));
            }
            Command::ReadSeries { source } => {
                return Ok(json!(self.world.find_source(source)?.read_series()));
            }
            Command::DeleteSeries { .. } => return Ok(json!(true)),
            Command::CheckReplicable | Command::CheckImport { .. } => return Ok(json!([])),
            Command::Import { step, .. } => return Ok(import_result(*step)),
            Command::ListSeries => {
                let databases = self.world.directory(self.id).into_iter();
                let all: Vec<Series> = databases.map(Database::read_series).collect();
                return Ok(json!(all));
            }
            Command::ListSessions => {
                return Ok(
                    json!([{"pid": SESSION_PID, "user": self.unit.spec.application, "blocked_by": [], "query": ""}]),
                );
            }
            Command::Examine(_) => return Ok(json!([{"statement": self.id}])),
            Command::Explain { .. } => return Ok(json!({"statement": self.id, "plan": []})),
            Command::Vacuum { .. } | Command::RebuildIndexes { .. } => {
                require(self.is_primary(), "the replica is not the primary")?;
                return Ok(json!("done"));
            }
            Command::ListVersions => return Ok(json!(VERSIONS)),
            Command::ProbeDependencies { version } => {
                return Ok(json!(self.world.dependencies(version)));
            }
            Command::Reindex => return Ok(json!(self.reindex()?)),
            Command::InspectSchema => {
                let error = self.world.schema_error.as_deref();
                require(error.is_none(), error.unwrap_or_default())?;
                return Ok(json!(self.database().schema));
            }
            Command::PrecheckRestore(precheck) => {
                let refusal = self.world.restore_refusal.as_ref();
                return Ok(json!(
                    refusal
                        .filter(|(role, _)| *role == precheck.role)
                        .map(|(_, reason)| reason)
                ));
            }
            Command::ListMaskableTables => return Ok(json!(maskable_tables())),
            Command::Restore { .. }
            | Command::RestoreMasked { .. }
            | Command::OpenCopy { .. }
            | Command::CheckIntegrity { .. }
            | Command::OpenWritableCopy { .. }
            | Command::PrepareCopy { .. }
            | Command::Reconcile(_)
            | Command::CheckCopy(_) => return self.execute_on_copy(command),
            Command::Transfer {
                revision,
                epoch,
                step,
            } => {
                require(
                    self.unit.metadata.revision >= *revision,
                    "the agent has not received the unit's record",
                )?;
                require(
                    self.is_primary() && self.unit.status.epoch == *epoch,
                    "the unit's primary has changed",
                )?;
                return self.transfer(step.clone());
            }
            Command::VerifyRepository => {
                self.backup_status()?;
                return Ok(json!(self.database().read_series().damage()));
            }
            Command::MarkVerified { backup } => {
                self.backup_status()?;
                let now = self.world.now();
                let found = self
                    .database()
                    .backups
                    .iter_mut()
                    .find(|candidate| candidate.label == *backup);
                found.ok_or("the backup does not exist")?.verified_at = Some(now);
                return self.execute(&Command::VerifyRepository);
            }
            Command::DeleteCopy {
                copy,
                only_incomplete: false,
            } => {
                self.database().copies.remove(&(host.clone(), copy.clone()));
            }
            Command::CancelSession { pid, .. } => require(
                *pid == SESSION_PID,
                &format!("no client session has the process ID {pid}"),
            )?,
            Command::Restart if !self.is_primary() => {
                self.database().versions.remove(host);
            }
            Command::Migrate { migration, .. } => {
                require(self.is_primary(), "the replica is not the primary")?;
                self.world.migrate(self.id, migration);
            }
            Command::DeleteCopy { .. }
            | Command::Restart
            | Command::PrepareMove { .. }
            | Command::Checkpoint
            | Command::PrepareExchange => {}
        }

        Ok(Value::Null)
    }

    fn reindex(&mut self) -> Result<ReindexOutcome, TaskError> {
        require(self.is_primary(), "the replica is not the primary")?;

        let mut outcome = ReindexOutcome::default();
        if self.world.has_duplicates {
            let obstacle = "the unique index payee_pkey has duplicate keys";
            outcome.obstacles.push(obstacle.to_owned());
        } else if let Some(collation) = self.world.dependencies_on(self.id, self.host).pop() {
            self.world.indexed_with = collation.provided;
            outcome.indexes = 1;
        }

        Ok(outcome)
    }

    fn execute_on_copy(&mut self, command: &Command) -> Result<Value, TaskError> {
        if let Command::RestoreMasked { masking, .. } = command {
            require(masking.key.is_some(), "the command has no masking key")?;
            let covered = coverage(&masking.policy, &maskable_tables());
            require(
                covered.problems.is_empty(),
                "a restored column has no masking rule",
            )?;
        }

        match command {
            Command::Restore {
                copy,
                source,
                target,
                operation,
            }
            | Command::RestoreMasked {
                copy,
                source,
                target,
                operation,
                ..
            } => {
                let key = (self.host.clone(), copy.clone());
                if let Some(kept) = self.database().copies.get(&key) {
                    require(
                        kept.operation.as_ref() == Some(operation),
                        "the copy exists",
                    )?;
                    return Ok(json!(kept));
                }

                let mut restored = self.world.restore(self.id, copy, source, target)?;
                restored.operation = Some(operation.clone());
                self.database().copies.insert(key, restored.clone());
                return Ok(json!(restored));
            }
            Command::OpenCopy { copy } => return Ok(json!(self.open(copy)?)),
            Command::CheckIntegrity { copy } => {
                self.open(copy)?;
                return Ok(json!(self.world.corrupt_relations));
            }
            Command::OpenWritableCopy { copy, .. } => {
                let address = self.open(copy)?.address;
                let applied = self.world.restored(self.id, copy)?.schema.applied.clone();
                return Ok(json!(WritableCopy { address, applied }));
            }
            Command::PrepareCopy {
                copy, migrations, ..
            } => {
                self.open(copy)?;
                self.world
                    .prepare_copy(self.id, copy, &self.unit.spec.slots, migrations)?;
            }
            Command::Reconcile(reconciliation) => {
                self.open(&reconciliation.copy)?;
                self.world.reconcile(self.id, reconciliation)?;
                return Ok(json!(ReconciliationReport {
                    is_complete: reconciliation.is_complete(),
                    ..ReconciliationReport::default()
                }));
            }
            Command::CheckCopy(reconciliation) => {
                self.open(&reconciliation.copy)?;
                self.world.check_copy(self.id, reconciliation)?;
                return Ok(json!(0));
            }
            _ => return Err("the command is not for a copy".into()),
        }

        Ok(Value::Null)
    }

    fn open(&mut self, name: &str) -> Result<CopyEndpoint, TaskError> {
        let key = (self.host.clone(), name.to_owned());
        let copy = self
            .database()
            .copies
            .get(&key)
            .ok_or("the copy does not exist")?;
        let recovered_until = copy.recovered_until.unwrap_or_default();
        let (_, address) = self
            .assignment
            .replica(self.id, self.dc)
            .ok_or("the replica has no host")?;

        Ok(CopyEndpoint {
            dc: self.dc.clone(),
            address,
            recovered_until,
            secret_version: None,
        })
    }

    fn transfer(&mut self, mut step: TransferCommand) -> Result<Value, TaskError> {
        let status = &self.unit.status;
        let needs_link = step.needs_link();
        let is_linked = status
            .link()
            .is_some_and(|link| link.epoch == Some(status.epoch));
        require(is_linked || !needs_link, "the transfer was cancelled")?;

        if let Some(publisher) = step.publisher_mut() {
            let peer = self.world.databases.get(&publisher.unit);
            require(
                !publisher.replication_password.0.is_empty(),
                "password authentication failed",
            )?;
            require(
                peer.is_some_and(|peer| peer.is_published),
                "the publication does not exist",
            )?;
        }

        let fence = |unit: &Unit| {
            if unit.status.is_fenced() {
                unit.fenced_slots().map(|(generation, _)| generation)
            } else {
                None
            }
        };
        match step {
            TransferCommand::Progress => {
                return Ok(json!(CopyProgress {
                    ready: 1,
                    tables: 1
                }));
            }
            TransferCommand::Compare(_) => return Ok(json!(0)),
            TransferCommand::Copy(source) => self.world.copy(&source.unit, self.id)?,
            TransferCommand::CatchUp(source) => self.world.catch_up(&source.unit, self.id),
            TransferCommand::Follow(_) => self.database().is_subscribed = true,
            TransferCommand::CleanUp => self.world.clean_up(self.id),
            TransferCommand::Publish => self.database().is_published = true,
            TransferCommand::Close => require(status.closed.is_some(), "the fence is open")?,
            TransferCommand::Reconcile { .. } => self.database().awaits_reconciliation = false,
            TransferCommand::Seal => {
                self.database().sealed = Some(fence(self.unit).ok_or("the fence is open")?);
            }
            TransferCommand::TakeOver { source, split, .. } => {
                let sealed = self.world.databases[&source.unit].sealed;
                require(
                    sealed.is_some() && sealed == fence(&self.world.units[&source.unit]),
                    "the source is not sealed",
                )?;
                self.world.take_over(&source.unit, self.id, split.is_some());
            }
            _ => {}
        }

        Ok(Value::Null)
    }
}

/// The result of a step of a database import, in a model whose source database is always empty.
fn import_result(step: ImportCommand) -> Value {
    match step {
        ImportCommand::Copy { .. } => json!([]),
        ImportCommand::Compare | ImportCommand::HandBack => json!(0),
        _ => Value::Null,
    }
}

/// The tables that every fake database has for masking.
fn maskable_tables() -> [Table; 1] {
    let column = Column {
        name: "name".to_owned(),
        ..Column::default()
    };
    [Table {
        name: "public.customers".to_owned(),
        columns: vec![column],
        storage: Vec::new(),
    }]
}
