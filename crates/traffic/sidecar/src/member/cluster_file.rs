//! Maintains the file from which a member's server and scripts learn about their peers, accounts and parameters.

use std::io;

use dujiang_service::files;
use serde_json::json;

use super::state::Member;

/// Writes the cluster file, unless its content equals `last`. Updates `last` after a write.
pub(super) fn write(member: &Member, last: &mut String) -> io::Result<()> {
    let mut heartbeats = member.peers.heartbeats().borrow().clone();
    heartbeats[member.id.index] = Some(member.heartbeat());
    let members: Vec<_> = heartbeats
        .into_iter()
        .map(|heartbeat| heartbeat?.health)
        .collect();

    let state = member.state.borrow().clone();
    let content = json!({
        "initialized": state.view.is_initialized,
        "recovery": state.view.recovery,
        "members": members,
        "accounts": member.accounts(&state.view.callers),
        "parameters": state.parameters,
    })
    .to_string();

    if content != *last {
        // Only the member's sandbox sees the directory.
        files::write_atomically(&member.cluster_file, content.as_bytes(), files::MODE_PUBLIC)?;
        *last = content;
    }
    Ok(())
}

/// Keeps the cluster file current. Never returns.
pub(super) async fn maintain(member: &Member) {
    let mut heartbeats = member.peers.heartbeats();
    let mut states = member.state.subscribe();
    let mut last = String::new();
    let mut is_failing = false;

    loop {
        let result = write(member, &mut last);
        if let Err(error) = &result
            && !is_failing
        {
            tracing::error!(%error, "cannot write the cluster file");
        }
        is_failing = result.is_err();

        tokio::select! {
            _ = heartbeats.changed() => {}
            _ = states.changed() => {}
            () = tokio::time::sleep(dujiang_members::HEARTBEAT_INTERVAL) => {}
        }
    }
}
