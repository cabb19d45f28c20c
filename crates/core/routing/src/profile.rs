//! How gateways and sidecars treat the requests to an application, which follows from the application's connector.
//!
//! The SDK is a server that the platform knows well, and its clients retry by themselves. A program behind a sidecar is
//! any web server, and its clients may be browsers. Other code asks for the property that it needs.

use dujiang_api::application::route::RouteLimits;
use dujiang_api::application::workload::Connector;

/// The properties that all routes of an application share.
#[derive(Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Profile {
    /// When a gateway repeats a request, and for how long.
    pub retry: RetryPolicy,
    /// How a gateway describes the client to the program.
    pub forwarding: Forwarding,
    /// The timeout of a route that sets none, for the response to begin and for each pause in the response. With
    /// `None`, the gateway's own limits apply.
    pub default_timeout_s: Option<u32>,
    /// The size limit of a request body, for a route outside the DMZ that sets none. With `None`, the gateway's own
    /// limit applies.
    pub default_body_bytes: Option<u64>,
    /// Whether a gateway stores a large request body on disk, so that the request can be repeated.
    pub spools_bodies: bool,
    /// Whether the gateway of a unit's home sheds load while the unit has a standing queue.
    pub sheds_load: bool,
    /// Whether the program's own error responses have a mark. A 503 or 504 without the mark then shows that the program
    /// has not responded.
    pub marks_program_errors: bool,
    /// Whether the program may close its connection unannounced after it has rejected a request with a body.
    pub may_close_after_error: bool,
    /// Whether the application can serve gRPC.
    pub serves_grpc: bool,
    /// Whether the application answers a lookup of its Dubbo interfaces.
    pub answers_lookups: bool,
    /// Whether the application makes and accepts calls that bypass the gateway.
    pub has_direct_calls: bool,
    /// Whether the application serves the platform's internal paths, even if no route has aliases.
    pub has_internal_paths: bool,
    /// Whether a request without a routing key belongs to the application's unit, if there is exactly one unit.
    pub has_default_unit: bool,
}

/// When a gateway repeats a request, and for how long. No policy repeats a request unless that is safe.
#[derive(Debug, PartialEq, Eq)]
pub struct RetryPolicy {
    /// What ends the wait for a unit.
    pub deadline: Deadline,
    /// The most retries of a request that is routed to no unit. Each retry goes to the next instance.
    pub keyless_retries_max: u32,
    /// The most retries of a read that gets no response, and may be what crashes the program. With `None`, only the
    /// deadline ends the retries.
    pub unanswered_reads_max: Option<u32>,
    /// Whether a request waits for the route's timeout while all instances are busy, as in a program's own queue.
    pub waits_while_busy: bool,
    /// Whether a 429 always means an overload, which ends by itself and is worth waiting for. Otherwise a 429 may be a
    /// quota.
    pub is_429_transient: bool,
    /// Whether held requests take turns when the hold ends. A long poll would keep its turn for too long.
    pub takes_turns: bool,
}

/// The time from which a gateway counts the limit of a request's retries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deadline {
    /// The hold is short, and the whole request has a limit that counts from the request's arrival.
    FromArrival,
    /// The hold outlasts a failover. The whole request has no limit, because an upload can take any time.
    FromHold,
}

/// How a gateway describes the client to a program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Forwarding {
    /// The program gets only `X-Forwarded-For`. The headers of other proxies, such as `X-Original-URL`, are dropped.
    AddressOnly,
    /// As behind an ordinary reverse proxy, the program also gets `X-Forwarded-Proto` and the related headers, and the
    /// headers of other proxies pass.
    ReverseProxy,
}

impl RetryPolicy {
    /// For clients that retry by themselves: the gateway gives up early.
    const BRIEF: Self = Self {
        deadline: Deadline::FromArrival,
        keyless_retries_max: 0,
        unanswered_reads_max: None,
        waits_while_busy: false,
        is_429_transient: true,
        takes_turns: true,
    };

    /// For clients that do not retry: the gateway hides a failover, a restart and a busy program.
    const PERSISTENT: Self = Self {
        deadline: Deadline::FromHold,
        keyless_retries_max: 3,
        unanswered_reads_max: Some(3),
        waits_while_busy: true,
        is_429_transient: false,
        takes_turns: false,
    };
}

impl Profile {
    const SDK: Self = Self {
        retry: RetryPolicy::BRIEF,
        forwarding: Forwarding::AddressOnly,
        default_timeout_s: None,
        default_body_bytes: None,
        spools_bodies: false,
        sheds_load: true,
        marks_program_errors: false,
        may_close_after_error: false,
        serves_grpc: false,
        answers_lookups: false,
        has_direct_calls: false,
        has_internal_paths: true,
        has_default_unit: false,
    };

    const SIDECAR: Self = Self {
        retry: RetryPolicy::PERSISTENT,
        forwarding: Forwarding::ReverseProxy,
        default_timeout_s: Some(RouteLimits::TIMEOUT_S),
        default_body_bytes: Some(RouteLimits::BODY_BYTES),
        spools_bodies: true,
        sheds_load: false,
        marks_program_errors: true,
        may_close_after_error: true,
        serves_grpc: true,
        answers_lookups: true,
        has_direct_calls: true,
        has_internal_paths: false,
        has_default_unit: true,
    };

    /// The profile of a request that reaches no application, such as a request to an external system.
    pub const WITHOUT_APPLICATION: &'static Self = &Self::SDK;

    pub(crate) fn of(connector: Connector) -> &'static Self {
        match connector {
            Connector::Sdk => &Self::SDK,
            Connector::Sidecar => &Self::SIDECAR,
        }
    }
}
