//! Supervises one Prometheus or Alertmanager process and reloads its configuration.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dujiang_service::process::{Priority, ProcessSupervisor, Spec};
use serde_json::Value;

use crate::private_ca::{PrivateCa, write};
use crate::wal;

/// `GOMAXPROCS`: telemetry must not compete with the agent for CPU.
const THREADS: &str = "1";
/// The value of `GOGC` for Prometheus and Alertmanager: the growth of the heap, in percent, that starts a garbage
/// collection. A value below Go's default of 100 trades CPU for a smaller heap.
const GARBAGE_PERCENT: &str = "50";
/// The time that Prometheus or Alertmanager gets to exit after it was asked to stop, before it is killed.
const GRACE: Duration = Duration::from_secs(8);
/// The timeout of a configuration reload. A reload is slow only during WAL replay.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(10);
/// How often Prometheus is asked whether a write has failed.
const WAL_CHECK_INTERVAL: Duration = Duration::from_secs(10);
const WAL_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Describes a program that the telemetry collector supervises, Prometheus or Alertmanager: where it is installed, and
/// what to report if it is missing.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Program {
    /// The name under which the process's log, configuration file and process record are stored, such as `prometheus`.
    pub(crate) name: &'static str,
    /// The path at which the Linux distribution installs the executable. A copy beside Dujiang's own executable takes
    /// precedence.
    pub(crate) path: &'static str,
    /// What stops working if the program is not installed, such as "alerts are not delivered". Used in the error
    /// message.
    pub(crate) impact: &'static str,
    /// The name of the Linux distribution's package that provides the program. It is logged if the program is missing.
    pub(crate) package: &'static str,
}

impl Program {
    /// The executable: a copy beside our own takes precedence over the distribution's.
    fn locate(&self) -> PathBuf {
        let installed = Path::new(self.path);
        let bundled = std::env::current_exe().ok().zip(installed.file_name());
        let bundled = bundled
            .map(|(own, name)| own.with_file_name(name))
            .filter(|path| path.exists());
        bundled.unwrap_or_else(|| installed.to_owned())
    }
}

/// A server to which the collector sends queries, such as Prometheus or Alertmanager: its base URL, and an HTTP client
/// with the right certificates.
#[derive(Debug, Clone)]
pub(crate) struct Backend {
    pub(crate) client: reqwest::Client,
    /// The server's base URL, to which the paths of queries are appended.
    pub(crate) base: String,
}

/// One Prometheus or Alertmanager process that the collector supervises and configures. Only the collector can connect
/// to the process.
#[derive(Debug)]
pub(crate) struct Engine {
    program: Program,
    ca: PrivateCa,
    address: SocketAddr,
    dc_dir: PathBuf,
    running: Option<(Vec<String>, ProcessSupervisor)>,
    configured: Option<Value>,
    missing: bool,
    wal_checked_at: Instant,
    /// Whether Prometheus was stopped after a failed write, and has not been started since.
    needs_repair: bool,
}

impl Engine {
    /// Creates the supervisor of a Prometheus or Alertmanager, without starting the process. The first `apply` starts
    /// it.
    pub(crate) fn new(
        program: Program,
        ca: &PrivateCa,
        address: SocketAddr,
        dc_dir: &Path,
    ) -> Self {
        let ca = ca.clone();
        let dc_dir = dc_dir.to_owned();
        Self {
            program,
            ca,
            address,
            dc_dir,
            running: None,
            configured: None,
            missing: false,
            wal_checked_at: Instant::now(),
            needs_repair: false,
        }
    }

    pub(crate) fn backend(&self) -> Backend {
        Backend {
            client: self.ca.client.clone(),
            base: format!("https://{}", self.address),
        }
    }

    /// Whether the process runs and has passed its last readiness probe.
    pub(crate) fn is_ready(&self) -> bool {
        self.running
            .as_ref()
            .is_some_and(|(_, supervisor)| supervisor.status().ready)
    }

    /// Like [`Self::apply`], for a Prometheus with the TSDB directory `storage`.
    ///
    /// After a failed write, Prometheus is stopped until the disk has space again. Prometheus then repairs its
    /// write-ahead log at startup.
    pub(crate) async fn apply_prometheus(
        &mut self,
        args: Vec<String>,
        config: &Value,
        storage: &Path,
    ) {
        if self.is_ready() && self.wal_checked_at.elapsed() >= WAL_CHECK_INTERVAL {
            self.wal_checked_at = Instant::now();
            if self
                .own_metrics()
                .await
                .is_ok_and(|metrics| wal::has_failed_write(&metrics))
            {
                tracing::error!(
                    program = self.program.name,
                    "a write has failed; stopping Prometheus until the disk has space"
                );
                self.stop().await;
                self.needs_repair = true;
            }
        }

        self.needs_repair = self.needs_repair && !wal::has_space_for_repair(storage);
        if !self.needs_repair {
            self.apply(args, config).await;
        }
    }

    async fn own_metrics(&self) -> reqwest::Result<String> {
        let request = self
            .ca
            .client
            .get(format!("https://{}/metrics", self.address));
        request
            .timeout(WAL_CHECK_TIMEOUT)
            .send()
            .await?
            .text()
            .await
    }

    /// Ensures that Prometheus or Alertmanager runs with `args` and `config`. Changed arguments restart the process,
    /// and a changed configuration is written and reloaded. If the program is not installed, only logs an error.
    pub(crate) async fn apply(&mut self, args: Vec<String>, config: &Value) {
        if !self.program.locate().exists() {
            if !self.missing {
                let Program {
                    path,
                    impact,
                    package,
                    ..
                } = self.program;
                tracing::error!(
                    path,
                    impact,
                    package,
                    "a program is missing; install its package"
                );
            }

            self.missing = true;
            return;
        }

        let is_new = self.configured.as_ref() != Some(config);
        if is_new && let Err(error) = write(&self.config_file(), &config.to_string()) {
            return tracing::warn!(%error, "cannot write the configuration");
        }

        if self
            .running
            .as_ref()
            .is_none_or(|(running, _)| *running != args)
        {
            self.stop().await;
            let supervisor = ProcessSupervisor::start(self.spec(&args), self.ca.client.clone());
            self.running = Some((args, supervisor));
        }

        if is_new {
            self.reload(config).await;
        }
    }

    /// Makes the running Prometheus or Alertmanager reload its configuration file. After a failure, the next `apply`
    /// tries again.
    ///
    /// These programs keep running when the telemetry collector is killed, and the next collector takes them over. Such
    /// a process also needs a reload, because it may still use the previous collector's configuration.
    async fn reload(&mut self, config: &Value) {
        let url = format!("https://{}/-/reload", self.address);
        let result = self
            .ca
            .client
            .post(url)
            .timeout(RELOAD_TIMEOUT)
            .send()
            .await;

        match result.and_then(reqwest::Response::error_for_status) {
            Ok(_) => self.configured = Some(config.clone()),
            Err(error) => {
                tracing::debug!(program = self.program.name, %error, "configuration reload failed; retrying");
            }
        }
    }

    pub(crate) async fn stop(&mut self) {
        if let Some((_, supervisor)) = self.running.take() {
            supervisor.stop(GRACE).await;
        }
    }

    fn config_file(&self) -> PathBuf {
        self.dc_dir
            .join("telemetry")
            .join(format!("{}.yml", self.program.name))
    }

    fn spec(&self, args: &[String]) -> Spec {
        let name = self.program.name;
        let common = [
            format!("--config.file={}", self.config_file().display()),
            format!("--web.config.file={}", self.ca.web().display()),
            format!("--web.listen-address={}", self.address),
            "--log.level=warn".to_owned(),
        ];

        Spec {
            name: name.to_owned(),
            program: self.program.locate(),
            args: common.into_iter().chain(args.iter().cloned()).collect(),
            // The variable that names the data center is inherited.
            env: [("GOGC", GARBAGE_PERCENT), ("GOMAXPROCS", THREADS)]
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
            dir: self.dc_dir.clone(),
            log: self.dc_dir.join("log").join(format!("{name}.log")),
            record: self.dc_dir.join("run").join(format!("{name}.json")),
            ready: Some(format!("https://{}/-/ready", self.address)),
            priority: Priority::Telemetry,
        }
    }
}
