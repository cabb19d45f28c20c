//! The HTTP server for `POST /v1/traces` and `POST /v1/metrics`, as the section "OTLP/HTTP" of the OTLP specification
//! defines them.

use std::io::{self, Read as _, Write};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use dujiang_api::bindings::OTLP_PORT;
use dujiang_program::variables::Variables;
use dujiang_service::http::{Limits, Server};
use dujiang_service::metrics::MetricFamily;
use dujiang_service::process::LimitedLog;
use dujiang_service::sandbox::Network;
use flate2::read::GzDecoder;
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceResponse,
};
use prost::Message as _;
use tokio::sync::{Mutex, Semaphore};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;

use super::receiver::{Drops, Receiver, Signal, WINDOW};
use super::request::DropReason;

pub(super) const MEDIA_TYPE: &str = "application/x-protobuf";
/// The largest request, both before and after decompression.
pub(super) const REQUEST_BYTES_MAX: usize = 4 << 20;
/// What each request is charged in addition to its body, so that the rate of empty requests is limited too.
const REQUEST_OVERHEAD_BYTES: usize = 4 << 10;
const CONCURRENT_REQUESTS: usize = 2;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
const LIMITS: Limits = Limits {
    connections: 64,
    // Longer than the usual export intervals, so that an export does not race with a close.
    header_timeout: Duration::from_secs(330),
    header_bytes: 16 << 10,
    ..Limits::DEFAULT
};
const HEADER_KEY: &str = "dujiang-otlp-key";

/// The OTLP endpoint of one instance.
pub(crate) struct Endpoint {
    receiver: Arc<Mutex<Receiver>>,
    requests: Semaphore,
    /// Set if the program has no network namespace of its own.
    shared: OnceLock<SharedPort>,
}

/// A port that other programs can reach too. Each request must therefore have a random key, which grants nothing else.
struct SharedPort {
    port: u16,
    key: u128,
}

impl Default for Endpoint {
    fn default() -> Self {
        Self::new(Box::new(LimitedLog::new(io::stderr())))
    }
}

impl Endpoint {
    pub(super) fn new(log: Box<dyn Write + Send>) -> Self {
        Self {
            receiver: Arc::new(Mutex::new(Receiver::new(log, Instant::now()))),
            requests: Semaphore::new(CONCURRENT_REQUESTS),
            shared: OnceLock::new(),
        }
    }

    /// Opens the endpoint in the program's network, and adds its task to `tasks`. If the port is taken, as by a service
    /// that the application uses, the program runs without this endpoint.
    pub(crate) fn listen(
        self: &Arc<Self>,
        network: &Network,
        is_in_pod: bool,
        tasks: &mut JoinSet<()>,
    ) -> io::Result<()> {
        let shares_ports = !is_in_pod && !network.is_private();
        let listener = match network.listen(if shares_ports { 0 } else { OTLP_PORT }) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                tracing::warn!(%error, "cannot open the OTLP endpoint");
                return Ok(());
            }
            result => result?,
        };
        if shares_ports {
            let port = listener.local_addr()?.port();
            self.shared.get_or_init(|| SharedPort {
                port,
                key: rand::random(),
            });
        }

        let router = Router::new().fallback(serve).with_state(self.clone());
        tasks.spawn(Server::new(router, LIMITS).serve(listener, std::future::pending()));
        Ok(())
    }

    /// The variables that replace the defaults if the endpoint is not on its standard port.
    pub(crate) fn variables(&self) -> Variables {
        let Some(SharedPort { port, key }) = self.shared.get() else {
            return Variables::new();
        };

        Variables::from([
            (
                "OTEL_EXPORTER_OTLP_ENDPOINT".to_owned(),
                format!("http://127.0.0.1:{port}"),
            ),
            (
                "OTEL_EXPORTER_OTLP_HEADERS".to_owned(),
                format!("{HEADER_KEY}={key}"),
            ),
        ])
    }

    /// The program's series in Prometheus' text format, and the endpoint's own counters.
    pub(crate) async fn scrape(&self) -> (String, Vec<MetricFamily>) {
        let mut receiver = self.receiver.clone().lock_owned().await;
        let scrape = move || {
            (
                receiver.program_metrics(Instant::now()),
                receiver.counters(),
            )
        };
        spawn_blocking(scrape).await.unwrap_or_default()
    }

    fn is_authorized(&self, headers: &HeaderMap) -> bool {
        let key = headers
            .get(HEADER_KEY)
            .and_then(|value| value.to_str().ok()?.parse::<u128>().ok());
        self.shared
            .get()
            .is_none_or(|shared| key == Some(shared.key))
    }

    async fn export(&self, signal: Signal, request: Request) -> Result<Drops, DropReason> {
        let _permit = self.requests.acquire().await;
        let (head, body) = request.into_parts();
        let body = timeout(BODY_TIMEOUT, axum::body::to_bytes(body, REQUEST_BYTES_MAX))
            .await
            .map_err(|_| DropReason::Invalid)?
            .map_err(|_| DropReason::TooLarge)?;
        let is_compressed = is_compressed(&head.headers)?;

        let now = Instant::now();
        let mut receiver = self.receiver.clone().lock_owned().await;
        receiver.charge(REQUEST_OVERHEAD_BYTES + body.len(), now)?;

        // Decoding and writing must not delay the requests that the sidecar relays.
        let store = move || {
            let mut inflated = Vec::new();
            if is_compressed {
                let result = GzDecoder::new(&*body)
                    .take(REQUEST_BYTES_MAX as u64 + 1)
                    .read_to_end(&mut inflated);
                receiver.charge(inflated.len(), now)?;
                if result.map_err(|_| DropReason::Invalid)? > REQUEST_BYTES_MAX {
                    return Err(DropReason::TooLarge);
                }
            }

            let request: &[u8] = if is_compressed { &inflated } else { &body };
            receiver
                .export(signal, request, now)
                .map_err(|_| DropReason::Invalid)
        };
        spawn_blocking(store)
            .await
            .unwrap_or(Err(DropReason::Invalid))
    }
}

/// Whether the body is compressed with gzip. Fails for any other encoding, and for JSON.
fn is_compressed(headers: &HeaderMap) -> Result<bool, DropReason> {
    let value = |name| {
        headers
            .get::<header::HeaderName>(name)
            .map(HeaderValue::as_bytes)
    };
    if !value(header::CONTENT_TYPE).is_some_and(|value| value.starts_with(MEDIA_TYPE.as_bytes())) {
        return Err(DropReason::Unsupported);
    }

    match value(header::CONTENT_ENCODING) {
        None | Some(b"identity") => Ok(false),
        Some(b"gzip") => Ok(true),
        Some(_) => Err(DropReason::Unsupported),
    }
}

async fn serve(State(endpoint): State<Arc<Endpoint>>, request: Request) -> Response {
    if !endpoint.is_authorized(request.headers()) {
        return failure(
            StatusCode::UNAUTHORIZED,
            "send the header in OTEL_EXPORTER_OTLP_HEADERS",
        );
    }

    let signal = match (request.method(), request.uri().path()) {
        (&Method::POST, "/v1/traces") => Signal::Traces,
        (&Method::POST, "/v1/metrics") => Signal::Metrics,
        _ => {
            return failure(
                StatusCode::NOT_FOUND,
                "use POST /v1/traces or POST /v1/metrics, and write logs to standard output",
            );
        }
    };

    match endpoint.export(signal, request).await {
        Ok(drops) => success(&drops),
        Err(reason) => {
            endpoint.receiver.lock().await.count_refusal(signal, reason);
            refusal(reason)
        }
    }
}

/// The responses for traces and for metrics have the same encoding.
fn success(drops: &Drops) -> Response {
    let reasons: Vec<&str> = drops.keys().map(|reason| reason.as_str()).collect();
    let partial_success = (!drops.is_empty()).then(|| ExportTracePartialSuccess {
        rejected_spans: drops.values().copied().map(i64::from).sum(),
        error_message: reasons.join(", "),
    });

    let body = ExportTraceServiceResponse { partial_success }.encode_to_vec();
    ([(header::CONTENT_TYPE, MEDIA_TYPE)], body).into_response()
}

fn refusal(reason: DropReason) -> Response {
    match reason {
        DropReason::TooLarge => failure(
            StatusCode::PAYLOAD_TOO_LARGE,
            "the request exceeds 4 MiB; export smaller batches",
        ),
        DropReason::Unsupported => failure(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "use the protocol http/protobuf, with gzip or without compression",
        ),
        DropReason::RateLimit => {
            let response = failure(
                StatusCode::TOO_MANY_REQUESTS,
                "the exports exceed 16 MiB in 10 s; sample fewer traces",
            );
            ([(header::RETRY_AFTER, WINDOW.as_secs())], response).into_response()
        }
        _ => failure(
            StatusCode::BAD_REQUEST,
            "the body is not a complete OTLP export request",
        ),
    }
}

/// The message `google.rpc.Status`, whose text an exporter logs.
#[derive(prost::Message)]
struct Status {
    #[prost(string, tag = "2")]
    message: String,
}

fn failure(status: StatusCode, message: &str) -> Response {
    let message = message.to_owned();
    (
        status,
        [(header::CONTENT_TYPE, MEDIA_TYPE)],
        Status { message }.encode_to_vec(),
    )
        .into_response()
}
