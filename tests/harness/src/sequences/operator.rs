//! Performs steps through the control API, and judges the platform's health by its status alone.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use dujiang_api::application::ApplicationSpec;
use dujiang_api::operation::{Move, Operation, OperationSpec, OperationState};
use dujiang_api::status::Status;
use dujiang_api::unit::migration::{Migration, MigrationSetSpec};
use dujiang_api::unit::{FENCE_MATCHES, LINEAGE_RECORDED, RESTORED, Unit, UnitSpec};
use dujiang_client::{Client, Error, Method};
use dujiang_database::operation::{
    BackupDatabase, FORMER_HOSTS, FinalizeUpgrade, MigrateDatabase, MigrationPlan,
    RestoreApplication, RollBackUpgrade, SplitUnit, UpgradeDatabase,
};
use dujiang_database::report::{BackupStatus, DatabaseView};
use dujiang_types::{AppId, Revision, SlotRange, UnitId};
use jiff::{SignedDuration, Timestamp};
use tokio::runtime::{Builder, Runtime};

use super::step::{Fault, Step, migration, slot};
use super::workload::Workload;

const TIMEOUT: Duration = Duration::from_secs(120);
/// An operation may wait for space instead of failing, so a full disk is freed after this time.
const FULL_DISK_MAX: SignedDuration = SignedDuration::from_secs(5);
const LOCK_TIMEOUT_MS: u32 = 2_000;
const ORIGIN_LABEL: &str = "dujiang/recover-from";

/// The platform's reason for rejecting a step or for its failure. The step must then have changed no data.
pub(super) type Refusal = Box<dyn std::error::Error + Send + Sync>;

/// Runs a future on the runtime that all sequences share, which keeps its spawned tasks running afterwards.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
        Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap()
    });

    let erased: Pin<Box<dyn Future<Output = T> + '_>> = Box::pin(future);
    RUNTIME.block_on(erased)
}

/// A control plane with its hosts, and the actions that a sequence performs on them outside the API, such as failing a
/// primary.
pub trait Deployment {
    /// The application under test.
    fn workload(&mut self) -> &mut dyn Workload;

    /// The clients of two operators: the first requests operations, and the second approves them.
    fn clients(&self) -> (Client, Client);

    /// The platform's time.
    fn now(&self) -> Timestamp;

    /// Lets time pass between two polls.
    fn pause(&self);

    /// Makes the primaries archive their WAL, if time alone does not.
    fn expire_archive_timeout(&self) {}

    /// Waits until every unit serves with all its standbys.
    fn await_replicated(&self);

    /// Makes a unit's primary fail, and lets that replica return after the unit's epoch has ended.
    fn fail_primary(&mut self, unit: &Unit);

    /// Stops the platform cleanly, and starts it.
    fn restart(&mut self);

    /// Replaces the platform by a new platform that has only the old root keys, backup repository and first manifest.
    /// The application's data is not restored yet.
    fn replace_platform(&mut self);

    /// Makes the preparations that `fault` needs, which may include a restart of the platform.
    fn prepare_fault(&mut self, _fault: Fault) {}

    /// Fills or frees a disk or the repository.
    fn set_full(&mut self, fault: Fault, is_full: bool);
}

/// Performs the steps of a sequence on a deployment through the control API, as a human operator would.
pub struct Operator {
    deployment: Box<dyn Deployment>,
    application: AppId,
    /// The PostgreSQL release to which upgrade steps upgrade a unit.
    next_version: &'static str,
    requester: Client,
    approver: Client,
    migrations: MigrationSetSpec,
    fault: Option<Fault>,
}

fn has_condition(unit: &Unit, kind: &str) -> bool {
    unit.status
        .conditions
        .iter()
        .any(|condition| condition.kind == kind)
}

fn id_of(unit: &Unit) -> UnitId {
    UnitId::new(unit.id()).unwrap()
}

impl Operator {
    /// Takes over a deployment whose only application is `application`, and waits until the application is healthy.
    pub fn new(
        deployment: Box<dyn Deployment>,
        application: &str,
        next_version: &'static str,
    ) -> Self {
        let (requester, approver) = deployment.clients();
        let operator = Self {
            deployment,
            application: application.parse().unwrap(),
            next_version,
            requester,
            approver,
            migrations: MigrationSetSpec::default(),
            fault: None,
        };

        operator.await_healthy();
        operator
    }

    /// Adds a migration to the application's set, and applies the set to all units.
    fn migrate(&mut self, migration: Migration) -> Result<(), Refusal> {
        self.migrations.migrations.push(migration);
        let plan = MigrationPlan {
            application: self.application.clone(),
            revision: self.upload_migrations(),
            lock_timeout_ms: LOCK_TIMEOUT_MS,
        };

        self.run_on_all(&|database| {
            OperationSpec::new(&MigrateDatabase {
                database,
                plan: plan.clone(),
            })
        })
    }

    fn upload_migrations(&self) -> Revision {
        let sets = self.requester.resources::<MigrationSetSpec>();
        let document = BTreeMap::from([("spec", &self.migrations)]);
        let stored = block_on(sets.put(self.application.as_str(), &document, None));
        stored.unwrap().metadata.revision
    }

    fn units(&self) -> Vec<Unit> {
        let status: Status = block_on(self.requester.get("/v1/status")).unwrap();
        status.units.into_values().map(|view| view.unit).collect()
    }

    fn owner(&self, number: u16) -> Unit {
        self.units()
            .into_iter()
            .find(|unit| unit.spec.owns(slot(number)))
            .unwrap()
    }

    /// Waits until every unit, other than the leftover of a failed transfer, meets a condition.
    fn await_units(&self, goal: &str, condition: &dyn Fn(&Unit, &DatabaseView) -> bool) {
        let started = Instant::now();
        loop {
            let units = self.units();
            let views: BTreeMap<UnitId, DatabaseView> =
                block_on(self.requester.get("/v1/database-status")).unwrap();
            let is_pending = |unit: &&Unit| {
                !unit.is_transfer_target()
                    && views
                        .get(&id_of(unit))
                        .is_none_or(|view| !condition(unit, view))
            };
            let Some(unit) = units.iter().find(is_pending) else {
                return;
            };

            assert!(
                started.elapsed() < TIMEOUT,
                "{} is never {goal}: {:?} {:?}",
                unit.name(),
                unit.status,
                views.get(&id_of(unit))
            );
            self.deployment.pause();
        }
    }

    fn await_healthy(&self) {
        self.deployment.await_replicated();
        self.await_units("healthy", &|unit, view| {
            let reports = view.replicas.values();
            let current = reports.filter(|report| {
                report.version.is_some() && report.revision >= unit.metadata.revision
            });

            current.count() == unit.spec.replicas.len()
                && view.backups().is_some()
                && !unit.status.holds()
                && !has_condition(unit, FENCE_MATCHES)
                && (self.fault.is_some() || !has_condition(unit, LINEAGE_RECORDED))
        });
    }

    fn submit(&self, spec: &OperationSpec) -> Result<Operation, Refusal> {
        let mut response = block_on(self.requester.post::<Operation>("/v1/operations", spec));
        if let Ok(operation) = &response
            && operation.status.state == OperationState::Awaiting
        {
            let path = format!("/v1/operations/{}/approve", operation.name());
            response = block_on(self.approver.request(Method::POST, &path).json());
        }

        match response {
            Err(Error::Problem(problem)) => Err(problem.detail.into()),
            other => Ok(other.unwrap()),
        }
    }

    fn free_disk(&mut self) {
        if self.fault == Some(Fault::FullDisk) {
            self.set_fault(None);
        }
    }

    fn await_outcome(&mut self, mut operation: Operation) -> Result<(), Refusal> {
        let path = format!("/v1/operations/{}", operation.name());
        let started = Instant::now();
        let freed_at = self.deployment.now() + FULL_DISK_MAX;

        while !operation.status.state.is_finished() {
            assert!(
                started.elapsed() < TIMEOUT,
                "the operation never ends: {operation:?}"
            );
            if self.deployment.now() > freed_at {
                self.free_disk();
            }

            self.deployment.pause();
            operation = block_on(self.requester.get(&path)).unwrap();
        }

        if operation.status.state == OperationState::Succeeded {
            return Ok(());
        }
        let events = operation.status.events.into_iter();
        let reasons: Vec<String> = events.map(|event| event.reason).collect();
        Err(reasons.join(" | ").into())
    }

    fn run(&mut self, spec: &OperationSpec) -> Result<(), Refusal> {
        let operation = self.submit(spec)?;
        self.await_outcome(operation)
    }

    /// Runs an operation on each unit with slots at once, and waits for all of them.
    fn run_on_all(&mut self, spec: &dyn Fn(UnitId) -> OperationSpec) -> Result<(), Refusal> {
        let mut units = self.units();
        units.retain(|unit| !unit.spec.slots.is_empty());
        let submitted: Vec<_> = units
            .iter()
            .map(|unit| self.submit(&spec(id_of(unit))))
            .collect();

        let mut result = Ok(());
        for response in submitted {
            result = result.and(response.and_then(|operation| self.await_outcome(operation)));
        }
        result
    }

    fn restore(&self, time: Option<Timestamp>, only: Option<u16>) -> OperationSpec {
        OperationSpec::new(&RestoreApplication {
            application: self.application.clone(),
            time,
            only: only.map(|number| id_of(&self.owner(number))),
            source: None,
            without_replaced: false,
            keep_schema: false,
            migrate: true,
            keep_volume: false,
            restore_volume: false,
            keep_bucket: false,
            restore_deleted_objects: false,
            omit_deleted_objects: false,
            keep_cache: false,
            final_backup: None,
            fenced: vec![FORMER_HOSTS.to_owned()],
        })
    }

    /// Labels a unit with the lineage that its restore should continue, if the unit asks for that choice because the
    /// platform was restored before.
    fn choose_origin(&self, unit: &Unit, uid: &str) {
        let mut conditions = unit.status.conditions.iter();
        if conditions.any(|condition| condition.reason.contains(ORIGIN_LABEL))
            && !unit.metadata.labels.contains_key(ORIGIN_LABEL)
        {
            let mut labelled = unit.clone();
            labelled
                .metadata
                .labels
                .insert(ORIGIN_LABEL.to_owned(), uid.to_owned());

            // After a conflict with a controller, the next poll repeats the write.
            let units = self.requester.resources::<UnitSpec>();
            if let Err(error) = block_on(units.put(unit.name(), &labelled, None)) {
                eprintln!("cannot label {}: {error}", unit.name());
            }
        }
    }

    fn replace_platform(&mut self) {
        let lost = block_on(
            self.requester
                .resources::<ApplicationSpec>()
                .get(self.application.as_str()),
        )
        .unwrap();
        self.deployment.replace_platform();
        (self.requester, self.approver) = self.deployment.clients();

        // The data is missing, so status must say so.
        self.await_units("shown as awaiting its restore", &|unit, view| {
            assert!(
                unit.status.holds(),
                "{} serves without its data",
                unit.name()
            );
            self.choose_origin(unit, &lost.metadata.uid);

            let mut conditions = unit.status.conditions.iter();
            view.replicas.len() == unit.spec.replicas.len()
                && conditions.any(|condition| {
                    condition.kind == RESTORED && condition.reason.contains("app restore")
                })
        });
        self.upload_migrations();
    }

    fn execute(&mut self, step: Step) -> Result<(), Refusal> {
        let spec = match step {
            Step::Write => return Ok(()),
            Step::Failover(number) => {
                let unit = self.owner(number);
                self.deployment.fail_primary(&unit);
                return Ok(());
            }
            Step::Stop => {
                self.deployment.restart();
                (self.requester, self.approver) = self.deployment.clients();
                return Ok(());
            }
            Step::Migrate(number) => return self.migrate(migration(number)),
            Step::Backup => {
                return self.run_on_all(&|database| {
                    OperationSpec::new(&BackupDatabase {
                        database,
                        full: false,
                    })
                });
            }
            Step::Move(number) => {
                let unit = self.owner(number);
                let standby = unit
                    .spec
                    .replicas
                    .iter()
                    .find(|dc| **dc != unit.status.home);
                OperationSpec::new(&Move {
                    unit: id_of(&unit),
                    to: standby.unwrap().clone(),
                })
            }
            Step::Split(number) => {
                let unit = self.owner(number);
                let moved = SlotRange {
                    first: slot(number),
                    last: unit.spec.slots[0].last,
                };
                OperationSpec::new(&SplitUnit {
                    database: id_of(&unit),
                    into: None,
                    slots: vec![moved],
                    home: None,
                })
            }
            Step::Upgrade(number) => OperationSpec::new(&UpgradeDatabase {
                database: id_of(&self.owner(number)),
                version: self.next_version.to_owned(),
            }),
            Step::Rollback(number) => OperationSpec::new(&RollBackUpgrade {
                database: id_of(&self.owner(number)),
            }),
            Step::Finalize(number) => OperationSpec::new(&FinalizeUpgrade {
                database: id_of(&self.owner(number)),
            }),
            Step::Restore(point) => self.restore(Some(point.time), None),
            Step::RestoreUnit(number, point) => self.restore(Some(point.time), Some(number)),
            Step::RestorePlatform(point) => {
                self.replace_platform();
                let spec = self.restore(point.map(|point| point.time), None);
                self.run(&spec)
                    .expect("a restored platform restores its application");
                return Ok(());
            }
        };

        self.run(&spec)
    }
}

/// The operations that the runner of a sequence calls.
impl Operator {
    /// The application under test.
    pub(super) fn workload(&mut self) -> &mut dyn Workload {
        self.deployment.workload()
    }

    /// Performs a step. Whatever its outcome, returns when status says that all units serve.
    pub(super) fn perform(&mut self, step: Step) -> Result<(), Refusal> {
        let outcome = self.execute(step);
        self.free_disk();
        self.await_healthy();
        outcome
    }

    /// Waits until the first backup of every unit has finished, and returns the current time, to which all units can
    /// then be restored.
    pub(super) fn restorable_time(&mut self) -> Timestamp {
        // The end of a backup is rounded up to a second.
        self.await_units("backed up", &|unit, view| {
            let first = view
                .backups()
                .and_then(|status| status.series.as_ref()?.backups.first());
            unit.spec.slots.is_empty()
                || first.is_some_and(|backup| backup.finished_at < self.deployment.now())
        });
        self.deployment.now()
    }

    /// Waits until status says that the repository has every commit so far.
    pub(super) fn await_archived(&mut self) {
        let now = self.deployment.now();
        self.deployment.expire_archive_timeout();
        self.await_units("archived", &|unit, view| {
            view.backups().and_then(BackupStatus::restorable_until) >= Some(now)
                && !has_condition(unit, LINEAGE_RECORDED)
        });
    }

    /// Waits until status says that backups fail.
    pub(super) fn await_backup_failure(&mut self) {
        self.await_units("shown with failing backups", &|unit, view| {
            unit.spec.slots.is_empty()
                || view.backups().is_some_and(|status| status.error.is_some())
        });
    }

    /// Starts a fault, or ends the current one.
    pub(super) fn set_fault(&mut self, fault: Option<Fault>) {
        if let Some(ended) = std::mem::replace(&mut self.fault, fault) {
            self.deployment.set_full(ended, false);
        }
        if let Some(started) = fault {
            self.deployment.prepare_fault(started);
            self.await_healthy();
            self.deployment.set_full(started, true);
        }
    }
}
