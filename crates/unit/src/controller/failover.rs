//! A home that is lost: when an election begins, and how it ends.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_types::operation::{OperationState, Verdict, Work};
use dujiang_types::report::{DataState, ReplicaReport, ReplicaState};
use dujiang_types::unit::{Claim, Phase, Unit, UnitStatus};
use dujiang_types::{DcId, OperationId, Revision, UnitId};

use super::change::{Decision, change, keep};
use super::health::is_unusable;
use super::promotion::{Proof, promote};
use super::restored::UNKNOWN;
use super::unverified;
use super::view::{Memory, View, surely_not_primary};
use crate::election::{Detached, Unproven, complete, winner};
use crate::safety::{Refusal, Rule, flapping, may_take_over, refuse};

const NOBODY: &str = "no other replica is reachable";

/// Whether there is something to force: why the platform itself does not promote anybody, or why it must not be forced
/// to promote `to`.
pub fn forcible(view: &View, to: &DcId) -> Result<String, Refusal> {
    let (spec, status) = (&view.unit.spec, &view.unit.status);
    let home = &status.home;
    let refused = |rule, why: String| Err(refuse(rule, why));
    if status.epoch == UNKNOWN {
        return forcible_unknown(view, to);
    }
    if !spec.replicas.contains(to) || to == home {
        return refused(
            Rule::TargetReady,
            format!("{to} holds no other replica of the unit than its home's"),
        );
    }
    if matches!(status.phase, Phase::Forming | Phase::Sealing { .. }) {
        return refused(Rule::OneOperation, format!("the unit is {}", status.phase));
    }
    if status.forced.is_some() {
        return refused(Rule::OneOperation, "a promotion without proof is ordered already".to_owned());
    }
    let lost_data = |report: &ReplicaReport| {
        // A starting agent reports absent data until it has opened the replica.
        let observed = report.revision > Revision(0) || report.error.is_some();
        status.phase == Phase::Electing && observed && (is_unusable(report) || view.has_lost_wal(report))
    };
    if view.fresh(home).is_some_and(|report| !lost_data(report)) {
        return refused(Rule::OneHome, format!("{home} is heard; its own data is complete"));
    }
    if view.promised_ms() > 0 {
        return refused(Rule::OneHome, format!("{home} is not heard, but other replicas vouch for it"));
    }
    match view.fresh(to).map(is_unusable) {
        Some(false) => {}
        Some(true) => return refused(Rule::TargetReady, format!("{to} has no data that can be promoted")),
        None => return refused(Rule::TargetReady, format!("{to} is not heard")),
    }
    match provable(view) {
        Ok(other) => {
            refused(Rule::NothingLost, format!("there is nothing to force: {other} takes over by itself"))
        }
        Err(missing) => Ok(missing),
    }
}

/// The same of a unit whose record may be behind: it waits for all replicas, and goes by whoever is there if it is ordered
/// to. Who was at home says nothing then, the replica that was may be the one that is left.
fn forcible_unknown(view: &View, to: &DcId) -> Result<String, Refusal> {
    let refused = |rule, why: String| Err(refuse(rule, why));
    if view.unit.status.forced.is_some() {
        return refused(Rule::OneOperation, "a promotion without proof is ordered already".to_owned());
    }
    let replicas = &view.unit.spec.replicas;
    let has_data = |report: &ReplicaReport| matches!(report.data, DataState::Present { .. });
    if !replicas.contains(to) || !view.fresh(to).is_some_and(has_data) {
        return refused(Rule::TargetReady, format!("{to} is not heard, or has no data"));
    }
    let missing: Vec<&str> =
        replicas.iter().filter(|dc| view.fresh(dc).is_none()).map(DcId::as_str).collect();
    if missing.is_empty() {
        return refused(Rule::NothingLost, "every replica is heard: who holds all is found out".to_owned());
    }
    let missing = missing.join(", ");
    Ok(format!(
        "what happened since the record was written is known to nobody who is heard; {missing} may know"
    ))
}

/// The record with the order to promote `to` without proof, given by an operation that two operators stand behind.
pub fn force(unit: &Unit, to: &DcId, operation: OperationId) -> UnitStatus {
    UnitStatus { forced: Some(to.clone()), operation: Some(operation), ..unit.status.clone() }
}

/// Which other replica provably has everything that was acknowledged and would be promoted for it; if none has, why. By
/// what is known now: the election itself goes by the positions of detached replicas.
pub fn provable(view: &View) -> Result<DcId, String> {
    let complete = complete_now(view).map_err(|missing| missing.to_string())?;
    longest(view, complete.into_iter()).ok_or_else(|| NOBODY.to_owned())
}

/// Where the unit would go without asking anyone if its home's data center were lost now; if nowhere, by which rule. The
/// rule against going to and fro is among them only if the unit is strict: else it holds nothing back for a data center that
/// is silent as a whole.
pub fn automatic(view: &View) -> Result<DcId, Refusal> {
    let complete = complete_now(view).map_err(|missing| refuse(Rule::NothingLost, missing.to_string()))?;
    let full = complete.iter().find_map(|dc| may_take_over(view, dc).err());
    let fit = complete.into_iter().filter(|dc| may_take_over(view, dc).is_ok());
    longest(view, fit).ok_or_else(|| full.unwrap_or_else(|| refuse(Rule::NothingLost, NOBODY)))
}

/// The other replicas that would be proven to have everything if they were detached as they are.
fn complete_now(view: &View) -> Result<BTreeSet<DcId>, Unproven> {
    let fresh: BTreeMap<DcId, Detached> = view
        .others()
        .filter_map(|dc| {
            let report = view.fresh(dc).filter(|report| !is_unusable(report))?;
            // Data that led an epoch proves it alone: a former home must not be counted as a mere member.
            let DataState::Present { primary_epoch } = report.data else { return None };
            Some((dc.clone(), Detached { position: report.position.unwrap_or_default(), primary_epoch }))
        })
        .collect();
    complete(&view.unit.status.claims, &fresh)
}

/// The one whose log reaches furthest.
fn longest(view: &View, among: impl DoubleEndedIterator<Item = DcId>) -> Option<DcId> {
    let reach = |dc: &DcId| view.fresh(dc).and_then(|report| report.position).unwrap_or_default();
    // max_by_key takes the last of equals; reversed, the first by name.
    among.rev().max_by_key(reach)
}

/// Serving or holding → electing if the home is known to have stopped, or silent beyond its lease while others
/// could take over.
pub(super) fn lost_home(view: &View, memory: &Memory) -> Option<Decision> {
    let status = &view.unit.status;
    let home = &status.home;
    if let Some(seen) = view.reports.get(home)
        && seen.report.revision > Revision(0)
        && surely_not_primary(&seen.report.state)
    {
        return Some(fail_over(view, format!("the primary in {home} has stopped ({})", seen.report.cause())));
    }
    let why = view.lapsed(memory)?;
    if view.promised_ms() > 0 {
        return Some(refused(Rule::OneHome, format!("{home} is not heard, but other replicas vouch for it")));
    }
    if status.forced.is_none()
        && let Err(missing) = provable(view)
    {
        let why = format!("{home} is not heard and {why}, but a failover cannot be proven: {missing}");
        return Some(refused(Rule::NothingLost, why));
    }
    let steady = if status.forced.is_some() {
        Rule::Flapping.not_asked("two operators ordered a promotion")
    } else {
        match flapping(view) {
            Ok(seen) => Rule::Flapping.allows(seen),
            Err(refusal) => return Some(keep(refusal.to_string())),
        }
    };
    Some(begin_election(view, format!("{home} is not heard and {why}"), steady))
}

/// Any phase → electing under the next epoch, because the home is known not to serve.
pub(super) fn fail_over(view: &View, reason: String) -> Decision {
    let why = "it applies only to a serving home that stops reporting";
    begin_election(view, reason, Rule::Flapping.not_asked(why))
}

/// Any phase → electing under the next epoch. `steady`: what the rule against going to and fro said.
fn begin_election(view: &View, reason: String, steady: Verdict) -> Decision {
    let mut before = view.unit.status.clone();
    let epoch = before.epoch.next();
    // The operation that ordered a promotion without proof goes on; whatever else was at work is over.
    let ordered = before.operation.clone().filter(|_| before.forced.is_some());
    let at_work = before.operation.take().filter(|_| ordered.is_none());
    let status = UnitStatus { epoch, phase: Phase::Electing, ..before };
    let from = status.home.clone();
    let mut change = change(view, status, reason);
    let unit = UnitId::new(view.unit.name.clone()).ok();
    let id = OperationId::new(format!("failover-{}-{epoch}", view.unit.name)).ok();
    if let Some(id) = at_work {
        change = change.note(id, None, OperationState::Failed);
    }
    if let Some(id) = ordered {
        change.status.operation = Some(id.clone());
        change = change.note(id, None, OperationState::Running);
    } else if let (Some(unit), Some(id)) = (unit, id) {
        change.status.operation = Some(id.clone());
        change = change.note(id, Some(Work::Failover { unit, from }), OperationState::Running);
    }
    change.by(vec![steady]).decide()
}

/// Electing → promoting, once the claims are proven and the old home is fenced.
pub(super) fn elect(view: &View, memory: &Memory) -> Decision {
    let status = &view.unit.status;
    let home = &status.home;
    let Some(fenced) = view.fenced(memory) else {
        return refused(Rule::OneHome, format!("the lease of {home} may not have run out yet"));
    };
    let one_home = Rule::OneHome.allows(format!("{home} cannot acknowledge any more: {fenced}"));
    let detached = view.detached();
    let reachable: BTreeSet<DcId> =
        view.unit.spec.replicas.iter().filter(|dc| view.fresh(dc).is_some()).cloned().collect();
    // Whoever is proven to hold everything is promoted, also if something else was ordered meanwhile.
    let ordered =
        status.forced.as_ref().filter(|dc| detached.contains_key(*dc) && reachable.contains(*dc)).cloned();
    let unfit: Vec<Refusal> = reachable.iter().filter_map(|dc| may_take_over(view, dc).err()).collect();
    let fit = reachable.into_iter().filter(|dc| may_take_over(view, dc).is_ok()).collect();
    let found = match (healthiest_winner(view, &detached, &fit), unfit.first()) {
        (Ok(Some(found)), _) => found,
        (Ok(None) | Err(_), _) if ordered.is_some() => return promote_unproven(view, ordered, one_home),
        (Ok(None), Some(refusal)) => return keep(refusal.to_string()),
        (Ok(None), None) => {
            let why = "every commit is accounted for, but who holds them all is not reachable";
            return refused(Rule::NothingLost, why);
        }
        (Err(missing), _) => return refused(Rule::NothingLost, missing.to_string()),
    };
    let waited_ms = view.now_ms.saturating_sub(memory.phase_since_ms);
    let home_returns = memory.home_stopped_in_order && view.fresh(home).is_some();
    if found != *home && home_returns && waited_ms < view.timing.home_grace_ms {
        return keep(format!("{home} stopped in order and is waited for a little"));
    }
    // The standbys' final positions reveal whether the home has lost the end of its WAL.
    let is_following = |report: &ReplicaReport| matches!(report.state, ReplicaState::Following { .. });
    if found == *home
        && waited_ms < view.timing.fresh_ms
        && view.others().filter_map(|dc| view.fresh(dc)).any(is_following)
    {
        return keep("waiting for the standbys to report their final WAL positions");
    }
    let backoff_ms = memory.backoff_ms();
    if waited_ms < backoff_ms {
        let (count, cause) = (memory.failed_promotions, &status.reason);
        return keep(format!("backing off for {backoff_ms} ms after {count} failed promotions: {cause}"));
    }
    if found != *home && !detached.contains_key(home) && is_restarting(view) {
        return keep(format!("the unit is restarting and waiting for its home {home}"));
    }
    let position = detached[&found].position;
    let nothing_lost = match unverified::abandoned_by(view, &found) {
        Some(interval) => Rule::NothingLost.unknown(format!("{found} has WAL to {position}, but {interval}")),
        None => {
            Rule::NothingLost.allows(format!("{found} holds every acknowledged commit (log to {position})"))
        }
    };
    let reason = nothing_lost.detail.clone();
    let seen = match may_take_over(view, &found) {
        Ok(seen) => seen,
        Err(refusal) => return keep(refusal.to_string()),
    };
    let mut rules = vec![one_home, nothing_lost];
    rules.extend(seen);
    promote(view, &found, reason, Proof::Complete, rules)
}

/// True if all other replicas are restarting (see [`crate::restart`]) and the home is not known to have lost its data.
fn is_restarting(view: &View) -> bool {
    let observed = |dc| view.fresh(dc).filter(|report| report.revision > Revision(0));
    view.others().filter_map(observed).all(|report| report.health.restarting)
        && !observed(&view.unit.status.home).is_some_and(is_unusable)
}

/// The winner among `candidates`. A damaged or restarting replica wins only if no healthier one is proven complete.
fn healthiest_winner(
    view: &View,
    detached: &BTreeMap<DcId, Detached>,
    candidates: &BTreeSet<DcId>,
) -> Result<Option<DcId>, Unproven> {
    let (claims, home) = (owed(view, detached), &view.unit.status.home);
    // After an override of the sync set, the former primary may hold commits that no other replica has.
    let unverified = view.unit.status.open_unverified().map(|interval| &interval.dc);
    let mut undamaged = candidates.clone();
    undamaged.retain(|dc| {
        unverified == Some(dc) || view.fresh(dc).is_some_and(|report| report.health.damage.is_none())
    });
    let mut running = undamaged.clone();
    running.retain(|dc| dc == home || view.fresh(dc).is_some_and(|report| !report.health.restarting));
    let among = |candidates| winner(&claims, detached, candidates, home);
    Ok(among(&running)?.or(among(&undamaged)?).or(among(candidates)?))
}

/// What may be lost was told to both operators, and stands in their order's own step.
fn promote_unproven(view: &View, ordered: Option<DcId>, one_home: Verdict) -> Decision {
    match ordered {
        Some(to) => {
            let reason = format!("two operators ordered {to} to be promoted without proof");
            let room = Rule::Capacity.not_asked("two operators ordered who is promoted");
            promote(view, &to, reason, Proof::Waived, vec![one_home, room])
        }
        None => refused(Rule::NothingLost, "nobody is ordered to be promoted"),
    }
}

/// An order that was not carried out before the home was heard again must not lie in wait for its next loss.
pub(super) fn void_order(view: &View) -> Option<Decision> {
    let status = &view.unit.status;
    if status.forced.is_none() || view.home_standbys().is_none() {
        return None;
    }
    let reason = format!("{} is heard again; nothing is forced", status.home);
    let mut change = change(view, UnitStatus { forced: None, ..status.clone() }, reason);
    change.status.since = status.since;
    change = change.go_on(OperationState::Failed);
    change.status.operation = None;
    Some(change.decide())
}

fn refused(rule: Rule, why: impl Into<String>) -> Decision {
    keep(refuse(rule, why).to_string())
}

/// The claims an election has to prove: all that are recorded, but those of a promotion that is known never to have
/// happened. The last home's data says so itself: it is detached under a later epoch, so it will not be promoted
/// under that one any more, and a home's data is never replaced by a copy of another's.
pub(super) fn owed(view: &View, detached: &BTreeMap<DcId, Detached>) -> Vec<Claim> {
    let status = &view.unit.status;
    let never_led = |claim: &Claim| {
        claim.primary == status.home
            && claim.epoch.next() == status.epoch
            && detached.get(&status.home).is_some_and(|home| home.primary_epoch < Some(claim.epoch))
    };
    status.claims.iter().filter(|claim| !never_led(claim)).cloned().collect()
}
