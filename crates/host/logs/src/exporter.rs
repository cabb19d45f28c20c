//! At-least-once export of log lines to an external HTTP endpoint.
//!
//! The exporter saves its offset only after the endpoint has taken a batch. Every failure is retried, because a wrong
//! password, tenant or path is repaired by an operator, who then expects the lines from before the repair. The one
//! exception is the status 400, with which Loki and OTLP reject the lines themselves, such as lines that are too old.

use std::sync::{Arc, Mutex, OnceLock};

use dujiang_api::telemetry::EXPORT_TENANT_HEADER;
use dujiang_service::lock;
use dujiang_service::retry::Retry;
use dujiang_types::HostId;
use dujiang_types::error::chain;
use jiff::Timestamp;
use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, StatusCode};
use serde_json::Value;

use crate::export_progress::ExportProgress;
use crate::line::Line;
use crate::replication::{BACKOFF_MAX, BACKOFF_MIN, LogBatch, Receiver, TIMEOUT};
use crate::segment::WriteBatch;
use crate::store::Logs;

/// The size of the lines in one request. Loki refuses a request beyond its burst size, 6 MB by default, every time.
const REQUEST_BYTES: usize = 1 << 20;
const DEFAULT_TENANT: &str = "dujiang";
/// The text with which a multi-tenant Loki or Tempo refuses a request without a tenant.
const NO_TENANT: &str = "no org id";
/// How much of an endpoint's response is read and logged.
const REASON_BYTES_MAX: usize = 1 << 10;

/// How an external endpoint expects its requests.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Protocol {
    /// The name under which the log store saves the export's offset, such as `loki`. The URL is not used, because it
    /// may contain a password.
    pub(crate) name: &'static str,
    pub(crate) path: &'static str,
    /// Encodes a host's lines as a request body; `None` if no line is relevant.
    pub(crate) encode: fn(&HostId, &[Line]) -> Option<Value>,
}

/// Sends the host's log lines to one external HTTP endpoint, such as Loki. The export counts as lagging from its
/// creation until it runs.
#[derive(Debug)]
pub struct Exporter {
    protocol: Protocol,
    url: String,
    /// Without a configured tenant, the default is set only when the endpoint demands a tenant. A proxy that derives
    /// the tenant from the password may refuse any other tenant.
    tenant: OnceLock<String>,
    logs: Logs,
    progress: Arc<Mutex<ExportProgress>>,
}

/// Why an endpoint has not taken a request.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Unreachable(#[from] reqwest::Error),
    #[error("the endpoint responded with {status}: {reason}")]
    Status { status: StatusCode, reason: String },
    #[error("the endpoint responded with a web page, such as a proxy's sign-in page")]
    WebPage,
}

impl Failure {
    fn status(&self) -> Option<StatusCode> {
        match self {
            Self::Status { status, .. } => Some(*status),
            Self::Unreachable(_) | Self::WebPage => None,
        }
    }
}

impl Exporter {
    pub(crate) fn new(
        logs: &Logs,
        protocol: Protocol,
        base_url: &str,
        tenant: Option<&str>,
    ) -> Self {
        Self {
            protocol,
            url: format!("{}{}", base_url.trim_end_matches('/'), protocol.path),
            tenant: tenant.map_or_default(|name| OnceLock::from(name.to_owned())),
            logs: logs.clone(),
            progress: logs.export_registry().register(protocol.name),
        }
    }

    /// Exports the lines of the host `from` until cancelled, resuming from the stored offset.
    pub async fn run(&self, from: HostId, client: Client) {
        let offset = self
            .logs
            .position(self.protocol.name)
            .and_then(|text| text.parse().ok())
            .unwrap_or(0);
        let session = Session {
            exporter: self,
            client,
        };
        self.logs.deliver(from, offset, &session).await;
    }

    /// Saves the export offset in the local log store, because external endpoints do not track offsets. A failure is
    /// only logged.
    async fn store_offset(&self, offset: i64) {
        let write = WriteBatch {
            positions: [(self.protocol.name.to_owned(), offset.to_string())].into(),
            ..WriteBatch::default()
        };
        let logs = self.logs.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || logs.commit(write)).await {
            tracing::warn!(%error, to = self.protocol.name, "cannot store the export offset; a restart will resend lines");
        }
    }
}

/// A running export.
struct Session<'e> {
    exporter: &'e Exporter,
    client: Client,
}

impl Session<'_> {
    async fn post(&self, body: &Value) -> Result<(), Failure> {
        let Exporter { url, tenant, .. } = self.exporter;
        let mut request = self.client.post(url).timeout(TIMEOUT).json(body);
        if let Some(tenant) = tenant.get() {
            request = request.header(EXPORT_TENANT_HEADER, tenant);
        }

        let mut response = request.send().await?;
        let status = response.status();
        if status.is_success() {
            let media_type = response.headers().get(CONTENT_TYPE);
            let is_page =
                media_type.is_some_and(|value| value.as_bytes().starts_with(b"text/html"));
            return if is_page {
                Err(Failure::WebPage)
            } else {
                Ok(())
            };
        }

        let start = response.chunk().await?.unwrap_or_default();
        let reason = String::from_utf8_lossy(&start[..start.len().min(REASON_BYTES_MAX)]);
        if status == StatusCode::UNAUTHORIZED && reason.contains(NO_TENANT) {
            tenant.get_or_init(|| DEFAULT_TENANT.to_owned());
        }
        Err(Failure::Status {
            status,
            reason: reason.trim().to_owned(),
        })
    }

    /// Sends lines in one request. Also succeeds if the endpoint rejects the lines themselves.
    async fn push(&self, from: &HostId, lines: &[Line]) -> Result<(), Failure> {
        let Protocol { name, encode, .. } = self.exporter.protocol;
        let Some(body) = encode(from, lines) else {
            return Ok(());
        };
        let rejection = match self.post(&body).await {
            Err(failure) if failure.status() == Some(StatusCode::BAD_REQUEST) => failure,
            result => return result,
        };

        // A server also answers 400 to plain HTTP on its TLS port. The lines are at fault only if a request without
        // lines is understood. Loki 3 answers such a request with 422.
        match self.post(&Value::Object(serde_json::Map::new())).await {
            Err(failure) if failure.status() != Some(StatusCode::UNPROCESSABLE_ENTITY) => {
                Err(failure)
            }
            _ => {
                tracing::warn!(error = %rejection, lines = lines.len(), to = name, "the endpoint rejected log lines");
                lock(&self.exporter.progress).rejected_requests += 1;
                Ok(())
            }
        }
    }

    fn set_oldest_unsent(&self, time: Option<Timestamp>) {
        lock(&self.exporter.progress).oldest_unsent = time;
    }
}

/// The first of `lines` that fit into `bytes_max`, but at least one line, with their size.
fn first_lines(lines: &[Line], bytes_max: usize) -> (&[Line], usize) {
    let mut total = 0;
    for (count, line) in lines.iter().enumerate() {
        let bytes = serde_json::to_vec(line).map_or(0, |json| json.len());
        if count > 0 && total + bytes > bytes_max {
            return (&lines[..count], total);
        }
        total += bytes;
    }
    (lines, total)
}

impl Receiver for Session<'_> {
    /// Retries by itself and never fails, so that the parts of a batch that have arrived are not sent again.
    async fn send(&self, batch: &LogBatch) -> Result<i64, reqwest::Error> {
        let mut rest = batch.lines.as_slice();
        let mut bytes_max = REQUEST_BYTES;
        let mut retry: Option<Retry> = None;

        while let Some(oldest) = rest.first() {
            self.set_oldest_unsent(Some(oldest.time));
            let (lines, bytes) = first_lines(rest, bytes_max);
            let Err(failure) = self.push(&batch.from, lines).await else {
                rest = &rest[lines.len()..];
                retry = None;
                continue;
            };

            // A first 429 usually means a rate limit. A repeated 429 can mean that the request exceeds the burst size.
            let is_too_large = failure.status() == Some(StatusCode::PAYLOAD_TOO_LARGE);
            if is_too_large
                || failure.status() == Some(StatusCode::TOO_MANY_REQUESTS) && retry.is_some()
            {
                bytes_max = bytes / 2;
            }
            if is_too_large && lines.len() > 1 {
                continue;
            }

            tracing::warn!(
                error = chain(&failure),
                to = self.name(),
                "cannot export logs; retrying"
            );
            let retry = retry.get_or_insert_with(|| Retry::doubling(BACKOFF_MIN, BACKOFF_MAX));
            retry.pause().await;
        }

        if !batch.lines.is_empty() {
            self.exporter.store_offset(batch.to).await;
        }
        self.set_oldest_unsent(None);
        Ok(batch.to)
    }

    fn name(&self) -> &str {
        self.exporter.protocol.name
    }
}
