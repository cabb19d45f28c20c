//! The global options, and the API client and async runtime that commands derive from them.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::pin::{Pin, pin};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use dujiang_client::Client;
use dujiang_local::data_dir::{control_urls, is_installed_host, xdg_dir};
use dujiang_local::operator_file;
use dujiang_pki::Identity;
use dujiang_service::lock;
use dujiang_types::{Failure, Scope};
use serde::de::DeserializeOwned;
use tokio::runtime::Builder;

use crate::config_file::{ConfigFile, NamedContext};
use crate::names;
use crate::output::Paint;

/// Options that every command accepts.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Global options")]
pub struct Globals {
    /// The tenant, project or environment, such as emei/loans/dev [default: the context's scope]
    #[arg(long, global = true, env = "DUJIANG_SCOPE", hide_env = true)]
    scope: Option<Scope>,
    /// The credentials and default scope; see `dujiang context` [default: the current context]
    #[arg(
        long,
        global = true,
        env = "DUJIANG_CONTEXT",
        value_name = "NAME",
        hide_env = true
    )]
    context: Option<String>,
    /// Data directory [default: /var/lib/dujiang for root, else ~/.local/share/dujiang]
    #[arg(
        long,
        global = true,
        env = "DUJIANG_DATA",
        value_name = "DIR",
        hide_env = true
    )]
    data: Option<PathBuf>,
    /// Control server URLs, comma-separated [default: those of the platform in --data]
    #[arg(
        long,
        global = true,
        env = "DUJIANG_CONTROL",
        value_name = "URL",
        hide_env = true,
        value_delimiter = ','
    )]
    control: Vec<String>,
    /// PEM file with the client certificate and key [default: operator.pem in --data]
    #[arg(
        long,
        global = true,
        env = "DUJIANG_IDENTITY",
        value_name = "FILE",
        hide_env = true
    )]
    identity: Option<PathBuf>,
}

/// What every command gets: the CLI's global options, with the data directory resolved. Commands use it to create an
/// API client with the selected credentials and scope, and to run async code.
#[derive(Debug, Clone)]
pub struct Context {
    data: PathBuf,
    globals: Globals,
}

impl Context {
    /// Creates a command's context from the global options. Resolves the path of the data directory, without creating
    /// the directory.
    pub fn new(globals: Globals) -> Result<Self, Failure> {
        let data = dujiang_local::data_dir::locate(globals.data.as_deref())?;
        Ok(Self { data, globals })
    }

    /// The absolute path of the data directory, which need not exist.
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// Whether the platform is selected by `--control` or a login, rather than by the local data directory.
    pub fn is_remote(&self) -> Result<bool, Failure> {
        Ok(!self.globals.control.is_empty() || self.selected()?.login.is_some())
    }

    /// Adapts a failure's hint to the selected platform. Only a local platform can be started with `dujiang up`, so
    /// only its failures get that advice.
    pub fn advise(&self, failure: Failure) -> Failure {
        if self.is_remote() == Ok(false) && !is_installed_host(&self.data) {
            failure.on_local_platform()
        } else {
            failure
        }
    }

    /// The directory for the lock, journals and evidence of drills: the data directory of `dujiang up`, or else the
    /// user's state directory, which is created.
    pub fn drill_dir(&self) -> Result<PathBuf, Failure> {
        if !self.is_remote()? && !is_installed_host(&self.data) {
            return Ok(self.data.clone());
        }

        let dir = xdg_dir("XDG_STATE_HOME", ".local/state")?;
        for path in ["run", "evidence"].map(|name| dir.join(name)) {
            std::fs::create_dir_all(&path).map_err(Failure::file("create", &path))?;
        }

        Ok(dir)
    }

    /// The PEM file with the client certificate and key, as given by `--identity` or `DUJIANG_IDENTITY`; `None` if
    /// neither is set.
    pub fn identity(&self) -> Option<&Path> {
        self.globals.identity.as_deref()
    }

    /// Loads the certificate and key from the file in `--identity`, for server processes such as the gateway. Fails
    /// with a usage error without that option, instead of using the local operator's certificate.
    pub fn required_identity(&self) -> Result<Identity, Failure> {
        self.identity()
            .ok_or_else(|| Failure::usage("--identity FILE is required"))?;
        self.operator()
    }

    /// The control server URLs given by `--control`, for server processes and `dujiang join`. Fails with a usage error
    /// if there are none.
    pub fn required_controls(&self) -> Result<Vec<String>, Failure> {
        let urls = Some(self.globals.control.clone()).filter(|urls| !urls.is_empty());
        urls.ok_or_else(|| Failure::usage("--control URL is required"))
    }

    /// Loads the client certificate and key with which a command authenticates: the file in `--identity`, or else the
    /// local operator's file in the data directory.
    pub fn operator(&self) -> Result<Identity, Failure> {
        Identity::from_file(self.identity().unwrap_or(&operator_file(&self.data))).map_err(|error| {
            Failure::because("cannot load the identity", &error).hint(
                "pass your certificate with --identity FILE, or run this as the user who runs the platform",
            )
        })
    }

    /// The name of the saved context that `--context` or `DUJIANG_CONTEXT` selects; `None` if neither is set.
    pub(crate) fn name(&self) -> Option<&str> {
        self.globals.context.as_deref()
    }

    /// The scope given by `--scope` or `DUJIANG_SCOPE`, which overrides the default scope of the saved context; `None`
    /// if neither is set.
    pub(crate) fn explicit_scope(&self) -> Option<&Scope> {
        self.globals.scope.as_ref()
    }

    /// Whether `--data`, `--control` or `--identity` is given. The current context is then ignored.
    pub(crate) fn bypasses_current(&self) -> bool {
        self.globals.data.is_some() || self.selects_certificate()
    }

    fn selects_certificate(&self) -> bool {
        self.globals.identity.is_some() || !self.globals.control.is_empty()
    }

    /// The credentials and the scope that a command uses. They come from the saved context in `--context`, or else from
    /// the current one, which `--data`, `--control` and `--identity` bypass. `--scope` replaces the context's default
    /// scope.
    pub(crate) fn selected(&self) -> Result<NamedContext, Failure> {
        let mut selected = if self.name().is_none() && self.bypasses_current() {
            NamedContext::default()
        } else {
            ConfigFile::load()?.select(self.name())?.clone()
        };
        if selected.login.is_some() && self.selects_certificate() {
            return Err(Failure::usage(
                "--context names a login, which cannot be combined with --identity or --control",
            ));
        }

        if let Some(scope) = self.explicit_scope() {
            selected.scope = scope.clone();
        }

        Ok(selected)
    }

    /// The scope in which a command works: `--scope`, or else the default scope of the selected context. Without
    /// either, it is the platform scope.
    pub fn selected_scope(&self) -> Result<Scope, Failure> {
        Ok(self.selected()?.scope)
    }

    /// Fails if the scope `declared` in an input file contradicts `--scope`, meaning that neither contains the other. A
    /// context's default scope is not checked, because the file overrides it.
    pub fn check_scope(&self, declared: &Scope) -> Result<(), Failure> {
        match self.explicit_scope() {
            Some(explicit) if !explicit.contains(declared) && !declared.contains(explicit) => {
                let message = format!("the file names the scope {declared}, not {explicit}");
                Err(Failure::usage(message)
                    .hint("change the file, or omit --scope and DUJIANG_SCOPE"))
            }
            _ => Ok(()),
        }
    }

    /// Creates an API client with the selected credentials (a login or a certificate) and the selected scope. The
    /// client prints the server's warnings on standard error.
    pub fn client(&self) -> Result<Client, Failure> {
        let NamedContext { login, scope } = self.selected()?;
        let client = match login {
            Some(login) => login.client()?,
            None => self.local_client()?,
        };

        Ok(client.with_scope(&scope).on_warning(print_unless_recent))
    }

    /// Creates an API client without a scope that authenticates with a certificate, even if a login is selected. It
    /// connects to the servers in `--control`, or else to the platform in the data directory.
    pub fn local_client(&self) -> Result<Client, Failure> {
        let urls = self
            .required_controls()
            .or_else(|_| control_urls(&self.data))?;
        Ok(Client::new(&urls, &self.operator()?)?)
    }

    /// Sends a GET request for `path` to the API with the selected credentials and scope, blocks until the response
    /// arrives, and decodes its JSON.
    pub fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        self.call(self.client()?.get(path))
    }

    /// Runs one async API call to completion from synchronous code, and converts its error into a `Failure`.
    pub fn call<T>(
        &self,
        call: impl Future<Output = Result<T, dujiang_client::Error>>,
    ) -> Result<T, Failure> {
        self.block_on(async { Ok(call.await?) })
    }

    /// Runs a command's async code to completion on a new single-threaded Tokio runtime, and returns its result.
    pub fn block_on<T>(
        &self,
        future: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        run(&mut Builder::new_current_thread(), pin!(future))
    }

    /// Runs a command's async code to completion on a new Tokio runtime with `threads` worker threads, and returns its
    /// result.
    pub fn block_on_threads<T>(
        &self,
        threads: usize,
        future: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        run(
            Builder::new_multi_thread().worker_threads(threads),
            pin!(future),
        )
    }
}

/// Builds a Tokio runtime, and runs `future` to completion. The future is a trait object, so that Tokio's schedulers
/// are not compiled again for each command.
fn run<T>(
    builder: &mut Builder,
    future: Pin<&mut dyn Future<Output = Result<T, Failure>>>,
) -> Result<T, Failure> {
    let runtime = builder
        .enable_all()
        .build()
        .map_err(|error| Failure::because("cannot start the async runtime", &error))?;
    runtime.block_on(future)
}

/// Installs handlers for SIGTERM and SIGINT, and returns a future that completes when either signal arrives. Must be
/// called within a Tokio runtime.
pub fn shutdown_signal() -> Result<impl Future<Output = ()> + Send, Failure> {
    dujiang_service::shutdown_signal()
        .map_err(|error| Failure::because("cannot install signal handlers", &error))
}

/// Prints a server's warning, unless the same warning has just been printed for another request of this command.
fn print_unless_recent(text: &str) {
    const INTERVAL: Duration = Duration::from_secs(60);
    static PRINTED_AT: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());

    let mut printed_at = lock(&PRINTED_AT);
    printed_at.retain(|_, at| at.elapsed() < INTERVAL);
    if !printed_at.contains_key(text) {
        printed_at.insert(text.to_owned(), Instant::now());
        print_warning(text);
    }
}

/// Prints a warning on standard error.
pub fn print_warning(text: &str) {
    let label = Paint::stderr().yellow("warning:");
    let _ = writeln!(io::stderr(), "{label} {}", names::replace_ids(text));
}
