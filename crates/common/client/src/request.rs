//! Builds requests and sends them with endpoint failover.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use dujiang_types::headers::HEADER_IDEMPOTENCY_KEY;
use reqwest::{Method, RequestBuilder, Response, StatusCode, Url};
use serde::Serialize;
use serde::de::DeserializeOwned;
use uuid::Uuid;

use crate::client::Client;
use crate::error::Error;
use crate::events::EventStream;

const TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of a read that another endpoint could serve instead.
const FAILOVER_READ_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a request keeps trying other endpoints. The window is longer than a leader election.
const FAILOVER_WINDOW: Duration = Duration::from_secs(6);
/// The pause after a request has failed on every control server, before it tries the servers again.
const ROUND_DELAY: Duration = Duration::from_millis(200);
/// The API path that starts operations. For a repeated `Idempotency-Key`, the server returns the operation that the
/// first request started.
pub(crate) const OPERATIONS: &str = "/v1/operations";
/// The maximum number of times that an unanswered request to start an operation is repeated with the same idempotency
/// key.
const LOOKUPS_MAX: usize = 3;
/// The timeout for repeating an unanswered request to start an operation. The value is long, because the usual timeout
/// has just proved too short.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(40);

/// A condition for optimistic concurrency control. A write that violates it fails with 412.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Precondition {
    /// The write succeeds only if the resource does not exist yet.
    Absent,
    /// The write succeeds only if the resource still has this revision.
    Revision(u64),
}

/// A builder for one request to the control plane.
///
/// The request fails over to the next endpoint after a connect error or a 503. A read also fails over after any other
/// transport error. A write that is sent and not answered fails with [`Error::OutcomeUnknown`]. The exception is a
/// request to start an operation: [`Self::json`] sends that request again, because its idempotency key prevents a
/// second operation.
#[must_use]
pub struct Request {
    client: Client,
    method: Method,
    path: String,
    query: Vec<(String, String)>,
    headers: Vec<(&'static str, String)>,
    body: Option<Payload>,
    timeout: Duration,
}

enum Payload {
    Json(serde_json::Result<Vec<u8>>),
    File(PathBuf),
}

impl Client {
    /// Returns a builder for a request to the control plane; nothing is sent yet. `path` begins with `/` and may
    /// include a query string.
    pub fn request(&self, method: Method, path: &str) -> Request {
        let timeout = if method.is_safe() && self.endpoints().len() > 1 {
            FAILOVER_READ_TIMEOUT
        } else {
            TIMEOUT
        };
        let client = self.clone();
        let path = path.to_owned();

        Request {
            client,
            method,
            path,
            query: Vec::new(),
            headers: Vec::new(),
            body: None,
            timeout,
        }
    }

    /// Sends a GET request for `path` to the control plane, and decodes the JSON response. Any status other than 2xx is
    /// an error.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.request(Method::GET, path).json().await
    }

    /// Sends a GET request for `path` to the control plane, and decodes the JSON response. Returns `None` if the server
    /// responds with 404.
    pub async fn get_opt<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, Error> {
        match self.get(path).await {
            Err(error) if error.status() == Some(404) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Sends `body` as JSON in a POST request for `path` to the control plane, and decodes the JSON response.
    pub async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, Error> {
        self.request(Method::POST, path).body(body).json().await
    }
}

impl Request {
    /// Appends a query parameter, percent-encoded.
    pub fn query(mut self, name: &str, value: impl AsRef<str>) -> Self {
        self.query
            .push((name.to_owned(), value.as_ref().to_owned()));
        self
    }

    /// Adds an HTTP header, which is sent with every attempt of this request.
    pub fn header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    /// Serializes `json` as the request's body. A serialization error is reported when the request is sent.
    pub fn body(mut self, json: &impl Serialize) -> Self {
        self.body = Some(Payload::Json(serde_json::to_vec(json)));
        self.header("content-type", "application/json")
    }

    /// Makes the request upload the file at `path` as its body. The file is opened again for each attempt, and is
    /// streamed from disk.
    pub fn file(mut self, path: &Path) -> Self {
        self.body = Some(Payload::File(path.to_owned()));
        self.header("content-type", "application/octet-stream")
    }

    /// Sets the timeout per attempt. For an event stream it covers only the response head.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Makes the write depend on the resource being absent or having a certain revision; otherwise the server answers
    /// 412. `None` leaves the request unconditional.
    pub fn precondition(self, precondition: Option<Precondition>) -> Self {
        match precondition {
            None => self,
            Some(Precondition::Absent) => self.header("if-none-match", "*"),
            Some(Precondition::Revision(revision)) => {
                self.header("if-match", format!("\"{revision}\""))
            }
        }
    }

    /// Sends the request, and returns the response with its body unread. Tries the other control servers where that is
    /// safe. Any status other than 2xx is an error.
    pub async fn send(self) -> Result<Response, Error> {
        Box::pin(self.execute(false)).await
    }

    /// Sends the request and decodes the JSON response. An empty body decodes as `null`.
    ///
    /// An unanswered request to start an operation is repeated up to three times with the same idempotency key, which
    /// prevents a second operation.
    pub async fn json<T: DeserializeOwned>(self) -> Result<T, Error> {
        let body = Box::pin(self.response_body()).await?;

        Ok(dujiang_types::tolerant::from_slice(if body.is_empty() {
            b"null"
        } else {
            &body[..]
        })?)
    }

    /// Sends the request, and switches its connection to `protocol`.
    pub async fn upgrade(self, protocol: &str) -> Result<reqwest::Upgraded, Error> {
        let request = self
            .header("connection", "upgrade")
            .header("upgrade", protocol);
        let upgraded = Box::pin(request.execute(true)).await?.upgrade().await;
        upgraded.map_err(|source| request.client.unreachable(source))
    }

    /// Sends the request and reads the response as server-sent events.
    pub async fn events(self) -> Result<EventStream, Error> {
        Box::pin(self.execute(true)).await.map(EventStream::new)
    }

    async fn response_body(mut self) -> Result<Vec<u8>, Error> {
        if !self.is_write() || self.path != OPERATIONS {
            return self.read_response().await;
        }

        let mut names = self.headers.iter().map(|(name, _)| name);
        if !names.any(|name| name.eq_ignore_ascii_case(HEADER_IDEMPOTENCY_KEY)) {
            self = self.header(HEADER_IDEMPOTENCY_KEY, Uuid::new_v4().to_string());
        }

        match self.read_response().await {
            Err(error) if error.is_outcome_unknown() => self.look_up_operation(error).await,
            result => result,
        }
    }

    /// Finds out whether an unanswered request started its operation, by repeating the request with the same
    /// idempotency key, on each next server. The server returns the operation if it exists, and otherwise starts it. If
    /// no repetition succeeds, fails with an unknown outcome.
    async fn look_up_operation(mut self, mut last_error: Error) -> Result<Vec<u8>, Error> {
        (self.client.on_warning)(
            "the request was not answered, so its outcome is unknown; looking for its operation",
        );
        self.timeout = self.timeout.max(LOOKUP_TIMEOUT);

        for _ in 0..LOOKUPS_MAX {
            // The last server may be frozen. Any other server finds the operation, or refers to the leader.
            let next = self.client.current.load(Ordering::Relaxed) + 1;
            let count = self.client.endpoints().len().max(1);
            self.client.current.store(next % count, Ordering::Relaxed);
            tokio::time::sleep(ROUND_DELAY).await;

            match self.read_response().await {
                Ok(body) => return Ok(body),
                Err(error) => last_error = error,
            }
        }

        // Even after a rejection the outcome is unknown: the first request may still be running, and may be the cause
        // of the rejection.
        Err(match last_error {
            Error::OutcomeUnknown { .. } => last_error,
            _ => self.outcome_unknown(last_error.into()),
        })
    }

    async fn read_response(&self) -> Result<Vec<u8>, Error> {
        let body = self.execute(false).await?.bytes().await;
        body.map(Vec::from)
            .map_err(|source| self.transport_error(source))
    }

    fn is_write(&self) -> bool {
        let is_dry_run = self
            .query
            .iter()
            .any(|(name, value)| name == "dry_run" && value == "true");
        !self.method.is_safe() && !is_dry_run
    }

    fn transport_error(&self, source: reqwest::Error) -> Error {
        if self.is_write() && !source.is_connect() {
            self.outcome_unknown(source.into())
        } else {
            self.client.unreachable(source)
        }
    }

    fn outcome_unknown(&self, source: Box<dyn std::error::Error + Send + Sync>) -> Error {
        Error::OutcomeUnknown {
            method: self.method.clone(),
            path: self.path.clone(),
            source,
        }
    }

    async fn execute(&self, streaming: bool) -> Result<Response, Error> {
        let endpoints = self.client.endpoints();
        let deadline = Instant::now() + FAILOVER_WINDOW;
        // The stored index may date from a time when the list of endpoints was longer.
        let first = self.client.current.load(Ordering::Relaxed) % endpoints.len().max(1);
        let mut index = first;
        // A response explains an outage better than a connect error or a timeout, so the response is reported.
        let mut running_server_error = None;
        loop {
            let unconfigured =
                || Error::Config("no control plane endpoint is configured".to_owned());
            let request = self.build(endpoints.get(index).ok_or_else(unconfigured)?)?;
            let error = match self.attempt(request, streaming).await {
                Err(error) if self.is_retryable(&error) && endpoints.len() > 1 => error,
                result => return result,
            };

            // The next request also begins with the next server, even if this request gives up.
            index = (index + 1) % endpoints.len();
            self.client.current.store(index, Ordering::Relaxed);

            let is_last = Instant::now() > deadline;
            match (error.status(), is_last) {
                (None, true) => return Err(running_server_error.unwrap_or(error)),
                (Some(_), true) => return Err(error),
                (Some(_), false) => running_server_error = Some(error),
                (None, false) => {}
            }

            if index == first {
                tokio::time::sleep(ROUND_DELAY).await;
            }
        }
    }

    fn is_retryable(&self, error: &Error) -> bool {
        match error.status() {
            // The server is not the leader or has no store, and executed nothing.
            Some(status) => status == StatusCode::SERVICE_UNAVAILABLE,
            None => error.is_connect() || self.method.is_safe(),
        }
    }

    fn build(&self, endpoint: &str) -> Result<RequestBuilder, Error> {
        let url = format!("{endpoint}{}", self.path);
        let mut url = Url::parse(&url)
            .map_err(|error| Error::Config(format!("invalid URL {url:?}: {error}")))?;
        for (name, value) in &self.query {
            url.query_pairs_mut().append_pair(name, value);
        }

        // Paths outside `/v1/` belong to Prometheus and Alertmanager, which have no `scope` parameter.
        let scope = self.client.scope();
        if !scope.is_platform() && self.path.starts_with("/v1/") {
            url.query_pairs_mut().append_pair("scope", scope.as_str());
        }

        let request = self.client.http.request(self.method.clone(), url);
        let request = self.headers.iter().fold(request, |request, (name, value)| {
            request.header(*name, value.as_bytes())
        });
        match &self.body {
            None => Ok(request),
            Some(Payload::Json(Ok(body))) => Ok(request.body(body.clone())),
            Some(Payload::Json(Err(error))) => Err(Error::Config(format!(
                "cannot encode the request body: {error}"
            ))),
            Some(Payload::File(path)) => match std::fs::File::open(path) {
                Ok(file) => Ok(request.body(tokio::fs::File::from_std(file))),
                Err(error) => Err(Error::Config(format!(
                    "cannot open {}: {error}",
                    path.display()
                ))),
            },
        }
    }

    async fn attempt(&self, request: RequestBuilder, streaming: bool) -> Result<Response, Error> {
        // reqwest's timeout includes the body, which never ends in a stream.
        let request = if streaming {
            request
        } else {
            request.timeout(self.timeout)
        };
        let exchange = async {
            let response = request
                .send()
                .await
                .map_err(|source| self.transport_error(source))?;
            for value in response.headers().get_all(reqwest::header::WARNING) {
                let text = value
                    .as_bytes()
                    .strip_prefix(b"299 - ")
                    .and_then(|text| serde_json::from_slice::<String>(text).ok());
                text.inspect(|text| (self.client.on_warning)(text));
            }

            if response.status().is_success() || response.status().is_informational() {
                Ok(response)
            } else {
                Err(Error::from_response(response).await)
            }
        };

        if !streaming {
            return exchange.await;
        }

        let timed_out = |_| Error::Stream(format!("no response within {:?}", self.timeout));
        tokio::time::timeout(self.timeout, exchange)
            .await
            .map_err(timed_out)?
    }
}
