//! Request context: the unit and epoch that a request was routed under, and transactions in that unit.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{FromRequestParts, MatchedPath, Request};
use axum::middleware::Next;
use axum::response::Response;
use dujiang_types::headers::{HEADER_EPOCH, HEADER_KEY_SCOPE, HEADER_UNIT};
use dujiang_types::import::AliasTarget;
use dujiang_types::{Code, Epoch, Slot, UnitId};
use futures_util::future::BoxFuture;
use http::request::Parts;
use http::{HeaderMap, HeaderValue};
use tracing::Instrument as _;

use crate::bearer::{CallerName, Claims, token_of};
use crate::delivery::{DeliveryError, Origin, get_alias, post};
use crate::failure::Failure;
use crate::idempotency::{self, DedupTable, Reply, RequestKey, StoredResponse};
use crate::message::{Message, MessageOutcome, check_destination};
use crate::metrics::Metrics;
use crate::problem::Rejection;
use crate::trace::{self, TRACEPARENT, Trace};
use crate::transaction::{self, Mode, TransactionBody};
use crate::units::{Unit, Units};

/// The timeout of a synchronous request to another unit. It is short because the caller of [`UnitContext::call`] may
/// hold locks.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// A handler's access to the unit that a request was routed to. Handlers get it as an extractor, and use it to run
/// transactions that the database rejects if the request's epoch is outdated.
#[derive(Clone)]
pub struct UnitContext {
    pub(crate) unit: Arc<Unit>,
    pub(crate) epoch: Epoch,
    pub(crate) units: Units,
    pub(crate) metrics: Arc<Metrics>,
    key_lookup_sql: &'static str,
    gateway: Option<reqwest::Client>,
}

/// Request extension of applications that require tokens. The application's own extractor takes it and authorizes access.
/// A handler that extracts [`UnitContext`] directly fails, so it cannot skip authorization by accident.
#[derive(Clone)]
pub struct Authenticated {
    /// The claims of the request's verified access token, by which the application authorizes the caller.
    pub claims: Arc<Claims>,
    /// The handler's access to the unit that the request was routed to, under the request's epoch. Use it only after
    /// authorizing the claims.
    pub context: UnitContext,
}

/// What a handler of [`crate::Application::instance_routes`], the routes without a routing key, gets as a request
/// extension: the verified token's claims and the means to call the units. The handler must authorize the claims.
#[derive(Clone)]
pub struct InstanceContext {
    /// The claims of the request's verified access token, by which the handler must authorize the caller.
    pub claims: Arc<Claims>,
    /// The application's units as this instance knows them, so that the handler can send requests to each unit.
    pub units: Units,
    /// mTLS client for requests to other units through [`Units::mesh`].
    pub gateway: reqwest::Client,
}

/// What the SDK's request middleware and background tasks share in order to create a [`UnitContext`]: the units, the
/// metrics and the client for other units.
#[derive(Clone)]
pub(crate) struct LayerState {
    pub(crate) units: Units,
    pub(crate) metrics: Arc<Metrics>,
    /// The application's query that finds an idempotency key in its own tables, so that the key cannot be used for
    /// another request. See [`crate::Application::KEY_LOOKUP_SQL`].
    pub(crate) key_lookup_sql: &'static str,
    /// The HTTP client that sends messages and alias lookups to other units through the local gateway. It is `None` in
    /// batch tools, which cannot call other units.
    pub(crate) gateway: Option<reqwest::Client>,
}

impl LayerState {
    pub(crate) fn context(&self, unit: Arc<Unit>, epoch: Epoch) -> UnitContext {
        let Self {
            units,
            metrics,
            key_lookup_sql: key,
            gateway,
        } = self.clone();
        UnitContext {
            unit,
            epoch,
            units,
            metrics,
            key_lookup_sql: key,
            gateway,
        }
    }
}

/// The middleware that admits a request to a unit, and gives the handler its [`UnitContext`]. It requires the gateway's
/// unit and epoch headers, and a unit with a local replica. With `caller`, it also requires a valid bearer token.
pub(crate) async fn enter(
    state: &LayerState,
    caller: Option<CallerName>,
    mut request: Request,
    next: Next,
) -> Result<Response, Rejection> {
    // Rules out any difference between the gateway's and the handler's decoding of the routing key.
    if request.uri().path().contains('%') {
        return Err(Rejection::new(
            Code::RequestInvalid,
            "percent-encoded paths are not supported",
        ));
    }

    let unit: UnitId = header(request.headers(), HEADER_UNIT)?;
    let epoch: u64 = header(request.headers(), HEADER_EPOCH)?;
    let Some(unit) = state.units.unit(&unit) else {
        return Err(Failure::not_executed(
            Code::UnitMoved,
            format!("unit {unit} has no replica in this data center"),
        )
        .into());
    };

    let claims = caller
        .map(|caller| authenticate(&state.units, request.headers(), caller))
        .transpose()?;
    if let Some(error) = unit.schema_error.get() {
        return Err(Failure::unavailable(error, None).into());
    }

    if !unit.is_at_home() {
        // The gateway learned of the move before the units file was updated.
        unit.wake.notify_one();
    }

    let log = tracing::info_span!(
        "request",
        trace = trace(request.headers()),
        unit = unit.name().as_str()
    );
    let context = state.context(unit, Epoch(epoch));
    let mut key_scope = None;
    if let Some(claims) = claims {
        key_scope = HeaderValue::from_str(&claims.key_scope).ok();
        request.extensions_mut().insert(Arc::clone(&claims));
        request
            .extensions_mut()
            .insert(Authenticated { claims, context });
    } else {
        request.extensions_mut().insert(context);
    }

    let mut response = traced(request, next, log).await;
    if let Some(scope) = key_scope {
        response.headers_mut().insert(HEADER_KEY_SCOPE, scope);
    }

    Ok(response)
}

pub(crate) fn authenticate(
    units: &Units,
    headers: &HeaderMap,
    caller: CallerName,
) -> Result<Arc<Claims>, Rejection> {
    let token = token_of(headers)?;
    let Some(verifier) = units.verifier() else {
        let detail = "the application has no issuer keys yet; check its token issuer in the platform manifest";
        return Err(Rejection::new(Code::TokenInvalid, detail));
    };
    Ok(verifier.verify(token, jsonwebtoken::get_current_timestamp(), caller)?)
}

async fn traced(request: Request, next: Next, log: tracing::Span) -> Response {
    let Some(sampled) = Trace::from_headers(request.headers()) else {
        return next.run(request).instrument(log).await;
    };

    let span = sampled.begin();
    let path = request
        .extensions()
        .get::<MatchedPath>()
        .map_or("", MatchedPath::as_str);
    let name = format!("{} {path}", request.method());
    let response = trace::within(
        vec![span.context],
        next.run(request).instrument(log.clone()),
    )
    .await;
    log.in_scope(|| span.end(&name));

    response
}

/// The trace ID from `traceparent`, which gateways always set.
fn trace(headers: &HeaderMap) -> Option<&str> {
    headers.get(TRACEPARENT)?.to_str().ok()?.split('-').nth(1)
}

fn header<T: std::str::FromStr>(headers: &HeaderMap, name: &'static str) -> Result<T, Rejection> {
    let value = headers
        .get(name)
        .and_then(|value| value.to_str().ok())
        .and_then(|text| text.parse().ok());
    value.ok_or_else(|| {
        Rejection::new(
            Code::RequestInvalid,
            format!("the header {name} is missing or invalid; send the request through a gateway"),
        )
    })
}

impl<S: Sync> FromRequestParts<S> for UnitContext {
    type Rejection = Rejection;
    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Rejection> {
        let context = parts.extensions.get::<Self>().cloned();
        context.ok_or_else(|| {
            Rejection::new(
                Code::Internal,
                "the route lacks the unit layer, or skips authorization",
            )
        })
    }
}

impl UnitContext {
    /// The unit in whose database this context runs its transactions.
    pub fn unit(&self) -> &Unit {
        &self.unit
    }

    /// All units of the application that this instance knows, and not only the unit of this context.
    pub fn units(&self) -> &Units {
        &self.units
    }

    /// The unit's epoch under which the request was routed. The database rejects this context's transactions once the
    /// unit has another epoch, as after a move or a failover.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Checks that this unit owns `slot`, the group of routing keys that a request concerns. Otherwise reloads the
    /// units file and checks again, and then fails with `unit.moved`, which indicates a stale routing table and makes
    /// the gateway retry.
    pub fn require(&self, slot: Slot) -> Result<(), Failure> {
        if self.unit.owns(slot) {
            return Ok(());
        }

        // The units file may be the stale side.
        if let Err(error) = self.units.refresh() {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "cannot reload the units file"
            );
        }

        if self
            .units
            .unit(self.unit.name())
            .is_some_and(|unit| unit.owns(slot))
        {
            return Ok(());
        }

        let detail = format!("{} does not own slot {}", self.unit.name(), slot.get());
        Err(Failure::not_executed(Code::UnitMoved, detail))
    }

    // The transaction methods box their futures. Otherwise the compiler proves the entire database client `Send` several
    // times for each HTTP handler, which doubles an application's compile time.

    /// Runs `work` in a read-only transaction on the unit's database, and returns its output once all that it has read
    /// is proven to be replicated. The database rejects the transaction if the request's epoch is outdated.
    pub fn read<'a, W: TransactionBody>(
        &'a self,
        work: &'a W,
    ) -> BoxFuture<'a, Result<W::Output, Failure>> {
        Box::pin(transaction::run(
            &self.unit,
            self.epoch,
            Mode::Read,
            &self.metrics,
            work,
        ))
    }

    /// Runs `work` in a transaction on the unit's database, and returns its output once the commit is proven to be
    /// replicated. Runs `work` again after a conflict. The database rejects the transaction if the request's epoch is
    /// outdated.
    ///
    /// For writes that clients can retry, use [`UnitContext::once`].
    pub fn write<'a, W: TransactionBody>(
        &'a self,
        work: &'a W,
    ) -> BoxFuture<'a, Result<W::Output, Failure>> {
        Box::pin(async move {
            let result =
                transaction::run(&self.unit, self.epoch, Mode::Write, &self.metrics, work).await;
            self.count_unknown(result)
        })
    }

    /// Runs an idempotent write: commits `work` at most once per idempotency key, and replays the stored response to
    /// retries. Rejections are stored too, except `identity.forbidden`. A different request with the same key is
    /// rejected.
    pub fn once<'a, W: TransactionBody<Output = StoredResponse>>(
        &'a self,
        key: &'a RequestKey,
        work: &'a W,
    ) -> BoxFuture<'a, Result<Reply, Failure>> {
        Box::pin(async move {
            let table = DedupTable::for_clients(self.key_lookup_sql);
            let reply =
                idempotency::once(&self.unit, self.epoch, &self.metrics, &table, key, work).await;
            self.count_unknown(reply)
        })
    }

    /// Delivers a message immediately, without the outbox, and returns its outcome.
    ///
    /// The message takes effect even if the caller's transaction does not commit, and possibly even if this method
    /// fails. The message must therefore be harmless by itself, like a reservation.
    pub async fn call(&self, message: &Message) -> Result<MessageOutcome, Failure> {
        let body =
            serde_json::to_string(message).map_err(|error| Failure::internal(error.to_string()))?;
        await_other_unit(post(
            self.gateway()?,
            &self.units,
            self.origin(None),
            message.id,
            &message.to,
            body,
            Trace::current(),
        ))
        .await
    }

    /// Looks up whether an alias, such as a legacy account number, belongs to a routing key of the application or to
    /// the legacy system. Use this for an alias in a request's body, where gateways do not resolve it. Fails as not
    /// executed if the unit that the alias hashes to does not answer within two seconds.
    pub async fn resolve_alias(&self, alias: &str) -> Result<AliasTarget, Failure> {
        check_destination(alias)?;
        await_other_unit(get_alias(self.gateway()?, &self.units, alias)).await
    }

    pub(crate) fn origin(&self, deadline_s: Option<u64>) -> Origin {
        Origin {
            sender: format!("{}/{}", self.unit.name(), self.epoch),
            deadline_s,
        }
    }

    fn gateway(&self) -> Result<&reqwest::Client, Failure> {
        self.gateway
            .as_ref()
            .ok_or_else(|| Failure::internal("only a server can call other units"))
    }

    pub(crate) fn count_unknown<T>(&self, result: Result<T, Failure>) -> Result<T, Failure> {
        if matches!(result, Err(Failure::Unknown { .. })) {
            self.metrics.unknown.inc();
        }
        result
    }
}

async fn await_other_unit<T>(
    response: impl Future<Output = Result<T, DeliveryError>>,
) -> Result<T, Failure> {
    let outcome = tokio::time::timeout(CALL_TIMEOUT, response)
        .await
        .ok()
        .and_then(Result::ok);
    outcome.ok_or_else(|| {
        Failure::not_executed(
            Code::Overloaded,
            "another unit that the request needs is unavailable",
        )
    })
}
