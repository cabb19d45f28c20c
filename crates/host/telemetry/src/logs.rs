//! Log pipeline: tails the host's log files and sends them to the collectors, Loki and OTLP.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::host;
use dujiang_api::telemetry::{LogsSpec, TracesSpec};
use dujiang_logs::{Limits, Logs};
use dujiang_pki::{AllowedPeers, Role, http_client};
use dujiang_service::layout;
use dujiang_service::metrics::MetricFamily;
use dujiang_types::error::chain;
use tokio::task::JoinSet;

use crate::inventory::Inventory;
use crate::options::{CONNECT_TIMEOUT, Options, TelemetryError, external_client};

/// The log store with its ingestion and export tasks.
#[derive(Debug)]
pub(crate) struct LogPipeline {
    logs: Logs,
    dc_dir: PathBuf,
    /// The background tasks that read new lines into the log store, one for each directory of log files.
    followers: JoinSet<()>,
    receivers: Receivers,
    senders: JoinSet<()>,
}

/// The destinations to which a host sends its own log lines: other hosts' collectors, and optionally Loki and an OTLP
/// receiver of traces.
#[derive(Debug, Clone, Default, PartialEq)]
struct Receivers {
    collectors: BTreeMap<String, SocketAddr>,
    loki: Option<LogsSpec>,
    otlp: Option<TracesSpec>,
}

impl LogPipeline {
    /// Opens or creates the host's log store under `dc_dir`. Log files are read and lines are sent only from the first
    /// `apply` on.
    pub(crate) fn open(dc_dir: &Path) -> Result<Self, TelemetryError> {
        // Other hosts can deliver lines before the data center's retention is known. The default limits must not delete
        // the lines that a longer retention has kept.
        let logs = Logs::open(&dc_dir.join("telemetry/logs"), Limits::default())?;
        logs.set_limits(Limits {
            bytes: logs.counts().bytes + Limits::default().bytes,
            age: Duration::MAX,
        });

        Ok(Self {
            logs,
            dc_dir: dc_dir.to_owned(),
            followers: JoinSet::new(),
            receivers: Receivers::default(),
            senders: JoinSet::new(),
        })
    }

    pub(crate) fn logs(&self) -> &Logs {
        &self.logs
    }

    /// Starts tailing the host's log files, and keeps the tasks that send the lines to the collectors, Loki and OTLP in
    /// line with `inventory`. A change of any destination restarts all senders. Does nothing until the inventory
    /// contains this data center.
    pub(crate) fn apply(&mut self, options: &Options, inventory: &Inventory) {
        let Some(data_center) = inventory.data_center(&options.dc) else {
            return;
        };
        self.logs.set_limits(data_center.telemetry.retention.into());
        if self.followers.is_empty() {
            self.follow(options, inventory);
        }

        let mut others = inventory.others(&options.dc);
        let local = host::collector(&inventory.hosts, &options.dc)
            .filter(|host| host.name() != options.host().as_str());
        others.extend(local.map(|host| (options.dc.as_str(), host.spec.telemetry_address())));

        let collectors = others
            .into_iter()
            .map(|(name, address)| (name.to_owned(), address))
            .collect();
        let loki = data_center.telemetry.logs.clone();
        let otlp = data_center.telemetry.traces.clone();
        let receivers = Receivers {
            collectors,
            loki,
            otlp,
        };

        if receivers != self.receivers {
            // Senders resume from acknowledged offsets, so restarting all of them is safe.
            self.senders = JoinSet::new();
            self.send(options, &receivers);
            self.receivers = receivers;
        }
    }

    fn follow(&mut self, options: &Options, inventory: &Inventory) {
        let mut dirs = vec![self.dc_dir.join("log")];
        let root = layout::root(&options.data);
        if root != options.data && inventory.first() == Some(options.dc.as_str()) {
            // Logs that belong to no data center: the supervisor's and a standalone control server's.
            dirs.push(root.join("log"));
        }

        for dir in dirs {
            let logs = self.logs.clone();
            let dc = options.dc.clone();
            self.followers
                .spawn(async move { logs.follow(dc, dir).await });
        }
    }

    fn send(&mut self, options: &Options, to: &Receivers) {
        let client = http_client(&options.identity, AllowedPeers::roles(&[Role::Telemetry]))
            .map_err(TelemetryError::Identity)
            .and_then(|client| {
                client
                    .connect_timeout(CONNECT_TIMEOUT)
                    .build()
                    .map_err(TelemetryError::Client)
            });

        match client {
            Ok(client) => {
                for address in to.collectors.values() {
                    let logs = self.logs.clone();
                    let host = options.host();
                    let client = client.clone();
                    let url = format!("https://{address}");
                    self.senders
                        .spawn(async move { logs.send_to(host, &url, client).await });
                }
            }
            Err(error) => tracing::error!(error = chain(&error), "cannot start log replication"),
        }

        let exporter =
            |name: &str, authority: Option<&str>| match external_client(options, authority) {
                Ok(client) => Some((self.logs.clone(), options.host(), client)),
                Err(reason) => {
                    tracing::error!(%reason, exporter = %name, "cannot start an exporter");
                    None
                }
            };

        if let Some(LogsSpec {
            loki,
            ca_file: authority,
        }) = to.loki.clone()
            && let Some((logs, host, client)) = exporter("Loki", authority.as_deref())
        {
            self.senders
                .spawn(async move { logs.send_to_loki(host, &loki, client).await });
        }

        if let Some(TracesSpec {
            otlp,
            ca_file: authority,
        }) = to.otlp.clone()
            && let Some((logs, host, client)) = exporter("OTLP", authority.as_deref())
        {
            self.senders
                .spawn(async move { logs.send_to_otlp(host, &otlp, client).await });
        }
    }
}

/// Collects the log store's own metrics: the lines stored, the disk usage, and the lines deleted before they were
/// delivered.
#[expect(clippy::cast_precision_loss, reason = "these counters fit in 53 bits")]
pub(crate) fn collect(logs: &Logs) -> [MetricFamily; 4] {
    let counts = logs.counts();
    [
        MetricFamily::counter("dujiang_logs_lines", "Log lines stored since startup")
            .with_value(counts.lines as f64),
        MetricFamily::gauge("dujiang_logs_storage_bytes", "Disk usage of the log store")
            .with_value(counts.bytes as f64),
        MetricFamily::gauge(
            "dujiang_logs_storage_usage_ratio",
            "Disk usage of the log store, divided by its size limit",
        )
        .with_value(counts.bytes as f64 / logs.limits().bytes as f64),
        MetricFamily::counter(
            "dujiang_logs_unsent_lines",
            "Log lines deleted before delivery",
        )
        .with_value(counts.unsent as f64),
    ]
}
