//! The rules of `dujiang doctor`, which turn API responses into findings. A finding names what is wrong, and refers to
//! other commands for the error texts.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::ConditionStatus;
use dujiang_api::archive::ArchiveStatus;
use dujiang_api::config::Settings;
use dujiang_api::controller::ControllerView;
use dujiang_api::diagnosis::{Check, Finding, HostDiagnosis};
use dujiang_api::status::{HostView, Status, UnitView};
use dujiang_api::unit::{DATA_INTACT, Unit, VERSIONS_MATCH};
use dujiang_database::series::BACKUPS_INTACT;
use dujiang_types::HostId;
use dujiang_types::keys::{KeyList, RotationReason};
use dujiang_types::validation::join;

pub(super) const ARCHIVE: Check = Check("archive");
pub(super) const CONTROLLERS: Check = Check("controllers");
pub(super) const CONTROL_PLANE: Check = Check("control-plane");
pub(super) const KEYS: Check = Check("keys");
pub(super) const SETTINGS: Check = Check("settings");
const AGENT: Check = Check("agent");
const GATEWAYS: Check = Check("gateways");
const MEMBER: Check = Check("store-member");
const POSTGRES_VERSIONS: Check = Check("postgresql-versions");
const STORE: Check = Check("store");
const UNITS: Check = Check("units");
const VERSION: Check = Check("version");

/// The archive's conditions that cause only a warning when they are not met. Records are then still kept, but less
/// safely.
const OPTIONAL_CONDITIONS: [&str; 2] = ["Durable", "Locked"];

/// Runs the checks of `dujiang doctor` that need only the platform's status: the leader, the control store, units,
/// gateways, versions, agents and etcd members. If the status lists no host, as for a tenant's user, returns a single
/// finding that says "not examined".
pub(super) fn of_status(status: &Status) -> Vec<Finding> {
    // A tenant's status lists no hosts, and only a part of the rest.
    if status.hosts.is_empty() {
        return vec![CONTROL_PLANE.not_examined(
            "the status lists no host",
            "join one, or run this as an operator of the platform",
        )];
    }

    let leader = if status.leader.is_empty() {
        CONTROL_PLANE.failed("there is no leader", "follow the runbook NoLeader")
    } else {
        CONTROL_PLANE.passed(format!("the leader is {}", status.leader))
    };

    let mut findings = vec![leader, check_store(status)];
    findings.extend(check_units(status));
    findings.extend([check_gateways(status), check_version(status)]);

    for (name, host) in &status.hosts {
        findings.push(check_agent(host).on(name.as_str()));

        if let Some(member) = &host.member {
            let finding = if member.is_voting() {
                MEMBER.passed("it votes")
            } else {
                MEMBER.failed(
                    format!("its state is {}", member.state),
                    "follow the runbook StoreMemberDown",
                )
            };
            findings.push(finding.on(name.as_str()));
        }
    }

    findings
}

fn check_agent(host: &HostView) -> Finding {
    match &host.credential_problem {
        Some(problem) => AGENT.failed(problem, "follow the runbook CertificateExpiring"),
        None if host.reporting => AGENT.passed("it reports"),
        None => AGENT.failed(
            "it does not report",
            "join or start the host, and run `systemctl status dujiang` on it",
        ),
    }
}

fn check_store(status: &Status) -> Finding {
    if !status.unreadable.is_empty() {
        let detail = format!(
            "these records are unreadable: {}",
            join(status.unreadable.keys())
        );
        return STORE.failed(
            detail,
            "see the errors in `dujiang status`, and apply or delete each resource",
        );
    }

    let Some(store) = &status.store else {
        return STORE.not_examined("its size is not measured yet", "try again in a minute");
    };

    let detail = format!(
        "it uses {} of {} MiB",
        store.bytes >> 20,
        store.quota_bytes >> 20
    );
    match store.alarm {
        Some(_) => STORE.failed(detail, "follow the runbook StoreAlmostFull"),
        None => STORE.passed(detail),
    }
}

fn check_gateways(status: &Status) -> Finding {
    let data_centers = status.agents.keys();
    let unready = join(data_centers.flat_map(|dc| status.hosts_without_ready("gateway", dc)));

    if unready.is_empty() {
        GATEWAYS.passed("no agent reports a gateway that is not ready")
    } else {
        GATEWAYS.failed(
            format!("not ready on {unready}"),
            "follow the runbook UnitNotServing",
        )
    }
}

/// Describes a unit for a finding: its name and, if it has a fault, the failing part, the host and the remedy. The
/// fault's message is left out, because it may quote the application.
fn describe_unit(view: &UnitView) -> String {
    let name = view.unit.path();
    let Some(fault) = &view.health.fault else {
        return name;
    };

    let place = fault.host.as_ref().map(|host| format!(" on {host}"));
    format!(
        "{name} ({}{}; remedy: {})",
        fault.part,
        place.unwrap_or_default(),
        fault.remedy
    )
}

/// Checks that all units serve and are fully replicated. Returns one finding for each kind of problem, so that one
/// unit's problem never hides another unit's problem.
fn check_units(status: &Status) -> Vec<Finding> {
    let mut down = Vec::new();
    let mut down_in_dev_test = Vec::new();
    let mut faulty = Vec::new();
    let mut degraded = Vec::new();
    for view in status.units.values() {
        let group = match (view.health.is_serving(), view.dev_test) {
            (false, false) => &mut down,
            (false, true) => &mut down_in_dev_test,
            _ if view.health.fault.is_some() => &mut faulty,
            _ if view.rpo.durability.fully_replicated != ConditionStatus::True => &mut degraded,
            _ => continue,
        };
        group.push(describe_unit(view));
    }

    let mut findings = Vec::new();
    if !down.is_empty() {
        findings.push(UNITS.failed(
            format!("not known to serve: {}", join(down)),
            "follow the runbook UnitNotServing",
        ));
    }
    if !faulty.is_empty() {
        findings.push(UNITS.warning(
            format!("serving despite a fault: {}", join(faulty)),
            "follow the runbook UnitDegraded",
        ));
    }
    if !degraded.is_empty() {
        findings.push(UNITS.warning(
            format!("not fully replicated: {}", join(degraded)),
            "follow the runbook DurabilityDegraded",
        ));
    }

    let units: Vec<&Unit> = status.units.values().map(|view| &view.unit).collect();
    findings.extend(check_integrity(&units));

    // Developers break their applications every day, which says nothing about the platform.
    if !down_in_dev_test.is_empty() {
        let names = join(down_in_dev_test);
        findings.push(UNITS.warning(
            format!("not known to serve, in the zone dev-test: {names}"),
            "follow the runbook UnitNotServing",
        ));
    }

    if findings.is_empty() {
        let count = status.units.len();
        findings.push(UNITS.passed(format!("all {count} serve and are fully replicated")));
    }
    findings
}

/// Reports units that may serve but have an integrity problem: mismatched collation or extension versions, corrupt
/// data, or failing or damaged backups.
fn check_integrity(units: &[&Unit]) -> Vec<Finding> {
    let units_with = |kind: &str| {
        let affected = units.iter().filter(|unit| {
            let conditions = &unit.status.conditions;
            conditions.iter().any(|condition| condition.kind == kind)
        });
        join(affected.map(|unit| unit.path()))
    };

    let mut findings = Vec::new();
    let mismatched = units_with(VERSIONS_MATCH);
    if !mismatched.is_empty() {
        findings.push(UNITS.failed(
            format!("a replica has another version of a collation or an extension: {mismatched}"),
            "follow the runbook VersionMismatch",
        ));
    }

    let corrupt = units_with(DATA_INTACT);
    if !corrupt.is_empty() {
        findings.push(UNITS.failed(
            format!("a table or an index is corrupt: {corrupt}"),
            "follow the runbook DatabaseCorrupt",
        ));
    }

    // Only a warning: without a copy of the repository, the damage remains until the affected backups expire.
    let damaged = units_with(BACKUPS_INTACT);
    if !damaged.is_empty() {
        findings.push(UNITS.warning(
            format!("a backup or a WAL segment cannot be written, or is damaged or missing: {damaged}"),
            "see the cause in `dujiang status`, and follow the runbook BackupFailing or BackupDamaged",
        ));
    }

    findings
}

fn check_version(status: &Status) -> Finding {
    let Some(platform) = &status.version else {
        return VERSION.not_examined(
            "the platform's version is not recorded yet",
            "try again when there is a leader",
        );
    };

    let mut unknown = Vec::new();
    let mut skewed = Vec::new();
    for (name, host) in &status.hosts {
        match &host.version {
            Some(version) if host.reporting => {
                if !platform.allows(version) {
                    skewed.push(format!("{name} runs {version}"));
                }
            }
            _ => unknown.push(name),
        }
    }

    let current = &platform.current;
    if !skewed.is_empty() {
        VERSION.failed(
            format!("the platform runs {current}, but {}", join(skewed)),
            &format!(
                "install its package there, and run `dujiang platform upgrade --to {current}`"
            ),
        )
    } else if !unknown.is_empty() {
        VERSION.not_examined(
            format!("unknown for {}", join(unknown)),
            "start these hosts",
        )
    } else if let Some(target) = &platform.target {
        VERSION.warning(
            format!("the upgrade from {current} to {target} is not finalized"),
            "run `dujiang platform finalize` or `dujiang platform rollback`",
        )
    } else {
        VERSION.passed(format!("all hosts run {current}"))
    }
}

/// Checks that all hosts have the same default PostgreSQL release. Different major versions are a failure if a unit has
/// no version of its own: a new replica would use its host's default, and could not follow the primary.
pub(super) fn check_postgres_versions(
    status: &Status,
    diagnoses: &BTreeMap<HostId, HostDiagnosis>,
) -> Finding {
    let mut releases = BTreeSet::<&str>::new();
    let mut is_complete = true;
    for (name, host) in &status.hosts {
        match diagnoses
            .get(name)
            .and_then(|diagnosis| diagnosis.postgresql.as_deref())
        {
            Some(release) => releases.extend([release]),
            // The location of a witness is no data center.
            None if !status.agents.contains_key(&host.dc) => {}
            None => is_complete = false,
        }
    }

    let majors: BTreeSet<&str> = releases
        .iter()
        .filter_map(|release| release.split('.').next())
        .collect();
    let has_unpinned_unit = status
        .units
        .values()
        .any(|view| view.unit.version().is_none());
    let detail = format!("the hosts default to {}", join(&releases));
    let remedy = "install the same release on all hosts, and pin each unit to its release with `dujiang db upgrade`";

    if majors.len() > 1 && has_unpinned_unit {
        POSTGRES_VERSIONS.failed(detail, remedy)
    } else if releases.is_empty() || !is_complete {
        POSTGRES_VERSIONS.not_examined(
            "not every host has named its release",
            "resolve the findings of the hosts",
        )
    } else if releases.len() > 1 {
        POSTGRES_VERSIONS.warning(detail, remedy)
    } else {
        POSTGRES_VERSIONS.passed(detail)
    }
}

pub(super) fn check_settings(settings: Option<&Settings>) -> Finding {
    let remedy = "see the status in `dujiang get settings -o yaml`";
    let Some(settings) = settings.filter(|settings| !settings.status.servers.is_empty()) else {
        return SETTINGS.not_examined("no control server has reported on them", remedy);
    };

    let lagging = settings.status.servers.iter().filter(|(_, applied)| {
        applied.observed_generation < settings.metadata.generation || !applied.pending.is_empty()
    });
    let addresses = join(lagging.map(|(address, _)| address));
    if addresses.is_empty() {
        SETTINGS.passed("they are in effect")
    } else {
        SETTINGS.warning(format!("not fully in effect on {addresses}"), remedy)
    }
}

pub(super) fn check_controllers(controllers: &[ControllerView]) -> Finding {
    let failing = controllers
        .iter()
        .filter(|controller| controller.failing > 0);
    let names = join(failing.map(|controller| &controller.name));

    if names.is_empty() {
        CONTROLLERS.passed("none has a failing object")
    } else {
        CONTROLLERS.warning(
            format!("these have failing objects: {names}"),
            "see the errors in `dujiang controllers`",
        )
    }
}

pub(super) fn check_keys(keys: &KeyList) -> Vec<Finding> {
    let mut findings = Vec::new();
    for key in &keys.items {
        let Some(reason) = key.rotation_due else {
            continue;
        };

        let detail = format!("{} is due for rotation: {reason}", key.name);
        findings.push(if reason == RotationReason::Exposed {
            KEYS.failed(
                detail,
                "run `dujiang keys rotate --all --recovery-key-out FILE`",
            )
        } else {
            KEYS.warning(detail, &format!("run `dujiang keys rotate {}`", key.name))
        });
    }

    if findings.is_empty() {
        findings.push(KEYS.passed("no CA or other root key is due for rotation"));
    }
    findings
}

pub(super) fn check_archive(archive: &ArchiveStatus) -> Vec<Finding> {
    let remedy = "follow the advice of `dujiang store status`";
    let findings = archive.conditions.iter().map(|condition| {
        let detail = format!("the condition {} is {:?}", condition.kind, condition.status);
        match condition.status {
            ConditionStatus::True => ARCHIVE.passed(detail),
            _ if OPTIONAL_CONDITIONS.contains(&condition.kind.as_str()) => {
                ARCHIVE.warning(detail, remedy)
            }
            ConditionStatus::False => ARCHIVE.failed(detail, remedy),
            ConditionStatus::Unknown => ARCHIVE.not_examined(detail, remedy),
        }
    });

    findings.collect()
}

#[cfg(test)]
mod tests {
    use dujiang_api::Condition;
    use dujiang_api::diagnosis::Outcome;

    use super::*;

    const UNIT: &str = r#"{"apiVersion": "dujiang/v1", "kind": "Unit",
        "metadata": {"name": "unit-1", "scope": "union/core/production"},
        "spec": {"application": "shop", "home": "a", "replicas": ["a"], "slots": ["0-16383"], "durability": "synchronous"},
        "status": {"epoch": 1, "home": "a", "phase": {"name": "serving"}, "timing": "fast", "claims": [], "reason": "",
            "since": "2026-01-05T10:00:00Z"}}"#;

    #[test]
    fn warns_of_damaged_backups() {
        let mut unit: Unit = serde_json::from_str(UNIT).unwrap();
        assert_eq!(check_integrity(&[&unit]), []);

        unit.status.conditions.push(Condition {
            kind: BACKUPS_INTACT.to_owned(),
            status: ConditionStatus::False,
            reason: String::new(),
            since: jiff::Timestamp::UNIX_EPOCH,
        });
        let findings = check_integrity(&[&unit]);

        assert_eq!(findings.len(), 1);
        assert_eq!(findings[0].outcome, Outcome::Warning);
        assert!(findings[0].detail.ends_with("unit-1"), "{findings:?}");
        assert_eq!(
            findings[0].remedy.as_deref(),
            Some(
                "see the cause in `dujiang status`, and follow the runbook BackupFailing or BackupDamaged"
            )
        );
    }
}
