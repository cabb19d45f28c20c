//! Runs a fake host for each `Host` of a test server.

use std::collections::BTreeMap;
use std::future::pending;
use std::path::Path;
use std::time::{Duration, Instant};

use axum::Router;
use axum::routing::get;
use dujiang_api::host::Host;
use dujiang_api::operation::{Operation, OperationSpec};
use dujiang_api::unit::{Phase, Unit};
use dujiang_assignment::Assignment;
use dujiang_client::Client;
use dujiang_control_core::cache::ResourceCache;
use dujiang_hosts::work_report;
use dujiang_pki::{Acceptor, AllowedPeers, TlsListener};
use dujiang_service::http::{Limits, Server};
use dujiang_service::retry::Retry;
use dujiang_types::HostId;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpListener;

use crate::fleet::UNIT;
use crate::host_model::{FakeHost, HostOptions, World};
use crate::server::{DEADLINE, TIME_STEP, TestServer, client_as, unit};

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The running fake hosts of one test server.
pub struct FakeHosts {
    /// The databases and backups behind all hosts.
    pub world: World,
    running: BTreeMap<HostId, (FakeHost, Client)>,
    dir: TempDir,
}

/// A client of the test server whose certificate has the given identity path, such as `operator/tester`.
pub fn client(server: &TestServer, identity: &str) -> Client {
    Client::with_http(&[server.url("")], client_as(&server.ca, identity))
}

/// The identity path of a host's `agent` or `gateway`.
pub fn identity(host: &Host, role: &str) -> String {
    let dc = &host.spec.dc;
    match host.id() {
        name if name == dc.as_str() => format!("dc/{dc}/{role}"),
        name => format!("dc/{dc}/host/{name}/{role}"),
    }
}

/// Starts the hosts, and waits until the server has their reports.
pub async fn start(server: &TestServer) -> FakeHosts {
    start_in(server, World::default()).await
}

/// Like [`start`], but with an existing `World`, which may already contain backups.
pub async fn start_in(server: &TestServer, world: World) -> FakeHosts {
    let clock = server.clock.clone();
    world.state().set_clock(move || clock.now());

    let mut hosts = FakeHosts {
        world,
        running: BTreeMap::new(),
        dir: tempfile::tempdir().unwrap(),
    };

    hosts.restart(server).await;
    hosts
}

/// Makes `dir` the backup repository of the units, whatever `dir` holds. The archive's repository points to a missing
/// directory, so that tests do not spend time on backups of the control store.
pub async fn add_repository(server: &TestServer, dir: &Path) {
    for (name, path) in [("archive", Path::new("/backups")), ("default", dir)] {
        server
            .put(
                &format!("/v1/backuprepositories/{name}"),
                &json!({"spec": {"path": path, "identity": "new"}}),
            )
            .await;
    }
}

/// Like [`start`], with a fully replicated [`UNIT`] that has a backup repository.
pub async fn with_unit(server: &TestServer) -> FakeHosts {
    add_repository(server, &server.files).await;
    server
        .put(
            &format!("/v1/units/{UNIT}"),
            &unit("0-16383", 5401, "synchronous"),
        )
        .await;

    let hosts = start(server).await;
    hosts.until_replicated(server).await;
    hosts
}

impl FakeHosts {
    /// Restarts all fake agents with their existing disks. The new agents connect to the server's current address.
    pub async fn restart(&mut self, server: &TestServer) {
        self.running.clear();
        for (name, host) in &server.app().unguarded_snapshot().hosts {
            let agent = client(server, &identity(host, "agent"));
            let options = HostOptions {
                name: name.clone(),
                dc: host.spec.dc.clone(),
                agent: agent.clone(),
                gateway: client(server, &identity(host, "gateway")),
                dir: self.dir.path().join(name.as_str()),
                world: self.world.clone(),
            };
            self.running
                .insert(name.clone(), (FakeHost::start(options), agent));
        }

        self.tick(server).await;
    }

    /// Waits until every host that is up has received the current state, and the controllers have reacted to its reports.
    pub async fn tick(&self, server: &TestServer) {
        let mut retry = Retry::every(POLL_INTERVAL).within(DEADLINE);
        for (name, (host, _)) in &self.running {
            while !self.is_down(name) && !report_if_current(server, name, host).await {
                assert!(retry.pause().await, "{name} does not catch up");
            }
        }

        server.settle().await;
    }

    fn is_down(&self, host: &HostId) -> bool {
        self.world.state().down.contains(host)
    }

    /// Lets time pass until the resources meet a condition.
    pub async fn until(
        &self,
        server: &TestServer,
        what: &str,
        condition: &dyn Fn(&ResourceCache) -> bool,
    ) {
        let started = Instant::now();
        loop {
            self.tick(server).await;
            let cache = server.app().unguarded_snapshot();
            if condition(&cache) {
                return;
            }

            assert!(
                started.elapsed() < DEADLINE,
                "never {what}: {:?} {:?}",
                cache.units,
                cache.operations
            );
            server.pass(TIME_STEP).await;
        }
    }

    /// Waits until no operation runs, and every unit serves with all its standbys in the sync set.
    pub async fn until_replicated(&self, server: &TestServer) {
        let is_replicated = |unit: &Unit| {
            let members = unit.status.desired_set().map_or(0, |set| set.members.len());
            unit.status.phase == Phase::Serving
                && unit.status.claims.len() == 1
                && members + 1 == unit.spec.replicas.len()
        };

        self.until(server, "replicated", &|cache| {
            cache.operations.is_empty() && cache.units.values().all(is_replicated)
        })
        .await;
        self.tick(server).await;
    }

    /// Requests an operation, and waits until it has succeeded.
    pub async fn run(&self, server: &TestServer, kind: &str, params: Value) -> Operation {
        let request = json!({"type": kind, "params": params});
        let started: Operation = client(server, "operator/tester")
            .post("/v1/operations", &request)
            .await
            .unwrap();
        let current =
            |cache: &ResourceCache| cache.get::<OperationSpec>(started.id()).unwrap().clone();

        self.until(server, kind, &|cache| {
            current(cache).status.state.is_finished()
        })
        .await;

        let finished = current(&server.app().unguarded_snapshot());
        assert!(!finished.status.state.is_unsuccessful(), "{finished:?}");
        finished
    }

    /// Returns a host's assignment, after checking that the patches which the host has applied yield the same
    /// assignment that a new watch receives.
    pub async fn assignment(&self, name: &str) -> Assignment {
        let (host, agent) = &self.running[&HostId::new(name).unwrap()];
        let started = Instant::now();
        loop {
            let mut watch = agent
                .watch(&format!("/v1/agents/{name}/watch"))
                .await
                .unwrap();
            let mut fresh = Assignment::default();
            fresh.apply(watch.next().await.unwrap().json().unwrap());

            let patched = host.assignment().unwrap_or_default();

            // Each watch encrypts shared secrets with its own nonces, so the host's ciphertexts are returned.
            for (id, shared) in &mut fresh.shared_documents {
                if let Some(held) = patched.shared_documents.get(id)
                    && held.documents == shared.documents
                    && held.secrets.keys().eq(shared.secrets.keys())
                {
                    shared.clone_from(held);
                }
            }

            if *patched == fresh {
                return fresh;
            }
            assert!(
                started.elapsed() < DEADLINE,
                "{patched:?} differs from {fresh:?}"
            );
        }
    }

    /// Serves the packages of builds on the agent port of the host `name`. No other test may use that host's address.
    pub async fn serve_packages(&self, server: &TestServer, name: &str) {
        let host = server.app().unguarded_snapshot().hosts[&HostId::new(name).unwrap()].clone();
        let agent = server.ca.name(&identity(&host, "agent"));
        let agent =
            dujiang_pki::Identity::from_ca(server.ca.ca(), &agent, &[host.spec.address]).unwrap();
        let acceptor = Acceptor::new(&agent, AllowedPeers::any()).unwrap();
        let listener = TcpListener::bind(host.spec.agent_address()).await.unwrap();

        let world = self.world.clone();
        let package = move || std::future::ready(world.state().package.clone());
        let world = self.world.clone();
        let dependencies = move || std::future::ready(world.state().dependencies.clone());
        let router = Router::new()
            .route("/v1/builds/{pipeline}/{run}/package", get(package))
            .route(
                "/v1/builds/{pipeline}/{run}/dependencies",
                get(dependencies),
            );
        tokio::spawn(
            Server::new(router, Limits::DEFAULT)
                .serve(TlsListener::mutual(listener, acceptor), pending()),
        );
    }
}

/// Makes a host send its reports, if the host has already received the current units, instances and routes. Returns
/// whether the server now has the host's current database report.
async fn report_if_current(server: &TestServer, name: &HostId, host: &FakeHost) -> bool {
    let app = server.app();
    let cache = app.unguarded_snapshot();
    let Some(assignment) = host.assignment() else {
        return false;
    };
    if host.routing_version() < app.routing_version() {
        return false;
    }

    let has_instances = cache
        .applications
        .iter()
        .filter(|(_, application)| application.runs_on(name))
        .all(|(id, application)| {
            assignment.applications.get(id).is_some_and(|own| {
                own.runs_on(name) && own.status.data_centers == application.status.data_centers
            })
        });

    let units = || {
        cache
            .units
            .iter()
            .filter(|(_, unit)| unit.status.placement_on(name).is_some())
    };
    let has_units = units().all(|(id, unit)| {
        assignment
            .units
            .get(id)
            .is_some_and(|own| own.metadata.revision >= unit.metadata.revision)
    });
    if !has_instances || !has_units {
        return false;
    }

    host.report().await;
    work_report(app, name).is_some_and(|report| report.databases == host.databases())
}
