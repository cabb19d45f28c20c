//! Prints the results of drills, plans and readiness checks, and maps them to the exit status.

use std::path::Path;

use dujiang_drill::Report;
use dujiang_drill::plan::{Plan, StepResult};
use dujiang_drill::readiness::{Candidate, ReadinessReport};
use dujiang_hooks::summary::Summary;
use dujiang_types::{DcId, Failure};
use serde_json::json;

use crate::output::{self, Format, Paint};
use crate::table::{Cell, Table, Tone};

pub(super) fn report(report: &Report, strict: bool, format: Format) -> Result<(), Failure> {
    let status = exit_status(if strict {
        report.is_within_limits()
    } else {
        report.passed()
    });
    if format == Format::Json {
        return output::json(report).and(status);
    }

    let paint = Paint::stdout();
    let killed = if report.killed == 0 {
        String::new()
    } else {
        format!(": {} processes killed", report.killed)
    };
    output::line(paint.bold(format_args!(
        "{}{killed} (timing profile {})\n",
        report.subject, report.timing
    )))?;

    unit_tables(report)?;
    table(&Summary::HEADINGS, with_worst_gap(&report.load).rows())?;

    let measurements = report.measurements().into_iter().map(|measurement| {
        let amount = |value: f64| format!("{} {}", (value * 10.0).round() / 10.0, measurement.unit);
        let value = Cell::new(
            amount(measurement.value),
            if measurement.is_within() {
                Tone::Plain
            } else {
                Tone::Bad
            },
        );

        [
            measurement.name.as_str().into(),
            value,
            measurement.limit.map_or("-".to_owned(), amount).into(),
        ]
    });

    table(&["MEASUREMENT", "VALUE", "LIMIT"], measurements)?;
    report
        .verification
        .notes
        .iter()
        .try_for_each(output::line)?;
    report
        .problems()
        .try_for_each(|problem| output::line(paint.red(problem)))?;
    output::line(match (report.passed(), report.is_within_limits()) {
        (true, true) => paint.green(report.conclusion()),
        (true, false) => paint.yellow(report.conclusion()),
        (false, _) => paint.red(format_args!("the drill failed: {}", report.conclusion())),
    })?;

    evidence(report.evidence.as_deref()).and(status)
}

/// Gives the total the longest write gap of any unit. The gap of all units together hides an outage while any other
/// unit still serves.
fn with_worst_gap(load: &Summary) -> Summary {
    let gaps = load.units.values().map(|unit| unit.longest_gap_ms);
    let mut shown = load.clone();
    shown.total.longest_gap_ms = gaps.fold(load.total.longest_gap_ms, f64::max);
    shown
}

/// Prints the per-unit tables of a drill report: the writes during the fault, the moves, and what blocked an automatic
/// failover.
fn unit_tables(report: &Report) -> Result<(), Failure> {
    let home = |dc: &Option<DcId>| dc.as_ref().map_or("-", DcId::as_str).to_owned();
    let units = report.units.iter().map(|(name, unit)| {
        let failed = format!("{} + {}", unit.failed_in_flight, unit.failed_otherwise);
        let gap = format!("{:.1}", unit.recovery_gap_ms);
        [
            name.to_string(),
            home(&unit.home_before),
            home(&unit.home_after),
            unit.acknowledged.to_string(),
            failed,
            gap,
        ]
    });

    table(
        &[
            "UNIT",
            "HOME BEFORE",
            "HOME AFTER",
            "WRITES IN FAULT",
            "FAILED IN FLIGHT + OTHER",
            "REJOIN GAP MS",
        ],
        units,
    )?;

    let moves = report.moves.iter().map(|outcome| {
        let [duration, gap] =
            [outcome.duration_ms, outcome.longest_gap_ms].map(|ms| format!("{ms:.1}"));
        [
            outcome.from.to_string(),
            outcome.to.to_string(),
            duration,
            gap,
            outcome.failed_requests.to_string(),
            outcome.aborted.to_string(),
        ]
    });

    table(
        &[
            "FROM",
            "TO",
            "DURATION MS",
            "WRITE GAP MS",
            "FAILED REQUESTS",
            "ABORTED",
        ],
        moves,
    )?;

    let losses = report.losses.iter().map(|(name, loss)| {
        [
            name.to_string(),
            home(&loss.home_after),
            loss.blocked_by.clone(),
        ]
    });
    table(
        &["UNIT", "HOME AFTER", "AUTOMATIC FAILOVER BLOCKED BY"],
        losses,
    )
}

pub(super) fn readiness(report: ReadinessReport, format: Format) -> Result<(), Failure> {
    if format == Format::Json {
        output::json(&report)?;
    } else {
        table(
            &[
                "UNIT",
                "DATA CENTER",
                "STATE",
                "COPY",
                "PROMOTION",
                "FAILED CHECKS",
            ],
            report.candidates.iter().map(Candidate::row),
        )?;

        let paint = Paint::stdout();
        output::line(if report.ready {
            paint.green(&report.conclusion)
        } else {
            paint.red(&report.conclusion)
        })?;
        evidence(report.evidence.as_deref())?;
    }
    report.evidence_error.map_or(exit_status(report.ready), Err)
}

pub(super) fn plan(plan: &Plan, format: Format) -> Result<(), Failure> {
    let steps: Vec<_> = plan.steps.iter().map(ToString::to_string).collect();
    if format == Format::Json {
        return output::json(&json!({"name": plan.name, "steps": steps}));
    }

    output::line(&plan.name)?;
    (1_u32..)
        .zip(steps)
        .try_for_each(|(number, step)| output::line(format_args!("{number:>3}  {step}")))
}

pub(super) fn plan_results(
    plan: &Plan,
    results: &[StepResult],
    format: Format,
) -> Result<(), Failure> {
    let passed = results.iter().all(StepResult::passed);
    if format == Format::Json {
        output::json(&json!({"name": plan.name, "passed": passed, "steps": results}))?;
    } else {
        let rows = results.iter().map(
            |StepResult {
                 step,
                 outcome,
                 reason,
                 evidence,
             }| {
                [
                    step.as_str(),
                    outcome,
                    evidence.as_deref().and_then(Path::to_str).unwrap_or("-"),
                    reason.as_deref().unwrap_or("-"),
                ]
            },
        );
        table(&["STEP", "OUTCOME", "EVIDENCE", "REASON"], rows)?;
    }

    exit_status(passed)
}

/// Prints a table and a blank line, or nothing if there are no rows.
fn table<C: Into<Cell>>(
    headings: &[&str],
    rows: impl Iterator<Item = impl IntoIterator<Item = C>>,
) -> Result<(), Failure> {
    let mut table = Table::new(headings);
    let mut rows = rows.peekable();
    if rows.peek().is_none() {
        return Ok(());
    }

    rows.for_each(|row| table.row(row.into_iter().map(Into::into)));
    table.print()?;
    output::line("")
}

fn evidence(page: Option<&Path>) -> Result<(), Failure> {
    page.map_or(Ok(()), |page| {
        output::line(format_args!("evidence: {}", page.display()))
    })
}

fn exit_status(passed: bool) -> Result<(), Failure> {
    if passed {
        Ok(())
    } else {
        Err(Failure::silent(1))
    }
}
