//! The rules of `dujiang doctor`, which turn API responses into findings. A finding names what is wrong, and refers to
//! other commands for the error texts.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::ConditionStatus;
use dujiang_api::backup::archive::ArchiveStatus;
use dujiang_api::settings::Settings;
use dujiang_api::status::controller::ControllerView;
use dujiang_api::status::diagnosis::{Check, Finding, HostDiagnosis};
use dujiang_api::status::summary::{Subject, Summary};
use dujiang_api::status::verdict::{Fault, Health, NextStep};
use dujiang_api::status::{HostView, Status, UnitView};
use dujiang_api::unit::{DATA_INTACT, Unit, VERSIONS_MATCH};
use dujiang_types::HostId;
use dujiang_types::keys::{KeyList, RotationReason};
use dujiang_types::validation::join;

pub(super) const ARCHIVE: Check = Check("archive");
pub(super) const CONTROLLERS: Check = Check("controllers");
pub(super) const CONTROL_PLANE: Check = Check("control-plane");
pub(super) const KEYS: Check = Check("keys");
pub(super) const SETTINGS: Check = Check("settings");
const AGENT: Check = Check("agent");
const APPLICATIONS: Check = Check("applications");
const BACKUPS: Check = Check("backups");
const DRAINS: Check = Check("drains");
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
    findings.extend(check_summary(&status.summary));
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

/// Describes a unit for a finding: its name and, if it has a fault, the failing part and the host. The fault's message is
/// left out, because it may quote the application.
fn describe_unit(view: &UnitView) -> String {
    let name = view.unit.path();
    let Some(fault) = &view.health.fault else {
        return name;
    };

    let place = fault.host.as_ref().map(|host| format!(" on {host}"));
    let share = view.health.shed_percent;
    let overload = share.map(|percent| format!("; overload rejects {percent}% of its requests"));
    format!(
        "{name} ({}{}{})",
        fault.part,
        place.unwrap_or_default(),
        overload.unwrap_or_default()
    )
}

/// Checks that all units serve, are fully replicated and would survive the loss of their homes. Returns one finding for
/// each kind of problem and each remedy, so that one unit's problem never hides another unit's problem.
fn check_units(status: &Status) -> Vec<Finding> {
    // The key is whether the finding is only a warning, the problem, and the remedy.
    let mut groups = BTreeMap::<(bool, &str, String), Vec<String>>::new();
    for view in status.units.values() {
        let health = &view.health;
        let advice = || {
            let fault = health.fault.as_ref();
            fault.map_or_else(|| NextStep::default().to_string(), Fault::advice)
        };

        let key = match (health.is_serving(), view.dev_test) {
            (false, _) if health.planned => (true, "closed for a planned operation", advice()),
            (false, false) => (false, "not known to serve", advice()),
            // Developers break their applications every day, which says nothing about the platform.
            (false, true) => (true, "not known to serve, in the zone dev-test", advice()),
            _ if health.fault.is_some() => (true, "serving despite a fault", advice()),
            _ if view.rpo.durability.fully_replicated != ConditionStatus::True => (
                true,
                "not fully replicated",
                "follow the runbook DurabilityDegraded".to_owned(),
            ),
            _ if !view.rpo.automatic || view.rpo.obstacle.is_some() => (
                true,
                "would stop with the loss of its home, until operators act",
                "see the cause in `dujiang status`, and follow the runbook AutomaticFailoverUnavailable"
                    .to_owned(),
            ),
            _ => continue,
        };
        groups.entry(key).or_default().push(describe_unit(view));
    }

    let mut findings = Vec::new();
    for ((is_warning, problem, remedy), units) in groups {
        let detail = format!("{problem}: {}", join(units));
        findings.push(if is_warning {
            UNITS.warning(detail, &remedy)
        } else {
            UNITS.failed(detail, &remedy)
        });
    }

    let units: Vec<&Unit> = status.units.values().map(|view| &view.unit).collect();
    findings.extend(check_integrity(&units));

    if findings.is_empty() {
        let count = status.units.len();
        findings.push(UNITS.passed(format!("all {count} serve and are fully replicated")));
    }
    findings
}

/// Reports the summary's problems of applications, backups and drained data centers. A problem's detail is left out,
/// because it may quote an application.
fn check_summary(summary: &Summary) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (subject, check, passed) in [
        (
            Subject::Application,
            APPLICATIONS,
            "all have their instances",
        ),
        (
            Subject::Backups,
            BACKUPS,
            "none is failing, damaged or overdue",
        ),
        (Subject::Drain, DRAINS, "no data center is drained"),
    ] {
        let before = findings.len();
        for problem in summary.problems.iter().filter(|one| one.subject == subject) {
            let remedy = problem.next.to_string();
            findings.push(if problem.state == Health::Degraded {
                check.warning(&problem.title, &remedy)
            } else {
                check.failed(&problem.title, &remedy)
            });
        }

        if summary.headline.is_empty() {
            let cause = "the control server sends no summary";
            findings.push(check.warning(cause, "finish the upgrade of the platform"));
        } else if findings.len() == before {
            findings.push(check.passed(passed));
        }
    }

    findings
}

/// Reports units that may serve but have an integrity problem: mismatched collation or extension versions, or corrupt
/// data.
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
    use dujiang_api::status::diagnosis::Outcome;
    use serde_json::{Value, json};

    use super::*;

    /// The findings that do not pass, for a platform whose only unit has this health and these backups.
    fn findings(health: &Value, backups: &Value) -> Vec<(Outcome, String, String)> {
        let unit = json!({"apiVersion": "dujiang/v1", "kind": "Unit",
            "metadata": {"name": "unit-1", "scope": "union/core/production"},
            "spec": {"application": "shop", "home": "a", "replicas": ["a"], "slots": ["0-16383"], "durability": "synchronous"},
            "status": {"epoch": 1, "home": "a", "phase": {"name": "serving"}, "claims": [], "reason": "", "since": "2026-01-05T10:00:00Z"}});
        let mut status: Status = serde_json::from_value(json!({
            "at": "2026-01-05T12:00:00Z", "leader": "a", "revision": 1, "routing": 1, "agents": {}, "gateways": {}, "operations": [],
            "units": {"unit-1": {"unit": unit, "health": health, "backups": backups, "waiting": "", "replicas": {},
                "rpo": {"durability": {"fully_replicated": "True", "reason": ""}, "automatic": true}}},
        }))
        .unwrap();
        status.summary = Summary::of(&status);

        let mut findings = check_units(&status);
        findings.extend(check_summary(&status.summary));
        findings
            .into_iter()
            .filter_map(|finding| Some((finding.outcome, finding.detail, finding.remedy?)))
            .collect()
    }

    #[test]
    fn reports_backups_overload_and_the_remedy_of_the_verdict() {
        let healthy = json!({"state": "healthy"});
        let intact = json!({"has_repository": true, "overdue": false});
        let fault = json!({"part": "instance", "message": "a secret", "remedy": "operator", "next": {"runbook": "RegionLoss"}});
        assert_eq!(findings(&healthy, &intact), []);

        #[rustfmt::skip]
        let cases = [
            (healthy, json!({"has_repository": true, "overdue": false, "fault": "a secret"}), Outcome::Warning,
                "the backups of unit-1 are failing or damaged", "run `dujiang db backups unit-1 --scope union/core/production`"),
            (json!({"state": "degraded", "shed_percent": 18, "fault": fault}), intact.clone(), Outcome::Warning,
                "serving despite a fault: unit-1 (instance; overload rejects 18% of its requests)", "follow the runbook RegionLoss"),
            (json!({"state": "unavailable", "fault": fault}), intact.clone(), Outcome::Failed,
                "not known to serve: unit-1 (instance)", "follow the runbook RegionLoss"),
            (json!({"state": "unavailable", "planned": true, "fault": fault}), intact, Outcome::Warning,
                "closed for a planned operation: unit-1 (instance)", "follow the runbook RegionLoss"),
        ];
        for (health, backups, outcome, detail, remedy) in cases {
            let expected = (outcome, detail.to_owned(), remedy.to_owned());
            assert_eq!(findings(&health, &backups), [expected]);
        }
    }
}
