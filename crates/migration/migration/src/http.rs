//! Sends idempotent requests to one of several equivalent servers, and retries through a failover.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dujiang_service::retry::Retry;
use dujiang_types::Problem;
use dujiang_types::error::chain;
use dujiang_types::headers::{HEADER_IDEMPOTENCY_KEY, HEADER_IDEMPOTENCY_OUTCOME};
use reqwest::header::CONTENT_TYPE;
use reqwest::{Method, Response, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::Error;

/// How long a failing request is retried; longer than a failover takes.
const RETRY_FOR: Duration = Duration::from_secs(90);
/// How many responses with status 500 are retried. Such an error does not go away with time, and customers' requests
/// may be held meanwhile.
const DEFECTS_MAX: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// An HTTP client for several equivalent servers: the gateways of an application, or the adapter of a legacy system. A
/// failed request is retried on the next server under the same idempotency key.
#[derive(Debug)]
pub struct Endpoints {
    client: reqwest::Client,
    urls: Vec<String>,
    token: Option<String>,
    /// The number of failed attempts so far. Modulo the number of URLs, it selects the server to use.
    failures: AtomicUsize,
}

impl Endpoints {
    /// Creates a client for equivalent servers. `urls` are their base URLs, in order of preference.
    pub fn new(client: reqwest::Client, urls: Vec<String>, token: Option<String>) -> Self {
        Self {
            client,
            urls,
            token,
            failures: AtomicUsize::new(0),
        }
    }

    /// Sends a request under the idempotency key `key`, or a new key, and returns the first response that a retry would
    /// not change. After a transient failure the next server is tried, for up to 90 seconds.
    pub async fn send(
        &self,
        method: Method,
        path: &str,
        key: Option<&str>,
        body: Option<(&str, Vec<u8>)>,
    ) -> Result<Response, Error> {
        let mut retry = Retry::every(RETRY_DELAY).within(RETRY_FOR);
        let key = key.map_or_else(|| uuid::Uuid::now_v7().to_string(), str::to_owned);
        let mut defects = 0;
        loop {
            let failures = self.failures.load(Ordering::Relaxed);
            let url = failures
                .checked_rem(self.urls.len())
                .map(|index| &self.urls[index])
                .ok_or(Error::NoGateway)?;
            let mut request = self
                .client
                .request(method.clone(), format!("{url}{path}"))
                .header(HEADER_IDEMPOTENCY_KEY, key.as_bytes());
            if let Some(token) = &self.token {
                request = request.bearer_auth(token);
            }
            if let Some((media_type, body)) = &body {
                request = request.header(CONTENT_TYPE, *media_type).body(body.clone());
            }

            let cause = match request.send().await {
                Ok(response) if !is_transient(&response) => return Ok(response),
                Ok(response) => {
                    defects += u32::from(response.status() == StatusCode::INTERNAL_SERVER_ERROR);
                    describe(response).await
                }
                Err(error) => chain(&error),
            };

            self.failures.store(failures + 1, Ordering::Relaxed);
            if defects > DEFECTS_MAX || !retry.pause().await {
                return Err(Error::Unavailable {
                    method,
                    url: url.clone(),
                    path: path.to_owned(),
                    cause,
                });
            }
        }
    }

    /// Like [`Self::send`], but any status other than 2xx is an error.
    pub async fn require(
        &self,
        method: Method,
        path: &str,
        body: Option<(&str, Vec<u8>)>,
    ) -> Result<Response, Error> {
        let response = self.send(method, path, None, body).await?;
        if response.status().is_success() {
            Ok(response)
        } else {
            Err(Error::Rejected {
                detail: describe(response).await,
            })
        }
    }

    /// Sends `body` as JSON, and parses the JSON response. A `GET` is sent without a body.
    pub async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: &(impl Serialize + Sync),
    ) -> Result<T, Error> {
        let body = serde_json::to_vec(body).map_err(Error::Json)?;
        let body = (method != Method::GET).then_some(("application/json", body));

        // A failover can also cut off the response body, so the request is repeated if the body cannot be read.
        let mut attempts = 0..2;
        loop {
            match self
                .require(method.clone(), path, body.clone())
                .await?
                .json()
                .await
            {
                Err(error) if attempts.next().is_none() => {
                    return Err(Error::InvalidResponse {
                        method,
                        path: path.to_owned(),
                        error,
                    });
                }
                Err(_) => {}
                Ok(value) => return Ok(value),
            }
        }
    }
}

async fn describe(response: Response) -> String {
    let status = response.status();
    let path = response.url().path().to_owned();
    response.json::<Problem>().await.map_or_else(
        |_| format!("{path} responds with {status}"),
        |problem| problem.detail,
    )
}

fn is_transient(response: &Response) -> bool {
    match response.status() {
        StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => true,
        // An earlier attempt is still running.
        StatusCode::CONFLICT => response.headers().contains_key(HEADER_IDEMPOTENCY_OUTCOME),
        status => status.is_server_error(),
    }
}
