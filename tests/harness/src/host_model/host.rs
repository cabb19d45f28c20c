//! The fake host's watches and reports, with the real agent's and gateway's certificates and intervals.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dujiang_api::application::instances::FIRST_WORKER;
use dujiang_api::application::singleton::{LeaseAction, LeaseRequest};
use dujiang_api::operation::command::CommandOutput;
use dujiang_api::protocol::report::{GatewayReport, InstanceReport, ReplicaState};
use dujiang_api::protocol::{AgentReply, AgentReport, GatewayReportRequest};
use dujiang_api::unit::readiness::Findings;
use dujiang_api::unit::rpo::HostStats;
use dujiang_assignment::{
    Assignment, AssignmentPatch, AssignmentReceiver, SNAPSHOT_EVENT, StorageReport, Work,
};
use dujiang_client::tasks::{Executor, TaskError, TaskHandle, TaskRunner, WorkReporter};
use dujiang_client::{Client, Error, Event, Method};
use dujiang_database::import::DumpReport;
use dujiang_database::report::DatabaseReport;
use dujiang_release::build::{BuildProgress, BuildRequest, Repository};
use dujiang_service::lock;
use dujiang_types::keys::KeyReport;
use dujiang_types::version::COMPONENT;
use dujiang_types::{DcId, Epoch, HostId, Revision, UnitId};
use futures_util::future::BoxFuture;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::cache::cache_reports;
use super::database::Replica;
use super::drill;
use super::member::{member_report, missing_dependency, run_member_task};
use super::replica::replica_report;
use super::storage::storage_report;
use super::world::{World, WorldState};

const AGENT_INTERVAL: Duration = Duration::from_millis(500);
const GATEWAY_INTERVAL: Duration = Duration::from_secs(1);
/// The application command that the fake host treats as a program that exits at once with an error.
const CRASHING_COMMAND: &str = "crash";

/// The settings with which a fake host is started.
#[derive(Debug, Clone)]
pub struct HostOptions {
    /// The host.
    pub name: HostId,
    /// The host's data center.
    pub dc: DcId,
    /// A client of one control server, with the agent's certificate.
    pub agent: Client,
    /// A client of the same control server, with the gateway's certificate.
    pub gateway: Client,
    /// The directory for the outcomes of tasks.
    pub dir: PathBuf,
    /// The state that this host shares with the other fake hosts.
    pub world: World,
}

/// A running fake host. Dropping the value simulates a crash of the host's agent and gateway.
pub struct FakeHost {
    state: Arc<HostState>,
    _tasks: JoinSet<()>,
}

struct HostState {
    options: HostOptions,
    session: String,
    /// The host's current assignment, or `None` before the first snapshot arrives.
    assignment: watch::Sender<Option<Arc<Assignment>>>,
    receiver: Mutex<AssignmentReceiver>,
    /// The version of the gateway's routing table.
    table: watch::Sender<Revision>,
    /// Keeps the gateway's reports in order, because these reports have no sequence number.
    gateway_lock: tokio::sync::Mutex<()>,
    memory: Mutex<Memory>,
    needs_work_report: Arc<Notify>,
}

#[derive(Default)]
struct Memory {
    sequence: u64,
    primary_epochs: BTreeMap<UnitId, Option<Epoch>>,
    answered_inquiries: Vec<u64>,
}

/// The part of a routing table or patch that a gateway acknowledges.
#[derive(Deserialize)]
struct Versioned {
    version: Revision,
}

impl FakeHost {
    /// Starts the fake host in the background. The host reconnects to the control server for as long as it runs.
    pub fn start(options: HostOptions) -> Self {
        let state = Arc::new(HostState {
            options,
            session: uuid::Uuid::new_v4().to_string(),
            assignment: watch::Sender::default(),
            receiver: Mutex::default(),
            table: watch::Sender::default(),
            gateway_lock: tokio::sync::Mutex::default(),
            memory: Mutex::default(),
            needs_work_report: Arc::default(),
        });

        let options = &state.options;
        let runner = TaskRunner::new(state.clone(), options.dir.clone());
        let reporter = WorkReporter::new(
            &runner,
            options.agent.clone(),
            &options.name,
            &state.session,
        );

        let mut tasks = JoinSet::new();
        tasks.spawn(reporter.run(Arc::clone(&state.needs_work_report)));
        tasks.spawn(Arc::clone(&state).watch());
        tasks.spawn(Arc::clone(&state).run_agent(runner));
        tasks.spawn(Arc::clone(&state).run_gateway());

        Self {
            state,
            _tasks: tasks,
        }
    }

    /// The assignment that the host has received so far, or `None` before the first snapshot.
    pub fn assignment(&self) -> Option<Arc<Assignment>> {
        self.state.assignment()
    }

    /// The current state of the host's replicas, which the host's next work report will contain.
    pub fn databases(&self) -> BTreeMap<UnitId, DatabaseReport> {
        self.state.databases()
    }

    /// The version of the routing table that the host's gateway has received.
    pub fn routing_version(&self) -> Revision {
        *self.state.table.borrow()
    }

    /// Sends the agent's and the gateway's reports immediately. A test with a paused clock must call this after it has
    /// advanced the clock.
    pub async fn report(&self) {
        self.state.needs_work_report.notify_one();
        tokio::join!(self.state.report_agent(), self.state.report_gateway());
    }
}

impl HostState {
    fn assignment(&self) -> Option<Arc<Assignment>> {
        self.assignment.borrow().clone()
    }

    fn is_down(&self) -> bool {
        self.options.world.state().down.contains(&self.options.name)
    }

    async fn watch(self: Arc<Self>) {
        let HostOptions {
            name,
            agent,
            gateway,
            ..
        } = &self.options;
        let path = format!("/v1/agents/{name}/watch");
        let acknowledge =
            |table: Versioned| self.table.send_modify(|version| *version = table.version);

        tokio::join!(
            agent.watch_forever(&path, |event| ready(self.receive(&event))),
            gateway.watch_forever("/v1/routing/watch?patches=true", |event| ready(
                event.json().map(acknowledge)
            )),
        );
    }

    fn receive(&self, event: &Event) -> Result<(), Error> {
        let patch: AssignmentPatch = event.json()?;
        for (id, unit) in &patch.units {
            if let Some(unit) = unit {
                self.options.world.state().receive(id, unit);
            }
        }

        self.assignment.send_modify(|assignment| {
            let assignment = Arc::make_mut(assignment.get_or_insert_default());
            lock(&self.receiver).apply(assignment, patch, event.name == SNAPSHOT_EVENT);
        });
        Ok(())
    }

    async fn run_agent(self: Arc<Self>, mut runner: TaskRunner) {
        let mut changes = self.assignment.subscribe();
        loop {
            if let Some(assignment) = self.assignment()
                && !self.is_down()
            {
                runner.apply(&assignment.tasks).await;
            }

            let ((), _) = tokio::join!(
                self.report_agent(),
                timeout(AGENT_INTERVAL, changes.changed())
            );
        }
    }

    async fn run_gateway(self: Arc<Self>) {
        let mut changes = self.table.subscribe();
        loop {
            self.report_gateway().await;
            let _ = timeout(GATEWAY_INTERVAL, changes.changed()).await;
        }
    }

    async fn report_agent(&self) {
        let Some(report) = self.agent_report() else {
            return;
        };
        if self.is_down() {
            return;
        }

        let path = format!("/v1/agents/{}/report", self.options.name);
        let request = self
            .options
            .agent
            .request(Method::POST, &path)
            .body(&report);
        let Ok::<AgentReply, _>(reply) = request.json().await else {
            return;
        };

        // A fake host gives no promises.
        let nonces = reply.inquiries.iter().map(|inquiry| inquiry.nonce);
        lock(&self.memory).answered_inquiries.extend(nonces);
        if reply.needs_work_report {
            self.needs_work_report.notify_one();
        }
    }

    async fn report_gateway(&self) {
        let _in_order = self.gateway_lock.lock().await;
        if self.is_down() {
            return;
        }

        let table = *self.table.borrow();
        let canaries = self.options.world.state().canaries.clone();
        let report = GatewayReport {
            table,
            canaries,
            ..GatewayReport::default()
        };
        let path = format!("/v1/gateways/{}/report", self.options.name);

        // The next report makes up for a lost one.
        let request = self
            .options
            .gateway
            .request(Method::POST, &path)
            .body(&GatewayReportRequest { report });
        let _ = request.send().await;
    }

    fn agent_report(&self) -> Option<AgentReport> {
        let mut memory = lock(&self.memory);
        let assignment = self.assignment()?;
        let world = self.options.world.state();

        let mut units = BTreeMap::new();
        let mut renew = BTreeMap::new();
        for (id, unit) in &assignment.units {
            let is_alive = |dc: &DcId| {
                unit.status
                    .host_in(dc)
                    .is_some_and(|host| !world.down.contains(host))
            };
            let primary_epoch = memory.primary_epochs.entry(id.clone()).or_default();
            let mut report = replica_report(unit, &self.options.dc, primary_epoch, &is_alive);
            report.health.dependencies = world.dependencies_on(id, &self.options.name);

            if let ReplicaState::Primary { epoch, .. } = report.state {
                renew.insert(id.clone(), epoch);
            }
            units.insert(id.clone(), report);
        }

        memory.sequence += 1;
        Some(AgentReport {
            dc: self.options.dc.clone(),
            unassigned_units: Vec::new(),
            clock: None,
            disk_weights_not_enforced: None,
            member: None,
            session: self.session.clone(),
            sequence: memory.sequence,
            units,
            instances: self.instances(&assignment, &world)?,
            renew,
            caches: cache_reports(&assignment, &self.options.name, &world),
            singletons: self.lease_requests(&assignment),
            answered_inquiries: std::mem::take(&mut memory.answered_inquiries),
            replica_stats: BTreeMap::new(),
            keys: KeyReport {
                loaded: assignment.platform.key_stamps.clone(),
                ..KeyReport::default()
            },
            host: Some(HostStats {
                cpus: 8,
                load_percent: 10,
                disk_free_bytes: 1 << 39,
                disk_bytes: 1 << 40,
            }),
            versions: [(COMPONENT.to_owned(), world.version_of(&self.options.name))].into(),
        })
    }

    /// The requests for the host's singleton leases. Singletons stop instantly.
    fn lease_requests(&self, assignment: &Assignment) -> BTreeMap<String, LeaseRequest> {
        let requests = assignment.applications.values().filter_map(|application| {
            let status = application.status.singleton.as_ref()?;
            let action = if status.stopping {
                LeaseAction::Release
            } else {
                LeaseAction::Renew
            };
            let request = LeaseRequest {
                epoch: status.epoch,
                action,
                peers_version: status.peers.as_ref().map_or(0, |peers| peers.version),
            };

            (status.host.as_ref() == Some(&self.options.name))
                .then(|| (application.metadata.uid.clone(), request))
        });
        requests.collect()
    }

    fn instances(
        &self,
        assignment: &Assignment,
        world: &WorldState,
    ) -> Option<BTreeMap<String, InstanceReport>> {
        let name = &self.options.name;
        let host = assignment.hosts.get(name)?;

        let mut reports = BTreeMap::new();
        for (id, application) in assignment.applications_on(name) {
            let status = &application.status;
            let sets = status.instances_in(&self.options.dc);

            for set in sets.idle.into_iter().chain([sets.serving]) {
                let crashes = status
                    .template(set.revision)
                    .is_some_and(|template| template.command == CRASHING_COMMAND);
                for number in application.instance_numbers(name, set) {
                    let port = if number < FIRST_WORKER {
                        status.placement[name].port(number)
                    } else {
                        Some(0)
                    };
                    let Some(port) = port else {
                        continue;
                    };
                    if application.is_held(set) {
                        continue;
                    }

                    let address = host.spec.socket(port);
                    if let Some(dependency) = missing_dependency(assignment, id, set) {
                        let report = InstanceReport::waiting_for(dependency, address, set.revision);
                        reports.insert(format!("{id}-{number}"), report);
                        continue;
                    }

                    let member = if crashes {
                        None
                    } else {
                        member_report(assignment, id, name, world)
                    };
                    let health = member.as_ref().map(|member| &member.health);
                    let report = InstanceReport {
                        address,
                        ready: !crashes && health.is_none_or(|health| health.synced),
                        pid: None,
                        starts: 1,
                        note: health.map_or_default(|health| health.reason.clone()),
                        revision: set.revision,
                        waiting: false,
                        failure: crashes.then(|| "exited with status 1".to_owned()),
                        log_tail: None,
                        crash_loop: None,
                        isolation: None,
                        database_clients: None,
                        settings_failure: None,
                        refused_writes: Vec::new(),
                        dumped_at: None,
                        member: member.map(Box::new),
                    };
                    reports.insert(format!("{id}-{number}"), report);
                }
            }
        }

        Some(reports)
    }

    fn replica<'a>(
        &'a self,
        id: &'a UnitId,
        assignment: &'a Assignment,
        world: &'a mut WorldState,
    ) -> Option<Replica<'a>> {
        Some(Replica {
            host: &self.options.name,
            dc: &self.options.dc,
            id,
            unit: assignment.units.get(id)?,
            assignment,
            world,
        })
    }

    async fn run_task(&self, work: &Work, task: &TaskHandle) -> Result<Value, TaskError> {
        let HostOptions {
            name, agent, world, ..
        } = &self.options;
        let input = format!("/v1/agents/{name}/tasks/{}/input", task.id());
        world.state().executed.push((name.clone(), work.clone()));

        if let Work::Command(request) = work
            && let Some(script) = drill::script_of(request)
        {
            return Ok(drill::run_script(script, world, task).await);
        }

        match work {
            Work::Outage { .. } => {
                let assignment = self.assignment().unwrap_or_default();
                let running = self
                    .instances(&assignment, &world.state())
                    .unwrap_or_default();
                let killed = if world.state().ignoring_outages.contains(name) {
                    Vec::new()
                } else {
                    running.into_keys().collect()
                };
                Ok(drill::run_outage(killed, task).await)
            }
            Work::Database { unit, command } => {
                let assignment = self.assignment().unwrap_or_default();
                let mut world = world.state();
                let replica = self.replica(unit, &assignment, &mut world);
                replica.ok_or("the replica is not open")?.execute(command)
            }
            Work::Volume(task) => super::storage::run_volume_task(task, &world.state()),
            Work::Member(request) => run_member_task(request, task.id(), &world.state()),
            Work::Dump(_) => Ok(json!(DumpReport {
                sha256: "e".repeat(64),
                ..DumpReport::default()
            })),
            Work::Preflight(_) => Ok(json!(Findings {
                certificates: Vec::new(),
                test_promotion: None
            })),
            Work::Command(command) => Ok(serde_json::to_value(CommandOutput {
                offset: 0,
                text: command.template.args.join(" "),
                exit_code: Some((command.template.command == CRASHING_COMMAND).into()),
            })?),
            Work::ListBuilds => Ok(serde_json::to_value(world.state().builds_on(name))?),
            Work::SwitchVersion { version, .. } => {
                let mut world = world.state();
                if world
                    .builds_on(name)
                    .iter()
                    .all(|build| build.version != *version)
                {
                    return Err(format!("{version} is not installed").into());
                }

                world
                    .selected_versions
                    .insert(name.clone(), version.clone());
                Ok(Value::Null)
            }
            Work::Session(_) => Ok(json!(0)),
            Work::Fault(_) | Work::RepairMember => Ok(Value::Null),
            Work::ResolveBranch { .. } => {
                agent.get::<Repository>(&input).await?;
                Ok(json!(world.state().commit))
            }
            Work::Build { .. } => {
                let request = agent.get::<BuildRequest>(&input).await?;
                world.state().workspace = request.workspace;
                Ok(json!(BuildProgress {
                    is_packaged: true,
                    ..BuildProgress::default()
                }))
            }
        }
    }
}

impl Executor for HostState {
    fn execute<'a>(
        &'a self,
        work: &'a Work,
        task: &'a TaskHandle,
    ) -> BoxFuture<'a, Result<Value, TaskError>> {
        Box::pin(self.run_task(work, task))
    }

    fn addresses(&self) -> Option<BTreeSet<IpAddr>> {
        let world = self.options.world.state();
        world.addresses.get(&self.options.name).cloned()
    }

    fn storage(&self) -> Option<Arc<StorageReport>> {
        let assignment = self.assignment()?;
        let store = assignment.object_stores.values().next()?;
        Some(Arc::new(storage_report(store)))
    }

    fn databases(&self) -> BTreeMap<UnitId, DatabaseReport> {
        let assignment = self.assignment().unwrap_or_default();
        let mut world = self.options.world.state();

        assignment
            .units
            .keys()
            .filter_map(|id| {
                Some((
                    id.clone(),
                    self.replica(id, &assignment, &mut world)?.report(),
                ))
            })
            .collect()
    }
}
