//! Composes the report of a finished operation from its events and from replica and gateway observations.

use std::collections::BTreeMap;

use dujiang_api::operation::{
    Failover, ForcePromote, Move, Operation, OperationEvent, OperationSpec, OperationState,
    RestartPrimary, SuspendSync,
};
use dujiang_api::protocol::report::CutoverStats;
use dujiang_api::settings::security::{AssessSecurity, SecurityProfile};
use dujiang_control_core::cluster::transitions::Transition;
use dujiang_evidence::{
    FORMAT, Kind, Layer, Outcome, Report, Requests, TimelineEvent, UnitReport, Verdict,
};
use dujiang_types::{DcId, Epoch, HostId};
use dujiang_unit::safety::Rule;
use jiff::{SignedDuration, Timestamp};

/// The server's observations of an operation's unit, which the evidence report adds to the operation's own events.
#[derive(Debug, Default)]
pub(crate) struct Observations {
    /// The time at which the old home's agent last reported before the operation started.
    pub(crate) last_home_report: Option<Timestamp>,
    pub(crate) transitions: Vec<Transition>,
    /// Each gateway's statistics of held and failed requests, for the epoch in which the operation ended.
    pub(crate) cutovers: BTreeMap<HostId, CutoverStats>,
    pub(crate) from: Option<DcId>,
    pub(crate) to: Option<DcId>,
}

/// Composes the evidence report of a finished operation. The platform's name, the versions and the link to the previous
/// report stay empty; `reports::append` adds them.
pub(crate) fn report(operation: &Operation, observed: Observations, now: Timestamp) -> Report {
    let events = &operation.status.events;
    let first = events.first().map_or(now, |event| event.at);
    let ended_at = events.last().map_or(now, |event| event.at);
    let (kind, subject) = describe(&operation.spec);

    // An outage starts at the home's last report, not when the controller detects the outage.
    let started_at = observed.last_home_report.map_or(first, |at| at.min(first));
    let mut outcome = match operation.status.state {
        OperationState::Succeeded => Outcome::Succeeded,
        OperationState::Rejected => Outcome::Rejected,
        OperationState::Cancelled => Outcome::Cancelled,
        _ => Outcome::Failed,
    };
    let mut conclusion = events
        .last()
        .map_or_else(String::new, |event| event.reason.clone());
    let has_event = |name: &str| events.iter().any(|event| event.name == name);
    let rules = rules(kind, events);

    // An assessment that has run to its end has succeeded as an operation, whatever it has found.
    if operation.spec.is::<AssessSecurity>() && outcome == Outcome::Succeeded {
        let count = |holds| rules.iter().filter(|rule| rule.holds == holds).count();
        let observed = count(Some(true));
        let failed = count(Some(false));
        let skipped = count(None);
        conclusion =
            format!("{observed} controls observed, {failed} failed, {skipped} not examined");
        if observed < rules.len() {
            outcome = Outcome::Failed;
        }
    }

    let mut remarks = remarks(kind, outcome, has_event("forced"), &rules, &observed);

    if has_event("suspended") {
        let remark = "Later commits had no second copy until a standby returned.";
        remarks.push(remark.to_owned());
    }

    // These events say what a restore discarded and verified, and carry the warnings of any operation.
    let findings = events
        .iter()
        .filter(|event| ["reconciled", "verified", "warning"].contains(&event.name.as_str()));
    remarks.extend(findings.map(|event| format!("{}: {}", event.name, event.reason)));

    if let Some(approval) = &operation.status.approval {
        let changes = approval.changes.iter();
        remarks
            .extend(changes.map(|(path, change)| format!("Requested change of {path}: {change}")));
    }

    Report {
        format: FORMAT.to_owned(),
        id: operation.name().to_owned(),
        platform: String::new(),
        kind: reported_kind(&operation.spec, kind),
        subject,
        outcome,
        conclusion,
        started_at,
        ended_at,
        created_at: now,
        requested_by: operation.spec.requested_by.clone(),
        approved_by: operation
            .status
            .approval
            .iter()
            .filter_map(|approval| approval.by.clone())
            .collect(),
        units: unit_report(operation, kind, started_at, observed)
            .into_iter()
            .collect(),
        rules,
        measurements: Vec::new(),
        load: None,
        verification: None,
        remarks,
        operations: Vec::new(),
        versions: BTreeMap::new(),
        previous: None,
    }
}

/// Returns the kind that determines the timeline and the safety rules of an operation's report, and the report's title.
fn describe(spec: &OperationSpec) -> (Kind, String) {
    if let Some(Move { unit, to }) = spec.parse() {
        (Kind::Move, format!("move of {unit} to {to}"))
    } else if let Some(Failover { unit, from }) = spec.parse() {
        (Kind::Failover, format!("failover of {unit} from {from}"))
    } else if let Some(RestartPrimary { unit, dc }) = spec.parse() {
        let subject = format!("restart of the primary of {unit} in {dc}");
        (Kind::Failover, subject)
    } else if let Some(ForcePromote { unit, to }) = spec.parse() {
        let subject = format!("promotion of {unit} in {to} without proof");
        (Kind::Failover, subject)
    } else if let Some(SuspendSync { unit }) = spec.parse() {
        let subject = format!("suspension of synchronous replication for {unit}");
        (Kind::Failover, subject)
    } else if let Some(AssessSecurity { profile }) = spec.parse() {
        let subject = match profile {
            SecurityProfile::Mlps3 => "assessment of the controls of MLPS level 3",
        };
        (Kind::Operation, subject.to_owned())
    } else {
        let subject = format!("{} of {}", spec.kind, spec.target.name);
        (Kind::Operation, subject)
    }
}

/// The kind that a report states. A restart of the primary and a suspension of synchronous replication have the timeline
/// and the safety rules of a failover. The unit's home stays the same, however, so they must not be counted as failovers.
fn reported_kind(spec: &OperationSpec, kind: Kind) -> Kind {
    if spec.is::<RestartPrimary>() || spec.is::<SuspendSync>() {
        Kind::Operation
    } else {
        kind
    }
}

fn remarks(
    kind: Kind,
    outcome: Outcome,
    forced: bool,
    rules: &[Verdict],
    observed: &Observations,
) -> Vec<String> {
    let mut remarks = Vec::new();
    if forced {
        remarks.push(
            "The promotion was forced without proof: acknowledged commits may be missing."
                .to_owned(),
        );
    }

    if let Some(rule) = rules.iter().find(|rule| rule.unknown) {
        remarks.push(format!(
            "It is unknown whether acknowledged commits were lost: {}.",
            rule.detail
        ));
    } else if outcome == Outcome::Succeeded
        && !forced
        && matches!(kind, Kind::Move | Kind::Failover)
    {
        let remark = "Zero data loss follows from the safety rules above; only drills verify it against client journals.";
        remarks.push(remark.to_owned());
    }

    if outcome == Outcome::Succeeded && kind != Kind::Operation && observed.cutovers.is_empty() {
        remarks.push("No gateway reported cutover statistics.".to_owned());
    }

    if kind == Kind::Failover && observed.last_home_report.is_none() {
        let remark = "The home reported until the operation started, or the time of its last report is unknown.";
        remarks.push(remark.to_owned());
    }

    remarks
}

/// Selects the verdicts of safety rules for an operation's evidence report. For a move or failover, this is the last
/// verdict of each applicable rule, or "not evaluated". For other operations, it is all recorded verdicts. Empty if no
/// event has a verdict.
fn rules(kind: Kind, events: &[OperationEvent]) -> Vec<Verdict> {
    if events.iter().all(|event| event.rules.is_empty()) {
        return Vec::new();
    }

    let before: &[Rule] = match kind {
        Kind::Move => &[
            Rule::TargetReady,
            Rule::OneOperation,
            Rule::MovesAtOnce,
            Rule::ServingMinimum,
            Rule::Capacity,
        ],
        Kind::Failover => &[Rule::Flapping, Rule::Capacity],
        Kind::Drill | Kind::Reconciliation | Kind::Operation => {
            return events
                .iter()
                .flat_map(|event| event.rules.clone())
                .collect();
        }
    };

    let last_verdict = |rule: &Rule| {
        let name = rule.to_string();
        let last = events
            .iter()
            .rev()
            .flat_map(|event| &event.rules)
            .find(|verdict| verdict.name == name);
        last.cloned()
            .unwrap_or_else(|| rule.not_evaluated("no decision required it"))
    };

    before
        .iter()
        .chain(&[Rule::OneHome, Rule::NothingLost])
        .map(last_verdict)
        .collect()
}

fn unit_report(
    operation: &Operation,
    kind: Kind,
    started_at: Timestamp,
    observed: Observations,
) -> Option<UnitReport> {
    let unit = operation.spec.unit()?;
    let events = &operation.status.events;
    let epoch = events.last().map(|event| event.epoch);
    let mut timeline: Vec<TimelineEvent> = events
        .iter()
        .map(|event| control_entry(event, kind))
        .collect();

    if kind == Kind::Failover
        && let Some(reported_at) = observed.last_home_report
    {
        timeline.push(entry(
            reported_at,
            Layer::Control,
            "last report",
            "the home's last report".to_owned(),
        ));
    }

    timeline.extend(database_entries(events, &observed, epoch));
    for (dc, stats) in &observed.cutovers {
        let at = |at: Option<Timestamp>, layer, name: &str| {
            at.map(|at| entry(at, layer, name, format!("gateway {dc}")))
        };
        timeline.extend(at(stats.routed_at, Layer::Access, "published"));
        timeline.extend(at(
            stats.first_success_at,
            Layer::Application,
            "first success",
        ));
    }

    timeline.sort_by_key(|entry| entry.at);
    for entry in &mut timeline {
        entry.after_ms = ms_between(started_at, entry.at);
    }

    let recovery_ms = recovery(kind, started_at, &timeline);
    Some(UnitReport {
        unit,
        from: observed.from,
        to: observed.to,
        epoch,
        recovery_ms,
        requests: requests(&observed.cutovers),
        timeline,
    })
}

fn control_entry(event: &OperationEvent, kind: Kind) -> TimelineEvent {
    let name = match event.name.as_str() {
        "electing" if kind == Kind::Failover => "detected",
        name if name.starts_with("promoting") => "decided",
        name => name,
    };
    entry(event.at, Layer::Control, name, event.reason.clone())
}

/// Builds the timeline entries for the replicas' state changes during an operation.
///
/// The entry `fenced` marks the first time that the old home stopped. If no stop was observed, the entry gets the time
/// at which the new primary was chosen, because the old lease had expired by then.
fn database_entries(
    events: &[OperationEvent],
    observed: &Observations,
    epoch: Option<Epoch>,
) -> Vec<TimelineEvent> {
    let Some((first, last)) = events.first().zip(events.last()) else {
        return Vec::new();
    };

    let within = |at: Timestamp| {
        observed.last_home_report.unwrap_or(first.at).min(first.at) <= at && at <= last.at
    };
    let mut timeline = Vec::new();
    let mut fenced = false;
    for Transition {
        at,
        dc,
        state,
        epoch: of,
    } in observed.transitions.iter().filter(|entry| within(entry.at))
    {
        let ends = matches!(state.as_str(), "sealed" | "stopped" | "detached");
        let name = if ends && Some(dc) == observed.from.as_ref() && !fenced {
            fenced = true;
            "fenced"
        } else if state == "primary" && *of == epoch {
            "promoted"
        } else {
            state
        };

        let epoch = of.map_or_default(|epoch| format!(" under epoch {epoch}"));
        timeline.push(entry(
            *at,
            Layer::Data,
            name,
            format!("{dc}: {state}{epoch}"),
        ));
    }

    let decided = events
        .iter()
        .find(|event| event.name.starts_with("promoting"));
    if !fenced && let Some(decided) = decided {
        let detail = "the old home's lease had expired by then at the latest".to_owned();
        timeline.push(entry(decided.at, Layer::Data, "fenced", detail));
    }

    timeline
}

/// The milliseconds until each layer (control, data, access, application) worked again. A move is measured from the
/// start of its hold, and any other operation from `started_at`.
fn recovery(kind: Kind, started_at: Timestamp, timeline: &[TimelineEvent]) -> BTreeMap<Layer, f64> {
    let since = match kind {
        Kind::Move => timeline
            .iter()
            .find(|milestone| milestone.name.starts_with("holding"))
            .map(|milestone| milestone.at),
        _ => Some(started_at),
    };
    let Some(since) = since else {
        return BTreeMap::new();
    };

    let ends = [
        (Layer::Control, "decided"),
        (Layer::Data, "promoted"),
        (Layer::Access, "published"),
        (Layer::Application, "first success"),
    ];
    let first = |layer, name| {
        timeline
            .iter()
            .find(|event: &&TimelineEvent| event.layer == layer && event.name == name)
    };

    let ends = ends
        .into_iter()
        .filter_map(|(layer, name)| Some((layer, first(layer, name)?.at)));
    ends.map(|(layer, at)| (layer, ms_between(since, at)))
        .collect()
}

fn requests(cutovers: &BTreeMap<HostId, CutoverStats>) -> Option<Requests> {
    #[expect(clippy::cast_precision_loss, reason = "holds last seconds")]
    let longest_hold_ms =
        cutovers.values().map(|stats| stats.longest_hold_us).max()? as f64 / 1000.0;
    Some(Requests {
        held: cutovers.values().map(|stats| stats.held).sum(),
        longest_hold_ms,
        failed: cutovers.values().map(|stats| stats.failed).sum(),
        gateways: u32::try_from(cutovers.len()).unwrap_or(u32::MAX),
    })
}

fn entry(at: Timestamp, layer: Layer, name: &str, detail: String) -> TimelineEvent {
    TimelineEvent {
        at,
        after_ms: 0.0,
        layer,
        name: name.to_owned(),
        detail,
    }
}

/// The time from `from` to `to` in milliseconds, rounded to the microsecond.
fn ms_between(from: Timestamp, to: Timestamp) -> f64 {
    let between: SignedDuration = to.duration_since(from);
    (between.as_secs_f64() * 1e6).round() / 1e3
}

#[cfg(test)]
mod tests {
    use Layer::{Access, Application, Control, Data};
    use dujiang_api::operation::{OperationStatus, Params};
    use dujiang_types::UnitId;

    use super::*;

    fn dc(name: &str) -> DcId {
        DcId::new(name).unwrap()
    }

    fn at(ms: i64) -> Timestamp {
        Timestamp::from_millisecond(1_000_000 + ms).unwrap()
    }

    fn operation(params: &impl Params, events: &[(&str, i64, u64)]) -> Operation {
        let event = |&(name, ms, epoch): &(&str, i64, u64)| OperationEvent {
            name: name.to_owned(),
            at: at(ms),
            epoch: Epoch(epoch),
            reason: format!("because of {name}"),
            rules: Vec::new(),
        };
        let status = OperationStatus {
            state: OperationState::Succeeded,
            events: events.iter().map(event).collect(),
            ..OperationStatus::default()
        };

        Operation::new("op-1", OperationSpec::new(params).by("zhang"), status)
    }

    fn observed(
        timeline: &[(i64, &str, &str, Option<u64>)],
        cutovers: &[(&str, i64, i64)],
    ) -> Observations {
        let observed = |&(ms, dc_, state, epoch): &(i64, &str, &str, Option<u64>)| Transition {
            at: at(ms),
            dc: dc(dc_),
            state: state.to_owned(),
            epoch: epoch.map(Epoch),
        };
        let stats = |&(dc_, routed, first): &(&str, i64, i64)| {
            let stats = CutoverStats {
                epoch: Epoch(2),
                routed_at: Some(at(routed)),
                first_success_at: Some(at(first)),
                held: 3,
                longest_hold_us: 250_000,
                failed: 1,
            };
            ((&dc(dc_)).into(), stats)
        };

        Observations {
            last_home_report: None,
            transitions: timeline.iter().map(observed).collect(),
            cutovers: cutovers.iter().map(stats).collect(),
            from: Some(dc("a")),
            to: Some(dc("b")),
        }
    }

    fn sequence(report: &Report) -> Vec<(f64, Layer, &str)> {
        report.units[0]
            .timeline
            .iter()
            .map(|milestone| (milestone.after_ms, milestone.layer, milestone.name.as_str()))
            .collect()
    }

    #[test]
    fn failover_counts_from_last_report() {
        let params = Failover {
            unit: UnitId::new("unit-1").unwrap(),
            from: dc("a"),
        };
        let events = [
            ("electing", 2_600, 2),
            ("promoting (from a)", 2_700, 2),
            ("serving", 2_900, 2),
        ];

        let mut observed = observed(
            &[
                (-900, "b", "following", Some(1)),
                (2_650, "b", "detached", Some(2)),
                (2_850, "b", "primary", Some(2)),
            ],
            &[("b", 2_910, 2_950), ("c", 2_920, 2_930)],
        );
        observed.last_home_report = Some(at(0));

        let report = report(&operation(&params, &events), observed, at(9_000));
        assert_eq!((report.started_at, report.ended_at), (at(0), at(2_900)));

        let expected = [
            (0.0, Control, "last report"),
            (2_600.0, Control, "detected"),
            (2_650.0, Data, "detached"),
            (2_700.0, Control, "decided"),
            (2_700.0, Data, "fenced"),
            (2_850.0, Data, "promoted"),
            (2_900.0, Control, "serving"),
            (2_910.0, Access, "published"),
            (2_920.0, Access, "published"),
            (2_930.0, Application, "first success"),
            (2_950.0, Application, "first success"),
        ];

        assert_eq!(sequence(&report), expected);
        let unit_report = &report.units[0];
        let recovery: Vec<_> = unit_report
            .recovery_ms
            .iter()
            .map(|(layer, ms)| (*layer, *ms))
            .collect();
        assert_eq!(
            recovery,
            [
                (Control, 2_700.0),
                (Data, 2_850.0),
                (Access, 2_910.0),
                (Application, 2_930.0)
            ]
        );

        let requests = unit_report.requests.unwrap();
        assert_eq!(
            (requests.held, requests.failed, requests.gateways),
            (6, 2, 2)
        );
        assert!((requests.longest_hold_ms - 250.0).abs() < 1e-9);
        assert_eq!(report.remarks.len(), 1, "{:?}", report.remarks);
    }

    #[test]
    fn only_a_change_of_home_is_reported_as_a_failover() {
        let unit = UnitId::new("unit-1").unwrap();
        let events = [
            ("electing", 0, 2),
            ("promoting (from a)", 100, 2),
            ("serving", 200, 2),
        ];
        let report_of = |operation| report(&operation, observed(&[], &[]), at(9_000));

        let restart = RestartPrimary {
            unit: unit.clone(),
            dc: dc("a"),
        };
        let restart = report_of(operation(&restart, &events));
        assert_eq!(restart.kind, Kind::Operation);
        assert_eq!(restart.subject, "restart of the primary of unit-1 in a");
        assert!(!format!("{restart:?}").to_lowercase().contains("failover"));

        let suspension = SuspendSync { unit: unit.clone() };
        let suspension = report_of(operation(&suspension, &[("suspended", 0, 1)]));
        assert_eq!(suspension.kind, Kind::Operation);

        let from = dc("a");
        let failover = report_of(operation(&Failover { unit, from }, &events));
        assert_eq!(failover.kind, Kind::Failover);
        assert_eq!(failover.units, restart.units);
    }

    #[test]
    fn move_counts_from_hold() {
        let params = Move {
            unit: UnitId::new("unit-1").unwrap(),
            to: dc("b"),
        };
        let events = [
            ("requested", 0, 1),
            ("holding for b", 50, 1),
            ("sealing for b", 80, 1),
            ("promoting (from a)", 200, 2),
            ("serving", 300, 2),
        ];

        let observed = observed(
            &[(150, "a", "sealed", None), (290, "b", "primary", Some(2))],
            &[("b", 310, 312)],
        );
        let report = report(&operation(&params, &events), observed, at(5_000));
        assert!(sequence(&report).contains(&(150.0, Layer::Data, "fenced")));
        assert!((report.units[0].recovery_ms[&Layer::Application] - 262.0).abs() < 1e-9);
        assert_eq!(
            (report.kind, report.outcome),
            (Kind::Move, Outcome::Succeeded)
        );
    }

    #[test]
    fn reports_last_verdict_per_rule() {
        let params = ForcePromote {
            unit: UnitId::new("unit-1").unwrap(),
            to: dc("b"),
        };
        let events = [
            ("requested", 0, 1),
            ("forced", 10, 1),
            ("promoting (from a)", 20, 2),
        ];

        let mut operation = operation(&params, &events);
        let verdicts =
            |operation: &Operation| report(operation, Observations::default(), at(9_000)).rules;
        assert!(verdicts(&operation).is_empty(), "no verdicts were recorded");

        let events = &mut operation.status.events;
        events[0].rules = vec![Rule::NothingLost.rejects("3 bytes may be missing")];
        events[1].rules = vec![Rule::NothingLost.rejects("5 bytes may be missing")];
        events[2].rules = vec![
            Rule::OneHome.allows("its lease has run out"),
            Rule::Capacity.not_evaluated("ordered"),
        ];

        let expected = [
            Rule::Flapping.not_evaluated("no decision required it"),
            Rule::Capacity.not_evaluated("ordered"),
            Rule::OneHome.allows("its lease has run out"),
            Rule::NothingLost.rejects("5 bytes may be missing"),
        ];
        assert_eq!(verdicts(&operation), expected);
    }

    #[test]
    fn remarks_on_missing_observations() {
        let params = Failover {
            unit: UnitId::new("unit-1").unwrap(),
            from: dc("a"),
        };
        let events = [
            ("electing", 0, 2),
            ("forced", 10, 2),
            ("promoting (from a)", 20, 2),
            ("serving", 30, 2),
        ];

        let report = report(
            &operation(&params, &events),
            Observations::default(),
            at(9_000),
        );
        assert_eq!(report.remarks.len(), 3, "{:?}", report.remarks);
        assert_eq!(report.units[0].requests, None);
    }
}
