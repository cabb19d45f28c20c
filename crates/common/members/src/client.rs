//! Watches the members of one clustered application, and relays connections to them.

use std::future::pending;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use dujiang_api::application::member_set::{MemberPlacement, MemberRoutes};
use dujiang_pki::{AllowedPeers, Connector, Identity, Role};
use dujiang_types::DcId;
use futures_util::future::join_all;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::protocol::{Heartbeat, MemberId, Purpose, Request, Server, Tunnel, read_message, relay};

/// How long a member may send no heartbeat before its connections are closed.
const SILENCE_MAX: Duration = Duration::from_secs(6);
/// The delay before a member that could not be reached is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How long a new connection to the service's address waits for a member, as during a change of the writer.
const HOLD_MAX: Duration = Duration::from_secs(30);
/// How long a new connection waits for one particular member. The client is expected to try the other members.
const MEMBER_HOLD_MAX: Duration = Duration::from_secs(2);

/// The member to which a connection should lead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Destination {
    /// The nearest member that accepts applications, which with a single writer is that writer.
    Any,
    /// The member with this index.
    Member(usize),
}

/// The client of one clustered application. [`Self::watch`] must run while connections are relayed.
#[derive(Debug)]
pub struct MemberClient {
    connector: Connector,
    dc: Option<DcId>,
    /// The identity of this client, if the client is one of the members.
    own: Option<MemberId>,
    routes: watch::Sender<MemberRoutes>,
    /// The last heartbeat of each member by index; `None` while the member is silent.
    heartbeats: watch::Sender<Vec<Option<Heartbeat>>>,
}

impl MemberClient {
    /// Creates the client of an application or, with `own`, of one of the members. The number of members is fixed.
    pub fn new(
        identity: &Identity,
        routes: MemberRoutes,
        own: Option<MemberId>,
    ) -> io::Result<Self> {
        let members = AllowedPeers::roles(&[Role::Application]);

        Ok(Self {
            connector: Connector::new(identity, members).map_err(io::Error::other)?,
            dc: identity.name().dc().cloned(),
            own,
            heartbeats: watch::Sender::new(vec![None; routes.members.len()]),
            routes: watch::Sender::new(routes),
        })
    }

    /// Follows a change of the members' hosts. The connections to a replaced member are closed.
    pub fn set_routes(&self, routes: &MemberRoutes) {
        self.routes
            .send_if_modified(|old| std::mem::replace(old, routes.clone()) != *routes);
    }

    /// Subscribes to the last heartbeat of each other member, by index.
    pub fn heartbeats(&self) -> watch::Receiver<Vec<Option<Heartbeat>>> {
        self.heartbeats.subscribe()
    }

    /// Receives the heartbeats of all other members. Never returns.
    pub async fn watch(&self) {
        let count = self.heartbeats.borrow().len();
        let others = (0..count).filter(|index| self.own.is_none_or(|own| own.index != *index));

        join_all(others.map(|index| self.watch_member(index))).await;
        pending::<()>().await;
    }

    async fn watch_member(&self, index: usize) {
        let mut last_error = String::new();
        loop {
            let placement = self.placement(index);
            let error = tokio::select! {
                Err(error) = self.receive_heartbeats(index, placement.as_ref()) => error.to_string(),
                () = self.replaced(index, placement.as_ref()) => "it has been replaced".to_owned(),
            };

            let was_reachable = self.record(index, None);
            if was_reachable || error != last_error {
                tracing::info!(member = index, error, "a member is unreachable");
                last_error = error;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn receive_heartbeats(
        &self,
        index: usize,
        placement: Option<&MemberPlacement>,
    ) -> io::Result<()> {
        let mut tunnel = self.open(placement, Purpose::Watch).await?;
        loop {
            let heartbeat = timeout(SILENCE_MAX, read_message(&mut tunnel)).await??;
            self.record(index, Some(heartbeat));
        }
    }

    /// Stores a member's heartbeat, and returns whether it differs from the previous one.
    fn record(&self, index: usize, heartbeat: Option<Heartbeat>) -> bool {
        self.heartbeats.send_if_modified(|all| {
            let is_changed = all[index] != heartbeat;
            all[index] = heartbeat;
            is_changed
        })
    }

    fn placement(&self, index: usize) -> Option<MemberPlacement> {
        self.routes.borrow().members.get(index).cloned()
    }

    /// Completes when the member with this index is no longer at `placement`.
    async fn replaced(&self, index: usize, placement: Option<&MemberPlacement>) {
        let mut routes = self.routes.subscribe();
        let _ = routes
            .wait_for(|routes| routes.members.get(index) != placement)
            .await;
    }

    async fn open(
        &self,
        placement: Option<&MemberPlacement>,
        purpose: Purpose,
    ) -> io::Result<Tunnel> {
        let (address, volume) = placement
            .and_then(|placement| Some((placement.address?, placement.volume)))
            .ok_or_else(|| io::Error::other("the member has no host"))?;
        let request = Request {
            volume,
            peer: self.own,
            purpose,
        };

        let uid = self.routes.borrow().uid.clone();
        let server = Server {
            address,
            uid: &uid,
            host: placement.and_then(|placement| placement.host.as_ref()),
        };
        server.open(&self.connector, request).await
    }

    /// Relays a member's connection to `port` of another member, whatever that member's health. The engine itself
    /// decides when a peer has failed.
    pub async fn relay_to_peer(&self, mut client: TcpStream, index: usize, port: u16) {
        let placement = self.placement(index);
        if let Ok(mut tunnel) = self.open(placement.as_ref(), Purpose::Connect(port)).await {
            let replaced = self.replaced(index, placement.as_ref());
            relay(&mut client, &mut tunnel, replaced).await;
        }
    }

    /// Relays an application's connection to `port` of a member, for as long as that member accepts applications. If
    /// no member does at first, the connection waits for a while, and the method then returns.
    pub async fn relay(
        &self,
        client: &mut (impl AsyncRead + AsyncWrite + AsFd + Unpin),
        destination: Destination,
        port: u16,
    ) {
        let hold = match destination {
            Destination::Any => HOLD_MAX,
            Destination::Member(_) => MEMBER_HOLD_MAX,
        };
        let connected = timeout_at(Instant::now() + hold, self.connect(destination, port)).await;
        let Ok((index, mut tunnel)) = connected else {
            return;
        };

        let mut heartbeats = self.heartbeats.subscribe();
        let closed = async {
            let _ = heartbeats.wait_for(|all| !is_open(all, index)).await;
        };
        relay(client, &mut tunnel, closed).await;
    }

    /// Opens a tunnel to an open member, and returns the tunnel with the member's index. Tries forever.
    async fn connect(&self, destination: Destination, port: u16) -> (usize, Tunnel) {
        let mut heartbeats = self.heartbeats.subscribe();
        loop {
            let chosen = choose(
                &self.routes.borrow().members,
                &heartbeats.borrow_and_update(),
                destination,
                self.dc.as_ref(),
            );
            if let Some(index) = chosen
                && let Ok(tunnel) = self
                    .open(self.placement(index).as_ref(), Purpose::Connect(port))
                    .await
            {
                return (index, tunnel);
            }

            let _ = timeout(RETRY_DELAY, heartbeats.changed()).await;
        }
    }
}

fn is_open(heartbeats: &[Option<Heartbeat>], index: usize) -> bool {
    matches!(heartbeats.get(index), Some(Some(heartbeat)) if heartbeat.is_open)
}

/// The index of the open member that `destination` allows, preferably in the data center `dc`.
fn choose(
    members: &[MemberPlacement],
    heartbeats: &[Option<Heartbeat>],
    destination: Destination,
    dc: Option<&DcId>,
) -> Option<usize> {
    (0..members.len())
        .filter(|index| [Destination::Any, Destination::Member(*index)].contains(&destination))
        .filter(|index| is_open(heartbeats, *index))
        .min_by_key(|index| Some(&members[*index].dc) != dc)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chooses_the_nearest_open_member() {
        let members = ["a", "b", "c"].map(|dc| MemberPlacement {
            dc: dc.parse().unwrap(),
            host: None,
            address: None,
            volume: 0,
        });
        let own = members[1].dc.clone();

        for (open, destination, expected) in [
            ([Some(true); 3], Destination::Any, Some(1)),
            ([None, Some(false), Some(true)], Destination::Any, Some(2)),
            ([None, Some(false), None], Destination::Any, None),
            ([Some(true); 3], Destination::Member(2), Some(2)),
            ([Some(true), None, None], Destination::Member(2), None),
        ] {
            let heartbeats = open.map(|is_open| {
                is_open.map(|is_open| Heartbeat {
                    health: None,
                    is_open,
                })
            });

            let chosen = choose(&members, &heartbeats, destination, Some(&own));
            assert_eq!(chosen, expected, "{open:?} {destination:?}");
        }
    }
}
