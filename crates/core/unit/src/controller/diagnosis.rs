//! The verdict that people and alerts see: the controller's assessment, completed with what only an operator can act on.
//!
//! The controller moves a unit by the result of [`assess`] alone. Nothing in this module can therefore cause or prevent
//! a move or a failover. The module adds three things:
//!
//! * **Lost hosts.** The unit cannot serve until silent hosts return, or until operators give those hosts up.
//! * **Discrepancies.** After a restore or a forced promotion, the application may refuse writes on a healthy database.
//! * **Overload.** The gateways reject a share of the unit's requests.
//!
//! For example, the region chengdu is lost with two of unit-1's three replicas. The assessment says that the primary's
//! host does not report. This module adds that no failover will follow, that the commits since 09:00:00 may be lost, and
//! that the next command is `dujiang platform recover --region chengdu`.

use std::collections::BTreeSet;

use dujiang_api::status::verdict::{Fault, Health, NextStep, Part, Remedy, Verdict};
use dujiang_api::unit::RECONCILED;
use dujiang_types::{DcId, HostId, RegionId};

use super::recovery::{Recovery, next_recovery};
use super::verdict::assess;
use crate::view::View;

/// Computes a unit's health, with the most serious fault and its remedy. The verdict depends only on the record and the
/// latest reports, so every control server reaches the same verdict.
pub fn verdict(view: &View) -> Verdict {
    let mut verdict = assess(view).verdict;
    add_lost_hosts(view, &mut verdict);
    add_discrepancies(view, &mut verdict);
    add_overload(view, &mut verdict);
    verdict
}

/// Replaces the remedy of a unit that waits for silent hosts, because waiting helps only if those hosts return.
fn add_lost_hosts(view: &View, verdict: &mut Verdict) {
    if verdict.is_serving() {
        return;
    }
    let Some(fault) = &mut verdict.fault else {
        return;
    };

    let unit = view.unit;
    let replicas = unit.spec.replicas.iter();
    let silent: Vec<&DcId> = replicas.filter(|dc| view.fresh(dc).is_none()).collect();
    let hosts: BTreeSet<HostId> = silent
        .iter()
        .filter_map(|dc| unit.status.host_in(dc).cloned())
        .collect();

    let arguments = unit.arguments();
    let (consequence, runbook, command) = match next_recovery(view, &hosts) {
        Recovery::ForcePromote(to) => (
            "no reachable replica is proven to have every commit, so the reachable data centers cannot serve the unit's customers",
            "AutomaticFailoverUnavailable",
            format!("dujiang unit force-promote {arguments} --dc {to} --request"),
        ),
        Recovery::SuspendSync => (
            "every standby that may acknowledge a commit is unreachable, so customers cannot write",
            "DurabilityDegraded",
            format!("dujiang unit suspend-sync {arguments} --request"),
        ),
        Recovery::Complete | Recovery::Wait | Recovery::Manual(_) => return,
    };

    fault.message = format!("{}; {consequence}", fault.message);
    fault.remedy = Remedy::Operator;
    fault.next = match lost_region(view, &silent) {
        Some(region) => NextStep::runbook("RegionLoss")
            .with_command(format!("dujiang platform recover --region {region}")),
        None => NextStep::runbook(runbook).with_command(command),
    };

    // A primary that is only cut off may still serve its own clients, so only failed requests prove an outage.
    let responses = &view.context.path.responses;
    if responses.is_failing(view.now_ms, u64::MAX) {
        verdict.state = Health::Unavailable;
    }
}

/// The region that holds all `silent` replicas of the unit, and no other replica.
fn lost_region<'a>(view: &View<'a>, silent: &[&DcId]) -> Option<&'a RegionId> {
    let placement = &view.unit.status.placement;
    let region = &placement.get(*silent.first()?)?.region;

    placement
        .iter()
        .all(|(dc, place)| silent.contains(&dc) == (place.region == *region))
        .then_some(region)
}

/// Judges a unit with open discrepancies by the writes of its clients. The application decides which discrepancies stop
/// its writes, so the state of the database says nothing about its customers.
fn add_discrepancies(view: &View, verdict: &mut Verdict) {
    let status = &view.unit.status;
    let mut conditions = status.conditions.iter();
    if !conditions.any(|condition| condition.kind == RECONCILED) {
        return;
    }

    // The refusals themselves look like an application whose requests all fail.
    let fault = verdict.fault.as_ref();
    let is_application_failing =
        fault.is_some_and(|fault| fault.part == Part::Instance && fault.remedy == Remedy::Operator);
    let is_refusing = is_application_failing && view.is_home_path_ready();
    if !verdict.is_serving() && !is_refusing {
        return;
    }

    let writes = &view.context.path.writes;
    let (state, message) = match writes.are_accepted(view.now_ms, view.phase_age_ms()) {
        Some(false) => (
            Health::Unavailable,
            "the application refuses writes until the discrepancies of a restore or a forced promotion are corrected",
        ),
        _ if is_refusing => return,
        None => (
            Health::Unknown,
            "no client has written since a restore or a forced promotion, and the application may refuse writes until its discrepancies are corrected",
        ),
        Some(true) if verdict.fault.is_some() => return,
        Some(true) => (
            Health::Degraded,
            "recent writes have committed, but discrepancies of a restore or a forced promotion await a correction",
        ),
    };

    let losses = format!("dujiang unit losses {}", view.unit.arguments());
    let next = NextStep::runbook("RestoreUnresolved").with_command(losses);
    verdict.state = state;
    verdict.fault = Some(application_fault(view, message.to_owned(), next));
}

/// Adds the share of requests that overload rejects. A unit that does not serve keeps its verdict, because its
/// requests are rejected for that reason.
fn add_overload(view: &View, verdict: &mut Verdict) {
    if !verdict.is_serving() {
        return;
    }
    let Some(percent) = view.context.path.shedding.percent(view.now_ms) else {
        return;
    };

    let message = format!("the unit is overloaded, and rejects {percent}% of its requests");
    verdict.state = Health::Degraded;
    verdict.shed_percent = Some(percent);
    if let Some(fault) = &mut verdict.fault {
        fault.message = format!("{}; {message}", fault.message);
    } else {
        let sessions = format!("dujiang db sessions {}", view.unit.arguments());
        let next = NextStep::runbook("UnitOverloaded").with_command(sessions);
        verdict.fault = Some(application_fault(view, message, next));
    }
}

fn application_fault(view: &View, message: String, next: NextStep) -> Fault {
    let status = &view.unit.status;
    Fault {
        part: Part::Instance,
        host: status.host_in(&status.home).cloned(),
        message,
        remedy: Remedy::Operator,
        next,
    }
}
