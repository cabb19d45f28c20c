//! Serializes a client's request for an upstream.

use std::io::Write as _;
use std::net::IpAddr;

use dujiang_routing::affinity::AFFINITY_NAME;
use dujiang_routing::discovery::{HEADER_INTERFACES, HEADER_PORT, HEADER_PROTOCOL};
use dujiang_routing::policy::HEADER_STRICT_PATH;
use dujiang_routing::profile::Forwarding;
use dujiang_routing::{HeaderText, Target};
use dujiang_types::headers::{HEADER_CALLER, HEADER_HOP, HEADER_SENDER, HEADER_SERVICE};
use dujiang_types::scope::{name_of, sibling_id};
use http::Method;
use http::request::Parts;

use super::context::{RequestContext, Route};
use crate::limits::HEADERS_MAX;
use crate::message::payload::Payload;
use crate::message::sanitize::{FORWARDED_FOR, Origin, ValidRequest, line};

/// The number of bytes that the gateway allocates at first for the request line and headers that it sends to an
/// upstream.
const HEAD_BYTES_TYPICAL: usize = 640;

/// A client's request as the gateway sends it to an upstream: its serialized head and its body. It is built once, and
/// reused for each attempt.
pub(super) struct UpstreamRequest<'r> {
    pub(super) request: &'r ValidRequest<'r>,
    /// The serialized request line and headers. The first `head_len` bytes are the same for all attempts, and each
    /// attempt appends its own headers after them.
    pub(super) head: Vec<u8>,
    head_len: usize,
    pub(super) payload: Payload,
    /// The protocol that the request asks to switch to, such as `websocket`.
    pub(super) upgrade: Option<&'static str>,
    /// Whether an earlier attempt of this write may have been executed although no result came back. Once it is true, a
    /// failure must be reported as an unknown outcome, and not as "not executed".
    pub(super) unknown: bool,
}

impl<'r> UpstreamRequest<'r> {
    pub(super) fn new(
        context: &RequestContext<'_>,
        request: &'r ValidRequest<'r>,
        route: &Route,
        payload: Payload,
    ) -> Self {
        let origin = origin(context, request, route);
        let mut head = Vec::with_capacity(HEAD_BYTES_TYPICAL);
        request.write(&mut head, &origin, &context.trace, route.customer.as_ref());

        let upgrade = if matches!(payload, Payload::None) {
            request.upgrade(context.client.is_gateway() || context.client.is_dmz_gateway())
        } else {
            None
        };
        let caller = route
            .grant()
            .map(|(grant, _)| &grant.caller)
            .or(context.client.application.get());

        for (name, value) in [
            (
                HEADER_SERVICE,
                route
                    .application()
                    .map(|application| application.id.as_str()),
            ),
            (HEADER_CALLER, caller.map(String::as_str)),
            ("connection", upgrade.map(|_| "upgrade")),
            ("upgrade", upgrade),
        ] {
            if let Some(value) = value {
                line(&mut head, name.as_bytes(), value.as_bytes());
            }
        }

        if let Some((application, (grant, _))) = route.application().zip(route.grant())
            && application
                .policies
                .values()
                .any(|policy| policy.prefix.is_some() && policy.covers_caller(&grant.caller))
        {
            line(&mut head, HEADER_STRICT_PATH.as_bytes(), b"1");
        }

        // Not only for a well-formed lookup, or a caller could supply the header's only value.
        if (request.is_provider_lookup()
            || !matches!(request.header(HEADER_INTERFACES), HeaderText::Absent))
            && let Some((application, caller)) = route.application().zip(caller)
        {
            let interfaces = application.permitted_interfaces(caller);
            line(
                &mut head,
                HEADER_INTERFACES.as_bytes(),
                interfaces.as_bytes(),
            );
        }

        if let Some(key) = route.affinity
            && !context.client.is_gateway()
        {
            line(
                &mut head,
                AFFINITY_NAME.as_bytes(),
                key.to_string().as_bytes(),
            );
        }

        Self {
            request,
            head_len: head.len(),
            head,
            payload,
            upgrade,
            unknown: false,
        }
    }

    /// Whether a sidecar would pass the request unchanged to its program's main port, over a pooled connection. A write
    /// needs the sidecar, which checks the program first, opens a new connection, and makes the volume durable.
    pub(super) fn is_plain_read(&self) -> bool {
        let Parts {
            method, headers, ..
        } = self.request.parts;

        matches!(*method, Method::GET | Method::HEAD)
            && matches!(self.payload, Payload::None)
            && self.upgrade.is_none()
            // The sidecar limits the number of fields, including the fields that gateways add.
            && headers.len() <= HEADERS_MAX / 2
            && !headers.keys().any(|name| matches!(name.as_str(), HEADER_PROTOCOL | HEADER_PORT))
    }

    /// Whether the request fits into one frame of a multiplexed connection. An outbox message keeps its own connection,
    /// because no byte of the message may be written after a routing table has revoked the message.
    pub(super) fn may_share_connection(&self) -> bool {
        matches!(self.payload, Payload::None | Payload::Buffered { .. })
            && self.upgrade.is_none()
            && !self.request.parts.headers.contains_key(HEADER_SENDER)
    }

    /// Completes the serialized request for one attempt, replacing what an earlier attempt appended: the unit's
    /// headers, the body's framing, and a buffered body. `unit` holds the unit's header lines, and whether to mark the
    /// request as forwarded to another gateway.
    pub(super) fn complete(&mut self, unit: Option<(&[u8], bool)>) {
        let out = &mut self.head;
        out.truncate(self.head_len);
        if let Some((identity, hop)) = unit {
            out.extend_from_slice(identity);
            if hop {
                out.extend_from_slice(HEADER_HOP.as_bytes());
                out.extend_from_slice(b": 1\r\n");
            }
        }

        // Writing to a vector cannot fail.
        let _ = match &self.payload {
            Payload::None if self.request.is_read() => out.write_all(b"\r\n"),
            Payload::None => out.write_all(b"content-length: 0\r\n\r\n"),
            Payload::Buffered { bytes: body, .. } => {
                write!(out, "content-length: {}\r\n\r\n", body.len())
                    .and_then(|()| out.write_all(body))
            }
            Payload::Spooled { file, .. } => write!(out, "content-length: {}\r\n\r\n", file.length),
            Payload::Stream(stream) => match stream.length {
                Some(length) => write!(out, "content-length: {length}\r\n\r\n"),
                None => out.write_all(b"transfer-encoding: chunked\r\n\r\n"),
            },
        };
    }
}

fn origin(context: &RequestContext<'_>, request: &ValidRequest<'_>, route: &Route) -> Origin {
    if context.client.is_gateway() {
        return Origin::Gateway;
    }

    let is_external = context.client.is_external();
    let is_reverse_proxy = route.profile().forwarding == Forwarding::ReverseProxy;
    Origin::Client {
        address: forwarded_client(context, request, route)
            .unwrap_or(context.address.ip())
            .to_string(),
        is_external,
        has_api_key: is_external && route.grant.is_some(),
        scheme: (is_external && is_reverse_proxy).then(|| context.scheme(request)),
        // A grant covers some paths only, and `X-Original-URL` could name another.
        is_strict: !is_reverse_proxy || route.grant.is_some(),
    }
}

/// The client on whose behalf an application calls another application of its environment.
///
/// The first address of the call's `X-Forwarded-For` is the address that a gateway has given to the caller, because
/// proxies only append. Rate limits and the access log do not rely on a caller's word, and keep the peer's address.
fn forwarded_client(
    context: &RequestContext<'_>,
    request: &ValidRequest<'_>,
    route: &Route,
) -> Option<IpAddr> {
    let caller = context.client.application.get()?;
    let callee = route.application()?.id.as_str();
    if context.client.is_external()
        || matches!(route.target, Target::Backend(_))
        || sibling_id(caller, name_of(callee)) != callee
    {
        return None;
    }

    let chain = request.parts.headers.get(FORWARDED_FOR)?.to_str().ok()?;
    chain.split(',').next()?.trim().parse().ok()
}
