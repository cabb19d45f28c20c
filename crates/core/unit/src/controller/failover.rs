//! Failover: detects that a unit's home is lost, and elects a new home.
//!
//! The controller cannot distinguish a dead primary from an unreachable primary. A failover must nevertheless neither
//! create a second primary nor lose an acknowledged commit. The steps are:
//!
//! 1. **Detect** ([`lost_home`]). The home reports that its primary has stopped. Or the home's lease has expired or
//!    its server [refuses the standbys](crate::fencing), no replica has promised to extend the lease, and the reachable
//!    standbys can prove that nothing would be lost.
//! 2. **Begin the election.** The epoch rises, and the phase becomes `Electing`. Each agent stops streaming and reports
//!    its final WAL position.
//! 3. **Elect** ([`elect`]). When the old primary can answer nobody, the controller chooses a replica that provably
//!    holds every acknowledged commit (see [`crate::election`]).
//! 4. **Promote.** The module `promotion` makes the winner serve. If the promotion fails, another election begins.
//!
//! The home itself can win, as it does after a reboot. The election's operation is then recorded as `restart-primary`,
//! and not as `failover`.
//!
//! For example, unit-1 serves in chengdu-1 under epoch 7 with the profile `fast`. Each commit waits for chengdu-2 or
//! guiyang-1.
//!
//! ```text
//! 10:00:00.0  chengdu-1 renews its lease of 2.5 s, and then loses power.
//! 10:00:02.5  The lease has expired. The election of epoch 8 begins.
//! 10:00:02.7  chengdu-2 reports that its WAL ends at 0/5000, and guiyang-1 at 0/4F00.
//! 10:00:03.0  The margin of 0.5 s has passed. chengdu-2 has the longer WAL, and wins.
//! ```
//!
//! If guiyang-1 were unreachable too, the unit would wait, because guiyang-1 might have acknowledged a commit that
//! chengdu-2 lacks. Operators can then accept the possible loss with a forced promotion ([`force`]).

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::datacenter::TimingProfile;
use dujiang_api::operation::OperationState;
use dujiang_api::protocol::report::{DataState, ReplicaReport, ReplicaState};
use dujiang_api::unit::{Phase, Unit, UnitStatus};
use dujiang_types::rule::Verdict;
use dujiang_types::{DcId, OperationId, Position, Revision};

use super::change::{Decision, change, keep};
use super::health::is_unusable;
use super::promotion::{Proof, claims_to_prove, promote, promote_patiently};
use super::restored::{UNKNOWN_EPOCH, skips_unknown_epochs};
use super::{mismatch, unverified};
use crate::election::{Detached, Unproven, complete, winner};
use crate::fencing;
use crate::path::HostPath;
use crate::safety::{Rule, RuleViolation, flapping, may_take_over, reject};
use crate::view::{ControllerState, View, surely_not_primary};

const NO_CANDIDATE: &str = "no other replica is reachable";
/// The largest replication lag that is treated as WAL in transit. Such WAL has already been sent, and still reaches the
/// standby if the primary is lost.
const IN_TRANSIT_BYTES_MAX: u64 = 64 << 10;

/// Why no replica can be promoted with proof that nothing is lost.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum CandidateError {
    #[error(transparent)]
    Unproven(#[from] Unproven),
    #[error("{NO_CANDIDATE}")]
    Unreachable,
}

/// Checks that operators may force the promotion of the replica in `to`, without proof that no commit is lost. The text
/// in `Ok` explains why an automatic failover is impossible.
pub fn check_force_promote(view: &View, to: &DcId) -> Result<String, RuleViolation> {
    let spec = &view.unit.spec;
    let status = &view.unit.status;
    let home = &status.home;
    let rejected = |rule, reason: String| Err(reject(rule, reason));
    if status.epoch == UNKNOWN_EPOCH {
        return check_force_after_restore(view, to);
    }

    if !spec.replicas.contains(to) || to == home {
        return rejected(
            Rule::TargetReady,
            format!("{to} has no standby of the unit"),
        );
    }

    if matches!(status.phase, Phase::Initializing | Phase::Sealing { .. }) {
        return rejected(Rule::OneOperation, format!("the unit is {}", status.phase));
    }

    if status.forced.is_some() {
        return rejected(
            Rule::OneOperation,
            "a forced promotion is already in progress".to_owned(),
        );
    }

    let lost_data = |report: &ReplicaReport| {
        // A starting agent reports absent data until it has opened the replica.
        let observed = report.revision > Revision(0) || report.error.is_some();
        status.phase == Phase::Electing
            && observed
            && (is_unusable(report) || view.has_lost_wal(report))
    };

    if view.fresh(home).is_some_and(|report| !lost_data(report)) {
        return rejected(
            Rule::OneHome,
            format!("{home} is reporting and its data is complete"),
        );
    }

    if view.promised_ms() > 0 {
        return rejected(
            Rule::OneHome,
            format!("{home} is unreachable, but other replicas extend its lease"),
        );
    }

    match view.fresh(to).map(is_unusable) {
        Some(false) => {}
        Some(true) => {
            return rejected(
                Rule::TargetReady,
                format!("{to} has no data that can be promoted"),
            );
        }
        None => return rejected(Rule::TargetReady, format!("{to} is unreachable")),
    }

    match proven_candidate(view) {
        Ok(other) => rejected(
            Rule::NothingLost,
            format!("there is nothing to force: the unit fails over to {other} automatically"),
        ),
        Err(missing) => Ok(missing.to_string()),
    }
}

/// Checks a forced promotion for a unit whose record was restored from a backup and has no known epoch. The recorded
/// home may be out of date, so any reporting replica with data can be the target, provided that another replica is
/// missing.
fn check_force_after_restore(view: &View, to: &DcId) -> Result<String, RuleViolation> {
    let rejected = |rule, reason: String| Err(reject(rule, reason));
    if view.unit.status.forced.is_some() {
        return rejected(
            Rule::OneOperation,
            "a forced promotion is already in progress".to_owned(),
        );
    }

    let replicas = &view.unit.spec.replicas;
    let has_data = |report: &ReplicaReport| matches!(report.data, DataState::Present { .. });
    if !replicas.contains(to) || !view.fresh(to).is_some_and(has_data) {
        return rejected(
            Rule::TargetReady,
            format!("{to} is unreachable or has no data"),
        );
    }

    let missing: Vec<&str> = replicas
        .iter()
        .filter(|dc| view.fresh(dc).is_none())
        .map(DcId::as_str)
        .collect();
    if missing.is_empty() {
        return rejected(
            Rule::NothingLost,
            "all replicas are reporting, so an election can prove which is complete".to_owned(),
        );
    }

    let missing = missing.join(", ");
    Ok(format!(
        "the unit's record was restored and may be stale; {missing} may hold later commits"
    ))
}

/// Returns the unit status that makes the controller promote `to` without proof. `operation` is the approved operation
/// that requested the forced promotion.
pub fn force(unit: &Unit, to: &DcId, operation: OperationId) -> UnitStatus {
    UnitStatus {
        forced: Some(to.clone()),
        operation: Some(operation),
        ..unit.status.clone()
    }
}

/// Returns the standby that provably holds every acknowledged commit, or the reason why no standby does. The result is
/// a forecast from current reports; a real election uses the final positions of detached replicas.
pub fn proven_candidate(view: &View) -> Result<DcId, CandidateError> {
    let complete = complete_now(view, |_, _| true)?;
    longest(view, complete.into_iter()).ok_or(CandidateError::Unreachable)
}

/// Predicts the data center to which the unit would fail over if its home's data center were lost now, or returns the
/// rule that would block the failover.
///
/// Flap protection is considered only for units with the strict failover policy. For other units, flap protection never
/// blocks a failover after the loss of a whole data center.
pub fn automatic_target(view: &View) -> Result<DcId, RuleViolation> {
    let complete = complete_without_data_center(view)
        .map_err(|missing| reject(Rule::NothingLost, missing.to_string()))?;
    let blocker = complete.iter().find_map(|dc| could_serve(view, dc).err());
    let fit = complete
        .into_iter()
        .filter(|dc| could_serve(view, dc).is_ok());
    let most_advanced = longest(view, fit)
        .ok_or_else(|| blocker.unwrap_or_else(|| reject(Rule::NothingLost, NO_CANDIDATE)))?;
    if view.unit.status.is_in_home_region(&most_advanced) {
        return Ok(most_advanced);
    }

    // Standbys report at different moments, so the standby that reported last seems to be ahead. The primary's report
    // shows all standbys at the same moment.
    let is_caught_up = |dc: &&DcId| {
        let standby = view.home_standbys().and_then(|standbys| standbys.get(*dc));
        standby
            .is_some_and(|standby| standby.streaming && standby.lag_bytes <= IN_TRANSIT_BYTES_MAX)
    };
    Ok(followers_in_home_region(view)
        .filter(|dc| view.is_elsewhere(dc))
        .find(is_caught_up)
        .cloned()
        .unwrap_or(most_advanced))
}

/// Whether the standbys could prove, in an election now, that one of them holds every acknowledged commit.
pub(crate) fn can_prove_no_loss(view: &View) -> bool {
    complete_without_data_center(view).is_ok_and(|complete| !complete.is_empty())
}

fn complete_without_data_center(view: &View) -> Result<BTreeSet<DcId>, Unproven> {
    complete_now(view, |dc, report| {
        view.is_elsewhere(dc) && can_detach(report)
    })
}

/// Whether a standby runs and responds, so that it could report its final WAL position in an election.
fn can_detach(report: &ReplicaReport) -> bool {
    let is_running = matches!(
        report.state,
        ReplicaState::Following { .. } | ReplicaState::Detached { .. }
    );
    is_running && report.health.stall.is_none()
}

/// Checks that the standby in `dc` would be a useful failover target: the safety rules let it take over, its data is
/// undamaged, and its gateway and application have not failed. The error names the violated rule.
fn could_serve(view: &View, dc: &DcId) -> Result<(), RuleViolation> {
    may_take_over(view, dc)?;

    if let Some(cause) = view
        .fresh(dc)
        .and_then(|report| report.health.damage.as_ref())
    {
        let reason = format!("the replica in {dc} is damaged: {cause}");
        return Err(reject(Rule::TargetReady, reason));
    }
    if has_failed_path(view, dc) {
        let reason = format!("the gateway or the application has failed in {dc}");
        return Err(reject(Rule::TargetReady, reason));
    }

    Ok(())
}

/// Whether the gateway or the application has failed in `dc`, so that requests could not reach a primary there. Always
/// false for an active-active application, whose other hosts would serve the requests.
fn has_failed_path(view: &View, dc: &DcId) -> bool {
    let path = &view.context.path;
    !path.is_active_active && path.hosts.get(dc).is_some_and(HostPath::has_failed)
}

/// The standbys in the home's region that still follow the home, and are fit to take over.
fn followers_in_home_region<'a>(view: &'a View<'a>) -> impl Iterator<Item = &'a DcId> {
    view.others().filter(move |dc| {
        view.unit.status.is_in_home_region(dc)
            && view
                .fresh(dc)
                .is_some_and(|report| is_following(report) && can_detach(report))
            && could_serve(view, dc).is_ok()
    })
}

fn is_following(report: &ReplicaReport) -> bool {
    matches!(report.state, ReplicaState::Following { .. })
}

/// Predicts which standbys an election would prove to hold every acknowledged commit. Assumes that each reporting
/// standby for which `takes_part` is true detaches at its current WAL position.
fn complete_now(
    view: &View,
    takes_part: impl Fn(&DcId, &ReplicaReport) -> bool,
) -> Result<BTreeSet<DcId>, Unproven> {
    let fresh: BTreeMap<DcId, Detached> = view
        .others()
        .filter_map(|dc| {
            let report = view
                .fresh(dc)
                .filter(|report| !is_unusable(report) && takes_part(dc, report))?;
            // A former primary's data is sufficient proof for its own epoch, so the proof needs `primary_epoch`.
            let DataState::Present { primary_epoch } = report.data else {
                return None;
            };

            Some((
                dc.clone(),
                Detached {
                    position: report.position.unwrap_or_default(),
                    primary_epoch,
                },
            ))
        })
        .collect();
    complete(&view.unit.status.claims, &fresh)
}

/// The replica with the highest WAL position. A tie goes to a replica in the home's region, and then to the first by
/// name.
fn longest(view: &View, among: impl DoubleEndedIterator<Item = DcId>) -> Option<DcId> {
    let position = |dc: &DcId| {
        view.fresh(dc)
            .and_then(|report| report.position)
            .unwrap_or_default()
    };

    // `max_by_key` returns the last of several equal items, so reversing makes the first name win a tie.
    among
        .rev()
        .max_by_key(|dc| (position(dc), view.unit.status.is_in_home_region(dc)))
}

/// Starts an election if a serving or holding unit has lost its home: the primary has stopped, or its lease has expired
/// and a failover is possible.
///
/// Returns `None` while the home is not lost, and a decision to wait if a safety rule blocks the failover.
pub(super) fn lost_home(view: &View, memory: &ControllerState) -> Option<Decision> {
    let status = &view.unit.status;
    let home = &status.home;
    if let Some(seen) = view.reports.get(home)
        && seen.report.revision > Revision(0)
        && surely_not_primary(&seen.report.state)
    {
        return Some(fail_over(
            view,
            format!(
                "the primary in {home} has stopped ({})",
                seen.report.cause()
            ),
        ));
    }

    if let Some(reason) = view.lapsed(memory) {
        return Some(replace_home(view, memory, reason));
    }

    // A firewall refuses connections too. If no election can begin, the home may well run, and then needs another sync
    // set.
    fencing::home_refuses_standbys(view)
        .then(|| replace_home(view, memory, "its database refuses connections"))
        .filter(|decision| matches!(decision, Decision::Change(_)))
}

/// Starts an election because the home seems lost for the given reason, or names the rule that forbids the election.
fn replace_home(view: &View, memory: &ControllerState, reason: &str) -> Decision {
    let status = &view.unit.status;
    let home = &status.home;
    if view.promised_ms() > 0 {
        return blocked(
            Rule::OneHome,
            format!("{home} is unreachable, but other replicas extend its lease"),
        );
    }

    if status.forced.is_none()
        && let Err(missing) = proven_candidate(view)
    {
        let reason = format!(
            "{home} is unreachable and {reason}, but a failover cannot be proven: {missing}"
        );
        return blocked(Rule::NothingLost, reason);
    }

    let flap_verdict = if status.forced.is_some() {
        Rule::Flapping.not_evaluated("the promotion is forced")
    } else {
        match flapping(view, memory) {
            Ok(seen) => Rule::Flapping.allows(seen),
            Err(rejection) => return keep(rejection.to_string()),
        }
    };

    begin_election(
        view,
        format!("{home} is unreachable and {reason}"),
        flap_verdict,
    )
}

/// Starts an election under the next epoch, from any phase, because the home is known not to serve. Flap protection
/// does not apply.
pub(super) fn fail_over(view: &View, reason: String) -> Decision {
    let why = "it applies only to a serving home that stops reporting";
    begin_election(view, reason, Rule::Flapping.not_evaluated(why))
}

/// Puts the unit into the phase `Electing` under the next epoch, and records the election as an operation. Any other
/// active operation fails, except a forced promotion.
fn begin_election(view: &View, reason: String, flap_verdict: Verdict) -> Decision {
    let mut before = view.unit.status.clone();
    let epoch = before.epoch.next();

    // A forced promotion continues; any other active operation is pre-empted.
    let active = before.operation.take();
    let (forced, interrupted) = if before.forced.is_some() {
        (active, None)
    } else {
        (None, active)
    };
    let status = UnitStatus {
        epoch,
        phase: Phase::Electing,
        ..before
    };
    let mut change = change(view, status, reason);

    if let Some(id) = interrupted {
        change = change.record_event(id, None, OperationState::Failed);
    }

    if let Some(id) = forced {
        change.status.operation = Some(id.clone());
        change = change.record_event(id, None, OperationState::Running);
    } else {
        change = change.record_election(view);
    }

    change.with_verdicts(vec![flap_verdict]).decide()
}

/// Decides the next step of an election. The unit enters the phase `Promoting` once the old home can no longer
/// acknowledge commits, and a fit replica is proven to hold every acknowledged commit or operators have forced a
/// target. Until then, the decision names the condition that is awaited.
pub(super) fn elect(view: &View, memory: &ControllerState) -> Decision {
    let status = &view.unit.status;
    let home = &status.home;
    let Some(fenced) = view.fenced(memory) else {
        return blocked(
            Rule::OneHome,
            format!("the lease of {home} may not have expired yet"),
        );
    };

    let one_home = Rule::OneHome.allows(format!(
        "{home} can no longer acknowledge commits: {fenced} (timing profile {})",
        status.timing
    ));
    let detached = view.detached();
    let reachable: BTreeSet<DcId> = view
        .unit
        .spec
        .replicas
        .iter()
        .filter(|dc| view.fresh(dc).is_some())
        .cloned()
        .collect();

    // A provably complete replica takes precedence over the forced target.
    let forced = status
        .forced
        .as_ref()
        .filter(|dc| detached.contains_key(*dc) && reachable.contains(*dc))
        .cloned();
    let unfit: Vec<RuleViolation> = reachable
        .iter()
        .filter_map(|dc| may_take_over(view, dc).err())
        .collect();

    let fit = reachable
        .into_iter()
        .filter(|dc| may_take_over(view, dc).is_ok())
        .collect();
    let candidate = match (healthiest_winner(view, &detached, &fit), unfit.first()) {
        (Ok(Some(candidate)), _) => candidate,
        (Ok(None) | Err(_), _) if forced.is_some() => {
            return promote_unproven(view, forced, one_home);
        }
        (Ok(None), Some(rejection)) => return keep(rejection.to_string()),
        (Ok(None), None) => {
            let why = "no replica that holds every acknowledged commit is reachable";
            return blocked(Rule::NothingLost, why);
        }
        (Err(missing), _) => return blocked(Rule::NothingLost, missing.to_string()),
    };

    let waited_ms = view.now_ms.saturating_sub(memory.phase_since_ms);
    if let Some(reason) = awaited_replica(view, memory, &candidate, waited_ms) {
        return keep(reason);
    }

    // The standbys' final positions reveal whether the home has lost the end of its WAL.
    if candidate == *home
        && waited_ms < view.timing.fresh_ms
        && view
            .others()
            .filter_map(|dc| view.fresh(dc))
            .any(is_following)
    {
        return keep("waiting for the standbys to report their final WAL positions");
    }

    let backoff_ms = memory.backoff_ms();
    if waited_ms < backoff_ms {
        let count = memory.failed_promotions;
        let cause = &status.reason;
        return keep(format!(
            "backing off for {backoff_ms} ms after {count} failed promotions: {cause}"
        ));
    }

    if candidate != *home && !detached.contains_key(home) && is_restarting(view) {
        return keep(format!(
            "the unit is restarting and waiting for its home {home}"
        ));
    }

    let position = detached[&candidate].position;
    let (proof, nothing_lost) = assess_loss(view, &candidate, position);

    let reason = nothing_lost.detail.clone();
    let seen = match may_take_over(view, &candidate) {
        Ok(seen) => seen,
        Err(rejection) => return keep(rejection.to_string()),
    };
    let mut rules = vec![one_home, nothing_lost];
    rules.extend(seen);

    if memory.is_overloaded(status.epoch) && view.context.timing < TimingProfile::Patient {
        return promote_patiently(view, &candidate, &reason, proof, rules);
    }

    promote(view, &candidate, reason, proof, rules)
}

/// Determines whether the winner of an election, whose WAL ends at `position`, is known to hold every acknowledged
/// commit. Returns the strength of the proof, and the verdict of the `nothing-lost` rule for the evidence.
fn assess_loss(view: &View, candidate: &DcId, position: Position) -> (Proof, Verdict) {
    if skips_unknown_epochs(view) {
        let detail = format!(
            "{candidate} has WAL to {position}, but the missing replicas may have served without it"
        );
        return (Proof::Partial, Rule::NothingLost.unknown(detail));
    }

    let verdict = match unverified::abandoned_by(view, candidate) {
        Some(interval) => {
            Rule::NothingLost.unknown(format!("{candidate} has WAL to {position}, but {interval}"))
        }
        None => Rule::NothingLost.allows(format!(
            "{candidate} holds every acknowledged commit (WAL to {position})"
        )),
    };
    (Proof::Complete, verdict)
}

/// Returns the reason to delay the promotion of `candidate`, if a preferable replica may join the election shortly. A
/// preferable replica is the former home, after a clean shutdown or a stall, or a standby in the home's region.
fn awaited_replica(
    view: &View,
    memory: &ControllerState,
    candidate: &DcId,
    waited_ms: u64,
) -> Option<String> {
    let status = &view.unit.status;
    let home = &status.home;
    if candidate == home {
        return None;
    }

    let is_worth_waiting = waited_ms < view.timing.home_grace_ms
        && !has_failed_path(view, home)
        && may_take_over(view, home).is_ok();
    if is_worth_waiting && let Some(report) = view.fresh(home) {
        if memory.home_stopped_cleanly {
            return Some(format!(
                "{home} shut down cleanly; waiting for it to restart"
            ));
        }

        // Behind a one-way partition, a home reports but never learns of the election.
        let takes_part = report.epoch_seen == status.epoch || waited_ms < 2 * view.timing.renew_ms;
        if memory.home_stalled && takes_part && report.error.is_none() {
            return Some(format!(
                "{home} stalled until its lease expired; waiting for it to restart"
            ));
        }
    }

    let nearer = followers_in_home_region(view).next()?;
    (!status.is_in_home_region(candidate) && waited_ms < view.timing.renew_ms).then(|| {
        format!("waiting for the final WAL position of {nearer}, which is in the region of {home}")
    })
}

/// True if the whole platform seems to be restarting, so that an election should wait for the unit's home. This is the
/// case if all reporting standbys are restarting (see [`crate::restart`]), and the home is not known to have lost its
/// data.
fn is_restarting(view: &View) -> bool {
    let observed = |dc| {
        view.fresh(dc)
            .filter(|report| report.revision > Revision(0))
    };
    view.others()
        .filter_map(observed)
        .all(|report| report.health.restarting)
        && !observed(&view.unit.status.home).is_some_and(is_unusable)
}

/// Chooses the winner of an election among `candidates`, preferring healthy replicas.
///
/// A replica is less healthy if it is damaged, is restarting, is behind a failed gateway or application, or has
/// libraries that do not match the data. Such a replica wins only if no healthier replica is proven to hold every
/// acknowledged commit.
fn healthiest_winner(
    view: &View,
    detached: &BTreeMap<DcId, Detached>,
    candidates: &BTreeSet<DcId>,
) -> Result<Option<DcId>, Unproven> {
    let claims = claims_to_prove(view, detached);
    let home = &view.unit.status.home;

    // After an override of the sync set, the former primary may hold commits that no other replica has.
    let unverified = view
        .unit
        .status
        .open_unverified()
        .map(|interval| &interval.dc);
    let mut undamaged = candidates.clone();
    undamaged.retain(|dc| {
        unverified == Some(dc)
            || view
                .fresh(dc)
                .is_some_and(|report| report.health.damage.is_none())
    });

    let mut running = undamaged.clone();
    running.retain(|dc| {
        dc == home
            || view
                .fresh(dc)
                .is_some_and(|report| !report.health.restarting)
    });

    let mut reachable = running.clone();
    reachable.retain(|dc| unverified == Some(dc) || !has_failed_path(view, dc));

    let mut matching = reachable.clone();
    matching.retain(|dc| unverified == Some(dc) || mismatch::find(view, dc).is_none());

    let among = |candidates| {
        winner(&claims, detached, candidates, home, |dc| {
            view.unit.status.is_in_home_region(dc)
        })
    };
    Ok(among(&matching)?
        .or(among(&reachable)?)
        .or(among(&running)?)
        .or(among(&undamaged)?)
        .or(among(candidates)?))
}

/// Promotes the replica that operators have forced, without proof. The operation that requested the forced promotion
/// already records the potential data loss.
fn promote_unproven(view: &View, forced: Option<DcId>, one_home: Verdict) -> Decision {
    match forced {
        Some(to) => {
            let reason = format!("operators forced the promotion of {to} without proof");
            let capacity = Rule::Capacity.not_evaluated("operators chose the target");
            promote(view, &to, reason, Proof::Waived, vec![one_home, capacity])
        }
        None => blocked(Rule::NothingLost, "no forced promotion is pending"),
    }
}

/// Cancels a pending forced promotion when the primary reports again, so that the approval cannot be applied to a later
/// outage.
pub(super) fn cancel_forced_promotion(view: &View) -> Option<Decision> {
    let status = &view.unit.status;
    if status.forced.is_none() || view.home_standbys().is_none() {
        return None;
    }

    let reason = format!(
        "{} is reporting again; the forced promotion is cancelled",
        status.home
    );
    let mut change = change(
        view,
        UnitStatus {
            forced: None,
            ..status.clone()
        },
        reason,
    );

    change.status.since = status.since;
    change = change.update_operation(OperationState::Failed);
    change.status.operation = None;
    Some(change.decide())
}

fn blocked(rule: Rule, reason: impl Into<String>) -> Decision {
    keep(reject(rule, reason).to_string())
}

/// Starts an election if the primary of an initializing or promoting unit was started under the current epoch and has
/// since stopped. A primary never runs twice under one epoch.
pub(super) fn primary_terminated(view: &View) -> Option<Decision> {
    let status = &view.unit.status;
    let report = &view.reports.get(&status.home)?.report;
    let was_promoted = matches!(report.data, DataState::Present { primary_epoch } if primary_epoch >= Some(status.epoch));
    let terminated = report.revision >= view.unit.metadata.revision
        && was_promoted
        && surely_not_primary(&report.state);
    terminated.then(|| {
        fail_over(
            view,
            format!(
                "the new primary in {} has stopped ({})",
                status.home,
                report.cause()
            ),
        )
    })
}

/// Starts another election if a promotion has failed: the winner has no data, was not promoted within `promote_ms_max`,
/// or is unreachable and its lease has expired.
pub(super) fn failed_promotion(view: &View, memory: &ControllerState) -> Option<Decision> {
    let status = &view.unit.status;
    let home = &status.home;
    let timing = view.timing;
    if let Some(report) = view.fresh(home) {
        let acted = report.revision >= view.unit.metadata.revision;
        if acted && report.data == DataState::Absent {
            return Some(fail_over(view, format!("{home} has no data to promote")));
        }

        // A primary that cannot confirm its sync set needs a standby; another election would not help.
        let leads = matches!(report.state, ReplicaState::Primary { .. });
        let overdue = view.now_ms.saturating_sub(memory.phase_since_ms) > timing.promote_ms_max;
        return (overdue && !leads).then(|| {
            fail_over(
                view,
                format!("{home} was not promoted in time ({})", report.cause()),
            )
        });
    }

    let lapse_ms =
        memory.granted_ms(home).max(memory.phase_since_ms) + timing.lease_ms + timing.margin_ms;
    (view.now_ms > lapse_ms && (status.forced.is_some() || proven_candidate(view).is_ok())).then(
        || {
            fail_over(
                view,
                format!("{home} is unreachable and its lease has expired"),
            )
        },
    )
}
