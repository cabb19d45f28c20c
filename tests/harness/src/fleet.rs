//! Fake agents and gateways of three data centers that send a report only when the test asks, for tests that control
//! the timing of reports. Other tests use `fake_hosts`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use dujiang_api::operation::Operation;
use dujiang_api::protocol::report::{GatewayReport, ReplicaState};
use dujiang_api::protocol::{AgentReply, AgentReport, GatewayReportRequest};
use dujiang_api::unit::{Phase, Unit};
use dujiang_types::keys::KeyReport;
use dujiang_types::{DcId, Epoch, UnitId};
use reqwest::Method;
use serde_json::json;

use crate::host_model::replica_report;
use crate::server::{DEADLINE, TIME_STEP, TestServer, unit};

/// The unit's name in tests that need only one unit.
pub const UNIT: &str = "unit-1";

/// The ID of a data center.
pub fn dc(name: &str) -> DcId {
    DcId::new(name).unwrap()
}

/// State of the fake agents and gateways.
pub struct Fleet {
    /// The data centers that send reports.
    pub alive: BTreeSet<DcId>,
    session: u32,
    sequence: u64,
    /// The last record of the unit that the agents have seen. The record is kept when the control plane cannot be
    /// reached.
    seen: Option<Unit>,
    primary_epoch: BTreeMap<DcId, Option<Epoch>>,
    /// The number of the unit's requests that every gateway reports as in flight.
    pub in_flight: u64,
    /// The epoch of the lease that each agent got in its last reply.
    pub leases: BTreeMap<DcId, Epoch>,
    /// Send time of the last report that renewed a lease.
    pub leased_at: Option<Instant>,
}

impl Default for Fleet {
    fn default() -> Self {
        Self {
            alive: ["a", "b", "c"].map(dc).into(),
            session: 1,
            sequence: 0,
            seen: None,
            primary_epoch: BTreeMap::new(),
            in_flight: 0,
            leases: BTreeMap::new(),
            leased_at: None,
        }
    }
}

impl Fleet {
    /// Sends a report from every live agent and gateway, tolerating an unreachable server.
    pub async fn tick(&mut self, server: &TestServer) {
        let Ok(response) = server
            .request(Method::GET, &format!("/v1/units/{UNIT}"))
            .send()
            .await
        else {
            return;
        };

        if let Ok(unit) = response.json::<Unit>().await {
            self.seen = Some(unit);
        }

        let Some(unit) = self.seen.clone() else {
            return;
        };

        self.sequence += 1;
        for dc in self.alive.clone() {
            let report = self.report(&dc, &unit);
            let sent_at = server.clock.instant();
            let sent = server
                .request(Method::POST, &format!("/v1/agents/{dc}/report"))
                .json(&report)
                .send()
                .await;

            if let Ok(response) = sent
                && let Ok(reply) = response.json::<AgentReply>().await
            {
                match reply.leases.values().next() {
                    Some(lease) => {
                        self.leases.insert(dc.clone(), lease.epoch);
                        self.leased_at = Some(sent_at);
                    }
                    None => drop(self.leases.remove(&dc)),
                }
            }

            self.gateway(server, &dc).await;
        }
    }

    async fn gateway(&self, server: &TestServer, dc: &DcId) {
        let Ok(response) = server.request(Method::GET, "/v1/routing").send().await else {
            return;
        };
        let Ok(table) = response.json::<dujiang_routing::RoutingTable>().await else {
            return;
        };

        let in_flight = BTreeMap::from([(UnitId::new(UNIT).unwrap(), self.in_flight)]);
        let report = GatewayReport {
            canaries: BTreeMap::new(),
            table: table.version,
            in_flight,
            held: BTreeMap::new(),
            cutovers: BTreeMap::new(),
            requests: BTreeMap::new(),
        };

        let path = format!("/v1/gateways/{dc}/report");
        drop(
            server
                .request(Method::POST, &path)
                .json(&GatewayReportRequest { report })
                .send()
                .await,
        );
    }

    /// Builds the next report of the agent in `dc` without sending it, so that the caller can change and send the
    /// report.
    pub fn report_of(&mut self, dc: &DcId) -> AgentReport {
        self.sequence += 1;
        let unit = self.seen.clone().unwrap();
        self.report(dc, &unit)
    }

    /// Reports that the primary in `dc` has crashed, and waits until the controller has reacted. The agent stays alive,
    /// so the replica takes part in the election.
    pub async fn crash_primary(&mut self, server: &TestServer, dc: &DcId) {
        let mut report = self.report_of(dc);
        for replica in report.units.values_mut() {
            replica.state = ReplicaState::Stopped { sealed: None };
        }

        let path = format!("/v1/agents/{dc}/report");
        let request = server.request(Method::POST, &path).json(&report);
        assert_eq!(request.send().await.unwrap().status(), 200);
        server.settle().await;
    }

    fn report(&mut self, dc: &DcId, unit: &Unit) -> AgentReport {
        let id = UnitId::new(UNIT).unwrap();
        let primary_epoch = self.primary_epoch.entry(dc.clone()).or_default();
        let report = replica_report(unit, dc, primary_epoch, &|other| self.alive.contains(other));

        let mut renew = BTreeMap::new();
        if let ReplicaState::Primary { epoch, .. } = report.state {
            renew.insert(id.clone(), epoch);
        }

        AgentReport {
            dc: dc.clone(),
            unassigned_units: Vec::new(),
            clock: None,
            disk_weights_not_enforced: None,
            member: None,
            session: format!("session-{}", self.session),
            sequence: self.sequence,
            units: BTreeMap::from([(id, report)]),
            instances: BTreeMap::new(),
            renew,
            caches: BTreeMap::new(),
            singletons: BTreeMap::new(),
            answered_inquiries: Vec::new(),
            replica_stats: BTreeMap::new(),
            keys: KeyReport::default(),
            host: None,
            versions: BTreeMap::new(),
        }
    }

    /// Ticks until the unit meets the condition.
    pub async fn until(
        &mut self,
        server: &TestServer,
        what: &str,
        condition: impl Fn(&Unit) -> bool,
    ) -> Unit {
        let started = Instant::now();
        loop {
            self.tick(server).await;
            if let Some(unit) = self.seen.as_ref().filter(|unit| condition(unit)) {
                return unit.clone();
            }

            assert!(
                started.elapsed() < DEADLINE,
                "never {what}; last seen: {:#?}",
                self.seen
            );

            server.pass(TIME_STEP).await;
        }
    }

    /// Ticks until the unit serves with all its living replicas in the sync set, and returns its record.
    pub async fn until_served(&mut self, server: &TestServer) -> Unit {
        let standbys = self.alive.len() - 1;
        self.until(server, "serving", |unit| {
            let set = unit.status.desired_set().map_or(0, |set| set.members.len());
            unit.status.phase == Phase::Serving && unit.status.claims.len() == 1 && set == standbys
        })
        .await
    }
}

/// Creates the unit and waits until it is serving.
pub async fn serving(server: &TestServer) -> Fleet {
    server
        .put(
            &format!("/v1/units/{UNIT}"),
            &unit("0-16383", 5401, "synchronous"),
        )
        .await;

    let mut fleet = Fleet::default();
    fleet.until_served(server).await;
    fleet
}

/// Requests a move and returns the operation's name.
pub async fn request_move(server: &TestServer, to: &str) -> String {
    let body = json!({"type": "move", "params": {"unit": UNIT, "to": to}});
    let response = server
        .request(Method::POST, "/v1/operations")
        .json(&body)
        .send()
        .await
        .unwrap();
    assert_eq!(response.status(), 201, "{}", response.text().await.unwrap());

    response.json::<Operation>().await.unwrap().metadata.name
}

/// Reads one operation.
pub async fn operation(server: &TestServer, name: &str) -> Operation {
    serde_json::from_value(server.get(&format!("/v1/operations/{name}")).await).unwrap()
}

/// Reads the first page of operations.
pub async fn operations(server: &TestServer) -> Vec<Operation> {
    let page = server.get("/v1/operations").await;
    serde_json::from_value(page["items"].clone()).unwrap()
}

/// The request body that drains a data center.
pub fn drain_of(dc: &str) -> serde_json::Value {
    json!({"type": "drain", "params": {"dc": dc}})
}
