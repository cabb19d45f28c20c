//! The collector's child processes: a scraping Prometheus, a long-term Prometheus and an Alertmanager.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::telemetry::TelemetrySpec;
use dujiang_pki::{Bundle, Connector};

use crate::alertmanager::{self, Local};
use crate::collisions;
use crate::config::{self, Files};
use crate::engine::{Backend, Engine, Program};
use crate::gossip;
use crate::inventory::Inventory;
use crate::options::{Addresses, Options, TelemetryError};
use crate::private_ca::{PrivateCa, write};
use crate::storage_usage::disk_bytes;
use crate::takeover::Peers;

/// How long a series keeps its last value in rules and queries.
///
/// A lost data center sends no staleness markers, so Prometheus' default would show its last values as current for five
/// minutes. This is just above the longest interval between two samples, which is the minute of the SLO recording rules.
const LOOKBACK: &str = "70s";
/// How long a series of the long-term Prometheus keeps its last value in queries. The time covers three missed samples
/// at the default interval of five minutes.
const LONG_TERM_LOOKBACK: &str = "16m";
/// The most queries that one Prometheus server executes at the same time. Further queries are queued.
const QUERIES_MAX: u32 = 8;
/// The most samples that one Prometheus query may load, which is about a day of a thousand series.
const SAMPLES_MAX: u32 = 10_000_000;
pub(crate) const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
const PEERS_CA_FILE: &str = "peers-ca.pem";
const PEERS_CONFIG_DIR: &str = "peers";

const METRICS: Program = Program {
    name: "prometheus",
    path: "/usr/bin/prometheus",
    impact: "metrics are not collected",
    package: "prometheus",
};
const LONG_TERM: Program = Program {
    name: "history",
    impact: "long-term metrics are not stored",
    ..METRICS
};
const ALERTS: Program = Program {
    name: "alertmanager",
    path: "/usr/bin/prometheus-alertmanager",
    impact: "alerts are not delivered",
    package: "prometheus-alertmanager",
};

#[derive(Debug)]
pub(crate) struct Engines {
    metrics: Engine,
    long_term: Engine,
    alerts: Engine,
    ca: PrivateCa,
    /// What Alertmanager trusts when it connects to a peer: the stamp (a digest of the versions) of the CAs, and the
    /// members' addresses. When either changes, Alertmanager is restarted to load new trust anchors.
    peers_trust: Option<(String, BTreeSet<IpAddr>)>,
    /// The path of the TLS configuration of the Alertmanager cluster.
    peers_config: PathBuf,
    dir: PathBuf,
    addresses: Addresses,
}

/// The base URLs and HTTP clients with which the collector queries its two Prometheus servers and its Alertmanager.
#[derive(Debug, Clone)]
pub(crate) struct Backends {
    pub(crate) metrics: Backend,
    pub(crate) long_term: Backend,
    pub(crate) alerts: Backend,
}

impl Engines {
    /// Creates the telemetry directory, a new private CA and the static configuration files for Prometheus and
    /// Alertmanager. Starts no process yet.
    pub(crate) fn prepare(options: &Options, dc_dir: &Path) -> Result<Self, TelemetryError> {
        let dir = dc_dir.join("telemetry");
        // The directory holds the collected logs and metrics of all tenants.
        let result = dujiang_service::files::restrict_dir(&dir);
        result.map_err(|source| TelemetryError::File {
            path: dir.clone(),
            source,
        })?;

        let ca = PrivateCa::generate(&dir, &options.dc, &options.identity, options.listen.ip())?;
        let rules = collisions::checked_rules(&options.dc);
        write(&dir.join("rules.yml"), &rules.to_string())?;

        // Alertmanager reads the private CA for its cluster only at startup. The CA's stamp in the file name changes
        // Alertmanager's arguments, so the process of a crashed collector is replaced instead of adopted.
        let peers_dir = dir.join(PEERS_CONFIG_DIR);
        std::fs::remove_dir_all(&peers_dir).ok();
        std::fs::create_dir_all(&peers_dir).map_err(|source| TelemetryError::File {
            path: peers_dir.clone(),
            source,
        })?;
        let peers_config = peers_dir.join(format!("{}.yml", ca.stamp));
        let peers = config::peers(
            &ca.identity(),
            &ca.authority(),
            &options.identity_file,
            &dir.join(PEERS_CA_FILE),
        );
        write(&peers_config, &peers.to_string())?;

        let addresses = Addresses::after(options.listen);
        let engine = |program, address| Engine::new(program, &ca, address, dc_dir);
        Ok(Self {
            metrics: engine(METRICS, addresses.metrics),
            long_term: engine(LONG_TERM, addresses.long_term),
            alerts: engine(ALERTS, addresses.alerts),
            ca,
            peers_trust: None,
            peers_config,
            dir,
            addresses,
        })
    }

    pub(crate) fn backends(&self) -> Backends {
        Backends {
            metrics: self.metrics.backend(),
            long_term: self.long_term.backend(),
            alerts: self.alerts.backend(),
        }
    }

    /// The TLS connector whose certificate Alertmanager accepts on its cluster address.
    pub(crate) fn connector(&self) -> Connector {
        self.ca.connector.clone()
    }

    /// Whether the local Prometheus server that scrapes metrics, rather than the server for long-term metrics, is
    /// ready.
    pub(crate) fn is_collecting(&self) -> bool {
        self.metrics.is_ready()
    }

    /// Whether an alert can become a notification on this host, because both Prometheus and Alertmanager are ready.
    pub(crate) fn is_notifying(&self) -> bool {
        self.metrics.is_ready() && self.alerts.is_ready()
    }

    /// Starts or reconfigures both Prometheus servers and Alertmanager, so that they match the hosts and applications
    /// in `inventory`, and the state of the other collectors in `peers`. Does nothing until the inventory contains this
    /// data center.
    pub(crate) async fn apply(&mut self, options: &Options, inventory: &Inventory, peers: &Peers) {
        let Some(data_center) = inventory.data_center(&options.dc) else {
            return;
        };

        let ca = self.ca.identity();
        let rules = self.dir.join("rules.yml");
        let files = Files {
            identity: &options.identity_file,
            private: &ca,
            rules: &rules,
        };
        let dc = &options.dc;
        let control = options.control_servers();
        let members = inventory.store_members();

        let metrics = config::prometheus(
            dc,
            inventory,
            &control,
            &members,
            peers,
            self.addresses,
            files,
        );
        let storage = self.dir.join("metrics");
        let retention = data_center.telemetry.retention;
        let sizes = retention.sizes(disk_bytes(&self.dir));
        let mut args =
            Self::prometheus_args(&storage, retention.metrics_days, sizes.metrics, LOOKBACK);
        args.push("--web.enable-remote-write-receiver".to_owned());
        // A reload that removes a remote write target, such as a standby that has stopped, blocks all queries and rules until
        // the target's queue is flushed. The default would wait a minute for that.
        args.push("--storage.remote.flush-deadline=2s".to_owned());
        self.metrics
            .apply_prometheus(args, &metrics, &storage)
            .await;

        if let Err(error) = self.update_peers_ca(options, inventory).await {
            tracing::warn!(%error, "cannot update the CAs of the Alertmanager cluster");
        }

        // Refusing a file that every user can read would silence the alerts, so its directory is closed instead.
        let credentials = options.credentials_dir();
        if credentials.exists()
            && let Err(error) = dujiang_service::files::restrict_dir(&credentials)
        {
            tracing::warn!(%error, "cannot restrict the directory of the alert credentials");
        }

        let local = Local {
            collector: options.listen,
            identity: &options.identity_file,
            credentials: &credentials,
        };
        // Alertmanager keeps running without receivers, so that it already has the alerts when it must take over.
        let alerting = if peers.leaves_notifications {
            alertmanager::config(&TelemetrySpec::default(), local)
        } else {
            alertmanager::config(&data_center.telemetry, local)
        };

        let args = self.alertmanager_args(options, inventory);
        self.alerts.apply(args, &alerting).await;

        let long_term = config::long_term(options.long_term_interval, self.addresses.metrics, &ca);
        let storage = self.dir.join("history");
        let args = Self::prometheus_args(
            &storage,
            retention.history_days,
            sizes.history,
            LONG_TERM_LOOKBACK,
        );
        self.long_term
            .apply_prometheus(args, &long_term, &storage)
            .await;
    }

    /// Rewrites the trust anchors for Alertmanager's peers, if the CAs or the members have changed. Alertmanager reads
    /// the file only at startup, so it is stopped here, and `apply` starts it again.
    async fn update_peers_ca(
        &mut self,
        options: &Options,
        inventory: &Inventory,
    ) -> Result<(), TelemetryError> {
        let bundle = Bundle::read(&options.identity_file)?;
        let trusted = inventory.trusted_collectors().into_iter();
        let mut collectors: BTreeSet<IpAddr> = trusted.map(|host| host.spec.address).collect();
        // An empty list would permit every address.
        collectors.insert(options.listen.ip());

        let trust = (bundle.stamp(), collectors);
        if self.peers_trust.as_ref() == Some(&trust) {
            return Ok(());
        }

        write(
            &self.dir.join(PEERS_CA_FILE),
            &gossip::anchors(&bundle, &trust.1)?,
        )?;
        self.alerts.stop().await;
        self.peers_trust = Some(trust);
        Ok(())
    }

    pub(crate) async fn stop(&mut self) {
        tokio::join!(
            self.metrics.stop(),
            self.long_term.stop(),
            self.alerts.stop()
        );
    }

    fn prometheus_args(storage: &Path, days: u16, gib: u64, lookback: &str) -> Vec<String> {
        vec![
            "--web.enable-lifecycle".to_owned(),
            format!("--storage.tsdb.path={}", storage.display()),
            format!("--query.lookback-delta={lookback}"),
            format!("--storage.tsdb.retention.time={days}d"),
            // Prometheus' unit GB is 2^30 bytes.
            format!("--storage.tsdb.retention.size={gib}GB"),
            format!("--query.max-concurrency={QUERIES_MAX}"),
            format!("--query.max-samples={SAMPLES_MAX}"),
            format!("--query.timeout={}s", QUERY_TIMEOUT.as_secs()),
        ]
    }

    /// The command-line arguments of Alertmanager. The trusted collectors form a cluster, which deduplicates
    /// notifications and shares silences. On any other collector, Alertmanager runs alone.
    fn alertmanager_args(&self, options: &Options, inventory: &Inventory) -> Vec<String> {
        let storage = |name| format!("--storage.path={}", self.dir.join(name).display());
        if !inventory.is_cluster_member(options.identity.name()) {
            // A separate directory keeps out the silences from an earlier membership, which no operator could end.
            return vec![
                storage("alerts-standalone"),
                "--cluster.listen-address=".to_owned(),
            ];
        }

        let mut args = vec![
            storage("alerts"),
            format!("--cluster.listen-address={}", self.addresses.alerts_relayed),
            format!(
                "--cluster.advertise-address={}",
                self.addresses.alerts_peers
            ),
            // Each Alertmanager waits this long for every peer that precedes it, even a lost peer. With the default of
            // 15 s, the third data center would report the loss of the other two 30 s late.
            "--cluster.peer-timeout=3s".to_owned(),
            // Still within the peer timeout. The defaults of 200 ms and 1 s only cost CPU time.
            "--cluster.gossip-interval=1s".to_owned(),
            "--cluster.probe-interval=5s".to_owned(),
            // Settling would otherwise take 50 gossip intervals.
            "--cluster.settle-timeout=10s".to_owned(),
            format!("--cluster.tls-config={}", self.peers_config.display()),
        ];

        // A standby joins the cluster through the primaries, which need not know it in advance.
        let others = inventory
            .trusted_collectors()
            .into_iter()
            .filter(|host| inventory.is_primary(host))
            .map(|host| host.spec.telemetry_address())
            .filter(|address| *address != options.listen);
        args.extend(
            others.map(|other| format!("--cluster.peer={}", Addresses::after(other).alerts_peers)),
        );

        args
    }
}
