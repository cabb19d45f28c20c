//! The steps of a transfer from `link` to `switch`, which work on both units.

use dujiang_api::ConditionStatus;
use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::host::HostSpec;
use dujiang_api::operation::Operation;
use dujiang_api::operation::cutover::{CutoverStage, RequestHold};
use dujiang_api::postgres::parameters::major_version;
use dujiang_api::unit::{Durability, Phase, Unit, UnitSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::cluster::unit_state::ObservedState;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{Context, wait};
use dujiang_database::command::{Command, CopyProgress, Publisher, TransferCommand};
use dujiang_database::series::BackupSet;
use dujiang_hosts::tasks;
use dujiang_types::validation::join;
use dujiang_types::{Code, Secret, UnitId};
use dujiang_unit::controller::{exchange, handover};
use dujiang_unit::durability;
use dujiang_workflow::Progress;
use serde::de::DeserializeOwned;

use super::steps::{on_primary, run_job};
use super::transfer_plan::Transfer;
use crate::agents::{self, Poll};
use crate::dependencies::check_target_packages;
use crate::lineage;
use crate::secret_rotation::check_may_link;

/// Returns the address and location of the unit's primary, so that another unit can replicate or read from that
/// primary. The passwords are left empty.
pub(super) async fn publisher(cluster: &Cluster, unit: &Unit) -> ApiResult<Publisher> {
    let status = &unit.status;
    let placement = status.placement.get(&status.home);
    let placement = placement.ok_or_else(|| rejected(format!("{} has no primary", unit.name())))?;
    let host = cluster.require::<HostSpec>(placement.host.as_str()).await?;

    Ok(Publisher {
        unit: UnitId::new(unit.id()).map_err(ApiError::internal)?,
        dc: status.home.clone(),
        address: host.spec.socket(placement.port),
        replication_password: Secret::default(),
        maintenance_password: Secret::default(),
    })
}

/// One attempt at a step of a transfer, with the current records of the source unit and the target unit.
pub(super) struct Attempt<'a> {
    ctx: &'a mut Context,
    operation: &'a mut Operation,
    transfer: &'a mut Transfer,
    source: Unit,
    target: Unit,
}

#[derive(Clone, Copy)]
enum Side {
    Source,
    Target,
}

impl<'a> Attempt<'a> {
    pub(super) async fn load(
        ctx: &'a mut Context,
        operation: &'a mut Operation,
        transfer: &'a mut Transfer,
    ) -> ApiResult<Self> {
        let cluster = &ctx.cluster;
        let source = cluster
            .require::<UnitSpec>(transfer.source.as_str())
            .await?;
        let target = cluster
            .require::<UnitSpec>(transfer.target.as_str())
            .await?;

        // Only the steps that hold requests run during a pause.
        RequestHold::check(&operation.status).map_err(ApiError)?;
        Ok(Self {
            ctx,
            operation,
            transfer,
            source,
            target,
        })
    }

    pub(super) fn check_link(&self) -> ApiResult<()> {
        let retry = |reason| {
            rejected(format!(
                "{reason}; {} keeps its slots, so run the operation again",
                self.source.name()
            ))
        };
        handover::check_link(&self.source, &self.target).map_err(retry)?;
        Ok(())
    }

    fn log(&mut self, name: &str, reason: String) -> Progress {
        self.operation
            .status
            .log(name, reason, self.ctx.cluster.now());
        Progress::Done
    }

    async fn job<T: DeserializeOwned>(
        &mut self,
        side: Side,
        step: TransferCommand,
    ) -> ApiResult<Option<T>> {
        let unit = match side {
            Side::Source => &self.source,
            Side::Target => &self.target,
        };
        run_job(
            &self.ctx.cluster,
            self.operation,
            (unit, &unit.status.home),
            on_primary(unit, step),
        )
        .await
    }

    /// Starts or polls a command that has no result.
    async fn run(&mut self, side: Side, command: TransferCommand) -> ApiResult<Progress> {
        let outcome = self.job::<()>(side, command).await?;
        Ok(outcome.map_or(Progress::Waiting, |()| Progress::Done))
    }

    async fn publisher(&self, side: Side) -> ApiResult<Publisher> {
        let unit = match side {
            Side::Source => &self.source,
            Side::Target => &self.target,
        };
        publisher(&self.ctx.cluster, unit).await
    }

    /// Returns the reason why the target unit cannot take over yet, or `None` if the target is ready. The target must
    /// serve, and its commits must be as durable as the source's.
    fn unready_target(&self) -> Option<String> {
        let name = self.target.id();
        let Unit { spec, status, .. } = &self.target;
        let (replication, reason) = durability(spec, status);
        let is_source_safe =
            durability(&self.source.spec, &self.source.status).0 == ConditionStatus::True;
        if status.phase == Phase::Serving {
            let is_weaker = spec.durability == Durability::Synchronous
                && is_source_safe
                && replication != ConditionStatus::True;
            is_weaker.then(|| format!("{name}: {reason}"))
        } else {
            let state = ObservedState::of(&self.ctx.cluster, &self.target);
            let error = state
                .fresh_report(&status.home)
                .and_then(|report| report.error.as_ref());
            Some(format!(
                "{name} is {}{}",
                status.phase,
                error.map_or_default(|error| format!(": {error}"))
            ))
        }
    }

    pub(super) fn link(&mut self) -> ApiResult<Progress> {
        check_may_link(&self.ctx.cluster, &self.source)?;

        let cluster = &self.ctx.cluster;
        let name = &self.transfer.target;
        let version_of = |unit: &Unit| agents::current_report(cluster, unit)?.version;
        let (running, version) = match (
            self.unready_target(),
            version_of(&self.source).zip(version_of(&self.target)),
        ) {
            (None, Some(versions)) if self.source.status.phase == Phase::Serving => versions,
            (reason, _) => {
                return Ok(wait(
                    self.operation,
                    reason.unwrap_or_else(|| "both primaries must serve".to_owned()),
                    self.ctx.cluster.now(),
                ));
            }
        };

        let old = major_version(&running).map_err(rejected)?;
        let new = major_version(&version).map_err(rejected)?;
        let source = self.source.name();
        if self.transfer.is_split() && old != new {
            return Err(rejected(format!(
                "{name} started on PostgreSQL {version}; pin {source} with `dujiang db upgrade {source} --to {running}` first"
            )));
        }

        if !self.transfer.is_split() {
            exchange::check(&self.source, &self.target).map_err(rejected)?;
            let wanted = self.transfer.version.as_deref().map(major_version);
            if old == new || wanted != Some(Ok(new)) {
                return Err(rejected(format!(
                    "{name} runs PostgreSQL {version}, from the files of an earlier unit; delete it, and run the operation again"
                )));
            }
        }
        self.transfer.major_versions = [old, new];

        if self
            .target
            .status
            .link()
            .is_some_and(|link| link.peer != self.transfer.source)
        {
            return Err(rejected(format!("another operation has taken {name}")));
        }

        self.transfer.needs_copy = handover::check_link(&self.source, &self.target).is_err();
        handover::link(&mut self.source.status, &self.transfer.target);
        handover::link(&mut self.target.status, &self.transfer.source);
        self.save_both()?;

        let reason = format!("{} runs PostgreSQL {version}", self.target.name());
        Ok(self.log("linked", reason))
    }

    /// Checks that a target from an earlier cutover still replicates from the source, and schedules a new copy if not.
    /// Unchanged epochs are no proof, so the target must apply a new commit.
    pub(super) async fn probe(&mut self) -> ApiResult<Progress> {
        if !self.transfer.needs_copy {
            let command = TransferCommand::CatchUp(self.publisher(Side::Source).await?);
            match self.job::<()>(Side::Target, command).await {
                Ok(Some(())) => {}
                Ok(None) => return Ok(Progress::Waiting),
                Err(error) if error.0.code == Code::Rejected => {
                    self.transfer.needs_copy = true;
                    let now = self.ctx.cluster.now();
                    self.operation.status.log("warning", error.0.detail, now);
                }
                Err(error) => return Err(error),
            }
        }

        let action = if self.transfer.needs_copy {
            "copies the data of"
        } else {
            "has followed"
        };
        let reason = format!("{} {action} {}", self.target.name(), self.source.name());
        Ok(self.log("replicating", reason))
    }

    pub(super) async fn publish(&mut self) -> ApiResult<Progress> {
        if !self.transfer.needs_copy {
            return Ok(Progress::Done);
        }

        self.run(Side::Source, TransferCommand::Publish).await
    }

    pub(super) async fn subscribe(&mut self) -> ApiResult<Progress> {
        if !self.transfer.needs_copy {
            return Ok(Progress::Done);
        }

        let command = TransferCommand::Copy(self.publisher(Side::Source).await?);
        self.run(Side::Target, command).await
    }

    pub(super) async fn wait_for_copy(&mut self) -> ApiResult<Progress> {
        Ok(
            match self.job(Side::Target, TransferCommand::Progress).await? {
                Some(CopyProgress { ready, tables }) if ready == tables => Progress::Done,
                Some(CopyProgress { ready, tables }) => {
                    tasks::repeat(&self.ctx.cluster, self.operation).await?;

                    // Tenths keep the event log short.
                    wait(
                        self.operation,
                        format!(
                            "{} % of {tables} tables are copied",
                            ready * 10 / tables * 10
                        ),
                        self.ctx.cluster.now(),
                    )
                }
                None => Progress::Waiting,
            },
        )
    }

    pub(super) async fn compare(&mut self) -> ApiResult<Progress> {
        check_target_packages(&self.ctx.cluster, &self.source, &self.target)?;

        let command = TransferCommand::Compare(self.publisher(Side::Source).await?);
        let Some(rows) = self.job::<u64>(Side::Target, command).await? else {
            return Ok(Progress::Waiting);
        };

        self.transfer.rows_compared = Some(rows);
        Ok(self.log(
            "compared",
            format!("the schemas and {rows} rows are equal; statistics are gathered"),
        ))
    }

    /// Takes a full backup of a newly copied target before the cutover, so that the target can be restored from its
    /// first own commit on. Skipped if the unit has no repository.
    pub(super) async fn back_up(&mut self) -> ApiResult<Progress> {
        let cluster = &self.ctx.cluster;
        let unit = &self.target;
        if !self.transfer.needs_copy
            || cluster
                .resources
                .get::<BackupRepositorySpec>(unit.spec.repository())
                .await?
                .is_none()
        {
            return Ok(Progress::Done);
        }

        Ok(
            match run_job(
                cluster,
                self.operation,
                (unit, &unit.status.home),
                Command::Backup { full: true },
            )
            .await?
            {
                Some(BackupSet { label, .. }) => self.log(
                    "backed up",
                    format!("{} has the backup {label}", self.target.name()),
                ),
                None => Progress::Waiting,
            },
        )
    }

    pub(super) async fn publish_reverse(&mut self) -> ApiResult<Progress> {
        if self.transfer.is_split() {
            return Ok(Progress::Done);
        }

        self.run(Side::Target, TransferCommand::Publish).await
    }

    pub(super) async fn subscribe_reverse(&mut self) -> ApiResult<Progress> {
        if self.transfer.is_split() {
            return Ok(Progress::Done);
        }

        let command = TransferCommand::PrepareReverse(self.publisher(Side::Target).await?);
        self.run(Side::Source, command).await
    }

    /// Prepares the reporting replicas of both units, one at a time, for the cutover of a major upgrade, in which the
    /// units trade databases. Each primary comes before its standbys, because a standby's restartpoint needs the
    /// primary's checkpoint.
    pub(super) async fn prepare(&mut self) -> ApiResult<Progress> {
        if self.transfer.is_split() {
            return Ok(Progress::Done);
        }

        let cluster = &self.ctx.cluster;
        let mut replicas = Vec::new();
        for unit in [&self.source, &self.target] {
            let home = &unit.status.home;
            let mut reports = agents::view(cluster, unit).replicas;
            reports.retain(|dc, report| dc != home && report.version.is_some());

            replicas.push((unit, home.clone()));
            replicas.extend(reports.into_keys().map(|dc| (unit, dc)));
        }

        while let Some((unit, dc)) = replicas.get(self.transfer.prepared) {
            let label = format!("prepare {}", unit.id());
            let command = Command::PrepareExchange;
            let state =
                agents::poll::<()>(cluster, self.operation, &label, (*unit, dc), command).await?;
            match state {
                Poll::Done(()) => self.transfer.prepared += 1,
                Poll::Running => return Ok(Progress::Waiting),
                Poll::Unreachable(cause) => return Ok(wait(self.operation, cause, cluster.now())),
            }
        }

        Ok(Progress::Done)
    }

    pub(super) async fn catch_up(&mut self) -> ApiResult<Progress> {
        let command = TransferCommand::CatchUp(self.publisher(Side::Source).await?);
        self.run(Side::Target, command).await
    }

    pub(super) fn hold(&mut self) -> ApiResult<Progress> {
        if let Some(reason) = self.unready_target() {
            return Err(rejected(reason));
        }

        self.transfer.hold = RequestHold::begin(&self.operation.status);
        handover::hold(&mut self.source.status, self.ctx.cluster.now());
        self.ctx.txn.save(&self.source)?;
        Ok(self.log(
            "holding",
            format!("gateways hold the requests for {}", self.source.name()),
        ))
    }

    /// Waits until no request to the source unit is in flight at any gateway. The unit's controller does the draining,
    /// as it does for a move. Fails if the controller has ended the cutover.
    pub(super) fn drain(&mut self) -> ApiResult<Progress> {
        match CutoverStage::of(&self.source.status) {
            Some(CutoverStage::Draining) => Ok(Progress::Waiting),
            Some(CutoverStage::Sealing) => {
                Ok(self.log("sealing", "no request is in flight".to_owned()))
            }
            None => Err(rejected(&self.source.status.reason)),
        }
    }

    pub(super) async fn seal(&mut self) -> ApiResult<Progress> {
        self.run(Side::Source, TransferCommand::Seal).await
    }

    /// Lets the target prove that it has the source's last commit.
    pub(super) async fn take_over(&mut self) -> ApiResult<Progress> {
        let Transfer { slots, kept, .. } = &*self.transfer;
        let split = self
            .transfer
            .is_split()
            .then(|| [slots.clone(), kept.clone()]);
        let command = TransferCommand::TakeOver {
            source: self.publisher(Side::Source).await?,
            token: self.operation.name().to_owned(),
            split,
        };
        self.run(Side::Target, command).await
    }

    pub(super) fn switch(&mut self) -> ApiResult<Progress> {
        let now = self.ctx.cluster.now();
        let is_exchange = !self.transfer.is_split();
        let Self {
            source,
            target,
            transfer,
            ..
        } = self;

        let reason = if is_exchange {
            exchange::commit(source, target, transfer.major_versions, now).map_err(rejected)?;
            let [old, new] = transfer.major_versions;
            format!(
                "{} runs PostgreSQL {new} from epoch {} on, with the last commit of PostgreSQL {old}",
                source.name(),
                source.status.epoch
            )
        } else {
            handover::commit(source, target, &transfer.slots, now).map_err(rejected)?;
            format!(
                "{} has the last commit of {}, and owns slots {}",
                target.name(),
                source.name(),
                join(&transfer.slots)
            )
        };

        self.save_both()?;
        lineage::record_cutover(self.ctx, &self.source, &self.target, is_exchange)?;
        Ok(self.log("switched", reason))
    }

    fn save_both(&mut self) -> ApiResult<()> {
        self.ctx.txn.save(&self.source)?;
        Ok(self.ctx.txn.save(&self.target)?)
    }
}
