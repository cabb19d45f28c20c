//! JSON access log, written by a dedicated thread. Entries for routine requests are rate-limited.

use std::io::{self, BufWriter, Write};
use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, SystemTime};

use dujiang_types::{AppId, Epoch, UnitId};
use http::Method;
use jiff::Timestamp;
use serde_json::json;

use crate::limits::ACCESS_LOG_QUEUE;
use crate::options::AccessLog;
use crate::telemetry::counter::micros;
use crate::telemetry::trace::TraceContext;

const FLUSH_INTERVAL: Duration = Duration::from_millis(500);

/// The data of one access log line, which describes a finished request.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) client: SocketAddr,
    pub(crate) mesh: bool,
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) status: u16,
    pub(crate) duration: Duration,
    pub(crate) held: Duration,
    pub(crate) attempts: u32,
    /// The application that the request was routed to; `None` if there was none. It determines which tenant's users may
    /// read the entry.
    pub(crate) application: Option<AppId>,
    pub(crate) unit: Option<(UnitId, Epoch)>,
    pub(crate) upstream: Option<SocketAddr>,
    pub(crate) trace: TraceContext,
    /// The number of routine requests on this thread that were not logged since the previous entry, because of the
    /// log's rate limit.
    pub(crate) suppressed: u64,
}

impl Entry {
    fn line(&self, at: SystemTime) -> String {
        let at = Timestamp::try_from(at).unwrap_or_default();
        let (unit, epoch) = self
            .unit
            .as_ref()
            .map(|(unit, epoch)| (unit.as_str(), epoch.0))
            .unzip();
        let mut object = json!({
            "at": at.to_string(),
            "client": self.client,
            "from": if self.mesh { "gateway" } else { "client" },
            "method": self.method.as_str(),
            "path": self.path,
            "status": self.status,
            "duration_us": micros(self.duration),
            "held_us": micros(self.held),
            "attempts": self.attempts,
            "application": self.application,
            "unit": unit,
            "epoch": epoch,
            "upstream": self.upstream,
            "trace": self.trace.id(),
        });

        if self.suppressed > 0 {
            object["suppressed"] = self.suppressed.into();
        }

        if let Some((span, parent)) = self.trace.span() {
            object["span_id"] = span.into();
            object["parent_id"] = parent.into();
        }

        object.to_string()
    }
}

/// The queue through which the gateway's workers pass access log entries to the thread that writes the log.
#[derive(Debug, Clone)]
pub(crate) struct AccessLogQueue(SyncSender<(SystemTime, Entry)>);

impl AccessLogQueue {
    /// Queues an entry for the access log without blocking. Returns false if the queue is full and the entry was
    /// dropped.
    pub(crate) fn write(&self, entry: Entry) -> bool {
        self.0.try_send((SystemTime::now(), entry)).is_ok()
    }
}

/// Opens the access log. Returns the queue into which workers put entries, and a writer function that the caller must
/// run on its own thread; `None` if the log is off. The writer runs until the last queue handle is dropped.
pub(crate) fn open(
    log: &AccessLog,
    threads: usize,
) -> io::Result<Option<(AccessLogQueue, impl FnOnce() + Send + use<>)>> {
    let out: Box<dyn Write + Send> = match log {
        AccessLog::Off => return Ok(None),
        AccessLog::Stdout => Box::new(io::stdout()),
        AccessLog::File(path) => {
            if let Some(dir) = path.parent() {
                std::fs::create_dir_all(dir)?;
            }
            Box::new(
                std::fs::OpenOptions::new()
                    .create(true)
                    .append(true)
                    .open(path)?,
            )
        }
    };

    let (sender, receiver) = sync_channel(ACCESS_LOG_QUEUE * threads);
    Ok(Some((AccessLogQueue(sender), move || {
        write_all(&receiver, BufWriter::new(out));
    })))
}

fn write_all(entries: &Receiver<(SystemTime, Entry)>, mut out: BufWriter<Box<dyn Write + Send>>) {
    let mut failing = false;
    loop {
        let result = match entries.recv_timeout(FLUSH_INTERVAL) {
            Ok((at, entry)) => writeln!(out, "{}", entry.line(at)),
            Err(RecvTimeoutError::Timeout) => out.flush(),
            Err(RecvTimeoutError::Disconnected) => {
                let _ = out.flush(); // best effort at shutdown
                return;
            }
        };

        // Log a persistent failure, such as a full disk, only once.
        if let Err(error) = &result
            && !failing
        {
            tracing::error!(%error, "cannot write the access log");
        }

        failing = result.is_err();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_entry_as_json_line() {
        let entry = Entry {
            client: "127.0.0.1:5".parse().unwrap(),
            mesh: false,
            method: Method::POST,
            path: "/v1/\"x\"\n".to_owned(),
            status: 201,
            duration: Duration::from_micros(1500),
            held: Duration::ZERO,
            attempts: 1,
            application: None,
            unit: Some((UnitId::new("unit-1").unwrap(), Epoch(3))),
            upstream: None,
            trace: TraceContext::from_header(
                Some(b"00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"),
                || 7,
                || false,
            ),
            suppressed: 3,
        };

        let line = entry.line(SystemTime::UNIX_EPOCH);
        assert!(!line.contains('\n'));

        let value: serde_json::Value = serde_json::from_str(&line).unwrap();
        assert_eq!(value["at"], "1970-01-01T00:00:00Z");
        assert_eq!(
            (&value["unit"], &value["epoch"], &value["duration_us"]),
            (&json!("unit-1"), &json!(3), &json!(1500))
        );
        assert_eq!(
            (&value["path"], &value["suppressed"]),
            (&json!("/v1/\"x\"\n"), &json!(3))
        );
        assert_eq!(value["trace"], "4bf92f3577b34da6a3ce929d0e0e4736");
        assert_eq!(
            (&value["span_id"], &value["parent_id"]),
            (&json!("0000000000000007"), &json!("00f067aa0ba902b7"))
        );
    }
}
