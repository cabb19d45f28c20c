//! A program of Prometheus' family: configured, started, adopted, told of changes.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_agent::process::{Keeper, Priority, Spec};
use serde_json::Value;

use crate::private::{Private, write};

/// Threads that work at once: what they do is never urgent, and an agent beside them may be.
const THREADS: &str = "1";
/// Garbage is collected when a third of the memory is, not half: figures are not worth more memory than a database's.
const GARBAGE_PERCENT: &str = "50";
/// How long it may take to close its files.
const GRACE: Duration = Duration::from_secs(8);
/// Reading a configuration takes milliseconds, unless the program is still reading its past.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// What it is.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Program {
    /// In logs and records.
    pub(crate) name: &'static str,
    /// Where the distribution puts it.
    pub(crate) path: &'static str,
    /// What is missing without it.
    pub(crate) keeps: &'static str,
    /// The distribution's package.
    pub(crate) package: &'static str,
}

impl Program {
    /// The executable: a copy beside our own takes precedence over the distribution's.
    fn locate(&self) -> PathBuf {
        let installed = Path::new(self.path);
        let bundled = std::env::current_exe().ok().zip(installed.file_name());
        let bundled = bundled.map(|(own, name)| own.with_file_name(name)).filter(|path| path.exists());
        bundled.unwrap_or_else(|| installed.to_owned())
    }
}

/// A way to ask a server.
#[derive(Debug, Clone)]
pub(crate) struct Asking {
    pub(crate) client: reqwest::Client,
    /// Its URL, without a path.
    pub(crate) base: String,
}

/// A program that works for the observer alone.
#[derive(Debug)]
pub(crate) struct Engine {
    program: Program,
    private: Private,
    address: SocketAddr,
    /// The data center's folder.
    site: PathBuf,
    running: Option<(Vec<String>, Keeper)>,
    configured: Option<Value>,
    missing: bool,
}

impl Engine {
    /// Nothing runs yet.
    pub(crate) fn new(program: Program, private: &Private, address: SocketAddr, site: &Path) -> Self {
        let (private, site) = (private.clone(), site.to_owned());
        Self { program, private, address, site, running: None, configured: None, missing: false }
    }

    /// How to ask it.
    pub(crate) fn asking(&self) -> Asking {
        Asking { client: self.private.client.clone(), base: format!("https://{}", self.address) }
    }

    /// Has it run with these arguments, and work by that configuration.
    pub(crate) async fn apply(&mut self, args: Vec<String>, config: &Value) {
        if !self.program.locate().exists() {
            if !self.missing {
                let Program { path, keeps, package, .. } = self.program;
                tracing::error!("there is no {path}, so {keeps}: apt-get install {package}");
            }
            self.missing = true;
            return;
        }
        let is_new = self.configured.as_ref() != Some(config);
        if is_new && let Err(error) = write(&self.config_file(), &config.to_string()) {
            return tracing::warn!(%error, "a configuration cannot be written");
        }
        if self.running.as_ref().is_none_or(|(running, _)| *running != args) {
            self.stop().await;
            let keeper = Keeper::start(self.spec(&args), self.private.client.clone());
            self.running = Some((args, keeper));
        }
        if is_new {
            self.reload(config).await;
        }
    }

    /// One that was adopted works by an older configuration. While it does not answer, it is told again.
    async fn reload(&mut self, config: &Value) {
        let url = format!("https://{}/-/reload", self.address);
        let told = self.private.client.post(url).timeout(RELOAD_TIMEOUT).send().await;
        match told.and_then(reqwest::Response::error_for_status) {
            Ok(_) => self.configured = Some(config.clone()),
            Err(error) => {
                tracing::debug!(program = self.program.name, %error, "it does not take its configuration yet");
            }
        }
    }

    /// Ends it.
    pub(crate) async fn stop(&mut self) {
        if let Some((_, keeper)) = self.running.take() {
            keeper.stop(GRACE).await;
        }
    }

    fn config_file(&self) -> PathBuf {
        self.site.join("observer").join(format!("{}.yml", self.program.name))
    }

    fn spec(&self, args: &[String]) -> Spec {
        let name = self.program.name;
        let common = [
            format!("--config.file={}", self.config_file().display()),
            format!("--web.config.file={}", self.private.web().display()),
            format!("--web.listen-address={}", self.address),
            "--log.level=warn".to_owned(),
        ];
        Spec {
            name: name.to_owned(),
            program: self.program.locate(),
            args: common.into_iter().chain(args.iter().cloned()).collect(),
            // Which data center it is of, it inherits.
            env: [("GOGC", GARBAGE_PERCENT), ("GOMAXPROCS", THREADS)]
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
            dir: self.site.clone(),
            log: self.site.join("log").join(format!("{name}.log")),
            record: self.site.join("run").join(format!("{name}.json")),
            ready: Some(format!("https://{}/-/ready", self.address)),
            priority: Priority::Watches,
        }
    }
}
