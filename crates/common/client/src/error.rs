//! Errors of control API requests.

use dujiang_types::{Code, Problem};
use reqwest::{Method, Response, StatusCode};
use serde::Deserialize as _;
use serde_json::Value;

/// Why a request to the control plane, or a watch of its events, has failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An endpoint, credential or request body is invalid. Nothing was sent.
    #[error("{0}")]
    Config(String),
    /// No connection could be made, or a read got no complete response. Nothing has changed.
    #[error("the control plane at {endpoints} is unreachable")]
    Unreachable {
        /// The base URLs of the control servers that the client knows, separated by commas.
        endpoints: String,
        /// The network or TLS error with which the request failed.
        source: reqwest::Error,
    },
    /// A write was sent but not answered, so the server may or may not have executed the write.
    #[error("the outcome of {method} {path} is unknown: the request was sent, but not answered")]
    OutcomeUnknown {
        /// The HTTP method of the write whose outcome is unknown.
        method: Method,
        /// The API path of the write whose outcome is unknown.
        path: String,
        /// The error that ended the last attempt.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The server responded with RFC 9457 problem details.
    #[error("{0}")]
    Problem(Problem),
    /// The server, or a backend that it proxies, responded with an error that is not in the problem details format.
    #[error("{message}")]
    Status {
        /// The HTTP status code of the error response.
        status: StatusCode,
        /// The backend's message, or a description of the status.
        message: String,
    },
    /// The JSON of a response or an event cannot be decoded into the expected type.
    #[error("cannot decode the control plane's response")]
    Decode(#[from] serde_json::Error),
    /// An event stream closed, timed out or was malformed.
    #[error("the event stream ended: {0}")]
    Stream(String),
}

impl Error {
    /// The HTTP status, if a server responded with an error.
    pub fn status(&self) -> Option<u16> {
        match self {
            Self::Problem(problem) => Some(problem.status),
            Self::Status { status, .. } => Some(status.as_u16()),
            _ => None,
        }
    }

    /// Whether the request timed out.
    pub fn is_timeout(&self) -> bool {
        match self {
            Self::Unreachable { source, .. } => source.is_timeout(),
            Self::OutcomeUnknown { source, .. } => source
                .downcast_ref()
                .is_some_and(reqwest::Error::is_timeout),
            _ => false,
        }
    }

    /// Whether the request failed because no connection could be made. Nothing was sent, so the request is safe to
    /// repeat.
    pub fn is_connect(&self) -> bool {
        matches!(self, Self::Unreachable { source, .. } if source.is_connect())
    }

    /// Whether a write may or may not have been executed, for lack of a response or because the server says so.
    pub fn is_outcome_unknown(&self) -> bool {
        match self {
            Self::Problem(problem) => problem.code == Code::OutcomeUnknown,
            _ => matches!(self, Self::OutcomeUnknown { .. }),
        }
    }

    pub(crate) async fn from_response(response: Response) -> Self {
        let status = response.status();
        let body: Value = response.json().await.unwrap_or_default();
        match (Problem::deserialize(&body), body["error"].as_str()) {
            (Ok(problem), _) => Self::Problem(problem),
            // The error format of the Prometheus HTTP API.
            (Err(_), Some(message)) => Self::Status {
                status,
                message: message.to_owned(),
            },
            (Err(_), None) => Self::Status {
                status,
                message: format!("the control plane responded with {status}"),
            },
        }
    }
}
