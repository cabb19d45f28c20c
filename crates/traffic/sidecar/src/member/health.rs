//! Runs a member's `status` script, and decides when a silent server must restart.

use std::io;
use std::time::Duration;

use dujiang_api::application::member_set::MemberHealth;
use dujiang_service::lock;
use serde_json::Value;
use tokio::time::{Instant, sleep_until};

use super::scripts::{MESSAGE_CHARS_MAX, printable};
use super::state::Member;

/// The time from the start of one run of the script to the start of the next.
const INTERVAL: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long a status stays in force, from the start of the script that printed the status. Classes with a single writer
/// rely on this limit.
const VALIDITY: Duration = Duration::from_secs(10);
/// How long a server that has once responded may stay silent before the member restarts.
const SILENCE_MAX: Duration = Duration::from_secs(30);
const POSITION_CHARS_MAX: usize = 200;

/// Keeps the member's health current. Returns when the server has not responded for too long.
pub(super) async fn monitor(member: &Member) -> io::Error {
    let mut responded_at = Instant::now();
    let mut has_responded = false;
    // No other member can replace the only member, so its status may stay in force until the member restarts.
    let validity = if member.view().routes.members.len() == 1 {
        SILENCE_MAX + TIMEOUT
    } else {
        VALIDITY
    };

    loop {
        let started = Instant::now();
        let output = member
            .scripts
            .run(&member.spec.scripts.status, TIMEOUT)
            .await;

        match output.and_then(|output| parse(&output)) {
            Ok(mut health) => {
                if let Some(shortage) = member.volume.shortage() {
                    health.synced = false;
                    health.reason = shortage;
                }

                responded_at = Instant::now();
                has_responded = true;
                *lock(&member.silence) = None;
                member
                    .state
                    .send_modify(|state| state.health = Some((health, started + validity)));
            }
            Err(error) => {
                let reason = format!("the server does not respond: {error}");
                let limit = if has_responded && !are_all_peers_unready(member) {
                    SILENCE_MAX
                } else {
                    SILENCE_MAX.max(member.start_timeout)
                };

                // A run that began before the deadline may have failed only because the whole machine was paused.
                if started > responded_at + limit {
                    return io::Error::other(reason);
                }
                *lock(&member.silence) = Some(reason);
            }
        }

        sleep_until(started + INTERVAL).await;
    }
}

/// Whether the member has peers, and none of them is ready. The members then probably share a cause, such as overloaded
/// hosts, and a restart would only interrupt their recovery.
fn are_all_peers_unready(member: &Member) -> bool {
    let mut heartbeats = member.peers.heartbeats().borrow().clone();
    heartbeats.remove(member.id.index);

    let mut healths = heartbeats.iter().flatten().flat_map(|peer| &peer.health);
    !heartbeats.is_empty() && !healths.any(|health| health.ready)
}

/// Parses the output of a `status` script. Empty output means a ready member.
fn parse(output: &str) -> io::Result<MemberHealth> {
    let invalid = |error| io::Error::other(format!("the status is not valid: {error}"));
    let text = match output.trim() {
        "" => r#"{"ready": true}"#,
        text => text,
    };

    let fields: serde_json::Map<String, Value> = serde_json::from_str(text).map_err(invalid)?;
    let has_synced = fields.contains_key("synced");
    let health: MemberHealth = serde_json::from_value(fields.into()).map_err(invalid)?;

    Ok(MemberHealth {
        ready: health.ready,
        locked: health.locked,
        has_data: health.has_data,
        synced: health.ready && !health.locked && (health.synced || !has_synced),
        writer: health.ready && health.writer,
        reason: printable(&health.reason, MESSAGE_CHARS_MAX),
        position: printable(&health.position, POSITION_CHARS_MAX),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_understood_status_is_ready() {
        for (output, expected) in [
            ("\n", Some((true, true))),
            (r#"{"ready": true}"#, Some((true, true))),
            (r#"{"ready": true, "synced": false}"#, Some((true, false))),
            (r#"{"synced": true}"#, Some((false, false))),
            (r#"{"ready": "no"}"#, None),
            ("[true]", None),
            ("mysqld is alive", None),
        ] {
            let health = parse(output).ok();
            let flags = health.map(|health| (health.ready, health.synced));
            assert_eq!(flags, expected, "{output}");
        }
    }
}
