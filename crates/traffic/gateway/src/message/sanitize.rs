//! Request validation and header sanitization against request smuggling.
//!
//! hyper rejects folded lines, whitespace before a colon and conflicting lengths. This module rejects the
//! remaining ambiguities and re-serializes the request, so the client's framing never reaches an instance.

use dujiang_routing::boundary::{self, is_forwarding_header, is_proxy_header};
use dujiang_routing::canary::{Customer, forwarded_baggage};
use dujiang_routing::direct::HEADER_DIRECT;
use dujiang_routing::discovery::{HEADER_PROTOCOL, LOOKUP_PATH, PROTOCOL_LOOKUP};
use dujiang_routing::{HeaderText, RoutingRejection};
use dujiang_types::Code;
use dujiang_types::headers::{
    HEADER_API_KEY, HEADER_CALLER, HEADER_EPOCH, HEADER_HOP, HEADER_IDEMPOTENCY_KEY,
    HEADER_SERVICE, HEADER_UNIT, UPGRADE_TUNNEL,
};
use http::header::{self, HeaderMap, HeaderName};
use http::{Method, Version, request};

use crate::telemetry::trace::{TRACEPARENT, TraceContext};

/// The name of the W3C Baggage header, in which the gateway passes the customer's identity for canary selection along a
/// chain of calls.
const BAGGAGE: &str = "baggage";
pub(crate) const FORWARDED_FOR: &str = "x-forwarded-for";
pub(crate) const FORWARDED_PROTO: &str = "x-forwarded-proto";

/// Whether the header is hop-by-hop (RFC 9110, section 7.6.1): it applies to one connection only, and the gateway must
/// not forward it.
pub(crate) fn is_hop_by_hop(name: &HeaderName) -> bool {
    boundary::is_hop_by_hop(name.as_str())
}

/// The header names that a `Connection` header's value lists, which apply to one hop only and must not be forwarded.
/// `Host` and the framing headers are never included.
pub(crate) fn nominated(value: &[u8]) -> impl Iterator<Item = HeaderName> + '_ {
    value
        .split(|byte| *byte == b',')
        .map(<[u8]>::trim_ascii)
        .filter(|token| {
            !token.eq_ignore_ascii_case(b"close") && !token.eq_ignore_ascii_case(b"keep-alive")
        })
        .filter_map(|token| HeaderName::from_bytes(token).ok())
        .filter(|name| {
            !matches!(
                *name,
                header::HOST | header::CONTENT_LENGTH | header::TRANSFER_ENCODING
            )
        })
}

fn invalid<T>(detail: &'static str) -> Result<T, RoutingRejection> {
    Err(RoutingRejection {
        code: Code::RequestInvalid,
        detail,
    })
}

/// A client's request head that has passed the checks against request smuggling, so that it can be routed and
/// serialized again for an upstream.
pub(crate) struct ValidRequest<'r> {
    pub(crate) parts: &'r request::Parts,
    /// The request's path and query string, always starting with `/`.
    pub(crate) path: &'r str,
    /// The headers that the request lists in its `Connection` header, which are not forwarded; usually none.
    nominated: Vec<HeaderName>,
}

impl<'r> ValidRequest<'r> {
    /// Validates a request's method, target, `Host` and body framing. Rejects a request that servers could interpret
    /// differently, which would allow request smuggling.
    pub(crate) fn new(parts: &'r request::Parts) -> Result<Self, RoutingRejection> {
        if matches!(parts.method, Method::CONNECT | Method::TRACE) {
            return Err(RoutingRejection {
                code: Code::MethodNotAllowed,
                detail: "CONNECT and TRACE are not served.",
            });
        }

        let path = match parts.uri.path_and_query() {
            Some(path) if path.as_str().starts_with('/') => path.as_str(),
            _ => return invalid("The request target must be a path."),
        };
        check_host(parts)?;
        check_coding(&parts.headers)?;

        let lines = parts.headers.get_all(header::CONNECTION).into_iter();
        let nominated = lines.flat_map(|line| nominated(line.as_bytes())).collect();
        Ok(Self {
            parts,
            path,
            nominated,
        })
    }

    /// Looks up a request header as absent, single or repeated. A header listed in `Connection` counts as absent,
    /// because the instance will not receive it.
    pub(crate) fn header(&self, name: &str) -> HeaderText<'r> {
        let mut values = self.parts.headers.get_all(name).into_iter();
        match (values.next(), values.next()) {
            (Some(_), _) if self.nominated.iter().any(|header| header.as_str() == name) => {
                HeaderText::Absent
            }
            (None, _) => HeaderText::Absent,
            (Some(value), None) => HeaderText::One(value.as_bytes()),
            (Some(_), Some(_)) => HeaderText::Many,
        }
    }

    pub(crate) fn has_idempotency_key(&self) -> bool {
        matches!(self.header(HEADER_IDEMPOTENCY_KEY), HeaderText::One(key) if !key.is_empty())
    }

    pub(crate) fn is_read(&self) -> bool {
        matches!(
            self.parts.method,
            Method::GET | Method::HEAD | Method::OPTIONS
        )
    }

    /// The value of the request header `name` as text. Returns `None` if the header is absent, repeated, listed in
    /// `Connection` or not UTF-8.
    pub(crate) fn text(&self, name: &str) -> Option<&'r str> {
        let HeaderText::One(value) = self.header(name) else {
            return None;
        };
        std::str::from_utf8(value).ok()
    }

    /// Whether the request has the form in which a sidecar asks for the Dubbo interfaces of a callee.
    pub(crate) fn is_provider_lookup(&self) -> bool {
        self.path == LOOKUP_PATH
            && self.parts.method == Method::GET
            && self.text(HEADER_PROTOCOL) == Some(PROTOCOL_LOOKUP)
            && self.upgrade(true).is_none()
    }

    /// The values of the request's `baggage` headers. There can be several, as when a program copies the header and its
    /// tracing agent adds another.
    pub(crate) fn baggage(&self) -> impl Iterator<Item = &str> {
        let values = self.parts.headers.get_all(BAGGAGE).into_iter();
        values.filter_map(|value| str::from_utf8(value.as_bytes()).ok())
    }

    pub(crate) fn is_grpc(&self) -> bool {
        self.parts.version == Version::HTTP_2
            && self.text("content-type").is_some_and(|media_type| {
                media_type == "application/grpc" || media_type.starts_with("application/grpc+")
            })
    }

    /// The protocol to which the upstream connection must switch for this request: WebSocket, or a raw tunnel for gRPC.
    /// Returns `None` for an ordinary request. A raw tunnel bypasses routing, so an explicit upgrade to a tunnel is
    /// accepted only from a gateway.
    pub(crate) fn upgrade(&self, is_from_gateway: bool) -> Option<&'static str> {
        if self.is_grpc() {
            return Some(UPGRADE_TUNNEL);
        }
        if self.parts.version != Version::HTTP_11 || !self.nominated.contains(&header::UPGRADE) {
            return None;
        }

        match self.parts.headers.get(header::UPGRADE)?.as_bytes() {
            protocol
                if protocol.eq_ignore_ascii_case(b"websocket")
                    && self.parts.method == Method::GET =>
            {
                Some("websocket")
            }
            protocol => {
                (is_from_gateway && protocol == UPGRADE_TUNNEL.as_bytes()).then_some(UPGRADE_TUNNEL)
            }
        }
    }

    /// Serializes the request line and the sanitized end-to-end headers into `out`, for forwarding as HTTP/1.1, and
    /// adds the gateway's trace and forwarding headers. The head stays unfinished: each attempt appends the unit,
    /// epoch, hop and length headers, and the empty line.
    pub(crate) fn write(
        &self,
        out: &mut Vec<u8>,
        origin: &Origin,
        trace: &TraceContext,
        customer: Option<&Customer>,
    ) {
        let headers = &self.parts.headers;
        out.extend_from_slice(self.parts.method.as_str().as_bytes());
        out.push(b' ');
        out.extend_from_slice(self.path.as_bytes());
        out.extend_from_slice(b" HTTP/1.1\r\n");

        // A client's baggage is cleaned even without a canary, because one may start while the request is being served.
        let rewrites_baggage = customer.is_some()
            || matches!(
                origin,
                Origin::Client {
                    is_external: true,
                    ..
                }
            ) && self.header(BAGGAGE) != HeaderText::Absent;

        let mut host = false;
        for (name, value) in headers {
            if self.drops(name, origin, trace) || rewrites_baggage && name == BAGGAGE {
                continue;
            }
            host |= *name == header::HOST;
            line(out, name.as_str().as_bytes(), value.as_bytes());
        }

        if !host {
            // HTTP/1.0 may omit Host, but the upstream request is HTTP/1.1.
            let authority = self
                .parts
                .uri
                .authority()
                .map_or("", http::uri::Authority::as_str);
            line(out, b"host", authority.as_bytes());
        }

        line(out, TRACEPARENT.as_bytes(), trace.header());
        if rewrites_baggage {
            let baggage = forwarded_baggage(customer, self.baggage());
            if !baggage.is_empty() {
                line(out, BAGGAGE.as_bytes(), baggage.as_bytes());
            }
        }

        if let Origin::Client {
            address, scheme, ..
        } = origin
        {
            line(out, FORWARDED_FOR.as_bytes(), address.as_bytes());
            if let Some(scheme) = scheme {
                self.write_forwarded(out, address, *scheme);
            }
        }
    }

    /// Writes the headers from which web frameworks reconstruct the URL that the client has requested.
    fn write_forwarded(&self, out: &mut Vec<u8>, address: &str, scheme: Scheme) {
        let (name, default_port) = match scheme {
            Scheme::Http => ("http", "80"),
            Scheme::Https => ("https", "443"),
        };
        let host = self.text("host").unwrap_or_default();
        let port = match host.rsplit_once(':') {
            Some((_, port)) if port.parse::<u16>().is_ok() => port,
            _ => default_port,
        };

        line(out, b"x-real-ip", address.as_bytes());
        line(out, FORWARDED_PROTO.as_bytes(), name.as_bytes());
        line(out, b"x-forwarded-host", host.as_bytes());
        line(out, b"x-forwarded-port", port.as_bytes());
    }

    fn drops(&self, name: &HeaderName, origin: &Origin, trace: &TraceContext) -> bool {
        if *name == header::CONTENT_LENGTH || *name == header::EXPECT || is_hop_by_hop(name) {
            return true;
        }

        let text = name.as_str();
        let reserved = matches!(
            text,
            HEADER_UNIT | HEADER_EPOCH | HEADER_HOP | HEADER_DIRECT | HEADER_SERVICE | TRACEPARENT
        ) || text == "tracestate" && !trace.is_remote
            || origin.must_not_set(text);

        reserved || self.nominated.contains(name)
    }
}

/// Whether a request comes from a client or from another gateway, which decides which of its forwarding headers are
/// trusted and which are replaced.
pub(crate) enum Origin {
    /// A client or an application. Its forwarding headers are dropped, and `X-Forwarded-For` is set to its address.
    Client {
        /// The IP address of the original client, which the gateway writes into `X-Forwarded-For`.
        address: String,
        /// Whether the request comes from an external client, on the client port or through a DMZ gateway. All its
        /// `dujiang-` headers are then dropped.
        is_external: bool,
        /// Whether the gateway has checked the request's API key. If so, the key is removed, because the application
        /// must not see it.
        has_api_key: bool,
        /// The scheme that the client used, for `X-Forwarded-Proto` and the related headers. With `None`, the
        /// application gets only `X-Forwarded-For`.
        scheme: Option<Scheme>,
        /// Whether the gateway also drops the request headers that other proxies use, such as `X-Original-URL`, which
        /// could name another path.
        is_strict: bool,
    },
    /// The request comes from another gateway, which has already set `X-Forwarded-For`, so its forwarding headers are
    /// kept.
    Gateway,
}

impl Origin {
    fn must_not_set(&self, name: &str) -> bool {
        let Self::Client {
            is_external,
            has_api_key,
            is_strict,
            ..
        } = *self
        else {
            return false;
        };

        name == HEADER_CALLER
            || is_forwarding_header(name)
            || is_strict && is_proxy_header(name)
            || has_api_key && name == HEADER_API_KEY
            || is_external && name.starts_with("dujiang-")
    }
}

/// The scheme of the URL that a client has requested.
#[derive(Clone, Copy)]
pub(crate) enum Scheme {
    Http,
    Https,
}

pub(crate) fn line(out: &mut Vec<u8>, name: &[u8], value: &[u8]) {
    out.extend_from_slice(name);
    out.extend_from_slice(b": ");
    out.extend_from_slice(value);
    out.extend_from_slice(b"\r\n");
}

/// Rejects a request unless it has exactly one valid `Host` header, which must match the host of an absolute request
/// target. Only HTTP/1.0 may omit the header.
fn check_host(parts: &request::Parts) -> Result<(), RoutingRejection> {
    let mut hosts = parts.headers.get_all(header::HOST).into_iter();
    let host = match (hosts.next(), hosts.next()) {
        (Some(host), None) => host.as_bytes(),
        (None, _) if parts.version == Version::HTTP_10 => return Ok(()),
        (None, _) => return invalid("The Host header is missing."),
        (Some(_), Some(_)) => return invalid("The Host header occurs more than once."),
    };
    let valid = |byte: &u8| byte.is_ascii_alphanumeric() || b"-._~:[]%!$&'()*+,;=".contains(byte);
    if !host.iter().all(valid) {
        return invalid("The Host header is not a host with an optional port.");
    }

    match parts.uri.authority() {
        Some(authority) if !authority.as_str().as_bytes().eq_ignore_ascii_case(host) => {
            invalid("The host in the request target does not match the Host header.")
        }
        _ => Ok(()),
    }
}

/// Rejects a request whose `Transfer-Encoding` is anything but a single `chunked`, or is combined with
/// `Content-Length`. The gateway writes its own framing for the body, which would lose any other coding.
fn check_coding(headers: &HeaderMap) -> Result<(), RoutingRejection> {
    let mut codings = headers.get_all(header::TRANSFER_ENCODING).into_iter();
    match (codings.next(), codings.next()) {
        (None, _) => Ok(()),
        (Some(coding), None) if coding.as_bytes().eq_ignore_ascii_case(b"chunked") => {
            if headers.contains_key(header::CONTENT_LENGTH) {
                return invalid("Content-Length and Transfer-Encoding contradict each other.");
            }
            Ok(())
        }
        _ => invalid("Transfer-Encoding can only be \"chunked\"."),
    }
}

#[cfg(test)]
mod tests;
