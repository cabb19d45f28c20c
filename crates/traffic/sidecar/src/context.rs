//! State that all endpoints share: the application's credentials, the location of its units, and the requests in flight.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::http::HeaderValue;
use dujiang_api::bindings::{Bindings, UnitAssignment, UnitAssignments};
use dujiang_api::storage::cache::CacheRoute;
use dujiang_pki::{AllowedPeers, ApplicationKey, Identity, Role, http_client};
use dujiang_routing::direct::{DirectRouter, SidecarRoutes};
use dujiang_routing::discovery::Callees;
use dujiang_service::{files, lock};
use dujiang_types::error::chain;
use dujiang_types::headers::RELAYED_RESPONSE_FIELDS_MAX;
use dujiang_types::{Epoch, Revision, UnitId, tolerant};
use prometheus_client::metrics::counter::Counter;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::sleep;

use crate::registrations::Registrations;

/// The timeout of a long poll for routes. It is longer than the time for which a gateway holds the poll while waiting
/// for a newer table.
const POLL_TIMEOUT: Duration = Duration::from_secs(8);
/// How long an idle connection to the gateway is kept. It is shorter than the gateway's idle timeouts, so that no
/// request is sent just as the gateway closes.
const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(50);
const CLIENTS_MAX: usize = 256;

/// The routing state of each of the application's units, such as its epoch and the location of its primary, as the
/// sidecar has received it from the gateway.
pub(crate) type Routes = BTreeMap<UnitId, UnitAssignment>;

pub(crate) struct Context {
    /// The name of the application, its role and its database.
    pub(crate) name: String,
    pub(crate) identity: Identity,
    pub(crate) key: ApplicationKey,
    /// The mutual TLS client with which the sidecar polls the host's gateway for routes, and sends service calls
    /// through it.
    pub(crate) client: reqwest::Client,
    pub(crate) mesh: SocketAddr,
    /// The `Host` of every service call: the mesh address.
    pub(crate) authority: HeaderValue,
    /// The router for direct calls between sidecars. `None` while the gateway is down, because the sidecar would then
    /// not notice that a grant is revoked or a unit is held.
    pub(crate) direct: watch::Sender<Option<Arc<DirectRouter>>>,
    /// The applications that may call this application directly, according to the last routes received.
    pub(crate) callers: watch::Sender<Vec<String>>,
    /// The applications that this application may call; `None` until the first routes have arrived.
    pub(crate) callees: watch::Sender<Option<Callees>>,
    pub(crate) registrations: Mutex<Registrations>,
    /// The number of refused requests of the program's Nacos clients.
    pub(crate) nacos_errors: Counter,
    /// The number of read-only sessions that found no fresh standby, or that their standby has ended.
    pub(crate) standby_errors: Counter,
    pub(crate) routes: watch::Sender<Routes>,
    pub(crate) cache_route: watch::Sender<Option<CacheRoute>>,
    /// Notified when a replication check has proven new commits. It wakes the outbox relays, because a commit may have
    /// written a message.
    pub(crate) commits: Notify,
    /// Whether this sidecar also relays the outbox of a primary on another host, because that host may have no instance.
    pub(crate) relays_remote_outbox: bool,
    /// The endpoint that receives the program's spans and metrics.
    pub(crate) otlp: Arc<crate::otlp::Endpoint>,
    gateway: SocketAddr,
    bindings: PathBuf,
    /// The number of requests that the program has not responded to, by the epoch in which they were routed.
    in_flight: Mutex<BTreeMap<(UnitId, Epoch), usize>>,
}

impl Context {
    pub(crate) fn new(identity: Identity, path: PathBuf) -> io::Result<Self> {
        let name = identity
            .name()
            .subject()
            .ok_or_else(|| io::Error::other("the certificate names no application"))?;
        let Bindings {
            key, gateway, mesh, ..
        } = files::read_json(&path)?.ok_or(io::ErrorKind::NotFound)?;
        let client = http_client(&identity, AllowedPeers::roles(&[Role::Gateway]))
            .map_err(io::Error::other)?;

        let client = client
            .pool_idle_timeout(POOL_IDLE_TIMEOUT)
            .http1_max_headers(RELAYED_RESPONSE_FIELDS_MAX)
            .build();
        Ok(Self {
            name: name.to_owned(),
            key: ApplicationKey(key),
            client: client.map_err(io::Error::other)?,
            authority: HeaderValue::try_from(mesh.to_string()).map_err(io::Error::other)?,
            direct: watch::Sender::default(),
            callers: watch::Sender::default(),
            callees: watch::Sender::default(),
            registrations: Mutex::default(),
            nacos_errors: Counter::default(),
            standby_errors: Counter::default(),
            routes: watch::Sender::default(),
            cache_route: watch::Sender::default(),
            commits: Notify::new(),
            relays_remote_outbox: false,
            otlp: Arc::default(),
            bindings: path,
            in_flight: Mutex::default(),
            identity,
            mesh,
            gateway,
        })
    }

    /// Reads the application's current bindings from their file: the addresses, keys and passwords that the sidecar
    /// needs to reach its databases, cache and bucket. The agent replaces the file when the application or its units
    /// change.
    pub(crate) fn bindings(&self) -> io::Result<Bindings> {
        Ok(files::read_json(&self.bindings)?.ok_or(io::ErrorKind::NotFound)?)
    }

    /// Long-polls the host's gateway forever, and publishes the application's current routes to the sidecar's
    /// endpoints. While the gateway is down, the last routes of the units stay in use, but direct calls are disabled.
    pub(crate) async fn follow_routes(self: Arc<Self>) {
        let mut version = Revision(0);
        let mut is_failing = false;
        loop {
            let request = self.client.get(format!(
                "https://{}/v1/units?version={}",
                self.gateway, version.0
            ));
            let response = async {
                let response = request.timeout(POLL_TIMEOUT).send().await?;
                let body = response.error_for_status()?.bytes().await?;
                Ok::<SidecarRoutes, Box<dyn std::error::Error + Send + Sync>>(tolerant::from_slice(
                    &body,
                )?)
            };

            match response.await {
                Ok(SidecarRoutes {
                    assignments,
                    direct,
                    callers,
                    callees,
                }) => {
                    self.callers.send_replace(callers);
                    self.callees
                        .send_if_modified(|old| old.replace(callees.clone()) != Some(callees));
                    let UnitAssignments {
                        version: new,
                        units,
                        cache,
                    } = assignments;
                    self.direct
                        .send_replace(direct.map(DirectRouter::new).map(Arc::new));
                    version = new;
                    is_failing = false;
                    self.cache_route
                        .send_if_modified(|old| std::mem::replace(old, cache) != cache);
                    self.routes
                        .send_if_modified(|old| std::mem::replace(old, units.clone()) != units);
                }
                Err(error) => {
                    self.direct.send_replace(None);
                    version = Revision(0);
                    if !std::mem::replace(&mut is_failing, true) {
                        tracing::warn!(
                            error = chain(&*error),
                            "cannot read the units from the gateway"
                        );
                    }
                    sleep(4 * RETRY_DELAY).await;
                }
            }
        }
    }

    /// Counts a request as running in the program for `unit` under `epoch`, until the returned guard is dropped.
    /// [`Self::has_stale_requests`] uses these counts.
    pub(crate) fn track(self: &Arc<Self>, unit: UnitId, epoch: Epoch) -> RequestGuard {
        *lock(&self.in_flight)
            .entry((unit.clone(), epoch))
            .or_default() += 1;
        RequestGuard {
            context: self.clone(),
            key: (unit, epoch),
        }
    }

    /// Whether the program is still working on a request that was routed before its unit moved or failed over. The
    /// volatile cache refuses new connections meanwhile, because such a request could store an outdated value.
    pub(crate) fn has_stale_requests(&self) -> bool {
        let routes = self.routes.borrow();
        lock(&self.in_flight)
            .keys()
            .any(|(unit, epoch)| routes.get(unit).is_some_and(|route| route.epoch > *epoch))
    }
}

pub(crate) struct RequestGuard {
    context: Arc<Context>,
    key: (UnitId, Epoch),
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        let mut in_flight = lock(&self.context.in_flight);
        match in_flight.get_mut(&self.key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(in_flight.remove(&self.key)),
        }
    }
}

/// Accepts connections on `listener` forever, and serves each in its own task. While `CLIENTS_MAX` connections are
/// open, further clients wait.
pub(crate) async fn accept<F>(listener: TcpListener, serve: impl Fn(TcpStream) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    accept_up_to(CLIENTS_MAX, listener, serve).await;
}

/// Accepts connections forever, and serves each in its own task, like [`accept`]. While `limit` connections are open,
/// further clients wait.
pub(crate) async fn accept_up_to<F>(
    limit: usize,
    listener: TcpListener,
    serve: impl Fn(TcpStream) -> F,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let permits = Arc::new(Semaphore::new(limit));
    loop {
        let permit = permits.clone().acquire_owned().await;
        let Ok((stream, _)) = listener.accept().await else {
            sleep(RETRY_DELAY).await;
            continue;
        };

        let connection = serve(stream);
        tokio::spawn(async move {
            connection.await;
            drop(permit);
        });
    }
}
