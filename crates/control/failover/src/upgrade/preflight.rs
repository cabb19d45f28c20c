//! The checks before an upgrade: the platform is healthy, and every host can run the new version.

use std::collections::BTreeMap;

use dujiang_api::host::HostPhase;
use dujiang_api::operation::{Operation, OperationState};
use dujiang_api::unit::Phase;
use dujiang_assignment::{TaskState, Work};
use dujiang_control_core::Cluster;
use dujiang_control_core::cluster::unit_state::ObservedState;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_hosts::tasks;
use dujiang_types::validation::join;
use dujiang_types::version::{self, BuildInfo, PlatformVersion};
use dujiang_types::{HostId, tolerant};
use jiff::SignedDuration;

use super::hosts::is_streaming;
use super::record;

/// How long the preflight step waits for obstacles to disappear before it fails. A new leader has no reports yet, so at
/// first every host looks unreachable.
const SETTLE_TIME: SignedDuration = SignedDuration::from_secs(20);
/// The maximum number of findings that one message lists; further findings are only counted.
const FINDINGS_MAX: usize = 20;

type InstalledBuilds = BTreeMap<HostId, Vec<BuildInfo>>;

/// Runs the checks before an upgrade. Returns the version to upgrade to if all checks pass, `None` while the result is
/// still open, or an error that lists the findings.
pub(super) async fn run(
    cluster: &Cluster,
    requested: Option<&str>,
    operation: &mut Operation,
) -> ApiResult<Option<String>> {
    let obstacles = obstacles(cluster, operation);
    if !obstacles.is_empty() {
        let step = operation.status.step.as_ref();
        if step.is_some_and(|step| cluster.now() < step.since + SETTLE_TIME) {
            return Ok(None);
        }
        return Err(rejected(format!(
            "{}; see `dujiang status`",
            summary(&obstacles)
        )));
    }

    let Some(installed) = installed_builds(cluster, operation).await? else {
        return Ok(None);
    };
    let platform = record::read(cluster).await?.value;
    let version = select(&platform, requested, &installed)?;

    let warnings = warnings(cluster);
    if !warnings.is_empty() {
        operation
            .status
            .log("warning", summary(&warnings), cluster.now());
    }
    let outcome = format!("all {} hosts can run {version}", installed.len());
    operation.status.log("checked", outcome, cluster.now());

    Ok(Some(version))
}

fn summary(findings: &[String]) -> String {
    match findings.split_at_checked(FINDINGS_MAX) {
        Some((shown, rest)) if !rest.is_empty() => {
            format!("{}; and {} more", shown.join("; "), rest.len())
        }
        _ => findings.join("; "),
    }
}

fn obstacles(cluster: &Cluster, own: &Operation) -> Vec<String> {
    let cache = cluster.unguarded_snapshot();
    let mut found = Vec::new();
    for key in cache.unreadable.keys() {
        found.push(format!("the record {key} is unreadable"));
    }
    for host in cache
        .hosts
        .keys()
        .filter(|host| !cluster.is_reporting(host))
    {
        found.push(format!(
            "{host} does not report, and must be started or removed"
        ));
    }

    // The upgrade moves primaries, and no primary can move to a host in maintenance.
    for (name, host) in &cache.hosts {
        if host.status.phase == HostPhase::Maintenance {
            found.push(format!(
                "{name} is in maintenance, and must be returned to service"
            ));
        }
    }

    // The control server on a host whose etcd member does not vote would never become ready after a restart.
    for (host, seen) in &cluster.observed().agents {
        if let Some(member) = &seen.report.member
            && !member.is_voting()
        {
            found.push(format!("the etcd member of {host} is {}", member.state));
        }
    }

    for unit in cache.units.values() {
        let status = &unit.status;
        let mut standbys = status.placement.keys().filter(|dc| **dc != status.home);
        let is_healthy =
            status.phase == Phase::Serving && standbys.all(|dc| is_streaming(cluster, unit, dc));

        if !is_healthy && status.phase != Phase::Initializing {
            found.push(format!(
                "{} is not serving with all its standbys",
                unit.path()
            ));
        }

        let observed = ObservedState::of(cluster, unit);
        let primary = observed.fresh_report(&status.home);
        if let Some(table) = primary.and_then(|report| report.unlogged_tables.first()) {
            found.push(format!(
                "{} cannot move until its table {table} is logged",
                unit.path()
            ));
        }
    }

    // Other platform operations, such as a key rotation or a drain, also restart processes and move units. A rotation
    // in its overlap step is ignored, because it can idle there for weeks.
    for other in cache.operations.values() {
        let is_running = other.status.state == OperationState::Running && !record::is_check(other);
        let is_idle = other
            .status
            .step
            .as_ref()
            .is_some_and(|step| step.name == "overlap");
        if is_running && !is_idle && other.scope().is_platform() && other.id() != own.id() {
            found.push(format!("{} is in progress", other.name()));
        }
    }

    found
}

/// Describes the effects of an upgrade that clients will notice: downtime of units and applications on a single host.
fn warnings(cluster: &Cluster) -> Vec<String> {
    let cache = cluster.unguarded_snapshot();
    let mut found = Vec::new();
    for unit in cache.units.values() {
        if unit.status.placement.len() == 1 {
            found.push(format!(
                "{} has no standby, so it is unreachable while its gateway restarts",
                unit.path()
            ));
        }
    }

    for application in cache.applications.values() {
        if application.status.placement.len() == 1 || application.spec.is_singleton() {
            found.push(format!(
                "{} runs on one host, so it is down while it restarts",
                application.path()
            ));
        }
    }

    found
}

/// Asks every host which builds of Dujiang are installed there. Returns `None` until every host has answered.
async fn installed_builds(
    cluster: &Cluster,
    operation: &Operation,
) -> ApiResult<Option<InstalledBuilds>> {
    let cache = cluster.unguarded_snapshot();
    let hosts = cache.hosts.keys().cloned().collect();
    let Some(task) =
        tasks::assign(cluster, operation, "preflight", hosts, Work::ListBuilds).await?
    else {
        return Ok(None);
    };

    let mut installed = InstalledBuilds::new();
    for host in cache.hosts.keys() {
        let builds = match tasks::state(cluster, host, &task) {
            TaskState::Succeeded(builds) => {
                tolerant::from_value(&builds).map_err(ApiError::internal)?
            }
            TaskState::Failed(cause) => return Err(rejected(format!("{host}: {cause}"))),
            TaskState::Blocked(_) | TaskState::Running(_) => return Ok(None),
        };
        installed.insert(host.clone(), builds);
    }

    Ok(Some(installed))
}

/// Chooses the version to upgrade to: the requested version, else the target of an unfinished upgrade, else the newest
/// version on any host. Fails unless every host has both the chosen and the current version installed.
fn select(
    platform: &PlatformVersion,
    requested: Option<&str>,
    installed: &InstalledBuilds,
) -> ApiResult<String> {
    let builds = || installed.values().flatten();
    let newest = builds()
        .map(|build| build.version.as_str())
        .max_by_key(|name| (version::parse(name).ok(), *name != platform.current));
    let target = requested
        .or(platform.target.as_deref())
        .or(newest)
        .unwrap_or(&platform.current);

    // The current version must be installed too, because a rollback needs it.
    for needed in [target, platform.current.as_str()] {
        let lacking = installed
            .iter()
            .filter(|(_, builds)| builds.iter().all(|build| build.version != needed))
            .map(|(host, _)| host);
        let lacking = join(lacking);

        if !lacking.is_empty() {
            return Err(rejected(format!(
                "dujiang {needed} is missing or does not start on {lacking}; install its package there, or see the agent's log"
            )));
        }
    }

    for build in builds().filter(|build| build.version == target) {
        platform.check_build(build).map_err(rejected)?;
    }
    Ok(target.to_owned())
}
