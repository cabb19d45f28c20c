//! A simulated host: an agent and a gateway with the real ones' certificates, watches and report intervals.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dujiang_api::protocol::{AgentReport, GatewayReportRequest};
use dujiang_api::report::{GatewayReport, ReplicaState};
use dujiang_api::unit::Unit;
use dujiang_api::{DcId, Epoch, HostId, Revision, UnitId};
use dujiang_client::{Client, Event, EventStream, Method};
use dujiang_service::lock;
use serde::Deserialize;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::control_plane::ControlPlane;
use crate::model::{Fleet, Result};

const AGENT_INTERVAL: Duration = Duration::from_millis(500);
const GATEWAY_INTERVAL: Duration = Duration::from_secs(1);

/// The part of a routing table or patch that a gateway acknowledges.
#[derive(Deserialize)]
struct Versioned {
    version: Revision,
}

pub(crate) struct Host {
    name: HostId,
    dc: DcId,
    fleet: Arc<Fleet>,
    agent: Client,
    gateway: Client,
    /// Each local unit, with the last epoch in which its replica was promoted.
    units: Mutex<BTreeMap<UnitId, (Unit, Option<Epoch>)>>,
    changed: Notify,
}

impl Host {
    /// Opens both watches and receives their first events. The returned future then runs the host.
    pub(crate) async fn connect(
        control: &ControlPlane,
        fleet: &Arc<Fleet>,
        (name, dc): (HostId, DcId),
    ) -> Result<impl Future<Output = Result<()>> + use<>> {
        let client = |role| control.client(&format!("dc/{dc}/host/{name}/{role}"));
        let agent = client("agent")?;
        let gateway = client("gateway")?;
        let mut resources = agent.watch(&format!("/v1/agents/{name}/watch")).await?;
        let mut tables = gateway.watch("/v1/routing/watch?patches=true").await?;

        // The snapshot equals the fleet's list, and decoding it for every host would dominate the run.
        resources.next().await?;

        let version = tables.next().await?.json::<Versioned>()?.version;
        let units = lock(&fleet.units)
            .iter()
            .filter(|(_, unit)| unit.status.placement_on(&name).is_some())
            .map(|(id, unit)| (id.clone(), (unit.clone(), None)))
            .collect();
        let host = Self {
            name,
            dc,
            fleet: fleet.clone(),
            agent,
            gateway,
            units: Mutex::new(units),
            changed: Notify::new(),
        };

        Ok(async move {
            let version = watch::Sender::new(version);
            tokio::select! {
                result = follow(resources, |event| host.apply(event)) => result,
                result = follow(tables, |event| Ok(version.send(event.json::<Versioned>()?.version)?)) => result,
                result = host.send_agent_reports() => result,
                result = host.send_gateway_reports(version.subscribe()) => result,
            }
        })
    }

    fn apply(&self, event: &Event) -> Result<()> {
        let unit: Unit = event.json()?;
        let id = UnitId::new(unit.name())?;
        self.fleet.observe(&id, &unit);
        lock(&self.units)
            .get_mut(&id)
            .ok_or("the host received another host's unit")?
            .0 = unit;
        self.changed.notify_one();

        Ok(())
    }

    async fn send_agent_reports(&self) -> Result<()> {
        let path = format!("/v1/agents/{}/report", self.name);
        let mut sequence = 0;
        while self.fleet.is_alive(&self.dc) {
            sequence += 1;
            let request = self
                .agent
                .request(Method::POST, &path)
                .body(&self.report(sequence));
            let (response, _) = tokio::join!(
                request.send(),
                timeout(AGENT_INTERVAL, self.changed.notified())
            );
            response?.bytes().await?;
        }

        Ok(())
    }

    fn report(&self, sequence: u64) -> AgentReport {
        let mut units = BTreeMap::new();
        let mut renew = BTreeMap::new();
        for (id, (unit, primary_epoch)) in &mut *lock(&self.units) {
            let report = self.fleet.report(&self.dc, unit, primary_epoch);
            if let ReplicaState::Primary { epoch, .. } = report.state {
                renew.insert(id.clone(), epoch);
            }
            units.insert(id.clone(), report);
        }

        AgentReport {
            dc: self.dc.clone(),
            session: "simulated".to_owned(),
            sequence,
            units,
            instances: BTreeMap::new(),
            renew,
            replica_stats: BTreeMap::new(),
            host: None,
            versions: BTreeMap::new(),
            preflight: None,
        }
    }

    async fn send_gateway_reports(&self, mut version: watch::Receiver<Revision>) -> Result<()> {
        let path = format!("/v1/gateways/{}/report", self.name);
        loop {
            let report = GatewayReport {
                table: *version.borrow_and_update(),
                ..GatewayReport::default()
            };
            self.gateway
                .request(Method::POST, &path)
                .body(&GatewayReportRequest { report })
                .send()
                .await?;

            let _ = timeout(GATEWAY_INTERVAL, version.changed()).await;
        }
    }
}

async fn follow(mut events: EventStream, handle: impl Fn(&Event) -> Result<()>) -> Result<()> {
    loop {
        handle(&events.next().await?)?;
    }
}
