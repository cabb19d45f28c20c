//! Records a [`History`] while clients run: it follows their journals, and polls the platform's status and alerts.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dujiang_api::status::verdict::Health;
use dujiang_client::{Client, Method};
use dujiang_drill::health::ClientExt as _;
use dujiang_hooks::journal::{self, Line, Outcome};
use dujiang_service::lock;
use dujiang_types::UnitId;
use serde::Deserialize;
use tokio::task::JoinSet;

use crate::history::{Commit, FiringAlert, History, Sample, Shown, UnitHistory};

const STATUS_INTERVAL: Duration = Duration::from_millis(500);
const ALERTS_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for reading alerts, which is long enough for the control server to skip a frozen collector.
const ALERTS_TIMEOUT: Duration = Duration::from_secs(15);

/// The current time on the clock of journals and histories.
pub fn now() -> Duration {
    Duration::from_micros(journal::now_us())
}

/// Observes a platform and its clients until it is dropped.
#[derive(Debug)]
pub struct Observer {
    history: Arc<Mutex<History>>,
    journals: Mutex<Vec<JournalTail>>,
    _pollers: JoinSet<()>,
}

impl Observer {
    /// Starts to observe `units`, and the requests that are appended to `journals` from now on.
    pub fn start(control: &Client, units: Vec<UnitId>, journals: &[PathBuf]) -> io::Result<Self> {
        let journals = journals.iter().map(|path| JournalTail::from_now(path));
        let journals = Mutex::new(journals.collect::<io::Result<_>>()?);
        let history = Arc::new(Mutex::new(History {
            period: now()..now(),
            units: units
                .into_iter()
                .map(|unit| (unit, UnitHistory::default()))
                .collect(),
            alerts: Vec::new(),
        }));

        let mut pollers = JoinSet::new();
        pollers.spawn(poll_status(control.clone(), Arc::clone(&history)));
        pollers.spawn(poll_alerts(control.clone(), Arc::clone(&history)));
        Ok(Self {
            history,
            journals,
            _pollers: pollers,
        })
    }

    /// The history up to now. Fails if a journal cannot be read.
    pub fn history(&self) -> io::Result<History> {
        let mut history = lock(&self.history);
        history.period.end = now();
        for journal in lock(&self.journals).iter_mut() {
            journal.read_into(&mut history)?;
        }

        // Concurrent clients journal their responses slightly out of order.
        for unit in history.units.values_mut() {
            unit.commits.sort_by_key(|commit| commit.at);
        }

        Ok(history.clone())
    }
}

async fn poll_status(control: Client, history: Arc<Mutex<History>>) {
    loop {
        let at = now();
        let status = control.status().await.ok();
        for (name, unit) in &mut lock(&history).units {
            let view = status.as_ref().and_then(|status| status.units.get(name));
            let shown = match view.map(|view| view.health.state) {
                Some(Health::Healthy | Health::Degraded) => Shown::Committing,
                Some(Health::Unavailable) => Shown::Unavailable,
                Some(Health::Unknown) | None => Shown::Unknown,
            };
            let fault = view.and_then(|view| view.health.fault.as_ref());
            let fault = fault.map_or_default(|fault| fault.message.clone());
            unit.samples.push(Sample { at, shown, fault });
        }

        tokio::time::sleep(STATUS_INTERVAL).await;
    }
}

/// An element of Alertmanager's `GET /api/v2/alerts`.
#[derive(Deserialize)]
struct Alert {
    labels: BTreeMap<String, String>,
}

async fn poll_alerts(control: Client, history: Arc<Mutex<History>>) {
    loop {
        // Alerts that cannot be read count as not firing.
        let request = control.request(Method::GET, "/api/v2/alerts");
        let response = request.timeout(ALERTS_TIMEOUT).json::<Vec<Alert>>().await;
        for Alert { mut labels } in response.unwrap_or_default() {
            if labels.remove("severity").as_deref() == Some("critical") {
                lock(&history).alerts.push(FiringAlert {
                    at: now(),
                    name: labels.remove("alertname").unwrap_or_default(),
                    unit: labels.remove("unit"),
                });
            }
        }

        tokio::time::sleep(ALERTS_INTERVAL).await;
    }
}

/// Follows a journal from its current end, because reading all of it is slow.
#[derive(Debug)]
struct JournalTail {
    journal: BufReader<File>,
    /// The line that is being read.
    line: Vec<u8>,
    /// When each unacknowledged write was first sent, by idempotency key.
    writes: HashMap<String, Duration>,
}

impl JournalTail {
    fn from_now(path: &Path) -> io::Result<Self> {
        let mut file = File::open(path)?;
        file.seek(SeekFrom::End(0))?;
        Ok(Self {
            journal: BufReader::new(file),
            line: Vec::new(),
            writes: HashMap::new(),
        })
    }

    /// Adds the attempts that have ended since the previous call.
    fn read_into(&mut self, history: &mut History) -> io::Result<()> {
        while self.journal.read_until(b'\n', &mut self.line)? > 0 {
            // The next call completes a partially written line.
            if !self.line.ends_with(b"\n") {
                break;
            }

            // The first line may lack its beginning.
            if let Ok(line) = serde_json::from_slice(&self.line) {
                self.record(line, history);
            }

            self.line.clear();
        }

        Ok(())
    }

    fn record(&mut self, line: Line, history: &mut History) {
        match line {
            Line::Sent(sent) if sent.write => {
                self.writes
                    .entry(sent.key)
                    .or_insert(Duration::from_micros(sent.at_us));
            }
            Line::Ended(ended) => {
                let at = Duration::from_micros(ended.at_us);
                let unit = history.units.entry(ended.unit).or_default();
                if ended.outcome.is_failure() {
                    unit.failed_attempts.push(at);
                } else if let Some(sent_at) = self.writes.remove(&ended.key)
                    && matches!(ended.outcome, Outcome::Acknowledged(_))
                {
                    let latency = at.saturating_sub(sent_at);
                    unit.commits.push(Commit { at, latency });
                }
            }
            Line::Header(_) | Line::Sent(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use dujiang_hooks::journal::{Ended, Sent};
    use jiff::Timestamp;
    use serde_json::json;

    use super::*;

    fn unit() -> UnitId {
        UnitId::new("unit-1").unwrap()
    }

    /// The two journal lines of an attempt that takes 1 µs.
    fn attempt(key: &str, write: bool, sent_us: u64, outcome: Outcome) -> String {
        let sent = Line::Sent(Sent {
            key: key.to_owned(),
            attempt: 1,
            request: json!({}),
            write,
            unit: unit(),
            at: Timestamp::UNIX_EPOCH,
            at_us: sent_us,
        });
        let ended = Line::Ended(Ended {
            key: key.to_owned(),
            attempt: 1,
            gateway: None,
            skipped_gateways: Vec::new(),
            unit: unit(),
            at: Timestamp::UNIX_EPOCH,
            sent_us,
            at_us: sent_us + 1,
            outcome,
        });

        format!("{}\n{}\n", json!(sent), json!(ended))
    }

    #[test]
    fn only_new_acknowledged_writes_are_commits() {
        let acknowledged = || Outcome::Acknowledged(json!({}));
        let rejected = |transient| Outcome::Rejected {
            code: "code".to_owned(),
            transient,
        };
        let mut file = tempfile::NamedTempFile::new().unwrap();
        write!(file, "{}", attempt("earlier", true, 0, acknowledged())).unwrap();
        let mut tail = JournalTail::from_now(file.path()).unwrap();

        let text = [
            attempt("read", false, 10, acknowledged()),
            attempt("refused", true, 20, rejected(false)),
            attempt("retried", true, 30, rejected(true)),
            attempt("retried", true, 40, acknowledged()),
        ]
        .concat();
        let (start, end_of_last_line) = text.split_at(text.len() - 10);
        let mut history = History::default();

        write!(file, "{start}").unwrap();
        tail.read_into(&mut history).unwrap();
        assert_eq!(history.units[&unit()].commits, []);

        write!(file, "{end_of_last_line}").unwrap();
        tail.read_into(&mut history).unwrap();
        let commit = Commit {
            at: Duration::from_micros(41),
            latency: Duration::from_micros(11),
        };
        assert_eq!(history.units[&unit()].commits, [commit]);
        assert_eq!(
            history.units[&unit()].failed_attempts,
            [Duration::from_micros(31)]
        );
    }
}
