//! Runs the `configure` script on one member, whenever the accounts or the parameters change.

use std::time::Duration;

use dujiang_api::application::member_set::MemberConfiguration;
use dujiang_service::lock;
use tokio::time::sleep;

use super::cluster_file;
use super::state::Member;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(120);

/// Keeps the accounts and parameters in force while this member has that duty. Never returns.
pub(super) async fn maintain(member: &Member) {
    loop {
        sleep(CHECK_INTERVAL).await;
        if !has_duty(member) {
            *lock(&member.configuration) = None;
            continue;
        }

        let wanted = {
            let state = member.state.borrow();
            MemberConfiguration::applied(&state.view.callers, &state.parameters)
        };
        if lock(&member.configuration).as_ref() == Some(&wanted) {
            continue;
        }

        match configure(member).await {
            Ok(()) => *lock(&member.configuration) = Some(wanted),
            Err(error) => {
                tracing::warn!(%error, "cannot apply the accounts and parameters");
                *lock(&member.configuration) = Some(MemberConfiguration::Failed(error.to_string()));
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

async fn configure(member: &Member) -> std::io::Result<()> {
    let script = &member.spec.scripts.configure;
    if script.is_empty() {
        return Ok(());
    }

    // The file may be behind the state whose digest will be reported.
    cluster_file::write(member, &mut String::new())?;
    member.scripts.run(script, TIMEOUT).await.map(drop)
}

/// Whether this member is the open member with the lowest index.
fn has_duty(member: &Member) -> bool {
    let heartbeats = member.peers.heartbeats();
    let has_predecessor = heartbeats.borrow()[..member.id.index]
        .iter()
        .flatten()
        .any(|heartbeat| heartbeat.is_open);

    member.heartbeat().is_open && !has_predecessor
}
