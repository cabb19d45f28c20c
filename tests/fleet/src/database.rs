//! A model of the commands on a replica. It refuses what the real ones refuse, and steps that come in an unsafe order.

use dujiang_api::unit::{Phase, Unit};
use dujiang_api::{DcId, HostId, UnitId};
use dujiang_assignment::Assignment;
use dujiang_database::command::{
    Command, CopyEndpoint, CopyProgress, TransferCommand, WritableCopy,
};
use dujiang_database::import::ImportCommand;
use dujiang_database::reconciliation::ReconciliationReport;
use dujiang_database::replication::{LinkStatus, ReplicationReport, ReplicationState};
use dujiang_database::report::{BackupStatus, DatabaseCopy, DatabaseReport};
use dujiang_database::schema::checksum;
use dujiang_database::series::{BackupSet, BackupType, RecoveryTarget, Series};
use dujiang_tasks::TaskError;
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::world::{Database, SESSION_PID, VERSIONS, WorldState};

/// One replica, during one command or report.
pub(crate) struct Replica<'a> {
    pub(crate) host: &'a HostId,
    pub(crate) dc: &'a DcId,
    pub(crate) id: &'a UnitId,
    pub(crate) unit: &'a Unit,
    pub(crate) assignment: &'a Assignment,
    pub(crate) world: &'a mut WorldState,
}

/// A fake database has no passwords and no encrypted backups, so it is never behind a rotation.
const SECRET_VERSION: Option<u32> = Some(u32::MAX);

fn require(condition: bool, cause: &str) -> Result<(), TaskError> {
    if condition { Ok(()) } else { Err(cause.into()) }
}

impl Replica<'_> {
    fn database(&mut self) -> &mut Database {
        self.world.databases.entry(self.id.clone()).or_default()
    }

    fn is_primary(&self) -> bool {
        self.unit.status.home == *self.dc && self.unit.status.phase == Phase::Serving
    }

    fn series(&mut self) -> Series {
        let first = format!("{}-0", self.id);
        Series {
            name: self.database().series.get_or_insert(first).clone(),
            backups: self.database().backups.clone(),
            ..Series::default()
        }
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

        let series = self.series();
        Ok(BackupStatus {
            windows: series.windows(None),
            series: Some(series),
            secret_version: SECRET_VERSION,
            error: None,
        })
    }

    pub(crate) fn report(&mut self) -> DatabaseReport {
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
            version: Some(version),
            bytes: Some(1),
            unresolved: None,
            secret_version: SECRET_VERSION,
            fence: None,
            replication: self.unit.status.link().map(|_| ReplicationReport {
                subscription: Some(ReplicationState::Streaming),
                slot: Some(LinkStatus {
                    state: ReplicationState::Streaming,
                    lag_bytes: Some(0),
                }),
            }),
            backups: self.backup_status().ok(),
            copies,
        }
    }

    pub(crate) fn execute(&mut self, command: &Command) -> Result<Value, TaskError> {
        let host = self.host;
        match command {
            Command::Archive => return Ok(json!((self.backup_status()?, None::<String>))),
            Command::Backup { .. } => return Ok(json!(self.back_up()?)),
            Command::ReadSeries { .. } => return Ok(json!(self.series())),
            Command::DeleteSeries { .. } => return Ok(json!(true)),
            Command::CheckReplicable | Command::CheckImport { .. } => return Ok(json!([])),
            Command::Import { step, .. } => return Ok(import_result(*step)),
            Command::ListSeries => return Ok(json!([self.series()])),
            Command::OpenWritableCopy { copy, .. } => {
                let address = self.open(copy)?.address;
                let applied = self.database().schema.applied.clone();
                return Ok(json!(WritableCopy { address, applied }));
            }
            Command::OpenCopy { copy } => return Ok(json!(self.open(copy)?)),
            Command::ListSessions => {
                return Ok(
                    json!([{"pid": SESSION_PID, "user": self.unit.spec.application, "blocked_by": [], "query": ""}]),
                );
            }
            Command::ListVersions => return Ok(json!(VERSIONS)),
            Command::InspectSchema => return Ok(json!(self.database().schema)),
            Command::Restore {
                copy,
                target,
                operation,
                ..
            } => {
                let restored = self.recover(copy, target, operation)?;
                let kept = self
                    .database()
                    .copies
                    .entry((host.clone(), copy.clone()))
                    .or_insert(restored);
                require(
                    kept.operation.as_ref() == Some(operation),
                    "the copy exists",
                )?;
                return Ok(json!(kept));
            }
            Command::PrepareCopy { copy, .. } => {
                self.open(copy)?;
            }
            Command::Reconcile(reconciliation) => {
                self.open(&reconciliation.copy)?;
                return Ok(json!(ReconciliationReport {
                    is_complete: reconciliation.is_complete(),
                    ..ReconciliationReport::default()
                }));
            }
            Command::CheckCopy(reconciliation) => {
                self.open(&reconciliation.copy)?;
            }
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
            Command::MarkVerified { backup } => {
                self.backup_status()?;
                let found = self
                    .database()
                    .backups
                    .iter_mut()
                    .find(|candidate| candidate.label == *backup);
                found.ok_or("the backup does not exist")?.verified_at = Some(Timestamp::now());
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
                self.database()
                    .schema
                    .applied
                    .insert(migration.version, checksum(migration));
            }
            Command::DeleteCopy { .. } | Command::Restart | Command::PrepareExchange => {}
        }

        Ok(Value::Null)
    }

    fn back_up(&mut self) -> Result<BackupSet, TaskError> {
        self.backup_status()?;

        let now = Timestamp::now();
        let backups = &mut self.database().backups;
        let backup = BackupSet {
            label: format!("{}F", backups.len()),
            kind: BackupType::Full,
            started_at: now,
            finished_at: now,
            bytes: 1,
            stored_bytes: 1,
            has_checksum_errors: false,
            verified_at: None,
            later_gaps: 0,
        };

        backups.push(backup.clone());
        Ok(backup)
    }

    fn recover(
        &mut self,
        name: &str,
        target: &RecoveryTarget,
        operation: &str,
    ) -> Result<DatabaseCopy, TaskError> {
        let series = self.series();
        let backup = series.base_backup(target)?;

        Ok(DatabaseCopy {
            name: name.to_owned(),
            operation: Some(operation.to_owned()),
            backup: Some(backup.label.clone()),
            recovered_until: Some(backup.finished_at),
            timeline: 1,
            primary_epoch: None,
        })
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
        let needs_link = !matches!(
            step,
            TransferCommand::Confirm | TransferCommand::Close | TransferCommand::CleanUp
        );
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
            unit.fenced_slots()
                .filter(|_| unit.status.is_fenced())
                .map(|(generation, _)| generation)
        };
        match step {
            TransferCommand::Progress => {
                return Ok(json!(CopyProgress {
                    ready: 1,
                    tables: 1
                }));
            }
            TransferCommand::Compare(_) => return Ok(json!(0)),
            TransferCommand::Publish => self.database().is_published = true,
            TransferCommand::Close => require(status.closed.is_some(), "the fence is open")?,
            TransferCommand::Seal => {
                self.database().sealed = Some(fence(self.unit).ok_or("the fence is open")?);
            }
            TransferCommand::TakeOver { source, .. } => {
                let sealed = self.world.databases[&source.unit].sealed;
                require(
                    sealed.is_some() && sealed == fence(&self.world.units[&source.unit]),
                    "the source is not sealed",
                )?;
            }
            _ => {}
        }

        Ok(Value::Null)
    }
}

/// The source of an import is an empty database.
fn import_result(step: ImportCommand) -> Value {
    match step {
        ImportCommand::Copy { .. } => json!([]),
        ImportCommand::Compare | ImportCommand::HandBack => json!(0),
        _ => Value::Null,
    }
}
