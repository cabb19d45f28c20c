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
use dujiang_api::Kind as _;
use dujiang_api::operation::{NOTE_EVENT, Operation};
use dujiang_api::unit::ownership::Ownership;
use dujiang_api::unit::{Phase, Unit, UnitSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::operations::{
    Admission, Context, Execution, Lock, Workflow, recorded, wait,
};
use dujiang_database::command::TransferCommand;
use dujiang_database::kinds::DatabaseOrigin;
use dujiang_types::UnitId;
use dujiang_types::scope::name_of;
use dujiang_types::validation::join;
use dujiang_unit::controller::handover;
use dujiang_workflow::{Progress, Step};

use super::locks::{self, TEST_RESTORE};
use super::steps::{COPY_TIMEOUT_S, change_approval, retry_on_primary};
use super::transfer_plan::{Transfer, TransferRequest, preflight, slot_owner};
use super::transfer_steps::{Attempt, publisher};
use crate::agents;
use crate::lineage;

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

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &R,
        step: TransferStep,
        operation: &mut Operation,
        state: &mut Option<Transfer>,
    ) -> ApiResult<Progress> {
        let run = Run {
            ctx,
            operation,
            state,
        };
        match step {
            TransferStep::Preflight => run.preflight(params).await,
            TransferStep::Create => run.create().await,
            TransferStep::Link => run.units().await?.link(),
            TransferStep::Probe => run.linked().await?.probe().await,
            TransferStep::Publish => run.linked().await?.publish().await,
            TransferStep::Subscribe => run.linked().await?.subscribe().await,
            TransferStep::Copy => run.linked().await?.wait_for_copy().await,
            TransferStep::Compare => run.linked().await?.compare().await,
            TransferStep::BackUp => run.linked().await?.back_up().await,
            TransferStep::PublishReverse => run.linked().await?.publish_reverse().await,
            TransferStep::SubscribeReverse => run.linked().await?.subscribe_reverse().await,
            TransferStep::Prepare => run.linked().await?.prepare().await,
            TransferStep::CatchUp => run.linked().await?.catch_up().await,
            TransferStep::Hold => run.linked().await?.hold(),
            TransferStep::Drain => run.units().await?.drain(),
            TransferStep::Seal => run.linked().await?.seal().await,
            TransferStep::TakeOver => run.linked().await?.take_over().await,
            TransferStep::Switch => run.linked().await?.switch(),
            TransferStep::OpenTarget => run.open_target().await,
            TransferStep::FinishSource => run.finish_source().await,
            TransferStep::FinishTarget => run.finish_target().await,
        }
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

/// What each step of a transfer starts from.
///
/// The steps after the switch retry their failures, and never undo the transfer, because the new database already owns
/// the slots. After an exchange, the source has the new database, and the target is the shadow with the old database.
struct Run<'a> {
    ctx: &'a mut Context,
    operation: &'a mut Operation,
    state: &'a mut Option<Transfer>,
}

impl<'a> Run<'a> {
    /// Reads both units for a step from `link` to `switch`.
    async fn units(self) -> ApiResult<Attempt<'a>> {
        Attempt::load(self.ctx, self.operation, recorded(self.state)?).await
    }

    /// Like [`Self::units`], but fails if the link between the units is broken, as it is after a failover.
    async fn linked(self) -> ApiResult<Attempt<'a>> {
        let attempt = self.units().await?;
        attempt.check_link()?;
        Ok(attempt)
    }

    async fn preflight(self, params: &impl TransferRequest) -> ApiResult<Progress> {
        let Self {
            ctx,
            operation,
            state,
        } = self;
        let transfer = state.insert(preflight(&ctx.cluster, params).await?);
        ctx.check_lock(&locks::change(transfer.target.as_str()), Some(operation))?;

        for note in &transfer.notes {
            operation
                .status
                .log(NOTE_EVENT, note.clone(), ctx.cluster.now());
        }
        Ok(Progress::Done)
    }

    /// Creates the target unit of a transfer, without slots and otherwise like the source. A target left by an earlier
    /// attempt is reused.
    async fn create(self) -> ApiResult<Progress> {
        let Self {
            ctx,
            operation,
            state,
        } = self;
        let transfer = recorded(state)?;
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

    /// Waits until the new database accepts writes.
    async fn open_target(self) -> ApiResult<Progress> {
        let cluster = &self.ctx.cluster;
        let transfer = recorded(self.state)?;
        let id = if transfer.is_split() {
            &transfer.target
        } else {
            &transfer.source
        };

        let unit = cluster.require::<UnitSpec>(id.as_str()).await?;
        let command = TransferCommand::Confirm;
        let progress = run_if_serving(cluster, self.operation, (id, &unit), command).await?;
        if progress == Progress::Done {
            let now = cluster.now();
            let reason = format!("requests were held for {} ms", transfer.hold.release(now));
            self.operation.status.log("released", reason, now);
        }

        Ok(progress)
    }

    /// After a split, removes the target's rows from the source. After an exchange, lets the shadow follow the unit.
    async fn finish_source(self) -> ApiResult<Progress> {
        let cluster = &self.ctx.cluster;
        let transfer = recorded(self.state)?;
        if !transfer.is_split() {
            return follow(cluster, transfer, self.operation).await;
        }

        let id = &transfer.source;
        let unit = cluster.require::<UnitSpec>(id.as_str()).await?;
        run_if_serving(
            cluster,
            self.operation,
            (id, &unit),
            TransferCommand::CleanUp,
        )
        .await
    }

    /// After a split, removes the source's rows from the target. After an exchange, waits until all replicas run their
    /// new versions.
    async fn finish_target(self) -> ApiResult<Progress> {
        let cluster = &self.ctx.cluster;
        let transfer = &*recorded(self.state)?;
        let Transfer { source, target, .. } = transfer;
        let (id, command) = if transfer.is_split() {
            (target, TransferCommand::CleanUp)
        } else {
            (source, TransferCommand::Confirm)
        };

        let unit = cluster.require::<UnitSpec>(id.as_str()).await?;
        if !transfer.is_split() && unit.status.phase == Phase::Serving {
            let shadow = cluster.require::<UnitSpec>(target.as_str()).await?;
            if let Some(reason) = agents::missing_version(cluster, [&unit, &shadow]) {
                return Ok(wait(self.operation, reason, cluster.now()));
            }
        }

        let progress = run_if_serving(cluster, self.operation, (id, &unit), command).await?;
        if progress == Progress::Done {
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
            self.operation
                .status
                .log("completed", reason, cluster.now());
        }

        Ok(progress)
    }
}

/// Runs `command` on the unit's primary, and retries its failures. Waits while the unit does not serve.
async fn run_if_serving(
    cluster: &Cluster,
    operation: &mut Operation,
    (id, unit): (&UnitId, &Unit),
    command: TransferCommand,
) -> ApiResult<Progress> {
    if unit.status.phase != Phase::Serving {
        let reason = format!("{} is {}", unit.name(), unit.status.phase);
        return Ok(wait(operation, reason, cluster.now()));
    }

    retry_on_primary(cluster, operation, id, command).await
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
