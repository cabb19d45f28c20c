//! The errors of requests and reconciliations, and their mapping to problem details.

use axum::response::{IntoResponse, Response};
use dujiang_access::policy::Denial;
pub use dujiang_types::error::chain;
use dujiang_types::scope::without_tags;
use dujiang_types::{Code, FieldError, Problem};
use dujiang_workflow::InvalidTransition;

/// The error of an API request or a reconciliation, as RFC 9457 problem details. It converts into an HTTP response.
#[derive(Debug, Clone)]
pub struct ApiError(pub Problem);

/// Response extension with the error code, for the audit log.
#[derive(Clone)]
pub struct ProblemCode(pub String);

/// The result type of API handlers and the functions that they call. The error becomes a response with problem details.
pub type ApiResult<T> = Result<T, ApiError>;

impl ApiError {
    /// Creates an error. `detail` states what failed and the remedy.
    pub fn new(code: Code, detail: impl Into<String>) -> Self {
        Self(Problem::new(code, detail))
    }

    /// Creates the 400 error for an invalid request. `detail` says what is wrong with the request.
    pub fn invalid(detail: impl Into<String>) -> Self {
        Self::new(Code::RequestInvalid, detail)
    }

    /// Creates the 404 error that says that the resource of this `kind` and `name` does not exist.
    pub fn not_found(kind: &str, name: &str) -> Self {
        Self::new(Code::NotFound, format!("{kind} {name:?} does not exist"))
    }

    /// Creates the 500 error for an unexpected failure, with `error` and its chain of causes as the detail.
    pub fn internal(error: impl std::error::Error) -> Self {
        Self::new(Code::Internal, chain(&error))
    }

    /// Creates an error whose response tells the client, in the `Retry-After` header, to try again after `seconds`.
    pub fn retry_after(seconds: u32, code: Code, detail: impl Into<String>) -> Self {
        Self(Problem::new(code, detail).with_retry_after(seconds))
    }

    /// Converts the error of a failed store write into an API error. Unlike a failed read, a failed write may have
    /// taken effect, so an unreachable store yields an unknown outcome.
    pub fn of_write(error: &dujiang_store::Error) -> Self {
        match error {
            dujiang_store::Error::Unavailable { .. } | dujiang_store::Error::Closed => {
                tracing::error!(error = chain(error), "a write has an unknown outcome");
                Self::new(
                    Code::OutcomeUnknown,
                    "the store did not confirm the write; read the resource to check it",
                )
            }
            other => Self::of_read(other),
        }
    }

    /// Whether the same request may succeed when it is repeated: after a server error or a concurrent write.
    pub fn is_transient(&self) -> bool {
        self.0.status >= 500 || self.0.code == Code::RevisionConflict
    }

    fn of_read(error: &dujiang_store::Error) -> Self {
        use dujiang_store::Error as E;
        match error {
            E::Compacted { oldest } => Self::new(
                Code::Compacted,
                format!("the oldest retained revision is {oldest}"),
            ),
            E::TooLarge { .. } => Self::new(Code::RequestTooLarge, error.to_string()),
            E::Invalid { .. } => Self::invalid(error.to_string()),
            E::Unavailable { .. } | E::Closed | E::Locked { .. } => {
                tracing::error!(error = chain(error), "the store is not available");
                Self::retry_after(1, Code::StoreUnavailable, "try again")
            }
            E::Fenced => not_leader(),
            E::Corrupt { .. } | E::LeaseNotFound(_) | E::UrlInvalid { .. } => {
                tracing::error!(error = chain(error), "stored data is unusable");
                Self::new(Code::Internal, error.to_string())
            }
        }
    }
}

/// A 409 error: the request is valid, but the current state does not allow it. In a workflow, this error fails the step.
pub fn rejected(detail: impl std::fmt::Display) -> ApiError {
    ApiError::new(Code::Rejected, detail.to_string())
}

/// The response of a follower to a request that needs the leader.
pub fn not_leader() -> ApiError {
    ApiError::retry_after(1, Code::NotLeader, "retry on another control server")
}

/// The response of a server that has lost contact with its store.
pub fn store_unreachable() -> ApiError {
    let detail = "this control server cannot reach its store; retry on another one";
    ApiError::retry_after(1, Code::StoreUnavailable, detail)
}

impl From<dujiang_store::Error> for ApiError {
    fn from(error: dujiang_store::Error) -> Self {
        Self::of_read(&error)
    }
}

impl From<Vec<FieldError>> for ApiError {
    fn from(errors: Vec<FieldError>) -> Self {
        Self(errors.into())
    }
}

impl From<Denial> for ApiError {
    fn from(denial: Denial) -> Self {
        Self::new(Code::Forbidden, denial.to_string())
    }
}

impl From<InvalidTransition> for ApiError {
    fn from(rejection: InvalidTransition) -> Self {
        Self::new(Code::Rejected, rejection.to_string())
    }
}

impl IntoResponse for ApiError {
    fn into_response(mut self) -> Response {
        // Users know resources by name.
        self.0.detail = without_tags(&self.0.detail);
        for error in &mut self.0.errors {
            error.message = without_tags(&error.message);
        }

        let mut response = dujiang_service::http::problem_response(&self.0);
        response.extensions_mut().insert(ProblemCode(self.0.code));
        response
    }
}
