//! Ends a request in flight when a new routing table no longer permits it.

use dujiang_routing::CompiledTable;
use dujiang_types::headers::HEADER_SENDER;
use dujiang_types::{Code, Problem};

use crate::downstream::ClientState;
use crate::message::sanitize::ValidRequest;
use crate::problem;
use crate::telemetry::calls::StreamGrant;
use crate::worker::Worker;

/// Resolves with a refusal once a new routing table revokes the request's grant, or shows that the request is an outbox
/// message that may have been discarded.
///
/// This future becomes ready before the worker reports the new table. If the caller polls it first, no further byte of
/// the request is sent after that report. A restore relies on this guarantee.
pub(crate) async fn revoked(
    worker: &Worker,
    client: &ClientState,
    request: &ValidRequest<'_>,
    grant: Option<&StreamGrant>,
) -> Problem {
    if grant.is_none() && request.text(HEADER_SENDER).is_none() {
        return std::future::pending().await;
    }

    loop {
        worker.changed.notified().await;
        let Some(view) = worker.view() else { continue };

        if grant.is_some_and(|grant| grant.is_revoked(&view.compiled)) {
            return Problem::new(Code::Forbidden, "The caller's access was revoked.");
        }
        if let Err(problem) = check_sender(client, &view.compiled, request) {
            return problem;
        }
    }
}

/// Refuses an outbox message between units if its sending unit is closed or has a later epoch, because a restore or a
/// failover may have discarded the commit that wrote the message. Any other request passes. If that commit survives,
/// the unit's next relay sends the message again.
pub(crate) fn check_sender(
    client: &ClientState,
    table: &CompiledTable,
    request: &ValidRequest<'_>,
) -> Result<(), Problem> {
    let caller = client.application.get();
    if caller.is_none() && !client.is_gateway() {
        return Ok(());
    }
    let Some(sender) = request.text(HEADER_SENDER) else {
        return Ok(());
    };

    let (unit, epoch) = sender.split_once('/').unwrap_or_default();
    let is_current = table.units.iter().any(|route| {
        // An application learns nothing about the units of others.
        route.unit.as_str() == unit
            && !route.is_closed
            && caller
                .is_none_or(|id| table.applications[route.application].id.as_str() == id.as_str())
            && epoch
                .parse::<u64>()
                .is_ok_and(|epoch| epoch >= route.epoch.0)
    });

    if is_current {
        Ok(())
    } else {
        Err(problem::unavailable(
            "The message's sender is closed, or has a later epoch.",
        ))
    }
}
