//! Log pipeline: tails the host's log files and sends them to the collectors, Loki and OTLP.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::host;
use dujiang_api::telemetry::{LogsSpec, TracesSpec};
use dujiang_logs::{Exporter, Limits, Logs};
use dujiang_pki::{AllowedPeers, Role, http_client};
use dujiang_service::layout;
use dujiang_service::metrics::MetricFamily;
use dujiang_service::retry;
use dujiang_types::error::chain;
use jiff::Timestamp;
use tokio::task::JoinSet;

use crate::inventory::Inventory;
use crate::options::{CONNECT_TIMEOUT, Options, TelemetryError, external_client};
use crate::storage_usage::disk_bytes;

const EXPORT_RETRY_DELAY: Duration = Duration::from_secs(30);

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
        let disk = disk_bytes(&self.dc_dir.join("telemetry/logs"));
        self.logs
            .set_limits(Limits::new(data_center.telemetry.retention, disk));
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

        if let Some(spec) = &to.loki {
            let exporter = self.logs.loki_exporter(&spec.loki, spec.tenant.as_deref());
            self.senders
                .spawn(export(exporter, options.clone(), spec.ca_file.clone()));
        }
        if let Some(spec) = &to.otlp {
            let exporter = self.logs.otlp_exporter(&spec.otlp, spec.tenant.as_deref());
            self.senders
                .spawn(export(exporter, options.clone(), spec.ca_file.clone()));
        }
    }
}

/// Runs an export until cancelled. Waits for a CA file that has not reached this host yet.
async fn export(exporter: Exporter, options: Options, ca_file: Option<String>) {
    let client = retry::forever(
        EXPORT_RETRY_DELAY,
        || std::future::ready(external_client(&options, ca_file.as_deref(), None)),
        |reason| tracing::error!(%reason, "cannot start an exporter; retrying"),
    )
    .await;

    exporter.run(options.host(), client).await;
}

/// Collects the log store's own metrics: the lines stored, the disk usage, the lines deleted before they were
/// delivered, and the progress of the exports.
#[expect(clippy::cast_precision_loss, reason = "these counters fit in 53 bits")]
pub(crate) fn collect(logs: &Logs) -> [MetricFamily; 6] {
    let mut lag = MetricFamily::gauge(
        "dujiang_logs_export_lag_seconds",
        "Age of the oldest line that waits for export",
    );
    let mut rejected = MetricFamily::counter(
        "dujiang_logs_export_rejected_requests",
        "Export requests with lines that the endpoint rejected",
    );
    for (name, progress) in logs.exports() {
        let labels = vec![("exporter", name.to_owned())];
        let age = progress.oldest_unsent.map_or(0.0, |time| {
            Timestamp::now().duration_since(time).as_secs_f64()
        });
        lag.add(labels.clone(), age.max(0.0));
        rejected.add(labels, progress.rejected_requests as f64);
    }

    let counts = logs.counts();
    [
        lag,
        rejected,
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
