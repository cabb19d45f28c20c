//! Per-request state shared by the proxy, forwarding and hold stages.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use data_encoding::HEXLOWER;
use dujiang_api::application::route::RouteLimits;
use dujiang_routing::affinity::AffinityKey;
use dujiang_routing::authorization::{Caller, authorize};
use dujiang_routing::canary::Customer;
use dujiang_routing::decision::CompiledApplication;
use dujiang_routing::table::Grant;
use dujiang_routing::{CompiledTable, Destination, RoutingRejection, Target};
use dujiang_types::headers::{HEADER_API_KEY, HEADER_CALLER, HEADER_DEADLINE, HEADER_SERVICE};
use dujiang_types::{Code, Problem};
use http::Response;
use http::header::{self, HeaderValue};
use sha2::{Digest as _, Sha256};

use crate::calls::EdgeView;
use crate::downstream::ClientState;
use crate::payload::{Payload, PayloadError};
use crate::problem;
use crate::response_body::{ResponseBody, problem_response};
use crate::revocation::check_sender;
use crate::sanitize::ValidRequest;
use crate::trace::TraceContext;
use crate::worker::{UnitView, View, Worker};

/// The state of one request while the gateway proxies it, shared by all its attempts: its client, route, trace context
/// and statistics.
pub(crate) struct RequestContext<'r> {
    pub(crate) worker: &'r Rc<Worker>,
    pub(crate) client: &'r Rc<ClientState>,
    /// The address of the original client. For a request that came through a DMZ gateway, this is the client's address
    /// and not that gateway's.
    pub(crate) address: SocketAddr,
    pub(crate) started: Instant,
    pub(crate) stats: RequestStats,
    pub(crate) trace: TraceContext,
    pub(crate) route: Option<Route>,
}

/// What the gateway notes about one request for its metrics, the access log and the response journal, such as the hold
/// time and the number of attempts.
#[derive(Default)]
pub(crate) struct RequestStats {
    /// How long the request waited in the gateway for its unit to become available, as during a move or a failover.
    pub(crate) held: Duration,
    pub(crate) attempts: u32,
    /// Whether a traffic policy has rejected the request or timed it out.
    pub(crate) is_policy_error: bool,
    /// Whether the last attempt that failed was refused because the unit or its instances are overloaded.
    pub(crate) is_overloaded: bool,
    /// The address of the instance, gateway or external system to which the last attempt was sent; `None` if there was
    /// no attempt.
    pub(crate) upstream: Option<SocketAddr>,
    /// The IDs of the records that a bulk request has written, as the application reported them in a response header.
    /// They go into the response journal, which shows after a data loss which writes were acknowledged.
    pub(crate) written: Option<HeaderValue>,
    /// The scope of the caller's idempotency keys, if the application reported one.
    pub(crate) key_scope: Option<HeaderValue>,
}

/// The gateway's decision on where one request goes (a unit, an application or an external system), with its limits and
/// the routing table on which the decision is based.
#[derive(Clone)]
pub(crate) struct Route {
    pub(crate) view: Rc<View>,
    pub(crate) target: Target,
    /// The index of the target's application in the compiled routing table; `None` if the target belongs to no
    /// application.
    pub(crate) application: Option<usize>,
    /// The index, among the application's grants, of the access grant that permits the request, such as an API
    /// subscription. `None` if the request needs no grant.
    pub(crate) grant: Option<usize>,
    pub(crate) limits: RouteLimits,
    /// The customer who sent the request, as identified for canary selection. Set only while some application has a
    /// canary.
    pub(crate) customer: Option<Customer>,
    /// Whether the request goes to the application's canary instances, which run the new release of a rollout, instead
    /// of its stable instances.
    pub(crate) is_canary: bool,
    /// Whether instances outside the unit's home may serve the request.
    pub(crate) is_active_active: bool,
    /// The key that selects the client's host and instance, if the route has session affinity.
    pub(crate) affinity: Option<AffinityKey>,
}

impl Route {
    pub(crate) fn application(&self) -> Option<&CompiledApplication> {
        Some(&self.view.compiled.applications[self.application?])
    }

    pub(crate) fn has_sidecars(&self) -> bool {
        self.application()
            .is_some_and(|application| application.has_sidecars)
    }

    /// Whether the request may be sent again after an attempt that may have been executed (RFC 9110, section 9.2.2). A
    /// client's idempotency key alone proves nothing, because most programs ignore it.
    pub(crate) fn may_resend(&self, request: &ValidRequest<'_>) -> bool {
        let deduplicates =
            |application: &CompiledApplication| application.deduplicates(request.path);

        request.is_read()
            || request.has_idempotency_key() && self.application().is_some_and(deduplicates)
    }

    /// The access grant that permits the request, such as an API subscription, with the counters, rate limit and retry
    /// budget of that caller. `None` if the request needs no grant.
    pub(crate) fn grant(&self) -> Option<(&Grant, &EdgeView)> {
        Some((
            &self.application()?.grants[self.grant?],
            &self.view.applications[self.application?].grants[self.grant?],
        ))
    }

    /// The time without data after which a long-lived stream on this route, such as a WebSocket or an event stream, is
    /// closed.
    pub(crate) fn stream_idle_max(&self) -> Duration {
        seconds(
            self.limits
                .idle_timeout_s
                .unwrap_or(RouteLimits::STREAM_IDLE_TIMEOUT_S),
        )
    }

    /// The time without data after which an ordinary response, as opposed to a long-lived stream, is aborted. `None`
    /// means that the gateway's default applies.
    pub(crate) fn idle_max(&self) -> Option<Duration> {
        let default = self.has_sidecars().then_some(RouteLimits::TIMEOUT_S);
        self.limits.idle_timeout_s.or(default).map(seconds)
    }

    /// This worker's state for the unit that the request is routed to; `None` if the route has no routing key, or leads
    /// to an external system.
    pub(crate) fn unit(&self) -> Option<&UnitView> {
        match self.target {
            Target::Unit(unit) => Some(&self.view.units[unit]),
            Target::Application(_) | Target::Backend(_) => None,
        }
    }
}

pub(crate) fn seconds(count: u32) -> Duration {
    Duration::from_secs(count.into())
}

/// A client's request as the gateway sends it to an upstream: its serialized head and its body. It is built once, and
/// reused for each attempt.
pub(crate) struct UpstreamRequest<'r> {
    pub(crate) request: &'r ValidRequest<'r>,
    /// The serialized request line and headers. The first `head_len` bytes are the same for all attempts, and each
    /// attempt appends its own headers after them.
    pub(crate) head: Vec<u8>,
    pub(crate) head_len: usize,
    pub(crate) payload: Payload,
    /// The protocol that the request asks to switch to, such as `websocket`.
    pub(crate) upgrade: Option<&'static str>,
    /// Whether an earlier attempt of this write may have been executed although no result came back. Once it is true, a
    /// failure must be reported as an unknown outcome, and not as "not executed".
    pub(crate) unknown: bool,
}

impl RequestContext<'_> {
    /// Whether this gateway holds and retries the request. Of the gateways that a request passes, only one does: the
    /// first gateway that is not a DMZ gateway.
    pub(crate) fn owns_retries(&self) -> bool {
        !self.client.is_gateway() && !self.worker.is_dmz
    }

    /// Whether the request may be sent again after an attempt that may have been executed. This is
    /// [`Route::may_resend`] for the route of the last attempt; without a route, only a read may be resent.
    pub(crate) fn may_resend(&self, request: &ValidRequest<'_>) -> bool {
        self.route
            .as_ref()
            .map_or_else(|| request.is_read(), |route| route.may_resend(request))
    }

    /// Whether a sidecar asks for the Dubbo interfaces of a callee. A lookup is not traffic of either application, so a
    /// lookup needs no route, and is neither held, limited nor counted.
    pub(crate) fn is_provider_lookup(&self, request: &ValidRequest<'_>) -> bool {
        request.is_provider_lookup() && !self.client.is_external()
    }

    /// Decides where the request goes according to the current routing table, after checking the caller's access and
    /// the request's deadline. The decision is remembered, and reused until the table changes. An error is the problem
    /// to report or to retry.
    pub(crate) fn route(&mut self, request: &ValidRequest<'_>) -> Result<Route, Problem> {
        self.check_deadline(request)?;
        if let Some(route) = self
            .route
            .as_ref()
            .filter(|route| self.worker.is_current(&route.view))
        {
            return Ok(route.clone());
        }

        let no_table =
            || problem::unavailable("This gateway has not received a routing table yet.");
        let view = self.worker.view().ok_or_else(no_table)?;
        if self
            .client
            .host
            .get()
            .is_some_and(|host| view.compiled.revoked.contains(host))
        {
            return Err(Problem::new(
                Code::Forbidden,
                "The caller's host was removed from the platform.",
            ));
        }

        check_sender(self.client, &view.compiled, request)?;
        let (owner, grant) = self.authorize(&view.compiled, request)?;
        let target = match owner {
            Some(owner) if self.is_provider_lookup(request) => Ok(Target::Application(owner)),
            _ => view
                .compiled
                .target(owner, request.path, |name| request.header(name)),
        };
        let application = target
            .ok()
            .and_then(|target| view.compiled.application_of(target));
        let compiled = application.map(|index| &view.compiled.applications[index]);

        // The DMZ gateway may be compromised, so its own table proves nothing. Here a grant is that of an API key.
        if self.client.is_dmz_gateway() {
            let is_exposed = match target {
                Ok(_) => compiled.is_some_and(|compiled| compiled.is_in_dmz || grant.is_some()),
                Err(_) => {
                    grant.is_some()
                        || owner.is_some_and(|owner| view.compiled.applications[owner].is_in_dmz)
                }
            };
            if !is_exposed {
                return Err(problem::from_rejection(RoutingRejection::NO_ROUTE));
            }
        }

        let target = target.map_err(problem::from_rejection)?;
        let is_active_active =
            compiled.is_some_and(|compiled| compiled.is_active_active(request.path));
        if self.client.is_gateway()
            && let Target::Unit(unit) = target
        {
            // Mesh requests are never held or forwarded again; the first gateway retries.
            match view.compiled.units[unit].destination {
                Destination::Hold => return Err(problem::unavailable("The unit is moving.")),
                Destination::Mesh { .. } if !is_active_active => {
                    return Err(problem::moved("The unit's primary is on another host."));
                }
                Destination::Local | Destination::Mesh { .. } => {}
            }
        }

        let limits = compiled
            .map(|compiled| compiled.limits(request.path))
            .unwrap_or_default();
        let affinity = compiled.and_then(|compiled| self.affinity_key(compiled, request));
        let (customer, is_canary) = self.select_canary(&view.compiled, target, request, affinity);
        let route = Route {
            view,
            target,
            application,
            grant: application.and(grant),
            limits,
            customer,
            is_canary,
            is_active_active,
            affinity,
        };

        self.route = Some(route.clone());
        Ok(route)
    }

    /// Refuses an outbox message whose deadline has passed, because its relay has not heard from the database for too
    /// long. This check works even if the gateway's routes are stale.
    ///
    /// Only the sender's own gateway checks the deadline, because the clocks of other hosts may differ.
    fn check_deadline(&self, request: &ValidRequest<'_>) -> Result<(), Problem> {
        if self.client.application.get().is_some()
            && let Some(Ok(deadline_s)) = request.text(HEADER_DEADLINE).map(str::parse::<u64>)
            && UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() > deadline_s
        {
            return Err(problem::unavailable(
                "The message's deadline has passed. If that persists, compare the clocks of the instance and its gateway.",
            ));
        }

        Ok(())
    }

    /// Identifies the request's customer, and decides whether the canary serves the request. An application's requests
    /// to itself, such as messages between its units, are background work and always go to the stable instances.
    fn select_canary(
        &self,
        table: &CompiledTable,
        target: Target,
        request: &ValidRequest<'_>,
        affinity: Option<AffinityKey>,
    ) -> (Option<Customer>, bool) {
        if table.canaries.is_empty() || self.is_provider_lookup(request) {
            return (None, false);
        }

        let inherited = if self.client.is_external() {
            None
        } else {
            request.baggage().find_map(Customer::from_baggage)
        };

        // A client with an affinity cookie must not switch between stable and canary when its address changes.
        let client = affinity.map_or_else(|| self.address.ip().to_string(), |key| key.to_string());
        let (customer, is_selected) = table.select_canary(
            (target, request.path),
            |name| request.header(name),
            inherited,
            client.as_bytes(),
        );
        let forwarded = if self.client.is_gateway() {
            request.text(HEADER_CALLER)
        } else {
            None
        };

        let caller = self
            .client
            .application
            .get()
            .map(String::as_str)
            .or(forwarded);
        let is_own =
            caller.is_some_and(|caller| table.application(caller) == table.application_of(target));

        (Some(customer), is_selected && !is_own)
    }

    /// Checks the caller's access. Returns the index of the application that the request names, if any, and the index
    /// of the grant that permits the request, if it needs a grant.
    fn authorize(
        &self,
        table: &CompiledTable,
        request: &ValidRequest<'_>,
    ) -> Result<(Option<usize>, Option<usize>), Problem> {
        let check = |owner: usize, caller| {
            let grant = authorize(
                &table.applications[owner].grants,
                caller,
                request.parts.uri.path(),
            );
            grant
                .map(|grant| (Some(owner), Some(grant)))
                .map_err(problem::from_rejection)
        };

        if self.client.is_external() {
            return match request.text("host").and_then(|host| table.owner(host)) {
                Some((owner, true)) => {
                    let digest = Sha256::digest(request.text(HEADER_API_KEY).unwrap_or_default());
                    check(owner, Caller::Key(&HEXLOWER.encode(&digest)))
                }
                owner => Ok((owner.map(|(owner, _)| owner), None)),
            };
        }

        let caller = self.client.application.get().map(String::as_str);
        if let Some((id, uid)) = caller.zip(self.client.application_uid.get())
            && !table.has_application(id, uid)
        {
            return Err(Problem::new(
                Code::Forbidden,
                "The application in the caller's certificate does not exist.",
            ));
        }

        let Some(service) = request.text(HEADER_SERVICE).or(caller) else {
            return Ok((None, None));
        };

        let callee = match caller {
            Some(caller) => table.service(caller, service),
            None => table.application(service),
        };

        match (callee, caller) {
            // Any grant permits a lookup, which the callee's sidecar answers by itself.
            (Some(owner), Some(caller))
                if request.is_provider_lookup()
                    && table.applications[owner].has_sidecars
                    && table.applications[owner].permits(caller) =>
            {
                Ok((Some(owner), None))
            }
            (Some(owner), Some(caller)) if table.applications[owner].id.as_str() != caller => {
                check(owner, Caller::Application(caller))
            }
            (Some(owner), _) => Ok((Some(owner), None)),
            (None, Some(_)) => Err(Problem::new(
                Code::RouteUnknown,
                format!(
                    "There is no application {service} in the caller's environment, nor exactly one among its subscriptions."
                ),
            )),
            (None, None) => Err(problem::unavailable(
                "This gateway does not know the application yet.",
            )),
        }
    }

    pub(crate) fn body_bytes_max(&self) -> u64 {
        self.route
            .as_ref()
            .and_then(|route| route.limits.body_bytes)
            .unwrap_or(self.worker.limits.body_bytes_max)
    }

    /// Builds the error response for a request whose body cannot be read, for example because it is too large or
    /// truncated. The client's connection is closed after the response.
    pub(crate) fn bad_payload(&self, error: PayloadError) -> Response<ResponseBody> {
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
