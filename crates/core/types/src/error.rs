//! API errors: RFC 9457 problem details with stable codes, which applications can extend.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::excerpt::shorten;
use crate::validation::FieldError;

/// The `Content-Type` of an API error response, whose body has the problem details format of RFC 9457.
pub const PROBLEM_MEDIA_TYPE: &str = "application/problem+json";

/// A set of error codes, defined with [`error_codes!`](crate::error_codes).
pub trait ErrorCode: Copy {
    /// The code's text, HTTP status and title.
    fn definition(self) -> (&'static str, u16, &'static str);
}

/// Defines an enum of error codes from lines of the form `Variant = "code", STATUS, "Title";`.
#[macro_export]
macro_rules! error_codes {
    ($(#[$meta:meta])* $visibility:vis enum $codes:ident {
        $($(#[$doc:meta])* $name:ident = $text:literal, $status:literal, $title:literal;)*
    }) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, ::serde::Serialize, ::serde::Deserialize)]
        $visibility enum $codes {
            $(#[doc = concat!($title, ".")] $(#[$doc])* #[serde(rename = $text)] $name,)*
        }

        impl $crate::error::ErrorCode for $codes {
            fn definition(self) -> (&'static str, u16, &'static str) {
                match self { $(Self::$name => ($text, $status, $title),)* }
            }
        }

        impl $codes {
            /// Every error code of this set, in the order of declaration.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// The code with that text, if it belongs to this set.
            pub fn parse(text: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|code| code.as_str() == text)
            }

            /// The stable text of this error code, such as `request.invalid`, which clients see in responses.
            pub fn as_str(self) -> &'static str {
                $crate::error::ErrorCode::definition(self).0
            }

            /// The HTTP status of a response with this error code.
            pub fn status(self) -> u16 {
                $crate::error::ErrorCode::definition(self).1
            }
        }

        impl ::std::fmt::Display for $codes {
            fn fmt(&self, f: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl PartialEq<$codes> for String {
            fn eq(&self, code: &$codes) -> bool {
                self == code.as_str()
            }
        }
    };
}

error_codes! {
    /// The platform's error codes. A published code keeps its text and meaning.
    pub enum Code {
        RequestInvalid = "request.invalid", 400, "The request is not valid";
        RequestIncomplete = "request.incomplete", 408, "The request was incomplete; retry to learn the outcome";
        RequestTooLarge = "request.too_large", 413, "The request is too large";
        RouteUnknown = "route.unknown", 404, "The path does not exist";
        RouteTimeout = "route.timeout", 504, "The route's timeout has expired; the request may have been executed";
        ResponseTooLarge = "response.too_large", 502, "The application has responded, but the response headers exceed a limit";
        MethodNotAllowed = "route.method_not_allowed", 405, "The method is not allowed";
        RoutingKeyMissing = "routing.key_missing", 400, "The request has no routing key";
        RoutingKeyInvalid = "routing.key_invalid", 422, "The routing key is not valid";
        SlotUnowned = "routing.slot_unowned", 503, "No unit owns the routing key's slot";
        UnitMoved = "unit.moved", 503, "The unit has moved; retry to learn the outcome";
        UnitUnavailable = "unit.unavailable", 503, "The unit is unavailable; retry to learn the outcome";
        Overloaded = "unit.overloaded", 503, "The server is overloaded; retry to learn the outcome";
        OutcomeUnknown = "outcome.unknown", 504, "The outcome is unknown; retry with the same Idempotency-Key";
        IdempotencyKeyMissing = "idempotency.key_missing", 400, "The request needs an Idempotency-Key";
        IdempotencyKeyReused = "idempotency.key_reused", 422, "The Idempotency-Key was used with another request";
        IdempotencyDiscarded = "idempotency.discarded", 409, "A restore has discarded the request with this Idempotency-Key";
        IdempotencyInProgress = "idempotency.in_progress", 409, "A request with this Idempotency-Key is in progress";
        Forbidden = "identity.forbidden", 403, "Permission denied";
        TokenRequired = "token.required", 401, "An access token is required";
        TokenInvalid = "token.invalid", 401, "The access token is not valid";
        ApiKeyInvalid = "api.key_invalid", 401, "A valid API key is required";
        RateLimited = "api.rate_limited", 429, "A rate limit or the capacity is exceeded; retry to learn the outcome";
        PolicyRateLimited = "policy.rate_limited", 429, "A traffic policy's rate limit is exceeded; retry to learn the outcome";
        PolicyConcurrencyLimited = "policy.concurrency_limited", 429, "A traffic policy's concurrency limit is reached; retry to learn the outcome";
        PolicyCircuitOpen = "policy.circuit_open", 503, "A traffic policy's circuit breaker is open; retry to learn the outcome";
        PolicyTimeout = "policy.timeout", 504, "A traffic policy's timeout has expired; the request may have been executed";
        SessionRequired = "session.required", 401, "Sign in first";
        /// A sign-in failed because the user name or the password is wrong. The same code is returned for a disabled
        /// user.
        InvalidCredentials = "session.invalid_credentials", 401, "Invalid user name or password";
        CodeRequired = "session.code_required", 401, "A second-factor code is required";
        CodeInvalid = "session.code_invalid", 401, "The second-factor code is not valid";
        SecondFactorRequired = "session.second_factor_required", 403, "The platform requires a second factor";
        NotAdmitted = "session.not_admitted", 403, "The authenticated identity has no account on this platform";
        ProviderUnavailable = "session.provider_unavailable", 503, "The identity provider is unavailable";
        SessionLocked = "session.locked", 429, "Too many failed login attempts";
        TooManyRequests = "session.too_many_requests", 429, "Too many requests; retry to learn the outcome";
        CsrfMissing = "session.csrf_missing", 403, "The CSRF token is missing or invalid";
        PasswordExpired = "password.expired", 403, "The password must be changed first";
        PasswordWeak = "password.weak", 422, "The password is too weak";
        NotFound = "resource.not_found", 404, "The resource does not exist";
        AlreadyExists = "resource.already_exists", 409, "The resource already exists";
        RevisionConflict = "resource.revision_conflict", 412, "The resource was modified concurrently";
        NotLeader = "control.not_leader", 503, "This control server is not the leader; retry to learn the outcome";
        Compacted = "store.compacted", 410, "The revision has been compacted; restart the watch";
        StoreUnavailable = "store.unavailable", 503, "The store is unavailable; retry to learn the outcome";
        ArchiveUnavailable = "archive.unavailable", 502, "The archive is unavailable";
        MetricsUnavailable = "metrics.unavailable", 503, "Metrics and logs are unavailable";
        QuotaExceeded = "quota.exceeded", 409, "The request exceeds a quota";
        NoCapacity = "capacity.exhausted", 409, "No pool has the capacity for the request";
        EngineFailed = "engine.failed", 502, "The infrastructure engine is unreachable or reported an error";
        StandardViolated = "standard.violated", 409, "The request violates an enforced standard";
        AwaitingApproval = "operation.awaiting_approval", 409, "Another request is awaiting approval";
        Rejected = "operation.rejected", 409, "The operation was rejected by a safety rule";
        Internal = "internal", 500, "Internal server error";
    }
}

/// Whether a response with this HTTP status can be the final outcome of a request. False for 401, 403, 408, 429 and
/// 5xx, which a server may send without having looked up the request's idempotency key.
pub fn is_final_status(status: u16) -> bool {
    !matches!(status, 401 | 403 | 408 | 429 | 500..)
}

/// The body of an API error response, in the problem details format of RFC 9457: a stable code, what failed, and the
/// remedy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Problem {
    /// Stable error code of the platform or of an application.
    pub code: String,
    /// URI reference of the problem type, which ends with the code.
    #[serde(rename = "type")]
    #[schema(value_type = String)]
    pub kind: Box<str>,
    /// Summary, the same for every occurrence of the code.
    #[schema(value_type = String)]
    pub title: Box<str>,
    /// The HTTP status of the response that carries this error.
    pub status: u16,
    /// What failed, and the remedy.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// Seconds to wait before a retry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after: Option<u32>,
    /// The individual errors of a failed validation.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<FieldError>)]
    pub errors: Box<[FieldError]>,
}

const DETAIL_BYTES_MAX: usize = 16 << 10;
const FIELD_ERRORS_MAX: usize = 100;

impl Problem {
    /// Creates a problem. `detail` states what failed and the remedy. It may quote input, and is shortened to 16 KiB.
    pub fn new(code: impl ErrorCode, detail: impl Into<String>) -> Self {
        let (code, status, title) = code.definition();
        Self {
            code: code.to_owned(),
            kind: format!("/problems/{code}").into(),
            title: title.into(),
            status,
            detail: shorten(detail.into(), DETAIL_BYTES_MAX),
            retry_after: None,
            errors: Box::default(),
        }
    }

    /// Sets the number of seconds that the client should wait before it retries the request.
    #[must_use]
    pub fn with_retry_after(self, seconds: u32) -> Self {
        Self {
            retry_after: Some(seconds),
            ..self
        }
    }

    /// The error code as one of the platform's codes; `None` for a code that an application has defined.
    pub fn platform_code(&self) -> Option<Code> {
        Code::parse(&self.code)
    }

    /// Whether this problem can be the final outcome of a request, and not only of one attempt. If not, an earlier
    /// attempt with the same idempotency key may have been executed, and a client must not report a failure.
    pub fn is_final(&self) -> bool {
        is_final_status(self.status) && self.code != Code::IdempotencyInProgress
    }

    /// Whether this attempt was certainly not executed, and can be retried. An earlier attempt may still have been
    /// executed.
    pub fn is_not_executed(&self) -> bool {
        use Code::{Overloaded, RequestIncomplete, SlotUnowned, UnitMoved, UnitUnavailable};
        matches!(
            self.platform_code(),
            Some(UnitMoved | UnitUnavailable | Overloaded | SlotUnowned | RequestIncomplete)
        )
    }
}

impl From<Vec<FieldError>> for Problem {
    fn from(mut errors: Vec<FieldError>) -> Self {
        errors.truncate(FIELD_ERRORS_MAX);
        let detail = errors
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join("; ");
        Self {
            errors: errors.into(),
            ..Self::new(Code::RequestInvalid, detail)
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code, self.title)?;
        if self.detail.is_empty() {
            Ok(())
        } else {
            write!(f, ": {}", self.detail)
        }
    }
}

impl std::error::Error for Problem {}

/// Formats an error and its causes on one line, omitting causes that the message already contains.
pub fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |cause| cause.source()) {
        let cause = cause.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }

    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn chain_lists_each_cause_once() {
        #[derive(Debug)]
        struct Link(&'static str, Option<Box<Link>>);
        impl fmt::Display for Link {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.0)
            }
        }
        impl std::error::Error for Link {
            fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
                self.1
                    .as_deref()
                    .map(|cause| cause as &dyn std::error::Error)
            }
        }

        let rejected = Link("connection refused", None);
        let connect = Link(
            "cannot connect: connection refused",
            Some(Box::new(rejected)),
        );
        let error = Link("cannot read the report", Some(Box::new(connect)));
        assert_eq!(
            chain(&error),
            "cannot read the report: cannot connect: connection refused"
        );
    }

    #[test]
    fn codes_are_unique_error_statuses() {
        let texts: BTreeSet<_> = Code::ALL.iter().map(|code| code.as_str()).collect();
        assert_eq!(texts.len(), Code::ALL.len());
        assert!(
            Code::ALL
                .iter()
                .all(|code| (400..600).contains(&code.status()))
        );
    }

    #[test]
    fn problem_round_trips() {
        #[derive(Clone, Copy)]
        struct OutOfStock;
        impl ErrorCode for OutOfStock {
            fn definition(self) -> (&'static str, u16, &'static str) {
                ("order.out_of_stock", 422, "The item is out of stock")
            }
        }

        let problem = Problem::new(OutOfStock, "0 items left");
        assert_eq!(problem.platform_code(), None);

        let json = serde_json::to_value(&problem).unwrap();
        assert_eq!(json["type"], "/problems/order.out_of_stock");
        assert_eq!(json["code"], "order.out_of_stock");
        assert_eq!(serde_json::from_value::<Problem>(json).unwrap(), problem);
    }

    #[test]
    fn problem_quotes_a_bounded_part_of_its_input() {
        let input = "中".repeat(10_000);
        let detail = Problem::new(Code::RequestInvalid, format!("{input} is too long")).detail;
        assert!(detail.len() <= DETAIL_BYTES_MAX && detail.ends_with("中 is too long"));

        let problem = Problem::from(vec![FieldError::new(&input, &input); 1_000]);
        assert!(serde_json::to_vec(&problem).unwrap().len() < 1 << 20);
    }
}
