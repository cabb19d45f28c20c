//! The unit and epoch a request was routed under.

use std::sync::Arc;

use axum::extract::{FromRequestParts, MatchedPath, Request};
use axum::middleware::Next;
use axum::response::Response;
use dujiang_types::api::{HEADER_EPOCH, HEADER_KEY_SCOPE, HEADER_UNIT};
use dujiang_types::{Code, Epoch, Slot, UnitId};
use http::request::Parts;
use http::{HeaderMap, HeaderValue};
use tracing::Instrument as _;

use crate::bearer::{CallerName, Claims, token_of};
use crate::failure::Failure;
use crate::idempotency::{self, Outcome, Register, Reply, RequestKey};
use crate::metrics::Metrics;
use crate::problem::Rejection;
use crate::trace::{self, TRACEPARENT, Trace};
use crate::transaction::{self, Mode, Work};
use crate::units::{Unit, Units};

/// Where a request belongs: extractor of every handler that touches a unit's data.
#[derive(Clone)]
pub struct UnitContext {
    pub(crate) unit: Arc<Unit>,
    pub(crate) epoch: Epoch,
    pub(crate) units: Units,
    pub(crate) metrics: Arc<Metrics>,
    key: &'static str,
}

/// Request extension of applications that require tokens. The application's own extractor takes it and authorizes access.
/// A handler that extracts [`UnitContext`] directly fails, so it cannot skip authorization by accident.
#[derive(Clone)]
pub struct Authenticated {
    /// The claims of the verified token.
    pub claims: Arc<Claims>,
    /// The unit and epoch of the request.
    pub context: UnitContext,
}

/// What the layer needs.
#[derive(Clone)]
pub(crate) struct Surroundings {
    pub(crate) units: Units,
    pub(crate) metrics: Arc<Metrics>,
    /// See [`crate::Application::KEY`].
    pub(crate) key: &'static str,
}

impl Surroundings {
    /// A unit under an epoch.
    pub(crate) fn context(&self, unit: Arc<Unit>, epoch: Epoch) -> UnitContext {
        let Self { units, metrics, key } = self.clone();
        UnitContext { unit, epoch, units, metrics, key }
    }
}

/// Around the routes of units: refuses what did not come through a gateway or is not for a unit known here.
/// With `caller`, the request also needs a valid bearer token.
pub(crate) async fn enter(
    surroundings: &Surroundings,
    caller: Option<CallerName>,
    mut request: Request,
    next: Next,
) -> Result<Response, Rejection> {
    // A gateway computes the slot from the path's bytes, we from the decoded key: they must not differ.
    if request.uri().path().contains('%') {
        return Err(Rejection::new(Code::RequestInvalid, "percent-encoding is not used in these paths"));
    }
    let unit: UnitId = header(request.headers(), HEADER_UNIT)?;
    let epoch: u64 = header(request.headers(), HEADER_EPOCH)?;
    let Some(unit) = surroundings.units.unit(&unit) else {
        return Err(Failure::not_done(Code::UnitMoved, format!("no unit {unit} is known here")).into());
    };
    let claims =
        caller.map(|caller| authenticate(&surroundings.units, request.headers(), caller)).transpose()?;
    if !unit.is_at_home() {
        // Gateways lead requests to the unit's home: it has come here, and the units file does not say so yet.
        unit.wake.notify_one();
    }
    let log = tracing::info_span!("request", trace = trace(request.headers()), unit = %unit.name());
    let context = surroundings.context(unit, Epoch(epoch));
    let mut key_scope = None;
    if let Some(claims) = claims {
        key_scope = HeaderValue::from_str(&claims.key_scope).ok();
        request.extensions_mut().insert(Arc::clone(&claims));
        request.extensions_mut().insert(Authenticated { claims, context });
    } else {
        request.extensions_mut().insert(context);
    }
    let mut response = traced(request, next, log).await;
    if let Some(scope) = key_scope {
        response.headers_mut().insert(HEADER_KEY_SCOPE, scope);
    }
    Ok(response)
}

fn authenticate(units: &Units, headers: &HeaderMap, caller: CallerName) -> Result<Arc<Claims>, Rejection> {
    let token = token_of(headers)?;
    let Some(verifier) = units.verifier() else {
        let detail =
            "the application has no issuer keys yet; check its token issuer in the platform manifest";
        return Err(Rejection::new(Code::TokenInvalid, detail));
    };
    Ok(verifier.verify(token, jsonwebtoken::get_current_timestamp(), caller)?)
}

async fn traced(request: Request, next: Next, log: tracing::Span) -> Response {
    let Some(sampled) = Trace::sent(request.headers()) else {
        return next.run(request).instrument(log).await;
    };
    let span = sampled.begin();
    let path = request.extensions().get::<MatchedPath>().map_or("", MatchedPath::as_str);
    let name = format!("{} {path}", request.method());
    let response = trace::within(vec![span.own], next.run(request).instrument(log.clone())).await;
    log.in_scope(|| span.end(&name));
    response
}

/// The trace a request belongs to: the second part of its `traceparent`, which gateways make if a client sends none.
fn trace(headers: &HeaderMap) -> Option<&str> {
    headers.get(TRACEPARENT)?.to_str().ok()?.split('-').nth(1)
}

fn header<T: std::str::FromStr>(headers: &HeaderMap, name: &'static str) -> Result<T, Rejection> {
    let value = headers.get(name).and_then(|value| value.to_str().ok()).and_then(|text| text.parse().ok());
    value.ok_or_else(|| {
        Rejection::new(
            Code::RequestInvalid,
            format!("{name} is missing or wrong: send the request to a gateway"),
        )
    })
}

impl<S: Sync> FromRequestParts<S> for UnitContext {
    type Rejection = Rejection;
    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Rejection> {
        let context = parts.extensions.get::<Self>().cloned();
        context.ok_or_else(|| {
            Rejection::new(Code::Internal, "the route lacks the unit layer, or skips authorization")
        })
    }
}

impl UnitContext {
    /// The unit.
    pub fn unit(&self) -> &Unit {
        &self.unit
    }

    /// All units the instance knows.
    pub fn units(&self) -> &Units {
        &self.units
    }

    /// The epoch the request was routed under.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Refuses a key whose slot the unit does not own: it was routed by an older table.
    pub fn require(&self, slot: Slot) -> Result<(), Failure> {
        if self.unit.owns(slot) {
            return Ok(());
        }
        // Ours may be the older one.
        if let Err(error) = self.units.refresh() {
            tracing::warn!(error = &error as &dyn std::error::Error, "units file");
        }
        if self.units.unit(self.unit.name()).is_some_and(|unit| unit.owns(slot)) {
            return Ok(());
        }
        let detail = format!("{} does not own slot {}", self.unit.name(), slot.get());
        Err(Failure::not_done(Code::UnitMoved, detail))
    }

    /// Runs the work in a read-only transaction: one snapshot of the unit under the request's epoch.
    pub async fn read<W: Work>(&self, work: &W) -> Result<W::Output, Failure> {
        transaction::run(&self.unit, self.epoch, Mode::Read, &self.metrics, work).await
    }

    /// Runs the work in a transaction under the request's epoch and commits it.
    ///
    /// For writes a client can retry use [`UnitContext::once`].
    pub async fn write<W: Work>(&self, work: &W) -> Result<W::Output, Failure> {
        let done = transaction::run(&self.unit, self.epoch, Mode::Write, &self.metrics, work).await;
        self.count_unknown(done)
    }

    /// Runs the work at most once for this key, and answers every repetition with the first outcome. A refusal is
    /// an outcome as well. A denial (`identity.forbidden`) is not recorded.
    pub async fn once<W: Work<Output = Outcome>>(
        &self,
        key: &RequestKey,
        work: &W,
    ) -> Result<Reply, Failure> {
        let register = Register::of_clients(self.key);
        let reply = idempotency::once(&self.unit, self.epoch, &self.metrics, &register, key, work).await;
        self.count_unknown(reply)
    }

    pub(crate) fn count_unknown<T>(&self, result: Result<T, Failure>) -> Result<T, Failure> {
        if matches!(result, Err(Failure::Unknown { .. })) {
            self.metrics.unknown.inc();
        }
        result
    }
}
