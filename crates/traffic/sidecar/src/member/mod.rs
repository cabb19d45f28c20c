//! Supervises the member of a clustered application: its server, its scripts and its connections.
//!
//! ```text
//! applications, gateways, peers, the agent ─► tunnel server ─► the server's ports, or a script
//! the server ─► peer endpoints ─► the other members' tunnel servers
//! the `status` script ─► health ─► heartbeats, the agent's probe, and the cluster file
//! ```
//!
//! The sidecar knows no engine. `docs/applications/services.md` is the contract between this module and the scripts.

mod admin;
mod cache;
mod cluster_file;
mod configuration;
mod health;
mod scripts;
mod state;
mod tunnel_server;
mod volume;

use std::io;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use dujiang_members::tune;
use dujiang_pki::TlsListener;
use tokio::task::JoinSet;

pub(crate) use self::scripts::Scripts;
pub(crate) use self::state::{Member, MemberSetup};
pub use self::volume::LocalVolume;
use crate::context::accept_up_to;
use crate::program::Program;
use crate::services::CONNECTIONS_MAX;

/// Writes the cluster file, and listens on the other members' addresses, so that the server finds its peers as soon as
/// it starts.
pub(crate) fn prepare(member: &Arc<Member>, endpoints: &mut JoinSet<()>) -> io::Result<()> {
    cluster_file::write(member, &mut String::new())?;
    cache::listen(member, endpoints)?;

    let routes = member.view().routes;
    let peers = (0..routes.members.len()).filter(|index| *index != member.id.index);

    for index in peers {
        for port in member.spec.ports.values().map(|port| port.port) {
            let listener = member
                .network
                .listen_at(routes.member_address(index), port)?;
            let member = Arc::clone(member);
            endpoints.spawn(accept_up_to(CONNECTIONS_MAX, listener, move |stream| {
                let member = Arc::clone(&member);
                async move {
                    if tune(&stream).is_ok() {
                        member.peers.relay_to_peer(stream, index, port).await;
                    }
                }
            }));
        }
    }

    Ok(())
}

/// Supervises a member until `shutdown`, or until the member must restart. Returns the server's exit status if the
/// server has exited by itself.
pub(crate) async fn serve(
    member: Arc<Member>,
    admin: TlsListener,
    mut program: Program,
    grace: Duration,
    shutdown: impl Future<Output = ()>,
) -> io::Result<Option<ExitStatus>> {
    // Peers keep their connections while the server stops, so that the server can leave its cluster in good order.
    let background = async {
        tokio::try_join!(tunnel_server::serve(Arc::clone(&member)), async {
            tokio::join!(
                member.peers.watch(),
                cluster_file::maintain(&member),
                admin::serve(Arc::clone(&member), admin),
            );
            Ok(())
        })
    };

    let supervise = async {
        let outcome = tokio::select! {
            status = program.wait() => return status.map(Some),
            error = health::monitor(&member) => return Err(error),
            () = configuration::maintain(&member) => Ok(None),
            reason = member.follow_bindings() => Err(io::Error::other(reason)),
            () = shutdown => Ok(None),
        };

        member.close();
        program.stop(grace).await?;
        outcome
    };

    tokio::select! {
        result = Box::pin(supervise) => result,
        result = Box::pin(background) => result.map(|_| None),
    }
}
