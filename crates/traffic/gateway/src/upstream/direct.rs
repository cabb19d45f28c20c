//! Accounts for the calls that reach this host's sidecars without a gateway: in its metrics, and when a unit drains.

use std::net::SocketAddr;
use std::sync::Arc;

use dujiang_routing::counts::CallCounts;
use dujiang_routing::direct::DRAIN_PATH;
use dujiang_routing::{CompiledTable, Destination};
use dujiang_types::tolerant;
use http::StatusCode;
use tokio::sync::watch;

use crate::limits::{DIRECT_DRAIN_TIMEOUT, PROBE_BYTES_MAX};
use crate::telemetry::calls::Edges;
use crate::telemetry::stats::Counts;

/// Accounts for the direct calls between sidecars in the gateway's counters. Only the link thread uses this type, so
/// the shards for direct calls have a single writer.
pub(crate) struct DirectCalls {
    table: watch::Receiver<Option<Arc<CompiledTable>>>,
    counts: Arc<Counts>,
    edges: Arc<Edges>,
}

impl DirectCalls {
    pub(crate) fn new(
        table: &watch::Receiver<Option<Arc<CompiledTable>>>,
        counts: &Arc<Counts>,
        edges: &Arc<Edges>,
    ) -> Arc<Self> {
        Arc::new(Self {
            table: table.clone(),
            counts: counts.clone(),
            edges: edges.clone(),
        })
    }

    /// Makes the drain of a held unit wait for direct calls. Each local instance counts as one request in flight until
    /// its sidecar also holds the unit and has finished its calls. Call this before workers see the table.
    pub(crate) fn drain(&self, table: &CompiledTable, client: &reqwest::Client) {
        for unit in &table.units {
            let application = &table.applications[unit.application];
            if unit.destination != Destination::Hold
                || application.direct_callers().next().is_none()
            {
                continue;
            }

            for address in &application.instances {
                let url = format!(
                    "https://{address}{DRAIN_PATH}?unit={}&version={}",
                    unit.unit, table.version.0
                );
                let client = client.clone();
                let trigger = self.counts.report_trigger.clone();
                let shard = self.counts.unit(&unit.unit).direct().clone();

                shard.in_flight.add(1);
                tokio::spawn(async move {
                    while is_draining(&client, &url).await {}
                    shard.in_flight.sub(1);
                    trigger.send_replace(());
                });
            }
        }
    }

    /// Adds to the gateway's metrics the counts of direct calls, which reach a sidecar without a gateway, from an
    /// instance's response to a readiness probe. An instance can report only on its own application. Returns `None` if
    /// the response has no usable counts.
    pub(crate) async fn collect(
        &self,
        instance: SocketAddr,
        response: reqwest::Response,
    ) -> Option<()> {
        response
            .content_length()
            .filter(|length| (1..=PROBE_BYTES_MAX).contains(length))?;
        let body = response.bytes().await.ok()?;
        let reported: Vec<CallCounts> = tolerant::from_slice(&body).ok()?;

        let table = self.table.borrow().clone()?;
        let index = table
            .applications
            .iter()
            .position(|application| application.instances.contains(&instance))?;
        let application = &table.applications[index];
        let threads = self.counts.threads.len();

        for calls in reported {
            if !application
                .direct_callers()
                .any(|caller| caller == calls.caller)
            {
                continue;
            }

            let labels = [calls.caller.as_str(), application.id.as_str(), ""];
            self.edges.view(labels, threads, threads).shard.add(&calls);

            let unit = table
                .units
                .iter()
                .find(|unit| unit.application == index && Some(&unit.unit) == calls.unit.as_ref());
            if let Some(unit) = unit {
                self.counts.unit(&unit.unit).direct().add(&calls);
            }
        }

        Some(())
    }
}

/// Asks a sidecar whether it is still draining a unit. An unreachable sidecar counts as drained, like an unreachable
/// gateway: the fence rejects whatever it still sends.
async fn is_draining(client: &reqwest::Client, url: &str) -> bool {
    let response = client.get(url).timeout(DIRECT_DRAIN_TIMEOUT).send().await;
    response.is_ok_and(|response| response.status() == StatusCode::ACCEPTED)
}
