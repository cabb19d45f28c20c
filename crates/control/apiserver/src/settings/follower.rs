//! Applies the platform settings that depend on this host, such as the console's listener, and reports the result in
//! the status of the settings.
//!
//! All other settings are read from the cache where they are used. This task runs on every server, outside the
//! controller runtime, because the task owns a listener that must be drained at shutdown.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use dujiang_api::settings::{AppliedSettings, ConsoleSettings, OidcConfig, Settings, SettingsSpec};
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::error::{ApiError, ApiResult, chain};
use dujiang_pki::ServerCertificate;
use dujiang_service::files::read_credential;
use dujiang_service::sm_tls::{self, Terminator};
use dujiang_store::{Store, Txn};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::console_listener;
use crate::error::Error;
use crate::state::App;

/// How often the server tries again to apply its settings, for example after a file was missing or the console's port
/// was occupied.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// For each settings field that is not in effect on this server, the reason. See [`AppliedSettings::pending`].
type Pending = BTreeMap<String, String>;

/// The task that applies the platform's settings on one server, such as the console's address, and reports in the
/// settings' status which fields are not in effect there.
pub(crate) struct Follower {
    app: App,
    /// Access to the control store that does not require leadership, because a server that is not the leader must
    /// report its status too.
    store: Arc<dyn Store>,
    /// The API router that the console's listener serves. `None` if the command line has configured the console instead
    /// of the settings.
    api: Option<Router>,
    /// The address on which the web console currently listens, and the settings with which it was opened; `None` if the
    /// console is not served.
    console: Option<(SocketAddr, ConsoleSettings)>,
    /// What serves the console's clients that ask for the national algorithms.
    sm_tls: Option<Terminator>,
    listener: JoinSet<()>,
}

impl Follower {
    pub(crate) fn new(app: App, store: Arc<dyn Store>, api: Option<Router>) -> Self {
        Self {
            app,
            store,
            api,
            console: None,
            sm_tls: None,
            listener: JoinSet::new(),
        }
    }

    /// Applies the platform's settings on this server whenever they change, and reports the result in their status.
    /// Returns when the server has shut down and the console's connections are drained.
    pub(crate) async fn run(mut self) {
        let mut closing = self.app.closing.subscribe();
        let closed = async move {
            drop(closing.wait_for(|closing| *closing).await);
        };
        tokio::select! {
            () = self.follow() => {}
            () = closed => {}
        }

        while self.listener.join_next().await.is_some() {}
    }

    async fn follow(&mut self) {
        let revision =
            |cache: &ResourceCache| cache.settings_record().map(|record| record.entry.revision);
        let mut snapshots = self.app.cache.watch();

        loop {
            let cache = self.app.unguarded_snapshot();
            let seen = revision(&cache);
            if let Err(error) = self.reconcile(cache).await {
                tracing::warn!(?error, "cannot report the state of the settings");
            }

            let changed = async {
                drop(snapshots.wait_for(|cache| revision(cache) != seen).await);
            };
            let _ = tokio::time::timeout(RETRY_INTERVAL, changed).await;
        }
    }

    async fn reconcile(&mut self, cache: Arc<ResourceCache>) -> ApiResult<()> {
        let Some(record) = cache.settings_record() else {
            return Ok(());
        };
        let Some(settings) = record.object::<SettingsSpec>() else {
            return Ok(());
        };

        let applied = self.apply(settings).await;
        let mut servers = settings.status.servers.clone();
        let control_hosts: BTreeSet<String> = cache
            .control_hosts()
            .map(|host| host.control_address().to_string())
            .collect();
        let address = self.app.address.to_string();

        // A server that is not a control host itself would be removed again by the others, without end.
        if control_hosts.contains(&address) {
            servers.retain(|other, _| control_hosts.contains(other));
        } else if self.store.is_shared() {
            return Ok(());
        }

        servers.insert(address, applied);
        if servers == settings.status.servers {
            return Ok(());
        }

        // As untyped JSON, the record keeps the fields of a newer version. After a conflict, the other write wakes this loop.
        let entry = &record.entry;
        let mut document: Value =
            serde_json::from_slice(&entry.value).map_err(ApiError::internal)?;
        if let Some(status) = document.get_mut("status").and_then(Value::as_object_mut) {
            status.insert("servers".to_owned(), json!(servers));
        }

        let txn = Txn::new()
            .check(&*entry.key, entry.revision)
            .put(entry.key.clone(), document.to_string());
        let _ = self.store.transact(txn).await?;
        Ok(())
    }

    async fn apply(&mut self, settings: &Settings) -> AppliedSettings {
        let console = &settings.spec.console;
        let mut pending = settings.spec.oidc.as_ref().map_or_default(unreadable_files);

        if let Some(api) = self.api.clone() {
            if let Err(error) = self.move_console(api, console).await {
                pending.insert("console".to_owned(), chain(&error));
            }
        } else if *console != ConsoleSettings::default() {
            let reason = "the server was started with --console";
            pending.insert("console".to_owned(), reason.to_owned());
        }

        if self.sm_tls.as_ref().is_some_and(|tls| !tls.is_running()) {
            let reason = "dujiang-sm-tls is not running; `dujiang-sm-tls --check FILE` says why";
            pending.insert("console.sm_certificate".to_owned(), reason.to_owned());
        }

        if self.store.is_shared() && console.listen.is_some() {
            let reason =
                "each control host serves the console at its own address; remove the field";
            pending.insert("console.listen".to_owned(), reason.to_owned());
        }

        AppliedSettings {
            observed_generation: settings.metadata.generation,
            pending,
        }
    }

    /// Opens, moves or closes the console's listener to match `settings`. If the certificate or the new port is
    /// unusable, the current listener stays open.
    async fn move_console(&mut self, api: Router, settings: &ConsoleSettings) -> Result<(), Error> {
        let Some(address) = settings.address(self.app.address, self.store.is_shared()) else {
            self.close_console().await;
            return Ok(());
        };

        let wanted = Some((address, settings.clone()));
        if self.console == wanted {
            return Ok(());
        }

        if let Some(file) = &settings.tls {
            check_certificate(file).map_err(|source| Error::ConsoleCertificate {
                path: file.clone(),
                source,
            })?;
        }
        if self
            .console
            .as_ref()
            .is_some_and(|(open, _)| open.port() == address.port())
        {
            self.close_console().await;
        }

        let start = |file| Terminator::start(sm_tls::program(), file);
        let terminator = settings.sm_certificate.clone().map(start).transpose();
        let terminator = terminator.map_err(|source| Error::Bind { address, source })?;
        let certificate = settings.tls.clone();
        let (_, serving) =
            console_listener::open(&self.app, api, address, certificate, terminator.clone())
                .await?;
        self.close_console().await;
        self.sm_tls = terminator;
        self.listener.spawn(serving);
        self.console = wanted;
        Ok(())
    }

    async fn close_console(&mut self) {
        self.listener.shutdown().await;
        self.console = None;
        self.sm_tls = None;
    }
}

/// Checks that a PEM file holds a usable certificate and key. The listener itself would accept an unusable file, and
/// then fail every handshake.
fn check_certificate(file: &Path) -> io::Result<()> {
    let pem = read_credential(file)?;
    ServerCertificate::from_pem(&pem)
        .map(drop)
        .map_err(io::Error::other)
}

fn unreadable_files(oidc: &OidcConfig) -> Pending {
    let mut pending = Pending::new();
    if let Some(file) = &oidc.ca_file
        && let Err(error) = std::fs::metadata(file)
    {
        let reason = format!("{}: {error}; copy it to this host", file.display());
        pending.insert("oidc.ca_file".to_owned(), reason);
    }
    if let Some(file) = &oidc.client_secret_file
        && let Err(error) = read_credential(file)
    {
        let reason = format!("cannot read {}: {error}", file.display());
        pending.insert("oidc.client_secret_file".to_owned(), reason);
    }

    pending
}
