//! Carries out the tasks of the host's assignment.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::storage::object_store::OBJECT_STORE;
use dujiang_assignment::{StorageReport, Work};
use dujiang_client::EndpointTasks;
use dujiang_client::tasks::{Executor, TaskError, TaskHandle, TaskRunner, WorkReporter};
use dujiang_database::command::Command;
use dujiang_database::report::DatabaseReport;
use dujiang_service::control_servers::RELOAD_INTERVAL;
use dujiang_service::lock;
use dujiang_types::UnitId;
use futures_util::future::BoxFuture;
use serde_json::{Value, to_value};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::{builds, command, dumps, preflight, service_member, session, upgrade};
use crate::assignment::ResourceCache;
use crate::drill::faults;
use crate::instances::sandboxed;
use crate::shared::Shared;

/// How often a command looks for its replica while that is not open.
const REPLICA_POLL: Duration = Duration::from_millis(100);

/// Runs the tasks of the host's assignment and reports their state, until the assignment cache closes. This work shares
/// neither a thread nor a connection with lease renewal.
pub(crate) async fn run(shared: Arc<Shared>, mut resources: watch::Receiver<ResourceCache>) {
    let executor = HostExecutor {
        shared: Arc::clone(&shared),
        resources: resources.clone(),
    };
    let mut runner = TaskRunner::new(Arc::new(executor), shared.options.dir().join("tasks"));

    let mut reporters = EndpointTasks::default();
    resources.mark_changed();
    loop {
        reporters.update(&shared.control, |client| {
            let requested = Arc::clone(&shared.servers.get(client.endpoint()).needs_work_report);
            WorkReporter::new(&runner, client, &shared.options.host, &shared.session).run(requested)
        });

        let Ok(changed) = tokio::time::timeout(RELOAD_INTERVAL, resources.changed()).await else {
            continue;
        };
        if changed.is_err() {
            return;
        }

        let current = resources.borrow_and_update().clone();
        if current.synced {
            runner.apply(&current.tasks).await;
        }
    }
}

struct HostExecutor {
    shared: Arc<Shared>,
    resources: watch::Receiver<ResourceCache>,
}

impl Executor for HostExecutor {
    fn execute<'a>(
        &'a self,
        work: &'a Work,
        task: &'a TaskHandle,
    ) -> BoxFuture<'a, Result<Value, TaskError>> {
        if matches!(work, Work::ResolveBranch { .. } | Work::Build { .. }) {
            let resources = self.resources.borrow().clone();
            self.shared
                .builds
                .set_production(resources.platform.is_production);
            if let Some(refusal) = sandboxed::refusal(&resources) {
                return Box::pin(async move { Err(refusal.into()) });
            }
        }

        match work {
            Work::Database { unit, command } => Box::pin(self.run_command(unit, command, task)),
            Work::Dump(dump) => {
                let declared = dumps::declared_options(&self.resources.borrow(), &dump.unit);
                Box::pin(dumps::run(&self.shared, dump, declared, task))
            }
            Work::Volume(request) => {
                let store = self
                    .resources
                    .borrow()
                    .object_stores
                    .get(OBJECT_STORE)
                    .cloned();
                Box::pin(crate::volume::run_task(
                    &self.shared.options,
                    store,
                    request,
                    task,
                ))
            }
            Work::Member(request) => Box::pin(service_member::run(&self.shared, request, task)),
            Work::ResolveBranch { pipeline } => {
                Box::pin(builds::resolve(&self.shared, pipeline, task))
            }
            Work::Build { pipeline, run, .. } => {
                Box::pin(builds::build(&self.shared, pipeline, run, task))
            }
            Work::Command(request) => Box::pin(command::run(
                &self.shared.options,
                &self.shared.commands,
                request,
                task,
            )),
            Work::Session(request) => {
                let resources = self.resources.borrow();
                let current = resources.applications.get(&request.application);
                if current.is_none_or(|current| current.metadata.uid != request.application_uid) {
                    return Box::pin(async { Err("the application has left the host".into()) });
                }
                Box::pin(session::run(&self.shared, request, task))
            }
            Work::Preflight(check) => Box::pin(async move {
                let findings = Box::pin(preflight::run_check(
                    &self.shared,
                    &self.resources,
                    check,
                    task,
                ));
                Ok(to_value(findings.await)?)
            }),
            Work::ListBuilds => Box::pin(upgrade::list(&self.shared.options)),
            Work::SwitchVersion { version, unready } => Box::pin(upgrade::switch(
                &self.shared,
                &self.resources,
                version,
                unready,
                task,
            )),
            Work::RepairMember => Box::pin(self.shared.member.repair(task)),
            Work::Outage {
                environment,
                seconds,
            } => Box::pin(async move {
                let limit = Duration::from_secs((*seconds).into());
                let records = self.shared.options.dir().join("run");
                self.shared
                    .outages
                    .run(environment, limit, &records, task)
                    .await
            }),
            Work::Fault(fault) => Box::pin(async move {
                let shared = Arc::clone(&self.shared);
                let fault = fault.clone();
                let id = task.id().to_owned();

                spawn_blocking(move || faults::inject(&shared.options, id, fault)).await??;
                Ok(Value::Null)
            }),
        }
    }

    fn addresses(&self) -> Option<BTreeSet<IpAddr>> {
        crate::host::addresses::current()
    }

    fn storage(&self) -> Option<Arc<StorageReport>> {
        lock(&self.shared.observed.storage).clone()
    }

    fn databases(&self) -> BTreeMap<UnitId, DatabaseReport> {
        let handles = self.shared.handles().into_iter();
        handles
            .filter_map(|(unit, handle)| Some((unit, handle.maintenance()?.report()?)))
            .collect()
    }
}

impl HostExecutor {
    /// Runs a database command on the unit's local replica. Waits until the replica is open, and starts the command
    /// again if the replica closes meanwhile.
    async fn run_command(
        &self,
        unit: &UnitId,
        command: &Command,
        task: &TaskHandle,
    ) -> Result<Value, TaskError> {
        while task.is_assigned() {
            let maintenance = self
                .shared
                .handles()
                .get(unit)
                .and_then(|handle| handle.maintenance());
            if let Some(maintenance) = maintenance {
                task.set_progress(Value::Null);
                let report = |blockers| match blockers {
                    Some(reason) => task.set_blocked(reason),
                    None => task.set_progress(Value::Null),
                };
                let outcome = tokio::select! {
                    outcome = Arc::clone(&maintenance).start_job(command.clone()) => outcome,
                    never = maintenance.watch_blockers(command, report) => match never {},
                };

                match outcome {
                    Err(error) if error.is_cancelled() => {}
                    result => return Ok(result??),
                }
            }

            task.set_blocked("the replica is not open".to_owned());
            sleep(REPLICA_POLL).await;
        }

        Err("the task was withdrawn".into())
    }
}
