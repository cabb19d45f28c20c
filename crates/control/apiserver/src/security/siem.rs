//! Forwards the audit log to a SIEM, as Common Event Format over syslog and TLS (RFC 5425).
//!
//! Syslog has no acknowledgements, so a sender cannot tell what a broken connection has delivered. The leader therefore
//! sends each batch on a connection of its own, and then closes the connection. If the SIEM closes its side in response,
//! the SIEM has read everything, because TCP resets a connection that is closed with unread data. Only then does the
//! stored cursor advance. The TLS alert `close_notify` would be a better proof, but rsyslog does not send that alert.
//!
//! For example, the cursor is 4,200 and the log ends at 4,230. The leader sends 30 entries, and the SIEM crashes after 12.
//! The cursor stays at 4,200, and the next attempt sends all 30 again. The SIEM may thus get an entry twice, and can
//! recognize the duplicate by `externalId`, which is the entry's sequence number.

use std::io;
use std::time::Duration;

use dujiang_access::audit::{Entry, Head};
use dujiang_access::cef;
use dujiang_api::config::SettingsSpec;
use dujiang_api::security::SiemSettings;
use dujiang_control_core::audit::HEAD_KEY;
use dujiang_control_core::codec::{self, Stored};
use dujiang_control_core::controller::{Action, Controller, Event, Queue};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::{Cluster, visibility::Visibility};
use dujiang_pki::{Connector, Identity};
use dujiang_store::{Store, Txn};
use dujiang_types::Code;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::audit_history::Search;

/// The store key of the [`Cursor`].
pub(crate) const CURSOR_KEY: &str = "audit-forwarding";
/// How often the leader looks for new entries.
pub(super) const INTERVAL: Duration = Duration::from_secs(2);
/// The longest pause after a failed delivery.
pub(crate) const BACKOFF_MAX: Duration = Duration::from_secs(15);
const BATCH_ENTRIES: u16 = 1_000;
/// The time limit for connecting, sending one batch and closing.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a connection stays open after its batch. A SIEM that refuses the sender closes the connection in this time.
const REFUSAL_WINDOW: Duration = Duration::from_millis(500);

/// How far the audit log has been forwarded.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Cursor {
    /// The sequence number of the last entry that a SIEM has received.
    pub(super) seq: u64,
    /// The SIEM that received the last batch, as `HOST:PORT`; empty before the first batch.
    pub(super) receiver: String,
    /// When the cursor last changed.
    pub(super) at: Timestamp,
}

impl Cursor {
    /// Whether a SIEM has received a batch at or after `time`.
    pub(super) fn has_delivered_since(&self, time: Timestamp) -> bool {
        !self.receiver.is_empty() && self.at >= time
    }
}

pub(super) fn receiver_name(siem: &SiemSettings) -> String {
    format!("{}:{}", siem.host, siem.port)
}

/// The sequence number of the newest audit entry.
pub(super) async fn newest_seq(store: &dyn Store) -> ApiResult<u64> {
    let head = codec::read::<Head>(store, HEAD_KEY).await?;
    Ok(head.map_or(0, |head| head.value.seq))
}

/// The certificate that the control server presents if the SIEM asks for one. Every server has it as an extension.
#[derive(Debug, Clone)]
pub(crate) struct ClientIdentity(pub(crate) Identity);

/// The controller that forwards the audit log. Its failures raise the alert `ReconciliationFailing`.
pub(crate) struct AuditForwarder;

impl Controller for AuditForwarder {
    fn watch(&self, _: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() || event.changed::<SettingsSpec>().is_some() {
            queue.add("siem");
        }
    }

    async fn reconcile(&self, cluster: &Cluster, _: &str) -> ApiResult<Action> {
        let cache = cluster.unguarded_snapshot();
        let Some(siem) = &cache.settings().security.siem else {
            return Ok(Action::Done);
        };

        let store = &**cluster.store();
        let newest = newest_seq(store).await?;
        let Some(Stored { value: cursor, .. }) = codec::read::<Cursor>(store, CURSOR_KEY).await?
        else {
            // The first batch reaches back, so that it includes the change that turned the forwarding on.
            let start = newest.saturating_sub(BATCH_ENTRIES.into());
            save_cursor(cluster, start, String::new()).await?;
            return Ok(Action::RequeueAfter(Duration::ZERO));
        };

        let last = newest.min(cursor.seq + u64::from(BATCH_ENTRIES));
        if last <= cursor.seq {
            return Ok(Action::RequeueAfter(INTERVAL));
        }

        let entries = read_entries(cluster, cursor.seq, last).await?;
        let identity = &cluster.extension::<ClientIdentity>().0;
        let messages = frame(&entries, identity.name().platform().as_str());
        let receiver = receiver_name(siem);

        let delivery = tokio::time::timeout(DELIVERY_TIMEOUT, deliver(siem, identity, &messages));
        let delivered = delivery.await.unwrap_or_else(|late| Err(late.into()));
        delivered.map_err(|error| {
            let detail = format!(
                "cannot forward the audit log to {receiver}: {error}; check the SIEM and `security.siem`"
            );
            ApiError::new(Code::EngineFailed, detail)
        })?;

        save_cursor(cluster, last, receiver).await?;
        let pause = if last < newest {
            Duration::ZERO
        } else {
            INTERVAL
        };
        Ok(Action::RequeueAfter(pause))
    }
}

async fn save_cursor(cluster: &Cluster, seq: u64, receiver: String) -> ApiResult<()> {
    let at = cluster.now();
    let cursor = codec::encode(&Cursor { seq, receiver, at })?;

    cluster.commit(Txn::new().put(CURSOR_KEY, cursor)).await?;
    Ok(())
}

/// Reads the entries after `after`, up to and including `last`, oldest first. After a long outage of the SIEM, they come
/// from the archive.
async fn read_entries(cluster: &Cluster, after: u64, last: u64) -> ApiResult<Vec<Entry>> {
    let search = Search {
        cluster,
        visibility: &Visibility::All,
        period: None,
        matches: &|_| true,
    };

    let mut entries = Vec::new();
    let mut next = Some(last + 1);
    while let Some(before) = next.filter(|before| *before > after + 1) {
        let missing = usize::try_from(before - after - 1).unwrap_or(usize::MAX);
        let page = search.page(Some(before), missing).await?;
        entries.extend(page.items.into_iter().filter(|entry| entry.seq > after));
        next = page.next;
    }

    entries.reverse();
    Ok(entries)
}

/// Puts each message's length before the message (RFC 5425, section 4.3).
fn frame(entries: &[Entry], platform: &str) -> Vec<u8> {
    let mut framed = Vec::new();
    for entry in entries {
        let message = cef::line(entry, platform, env!("CARGO_PKG_VERSION"));
        framed.extend(format!("{} {message}", message.len()).into_bytes());
    }

    framed
}

async fn deliver(siem: &SiemSettings, identity: &Identity, messages: &[u8]) -> io::Result<()> {
    let ca = tokio::fs::read_to_string(&siem.ca_file).await;
    let ca =
        ca.map_err(|error| io::Error::other(format!("{}: {error}", siem.ca_file.display())))?;

    let tcp = TcpStream::connect((siem.host.as_str(), siem.port)).await?;
    let connector = Connector::external(identity, &ca);
    let mut stream = connector.connect_to_host(&siem.host, tcp).await?;
    stream.write_all(messages).await?;
    stream.flush().await?;

    // A receiver sends no data.
    let mut byte = [0];
    if let Ok(early) = tokio::time::timeout(REFUSAL_WINDOW, stream.read(&mut byte)).await {
        return early.and(Err(io::ErrorKind::ConnectionAborted.into()));
    }

    stream.shutdown().await?;
    match stream.read(&mut byte).await {
        Ok(0) => Ok(()),
        Ok(_) => Err(io::Error::other("the server does not speak syslog")),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
        Err(error) => Err(error),
    }
}
