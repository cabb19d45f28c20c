//! Session affinity: identifies a client, forwards its requests to its host, and sets its cookie.
//!
//! [`dujiang_routing::affinity`] explains how a key selects a host and an instance. A DMZ gateway takes no part: the
//! host's gateway behind the DMZ gateway receives the client's address and cookies.

use std::time::{Duration, Instant};

use dujiang_api::application::route::SessionAffinity;
use dujiang_routing::affinity::{AFFINITY_NAME, AffinityKey};
use dujiang_routing::decision::CompiledApplication;
use dujiang_types::Code;
use http::{HeaderMap, HeaderValue, header};

use crate::context::{RequestContext, Route, UpstreamRequest};
use crate::forward::AttemptResult;
use crate::problem;
use crate::sanitize::{Scheme, ValidRequest};

/// How long a host is tried last after a connection to its gateway has timed out. Without an ejection, every request
/// of a lost host's clients would first wait for that timeout.
const HOST_EJECTION_TIME: Duration = Duration::from_secs(10);

impl RequestContext<'_> {
    /// The affinity key of a request; `None` if its route has no session affinity, or the request is a service call.
    pub(crate) fn affinity_key(
        &self,
        application: &CompiledApplication,
        request: &ValidRequest<'_>,
    ) -> Option<AffinityKey> {
        let affinity = application.affinity(request.path)?;

        // A retry under a new routing table keeps the key that was drawn for the first attempt.
        if let Some(earlier) = &self.route {
            return earlier.affinity;
        }
        if self.client.is_gateway() {
            return AffinityKey::parse(request.text(AFFINITY_NAME)?);
        }

        self.client.is_external().then(|| match affinity {
            SessionAffinity::ClientAddress => AffinityKey::of_address(self.address.ip()),
            SessionAffinity::Cookie => cookie_key(request).unwrap_or_else(|| {
                AffinityKey::draw(&application.affinity_hosts, || self.worker.random())
            }),
        })
    }

    /// Adds the affinity cookie to the headers of a response, if the route uses a cookie and the client has sent none.
    pub(crate) fn set_affinity_cookie(
        &self,
        request: &ValidRequest<'_>,
        route: &Route,
        headers: &mut HeaderMap,
    ) {
        let Some(key) = route.affinity else { return };
        let affinity = route
            .application()
            .and_then(|application| application.affinity(request.path));
        if affinity != Some(SessionAffinity::Cookie)
            || self.client.is_gateway()
            || cookie_key(request).is_some()
        {
            return;
        }

        // Without `Domain`, a browser returns the cookie only to this hostname (RFC 6265, section 4.1.2.3).
        let mut cookie = format!("{AFFINITY_NAME}={key}; Path=/; HttpOnly; SameSite=Lax");
        if matches!(self.scheme(request), Scheme::Https) {
            cookie.push_str("; Secure");
        }

        if let Ok(value) = HeaderValue::try_from(cookie) {
            headers.append(header::SET_COOKIE, value);
        }
    }

    /// Forwards a request that any host may serve to the hosts in the order of `key`. The next host is tried only if a
    /// host is unreachable or has no ready instance.
    pub(crate) async fn via_affinity_host(
        &mut self,
        outgoing: &mut UpstreamRequest<'_>,
        route: &Route,
        application: usize,
        key: AffinityKey,
    ) -> AttemptResult {
        let unreachable = "The application has no ready instance.";
        let now = Instant::now();
        let mut hosts: Vec<_> = route.view.applications[application]
            .affinity_hosts
            .iter()
            .collect();
        hosts.sort_by_cached_key(|host| {
            let is_ejected = host.ejected_until.get().is_some_and(|until| now < until);
            (is_ejected, key.host_rank(&host.name))
        });

        for host in hosts {
            let started = Instant::now();
            let mut in_flight = route.unit().map(|unit| self.worker.in_flight(&unit.shard));
            let result = match &host.gateway {
                Some(gateway) => {
                    self.via(outgoing, route, gateway, in_flight, unreachable)
                        .await
                }
                None => {
                    self.via_instances(outgoing, route, application, &mut in_flight)
                        .await
                }
            };

            let AttemptResult::NotExecuted(refusal) = &result else {
                return result;
            };
            if refusal.platform_code() == Some(Code::Overloaded)
                || !outgoing.payload.is_replayable()
            {
                return result;
            }

            if host.gateway.is_some() && started.elapsed() >= self.worker.limits.connect_max {
                host.ejected_until
                    .set(Some(Instant::now() + HOST_EJECTION_TIME));
            }
        }

        AttemptResult::NotExecuted(problem::unavailable(unreachable))
    }
}

fn cookie_key(request: &ValidRequest<'_>) -> Option<AffinityKey> {
    let mut lines = request.parts.headers.get_all(header::COOKIE).iter();
    lines.find_map(|line| AffinityKey::from_cookies(line.as_bytes()))
}
