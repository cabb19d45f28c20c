//! Per-request state shared by the proxy, forwarding and hold stages.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use dujiang_api::{Code, Problem};
use dujiang_routing::{Destination, Target};
use http::Response;
use http::header::{self, HeaderValue};

use crate::downstream::ClientState;
use crate::payload::{Payload, PayloadError};
use crate::problem;
use crate::response_body::{ResponseBody, problem_response};
use crate::sanitize::ValidRequest;
use crate::trace::TraceContext;
use crate::worker::{UnitView, View, Worker};

/// State of a request being proxied.
pub(crate) struct RequestContext<'r> {
    pub(crate) worker: &'r Rc<Worker>,
    pub(crate) client: &'r Rc<ClientState>,
    pub(crate) started: Instant,
    pub(crate) stats: RequestStats,
    pub(crate) trace: TraceContext,
    pub(crate) route: Option<Route>,
}

/// Per-request data for metrics, access log and journal.
#[derive(Default)]
pub(crate) struct RequestStats {
    /// Time spent on hold.
    pub(crate) held: Duration,
    pub(crate) attempts: u32,
    /// Upstream of the last attempt.
    pub(crate) upstream: Option<SocketAddr>,
    /// IDs written by a bulk request, as reported by the application.
    pub(crate) written: Option<HeaderValue>,
    /// The scope of the caller's idempotency keys, if the application reported one.
    pub(crate) key_scope: Option<HeaderValue>,
}

/// A routing decision and the table it is based on.
#[derive(Clone)]
pub(crate) struct Route {
    pub(crate) view: Rc<View>,
    pub(crate) target: Target,
}

impl Route {
    /// The target unit; `None` for routes without a key.
    pub(crate) fn unit(&self) -> Option<&UnitView> {
        match self.target {
            Target::Unit(unit) => Some(&self.view.units[unit]),
            Target::Application(_) | Target::Backend(_) => None,
        }
    }
}

/// The serialized request, reused across attempts.
pub(crate) struct UpstreamRequest<'r> {
    pub(crate) request: &'r ValidRequest<'r>,
    /// Request line and headers. Each attempt appends its own headers after `head_len`.
    pub(crate) head: Vec<u8>,
    pub(crate) head_len: usize,
    pub(crate) payload: Payload,
    /// True once an attempt may have been executed.
    pub(crate) unknown: bool,
}

impl RequestContext<'_> {
    /// Routes the request with the current table.
    pub(crate) fn route(&mut self, request: &ValidRequest<'_>) -> Result<Route, Problem> {
        if let Some(route) = self.route.as_ref().filter(|route| self.worker.is_current(&route.view)) {
            return Ok(route.clone());
        }
        let no_table = || problem::unavailable("This gateway has not received a routing table yet.");
        let view = self.worker.view().ok_or_else(no_table)?;
        if self.client.host.get().is_some_and(|host| view.compiled.revoked.contains(host)) {
            return Err(Problem::new(Code::Forbidden, "The caller's host was removed from the platform."));
        }
        let target = view.target(request).map_err(problem::from_rejection)?;
        if self.client.is_gateway()
            && let Target::Unit(unit) = target
        {
            // Mesh requests are never held or forwarded again; the first gateway retries.
            match view.compiled.units[unit].destination {
                Destination::Local => {}
                Destination::Hold => return Err(problem::unavailable("The unit is moving.")),
                Destination::Mesh { .. } => {
                    return Err(problem::moved("The unit's primary is on another host."));
                }
            }
        }
        let route = Route { view, target };
        self.route = Some(route.clone());
        Ok(route)
    }

    /// Rejects a request whose body cannot be read.
    pub(crate) fn bad_payload(&self, error: PayloadError) -> Response<ResponseBody> {
        self.client.linger();
        let problem = match error {
            PayloadError::TooLarge => Problem::new(
                Code::RequestTooLarge,
                format!("The body is larger than {} bytes.", self.worker.limits.body_bytes_max),
            ),
            PayloadError::TimedOut => {
                Problem::new(Code::RequestIncomplete, "The body did not arrive in time.")
            }
            PayloadError::Truncated => Problem::new(Code::RequestIncomplete, "The body is truncated."),
            PayloadError::Malformed => Problem::new(Code::RequestInvalid, "The body is malformed."),
        };
        let mut response = problem_response(&problem);
        // The rest of the body would be indistinguishable from the next request.
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        response
    }
}
