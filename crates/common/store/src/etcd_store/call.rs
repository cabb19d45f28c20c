//! Timeouts and retries for etcd requests.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};
use tracing::debug;

use crate::Error;

/// Timeout of a request including retries. It outlasts an etcd election (one to two seconds).
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of compaction and defragmentation, which can take twenty seconds on a full, busy member.
pub(super) const MAINTENANCE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait before a failed etcd request is sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The gRPC status code for a malformed request. An etcd request that fails with this code, or with one of the codes
/// that follow, is not retried.
const INVALID_ARGUMENT: i32 = 3;
const NOT_FOUND: i32 = 5;
const PERMISSION_DENIED: i32 = 7;
const RESOURCE_EXHAUSTED: i32 = 8;
const FAILED_PRECONDITION: i32 = 9;
const OUT_OF_RANGE: i32 = 11;
const UNAUTHENTICATED: i32 = 16;

/// Whether a failed request to etcd is retried after any temporary error, or only if the request certainly was not
/// sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Retry {
    /// Retry after any temporary error, because the request is idempotent.
    Always,
    /// Retry only if the request certainly never reached etcd, because repeating it could apply it twice.
    IfNotSent,
}

/// Why a request to etcd failed, for example with an error from the server or with a timeout.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// The etcd server answered the request with an error, or the connection to it failed.
    #[error("etcd: {error}")]
    Etcd {
        action: &'static str,
        error: etcd_client::Error,
    },
    /// The etcd server did not answer the request within the time `limit`.
    #[error("no response within {} s", limit.as_secs())]
    TimedOut {
        action: &'static str,
        limit: Duration,
    },
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Etcd { action, error } => Error::unavailable(action, error),
            Failure::TimedOut { action, .. } => Error::unavailable(action, failure),
        }
    }
}

/// Sends a request to etcd by calling `attempt` with a clone of `input`, and retries temporary failures as `retry`
/// allows, for at most five seconds. `action` names the request in errors.
pub(super) async fn call<G: Clone, T, F>(
    action: &'static str,
    retry: Retry,
    input: G,
    attempt: impl Fn(G) -> F,
) -> Result<T, Failure>
where
    F: Future<Output = Result<T, etcd_client::Error>>,
{
    call_within(CALL_TIMEOUT, action, retry, input, attempt).await
}

/// Sends a request to etcd like [`call`], but waits up to `limit` for the answer, as slow maintenance needs. Retries
/// still stop after [`CALL_TIMEOUT`].
pub(super) async fn call_within<G: Clone, T, F>(
    limit: Duration,
    action: &'static str,
    retry: Retry,
    input: G,
    attempt: impl Fn(G) -> F,
) -> Result<T, Failure>
where
    F: Future<Output = Result<T, etcd_client::Error>>,
{
    let started = Instant::now();
    loop {
        let Ok(outcome) = timeout_at(started + limit, attempt(input.clone())).await else {
            return Err(Failure::TimedOut { action, limit });
        };
        match outcome {
            Ok(response) => return Ok(response),
            Err(error)
                if may_retry(retry, &error) && started.elapsed() + RETRY_PAUSE < CALL_TIMEOUT =>
            {
                debug!(action, error = %error, "etcd request failed; retrying");
                sleep(RETRY_PAUSE).await;
            }
            Err(error) => return Err(Failure::Etcd { action, error }),
        }
    }
}

fn may_retry(retry: Retry, error: &etcd_client::Error) -> bool {
    match retry {
        Retry::Always => !is_final(error),
        Retry::IfNotSent => was_not_sent(error),
    }
}

/// True if an etcd request failed in a way that a retry cannot overcome, such as an invalid argument or a denied
/// permission.
fn is_final(error: &etcd_client::Error) -> bool {
    match error {
        etcd_client::Error::GRpcStatus(status) => matches!(
            status.code() as i32,
            INVALID_ARGUMENT
                | NOT_FOUND
                | PERMISSION_DENIED
                | RESOURCE_EXHAUSTED
                | FAILED_PRECONDITION
                | OUT_OF_RANGE
                | UNAUTHENTICATED
        ),
        etcd_client::Error::TransportError(_) | etcd_client::Error::IoError(_) => false,
        _ => true,
    }
}

/// True if an etcd request failed because no connection could be opened. etcd has then not seen the request, so even a
/// write is safe to retry.
fn was_not_sent(error: &etcd_client::Error) -> bool {
    let etcd_client::Error::GRpcStatus(status) = error else {
        return false;
    };

    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        cause = error.source();
    }

    false
}

/// Whether etcd refused a request because compaction has already discarded the requested revision.
pub(super) fn is_compacted(failure: &Failure) -> bool {
    has_status(failure, OUT_OF_RANGE, "compacted")
}

/// True if the requested revision is in the future.
pub(super) fn is_future(failure: &Failure) -> bool {
    has_status(failure, OUT_OF_RANGE, "future")
}

/// True if an etcd request failed because the lease that it names does not exist or has expired.
pub(super) fn is_not_found(failure: &Failure) -> bool {
    has_status(failure, NOT_FOUND, "lease")
}

/// True if a response exceeded the message size limit.
pub(super) fn is_too_large(error: &etcd_client::Error) -> bool {
    matches!(error, etcd_client::Error::GRpcStatus(status) if status.code() as i32 == OUT_OF_RANGE)
}

fn has_status(failure: &Failure, code: i32, word: &str) -> bool {
    let Failure::Etcd {
        error: etcd_client::Error::GRpcStatus(status),
        ..
    } = failure
    else {
        return false;
    };
    status.code() as i32 == code && status.message().contains(word)
}
