//! The documents and the directory that all Nacos clients of the program share, and the tasks that keep both current.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::body::{Body, to_bytes};
use axum::http::{self, Method};
use dujiang_routing::discovery::{HEADER_PROTOCOL, LOOKUP_PATH, PROTOCOL_LOOKUP};
use dujiang_service::lock;
use dujiang_types::{Code, Problem, tolerant};
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::directory::{Directory, Endpoints};
use super::documents::DocumentFiles;
use crate::context::Context;
use crate::egress;
use crate::registrations::{self, Instance, PROVIDER_PREFIX, Provider};

const RELOAD_INTERVAL: Duration = Duration::from_millis(100);
const LOOKUP_INTERVAL: Duration = Duration::from_secs(3);
/// How long a client's request waits for the gateway. A Nacos client gives up after three seconds.
const GATEWAY_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct State {
    pub(super) context: Arc<Context>,
    pub(super) directory: Mutex<Directory>,
    /// Notified whenever a document or the instances of a service may have changed.
    pub(super) changes: watch::Sender<()>,
    documents: Mutex<DocumentFiles>,
    /// Whether the program has asked for a Dubbo interface. Other programs cause no periodic lookups.
    is_dubbo_consumer: AtomicBool,
}

impl State {
    pub(super) fn new(
        context: Arc<Context>,
        settings: PathBuf,
        endpoints: BTreeMap<String, Endpoints>,
    ) -> Self {
        Self {
            context,
            directory: Mutex::new(Directory::new(endpoints)),
            changes: watch::Sender::default(),
            documents: Mutex::new(DocumentFiles::new(settings)),
            is_dubbo_consumer: AtomicBool::new(false),
        }
    }

    /// Reads the documents, and returns the future that keeps this state current forever.
    pub(super) fn follow(self: Arc<Self>) -> impl Future<Output = ()> {
        let is_failing = self.reload_documents(false);

        async move {
            tokio::join!(
                self.follow_documents(is_failing),
                self.follow_callees(),
                self.follow_providers()
            );
        }
    }

    /// The text of a document; `None` if the document does not exist.
    pub(super) fn content(&self, group: &str, data_id: &str) -> Result<Option<String>, Problem> {
        let configured = lock(&self.documents).content(group, data_id)?;
        Ok(configured.or_else(|| {
            lock(&self.context.registrations)
                .publication(group, data_id)
                .cloned()
        }))
    }

    /// The instances of `service` that are known now. Under its own names, a program finds itself.
    pub(super) fn instances(&self, service: &str) -> Result<Vec<Instance>, Problem> {
        let instances = lock(&self.directory).instances(service)?;

        match lock(&self.context.registrations).instances().get(service) {
            Some(own) if instances.is_empty() => Ok(own.clone()),
            _ => Ok(instances),
        }
    }

    /// The instances of `service`, for a client's request. An unknown Dubbo interface is looked up first, because a
    /// consumer that finds no provider refuses to start.
    pub(super) async fn discover(&self, service: &str) -> Result<Vec<Instance>, Problem> {
        self.wait_for_callees().await?;

        if service.starts_with(PROVIDER_PREFIX) {
            self.is_dubbo_consumer.store(true, Ordering::Relaxed);
            if self.instances(service)?.is_empty() {
                self.look_up_providers().await;
            }
        }
        self.instances(service)
    }

    /// Waits for the first routes, so that "not known yet" is never reported as "no instances".
    pub(super) async fn wait_for_callees(&self) -> Result<(), Problem> {
        let mut callees = self.context.callees.subscribe();
        let Ok(Ok(callees)) = timeout(GATEWAY_TIMEOUT, callees.wait_for(Option::is_some)).await
        else {
            return Err(Problem::new(
                Code::UnitUnavailable,
                "the sidecar has no routes from the gateway yet",
            ));
        };

        lock(&self.directory).set_callees(callees.clone().unwrap_or_default());
        Ok(())
    }

    /// Asks one instance of each callee for its Dubbo interfaces. A callee that does not answer keeps its last interfaces.
    pub(super) async fn look_up_providers(&self) {
        let callees: Vec<String> = lock(&self.directory)
            .callees_to_look_up()
            .cloned()
            .collect();
        let lookups = callees.iter().map(|callee| async move {
            if let Some(providers) = self.look_up(callee).await {
                lock(&self.directory).set_providers(callee, providers, Instant::now());
            }
        });

        join_all(lookups).await;
        self.changes.send_replace(());
    }

    async fn look_up(&self, callee: &str) -> Option<Vec<Provider>> {
        let request = egress::request(&self.context, Method::GET, callee, LOOKUP_PATH).ok()?;
        let response = request
            .header(HEADER_PROTOCOL, PROTOCOL_LOOKUP)
            .timeout(GATEWAY_TIMEOUT)
            .send()
            .await;

        let body = http::Response::from(response.ok()?.error_for_status().ok()?).into_body();
        let body = to_bytes(Body::new(body), registrations::BYTES_MAX)
            .await
            .ok()?;
        tolerant::from_slice(&body).ok()
    }

    /// Returns whether the reload has failed. Only the first failure in a row is logged.
    fn reload_documents(&self, was_failing: bool) -> bool {
        let result = lock(&self.documents).reload();
        match &result {
            Ok(true) => self.changes.send_replace(()),
            Err(error) if !was_failing => {
                tracing::warn!(%error, "cannot read the configuration documents");
            }
            _ => {}
        }

        result.is_err()
    }

    async fn follow_documents(&self, mut is_failing: bool) {
        loop {
            sleep(RELOAD_INTERVAL).await;
            is_failing = self.reload_documents(is_failing);
        }
    }

    async fn follow_callees(&self) {
        let mut callees = self.context.callees.subscribe();
        callees.mark_changed();

        while callees.changed().await.is_ok() {
            let current = callees.borrow().clone();
            lock(&self.directory).set_callees(current.unwrap_or_default());
            self.changes.send_replace(());
        }
    }

    async fn follow_providers(&self) {
        loop {
            sleep(LOOKUP_INTERVAL).await;
            if self.is_dubbo_consumer.load(Ordering::Relaxed) {
                self.look_up_providers().await;
            }
        }
    }
}
