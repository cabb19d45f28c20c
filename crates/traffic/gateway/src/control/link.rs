//! The gateway's link to the control plane: watches the routing table and sends reports. Requests never wait for it.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dujiang_api::net::dns::DnsTable;
use dujiang_api::protocol::GatewayReportRequest;
use dujiang_api::protocol::report::GatewayReport;
use dujiang_api::traffic::tls_certificate::GatewayCertificate;
use dujiang_client::{Client, EndpointTasks, Error, Event, Method};
use dujiang_routing::{CompiledTable, Destination, Mode, RoutingTable};
use dujiang_service::{control_servers, lock};
use dujiang_types::error::chain;
use dujiang_types::{HostId, Revision, tolerant};
use tokio::sync::watch;

use crate::control::cache;
use crate::control::certificates::ApplicationCertificates;
use crate::limits::{LONG_POLL_MAX, REPORT_GAP, REPORT_INTERVAL, REPORT_TIMEOUT, TICK};
use crate::options::HostGateway;
use crate::telemetry::canary::CanaryCounts;
use crate::telemetry::cutover;
use crate::telemetry::stats::{Counts, UnitCounts};
use crate::throttle::policies::Policies;
use crate::upstream::direct::DirectCalls;
use crate::upstream::health::{HealthRegistry, probe};

/// The time limit of a request for the applications' certificates, and the longest pause before the next request.
const CERTIFICATE_REQUEST_MAX: Duration = Duration::from_secs(5);

/// The gateway's connection to the control plane: the state shared by the task that receives routing tables and
/// publishes them to the workers, and the tasks that send reports.
pub(crate) struct ControlLink {
    pub(crate) host: HostId,
    pub(crate) control: Client,
    /// The host's data directory, which holds the list of control servers.
    pub(crate) host_dir: Option<PathBuf>,
    pub(crate) cache: PathBuf,
    /// Set for a DMZ gateway: the host's gateway, from which it gets its routing table instead of from the control
    /// plane.
    pub(crate) host_gateway: Option<HostGateway>,
    /// The HTTP client with which a DMZ gateway polls the admin listener of its host's gateway.
    pub(crate) gateways: reqwest::Client,
    /// The HTTP client with which the gateway probes the readiness of local application instances, and asks their
    /// sidecars whether a unit has drained.
    pub(crate) probe: reqwest::Client,
    pub(crate) table: watch::Sender<Option<Arc<CompiledTable>>>,
    /// The uncompiled form of the routing table that the workers use. It is kept to fill the gaps of a later table that
    /// is incomplete.
    pub(crate) in_use: Mutex<RoutingTable>,
    /// Publishes the DNS zone from the routing table to the gateway's DNS server; the value is `None` while DNS is not
    /// configured.
    pub(crate) dns_table: watch::Sender<Option<Arc<DnsTable>>>,
    pub(crate) counts: Arc<Counts>,
    pub(crate) health: Arc<HealthRegistry>,
    pub(crate) canaries: Arc<CanaryCounts>,
    pub(crate) policies: Arc<Policies>,
    pub(crate) direct: Arc<DirectCalls>,
    pub(crate) certificates: Arc<ApplicationCertificates>,
}

impl ControlLink {
    /// Publishes the routing table from the cache file to the workers, so that the gateway can serve before it reaches
    /// the control plane. Does nothing without a readable cache, or on a DMZ gateway.
    pub(crate) fn start_from_cache(&self) {
        if self.host_gateway.is_none()
            && let Some(table) = cache::read(&self.cache)
        {
            tracing::info!(version = %table.version, "using the cached routing table");
            self.publish(&table);
            *lock(&self.in_use) = table;
        }
    }

    /// Receives routing tables and publishes each newer one to the workers, until cancelled. The tables come from the
    /// control plane and are cached on disk, except that a DMZ gateway polls its host's gateway.
    pub(crate) async fn watch(self: Arc<Self>) {
        if let Some(host_gateway) = self.host_gateway {
            return self.poll(host_gateway).await;
        }

        let received = Mutex::default();
        self.control
            .watch_forever("/v1/routing/watch?patches=true", |event| {
                self.apply(event, &received)
            })
            .await;
    }

    /// On a DMZ gateway, long-polls the host's gateway for the DMZ's routing table, and publishes each newer table to
    /// the workers. Retries after errors, and runs until cancelled.
    async fn poll(&self, HostGateway { admin, .. }: HostGateway) {
        let mut version = Revision(0);
        let mut is_failing = false;

        loop {
            let url = format!("https://{admin}/v1/dmz?version={}", version.0);
            let request = self.gateways.get(url).timeout(2 * LONG_POLL_MAX);
            let response = async {
                let body = request.send().await?.error_for_status()?.bytes().await?;
                Ok::<RoutingTable, Box<dyn std::error::Error + Send + Sync>>(tolerant::from_slice(
                    &body,
                )?)
            };

            match response.await {
                Ok(table) => {
                    version = table.version;
                    is_failing = false;
                    self.publish(&table);
                }
                Err(error) => {
                    if !std::mem::replace(&mut is_failing, true) {
                        tracing::warn!(
                            error = chain(&*error),
                            "cannot read the routes from the host's gateway"
                        );
                    }
                    tokio::time::sleep(TICK).await;
                }
            }
        }
    }

    /// Requests the applications' certificates whenever the routing table names a revision that the gateway lacks.
    /// Runs until cancelled, apart from the routing watch, so that a slow response cannot delay a failover.
    pub(crate) async fn follow_certificates(self: Arc<Self>) {
        let mut tables = self.table.subscribe();
        let mut pause = TICK;
        let lacks_certificate = |table: &Option<Arc<CompiledTable>>| {
            table
                .as_ref()
                .is_some_and(|table| !self.certificates.is_current(table))
        };

        while tables.wait_for(lacks_certificate).await.is_ok() {
            let result = self.request_certificates().await;

            // Hostnames may have changed their owner during the request, so the table is read afterwards.
            let table = tables.borrow().clone();
            match (result, &table) {
                (Ok(received), Some(table)) => self.certificates.load(table, received),
                (Ok(_), None) => {}
                (Err(error), _) => {
                    tracing::warn!(
                        error = chain(&*error),
                        "cannot read the applications' certificates"
                    );
                }
            }

            if lacks_certificate(&table) {
                tokio::time::sleep(pause).await;
                pause = CERTIFICATE_REQUEST_MAX.min(2 * pause);
            } else {
                pause = TICK;
            }
        }
    }

    async fn request_certificates(
        &self,
    ) -> Result<Vec<GatewayCertificate>, Box<dyn std::error::Error + Send + Sync>> {
        let Some(HostGateway { admin, .. }) = self.host_gateway else {
            let path = format!("/v1/gateways/{}/certificates", self.host);
            let request = self.control.request(Method::GET, &path);
            return Ok(request.timeout(CERTIFICATE_REQUEST_MAX).json().await?);
        };

        let url = format!("https://{admin}/v1/dmz/certificates");
        let request = self.gateways.get(url).timeout(CERTIFICATE_REQUEST_MAX);
        let body = request.send().await?.error_for_status()?.bytes().await?;
        Ok(tolerant::from_slice(&body)?)
    }

    /// Applies an event of the routing watch, which carries a whole table or a patch. If the resulting table is newer,
    /// publishes it to the workers and writes it to the cache file. `received` is the last table of the stream, to
    /// which the next patch applies.
    async fn apply(&self, event: Event, received: &Mutex<RoutingTable>) -> Result<(), Error> {
        let table: RoutingTable = match event.name.as_str() {
            "table" => event.json()?,
            "patch" => std::mem::take(&mut *lock(received))
                .patched(event.json()?)
                .ok_or_else(|| {
                    Error::Stream("a patch does not match the routing table".to_owned())
                })?,
            _ => return Ok(()),
        };
        lock(received).clone_from(&table);

        let table = self.complete(table);

        // A restore relies on the gateway's report that a unit is closed. The table is therefore cached first, so that
        // a restart cannot return to an earlier table.
        let is_newer = table.version > lock(&self.in_use).version;
        if is_newer && table.units.iter().any(|unit| unit.mode == Mode::Closed) {
            self.write_cache(table.clone()).await;
        }

        if self.publish(&table) {
            lock(&self.in_use).clone_from(&table);
            self.write_cache(table).await;
        }

        Ok(())
    }

    /// Fills the gaps of an incomplete routing table from the table that is currently in use.
    fn complete(&self, table: RoutingTable) -> RoutingTable {
        if !table.is_incomplete {
            return table;
        }

        let mut completed = lock(&self.in_use).clone();
        completed.advance(table);
        completed
    }

    /// Compiles a routing table and publishes it to all workers and the DNS server, if it is newer than the current
    /// table. Also starts probing new instances, and draining the direct calls of held units. Returns whether the table
    /// was published.
    fn publish(&self, table: &RoutingTable) -> bool {
        let current = self.table.borrow().as_ref().map(|current| current.version);
        if current.is_some_and(|current| table.version <= current) {
            if current.is_some_and(|current| table.version < current) {
                tracing::warn!(version = %table.version, ?current, "ignoring an outdated routing table");
            }
            return false;
        }

        let mut compiled = CompiledTable::new(table, &self.host);
        if let Some(previous) = self.table.borrow().as_deref() {
            compiled.succeed(previous);
        }
        if let Some(host_gateway) = self.host_gateway {
            for application in &mut compiled.applications {
                application.fallbacks = vec![host_gateway.mesh];
            }
        }

        let stable: Vec<_> = compiled
            .applications
            .iter()
            .flat_map(|application| application.instances.clone())
            .collect();
        let canaries = compiled
            .applications
            .iter()
            .flat_map(|application| application.canary_instances.clone());

        let new = self
            .health
            .set_instances(&canaries.chain(stable.clone()).collect::<Vec<_>>());
        self.health.set_stable(&stable);
        self.canaries.update(&compiled, self.counts.threads.len());
        self.policies.update(&compiled);
        self.certificates.assign(&compiled);
        self.direct.drain(&compiled, &self.probe);
        for (address, health) in new {
            tokio::spawn(probe(
                self.health.clone(),
                self.direct.clone(),
                self.probe.clone(),
                address,
                health,
            ));
        }

        if compiled.routes_version == table.version {
            tracing::info!(version = %table.version, "new routing table");
        }
        self.table.send_replace(Some(Arc::new(compiled)));
        self.dns_table.send_if_modified(|dns_table| {
            let changed = dns_table.as_deref() != table.dns.as_ref();
            if changed {
                *dns_table = table.dns.clone().map(Arc::new);
            }
            changed
        });

        true
    }

    async fn write_cache(&self, table: RoutingTable) {
        let path = self.cache.clone();
        let written = tokio::task::spawn_blocking(move || cache::write(&path, &table)).await;
        if let Ok(Err(error)) = written {
            // Only a restart during a control plane outage would miss this table.
            tracing::error!(path = %self.cache.display(), %error, "cannot write the routing table to disk");
        }
    }

    /// Keeps sending the gateway's reports to all control servers until cancelled, and follows changes in the host's
    /// list of servers. Every server gets reports, because any may become the leader.
    pub(crate) async fn report_to_all(self: Arc<Self>) {
        let mut reporters = EndpointTasks::default();
        loop {
            if let Some(dir) = &self.host_dir {
                self.control.reload_endpoints(dir);
            }

            reporters.update(&self.control, |server| Arc::clone(&self).report(server));
            tokio::time::sleep(control_servers::RELOAD_INTERVAL).await;
        }
    }

    async fn report(self: Arc<Self>, server: Client) {
        let path = format!("/v1/gateways/{}/report", self.host);
        let mut failing = false;
        let mut changes = self.counts.report_trigger.subscribe();
        loop {
            let body = GatewayReportRequest {
                report: self.build_report(),
            };
            let request = server
                .request(Method::POST, &path)
                .timeout(REPORT_TIMEOUT)
                .body(&body);
            let error = request.send().await.err();

            if let Some(error) = &error {
                if !failing {
                    tracing::warn!(
                        url = server.endpoint(),
                        error = chain(error),
                        "cannot send the report"
                    );
                }

                // A server that responds with an error is still alive.
                if error.status().is_none() {
                    server.report_failure();
                }
            }

            failing = error.is_some();
            tokio::time::sleep(REPORT_GAP).await;

            let _ = tokio::time::timeout(REPORT_INTERVAL, changes.changed()).await;
        }
    }

    /// Builds the gateway's report to the control plane: the routing table version that all workers use, the held and
    /// in-flight requests, and the statistics of cutovers and canaries. A move uses it to learn that a unit has
    /// drained. The table version is read before the counters, so requests forwarded under an older table are always
    /// included.
    fn build_report(&self) -> GatewayReport {
        let table = self.counts.adopted_by_all();
        let compiled = self.table.borrow().clone();
        let counts = self.counts.all();
        let held = counts
            .iter()
            .map(|(unit, counts)| (unit.clone(), counts.waiting.get()));
        let held = held.filter(|(_, waiting)| *waiting > 0).collect();
        let units = compiled.iter().flat_map(|compiled| &compiled.units);
        let holding = units
            .filter(|unit| unit.destination == Destination::Hold)
            .map(|unit| unit.unit.clone());

        let in_flight = holding
            .map(|unit| {
                let count = counts.get(&unit).map_or(0, UnitCounts::in_flight);
                (unit, count)
            })
            .collect();
        let now_us = cutover::wall_us();
        let stats = |counts: &UnitCounts| {
            cutover::report(counts.shards.iter().map(|shard| &shard.cutover), now_us)
        };

        let cutovers = counts
            .iter()
            .filter_map(|(unit, counts)| Some((unit.clone(), stats(counts)?)))
            .collect();
        let requests = counts
            .iter()
            .map(|(unit, counts)| (unit.clone(), counts.totals()));
        let requests = requests.filter(|(_, totals)| totals.total > 0).collect();

        GatewayReport {
            table,
            in_flight,
            held,
            cutovers,
            requests,
            canaries: self.canaries.report(),
        }
    }
}
