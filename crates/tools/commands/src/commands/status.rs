//! `dujiang status`: the health of units, replicas and data centers, within 100 columns.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal as _};
use std::time::Duration;

use dujiang_api::ConditionStatus;
use dujiang_api::host::HostPhase;
use dujiang_api::postgres::health::ReplayMode;
use dujiang_api::protocol::report::ReplicaState;
use dujiang_api::status::regions::{RegionCost, RiskSubject};
use dujiang_api::status::verdict::Health;
use dujiang_api::status::{ReplicaView, Status, UnitView};
use dujiang_api::unit::{
    DATA_INTACT, FENCE_MATCHES, LINEAGE_RECORDED, LOGICAL_REPLICATION, PLACED, RECONCILED,
    RESTORED, SPACE_AVAILABLE, VERSIONS_MATCH, WAVES_MATCH,
};
use dujiang_api::unit::{Durability, Phase, Unit};
use dujiang_types::isolation::{DiskEnforcement, Isolation};
use dujiang_types::{DcId, Failure};
use jiff::{SignedDuration, Timestamp};

use crate::context::Context;
use crate::output::{self, Paint};
use crate::scopes::ListScope;
use crate::table::{Cell, Table, Tone};
use crate::{format, operations, verdicts};

const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// How long `dujiang status` mentions a unit's restore. `dujiang unit losses` lists restores without a time limit.
const RESTORE_RETENTION: SignedDuration = SignedDuration::from_hours(24);

/// Show the health of units, replicas and data centers
#[derive(Debug, clap::Args)]
#[command(after_help = "\
A unit is a shard of an application's data. Its home is the data center with its primary database.
Its epoch increases with every move or failover.

Examples:
  dujiang status
  dujiang status --watch
  dujiang status -o json | jq '.units[].unit.status.home'")]
pub struct Args {
    /// Refresh every second until Ctrl-C
    #[arg(short, long)]
    watch: bool,
    #[command(flatten)]
    list_scope: ListScope,
    /// Output format; wide adds the replication lag in seconds and transactions
    #[arg(short, long, value_enum, default_value_t)]
    output: StatusFormat,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
enum StatusFormat {
    #[default]
    Table,
    Wide,
    Json,
}

/// Prints the health of the units, replicas and data centers. With `--watch`, refreshes the output every second.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let client = args.list_scope.client(context)?;
    let paint = Paint::stdout();
    let print = |mut status: Status| {
        let scope = client.scope();
        if !scope.is_platform() {
            status.narrow(|other| scope.contains(other));
        }

        if args.output == StatusFormat::Json {
            return output::json(&status);
        }

        let tables = render(&status, args.output == StatusFormat::Wide, paint);
        if args.watch && io::stdout().is_terminal() {
            output::bytes(b"\x1b[H\x1b[2J")?;
        }
        output::text(&tables)
    };

    context.block_on(async {
        print(client.platform_status().await?)?;
        if !args.watch {
            return Ok(());
        }

        loop {
            tokio::time::sleep(WATCH_INTERVAL).await;
            match client.platform_status().await.map_err(Failure::from) {
                Err(failure) if failure.is_unreachable() => eprintln!("{failure}"),
                status => print(status?)?,
            }
        }
    })
}

/// Adds a status note with the number of voting etcd members, and a note with the cause for each member that does not
/// vote.
fn store_members(status: &Status, add: &mut impl FnMut(Tone, String)) {
    let members: Vec<_> = status
        .hosts
        .iter()
        .filter_map(|(name, host)| Some((name, host.member.as_ref()?)))
        .collect();
    if members.is_empty() {
        return;
    }

    let voting = members
        .iter()
        .filter(|(_, member)| member.is_voting())
        .count();
    add(
        Tone::Plain,
        format!("etcd members voting: {voting} of {}", members.len()),
    );

    for (name, member) in members.iter().filter(|(_, member)| !member.is_voting()) {
        let cause = if member.message.is_empty() {
            "its agent does not report it"
        } else {
            &member.message
        };
        add(
            Tone::Bad,
            format!("etcd member {name} ({}): {cause}", member.state),
        );
    }
}

/// Renders the platform's status as the text of `dujiang status`: the headline, tables of units, replicas and data
/// centers, warnings and operations in progress. `wide` adds the replication lag in seconds and transactions.
pub fn render(status: &Status, wide: bool, paint: Paint) -> String {
    let mut tables = Vec::new();
    if !status.units.is_empty() {
        tables.extend([units(status), replicas(status, wide)]);
    }
    if !status.agents.is_empty() {
        tables.push(data_centers(status));
    }

    let mut sections: Vec<String> = tables
        .into_iter()
        .map(|table| table.always_fitted().render(paint))
        .collect();
    if sections.is_empty() {
        sections.push("no units found\n".to_owned());
    }

    if let Some(headline) = verdicts::headline(&status.summary) {
        sections.insert(0, paragraphs([headline], paint));
    }
    sections.extend(Some(paragraphs(notes(status), paint)).filter(|notes| !notes.is_empty()));
    sections.join("\n")
}

fn paragraphs(cells: impl IntoIterator<Item = Cell>, paint: Paint) -> String {
    let mut table = Table::new(&[]);
    cells.into_iter().for_each(|cell| table.row([cell]));
    table.always_fitted().render(paint)
}

fn units(status: &Status) -> Table {
    let mut table = Table::new(&[
        "UNIT",
        "HOME",
        "EPOCH",
        "STATUS",
        "REPLICATION",
        "IF THE HOME FAILS",
    ]);

    for view in status.units.values() {
        let unit = &view.unit.status;
        let phase = match &unit.phase {
            Phase::Serving if unit.closed.is_some() => Cell::new("closed", Tone::Bad),
            Phase::Serving if view.suspended => Cell::new("suspended", Tone::Warning),
            Phase::Serving => match view.health.state {
                Health::Healthy => Cell::new("serving", Tone::Good),
                state @ Health::Degraded => Cell::new(state.to_string(), Tone::Warning),
                state => Cell::new(state.to_string(), Tone::Bad),
            },
            phase @ Phase::Electing => Cell::new(phase.to_string(), Tone::Bad),
            phase => Cell::new(phase.to_string(), Tone::Warning),
        };
        let replication = match view.rpo.durability.fully_replicated {
            ConditionStatus::True => Cell::new("synchronous", Tone::Good),
            ConditionStatus::Unknown => Cell::new("unknown", Tone::Warning),
            _ if view.unit.spec.replicas.len() == 1 => Cell::new("no standby", Tone::Warning),
            _ if view.unit.spec.durability == Durability::Asynchronous => {
                Cell::new("asynchronous", Tone::Warning)
            }
            ConditionStatus::False => Cell::new("degraded", Tone::Bad),
        };

        table.row([
            view.unit.path().into(),
            unit.home.as_str().into(),
            unit.epoch.to_string().into(),
            phase,
            replication,
            verdicts::failover_outcome(view, status.at),
        ]);
    }

    table
}

fn replicas(status: &Status, wide: bool) -> Table {
    let mut table = Table::new(&["UNIT", "REPLICA", "STATE", "IN SYNC SET", "LAG"]);
    for view in status.units.values() {
        for (dc, replica) in &view.replicas {
            let in_sync_set = view
                .unit
                .status
                .desired_set()
                .is_some_and(|set| set.members.contains(dc));
            let lag = if wide {
                view.rpo.lag.get(dc).copied().map(format::lag)
            } else if replica.reporting {
                replica.lag_bytes.map(format::bytes)
            } else {
                None
            };

            let (sync, lag) = if *dc == view.unit.status.home {
                ("-", "-")
            } else {
                (
                    if in_sync_set { "yes" } else { "no" },
                    lag.as_deref().unwrap_or("unknown"),
                )
            };
            let name = match view.unit.status.host_in(dc) {
                Some(host) if view.unit.status.is_stand_in(dc) => format!("{host} for {dc}"),
                _ => dc.to_string(),
            };
            table.row([
                view.unit.path().into(),
                name.into(),
                replica_state(replica),
                sync.into(),
                lag.into(),
            ]);
        }
    }

    table
}

fn replica_state(replica: &ReplicaView) -> Cell {
    let report = if replica.reporting {
        replica.report.as_ref()
    } else {
        None
    };
    let (text, tone) = match report.map(|report| &report.state) {
        None => ("unknown", Tone::Bad),
        Some(ReplicaState::Preparing { task }) => (task.as_str(), Tone::Warning),
        Some(ReplicaState::Stopped { .. }) => ("stopped", Tone::Bad),
        Some(ReplicaState::Starting) => ("starting", Tone::Warning),
        Some(ReplicaState::Detached { .. }) => ("standby, detached", Tone::Warning),
        Some(ReplicaState::Following {
            streaming: true, ..
        }) => ("standby, streaming", Tone::Good),
        Some(ReplicaState::Following { .. }) => ("standby, connecting", Tone::Warning),
        Some(ReplicaState::Primary { open: true, .. }) => ("primary", Tone::Good),
        Some(ReplicaState::Primary { .. }) => ("primary, not accepting clients", Tone::Warning),
    };
    Cell::new(text, tone)
}

fn data_centers(status: &Status) -> Table {
    let mut table = Table::new(&["DATA CENTER", "AGENT", "GATEWAY", "APPLICATION INSTANCES"]);
    for (dc, agent) in &status.agents {
        let instances = agent.instances.iter().filter(|(name, instance)| {
            match name.split('@').next().unwrap_or_default() {
                "gateway" | "telemetry" => false,
                "dmz-gateway" => !instance.ready,
                // The platform's own processes and the applications' caches and mounts are listed only when they are not ready.
                other => {
                    !(instance.ready
                        && (other.starts_with("dujiang-")
                            || other.ends_with("-cache")
                            || other.ends_with("-volume")))
                }
            }
        });
        let instances = instances.map(|(name, instance)| match (agent.reporting, instance.ready) {
            (false, _) => format!("{name} unknown"),
            (true, true) if instance.revision > 0 && instance.address.port() == 0 => {
                format!("{name} ready (worker)")
            }
            (true, true) => format!("{name} ready"),
            (true, false) => format!("{name} not ready ({})", instance.note),
        });
        let health = match (agent.reporting, agent.age_ms) {
            (true, _) => Cell::new("healthy", Tone::Good),
            (false, Some(age)) => Cell::new(format!("unreachable for {} s", age / 1000), Tone::Bad),
            (false, None) => Cell::new("unknown", Tone::Bad),
        };

        table.row([
            dc.as_str().into(),
            health,
            gateway(status, dc),
            format::join(instances).into(),
        ]);
    }

    table
}

fn gateway(status: &Status, dc: &DcId) -> Cell {
    // A healthy gateway must not hide a failed gateway on another host of the data center.
    let unready: Vec<&str> = status.hosts_without_ready("gateway", dc).collect();
    if !unready.is_empty() {
        return Cell::new(format!("not ready on {}", unready.join(", ")), Tone::Bad);
    }

    let report = status
        .gateways
        .get(dc)
        .filter(|view| view.reporting)
        .and_then(|view| view.report.as_ref());
    match report.map(|report| {
        (
            report.table < status.routing,
            report.held.values().sum::<u64>(),
        )
    }) {
        // A tenant's status includes neither hosts nor gateways.
        None if status.hosts.is_empty() => "-".into(),
        None => Cell::new("unknown", Tone::Bad),
        Some((true, _)) => Cell::new("routes outdated", Tone::Warning),
        Some((_, 0)) if status.drained.contains_key(dc) => Cell::new("drained", Tone::Warning),
        Some((_, 0)) => Cell::new("healthy", Tone::Good),
        Some((_, held)) => Cell::new(format!("holding {held} requests"), Tone::Warning),
    }
}

fn notes(status: &Status) -> Vec<Cell> {
    let mut notes = Vec::new();
    let mut add = |tone, text: String| notes.push(Cell::new(text, tone));
    if status.demonstration {
        add(
            Tone::Warning,
            "this platform is a demonstration: its data and traffic are made up".to_owned(),
        );
    }

    if status.leader.is_empty() {
        add(Tone::Bad, "the control plane has no leader; follow the runbook NoLeader, or RegionLoss if a region is down".to_owned());
    } else if status.agents.keys().any(|dc| dc.as_str() == status.leader) {
        add(
            Tone::Plain,
            format!("control plane leader: {}", status.leader),
        );
    }

    if let Some(alarm) = status.store.as_ref().and_then(|store| store.alarm.as_ref()) {
        add(Tone::Bad, format!("store alarm: {alarm}"));
    }

    store_members(status, &mut add);
    for (name, host) in &status.hosts {
        if let Some(problem) = &host.credential_problem {
            add(Tone::Bad, problem.clone());
        }

        // If no host of the data center reports, the table of data centers already shows that.
        if !host.reporting
            && status
                .agents
                .get(&host.dc)
                .is_some_and(|agents| agents.reporting)
        {
            let tone = if host.phase == HostPhase::Drained {
                Tone::Plain
            } else {
                Tone::Bad
            };
            add(
                tone,
                format!("host {name} ({}) is not reporting", host.phase),
            );
        } else if host.phase != HostPhase::Active {
            add(Tone::Warning, format!("host {name} is {}", host.phase));
        }
    }

    for view in status.units.values() {
        for condition in &view.unit.status.conditions {
            let unit = view.unit.path();
            let reason = &condition.reason;
            match condition.kind.as_str() {
                PLACED => add(
                    Tone::Bad,
                    format!("{unit} has a replica without a host: {reason}"),
                ),
                DATA_INTACT | FENCE_MATCHES | LINEAGE_RECORDED | LOGICAL_REPLICATION
                | RECONCILED | RESTORED | SPACE_AVAILABLE | VERSIONS_MATCH | WAVES_MATCH => {
                    add(Tone::Bad, format!("{unit}: {reason}"));
                }
                _ => {}
            }
        }

        verdicts::fault_notes(view, &mut add);
        unit_warnings(view, status.at, &mut add);
        for (dc, replica) in &view.replicas {
            replica_warnings(&format!("{} in {dc}", view.unit.path()), replica, &mut add);
        }
    }

    verdicts::problem_notes(status, &mut add);
    region_notes(status).for_each(|note| add(Tone::Warning, note));
    for operation in &status.operations {
        let event = operation
            .status
            .events
            .last()
            .map_or("", |event| &event.reason);
        add(
            Tone::Warning,
            format!(
                "operation {} is {}: {event}",
                operation.name(),
                operations::state(operation)
            ),
        );
    }

    for warning in isolation_warnings(status)
        .into_iter()
        .chain(version_warnings(status))
        .chain(unknown_unit_warnings(status))
        .chain(ipv6_warnings(status))
    {
        add(Tone::Warning, warning);
    }

    for (key, error) in &status.unreadable {
        add(
            Tone::Bad,
            format!(
                "unreadable record {key}, which suspends most controllers, so changes wait and statuses can be stale: {error}"
            ),
        );
    }

    notes
}

/// One line for each kind of state that the loss of a region would stop.
fn region_notes(status: &Status) -> impl Iterator<Item = String> {
    let mut groups: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for risk in &status.region_risks {
        let names = groups.entry((&risk.region, risk.subject, risk.cost));
        names.or_default().push(&risk.name);
    }

    groups.into_iter().map(|((region, subject, cost), names)| {
        let names = format::join(names);
        let stops = match subject {
            RiskSubject::ControlPlane => {
                return format!("if {region} is lost, the control plane and all units stop until two operators run `dujiang store recover`; a witness prevents that");
            }
            RiskSubject::Unit => format!("the units {names}"),
            RiskSubject::Service => format!("the services {names}"),
            RiskSubject::Volume => format!("the volumes of {names}"),
            RiskSubject::Bucket => format!("the buckets of {names}"),
        };
        let until = match cost {
            RegionCost::LastWrites => "two operators run `dujiang platform recover`, which gives up the last writes",
            RegionCost::SinceBackup => "two operators run `dujiang platform recover --restore-files`, which gives up the changes since the last backups",
            RegionCost::UntilReturn => "the region returns; if the region is destroyed, only the backups are left",
        };
        format!("if {region} is lost, {stops} stop until {until}")
    })
}

/// One warning for each host that has files of units that the control store lacks. Such units are newer than the backup
/// from which the store was restored.
fn unknown_unit_warnings(status: &Status) -> impl Iterator<Item = String> {
    let affected = status
        .hosts
        .iter()
        .filter(|(_, host)| !host.unknown_units.is_empty());
    affected.map(|(name, host)| {
        format!(
            "host {name} has files of {}, which the restored store lacks, and whose imports may have left their sources sealed or with a replication slot; create those units again, or remove their directories",
            format::join(&host.unknown_units)
        )
    })
}

/// One warning for each reporting host that does not have the IPv6 address of its spec.
fn ipv6_warnings(status: &Status) -> impl Iterator<Item = String> {
    let reporting = status.hosts.iter().filter(|(_, host)| host.reporting);
    reporting.filter_map(|(name, host)| {
        let address = host.missing_ipv6_address?;
        Some(format!(
            "host {name} does not have the IPv6 address {address}, so DNS does not announce the address; configure the address on the host, or correct `ipv6_address`"
        ))
    })
}

/// Warnings about a platform upgrade that is not finalized, and about each host whose version violates the version skew
/// rule.
fn version_warnings(status: &Status) -> Vec<String> {
    let Some(platform) = &status.version else {
        return Vec::new();
    };

    let mut warnings = Vec::new();
    if let Some(target) = &platform.target {
        warnings.push(format!(
            "the upgrade to dujiang {target} is not finalized; see `dujiang platform status`"
        ));
    }
    for (name, host) in &status.hosts {
        if let Some(version) = host
            .version
            .as_ref()
            .filter(|version| !platform.allows(version))
        {
            warnings.push(format!("{name} runs dujiang {version} instead of {}; run `dujiang platform upgrade --to VERSION`", platform.current));
        }
    }

    warnings
}

/// The warnings of `dujiang status` about application instances and databases whose sandbox or disk limit is not fully enforced.
/// There is one line for each reason, with the affected data centers.
fn isolation_warnings(status: &Status) -> Vec<String> {
    let mut affected = BTreeMap::<(&str, &str), BTreeSet<&str>>::new();
    for (dc, agent) in &status.agents {
        for instance in agent.instances.values() {
            let gap = match &instance.isolation {
                Some(Isolation::NotEnforced { reason }) => {
                    ("isolation is not enforced", reason.as_str())
                }
                Some(Isolation::Enforced {
                    disk: Some(DiskEnforcement::Scan { reason }),
                    ..
                }) => ("disk limits are enforced only by a scan", reason.as_str()),
                _ => continue,
            };
            affected.entry(gap).or_default().insert(dc.as_str());
        }
    }

    for host in status.hosts.values() {
        if let Some(reason) = &host.disk_weights_not_enforced {
            let gap = (
                "the databases' shares of the disk are not enforced",
                reason.as_str(),
            );
            affected.entry(gap).or_default().insert(host.dc.as_str());
        }
    }

    affected
        .into_iter()
        .map(|((gap, reason), data_centers)| {
            format!("{gap} in {}: {reason}", format::join(data_centers))
        })
        .collect()
}

fn unit_warnings(view: &UnitView, now: Timestamp, add: &mut impl FnMut(Tone, String)) {
    let name = view.unit.path();
    let unit = &view.unit.status;
    let durability = &view.rpo.durability;
    match (durability.fully_replicated, view.unit.spec.durability) {
        (ConditionStatus::Unknown, _) => {
            add(
                Tone::Bad,
                format!("durability of {name} is unknown: {}", durability.reason),
            );
        }
        // The recorded reason assumes that the primary runs.
        (ConditionStatus::False, Durability::Synchronous) if view.is_home_reporting() => {
            let age = durability
                .since
                .map_or_default(|since| format!(" ({})", format::age(now, since)));
            add(
                Tone::Bad,
                format!(
                    "durability of {name} is degraded{age}: {}",
                    durability.reason
                ),
            );
        }
        _ => {}
    }

    if let Some(activation) = &unit.activation
        && now.duration_since(activation.at) < RESTORE_RETENTION
    {
        let age = format::age(now, activation.at);
        add(
            Tone::Warning,
            format!(
                "{name} was restored {age} ago; `dujiang unit losses {} --scope {}` shows what that discarded",
                view.unit.name(),
                view.unit.scope()
            ),
        );
    }

    for warning in loss_warnings(&view.unit) {
        add(Tone::Bad, warning);
    }

    if let Some(last) = unit
        .last_failover
        .as_ref()
        .filter(|last| last.consecutive > 1)
    {
        let count = last.consecutive;
        let from = &last.from;
        let at = last.at;
        add(
            Tone::Bad,
            format!("{name} has failed over {count} times in a row, last from {from} at {at:.0}"),
        );
    }

    let home_reports = view
        .replicas
        .get(&unit.home)
        .is_some_and(|home| home.reporting);
    if (unit.phase != Phase::Serving || !home_reports) && !view.waiting.is_empty() {
        add(
            if home_reports {
                Tone::Warning
            } else {
                Tone::Bad
            },
            format!("{name}: {}", view.waiting),
        );
    }
}

fn replica_warnings(name: &str, replica: &ReplicaView, add: &mut impl FnMut(Tone, String)) {
    let Some(report) = &replica.report else {
        return;
    };
    if let Some(error) = &report.error {
        add(Tone::Bad, format!("{name}: {error}"));
    }

    for drift in &report.drift {
        add(
            Tone::Bad,
            format!(
                "{name}: configuration drift at {:.0}: {} ({})",
                drift.at, drift.setting, drift.source
            ),
        );
    }

    let Some(health) = replica.reporting.then_some(&report.health) else {
        return;
    };

    if let Some(repair) = &health.repair {
        let done = format::bytes(repair.done_bytes);
        let progress = match repair.total_bytes {
            Some(total) => format!("{done} of {}", format::bytes(total)),
            None => done,
        };
        add(
            Tone::Warning,
            format!(
                "repairing {name} (step {}, {progress}): {}",
                repair.step, repair.cause
            ),
        );
    }

    if let Some(cause) = &health.damage {
        add(Tone::Bad, format!("damaged {name}: {cause}"));
        add(
            Tone::Plain,
            health
                .remedy
                .as_deref()
                .unwrap_or("it is being rebuilt automatically")
                .to_owned(),
        );
    } else if health.recent_rebuilds > 0
        && let Some(old) = &health.quarantine
    {
        add(
            Tone::Warning,
            format!(
                "rebuilt {name} within the last hour; the cause was: {}",
                old.cause
            ),
        );
        add(Tone::Plain, format!("the old files are in {}", old.path));
    }

    if let Some(replay) = health
        .replay
        .filter(|replay| replay.mode != ReplayMode::Running || replay.lag_ms >= 1000)
    {
        let bytes = format::bytes(replay.lag_bytes);
        let seconds = format::seconds(replay.lag_ms);
        add(
            Tone::Warning,
            format!(
                "replay {} {name}: replay lag {bytes}, {seconds}",
                replay.mode
            ),
        );
    }
}

/// The warnings of `dujiang status` about a unit's possible data loss: one line for each interval whose commits a
/// promotion may have lost, until an operator acknowledges the loss.
fn loss_warnings(unit: &Unit) -> Vec<String> {
    let name = unit.path();

    let intervals = unit.status.unverified.iter();
    intervals
        .filter(|interval| interval.is_unacknowledged_loss())
        .map(|interval| {
            format!(
                "{name} may have lost data: {interval}; for the loss report, run `dujiang unit losses {} --scope {}`; once corrected, `dujiang unit acknowledge-loss`",
                unit.name(),
                unit.scope()
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROMOTED: &str = r#"{"apiVersion": "dujiang/v1", "kind": "Unit",
        "metadata": {"name": "unit-1", "scope": "union/core/production"},
        "spec": {"application": "shop", "home": "a", "replicas": ["a", "b", "c"], "slots": ["0-16383"], "durability": "synchronous"},
        "status": {"epoch": 103, "home": "a", "phase": {"name": "serving"}, "timing": "fast", "claims": [], "reason": "",
            "since": "2026-01-05T10:00:00Z", "unverified": [
                {"dc": "b", "epoch": 4, "since": null, "until": "2026-01-05T10:00:00Z", "reason": "a was promoted past unknown epochs"},
                {"dc": "c", "epoch": 4, "since": null, "until": "2026-01-05T10:00:00Z", "reason": "a was promoted past unknown epochs"}]}}"#;

    #[test]
    fn warns_of_a_promotion_past_unknown_epochs_until_acknowledged() {
        let mut unit: Unit = serde_json::from_str(PROMOTED).unwrap();
        let warnings = loss_warnings(&unit);

        assert_eq!(warnings.len(), 2);
        for (warning, dc) in warnings.iter().zip(["b", "c"]) {
            let expected = format!("unit-1 may have lost data: commits in {dc} under epoch 4");
            assert!(warning.contains(&expected), "{warning}");
            assert!(warning.contains("past unknown epochs"), "{warning}");
        }

        unit.status.unverified[0].acknowledged_by = Some("acknowledge-1".parse().unwrap());
        assert_eq!(loss_warnings(&unit), warnings[1..]);
    }
}
