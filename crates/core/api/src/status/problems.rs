//! Finds the problems of the applications, units and backups in a status, and summarizes them.

use dujiang_types::Scope;
use jiff::{SignedDuration, Timestamp};

use crate::application::ApplicationSpec;
use crate::service::ServiceSpec;
use crate::status::summary::{Problem, Subject, Summary};
use crate::status::verdict::{Health, NextStep, Remedy};
use crate::status::{
    ApplicationState, ApplicationView, BackedUpData, BackupFault, Status, UnitView,
};
use crate::storage::bucket::BucketSpec;
use crate::storage::cache::DurableCacheSpec;
use crate::storage::replicated_volume::ReplicatedVolumeSpec;
use crate::unit::{
    DATA_INTACT, Durability, FENCE_MATCHES, LINEAGE_RECORDED, LOGICAL_REPLICATION, PLACED, Phase,
    UnverifiedInterval, VERSIONS_MATCH, WAVES_MATCH,
};
use crate::{ConditionStatus, Kind as _};

/// How long the standbys of a new or restarted unit may take to join its sync set, before their absence is a problem.
const JOIN_TIME_MAX: SignedDuration = SignedDuration::from_secs(60);

/// The conditions that a unit has only while its data needs attention, and that no other problem covers.
const DATA_FAULTS: [&str; 7] = [
    DATA_INTACT,
    FENCE_MATCHES,
    LINEAGE_RECORDED,
    LOGICAL_REPLICATION,
    PLACED,
    VERSIONS_MATCH,
    WAVES_MATCH,
];

impl Status {
    /// Removes the applications, units, backups and operations outside the scopes that `includes` accepts, and
    /// summarizes the rest.
    pub fn narrow(&mut self, includes: impl Fn(&Scope) -> bool) {
        self.applications.retain(|_, view| includes(&view.scope));
        self.units.retain(|_, view| includes(view.unit.scope()));
        self.backup_faults.retain(|fault| includes(&fault.scope));
        self.region_risks.retain(|risk| includes(&risk.scope));
        self.operations
            .retain(|operation| includes(operation.scope()));
        self.summary = Summary::of(self);
    }
}

impl Problem {
    /// A problem despite which customers are served.
    fn degraded(subject: Subject, id: &str, title: String, next: NextStep) -> Self {
        Self {
            subject,
            id: id.to_owned(),
            state: Health::Degraded,
            interrupts: false,
            starting: false,
            title,
            detail: String::new(),
            next,
        }
    }

    fn because(self, detail: &str) -> Self {
        Self {
            detail: detail.to_owned(),
            ..self
        }
    }

    /// Makes this problem an interruption of the service. The interruption has the given state, unless it is tolerated.
    fn interruption(self, state: Health, is_tolerated: bool) -> Self {
        Self {
            state: if is_tolerated {
                Health::Degraded
            } else {
                state
            },
            interrupts: true,
            ..self
        }
    }

    /// The position of this problem in the list: by state, then faults before starts, then interruptions first.
    fn rank(&self) -> (u8, bool, bool) {
        let state = match self.state {
            Health::Unavailable => 0,
            Health::Unknown => 1,
            Health::Degraded | Health::Healthy => 2,
        };
        (state, self.starting, !self.interrupts)
    }
}

impl Summary {
    /// Summarizes everything in `status`.
    pub fn of(status: &Status) -> Self {
        let units = || status.units.values();
        let applications = status.applications.iter();

        let mut problems: Vec<Problem> = leader_problem(status).into_iter().collect();
        // Among equally serious problems, a likely cause comes before its effects.
        problems.extend(silent_data_centers(status));
        problems.extend(units().filter_map(unit_problem));
        problems.extend(units().filter_map(|view| data_problem(view, status.at)));
        problems
            .extend(applications.filter_map(|(id, view)| application_problem(id.as_str(), view)));
        problems.extend(units().filter_map(backup_problem));
        problems.extend(status.backup_faults.iter().map(other_backup_problem));
        problems.extend(drained_data_centers(status));
        problems.sort_by_key(Problem::rank);

        let Some(worst) = problems.first() else {
            return Self {
                state: Health::Healthy,
                headline: healthy_headline(status),
                problems,
            };
        };

        let title = &worst.title;
        let mut headline = match worst.state {
            Health::Unavailable => format!("Some customers cannot be served: {title}"),
            Health::Unknown => format!("Some customers may not be served: {title}"),
            _ if problems.iter().any(|problem| problem.interrupts) => {
                format!("Service is limited: {title}")
            }
            _ => format!("Customers are served, but {title}"),
        };
        if units().any(UnitView::commits_in_one_region) {
            headline = format!(
                "{headline}; protection is reduced, because commits are in only one region"
            );
        }
        if problems.len() > 1 {
            headline = format!("{headline}; further problems: {}", problems.len() - 1);
        }

        Self {
            state: worst.state,
            headline,
            problems,
        }
    }
}

/// The headline of a platform without problems. A risk that follows from the configuration, such as asynchronous
/// replication, is no problem, but the headline must not deny the risk.
fn healthy_headline(status: &Status) -> String {
    let units: Vec<&UnitView> = status
        .units
        .values()
        .filter(|view| !view.suspended)
        .collect();
    let serving = match units.len() {
        0 if status.applications.is_empty() => return "No application is deployed".to_owned(),
        0 => return "All applications are serving".to_owned(),
        1 => "The unit is serving".to_owned(),
        count => format!("All {count} units are serving"),
    };

    let lossy = units.iter().find(|view| view.rpo.at_risk_bytes != Some(0));
    let stopping = units
        .iter()
        .find(|view| !view.rpo.automatic || view.rpo.obstacle.is_some());
    let risk = match (lossy, stopping) {
        (Some(view), _) => format!(
            "{} could lose data if {} fails",
            view.unit.path(),
            view.unit.status.home
        ),
        (None, Some(view)) => format!(
            "{} needs an operator if {} fails",
            view.unit.path(),
            view.unit.status.home
        ),
        (None, None) => match units.iter().find(|view| lacks_backup(view)) {
            Some(view) => format!("{} awaits its first backup", view.unit.path()),
            None => match status.region_risks.first() {
                Some(risk) => format!("the loss of {} could lose data", risk.region),
                None => "no data at risk".to_owned(),
            },
        },
    };

    format!("{serving}; {risk}")
}

fn lacks_backup(view: &UnitView) -> bool {
    let backups = view.backups.as_ref();
    backups.is_some_and(|backups| backups.last_at.is_none())
}

fn leader_problem(status: &Status) -> Option<Problem> {
    status.leader.is_empty().then(|| {
        let title = "the control plane has no leader".to_owned();
        let next = NextStep::runbook("NoLeader");
        Problem::degraded(Subject::ControlPlane, "", title, next)
            .interruption(Health::Unknown, false)
    })
}

fn unit_problem(view: &UnitView) -> Option<Problem> {
    let health = &view.health;
    let status = &view.unit.status;
    if health.state == Health::Healthy {
        return None;
    }

    let fault = health.fault.as_ref();
    let needs_operator = fault.is_some_and(|fault| fault.remedy == Remedy::Operator);
    let is_starting = status.phase == Phase::Initializing && !needs_operator;
    let is_moving = matches!(status.phase, Phase::Holding { .. } | Phase::Sealing { .. })
        || status.phase == Phase::Serving && status.handover().is_some();
    let is_moving = is_moving && !needs_operator;

    let name = view.unit.path();
    let title = match (health.state, health.shed_percent) {
        (_, Some(percent)) => {
            format!("{name} is overloaded, and rejects {percent}% of its requests")
        }
        (Health::Healthy | Health::Degraded, None) => format!("{name} has a fault"),
        _ if health.planned => format!("{name} is closed for a planned operation"),
        _ if is_starting => format!("{name} is starting"),
        _ if is_moving => format!("{name} holds its requests for a move"),
        (Health::Unavailable, None) => format!("requests to {name} cannot commit"),
        (Health::Unknown, None) => format!("requests to {name} are not known to commit"),
    };

    let next = fault.map_or_default(|fault| fault.next.clone());
    let problem = Problem {
        starting: is_starting,
        ..Problem::degraded(Subject::Unit, view.unit.id(), title, next)
    };
    let problem = problem.because(fault.map_or("", |fault| &fault.message));
    if health.is_serving() && health.shed_percent.is_none() {
        return Some(problem);
    }

    let is_tolerated =
        view.dev_test || view.suspended || health.planned || is_starting || is_moving;
    Some(problem.interruption(health.state, is_tolerated))
}

fn application_problem(id: &str, view: &ApplicationView) -> Option<Problem> {
    let ApplicationView {
        scope,
        ready,
        desired,
        ..
    } = view;
    let name = path(scope, &view.name);

    let (title, outage) = match view.state {
        // The problem of the closed unit names the cause.
        ApplicationState::Ready | ApplicationState::Closed => return None,
        ApplicationState::Reduced => (
            format!("{name} has only {ready} of {desired} instances ready"),
            None,
        ),
        ApplicationState::RolloutFailed => (format!("the rollout of {name} has failed"), None),
        ApplicationState::Starting => (format!("{name} is starting"), Some(Health::Degraded)),
        ApplicationState::Suspended => (
            format!("{name} is suspended, and serves nobody"),
            Some(Health::Degraded),
        ),
        ApplicationState::Unavailable => (
            format!("{name} has no ready instance"),
            Some(Health::Unavailable),
        ),
        ApplicationState::Unknown => (
            format!("no instance of {name} is known to be ready"),
            Some(Health::Unknown),
        ),
    };

    let logs = format!("dujiang app logs {} --scope {scope}", view.name);
    let next = NextStep::runbook("ApplicationNotServing").with_command(logs);
    let problem = Problem {
        starting: view.state == ApplicationState::Starting,
        ..Problem::degraded(Subject::Application, id, title, next).because(&view.detail)
    };
    Some(match outage {
        Some(state) => problem.interruption(state, view.dev_test),
        None => problem,
    })
}

/// The name by which users know a resource, as [`crate::Resource::path`] gives it.
fn path(scope: &Scope, name: &str) -> String {
    if scope.is_built_in() {
        name.to_owned()
    } else {
        scope.path_of(name)
    }
}

fn silent_data_centers(status: &Status) -> impl Iterator<Item = Problem> {
    let silent = status.agents.iter().filter(|(_, agents)| !agents.reporting);
    silent.map(|(dc, _)| {
        let title = format!("the data center {dc} is unreachable");
        let next = NextStep::runbook("DataCenterUnreachable");
        Problem::degraded(Subject::DataCenter, dc.as_str(), title, next)
    })
}

fn drained_data_centers(status: &Status) -> impl Iterator<Item = Problem> {
    status.drained.keys().map(|dc| {
        let title = format!("the data center {dc} is drained, and gets no new clients");
        let next = NextStep::command(format!("dujiang datacenter undrain {dc}"));
        Problem::degraded(Subject::Drain, dc.as_str(), title, next)
    })
}

/// The most serious problem of a unit's data: a loss, a fault of its integrity, or missing protection against a loss.
fn data_problem(view: &UnitView, now: Timestamp) -> Option<Problem> {
    let unit = &view.unit;
    let name = unit.path();
    let problem = |title, next| Problem::degraded(Subject::Data, unit.id(), title, next);

    let mut intervals = unit.status.unverified.iter();
    if intervals.any(UnverifiedInterval::is_unacknowledged_loss) {
        let losses = format!("dujiang unit losses {}", unit.arguments());
        let title = format!("{name} may have lost data");
        return Some(problem(title, NextStep::command(losses)));
    }

    let mut conditions = unit.status.conditions.iter();
    if let Some(fault) = conditions.find(|condition| DATA_FAULTS.contains(&condition.kind.as_str()))
    {
        let describe = format!("dujiang describe unit {}", unit.arguments());
        let title = format!("the database of {name} needs attention");
        return Some(problem(title, NextStep::command(describe)).because(&fault.reason));
    }

    let durability = &view.rpo.durability;
    let is_replicated = durability.fully_replicated == ConditionStatus::True;
    let promises_failover = unit.spec.durability == Durability::Synchronous;
    if !promises_failover || !view.health.is_serving() || is_replicated && view.rpo.automatic {
        return None;
    }

    let problem = if is_replicated {
        let title = format!("{name} cannot fail over automatically");
        problem(title, NextStep::runbook("AutomaticFailoverUnavailable")).because(&view.rpo.reason)
    } else {
        let title = format!("{name} is not fully replicated");
        problem(title, NextStep::runbook("DurabilityDegraded")).because(&durability.reason)
    };
    let is_new = now.duration_since(unit.status.since) < JOIN_TIME_MAX;
    Some(Problem {
        starting: is_new && view.replicas.values().all(|replica| replica.reporting),
        ..problem
    })
}

fn backup_problem(view: &UnitView) -> Option<Problem> {
    let backups = view.backups.as_ref()?;
    let unit = &view.unit;
    let name = unit.path();
    let problem = |title, next| Problem::degraded(Subject::Backups, unit.id(), title, next);
    let runbook = NextStep::runbook("BackupFailing");

    if let Some(cause) = &backups.fault {
        let title = format!("the backups of {name} are failing or damaged");
        let list = format!("dujiang db backups {}", unit.arguments());
        return Some(problem(title, NextStep::command(list)).because(cause));
    }
    if !backups.has_repository {
        let title = format!("{name} has no backup repository");
        let cause = format!(
            "no BackupRepository is named {}, so nothing is backed up",
            unit.spec.repository()
        );
        return Some(problem(title, runbook).because(&cause));
    }

    backups.overdue.then(|| {
        let title = match backups.last_at {
            Some(at) => format!("{name} has had no backup since {at:.0}"),
            None => format!("{name} has no backup yet"),
        };
        let backup = format!("dujiang db backup {}", unit.arguments());
        problem(title, runbook.with_command(backup))
    })
}

fn other_backup_problem(fault: &BackupFault) -> Problem {
    let name = path(&fault.scope, &fault.name);
    let (title, plural, runbook, command) = match fault.data {
        BackedUpData::Service => (
            format!("the backups of the service {name} are failing or overdue"),
            ServiceSpec::PLURAL,
            "ServiceBackupOverdue",
            format!("dujiang service backup {}", fault.name),
        ),
        BackedUpData::Members => (
            format!("the backups of the members of {name} are failing or overdue"),
            ApplicationSpec::PLURAL,
            "ServiceBackupOverdue",
            format!("dujiang service backup {}", fault.name),
        ),
        BackedUpData::Cache => (
            format!("the backups of the durable cache of {name} are failing or overdue"),
            DurableCacheSpec::PLURAL,
            "ServiceBackupOverdue",
            format!("dujiang app cache backup {}", fault.name),
        ),
        BackedUpData::Volume => (
            format!("the backups of the volume of {name} are failing or overdue"),
            ReplicatedVolumeSpec::PLURAL,
            "VolumeBackupOverdue",
            format!("dujiang app backup {}", fault.name),
        ),
        BackedUpData::Bucket => (
            format!("the backups of the bucket of {name} are failing or overdue"),
            BucketSpec::PLURAL,
            "BucketBackupOverdue",
            format!("dujiang app backup {}", fault.name),
        ),
        // The controller retries a disk's backup by itself, so the remedy starts from the list of backups.
        BackedUpData::Machine => (
            format!("the backups of the machine {name} are failing or overdue"),
            "machines",
            "DiskBackupStale",
            "dujiang get diskbackups".to_owned(),
        ),
        BackedUpData::Disk => (
            format!("the backups of the volume {name} are failing or overdue"),
            "volumes",
            "DiskBackupStale",
            "dujiang get diskbackups".to_owned(),
        ),
    };

    let command = format!("{command} --scope {}", fault.scope);
    let next = NextStep::runbook(runbook).with_command(command);
    let id = format!("{plural}/{}", fault.id);
    Problem::degraded(Subject::Backups, &id, title, next)
        .because(fault.failure.as_deref().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// A healthy platform with the unit `unit-1` and the application `mobile`.
    fn healthy() -> Value {
        let unit = json!({"apiVersion": "dujiang/v1", "kind": "Unit",
            "metadata": {"name": "unit-1", "scope": "union/core/production"},
            "spec": {"application": "shop", "home": "a", "replicas": ["a", "b"], "slots": ["0-16383"], "durability": "synchronous"},
            "status": {"epoch": 1, "home": "a", "phase": {"name": "serving"}, "claims": [], "reason": "", "since": "2026-01-05T10:00:00Z"}});

        json!({
            "at": "2026-01-05T12:00:00Z", "leader": "a", "revision": 1, "routing": 1, "gateways": {}, "operations": [],
            "agents": {"a": {"reporting": true, "instances": {}}},
            "applications": {"mobile": {"name": "mobile", "scope": "emei/web/production", "dev_test": false,
                "state": "ready", "ready": 2, "desired": 3}},
            "units": {"unit-1": {"unit": unit, "health": {"state": "healthy"}, "waiting": "", "replicas": {},
                "backups": {"has_repository": true, "overdue": false, "last_at": "2026-01-05T02:00:00Z"},
                "rpo": {"durability": {"fully_replicated": "True", "reason": ""}, "automatic": true, "at_risk_bytes": 0}}},
        })
    }

    /// The healthy platform after `changes`, each of which is a path separated by `/` and the new value.
    fn status(changes: &[(&str, Value)]) -> Status {
        let mut status = healthy();
        for (path, value) in changes {
            *path.split('/').fold(&mut status, |at, key| &mut at[key]) = value.clone();
        }
        serde_json::from_value(status).unwrap()
    }

    #[test]
    fn headline_is_the_worst_verdict_of_applications_units_and_backups() {
        use Health::{Degraded, Healthy, Unavailable, Unknown};
        let application = |state: &str| ("applications/mobile/state", json!(state));
        let health = |verdict: Value| ("units/unit-1/health", verdict);
        let archiving = || ("units/unit-1/backups/fault", json!("no space"));
        let no_backup = || ("units/unit-1/backups/last_at", json!(null));
        let fault = |data: &str| {
            let fault = json!({"data": data, "id": "orders", "name": "orders", "scope": "emei/web/production"});
            ("backup_faults", json!([fault]))
        };
        let drained = json!({"a": {"requested_by": "li", "at": "2026-01-05T11:00:00Z"}});

        #[rustfmt::skip]
        let cases = [
            (vec![], Healthy, "The unit is serving; no data at risk"),
            (vec![no_backup()], Healthy, "The unit is serving; unit-1 awaits its first backup"),
            (vec![("units/unit-1/rpo/at_risk_bytes", json!(null))], Healthy, "The unit is serving; unit-1 could lose data if a fails"),
            (vec![("units/unit-1/rpo/obstacle", json!("no standby"))], Healthy, "The unit is serving; unit-1 needs an operator if a fails"),
            (vec![("region_risks", json!([{"region": "west", "subject": "bucket", "id": "a", "name": "a", "scope": "emei/web/production",
                "cost": "since-backup"}]))], Healthy, "The unit is serving; the loss of west could lose data"),
            (vec![application("unavailable"), archiving()], Unavailable,
                "Some customers cannot be served: emei/web/production/mobile has no ready instance; further problems: 1"),
            (vec![application("unavailable"), ("applications/mobile/dev_test", json!(true))], Degraded,
                "Service is limited: emei/web/production/mobile has no ready instance"),
            (vec![application("suspended")], Degraded, "Service is limited: emei/web/production/mobile is suspended, and serves nobody"),
            (vec![application("reduced")], Degraded, "Customers are served, but emei/web/production/mobile has only 2 of 3 instances ready"),
            (vec![archiving()], Degraded, "Customers are served, but the backups of unit-1 are failing or damaged"),
            (vec![fault("service")], Degraded, "Customers are served, but the backups of the service emei/web/production/orders are failing or overdue"),
            (vec![fault("members")], Degraded, "Customers are served, but the backups of the members of emei/web/production/orders are failing or overdue"),
            (vec![no_backup(), ("units/unit-1/backups/overdue", json!(true))], Degraded, "Customers are served, but unit-1 has no backup yet"),
            (vec![("units/unit-1/backups/has_repository", json!(false))], Degraded, "Customers are served, but unit-1 has no backup repository"),
            (vec![("units/unit-1/rpo/automatic", json!(false))], Degraded, "Customers are served, but unit-1 cannot fail over automatically"),
            (vec![("drained", drained)], Degraded, "Customers are served, but the data center a is drained, and gets no new clients"),
            (vec![health(json!({"state": "unavailable"}))], Unavailable, "Some customers cannot be served: requests to unit-1 cannot commit"),
            (vec![health(json!({"state": "unknown"}))], Unknown, "Some customers may not be served: requests to unit-1 are not known to commit"),
            (vec![health(json!({"state": "unavailable", "planned": true})), application("closed")], Degraded,
                "Service is limited: unit-1 is closed for a planned operation"),
            (vec![health(json!({"state": "degraded", "shed_percent": 18}))], Degraded,
                "Service is limited: unit-1 is overloaded, and rejects 18% of its requests"),
        ];

        for (changes, state, headline) in cases {
            let summary = Summary::of(&status(&changes));
            assert_eq!((summary.state, &*summary.headline), (state, headline));
            assert_eq!(summary.is_ready(), state == Healthy, "{headline}");
        }
    }

    #[test]
    fn headline_says_when_commits_are_in_one_region() {
        let headline = |members: &[&str], required_acks: u8| {
            let place = |region| json!({"host": "h", "port": 1, "region": region});
            let placement = json!({"a": place("west"), "b": place("west"), "c": place("east")});
            let claim = json!({"epoch": 1, "primary": "a", "set": {"members": members, "required_acks": required_acks}});
            let status = status(&[
                ("agents/a/reporting", json!(false)),
                ("units/unit-1/unit/status/failure_domain", json!("region")),
                ("units/unit-1/unit/status/placement", placement),
                ("units/unit-1/unit/status/claims", json!([claim])),
            ]);
            Summary::of(&status).headline
        };

        let cause = "Customers are served, but the data center a is unreachable";
        let reduced =
            format!("{cause}; protection is reduced, because commits are in only one region");
        assert_eq!(headline(&["c"], 1), cause);
        assert_eq!(headline(&["b"], 1), reduced);
        assert_eq!(headline(&[], 0), reduced);
    }

    #[test]
    fn a_new_platform_is_ready_before_its_last_standby_but_not_before_its_applications() {
        let starting = [
            (
                "units/unit-1/rpo/durability/fully_replicated",
                json!("False"),
            ),
            ("at", json!("2026-01-05T10:00:05Z")),
        ];
        let summary = Summary::of(&status(&starting));
        assert_eq!(summary.state, Health::Degraded);
        assert!(summary.is_ready(), "{summary:?}");

        let two_hours_later = Summary::of(&status(&starting[..1]));
        assert!(!two_hours_later.is_ready());
        let application = [("applications/mobile/state", json!("starting"))];
        assert!(!Summary::of(&status(&application)).is_ready());
        assert!(!Summary::default().is_ready(), "nothing is known");
    }

    #[test]
    fn a_narrowed_status_does_not_mention_other_scopes() {
        let fault = json!({"data": "cache", "id": "mobile", "name": "mobile", "scope": "emei/web/production"});
        let mut status = status(&[
            ("applications/mobile/state", json!("unavailable")),
            ("backup_faults", json!([fault])),
        ]);
        status.narrow(Scope::is_built_in);

        assert_eq!(status.summary.problems, []);
        assert_eq!(status.summary.state, Health::Healthy);
    }
}
