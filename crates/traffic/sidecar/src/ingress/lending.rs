//! Lends connections to the program to the host's gateway. [`dujiang_ingress::bypass`] describes the protocol.

use std::io;
use std::time::Duration;

use dujiang_ingress::bypass::{Borrower, Lender, Report, SignOfLife, Terms};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::upstream::Upstream;
use crate::context::{Context, RETRY_DELAY};

/// The age at which a bypass is recalled, so that changed bindings take effect under a constant load.
const BYPASS_AGE_MAX: Duration = Duration::from_secs(10);
const BYPASSES_MAX: usize = 4_096;

/// Lends connections until `stopping`. Then recalls all bypasses, and waits up to `drain_timeout` for their requests.
pub(super) async fn serve(
    lender: Lender,
    upstream: Upstream,
    drain_timeout: Duration,
    stopping: watch::Receiver<bool>,
) {
    let mut bypasses = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            () = stopped(stopping.clone()) => break,
            Some(result) = bypasses.join_next() => if let Ok(Err(error)) = result {
                tracing::debug!(%error, "a bypass has failed");
            },
            borrower = lender.accept() => match borrower {
                Ok(borrower) if bypasses.len() < BYPASSES_MAX => {
                    bypasses.spawn(lend(borrower, upstream.clone(), stopping.clone()));
                }
                Ok(_refused) => {}
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    sleep(RETRY_DELAY).await;
                }
            },
        }
    }

    drop(lender);
    let _ = timeout(drain_timeout, bypasses.join_all()).await;
}

pub(super) async fn stopped(mut stopping: watch::Receiver<bool>) {
    drop(stopping.wait_for(|is_stopping| *is_stopping).await);
}

async fn lend(
    borrower: Borrower,
    upstream: Upstream,
    stopping: watch::Receiver<bool>,
) -> io::Result<()> {
    let Some(terms) = terms(&upstream.0.context)? else {
        return Ok(());
    };

    // An idle connection could occupy the worker that the lent connection needs.
    upstream.0.client.close_idle();
    let program = upstream.connect().await?;
    let recall = async {
        let _ = timeout(BYPASS_AGE_MAX, stopped(stopping)).await;
    };
    borrower
        .lend(program, &terms, recall, |report| record(&upstream, report))
        .await
}

/// The terms of a new bypass; `None` if every request must pass the sidecar.
fn terms(context: &Context) -> io::Result<Option<Terms>> {
    let has_volatile_cache = context.bindings()?.cache.is_some();
    let routes = context.routes.borrow();
    // The volatile cache must know each request that still runs under an earlier epoch, even an abandoned request.
    if has_volatile_cache && !routes.is_empty() {
        return Ok(None);
    }

    let epochs = routes
        .iter()
        .map(|(unit, route)| (unit.clone(), route.epoch));
    Ok(Some(Terms {
        application: context.name.clone(),
        epochs: epochs.collect(),
    }))
}

fn record(upstream: &Upstream, report: Report) {
    for (status, count) in report.responses {
        upstream.0.metrics.record_responses(status, count);
    }

    match report.sign {
        Some(SignOfLife::Response) => upstream.0.health.record_response(),
        Some(SignOfLife::Progress) => upstream.0.health.record_progress(),
        None => {}
    }
}
