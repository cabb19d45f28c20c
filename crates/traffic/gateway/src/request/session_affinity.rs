//! Session affinity: identifies a client, and sets its cookie.
//!
//! [`dujiang_routing::affinity`] explains how a key selects a host and an instance. A DMZ gateway takes no part: the
//! host's gateway behind the DMZ gateway receives the client's address and cookies.

use dujiang_api::application::route::SessionAffinity;
use dujiang_routing::affinity::{AFFINITY_NAME, AffinityKey};
use dujiang_routing::decision::CompiledApplication;
use http::{HeaderMap, HeaderValue, header};

use super::context::{RequestContext, Route};
use crate::message::sanitize::{Scheme, ValidRequest};

/// The affinity key of a request; `None` if its route has no session affinity, or the request is a service call.
pub(super) fn affinity_key(
    context: &RequestContext<'_>,
    application: &CompiledApplication,
    request: &ValidRequest<'_>,
) -> Option<AffinityKey> {
    let affinity = application.affinity(request.path)?;

    // A retry under a new routing table keeps the key that was drawn for the first attempt.
    if let Some(earlier) = &context.route {
        return earlier.affinity;
    }
    if context.client.is_gateway() {
        return AffinityKey::parse(request.text(AFFINITY_NAME)?);
    }

    context.client.is_external().then(|| match affinity {
        SessionAffinity::ClientAddress => AffinityKey::of_address(context.address.ip()),
        SessionAffinity::Cookie => cookie_key(request).unwrap_or_else(|| {
            AffinityKey::draw(&application.affinity_hosts, || context.worker.random())
        }),
    })
}

/// Adds the affinity cookie to the headers of a response, if the route uses a cookie and the client has sent none.
pub(super) fn set_affinity_cookie(
    context: &RequestContext<'_>,
    request: &ValidRequest<'_>,
    route: &Route,
    headers: &mut HeaderMap,
) {
    let Some(key) = route.affinity else { return };
    let affinity = route
        .application()
        .and_then(|application| application.affinity(request.path));
    if affinity != Some(SessionAffinity::Cookie)
        || context.client.is_gateway()
        || cookie_key(request).is_some()
    {
        return;
    }

    // Without `Domain`, a browser returns the cookie only to this hostname (RFC 6265, section 4.1.2.3).
    let mut cookie = format!("{AFFINITY_NAME}={key}; Path=/; HttpOnly; SameSite=Lax");
    if matches!(context.scheme(request), Scheme::Https) {
        cookie.push_str("; Secure");
    }

    if let Ok(value) = HeaderValue::try_from(cookie) {
        headers.append(header::SET_COOKIE, value);
    }
}

fn cookie_key(request: &ValidRequest<'_>) -> Option<AffinityKey> {
    let mut lines = request.parts.headers.get_all(header::COOKIE).iter();
    lines.find_map(|line| AffinityKey::from_cookies(line.as_bytes()))
}
