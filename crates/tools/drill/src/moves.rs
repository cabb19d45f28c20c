//! The planned moves scenario: moves a unit repeatedly and measures how long each cutover holds writes.

use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;

use dujiang_api::operation::{Operation, OperationState};
use dujiang_api::status::Status;
use dujiang_hooks::journal::{self, Line, Outcome, now_us};
use dujiang_hooks::protocol::WorkloadRequest;
use dujiang_hooks::summary::milliseconds;
use dujiang_service::retry::Retry;
use dujiang_types::{DcId, Failure, UnitId};
use tokio::time::Instant;

use crate::context::{DrillContext, WAIT_TIMEOUT};
use crate::health::{ClientExt as _, Goal};
use crate::report::MoveOutcome;

/// The target of a drill of planned moves, in milliseconds. The drill takes the longest time that a write was held in
/// each move, and compares the median of these times with the target.
const HOLD_LIMIT_MS: f64 = 500.0;
/// How many times a drill retries a planned move before the drill fails. A move that cannot drain in time is aborted
/// without effect.
const RETRIES_MAX: u32 = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) async fn run(
    context: &mut DrillContext<'_>,
    operation: &mut Operation,
    before: &Status,
    unit: &UnitId,
    count: u32,
) -> Result<(), Failure> {
    let resource = &before.units[unit].unit;
    let mut home = &resource.status.home;
    let targets = resource
        .spec
        .replicas
        .iter()
        .cycle()
        .skip_while(|dc| **dc != resource.status.home)
        .skip(1);

    let mut notification = Some(WorkloadRequest::AfterFault);
    for (number, to) in (1..=count).zip(targets) {
        context.event(
            operation,
            "moving",
            &format!("move {number} of {count}: {unit} from {home} to {to}"),
        );

        let requested_us = now_us();
        let mut aborted = 0;
        while let Err(failure) = move_once(context, unit, to, &mut notification).await {
            aborted += 1;
            if aborted > RETRIES_MAX {
                return Err(Failure::because(
                    format!("the move of {unit} to {to} failed"),
                    &failure,
                ));
            }

            (context.progress)(failure.message());
            context.sleep_until(Instant::now() + context.duration).await;
        }

        context
            .report
            .moves
            .push(unmeasured(home, to, (requested_us, now_us()), aborted));
        home = to;
        context
            .wait_for(WAIT_TIMEOUT, |status| Goal::Healthy.unmet(status))
            .await?;
        context.sleep_until(Instant::now() + context.duration).await;

        if context.options.cancel.is_cancelled() {
            break;
        }
    }

    Ok(())
}

async fn move_once(
    context: &mut DrillContext<'_>,
    unit: &UnitId,
    to: &DcId,
    notification: &mut Option<WorkloadRequest>,
) -> Result<(), Failure> {
    let name = context.client.request_move(unit, to).await?.metadata.name;
    if let Some(request) = notification.take() {
        context.notify_workload(request).await?;
    }

    let mut retry = Retry::every(POLL_INTERVAL).within(WAIT_TIMEOUT);
    loop {
        // The move continues across a restart of the control plane.
        if let Ok(Operation { status, .. }) = context.client.operation(&name).await {
            if status.state == OperationState::Succeeded {
                return Ok(());
            }
            if status.state.is_unsuccessful() {
                return Err(Failure::failed(
                    status.events.last().map_or("", |event| &event.reason),
                ));
            }
        }

        if !retry.pause().await {
            return Err(Failure::failed(format!(
                "{name} did not finish within {} s",
                WAIT_TIMEOUT.as_secs()
            )));
        }
    }
}

fn unmeasured(from: &DcId, to: &DcId, interval_us: (u64, u64), aborted: u32) -> MoveOutcome {
    let from = from.clone();
    let to = to.clone();
    let duration_ms = elapsed_ms(interval_us.0, interval_us.1);
    MoveOutcome {
        from,
        to,
        interval_us,
        duration_ms,
        longest_hold_ms: 0.0,
        longest_gap_ms: 0.0,
        failed_requests: 0,
        aborted,
    }
}

/// Computes each move's longest hold, longest write gap and failed requests from the workload's journal, and stores
/// them in the report.
pub(crate) fn measure(context: &mut DrillContext<'_>, unit: &UnitId) -> Result<(), Failure> {
    let report = &mut context.report;
    measure_holds(
        &context.options.journal,
        &context.run,
        unit,
        &mut report.moves,
    )?;
    report.median_hold_ms = median(
        report
            .moves
            .iter()
            .map(|outcome| outcome.longest_hold_ms)
            .collect(),
    );
    report.limit_ms = Some(HOLD_LIMIT_MS);

    Ok(())
}

fn measure_holds(
    path: &Path,
    run: &str,
    unit: &UnitId,
    moves: &mut [MoveOutcome],
) -> Result<(), Failure> {
    let mut first_sent_us = HashMap::new();
    let mut last_write_us = None::<u64>;
    journal::scan(path, |line| match line {
        Line::Sent(sent) if sent.key.starts_with(run) && sent.unit == *unit && sent.write => {
            first_sent_us.entry(sent.key).or_insert(sent.at_us);
        }
        Line::Ended(ended) if ended.key.starts_with(run) => {
            let write = if matches!(ended.outcome, Outcome::Acknowledged(_)) {
                first_sent_us.get(&ended.key)
            } else {
                None
            };
            for outcome in &mut *moves {
                let (start_us, end_us) = outcome.interval_us;
                let overlap_ms = |from_us| {
                    (from_us <= end_us && ended.at_us >= start_us)
                        .then(|| elapsed_ms(from_us, ended.at_us))
                };
                outcome.failed_requests +=
                    u64::from(overlap_ms(ended.sent_us).is_some() && ended.outcome.is_failure());

                if let Some(sent_us) = write {
                    outcome.longest_hold_ms = outcome
                        .longest_hold_ms
                        .max(overlap_ms(*sent_us).unwrap_or(0.0));
                    outcome.longest_gap_ms = outcome
                        .longest_gap_ms
                        .max(last_write_us.and_then(overlap_ms).unwrap_or(0.0));
                }
            }

            last_write_us = last_write_us.max(write.map(|_| ended.at_us));
        }
        _ => {}
    })
}

fn elapsed_ms(from_us: u64, until_us: u64) -> f64 {
    milliseconds(Duration::from_micros(until_us.saturating_sub(from_us)))
}

fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_unstable_by(f64::total_cmp);
    Some(f64::midpoint(
        values[values.len().checked_sub(1)? / 2],
        values[values.len() / 2],
    ))
}

#[cfg(test)]
mod tests {
    use dujiang_hooks::journal::JournalWriter;
    use dujiang_hooks::testing::{acknowledged, attempt, unknown};

    use super::*;

    #[test]
    fn computes_median() {
        assert_eq!(
            [vec![3.0, 1.0, 2.0], vec![4.0, 1.0, 2.0, 3.0], vec![]].map(median),
            [Some(2.0), Some(2.5), None]
        );
    }

    #[test]
    fn attributes_holds_to_overlapping_move() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let journal = JournalWriter::open(file.path(), "r", 1).unwrap();
        for (key, times_ms, outcome) in [
            ("r-0", (0, 900), acknowledged()),
            ("r-1", (990, 995), acknowledged()),
            ("r-2", (1_010, 1_310), acknowledged()),
            ("r-3", (1_050, 1_315), acknowledged()),
            ("r-4", (5_000, 5_100), unknown()),
        ] {
            for line in attempt(key, 1, (times_ms.0 * 1000, times_ms.1 * 1000), outcome) {
                journal.write(&line).unwrap();
            }
        }

        let dc = DcId::new("a").unwrap();
        let mut moves = [(1_000_000, 1_300_000), (5_050_000, 5_200_000)]
            .map(|interval| unmeasured(&dc, &dc, interval, 0));
        measure_holds(
            file.path(),
            "r",
            &UnitId::new("unit-1").unwrap(),
            &mut moves,
        )
        .unwrap();
        assert!((moves[0].longest_hold_ms - 300.0).abs() < 0.1, "{moves:?}");
        assert!((moves[0].longest_gap_ms - 315.0).abs() < 0.1, "{moves:?}");
        assert_eq!((moves[0].failed_requests, moves[1].failed_requests), (0, 1));
        assert!(moves[1].longest_hold_ms < 0.1);
    }
}
