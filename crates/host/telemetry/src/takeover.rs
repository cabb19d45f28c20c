//! Decides which collectors work: a data center's standby collector takes over while its primary collector does not.
//!
//! The decision needs no control plane, because monitoring matters most when the control plane is down. For example:
//!
//! 1. chengdu-1a, the primary collector of chengdu-1, loses power.
//! 2. The standby on chengdu-1b asks chengdu-1a every two seconds whether it collects. After ten seconds without a yes, the
//!    standby starts its own Prometheus and Alertmanager.
//! 3. The other data centers ask both hosts the same question. After ten seconds without a yes from chengdu-1a, they accept
//!    the standby's samples, and scrape the control server on chengdu-1a themselves. When chengdu-1b answers yes, they
//!    send it their samples as well.
//! 4. chengdu-1a returns and answers yes. The standby stops its processes.
//!
//! Notifications are taken over in the same way. A collector that is not on a control host is no member of the Alertmanager
//! cluster, and so knows no silences. Such a collector sends notifications only after no collector on a control
//! host has confirmed, for ten seconds, that it sends them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use dujiang_api::host::{self, Host};
use dujiang_pki::{AllowedPeers, Role, http_client};
use dujiang_types::DcId;
use reqwest::StatusCode;
use tokio::task::JoinSet;

use crate::inventory::Inventory;
use crate::options::{Options, TelemetryError};

/// Responds with 200 while the host's Prometheus is ready, and otherwise with 503.
pub(crate) const COLLECTING_PATH: &str = "/v1/collecting";
/// Responds with 200 while the host's Prometheus and Alertmanager are both ready, and otherwise with 503.
pub(crate) const NOTIFYING_PATH: &str = "/v1/notifying";
/// How long the primary collector must fail its probes before the standby takes over. This is longer than a restart of
/// the primary's Prometheus usually takes.
const TAKEOVER_DELAY: Duration = Duration::from_secs(10);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Tracks since when another collector has failed to confirm that it is working.
#[derive(Debug, Default)]
struct Outage {
    since: Option<Instant>,
}

impl Outage {
    /// Records whether the other collector has just confirmed that it is working. Returns true if that collector has
    /// not done so for ten seconds, so that its work must be taken over.
    fn observe(&mut self, is_working: bool, now: Instant) -> bool {
        if is_working {
            self.since = None;
            return false;
        }

        now.duration_since(*self.since.get_or_insert(now)) >= TAKEOVER_DELAY
    }
}

/// What a collector has learned from probing the other collectors.
#[derive(Debug, Clone, Default)]
pub(crate) struct Peers {
    /// The addresses of the other data centers' standby collectors that are collecting in place of their primary
    /// collectors, and so must receive this data center's samples.
    pub(crate) active_standbys: BTreeSet<SocketAddr>,
    /// The other data centers that have a standby collector, and whose primary collector has not been collecting for
    /// ten seconds. Only these data centers' standbys may write samples to this collector.
    pub(crate) without_primary: BTreeSet<DcId>,
    /// Whether this collector leaves all notifications to a trusted collector. Always false on a trusted collector.
    pub(crate) leaves_notifications: bool,
}

/// Probes other collectors, to decide whether this host must take over from its primary, which remote standbys have
/// taken over, and whether this host must send notifications.
#[derive(Debug)]
pub(crate) struct Takeover {
    client: reqwest::Client,
    /// The outage of each data center's primary collector, if the data center has a standby.
    primaries: BTreeMap<DcId, Outage>,
    /// The time during which no trusted collector has confirmed that it sends notifications.
    notifiers: Outage,
    active_standbys: BTreeSet<SocketAddr>,
}

impl Takeover {
    pub(crate) fn new(options: &Options) -> Result<Self, TelemetryError> {
        let client = http_client(&options.identity, AllowedPeers::roles(&[Role::Telemetry]))?
            .timeout(PROBE_TIMEOUT)
            .build()
            .map_err(TelemetryError::Client)?;

        Ok(Self {
            client,
            primaries: BTreeMap::new(),
            notifiers: Outage::default(),
            active_standbys: BTreeSet::new(),
        })
    }

    /// Whether this host must run Prometheus and Alertmanager now: always on its data center's primary collector, and
    /// on the standby collector once the primary has not been collecting for ten seconds. On the standby, each call
    /// probes the primary.
    pub(crate) async fn must_collect(&mut self, options: &Options, inventory: &Inventory) -> bool {
        let is_this_host = |host: &Host| host.name() == options.host().as_str();
        match inventory.collectors(&options.dc)[..] {
            [primary, ..] if is_this_host(primary) => true,
            [primary, standby] if is_this_host(standby) => {
                let statuses = self.probe(&[primary], COLLECTING_PATH).await;
                self.is_primary_down(primary, &statuses)
            }
            _ => false,
        }
    }

    /// Probes the other data centers' collectors, and on an untrusted collector also the trusted collectors. Takes at
    /// most two seconds.
    pub(crate) async fn peers(&mut self, options: &Options, inventory: &Inventory) -> Peers {
        let standbys = inventory.other_standbys(&options.dc);
        let primaries: Vec<&Host> = standbys
            .iter()
            .filter_map(|standby| host::collector(&inventory.hosts, &standby.spec.dc))
            .collect();

        let is_trusted = inventory.is_cluster_member(options.identity.name());
        let notifiers = if is_trusted {
            Vec::new()
        } else {
            inventory.trusted_collectors()
        };

        let collectors = [standbys.as_slice(), primaries.as_slice()].concat();
        let (collecting, notifying) = tokio::join!(
            self.probe(&collectors, COLLECTING_PATH),
            self.probe(&notifiers, NOTIFYING_PATH)
        );

        let without_primary: BTreeSet<DcId> = primaries
            .into_iter()
            .filter(|primary| self.is_primary_down(primary, &collecting))
            .map(|primary| primary.spec.dc.clone())
            .collect();

        // One lost probe must not end the remote write to a standby, which would drop the queued samples.
        let is_active = |address: &SocketAddr| match collecting.get(address) {
            Some(status) => *status == StatusCode::OK,
            None => self.active_standbys.contains(address),
        };
        // A standby's own claim is not enough to receive the samples of all tenants.
        self.active_standbys = standbys
            .iter()
            .filter(|host| without_primary.contains(&host.spec.dc))
            .map(|host| host.spec.telemetry_address())
            .filter(is_active)
            .collect();

        let has_notifier = notifying.values().any(|status| *status == StatusCode::OK);
        let lacks_notifier = self.notifiers.observe(has_notifier, Instant::now());

        Peers {
            active_standbys: self.active_standbys.clone(),
            without_primary,
            leaves_notifications: !is_trusted && !lacks_notifier,
        }
    }

    /// Records the result of probing `primary`, and returns whether that collector has not been collecting for ten
    /// seconds.
    fn is_primary_down(
        &mut self,
        primary: &Host,
        statuses: &BTreeMap<SocketAddr, StatusCode>,
    ) -> bool {
        let status = statuses.get(&primary.spec.telemetry_address()).copied();
        let is_collecting = status == Some(StatusCode::OK);

        let outage = self.primaries.entry(primary.spec.dc.clone()).or_default();
        outage.observe(is_collecting, Instant::now())
    }

    /// Requests `path` from the collectors of all `hosts` at once. Returns the HTTP status of each collector that
    /// responds, by the collector's address.
    async fn probe(&self, hosts: &[&Host], path: &str) -> BTreeMap<SocketAddr, StatusCode> {
        let mut probes = JoinSet::new();
        for host in hosts {
            let address = host.spec.telemetry_address();
            let response = self.client.get(format!("https://{address}{path}")).send();
            probes.spawn(async move { Some((address, response.await.ok()?.status())) });
        }

        probes.join_all().await.into_iter().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standby_collects_only_during_a_lasting_outage() {
        let start = Instant::now();
        let mut outage = Outage::default();

        for (second, is_primary_collecting, expected) in [
            (0, false, false),
            (8, false, false),
            (9, true, false),
            (12, false, false),
            (22, false, true),
            (90, false, true),
            (92, true, false),
        ] {
            let now = start + Duration::from_secs(second);
            let must_collect = outage.observe(is_primary_collecting, now);
            assert_eq!(must_collect, expected, "at {second} s");
        }
    }
}
