//! Accepts the connections of peers, applications, gateways and the agent, and decides what each may do.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::application::member_set::{DataScript, MemberSetSpec, MemberSetStatus};
use dujiang_api::bindings::POD_MEMBER_PORT;
use dujiang_members::{
    HEARTBEAT_INTERVAL, MemberId, Purpose, Reply, Request, ScriptResult, Socket, buffered, frames,
    read_message, relay, tune, write_message,
};
use dujiang_pki::{Acceptor, AllowedPeers, Role, SpiffeId};
use dujiang_types::scope::name_of;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tokio_rustls::server::TlsStream;

use super::scripts;
use super::state::{Member, State};
use crate::context::accept_up_to;

/// The most connections of one member. Further clients wait.
const CONNECTIONS_MAX: usize = 4_096;
/// The most connections to a member's published port. Anyone can open such connections, so they must leave room for
/// peers, applications and the agent.
const PUBLISHED_CONNECTIONS_MAX: usize = CONNECTIONS_MAX / 2;
/// How long a client may take for its TLS handshake and its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The most bytes of a script's summary that reach the agent.
const SUMMARY_BYTES_MAX: u64 = 1_000;

/// Who is connected to a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Client {
    /// The member with this index.
    Peer(usize),
    /// An application that uses the members.
    Caller,
    /// A gateway, which relays the clients of the published port.
    Gateway,
    /// The agent of the member's own host.
    Agent,
}

/// Identifies the client with the certificate `name`. Returns the reason if the client may not make `request`.
fn authorize(
    spec: &MemberSetSpec,
    view: &MemberSetStatus,
    own: MemberId,
    name: &SpiffeId,
    request: Request,
) -> Result<Client, &'static str> {
    let members = &view.routes.members;
    let is_on_host_of = |index: usize| {
        let host = members.get(index).and_then(|member| member.host.as_ref());
        host.is_some() && host == name.host()
    };
    let caller_uid = name.subject().and_then(|id| view.callers.get(name_of(id)));

    let client = match (name.role(), request.peer) {
        (Role::Application, Some(peer))
            if name.uid() == view.routes.uid
                && is_on_host_of(peer.index)
                && members[peer.index].volume == peer.volume =>
        {
            Client::Peer(peer.index)
        }
        (Role::Application, None) if caller_uid.is_some_and(|uid| uid == name.uid()) => {
            Client::Caller
        }
        (Role::Gateway, None) if spec.published_port().is_some() => Client::Gateway,
        (Role::Agent, None) if is_on_host_of(own.index) => Client::Agent,
        _ => {
            return Err(
                "the client is neither a current member nor an application that uses the service",
            );
        }
    };
    if request.volume != own.volume {
        return Err("the member has been replaced");
    }

    let is_allowed = match (request.purpose, client) {
        (Purpose::Watch, _) | (Purpose::Run(_), Client::Agent) => true,
        (Purpose::Connect(number), Client::Peer(_) | Client::Caller) => spec
            .ports
            .values()
            .any(|port| port.port == number && !(port.peers_only && client == Client::Caller)),
        (Purpose::Connect(number), Client::Gateway) => spec
            .published_port()
            .is_some_and(|port| port.member == number),
        _ => false,
    };
    is_allowed
        .then_some(client)
        .ok_or("the client may not use this port or script")
}

/// Serves the member's port on its host or Pod. Returns only if that port cannot be opened.
pub(super) async fn serve(member: Arc<Member>) -> io::Result<()> {
    let address = if member.volume.is_in_pod() {
        (Ipv4Addr::UNSPECIFIED, POD_MEMBER_PORT).into()
    } else {
        member.view().routes.members[member.id.index]
            .address
            .ok_or_else(|| io::Error::other("the member has no address"))?
    };
    let listener = TcpListener::bind(address).await?;
    let clients = AllowedPeers::roles(&[Role::Application, Role::Gateway, Role::Agent]);
    let acceptor = Acceptor::new(&member.context.identity, clients).map_err(io::Error::other)?;
    let published = Arc::new(Semaphore::new(PUBLISHED_CONNECTIONS_MAX));

    accept_up_to(CONNECTIONS_MAX, listener, |stream| {
        let member = Arc::clone(&member);
        let acceptor = acceptor.clone();
        let published = Arc::clone(&published);
        async move {
            // The client learns of a failure from the closed connection.
            let _ = Box::pin(serve_connection(&member, &acceptor, &published, stream)).await;
        }
    })
    .await;
    Ok(())
}

async fn serve_connection(
    member: &Member,
    acceptor: &Acceptor,
    published: &Semaphore,
    stream: TcpStream,
) -> io::Result<()> {
    tune(&stream)?;
    let opening = async {
        let (mut tunnel, peer) = acceptor.accept(buffered(stream)).await?;
        let request: Request = read_message(&mut tunnel).await?;
        io::Result::Ok((tunnel, peer, request))
    };
    let (mut tunnel, peer, request) = timeout(REQUEST_TIMEOUT, opening).await??;

    // The same decision admits the connection, and later closes the connection.
    let admit = |state: &State| {
        let client = authorize(&member.spec, &state.view, member.id, &peer.name, request)?;
        let needs_open =
            matches!(client, Client::Caller | Client::Gateway) && request.purpose != Purpose::Watch;
        let single_writer = member.spec.single_writer;

        if needs_open && !state.heartbeat(single_writer, Instant::now()).is_open {
            return Err("the member does not accept applications at present");
        }
        Ok(client)
    };
    let admitted = admit(&member.state.borrow());
    let client = match admitted {
        Ok(client) => client,
        Err(reason) => return reply(&mut tunnel, Some(reason.to_owned())).await,
    };
    let revoked = async {
        tokio::select! {
            () = member.until_not(|state| admit(state).is_ok()) => {}
            () = acceptor.revocation_of(&peer) => {}
        }
    };

    match request.purpose {
        Purpose::Watch => tokio::select! {
            result = send_heartbeats(member, &mut tunnel) => result,
            () = revoked => Ok(()),
        },
        Purpose::Run(script) => run(member, script, tunnel).await,
        Purpose::Connect(port) => {
            let permit = (client == Client::Gateway).then(|| published.try_acquire());
            if matches!(permit, Some(Err(_))) {
                let refusal = "the published port has too many connections";
                return reply(&mut tunnel, Some(refusal.to_owned())).await;
            }

            let (source, own) = addresses(member, client);
            match member.network.connect_from(source, own, port).await {
                Ok(mut server) => {
                    reply(&mut tunnel, None).await?;
                    relay(&mut server, &mut tunnel, revoked).await;
                    Ok(())
                }
                Err(error) => reply(&mut tunnel, Some(error.to_string())).await,
            }
        }
    }
}

/// The address from which the server sees `client` connect, and the server's own address. Some engines recognize their
/// peers by the source address.
fn addresses(member: &Member, client: Client) -> (Ipv4Addr, Ipv4Addr) {
    let routes = &member.state.borrow().view.routes;
    let source = match client {
        Client::Peer(index) => routes.member_address(index),
        Client::Caller | Client::Agent => routes.caller_address(),
        Client::Gateway => routes.gateway_address(),
    };

    (source, routes.member_address(member.id.index))
}

async fn reply(tunnel: &mut TlsStream<Socket>, refusal: Option<String>) -> io::Result<()> {
    write_message(tunnel, &Reply { refusal }).await
}

async fn send_heartbeats(member: &Member, tunnel: &mut TlsStream<Socket>) -> io::Result<()> {
    reply(tunnel, None).await?;

    let mut states = member.state.subscribe();
    loop {
        write_message(tunnel, &member.heartbeat()).await?;
        let _ = timeout(HEARTBEAT_INTERVAL, states.changed()).await;
    }
}

/// Runs a script for the agent, with the tunnel as the script's input and output.
async fn run(member: &Member, script: DataScript, mut tunnel: TlsStream<Socket>) -> io::Result<()> {
    let mut child = match member.scripts.spawn(member.spec.scripts.command(script)) {
        Ok(child) => child,
        Err(error) => return reply(&mut tunnel, Some(error.to_string())).await,
    };
    let mut input = child.stdin.take();
    let mut output = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let errors = child.stderr.take();
    reply(&mut tunnel, None).await?;

    let (mut reader, mut writer) = tokio::io::split(tunnel);
    let feed = async {
        // A script that fails may stop reading. The rest of the input is then skipped, so that the agent gets the
        // script's message instead of a broken connection.
        loop {
            let payload = frames::read(&mut reader).await?;
            if payload.is_empty() {
                break;
            }
            if let Some(pipe) = &mut input
                && pipe.write_all(&payload).await.is_err()
            {
                input = None;
            }
        }
        input = None;

        // The agent sends nothing more, so this read ends only when the agent has given the script up.
        frames::read(&mut reader).await.map(drop)
    };
    let respond = async {
        let send = async {
            let limit = if matches!(script, DataScript::Backup | DataScript::Rewind) {
                u64::MAX
            } else {
                SUMMARY_BYTES_MAX
            };
            frames::send(&mut (&mut output).take(limit), &mut writer).await?;
            tokio::io::copy(&mut output, &mut sink()).await
        };
        let (sent, finished) = tokio::join!(
            send,
            scripts::finish(&mut child, errors, scripts::REPORT_CHARS_MAX)
        );
        sent?;

        let failure = finished.err().map(|error| error.to_string());
        frames::end(&mut writer).await?;
        write_message(&mut writer, &ScriptResult { failure }).await?;
        // The connection stays open until the agent closes it. Closing it with unread input would discard the result.
        std::future::pending().await
    };
    let result = tokio::select! {
        result = feed => result,
        result = respond => result,
    };

    // The input stays open until all processes of the script are gone, so that none takes a truncated input for complete.
    let _ = child.kill().await;
    tokio::io::copy(&mut output, &mut sink()).await?;
    drop(input);
    result
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn admits_gateways_only_to_the_published_port() {
        let published: MemberSetSpec = serde_json::from_value(json!({"volume_mib": 64, "scripts": {}, "ports": {
            "admin": {"port": 8080}, "mqtt": {"port": 1883, "published": 10_883}, "raft": {"port": 4567, "peers_only": true}}}))
        .unwrap();
        let mut private = published.clone();
        private.ports.get_mut("mqtt").unwrap().published = None;

        let view = MemberSetStatus::default();
        let own = MemberId {
            index: 0,
            volume: 0,
        };
        for (spec, role, purpose, is_admitted) in [
            (&published, "gateway", Purpose::Watch, true),
            (&published, "gateway", Purpose::Connect(1883), true),
            (&published, "gateway", Purpose::Connect(8080), false),
            (&published, "gateway", Purpose::Connect(4567), false),
            (&published, "gateway", Purpose::Connect(10_883), false),
            (
                &published,
                "gateway",
                Purpose::Run(DataScript::Backup),
                false,
            ),
            (&published, "dmz-gateway", Purpose::Connect(1883), false),
            (&private, "gateway", Purpose::Watch, false),
            (&private, "gateway", Purpose::Connect(1883), false),
        ] {
            let name = format!("spiffe://p/dc/b/{role}").parse().unwrap();
            let request = Request {
                volume: 0,
                peer: None,
                purpose,
            };

            let client = authorize(spec, &view, own, &name, request).ok();
            assert_eq!(
                client,
                is_admitted.then_some(Client::Gateway),
                "{name} {request:?}"
            );
        }
    }

    #[test]
    fn admits_only_current_peers_declared_callers_and_the_own_agent() {
        let spec: MemberSetSpec = serde_json::from_value(json!({"volume_mib": 64, "scripts": {},
            "ports": {"client": {"port": 3306}, "replication": {"port": 4567, "peers_only": true}}}))
        .unwrap();
        let view: MemberSetStatus = serde_json::from_value(json!({"callers": {"shop": "s1"}, "routes": {"uid": "o1",
            "members": [{"dc": "a", "host": "a", "volume": 0}, {"dc": "b", "host": "b", "volume": 2}]}}))
        .unwrap();
        let own = MemberId {
            index: 0,
            volume: 0,
        };

        let client_port = Purpose::Connect(3306);
        let peer_port = Purpose::Connect(4567);
        let backup = Purpose::Run(DataScript::Backup);
        let peer = |index, volume| Some(MemberId { index, volume });
        for (name, peer, purpose, expected) in [
            (
                "b/application/orders/uid/o1",
                peer(1, 2),
                peer_port,
                Some(Client::Peer(1)),
            ),
            ("b/application/orders/uid/o1", peer(1, 1), peer_port, None),
            ("b/application/orders/uid/o1", peer(9, 2), peer_port, None),
            ("b/application/orders/uid/o1", None, client_port, None),
            (
                "b/host/b-2/application/orders/uid/o1",
                peer(1, 2),
                peer_port,
                None,
            ),
            (
                "b/application/shop/uid/s1",
                None,
                client_port,
                Some(Client::Caller),
            ),
            ("b/application/shop/uid/s1", peer(1, 2), peer_port, None),
            ("b/application/shop/uid/s1", None, peer_port, None),
            (
                "b/application/shop/uid/s1",
                None,
                Purpose::Connect(22),
                None,
            ),
            ("a/application/shop/uid/s1", None, backup, None),
            ("b/application/shop/uid/s2", None, Purpose::Watch, None),
            ("a/agent", None, backup, Some(Client::Agent)),
            ("b/agent", None, backup, None),
        ] {
            let name = format!("spiffe://p/dc/{name}").parse().unwrap();
            let request = Request {
                volume: 0,
                peer,
                purpose,
            };

            let client = authorize(&spec, &view, own, &name, request).ok();
            assert_eq!(client, expected, "{name} {request:?}");
        }
    }
}
