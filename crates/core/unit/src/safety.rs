//! The named safety rules that are evaluated before every move and failover.
//!
//! A move is optional, so any violated rule rejects it. A failover ends an outage, so it is blocked only if
//! it could lose commits, create a second primary, or not restore service.

use std::fmt;
use std::time::Duration;

use dujiang_api::unit::rpo::HostStats;
use dujiang_api::unit::{FailoverPolicy, LastFailover};
use dujiang_types::DcId;
use dujiang_types::rule::Verdict;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::fencing;
use crate::view::{ControllerState, View};
pub use crate::view::{SafetyContext, Serving};

/// Maximum number of concurrent moves. Each one pauses a unit's requests and loads its target.
pub const MOVES_MAX: usize = 4;
/// Minimum number of serving data centers for a move.
pub const SERVING_MIN: usize = 2;
/// Failovers of a unit within this window count as flapping. Long enough to page an operator.
pub const FLAPPING_WINDOW_S: i64 = 600;
/// The age of a gateway's last report at which flap protection treats the gateway as unreachable: two missed reports.
/// This time is shorter than a lease plus its margin, so it never delays a failover.
const GATEWAY_FRESH_MS: u64 = 2_000;
/// One-minute load average per CPU, in percent, above which a host is overloaded.
const LOAD_PERCENT_MAX: u32 = 400;
/// The divisor that gives the free disk space that a host requires: 1/50 of the disk, or 2 %.
const DISK_FREE_PART: u64 = 50;
/// The lower bound on a host's required free disk space, in bytes: about what a database writes while an operator is
/// paged.
const DISK_FREE_MIN: u64 = 64 << 20;
/// The upper bound on a host's required free disk space, in bytes: the WAL that a primary retains for a disconnected
/// standby.
const DISK_FREE_ENOUGH: u64 = 1 << 30;
/// Free space needed for a promotion's WAL segments and first checkpoint.
const DISK_FREE_FAILOVER: u64 = 16 << 20;

/// The free space, in bytes, below which a disk counts as full, because a database cannot be expected to extend a
/// table.
pub(crate) const DISK_FULL_BYTES: u64 = 1 << 20;
/// The number of consecutive unplanned changes of home after which the controller tries no further move as a remedy.
/// Two changes are enough to try both other data centers.
const RELOCATIONS_MAX: u32 = 2;

/// A safety rule. Its kebab-case name appears in errors and evidence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Rule {
    /// No replica is promoted while the old home may still acknowledge commits.
    OneHome,
    /// Requires proof that the replica to be promoted holds every acknowledged commit.
    NothingLost,
    /// The target of a move is connected, caught up and in the sync set.
    TargetReady,
    /// A move requires that enough data centers are serving, and that the target data center is one of them.
    ServingMinimum,
    /// The target data center must have enough database connections, CPU and disk space to run the unit's primary.
    Capacity,
    /// Only one operation touches a unit at a time.
    OneOperation,
    /// A move may start only if fewer than [`MOVES_MAX`] other units are moving.
    MovesAtOnce,
    /// A unit does not fail over repeatedly within [`FLAPPING_WINDOW_S`].
    Flapping,
}

impl Rule {
    /// Builds the verdict that this safety rule holds, with the `observation` that shows it.
    pub fn allows(self, observation: impl Into<String>) -> Verdict {
        self.verdict(Some(true), observation)
    }

    /// Builds the verdict that this safety rule is violated, with the `reason`.
    pub fn rejects(self, reason: impl Into<String>) -> Verdict {
        self.verdict(Some(false), reason)
    }

    /// Builds the verdict that this safety rule was not evaluated, with the `reason` for skipping it.
    pub fn not_evaluated(self, reason: impl Into<String>) -> Verdict {
        self.verdict(None, reason)
    }

    /// Builds the verdict that this safety rule was evaluated, but can be neither proven nor refuted.
    pub fn unknown(self, reason: impl Into<String>) -> Verdict {
        Verdict {
            unknown: true,
            ..self.verdict(None, reason)
        }
    }

    fn verdict(self, holds: Option<bool>, detail: impl Into<String>) -> Verdict {
        Verdict {
            name: self.to_string(),
            holds,
            unknown: false,
            detail: detail.into(),
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Use the serialized name.
        self.serialize(f)
    }
}

/// The error for an action on a unit, such as a move or a failover, that a safety rule forbids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleViolation {
    /// The rule that forbids the action.
    pub rule: Rule,
    /// An explanation of how the rule is violated.
    pub reason: String,
}

impl fmt::Display for RuleViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.rule, self.reason)
    }
}

pub(crate) fn reject(rule: Rule, reason: impl Into<String>) -> RuleViolation {
    RuleViolation {
        rule,
        reason: reason.into(),
    }
}

/// Returns the first safety rule that forbids a move to `to`, or `None` if the move is allowed. Checks for another
/// operation, too many concurrent moves, too few serving data centers, and the target's capacity. The caller must check
/// separately that the target replica is ready.
pub fn rejection(view: &View, to: &DcId) -> Option<RuleViolation> {
    let context = view.context;
    if let Some(operation) = &view.unit.status.operation {
        return Some(reject(
            Rule::OneOperation,
            format!("{operation} is in progress on the unit"),
        ));
    }

    if context.active_moves >= MOVES_MAX {
        let reason = format!(
            "{} units are moving; the limit is {MOVES_MAX}",
            context.active_moves
        );
        return Some(reject(Rule::MovesAtOnce, reason));
    }

    serving_minimum(context, to).or_else(|| capacity(view, to))
}

/// Lists the verdict of each safety rule for a move to `to`, in evaluation order, for the operation's event log.
/// `rejection` is the rule that the caller found violated, if any: earlier rules are listed as holding, and later rules
/// as not evaluated.
pub(crate) fn move_verdicts(
    view: &View,
    to: &DcId,
    rejection: Option<&RuleViolation>,
) -> Vec<Verdict> {
    let context = view.context;
    let serving = context.serving.as_ref().map_or_else(
        || "the set of serving data centers is unknown".to_owned(),
        |serving| {
            format!(
                "{} of {} data centers are serving, including {to}",
                serving.available.len(),
                serving.total
            )
        },
    );

    let observation = [
        (
            Rule::TargetReady,
            format!("the replica in {to} is connected, caught up and in the sync set"),
        ),
        (
            Rule::OneOperation,
            "no other operation is in progress on the unit".to_owned(),
        ),
        (
            Rule::MovesAtOnce,
            format!("{} other units are moving", context.active_moves),
        ),
        (Rule::ServingMinimum, serving),
        (Rule::Capacity, describe_capacity(context, to)),
    ];

    let end = rejection.and_then(|rejection| {
        observation
            .iter()
            .position(|(rule, _)| *rule == rejection.rule)
    });
    let verdict = |(number, (rule, observation)): (usize, (Rule, String))| match rejection {
        Some(rejection) if Some(number) == end => rule.rejects(rejection.reason.as_str()),
        Some(rejection) if Some(number) > end => {
            rule.not_evaluated(format!("already rejected by {}", rejection.rule))
        }
        _ => rule.allows(observation),
    };

    observation.into_iter().enumerate().map(verdict).collect()
}

/// Describes the free disk space and the CPU load of the replica's host in `dc`, for the verdict of the capacity rule.
fn describe_capacity(context: &SafetyContext, dc: &DcId) -> String {
    context.hosts.get(dc).map_or_else(
        || format!("no host statistics from {dc}"),
        |host| {
            let free = host.disk_free_bytes >> 20;
            let load = host.load_percent;
            format!("{dc} has {free} MiB of disk free and a load of {load} % per CPU")
        },
    )
}

pub(crate) fn serving_minimum(context: &SafetyContext, to: &DcId) -> Option<RuleViolation> {
    let serving = context.serving.as_ref()?;
    let minimum = SERVING_MIN.min(serving.total);
    let reason = if serving.available.len() < minimum {
        format!(
            "{} of {} data centers are serving; a move needs {minimum}",
            serving.available.len(),
            serving.total
        )
    } else if serving.available.contains(to) {
        return None;
    } else {
        format!("{to} is not serving: its agent or gateway is unreachable")
    };

    Some(reject(Rule::ServingMinimum, reason))
}

pub(crate) fn capacity(view: &View, to: &DcId) -> Option<RuleViolation> {
    let context = view.context;
    let home = &view.unit.status.home;
    let rejected = |reason: String| Some(reject(Rule::Capacity, reason));
    let stats = |dc| context.replica_stats.get(dc).copied().unwrap_or_default();
    let used = stats(home).connections;
    let target = stats(to);

    if let (Some(needed), Some(maximum)) = (used, target.connections_max) {
        let free = maximum.saturating_sub(target.connections.unwrap_or(0));
        if needed > free {
            return rejected(format!(
                "{needed} clients are connected, but {to} has only {free} free connections"
            ));
        }
    }

    let host = context.hosts.get(to)?;
    let minimum = required_disk_bytes(host);
    if host.disk_free_bytes < minimum {
        let free = host.disk_free_bytes >> 20;
        let minimum = minimum >> 20;
        return rejected(format!(
            "{to} has {free} MiB of disk free; {minimum} MiB are required"
        ));
    }

    // A target about as loaded as the home is acceptable.
    let busy = context
        .hosts
        .get(home)
        .map_or(0, |home| home.load_percent.saturating_mul(3) / 2);
    if host.load_percent > LOAD_PERCENT_MAX.max(busy) {
        let load = host.load_percent;
        return rejected(format!(
            "{to} has a load of {load} % per CPU; the limit is {LOAD_PERCENT_MAX} %"
        ));
    }

    None
}

/// The free disk space, in bytes, that a host needs in order to be the target of a move: 2 % of its disk, but at least
/// 64 MiB and at most 1 GiB.
pub fn required_disk_bytes(host: &HostStats) -> u64 {
    (host.disk_bytes / DISK_FREE_PART).clamp(DISK_FREE_MIN, DISK_FREE_ENOUGH)
}

/// Checks that the replica in `to` may win an election, and returns the verdicts of the rules that were checked.
///
/// The rules are weaker than for a move, because degraded service is better than none: the target only needs enough
/// disk space to be promoted. A unit with [`FailoverPolicy::Strict`] also needs the capacity for a move, and no recent
/// failover.
pub(crate) fn may_take_over(view: &View, to: &DcId) -> Result<Vec<Verdict>, RuleViolation> {
    let full = view
        .context
        .hosts
        .get(to)
        .filter(|host| host.disk_free_bytes < DISK_FREE_FAILOVER);
    if let Some(host) = full {
        let free = host.disk_free_bytes >> 20;
        let reason = format!("{to} has only {free} MiB of disk free and could not write");
        return Err(reject(Rule::Capacity, reason));
    }

    let mut verdicts = vec![Rule::Capacity.allows(describe_capacity(view.context, to))];
    // Re-electing the home is not a failover.
    if view.unit.spec.failover == FailoverPolicy::Strict && *to != view.unit.status.home {
        if let Some(rejection) = capacity(view, to) {
            return Err(rejection);
        }

        if let Some(previous) = recent_failover(view) {
            return Err(failover_not_allowed(view, &previous));
        }

        verdicts.push(Rule::Flapping.allows(no_recent_failover()));
    }

    Ok(verdicts)
}

/// Applies flap protection to a unit whose home is unreachable. The text in `Ok` explains why the failover may proceed.
///
/// The failover is delayed if the unit has already failed over within the flapping window and the home may only be
/// stalled: its agent is unreachable, but its gateway reports. The primary has stopped by then, so the delay ends after
/// `home_grace_ms`, without an operator. The failover is counted in [`LastFailover`].
///
/// A stalled server refuses no connection, so a refusal ends the delay. A firewall can refuse too, and must not cause
/// one election after another, so a refusal counts only once the last failover is older than `home_grace_ms`.
pub(crate) fn flapping(view: &View, memory: &ControllerState) -> Result<String, RuleViolation> {
    let home = &view.unit.status.home;
    let Some(previous) = recent_failover(view) else {
        return Ok(no_recent_failover());
    };
    if view
        .gateways
        .get(home)
        .is_none_or(|gateway| gateway.age_ms > GATEWAY_FRESH_MS)
    {
        return Ok(format!(
            "{previous}, but the gateway of {home} is also unreachable"
        ));
    }

    let grace_ms = view.timing.home_grace_ms;
    let is_settled = |last: &LastFailover| last.at + Duration::from_millis(grace_ms) < view.wall;
    if view
        .unit
        .status
        .last_failover
        .as_ref()
        .is_some_and(is_settled)
        && fencing::home_refuses_standbys(view)
    {
        return Ok(format!(
            "{previous}, but the database in {home} refuses connections"
        ));
    }

    if view.stopped(memory, grace_ms).is_some() {
        return Ok(format!(
            "{previous}, but {home} did not return within {grace_ms} ms"
        ));
    }
    let reason = format!(
        "{previous}, and the gateway of {home} is still reporting; waiting up to {grace_ms} ms for its agent"
    );
    Err(reject(Rule::Flapping, reason))
}

/// Checks that the controller may start another move to remedy a fault. Such moves count as failovers for flap
/// protection, because no operator has requested them.
pub(crate) fn may_relocate(view: &View) -> Result<(), RuleViolation> {
    let changes_max = match view.unit.spec.failover {
        FailoverPolicy::Automatic => RELOCATIONS_MAX,
        FailoverPolicy::Strict => 1,
    };
    let last = view.unit.status.last_failover.as_ref();
    let is_exhausted = last.is_some_and(|last| last.consecutive >= changes_max);

    match recent_failover(view) {
        Some(previous) if is_exhausted => Err(failover_not_allowed(view, &previous)),
        _ => Ok(()),
    }
}

fn failover_not_allowed(view: &View, previous: &str) -> RuleViolation {
    let name = &view.unit.metadata.name;
    let reason =
        format!("{previous}; run `dujiang unit allow-failover {name}` to allow another failover");
    reject(Rule::Flapping, reason)
}

/// Describes the unit's last failover, for the messages of flap protection. `None` if that failover was more than 10
/// minutes ago, or an operator has reset the flap counter since.
fn recent_failover(view: &View) -> Option<String> {
    let last = view
        .unit
        .status
        .last_failover
        .as_ref()
        .filter(|last| within_window(last, view.wall))?;
    let window_min = FLAPPING_WINDOW_S / 60;

    Some(format!(
        "the unit failed over from {} at {:.0}, less than {window_min} min ago",
        last.from, last.at
    ))
}

fn no_recent_failover() -> String {
    format!("no failover in the last {} min", FLAPPING_WINDOW_S / 60)
}

/// Whether the last failover happened within the flapping window before `now`. False if the wall clock has moved
/// backwards, so that a clock error cannot block a failover.
fn within_window(last: &LastFailover, now: Timestamp) -> bool {
    (0..FLAPPING_WINDOW_S).contains(&now.duration_since(last.at).as_secs())
}

/// Returns the unit's new record of its last failover, which has left the home `from`. The count of consecutive
/// failovers rises if the `previous` failover was within the last 10 minutes, and otherwise starts at 1.
pub(crate) fn record_failover(
    previous: Option<&LastFailover>,
    from: &DcId,
    wall: Timestamp,
) -> LastFailover {
    let in_a_row = previous
        .filter(|last| within_window(last, wall))
        .map_or(0, |last| last.consecutive);
    LastFailover {
        at: wall,
        from: from.clone(),
        consecutive: in_a_row.saturating_add(1),
    }
}
