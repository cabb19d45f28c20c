//! Serves the published TCP ports: accepts plain connections, and relays them to the members of an application under
//! mutual TLS.
//!
//! The routing table says only where the members run. The members' own heartbeats say which member serves, so a port
//! follows a change of the writer without the control plane. All tasks of this module run on one thread.

mod metered;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::application::member_set::PublishedPort;
use dujiang_members::{Destination, MemberClient, tune};
use dujiang_pki::Identity;
use dujiang_routing::CompiledTable;
use dujiang_routing::table::PublishedRoute;
use dujiang_types::AppId;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;
use tracing::Instrument as _;

use crate::limits::{PUBLISHED_CONNECTIONS_MAX, TICK};
use crate::listen;
use crate::options::Options;
use crate::published::metered::{Activity, Bandwidth, Metered};
use crate::telemetry::counter::Counter;

/// The connections of one published port.
#[derive(Debug, Default)]
pub(crate) struct PortCounts {
    pub(crate) accepted: Counter,
    pub(crate) refused: Counter,
    pub(crate) open: Counter,
}

/// The counters of each published port, by application.
#[derive(Debug, Default)]
pub(crate) struct PublishedCounts(watch::Sender<BTreeMap<AppId, Arc<PortCounts>>>);

impl PublishedCounts {
    pub(crate) fn all(&self) -> BTreeMap<AppId, Arc<PortCounts>> {
        self.0.borrow().clone()
    }
}

/// Opens and closes the published ports, as the routing table demands.
pub(crate) struct PublishedPorts {
    host: IpAddr,
    identity: Identity,
    counts: Arc<PublishedCounts>,
    permits: Arc<Semaphore>,
    tenant_permits: BTreeMap<String, Arc<Semaphore>>,
    connections_per_tenant_max: usize,
    publications: BTreeMap<AppId, Publication>,
}

impl PublishedPorts {
    pub(crate) fn new(options: &Options, counts: Arc<PublishedCounts>) -> Self {
        Self {
            host: options.listen.ip(),
            identity: options.identity.clone(),
            counts,
            permits: Arc::new(Semaphore::new(PUBLISHED_CONNECTIONS_MAX)),
            tenant_permits: BTreeMap::new(),
            connections_per_tenant_max: options.limits.published_connections_per_tenant_max,
            publications: BTreeMap::new(),
        }
    }

    /// Follows the routing table until the gateway shuts down.
    pub(crate) async fn run(mut self, mut tables: watch::Receiver<Option<Arc<CompiledTable>>>) {
        loop {
            let table = tables.borrow_and_update().clone();
            if let Some(table) = table {
                self.adopt(&table);
            }
            if tables.changed().await.is_err() {
                return;
            }
        }
    }

    fn adopt(&mut self, table: &CompiledTable) {
        // The publications that remain in `previous` end when this method returns.
        let mut previous = std::mem::take(&mut self.publications);
        for (id, route) in table.published_ports() {
            let kept = previous.remove(id).filter(|old| old.can_follow(route));
            match kept.map_or_else(|| self.publish(id, route), Ok) {
                Ok(publication) => {
                    publication.relay.members.set_routes(&route.routes);
                    self.publications.insert(id.clone(), publication);
                }
                Err(error) => tracing::error!(application = %id, %error, "cannot publish a port"),
            }
        }

        self.tenant_permits
            .retain(|_, permits| Arc::strong_count(permits) > 1);

        let publications = self.publications.iter();
        let counts = publications
            .map(|(id, publication)| (id.clone(), Arc::clone(&publication.relay.counts)));
        self.counts.0.send_replace(counts.collect());
    }

    fn publish(&mut self, id: &AppId, route: &PublishedRoute) -> io::Result<Publication> {
        let tenant_permits = self
            .tenant_permits
            .entry(route.tenant.clone())
            .or_insert_with(|| Arc::new(Semaphore::new(self.connections_per_tenant_max)));
        let relay = Arc::new(Relay {
            port: route.port,
            bandwidth: Bandwidth::new(route.port.mib_per_s.unwrap_or(PublishedPort::MIB_PER_S)),
            members: MemberClient::new(&self.identity, route.routes.clone(), None)?,
            permits: Arc::clone(&self.permits),
            tenant_permits: Arc::clone(tenant_permits),
            counts: Arc::default(),
        });

        let span = tracing::info_span!("published_port", application = %id);
        let task = tokio::spawn(Arc::clone(&relay).serve(self.host).instrument(span));
        Ok(Publication {
            uid: route.routes.uid.clone(),
            member_count: route.routes.members.len(),
            relay,
            task: task.abort_handle(),
        })
    }
}

/// One published port. Dropping the publication closes the port, and resets its connections.
struct Publication {
    uid: String,
    member_count: usize,
    relay: Arc<Relay>,
    task: AbortHandle,
}

impl Publication {
    /// Whether `route` differs from this publication at most in the members' places, so that the connections can stay.
    fn can_follow(&self, route: &PublishedRoute) -> bool {
        self.relay.port == route.port
            && self.uid == route.routes.uid
            && self.member_count == route.routes.members.len()
    }
}

impl Drop for Publication {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// What the connections of one published port share.
struct Relay {
    port: PublishedPort,
    bandwidth: Bandwidth,
    members: MemberClient,
    permits: Arc<Semaphore>,
    tenant_permits: Arc<Semaphore>,
    counts: Arc<PortCounts>,
}

impl Relay {
    /// Serves the port on the address `host`. Never returns.
    async fn serve(self: Arc<Self>, host: IpAddr) {
        let accept = async {
            let listener = bind(SocketAddr::new(host, self.port.gateway)).await;
            let mut connections = JoinSet::new();
            loop {
                tokio::select! {
                    accepted = listener.accept() => match accepted {
                        Ok((stream, _)) => {
                            connections.spawn(Arc::clone(&self).serve_connection(stream));
                        }
                        Err(error) => {
                            // Usually file descriptor exhaustion; back off instead of spinning.
                            tracing::warn!(%error, "cannot accept a connection");
                            sleep(TICK).await;
                        }
                    },
                    Some(_) = connections.join_next() => {}
                }
            }
        };

        tokio::select! {
            () = accept => {}
            () = self.members.watch() => {}
        }
    }

    async fn serve_connection(self: Arc<Self>, stream: TcpStream) {
        let mut connection = Connection::new(stream, &self.counts);
        let (Ok(_of_tenant), Ok(_of_gateway)) = (
            self.tenant_permits.try_acquire(),
            self.permits.try_acquire(),
        ) else {
            self.counts.refused.add(1);
            return;
        };

        self.counts.accepted.add(1);
        if tune(&connection.stream).is_err() {
            return;
        }

        let idle_s = self
            .port
            .idle_timeout_s
            .unwrap_or(PublishedPort::IDLE_TIMEOUT_S);
        let activity = Activity::new();
        let mut client = Metered::new(&mut connection.stream, &self.bandwidth, &activity);
        connection.is_finished = tokio::select! {
            () = Box::pin(self.members.relay(&mut client, Destination::Any, self.port.member)) => true,
            () = activity.idle_for(Duration::from_secs(idle_s.into())) => false,
        };
    }
}

/// Listens on `address`, and waits for as long as another socket has that address.
async fn bind(address: SocketAddr) -> TcpListener {
    let mut has_warned = false;
    loop {
        let bound = listen::exclusive(address)
            .map_err(io::Error::other)
            .and_then(|(listener, _)| TcpListener::from_std(listener));
        match bound {
            Ok(listener) => return listener,
            Err(error) if !has_warned => {
                tracing::warn!(%address, ?error, "cannot listen on a published port; retrying");
                has_warned = true;
            }
            Err(_) => {}
        }

        sleep(TICK).await;
    }
}

/// A client's connection. Unless the relay has finished, dropping the connection resets it. The client could otherwise
/// take a truncated stream for a complete one.
struct Connection<'c> {
    stream: TcpStream,
    counts: &'c PortCounts,
    is_finished: bool,
}

impl<'c> Connection<'c> {
    fn new(stream: TcpStream, counts: &'c PortCounts) -> Self {
        counts.open.add(1);
        Self {
            stream,
            counts,
            is_finished: false,
        }
    }
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        self.counts.open.sub(1);
        if !self.is_finished {
            // It fails only if the connection is already gone.
            let _ = SockRef::from(&self.stream).set_linger(Some(Duration::ZERO));
        }
    }
}
