//! The workflows `upgrade-database`, `roll-back-upgrade` and `split-unit`, which cut over from one database to another
//! without losing a commit.
//!
//! Copying a database takes hours, but requests can be held only briefly. So the source unit serves while logical
//! replication fills a target unit:
//!
//! 1. `preflight` to `compare`: create the target without slots, copy the data, and compare the two databases.
//! 2. `back-up` to `catch-up`: back up the target, prepare reverse replication (except in a split), and let the target
//!    catch up.
//! 3. `hold`, `drain`, `seal`: gateways queue new requests, running requests finish, and the source refuses further
//!    writes.
//! 4. `take-over`: the target proves that it has the source's last commit.
//! 5. `switch`: one store transaction hands the slots to the target. In an upgrade or a rollback, the target is the
//!    unit's shadow, and the two units exchange their databases instead.
//! 6. `open-target` to `finish-target`: the new database serves. After a split, each unit removes the other's rows.
//!    After an exchange, the shadow follows the unit, which allows a rollback.
//!
//! Until the switch, the source has every commit, so a failure only reopens the source. The target stays, without
//! slots, for the next attempt.
//!
//! # Example
//!
//! In chengdu-1, unit-1 has slots 0-16383 and 8 million orders. A split starts at 01:00 and copies the orders into
//! unit-2, while unit-1 serves. At 01:40 the comparison passes, and unit-2 is backed up. At 01:50 gateways hold the
//! requests for unit-1, and unit-1 is sealed. Once unit-2 has the last commit, the switch gives unit-2 slots
//! 8192-16383. Each held request then goes to the unit that owns its slot.

use std::marker::PhantomData;

use dujiang_access::Action;
use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::host::HostSpec;
use dujiang_api::operation::cutover::{CutoverStage, RequestHold};
use dujiang_api::operation::{NOTE_EVENT, Operation};
use dujiang_api::postgres::parameters::major_version;
use dujiang_api::unit::ownership::Ownership;
use dujiang_api::unit::{Durability, Phase, Unit, UnitSpec};
use dujiang_api::{ConditionStatus, Kind as _};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::cluster::unit_state::ObservedState;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{
    Admission, Context, Execution, Lock, Workflow, recorded, wait,
};
use dujiang_database::command::{Command, CopyProgress, Publisher, TransferCommand};
use dujiang_database::kinds::DatabaseOrigin;
use dujiang_database::series::BackupSet;
use dujiang_hosts::tasks;
use dujiang_types::scope::name_of;
use dujiang_types::validation::join;
use dujiang_types::{Code, Secret, UnitId};
use dujiang_unit::controller::{exchange, handover};
use dujiang_unit::durability;
use dujiang_workflow::{Progress, Step};
use serde::de::DeserializeOwned;

use super::locks::{self, TEST_RESTORE};
use super::steps::{COPY_TIMEOUT_S, change_approval, on_primary, retry_on_primary, run_job};
use super::transfer_plan::{Transfer, TransferRequest, preflight, slot_owner};
use crate::agents::{self, Poll};
use crate::dependencies::check_target_packages;
use crate::lineage;
use crate::secret_rotation::check_may_link;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TransferStep {
    Preflight,
    Create,
    Link,
    Probe,
    Publish,
    Subscribe,
    Copy,
    Compare,
    BackUp,
    PublishReverse,
    SubscribeReverse,
    Prepare,
    CatchUp,
    Hold,
    Drain,
    Seal,
    TakeOver,
    Switch,
    OpenTarget,
    FinishSource,
    FinishTarget,
}

pub(super) struct TransferWorkflow<R>(PhantomData<R>);

impl<R: TransferRequest> Workflow for TransferWorkflow<R> {
    type Params = R;
    type Step = TransferStep;
    type State = Option<Transfer>;

    // The unit's controller bounds the steps from `hold` to `switch`.
    const STEPS: &'static [Step<TransferStep>] = &[
        Step::new(TransferStep::Preflight, "preflight").timeout_s(60),
        Step::new(TransferStep::Create, "create").timeout_s(60),
        Step::new(TransferStep::Link, "link").timeout_s(300),
        Step::new(TransferStep::Probe, "probe").timeout_s(COPY_TIMEOUT_S),
        Step::new(TransferStep::Publish, "publish").timeout_s(300),
        Step::new(TransferStep::Subscribe, "subscribe").timeout_s(3600),
        Step::new(TransferStep::Copy, "copy").timeout_s(COPY_TIMEOUT_S),
        Step::new(TransferStep::Compare, "compare").timeout_s(COPY_TIMEOUT_S),
        Step::new(TransferStep::BackUp, "back-up").timeout_s(COPY_TIMEOUT_S),
        Step::new(TransferStep::PublishReverse, "publish-reverse").timeout_s(300),
        Step::new(TransferStep::SubscribeReverse, "subscribe-reverse").timeout_s(300),
        Step::new(TransferStep::Prepare, "prepare").timeout_s(600),
        Step::new(TransferStep::CatchUp, "catch-up").timeout_s(3600),
        Step::new(TransferStep::Hold, "hold").timeout_s(60),
        Step::new(TransferStep::Drain, "drain")
            .timeout_s(60)
            .while_paused(),
        Step::new(TransferStep::Seal, "seal")
            .timeout_s(60)
            .while_paused(),
        Step::new(TransferStep::TakeOver, "take-over")
            .timeout_s(60)
            .while_paused(),
        Step::new(TransferStep::Switch, "switch")
            .timeout_s(60)
            .while_paused(),
        Step::new(TransferStep::OpenTarget, "open-target").point_of_no_return(),
        Step::new(TransferStep::FinishSource, "finish-source"),
        Step::new(TransferStep::FinishTarget, "finish-target"),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesMaintain);

    fn locks(cache: &ResourceCache, params: &R) -> Vec<Lock> {
        let mut locks = locks::change_with_peer(cache, params.unit());
        if R::IS_SPLIT {
            locks.push(Lock::hold(TEST_RESTORE, params.unit().as_str()));
        }

        locks
    }

    async fn admit(ctx: &mut Context, _: &Caller, params: &R) -> ApiResult<Admission> {
        let transfer = params
            .plan(
                &ctx.cluster,
                &slot_owner(&ctx.cluster, params.unit()).await?,
            )
            .await?;

        // Only the plan knows the target, which may remain from an earlier attempt.
        ctx.check_lock(&locks::change(transfer.target.as_str()), None)?;
        Ok(Admission::new(transfer.summary()).approval(change_approval(&ctx.cluster)))
    }

    async fn dry_run(cluster: &Cluster, params: &R) -> ApiResult<Vec<String>> {
        Ok(preflight(cluster, params).await?.notes)
    }

    async fn run(
        ctx: &mut Context,
        params: &R,
        step: TransferStep,
        operation: &mut Operation,
        state: &mut Option<Transfer>,
    ) -> ApiResult<Progress> {
        let transfer = match step {
            TransferStep::Preflight => state.insert(preflight(&ctx.cluster, params).await?),
            _ => recorded(state)?,
        };
        let progress = match step {
            TransferStep::Preflight => {
                ctx.check_lock(&locks::change(transfer.target.as_str()), Some(operation))?;
                for note in &transfer.notes {
                    operation
                        .status
                        .log(NOTE_EVENT, note.clone(), ctx.cluster.now());
                }
                Progress::Done
            }
            TransferStep::Create => create_target(ctx, transfer, operation).await?,
            TransferStep::OpenTarget | TransferStep::FinishSource | TransferStep::FinishTarget => {
                finish(&ctx.cluster, step, transfer, operation).await?
            }
            _ => {
                let source = ctx
                    .cluster
                    .require::<UnitSpec>(transfer.source.as_str())
                    .await?;
                let target = ctx
                    .cluster
                    .require::<UnitSpec>(transfer.target.as_str())
                    .await?;

                Box::pin(
                    Attempt {
                        ctx,
                        operation,
                        transfer,
                        source,
                        target,
                    }
                    .run(step),
                )
                .await?
            }
        };

        if step == TransferStep::OpenTarget && progress == Progress::Done {
            let now = ctx.cluster.now();
            let reason = format!("requests were held for {} ms", transfer.hold.release(now));
            operation.status.log("released", reason, now);
        }

        Ok(progress)
    }

    async fn undo(
        ctx: &mut Context,
        params: &R,
        step: TransferStep,
        _: &Self::State,
    ) -> ApiResult<()> {
        if matches!(step, TransferStep::Preflight | TransferStep::Create) {
            return Ok(());
        }

        // The first undo call reopens the source, so the calls for earlier steps have nothing left to do.
        let mut source = slot_owner(&ctx.cluster, params.unit()).await?;
        let Some(link) = source.status.link().cloned() else {
            return Ok(());
        };

        if link.is_upgrade {
            handover::cancel(&mut source.status);
        } else {
            let mut target = ctx.cluster.require::<UnitSpec>(link.peer.as_str()).await?;
            handover::unlink(&mut source.status);
            handover::unlink(&mut target.status);
            ctx.txn.save(&target)?;
        }

        Ok(ctx.txn.save(&source)?)
    }
}

/// Creates the target unit of a transfer, without slots and otherwise like the source. A target left by an earlier
/// attempt is reused.
async fn create_target(
    ctx: &mut Context,
    transfer: &Transfer,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let name = transfer.target.as_str();
    let now = ctx.cluster.now();
    let source = ctx
        .cluster
        .require::<UnitSpec>(transfer.source.as_str())
        .await?;
    let origin = if transfer.is_split() {
        DatabaseOrigin::Split
    } else {
        DatabaseOrigin::Upgrade
    };

    let existing = ctx.cluster.resources.get::<UnitSpec>(name).await?;
    if let Some(target) = existing {
        // The leftover of a failed attempt may have had another parent.
        if target.status.link().is_none() {
            lineage::record_transfer(ctx, &source, &target, origin)?;
        }
        return Ok(Progress::Done);
    }

    let home = transfer.home.clone();
    let version = transfer.version.clone();
    let spec = UnitSpec {
        slots: Vec::new(),
        port: None,
        home,
        version,
        ..source.spec.clone()
    };

    let mut target = Unit::new(name_of(name), spec.clone(), spec.initial_status(now))
        .in_scope(&source.metadata.scope);
    target.status.ownership = Some(Ownership::default());
    if !transfer.is_split() {
        target.status.password_generation = source.status.password_generation;
    }
    target.metadata.uid = uuid::Uuid::new_v4().to_string();
    target.metadata.created_at = Some(now);
    target.metadata.labels.clone_from(&source.metadata.labels);
    ctx.txn.save(&target)?;
    lineage::record_transfer(ctx, &source, &target, origin)?;

    operation
        .status
        .log("created", format!("{name} starts without slots"), now);
    Ok(Progress::Done)
}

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

/// Runs one of the steps after a transfer's switch. Failures are retried and never undo the transfer, because the new
/// database already owns the slots.
async fn finish(
    cluster: &Cluster,
    step: TransferStep,
    transfer: &Transfer,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    // After an exchange, the source has the new database, and its shadow the old one.
    let Transfer { source, target, .. } = transfer;
    let (id, command) = match (step, transfer.is_split()) {
        (TransferStep::FinishSource, true) => (source, TransferCommand::CleanUp),
        (TransferStep::FinishTarget, true) => (target, TransferCommand::CleanUp),
        (_, true) => (target, TransferCommand::Confirm),
        (TransferStep::FinishSource, false) => return follow(cluster, transfer, operation).await,
        (_, false) => (source, TransferCommand::Confirm),
    };

    let unit = cluster.require::<UnitSpec>(id.as_str()).await?;
    if unit.status.phase != Phase::Serving {
        let reason = format!("{} is {}", unit.name(), unit.status.phase);
        return Ok(wait(operation, reason, cluster.now()));
    }

    if step == TransferStep::FinishTarget && !transfer.is_split() {
        let shadow = cluster.require::<UnitSpec>(target.as_str()).await?;
        if let Some(reason) = agents::missing_version(cluster, [&unit, &shadow]) {
            return Ok(wait(operation, reason, cluster.now()));
        }
    }

    let progress = retry_on_primary(cluster, operation, id, command).await?;
    if progress == Progress::Done && step == TransferStep::FinishTarget {
        let reason = if transfer.is_split() {
            format!(
                "{source} has slots {}, and {target} has {}",
                join(&transfer.kept),
                join(&transfer.slots)
            )
        } else {
            let name = unit.name();
            let shadow = name_of(target.as_str());
            format!(
                "{name} serves; {shadow} keeps the other database until `dujiang db upgrade finalize {name}`"
            )
        };
        operation.status.log("completed", reason, cluster.now());
    }

    Ok(progress)
}

/// After a major upgrade or its rollback, makes the shadow unit, which now has the replaced database, replicate from
/// the serving unit. Switching back then needs no new copy. Only logs a warning if either unit has failed over since
/// the cutover.
async fn follow(
    cluster: &Cluster,
    transfer: &Transfer,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let unit = cluster
        .require::<UnitSpec>(transfer.source.as_str())
        .await?;
    let shadow = cluster
        .require::<UnitSpec>(transfer.target.as_str())
        .await?;
    if shadow.status.is_exchanging() {
        let reason = format!("{} is {}", shadow.name(), shadow.status.phase);
        return Ok(wait(operation, reason, cluster.now()));
    }

    if let Err(cause) = handover::check_link(&unit, &shadow) {
        let reason = format!("{cause}; a rollback copies the data again");
        operation.status.log("warning", reason, cluster.now());
        return Ok(Progress::Done);
    }

    let command = TransferCommand::Follow(publisher(cluster, &unit).await?);
    retry_on_primary(cluster, operation, &transfer.target, command).await
}

/// One attempt at a step of a transfer, with the current records of the source unit and the target unit.
struct Attempt<'a> {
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

impl Attempt<'_> {
    async fn run(&mut self, step: TransferStep) -> ApiResult<Progress> {
        // Only the steps that hold requests run during a pause.
        RequestHold::check(&self.operation.status).map_err(ApiError)?;
        match step {
            TransferStep::Link => return self.link(),
            TransferStep::Drain => return self.drain(),
            _ => {}
        }

        let retry = |reason| {
            rejected(format!(
                "{reason}; {} keeps its slots, so run the operation again",
                self.source.name()
            ))
        };
        handover::check_link(&self.source, &self.target).map_err(retry)?;

        let (side, command) = match step {
            TransferStep::Publish | TransferStep::Subscribe if !self.transfer.needs_copy => {
                return Ok(Progress::Done);
            }
            TransferStep::PublishReverse
            | TransferStep::SubscribeReverse
            | TransferStep::Prepare
                if self.transfer.is_split() =>
            {
                return Ok(Progress::Done);
            }
            TransferStep::Probe => return self.probe().await,
            TransferStep::Publish => (Side::Source, TransferCommand::Publish),
            TransferStep::Subscribe => (
                Side::Target,
                TransferCommand::Copy(self.publisher(Side::Source).await?),
            ),
            TransferStep::Copy => return self.wait_for_copy().await,
            TransferStep::Compare => return self.compare().await,
            TransferStep::BackUp => return self.back_up().await,
            TransferStep::PublishReverse => (Side::Target, TransferCommand::Publish),
            TransferStep::SubscribeReverse => (
                Side::Source,
                TransferCommand::PrepareReverse(self.publisher(Side::Target).await?),
            ),
            TransferStep::CatchUp => (
                Side::Target,
                TransferCommand::CatchUp(self.publisher(Side::Source).await?),
            ),
            TransferStep::Prepare => return self.prepare().await,
            TransferStep::Hold => return self.hold(),
            TransferStep::Seal => (Side::Source, TransferCommand::Seal),
            TransferStep::TakeOver => {
                let Transfer { slots, kept, .. } = &*self.transfer;
                let split = self
                    .transfer
                    .is_split()
                    .then(|| [slots.clone(), kept.clone()]);
                let source = self.publisher(Side::Source).await?;
                let token = self.operation.name().to_owned();

                (
                    Side::Target,
                    TransferCommand::TakeOver {
                        source,
                        token,
                        split,
                    },
                )
            }
            _ => return self.switch(),
        };

        Ok(self
            .job::<()>(side, command)
            .await?
            .map_or(Progress::Waiting, |()| Progress::Done))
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
                error.map(|error| format!(": {error}")).unwrap_or_default()
            ))
        }
    }

    fn link(&mut self) -> ApiResult<Progress> {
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
    async fn probe(&mut self) -> ApiResult<Progress> {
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

    async fn wait_for_copy(&mut self) -> ApiResult<Progress> {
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

    async fn compare(&mut self) -> ApiResult<Progress> {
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
    async fn back_up(&mut self) -> ApiResult<Progress> {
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

    /// Prepares the reporting replicas of both units, one at a time, for the cutover of a major upgrade, in which the
    /// units trade databases. Each primary comes before its standbys, because a standby's restartpoint needs the
    /// primary's checkpoint.
    async fn prepare(&mut self) -> ApiResult<Progress> {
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

    fn hold(&mut self) -> ApiResult<Progress> {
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
    fn drain(&mut self) -> ApiResult<Progress> {
        match CutoverStage::of(&self.source.status) {
            Some(CutoverStage::Draining) => Ok(Progress::Waiting),
            Some(CutoverStage::Sealing) => {
                Ok(self.log("sealing", "no request is in flight".to_owned()))
            }
            None => Err(rejected(&self.source.status.reason)),
        }
    }

    fn switch(&mut self) -> ApiResult<Progress> {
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
