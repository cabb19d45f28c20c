//! Builds requests and sends them with endpoint failover.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use reqwest::{Method, RequestBuilder, Response, StatusCode, Url};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::client::Client;
use crate::error::Error;
use crate::events::EventStream;

const TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of a read that another endpoint could serve instead.
const FAILOVER_READ_TIMEOUT: Duration = Duration::from_secs(2);
/// How long other endpoints are tried; longer than a leader election.
const FAILOVER_WINDOW: Duration = Duration::from_secs(6);
/// Delay after every endpoint has been tried.
const ROUND_DELAY: Duration = Duration::from_millis(200);

/// A condition for optimistic concurrency control. A write that violates it fails with 412.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Precondition {
    /// The resource does not exist.
    Absent,
    /// The resource has this revision.
    Revision(u64),
}

/// A request under construction.
///
/// It fails over to the next endpoint after a connect error or a 503, and a read also after any other transport
/// error. A write that a server may have executed is never resent.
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
    /// Starts a request. `path` begins with `/` and may include a query string.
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

    /// Gets a JSON document.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.request(Method::GET, path).json().await
    }

    /// Gets a JSON document, or `None` on 404.
    pub async fn get_opt<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, Error> {
        match self.get(path).await {
            Err(error) if error.status() == Some(404) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Posts JSON and decodes the response.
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

    /// Adds a header.
    pub fn header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    /// Sets a JSON body.
    pub fn body(mut self, json: &impl Serialize) -> Self {
        self.body = Some(Payload::Json(serde_json::to_vec(json)));
        self.header("content-type", "application/json")
    }

    /// Streams a file as the body.
    pub fn file(mut self, path: &Path) -> Self {
        self.body = Some(Payload::File(path.to_owned()));
        self.header("content-type", "application/octet-stream")
    }

    /// Sets the timeout per attempt. For an event stream it covers only the response head.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Makes the request conditional.
    pub fn precondition(self, precondition: Option<Precondition>) -> Self {
        match precondition {
            None => self,
            Some(Precondition::Absent) => self.header("if-none-match", "*"),
            Some(Precondition::Revision(revision)) => {
                self.header("if-match", format!("\"{revision}\""))
            }
        }
    }

    /// Sends the request. Any status other than 2xx is an error.
    pub async fn send(self) -> Result<Response, Error> {
        Box::pin(self.execute(false)).await
    }

    /// Sends the request and decodes the response. An empty body decodes as `null`.
    pub async fn json<T: DeserializeOwned>(self) -> Result<T, Error> {
        let client = self.client.clone();
        let body = self
            .send()
            .await?
            .bytes()
            .await
            .map_err(|source| client.unreachable(source))?;

        Ok(dujiang_api::tolerant::from_slice(if body.is_empty() {
            b"null"
        } else {
            &body[..]
        })?)
    }

    /// Sends the request and reads the response as server-sent events.
    pub async fn events(self) -> Result<EventStream, Error> {
        Box::pin(self.execute(true)).await.map(EventStream::new)
    }

    async fn execute(&self, streaming: bool) -> Result<Response, Error> {
        let endpoints = self.client.endpoints();
        let deadline = Instant::now() + FAILOVER_WINDOW;
        // The index may stem from a longer list.
        let first = self.client.current.load(Ordering::Relaxed) % endpoints.len().max(1);
        let mut index = first;
        loop {
            let unconfigured =
                || Error::Config("no control plane endpoint is configured".to_owned());
            let request = self.build(endpoints.get(index).ok_or_else(unconfigured)?)?;
            let result = self.attempt(request, streaming).await;
            let retry = result.as_ref().is_err_and(|error| self.is_retryable(error));
            if !retry || endpoints.len() == 1 || Instant::now() > deadline {
                return result;
            }

            index = (index + 1) % endpoints.len();
            self.client.current.store(index, Ordering::Relaxed);
            if index == first {
                tokio::time::sleep(ROUND_DELAY).await;
            }
        }
    }

    fn is_retryable(&self, error: &Error) -> bool {
        match (error, error.status()) {
            // The server is not the leader or has no store, and executed nothing.
            (_, Some(status)) => status == StatusCode::SERVICE_UNAVAILABLE,
            (Error::Unreachable { source, .. }, None) if source.is_connect() => true,
            (_, None) => self.method.is_safe(),
        }
    }

    fn build(&self, endpoint: &str) -> Result<RequestBuilder, Error> {
        let url = format!("{endpoint}{}", self.path);
        let mut url = Url::parse(&url)
            .map_err(|error| Error::Config(format!("invalid URL {url:?}: {error}")))?;
        for (name, value) in &self.query {
            url.query_pairs_mut().append_pair(name, value);
        }

        // The other paths are those of Prometheus and Alertmanager, which have no such parameter.
        let scope = self.client.scope();
        if !scope.is_platform() && self.path.starts_with("/v1/") {
            url.query_pairs_mut().append_pair("scope", scope.as_str());
        }

        let request = self.client.http.request(self.method.clone(), url);
        let request = self.headers.iter().fold(request, |request, (name, value)| {
            request.header(*name, value)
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
                .map_err(|source| self.client.unreachable(source))?;
            for value in response.headers().get_all(reqwest::header::WARNING) {
                let text = value
                    .as_bytes()
                    .strip_prefix(b"299 - ")
                    .and_then(|text| serde_json::from_slice::<String>(text).ok());
                text.inspect(|text| (self.client.on_warning)(text));
            }

            if response.status().is_success() {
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
