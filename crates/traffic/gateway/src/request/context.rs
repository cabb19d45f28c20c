//! The state that the stages of one request share.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use dujiang_api::application::route::RouteLimits;
use dujiang_routing::Target;
use dujiang_routing::affinity::AffinityKey;
use dujiang_routing::canary::Customer;
use dujiang_routing::decision::CompiledApplication;
use dujiang_routing::profile::Profile;
use dujiang_routing::table::Grant;
use dujiang_types::{Code, Problem};
use http::{HeaderValue, Response, header};

use crate::downstream::ClientState;
use crate::downstream::response_body::{ResponseBody, problem_response};
use crate::message::payload::PayloadError;
use crate::message::sanitize::{FORWARDED_PROTO, Scheme, ValidRequest};
use crate::problem;
use crate::telemetry::calls::EdgeView;
use crate::telemetry::trace::TraceContext;
use crate::worker::{UnitView, View, Worker};

/// The state of one request while the gateway proxies it, shared by all its attempts: its client, route, trace context
/// and statistics.
pub(super) struct RequestContext<'r> {
    pub(super) worker: &'r Rc<Worker>,
    pub(super) client: &'r Rc<ClientState>,
    /// The address of the original client. For a request that came through a DMZ gateway, this is the client's address
    /// and not that gateway's.
    pub(super) address: SocketAddr,
    pub(super) started: Instant,
    pub(super) stats: RequestStats,
    pub(super) trace: TraceContext,
    pub(super) route: Option<Route>,
}

/// What the gateway notes about one request for its metrics, the access log and the response journal, such as the hold
/// time and the number of attempts.
#[derive(Default)]
pub(super) struct RequestStats {
    /// How long the request waited in the gateway for its unit to become available, as during a move or a failover.
    pub(super) held: Duration,
    pub(super) attempts: u32,
    /// Whether a traffic policy has rejected the request or timed it out.
    pub(super) is_policy_error: bool,
    /// Whether the last attempt that failed was refused because the unit or its instances are overloaded.
    pub(super) is_overloaded: bool,
    /// The address of the instance, gateway or external system to which the last attempt was sent; `None` if there was
    /// no attempt.
    pub(super) upstream: Option<SocketAddr>,
    /// The IDs of the records that a bulk request has written, as the application reported them in a response header.
    /// They go into the response journal, which shows after a data loss which writes were acknowledged.
    pub(super) written: Option<HeaderValue>,
    /// The scope of the caller's idempotency keys, if the application reported one.
    pub(super) key_scope: Option<HeaderValue>,
}

/// The gateway's decision on where one request goes (a unit, an application or an external system), with its limits and
/// the routing table on which the decision is based.
#[derive(Clone)]
pub(super) struct Route {
    pub(super) view: Rc<View>,
    pub(super) target: Target,
    /// The index of the target's application in the compiled routing table; `None` if the target belongs to no
    /// application.
    pub(super) application: Option<usize>,
    /// The index, among the application's grants, of the access grant that permits the request, such as an API
    /// subscription. `None` if the request needs no grant.
    pub(super) grant: Option<usize>,
    pub(super) limits: RouteLimits,
    /// The customer who sent the request, as identified for canary selection. Set only while some application has a
    /// canary.
    pub(super) customer: Option<Customer>,
    /// Whether the request goes to the application's canary instances, which run the new release of a rollout, instead
    /// of its stable instances.
    pub(super) is_canary: bool,
    /// Whether instances outside the unit's home may serve the request.
    pub(super) is_active_active: bool,
    /// The key that selects the client's host and instance, if the route has session affinity.
    pub(super) affinity: Option<AffinityKey>,
}

impl Route {
    pub(super) fn application(&self) -> Option<&CompiledApplication> {
        Some(&self.view.compiled.applications[self.application?])
    }

    pub(super) fn profile(&self) -> &'static Profile {
        self.application()
            .map_or(Profile::WITHOUT_APPLICATION, |application| {
                application.profile
            })
    }

    /// Whether the application's instances have a sidecar, which marks the errors of its program.
    pub(super) fn has_sidecar(&self) -> bool {
        self.profile().marks_program_errors
    }

    /// Whether the request may be sent again after an attempt that may have been executed (RFC 9110, section 9.2.2). A
    /// client's idempotency key alone proves nothing, because most programs ignore it.
    pub(super) fn may_resend(&self, request: &ValidRequest<'_>) -> bool {
        let deduplicates =
            |application: &CompiledApplication| application.deduplicates(request.path);

        request.is_read()
            || request.has_idempotency_key() && self.application().is_some_and(deduplicates)
    }

    /// The access grant that permits the request, such as an API subscription, with the counters, rate limit and retry
    /// budget of that caller. `None` if the request needs no grant.
    pub(super) fn grant(&self) -> Option<(&Grant, &EdgeView)> {
        Some((
            &self.application()?.grants[self.grant?],
            &self.view.applications[self.application?].grants[self.grant?],
        ))
    }

    /// The time without data after which a long-lived stream on this route, such as a WebSocket or an event stream, is
    /// closed.
    pub(super) fn stream_idle_max(&self) -> Duration {
        seconds(
            self.limits
                .idle_timeout_s
                .unwrap_or(RouteLimits::STREAM_IDLE_TIMEOUT_S),
        )
    }

    /// The time without data after which an ordinary response, as opposed to a long-lived stream, is aborted. `None`
    /// means that the gateway's default applies.
    pub(super) fn idle_max(&self) -> Option<Duration> {
        let default = self.profile().default_timeout_s;
        self.limits.idle_timeout_s.or(default).map(seconds)
    }

    /// This worker's state for the unit that the request is routed to; `None` if the route has no routing key, or leads
    /// to an external system.
    pub(super) fn unit(&self) -> Option<&UnitView> {
        match self.target {
            Target::Unit(unit) => Some(&self.view.units[unit]),
            Target::Application(_) | Target::Backend(_) => None,
        }
    }
}

pub(super) fn seconds(count: u32) -> Duration {
    Duration::from_secs(count.into())
}

impl RequestContext<'_> {
    /// The profile of the last attempt's route.
    pub(super) fn profile(&self) -> &'static Profile {
        self.route
            .as_ref()
            .map_or(Profile::WITHOUT_APPLICATION, Route::profile)
    }

    /// Whether this gateway holds and retries the request. Of the gateways that a request passes, only one does: the
    /// first gateway that is not a DMZ gateway.
    pub(super) fn owns_retries(&self) -> bool {
        !self.client.is_gateway() && !self.worker.is_dmz
    }

    /// Whether the request may be sent again after an attempt that may have been executed. This is
    /// [`Route::may_resend`] for the route of the last attempt; without a route, only a read may be resent.
    pub(super) fn may_resend(&self, request: &ValidRequest<'_>) -> bool {
        self.route
            .as_ref()
            .map_or_else(|| request.is_read(), |route| route.may_resend(request))
    }

    /// Whether a sidecar asks for the Dubbo interfaces of a callee. A lookup is not traffic of either application, so a
    /// lookup needs no route, and is neither held, limited nor counted.
    pub(super) fn is_provider_lookup(&self, request: &ValidRequest<'_>) -> bool {
        request.is_provider_lookup() && !self.client.is_external()
    }

    pub(super) fn body_bytes_max(&self) -> u64 {
        self.route
            .as_ref()
            .and_then(|route| route.limits.body_bytes)
            .unwrap_or(self.worker.limits.body_bytes_max)
    }

    /// The scheme that the client used. If this gateway has not terminated the client's TLS, the scheme comes from the
    /// `X-Forwarded-Proto` header of the proxy in front of it.
    pub(super) fn scheme(&self, request: &ValidRequest<'_>) -> Scheme {
        let has_tls = self.worker.tls.clients.is_some() && !self.client.is_dmz_gateway();

        if has_tls || request.text(FORWARDED_PROTO) == Some("https") {
            Scheme::Https
        } else {
            Scheme::Http
        }
    }

    /// Builds the error response for a request whose body cannot be read, for example because it is too large or
    /// truncated. The client's connection is closed after the response.
    pub(super) fn bad_payload(&self, error: PayloadError) -> Response<ResponseBody> {
        self.client.linger();
        let problem = match error {
            PayloadError::TooLarge => Problem::new(
                Code::RequestTooLarge,
                format!("The body is larger than {} bytes.", self.body_bytes_max()),
            ),
            PayloadError::TimedOut => {
                Problem::new(Code::RequestIncomplete, "The body did not arrive in time.")
            }
            PayloadError::Truncated => {
                Problem::new(Code::RequestIncomplete, "The body is truncated.")
            }
            PayloadError::Malformed => Problem::new(Code::RequestInvalid, "The body is malformed."),
            PayloadError::Storage => problem::overloaded("The gateway cannot store the body."),
        };

        let mut response = problem_response(&problem);
        // The rest of the body would be indistinguishable from the next request.
        response
            .headers_mut()
            .insert(header::CONNECTION, HeaderValue::from_static("close"));
        response
    }
}
