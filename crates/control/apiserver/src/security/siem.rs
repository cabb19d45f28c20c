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
use dujiang_api::settings::SettingsSpec;
use dujiang_api::settings::security::SiemSettings;
use dujiang_control_core::audit::HEAD_KEY;
use dujiang_control_core::codec;
use dujiang_control_core::controller::{Action, Controller, Event, Queue};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::{Cluster, visibility::Visibility};
use dujiang_pki::{Connector, Identity};
use dujiang_service::text_file;
use dujiang_store::{Store, Txn};
use dujiang_types::Code;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::audit_history::{self, Search};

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
    /// The sequence number after which the next batch begins.
    pub(super) seq: u64,
    /// What the SIEM has received; `None` before the first batch to that SIEM.
    pub(super) delivered: Option<Delivered>,
}

/// A run of audit entries that one SIEM has received without a gap. The run ends at the cursor.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Delivered {
    pub(super) siem: SiemSettings,
    /// The sequence number of the run's first entry.
    pub(super) first: u64,
    /// When the SIEM received the last batch.
    pub(super) at: Timestamp,
}

impl Cursor {
    /// Whether a SIEM has received a batch at or after `time`.
    pub(super) fn has_delivered_since(&self, time: Timestamp) -> bool {
        let delivered = self.delivered.as_ref();
        delivered.is_some_and(|delivered| delivered.at >= time)
    }

    /// The cursor after `siem` has received `entries`, which are the next entries that still exist, oldest first.
    fn after(mut self, entries: &[Entry], siem: &SiemSettings, at: Timestamp) -> Self {
        let mut first = self.delivered.map(|delivered| delivered.first);

        for entry in entries {
            // Only a restore skips sequence numbers. Other entries are missing if their repository was replaced.
            let previous = entry.resumes_after().unwrap_or(entry.seq - 1);
            if first.is_some() && previous != self.seq {
                first = None;
                tracing::error!(
                    after = self.seq,
                    before = entry.seq,
                    "audit entries were deleted before the SIEM received them"
                );
            }
            first.get_or_insert(entry.seq);
            self.seq = entry.seq;
        }

        let siem = siem.clone();
        self.delivered = first.map(|first| Delivered { siem, first, at });
        self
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
        let configured = cache.settings().security.siem.as_ref();
        let store = &**cluster.store();
        let newest = newest_seq(store).await?;

        let stored = codec::read::<Cursor>(store, CURSOR_KEY).await?;
        let cursor = stored.map_or_else(
            // The first batch reaches back, so that it includes the change that turned the forwarding on.
            || Cursor {
                seq: newest.saturating_sub(BATCH_ENTRIES.into()),
                delivered: None,
            },
            |stored| stored.value,
        );

        if let Some(Delivered { siem: former, .. }) = &cursor.delivered
            && configured.map(receiver_name) != Some(receiver_name(former))
        {
            send_last_batch(cluster, former, cursor.seq, newest).await;
            let delivered = None;
            save_cursor(
                cluster,
                &Cursor {
                    delivered,
                    ..cursor
                },
            )
            .await?;
            return Ok(Action::RequeueAfter(Duration::ZERO));
        }

        let Some(siem) = configured else {
            return Ok(Action::Done);
        };
        if newest <= cursor.seq {
            return Ok(Action::RequeueAfter(INTERVAL));
        }

        // If the SIEM fails from the start, the stored position keeps the entries of that outage from being skipped.
        if cursor.delivered.is_none() {
            save_cursor(cluster, &cursor).await?;
        }

        let entries = next_batch(cluster, cursor.seq, newest).await?;
        send(cluster, siem, &entries).await?;
        let cursor = cursor.after(&entries, siem, cluster.now());
        save_cursor(cluster, &cursor).await?;

        let pause = if cursor.seq < newest && !entries.is_empty() {
            Duration::ZERO
        } else {
            INTERVAL
        };
        Ok(Action::RequeueAfter(pause))
    }
}

async fn save_cursor(cluster: &Cluster, cursor: &Cursor) -> ApiResult<()> {
    let txn = Txn::new().put(CURSOR_KEY, codec::encode(cursor)?);
    cluster.commit(txn).await?;
    Ok(())
}

/// Tells a SIEM who has removed it from the settings, by sending it the newest entries after `after`. There is only one
/// attempt, because a SIEM is often replaced after it has failed.
async fn send_last_batch(cluster: &Cluster, siem: &SiemSettings, after: u64, newest: u64) {
    let after = after.max(newest.saturating_sub(BATCH_ENTRIES.into()));
    let sent = async { send(cluster, siem, &read_entries(cluster, after, newest).await?).await };

    if let Err(error) = sent.await {
        tracing::warn!(?error, "the former SIEM has missed its last audit entries");
    }
}

async fn send(cluster: &Cluster, siem: &SiemSettings, entries: &[Entry]) -> ApiResult<()> {
    let identity = &cluster.extension::<ClientIdentity>().0;
    let messages = frame(entries, identity.name().platform().as_str());

    let delivery = tokio::time::timeout(DELIVERY_TIMEOUT, deliver(siem, identity, &messages));
    let delivered = delivery.await.unwrap_or_else(|late| Err(late.into()));
    delivered.map_err(|error| {
        let receiver = receiver_name(siem);
        let detail = format!(
            "cannot forward the audit log to {receiver}: {error}; check the SIEM and `security.siem`"
        );
        ApiError::new(Code::EngineFailed, detail)
    })
}

/// Reads the oldest entries after `after`, up to `newest`. A restore of the store skips billions of sequence numbers, so
/// the function looks for the next block of entries if no entry follows directly.
async fn next_batch(cluster: &Cluster, mut after: u64, newest: u64) -> ApiResult<Vec<Entry>> {
    loop {
        let last = newest.min(after + u64::from(BATCH_ENTRIES));
        let entries = read_entries(cluster, after, last).await?;
        if !entries.is_empty() || last == newest {
            return Ok(entries);
        }

        let next = audit_history::next_block(cluster, last).await?;
        after = next.unwrap_or(newest).min(newest) - 1;
    }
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
    let ca = text_file::read(&siem.ca_file);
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
