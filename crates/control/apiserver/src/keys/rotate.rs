//! The `rotate-keys` workflow: replaces root keys while the platform serves.
//!
//! Hosts learn of a new key at different times, so no process may use a key that another process does not trust yet.
//! The workflow changes the keys three times, and after each change waits until all hosts and services have followed:
//!
//! 1. `generate`, `trust`: add the new version, and wait until everything trusts both versions.
//! 2. `activate`, `reissue`: start to use the new version, and wait until certificates, passwords and backups use it.
//!    This is the point of no return.
//! 3. `overlap`, `retire`, `distrust`: wait for `overlap_s`, retire the old version, and wait until nothing trusts the
//!    old version.
//!
//! Adjacent states work together, so a rotation can stop at any step. The next rotation then retires the versions that
//! are left over.
//!
//! The platform starts an *automatic* rotation for the secrets that a former host knows. That rotation gives way to any
//! rotation that a person requests, but runs during the overlap of such a rotation, which can last for weeks.
//!
//! For example, the platform CA is rotated at 09:00 with an overlap of one day. By 09:01 the hosts in chengdu-1,
//! chengdu-2 and guiyang-1 trust versions 1 and 2, and by 09:05 their certificates come from version 2. Operators then
//! have a day to run `dujiang operator renew`. After 09:05 on the next day, version 1 is retired.

use std::time::Duration;

use dujiang_access::Action;
use dujiang_api::host::HostSpec;
use dujiang_api::operation::Operation;
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult, chain};
use dujiang_control_core::keys::{
    KeyConsumers, Stage, participants, pending_control_hosts, pending_hosts,
};
use dujiang_control_core::operations::{
    Admission, Context, Execution, Lock, PLATFORM_UPGRADE, WAITING_EVENT, Workflow,
};
use dujiang_pki::{KeyMaterial, RootKeys, seal};
use dujiang_types::Code;
use dujiang_types::keys::{KeyName, RotateKeys};
use dujiang_types::validation::join;
use dujiang_workflow::{Progress, Step};

use super::custody::KeyCustody;
use super::distribution::{KeyChange, synchronize};
use crate::host_keys;

/// The timeout of one waiting stage of a key rotation, in seconds. The timeout is long because a stage may need a full
/// backup of every unit.
const STAGE_TIMEOUT_S: u64 = 48 * 60 * 60;
/// The longest overlap that a key rotation may request, in seconds. It equals the longest lifetime of an operator's
/// certificate.
const OVERLAP_MAX_S: u32 = 90 * 24 * 60 * 60;
/// How long a host may be silent before a key rotation fails, in milliseconds. The time allows for a reboot. After the
/// failure, a new rotation can start without that host.
const SILENCE_MAX_MS: u64 = 10 * 60 * 1_000;
/// How often a key rotation checks whether all hosts have followed. Each check looks at every host, which would be too
/// much work on every report.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The name of the event in a key rotation's log that lists the hosts and services for which the rotation is waiting.
const WAITING_EVENT_INTERVAL: Duration = Duration::from_secs(5);
/// The number of events in a rotation's log from which a new `waiting` event replaces the previous `waiting` event.
const EVENTS_MAX: usize = 100;
const NAMED_MAX: usize = 5;
/// The label of a rotation that the platform has started by itself, and starts again if the rotation fails.
pub(super) const AUTOMATIC_LABEL: &str = "automatic";

#[derive(Debug, Clone, Copy)]
pub(crate) enum RotationStep {
    Generate,
    Converge(Stage),
    Activate,
    Overlap,
    Retire,
}

pub(crate) struct RotateKeysWorkflow;

impl Workflow for RotateKeysWorkflow {
    type Params = RotateKeys;
    type Step = RotationStep;
    type State = ();

    const STEPS: &'static [Step<RotationStep>] = &[
        Step::new(RotationStep::Generate, "generate").timeout_s(300),
        Step::new(RotationStep::Converge(Stage::Trust), "trust").timeout_s(STAGE_TIMEOUT_S),
        Step::new(RotationStep::Activate, "activate").point_of_no_return(),
        Step::new(RotationStep::Converge(Stage::Use), "reissue").timeout_s(STAGE_TIMEOUT_S),
        Step::new(RotationStep::Overlap, "overlap"),
        Step::new(RotationStep::Retire, "retire"),
        Step::new(RotationStep::Converge(Stage::Distrust), "distrust").timeout_s(STAGE_TIMEOUT_S),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::KeysRotate);

    fn locks(_: &ResourceCache, _: &RotateKeys) -> Vec<Lock> {
        vec![
            Lock::exclusive("key-rotation", "").counting_awaiting(),
            // An upgrade restarts the processes that a rotation needs to stay up.
            Lock::check(PLATFORM_UPGRADE, "").counting_awaiting(),
        ]
    }

    /// Lets a new rotation supersede a rotation that only waits for its overlap to end, because an exposed key cannot
    /// wait for weeks. An automatic rotation never delays a requested rotation.
    fn overrides(params: &RotateKeys, holder: &Operation) -> bool {
        is_automatic(holder) || is_superseded_by(holder, params)
    }

    async fn admit(
        ctx: &mut Context,
        caller: &Caller,
        params: &RotateKeys,
    ) -> ApiResult<Admission> {
        validate(params)?;
        if params.recovery_key.is_some() && !ctx.is_approval && !caller.has_certificate() {
            let detail = "a recovery key opens all root keys, so replacing it requires an operator certificate";
            return Err(ApiError::new(Code::Forbidden, detail));
        }

        check_hosts(&ctx.cluster, params).await?;

        let keys = KeyChange::begin(&ctx.cluster).await?.keys;
        if keys.active(KeyName::Recovery).exposed && params.recovery_key.is_none() {
            let detail = "a former control host may have the first recovery key, and would find the new keys in the next \
                          store backup; run `dujiang keys rotate --all --recovery-key-out FILE`";
            return Err(ApiError::new(Code::Rejected, detail));
        }

        let mut summary = format!("rotate {}", join(&params.keys));
        if !params.without.is_empty() {
            summary = format!("{summary} without waiting for {}", join(&params.without));
        }
        if params.keys.contains(&KeyName::PlatformCa) {
            summary = format!(
                "{summary}; operators have {} s to run `dujiang operator renew`",
                params.overlap_s
            );
        }
        Ok(Admission::new(summary))
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &RotateKeys,
        step: RotationStep,
        operation: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        // An unreadable host or unit would neither get the new keys nor be waited for.
        if ctx.cluster.unguarded_snapshot().is_incomplete() {
            log_waiting(
                ctx,
                operation,
                &["the repair of an unreadable record".to_owned()],
            );
            return Ok(Progress::Waiting);
        }

        let now = ctx.cluster.now();
        let rivals = rivals(ctx, operation);
        let is_superseded = if is_automatic(operation) {
            !rivals.iter().all(is_in_overlap)
        } else {
            matches!(step, RotationStep::Overlap) && !rivals.iter().all(is_automatic)
        };
        if is_superseded {
            operation
                .status
                .fail("failed", "superseded by another rotation", now);
            return Ok(Progress::Waiting);
        }

        let must_wait = !is_automatic(operation) && !rivals.is_empty();
        match step {
            // Retiring a version would break an automatic rotation that still depends on that version.
            RotationStep::Overlap if must_wait => {
                ctx.retry_after = Some(POLL_INTERVAL);
                return Ok(Progress::Waiting);
            }
            RotationStep::Generate => {
                // The superseded rotation may have left its overlap just before it noticed this one.
                if must_wait {
                    return Ok(Progress::Waiting);
                }
                generate(ctx, params).await?;
            }
            RotationStep::Converge(stage) => return converge(ctx, params, stage, operation).await,
            RotationStep::Activate => {
                let keys = change(ctx, params, RootKeys::activate).await?;
                let versions = params
                    .keys
                    .iter()
                    .map(|name| format!("{name} version {}", keys.active(*name).number));
                operation.status.log("activated", join(versions), now);
            }
            RotationStep::Overlap => return Ok(overlap(ctx, params, operation)),
            RotationStep::Retire => {
                change(ctx, params, RootKeys::retire).await?;
                operation
                    .status
                    .log("retired", "the previous versions are retired; application instances were given time to load the new ones, but do not confirm it", now);
            }
        }

        Ok(Progress::Done)
    }

    async fn undo(
        ctx: &mut Context,
        params: &RotateKeys,
        step: RotationStep,
        (): &(),
    ) -> ApiResult<()> {
        if matches!(step, RotationStep::Generate) {
            change(ctx, params, RootKeys::cancel).await?;
        }
        Ok(())
    }
}

fn validate(params: &RotateKeys) -> ApiResult<()> {
    if params.keys.is_empty() {
        return Err(ApiError::invalid("params.keys: name at least one key"));
    }
    if params.overlap_s > OVERLAP_MAX_S {
        return Err(ApiError::invalid(format!(
            "params.overlap_s: must be at most {OVERLAP_MAX_S}"
        )));
    }

    match (
        params.keys.contains(&KeyName::Recovery),
        &params.recovery_key,
    ) {
        (false, None) => Ok(()),
        (true, Some(recipient)) => seal(std::slice::from_ref(recipient), &[])
            .map(drop)
            .map_err(|error| ApiError::invalid(format!("params.recovery_key: {error}"))),
        _ => Err(ApiError::invalid(
            "params.recovery_key: must be given if, and only if, `keys` contains recovery",
        )),
    }
}

/// Whether a new key rotation with `params` may replace the running rotation `other`. That is the case if `other` is
/// only waiting to retire its old key versions, and the new rotation covers all keys of `other`.
fn is_superseded_by(other: &Operation, params: &RotateKeys) -> bool {
    is_in_overlap(other)
        && other
            .spec
            .parse()
            .is_some_and(|other: RotateKeys| other.keys.is_subset(&params.keys))
}

pub(super) fn is_in_overlap(rotation: &Operation) -> bool {
    let step = rotation.status.step.as_ref();
    step.is_some_and(|step| step.name == "overlap")
}

pub(super) fn is_automatic(rotation: &Operation) -> bool {
    rotation.spec.requested_by == "controller"
        && rotation.metadata.labels.contains_key(AUTOMATIC_LABEL)
}

/// The key rotations other than `operation` that have started their steps and are unfinished.
fn rivals(ctx: &Context, operation: &Operation) -> Vec<Operation> {
    let mut rotations = ctx.active(|other| other.spec.is::<RotateKeys>());
    rotations.retain(|other| other.id() != operation.id() && other.status.step.is_some());
    rotations
}

/// Refuses a rotation if a host is silent or revoked, unless the request names the host in `without`. A silent host may
/// still serve, and the rotation would cut it off. Only the operator knows whether the host is powered off.
pub(super) async fn check_hosts(cluster: &Cluster, params: &RotateKeys) -> ApiResult<()> {
    for id in &params.without {
        cluster.require::<HostSpec>(id.as_str()).await?;
    }

    let cache = cluster.unguarded_snapshot();
    let mut absent = participants(cluster, params);
    absent.retain(|id| {
        let is_revoked = cache
            .hosts
            .get(id)
            .is_some_and(|host| host_keys::check_not_revoked(cluster, host).is_err());
        is_revoked || !cluster.is_reporting(id)
    });
    if absent.is_empty() {
        return Ok(());
    }

    let detail = format!(
        "these hosts are not reporting or are revoked: {}; start them, or name them with --without",
        join(&absent)
    );
    Err(ApiError::new(Code::Rejected, detail))
}

async fn generate(ctx: &mut Context, params: &RotateKeys) -> ApiResult<()> {
    let cluster = &ctx.cluster;
    let mut change = KeyChange::begin(cluster).await?;
    for name in &params.keys {
        let material = next_version(cluster, params, *name).await?;
        change.keys.add(*name, material, cluster.now());
    }

    ctx.txn = change.txn(cluster)?;
    Ok(())
}

async fn next_version(
    cluster: &Cluster,
    params: &RotateKeys,
    name: KeyName,
) -> ApiResult<KeyMaterial> {
    if name == KeyName::Recovery
        && let Some(recipient) = &params.recovery_key
    {
        return Ok(KeyMaterial::of_recipient(recipient.clone()));
    }

    for consumer in &cluster.extension::<KeyConsumers>().0 {
        if consumer.key() == name
            && let Some(material) = consumer.generate(cluster)?
        {
            if KeyCustody::of(cluster).keys.current().active(name).in_hsm && !material.in_hsm {
                let detail = format!(
                    "{name} is in an HSM, which cannot hold a key of the configured algorithm"
                );
                return Err(ApiError::new(Code::Rejected, detail));
            }
            return Ok(material);
        }
    }

    let keys = KeyCustody::of(cluster).keys.clone();
    let generated = tokio::task::spawn_blocking(move || keys.generate(name)).await;
    generated.map_err(ApiError::internal)?.map_err(|error| {
        ApiError::new(
            Code::Rejected,
            format!("cannot generate {name}: {}", chain(&error)),
        )
    })
}

/// Applies `transition` to each key of the rotation, adds the write to the step's transaction, and returns the changed
/// root keys.
async fn change(
    ctx: &mut Context,
    params: &RotateKeys,
    transition: fn(&mut RootKeys, KeyName),
) -> ApiResult<RootKeys> {
    let mut change = KeyChange::begin(&ctx.cluster).await?;
    for name in &params.keys {
        transition(&mut change.keys, *name);
    }

    ctx.txn = change.txn(&ctx.cluster)?;
    Ok(change.keys)
}

fn overlap(ctx: &mut Context, params: &RotateKeys, operation: &Operation) -> Progress {
    let now = ctx.cluster.now();
    let since = operation
        .status
        .step
        .as_ref()
        .map_or(now, |step| step.since);
    if now >= since + Duration::from_secs(params.overlap_s.into()) {
        return Progress::Done;
    }

    ctx.retry_after = Some(POLL_INTERVAL);
    Progress::Waiting
}

async fn converge(
    ctx: &mut Context,
    params: &RotateKeys,
    stage: Stage,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let cluster = ctx.cluster.clone();
    cluster.cache.current().await?;
    synchronize(&cluster).await?;

    let pending = pending(ctx, params, stage).await?;
    if pending.is_empty() {
        return Ok(Progress::Done);
    }

    let mut silent = participants(&cluster, params);
    silent.retain(|id| {
        let reported_at = cluster.observed().agents.get(id).map(|seen| seen.at);
        reported_at.map_or(cluster.now_ms(), |at| cluster.age_ms(at)) > SILENCE_MAX_MS
    });
    if !silent.is_empty() {
        let reason = format!(
            "these hosts have stopped reporting: {}; rotate again with --without",
            join(&silent)
        );
        if stage == Stage::Trust {
            return Err(ApiError::new(Code::Rejected, reason));
        }
        operation.status.fail("failed", reason, cluster.now());
        return Ok(Progress::Waiting);
    }

    log_waiting(ctx, operation, &pending);
    ctx.retry_after = Some(POLL_INTERVAL);
    Ok(Progress::Waiting)
}

/// Lists the hosts and services that have not reached this stage of a key rotation, as text for the operation's log.
/// Empty when the stage is complete.
async fn pending(ctx: &mut Context, params: &RotateKeys, stage: Stage) -> ApiResult<Vec<String>> {
    let cluster = ctx.cluster.clone();
    let control_hosts = pending_control_hosts(&cluster, params);
    if !control_hosts.is_empty() {
        return Ok(vec![format!("the root keys on {}", join(control_hosts))]);
    }

    let mut pending = Vec::new();
    for name in &params.keys {
        let mut of_key = Vec::new();
        if name.is_ca() {
            of_key = pending_hosts(&cluster, *name, params);
        }
        for consumer in &cluster.extension::<KeyConsumers>().0 {
            if consumer.key() == *name {
                of_key.extend(consumer.converge(ctx, stage, params).await?);
            }
        }

        if of_key.len() > NAMED_MAX {
            let others = of_key.split_off(NAMED_MAX).len();
            of_key.push(format!("{others} more"));
        }
        if !of_key.is_empty() {
            pending.push(format!("{name}: {}", join(of_key)));
        }
    }

    Ok(pending)
}

fn log_waiting(ctx: &Context, operation: &mut Operation, pending: &[String]) {
    let now = ctx.cluster.now();
    let reason = format!("waiting for {}", pending.join("; "));
    let status = &mut operation.status;
    let last = status
        .events
        .last()
        .filter(|event| event.name == WAITING_EVENT);
    let is_due =
        last.is_none_or(|event| event.reason != reason && now >= event.at + WAITING_EVENT_INTERVAL);

    // The writes of a waiting step commit only if it also changes the operation.
    if is_due || !ctx.txn.writes.is_empty() {
        if last.is_some() && status.events.len() >= EVENTS_MAX {
            status.events.pop();
        }
        status.log(WAITING_EVENT, reason, now);
    }
}
