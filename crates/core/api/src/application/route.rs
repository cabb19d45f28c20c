//! An application's routes: which requests it serves, and where their routing keys are.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The entry of `hostnames` that stands for all hostnames without an owner.
pub const ANY_HOST: &str = "*";

/// One route of an application: the requests under a path prefix, where their routing key is found, and their limits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RouteRule {
    /// The URL path prefix of the requests to which this route applies, such as `/v1/orders/`.
    pub prefix: String,
    /// Where the gateway finds a request's routing key, which determines the unit that serves the request.
    #[serde(default)]
    pub key: KeySource,
    /// The timeouts and the body size limit that replace the gateway's defaults on this route.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<RouteLimits>,
    /// Whether a number whose length differs from the key's length is an alias, such as a legacy account number. The
    /// gateway asks the application to resolve an alias, and then forwards the request under the resolved key or to the
    /// legacy system.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub aliases: bool,
    /// Declares that the application executes a write at most once for each `Idempotency-Key`, also while the first attempt
    /// is still running. Only then is a write sent again after it may have been executed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deduplicates: bool,
    /// Sends all requests of a client to the same instance, for a program that keeps sessions in memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub affinity: Option<SessionAffinity>,
}

/// How gateways recognize the requests of one client, on a route with session affinity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SessionAffinity {
    /// By a cookie that the gateway sets in its first response.
    Cookie,
    /// By the client's IP address, for clients that keep no cookies.
    ClientAddress,
}

/// The limits of one route. An omitted one has the gateway's default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RouteLimits {
    /// Seconds until the response begins; 60 by default, and 15 with the SDK.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_s: Option<u32>,
    /// Seconds without data in a response; 60 by default, 20 with the SDK, and 300 for event streams, WebSocket and gRPC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idle_timeout_s: Option<u32>,
    /// Size of a request body in bytes; 128 MiB by default, and 8 MiB with the SDK or in the DMZ.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body_bytes: Option<u64>,
}

impl RouteLimits {
    /// The default of `timeout_s` and `idle_timeout_s` behind a sidecar, in seconds. nginx's `proxy_read_timeout` has
    /// the same default.
    pub const TIMEOUT_S: u32 = 60;
    /// The default of `idle_timeout_s` for event streams, WebSocket and gRPC.
    pub const STREAM_IDLE_TIMEOUT_S: u32 = 300;
    /// The default of `body_bytes` behind a sidecar, outside the DMZ.
    pub const BODY_BYTES: u64 = 128 << 20;
}

/// Location and format of a routing key in a request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "in", rename_all = "lowercase")]
#[serde(deny_unknown_fields)]
pub enum KeySource {
    /// The routing key is the URL path segment that follows the route's prefix.
    Segment {
        /// The format of the routing key, which determines how its slot is computed.
        form: KeyForm,
    },
    /// The routing key is the value of a request header.
    Header {
        /// The header's name, in lower case.
        name: String,
        /// The format of the routing key, which determines how its slot is computed.
        form: KeyForm,
    },
    /// No key: an instance at the home of the application's only unit serves the request. Not with the SDK.
    Home,
    /// No key: the nearest healthy instance serves the request.
    #[default]
    None,
}

/// The format of a routing key, which determines how the key is mapped to a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
pub enum KeyForm {
    /// Any text; its slot is its CRC-32 modulo 16384.
    Hash,
    /// A decimal key whose first five digits are the slot.
    Numeric {
        /// The number of digits that a numeric routing key has, at least 6.
        length: u8,
        /// The algorithm of the last digit, if it is a check digit.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        check_digit: Option<CheckDigit>,
    },
}

/// The algorithm by which the last digit of a numeric routing key is computed from its other digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub enum CheckDigit {
    /// The last digit is a check digit according to ISO/IEC 7064 MOD 11,10.
    #[serde(rename = "iso7064-mod11-10")]
    Iso7064Mod11_10,
}
