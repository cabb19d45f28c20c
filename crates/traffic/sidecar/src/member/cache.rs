//! Serves the application's durable cache at a port of the member, so that other applications can share that cache.

use std::io;
use std::sync::Arc;

use dujiang_redis::Relay;
use tokio::task::JoinSet;

use super::state::Member;
use crate::context::accept_up_to;
use crate::services::CONNECTIONS_MAX;

/// Listens on the member's own address, if one of the member's ports serves the cache.
pub(super) fn listen(member: &Arc<Member>, endpoints: &mut JoinSet<()>) -> io::Result<()> {
    let Some(port) = member.spec.cache_port() else {
        return Ok(());
    };
    let address = member.view().routes.member_address(member.id.index);
    let listener = member.network.listen_at(address, port)?;

    let accounts = Arc::clone(member);
    let relay = Relay {
        is_password: Arc::new(move |text| accounts.is_password(text)),
        ..crate::cache::durable_relay(&member.context)
    };
    endpoints.spawn(accept_up_to(CONNECTIONS_MAX, listener, move |client| {
        relay.clone().serve(client)
    }));
    Ok(())
}
