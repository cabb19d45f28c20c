//! Classifies how a request under a traffic policy has ended.

/// How a request under a traffic policy has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The application has responded, possibly with an error that the caller has caused.
    Succeeded,
    /// The application has responded with a server error, or could not be reached.
    Failed,
    /// The response did not begin within a policy's timeout.
    TimedOut,
    /// The caller has left before the result was known.
    Cancelled,
    /// The rate limit has rejected the request.
    RateLimited,
    /// The concurrency limit has rejected the request.
    ConcurrencyLimited,
    /// The open circuit breaker has rejected the request.
    CircuitOpen,
}

impl Outcome {
    /// Every outcome, with its value of the metric label `outcome`.
    pub const LABELS: [(Self, &str); 7] = [
        (Self::Succeeded, "succeeded"),
        (Self::Failed, "failed"),
        (Self::TimedOut, "timed_out"),
        (Self::Cancelled, "cancelled"),
        (Self::RateLimited, "rate_limited"),
        (Self::ConcurrencyLimited, "concurrency_limited"),
        (Self::CircuitOpen, "circuit_open"),
    ];

    /// Classifies an HTTP status.
    pub fn of_http(status: u16) -> Self {
        if status >= 500 {
            Self::Failed
        } else {
            Self::Succeeded
        }
    }

    /// Classifies the value of `grpc-status`. The failures are the codes that `google/rpc/code.proto` maps to HTTP 5xx.
    /// An invalid value means `UNKNOWN`, which is a failure too.
    pub fn of_grpc(status: &[u8]) -> Self {
        match str::from_utf8(status).map(str::parse::<u8>) {
            Ok(Ok(1)) => Self::Cancelled,
            Ok(Ok(0 | 3 | 5..=11 | 16)) => Self::Succeeded,
            _ => Self::Failed,
        }
    }
}
