//! What the SDK needs to know of an application.

use axum::Router;
use prometheus_client::registry::Registry;

use crate::bearer::Claims;
use crate::context::UnitContext;
use crate::failure::Failure;
use crate::message::{Message, MessageOutcome};
use crate::migrate::Migration;
use crate::transaction::Transaction;
use crate::units::Unit;

/// An application on the platform.
pub trait Application: Send + Sync + 'static {
    /// Its name: what databases and logs show.
    const NAME: &'static str;

    /// Finds the key `$1` where the application keeps it itself, as what a batch has done ([`crate::Batch`]); gives a row
    /// if it is there. Unless said otherwise there is no such place.
    const KEY: &'static str = "SELECT WHERE $1::text IS NULL";

    /// Whether [`Application::unit_routes`] require a bearer token. If so, requests carry [`crate::Authenticated`] instead of a
    /// bare [`UnitContext`], and idempotency keys are scoped to the caller.
    const REQUIRES_TOKEN: bool = true;

    /// The name to which idempotency keys are scoped. It must differ between callers and be the same for all tokens of one.
    fn caller(claims: &Claims) -> String {
        claims.sub.clone()
    }

    /// Its schema, in order.
    fn migrations(&self) -> &'static [Migration];

    /// Its routes that work on units; their handlers get a [`crate::UnitContext`].
    fn unit_routes(&self) -> Router;

    /// Its OpenAPI document, served at `/openapi.json`.
    fn openapi(&self) -> utoipa::openapi::OpenApi;

    /// Takes a message from another unit: its effect, or [`Failure::Refused`], for good. Runs once per message as
    /// far as effects are concerned.
    fn receive(
        &self,
        tx: &Transaction,
        unit: &Unit,
        message: &Message,
    ) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Takes note of what a message of this unit came to: completes or compensates. Runs once per message as far
    /// as effects are concerned; it must not refuse.
    fn settle(
        &self,
        tx: &Transaction,
        message: &Message,
        outcome: &MessageOutcome,
    ) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Work of its own beside requests and messages, for one unit at its home. It runs as long as the local replica is the
    /// primary under the context's epoch and no other instance works on the unit; then it is dropped, at whatever await,
    /// and begun anew wherever the unit is at home next. What it has not committed by then has not happened.
    fn background(&self, unit: UnitContext) -> impl Future<Output = ()> + Send {
        let _ = unit;
        std::future::pending()
    }

    /// Registers metrics of its own, beside the SDK's.
    fn register(&self, metrics: &mut Registry) {
        let _ = metrics;
    }
}
