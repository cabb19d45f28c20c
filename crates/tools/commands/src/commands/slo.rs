//! `dujiang slo`: service level objectives and remaining error budgets per unit.

use std::collections::BTreeMap;

use dujiang_api::telemetry::SLO_WINDOW_DAYS;
use dujiang_api::unit::UnitSpec;
use dujiang_types::Failure;
use dujiang_types::scope::name_of;
use serde::Serialize;

use super::query::{Labels, instant};
use crate::context::Context;
use crate::output::{self, Format, Paint};
use crate::table::{Cell, Table, Tone};

/// Show service level objectives and remaining error budgets
#[derive(Debug, clap::Args)]
#[command(after_help = "\
An application's `slo` sets its availability and latency targets.
Both are evaluated per unit over the last 14 days, as a sum over all gateways.
Each host counts its own requests, and wrong counts can dilute the sum. WORST GATEWAY shows the host with the lowest result.

Examples:
  dujiang slo
  dujiang slo -o json")]
pub struct Args {
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// A row of `dujiang slo`: one service level objective (availability or latency) of one unit, with its target, its
/// measured value and the remaining error budget.
#[derive(Debug, Serialize, PartialEq)]
struct SloStatus {
    unit: String,
    application: String,
    /// Which service level objective this row describes: `availability` or `latency`.
    objective: String,
    /// The time in seconds within which a request must be answered to count as good; `None` for an availability
    /// objective.
    threshold_s: Option<f64>,
    /// The fraction of requests that must be good, such as 0.999.
    target: f64,
    /// The measured fraction of the unit's requests that met the objective; `None` if the unit had no requests.
    actual: Option<f64>,
    /// The fraction of the error budget, the bad requests that the target allows, that is still unused. Negative when
    /// the budget is overspent, and `None` without traffic.
    budget_remaining: Option<f64>,
    /// The gateway with the lowest result, and the same among the samples of each collector outside the control hosts.
    /// Empty without traffic. No host can improve or displace a result that another source has reported.
    worst_gateways: Vec<GatewayResult>,
}

/// The fraction of a unit's requests that met an objective at the gateway of one host.
#[derive(Debug, Serialize, PartialEq)]
struct GatewayResult {
    host: String,
    actual: f64,
    /// False if a collector outside the control hosts has supplied the samples.
    is_verified: bool,
}

/// Prints each unit's service level objectives, with the measured values and the remaining error budget.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let client = context.client()?;
    let error_ratio = |prefix: &str| {
        let sum = |rate: &str| format!("sum_over_time({prefix}{rate}:rate2m[{SLO_WINDOW_DAYS}d])");
        let errors = sum("slo_errors");
        let requests = sum("requests");
        format!("{errors} / ignoring (objective) group_left {requests}")
    };
    let total = error_ratio("unit:");
    // The comparison drops the NaN of a gateway without requests.
    let worst = format!(
        "topk by (unit, objective, dujiang_collector) (1, clamp_max({} >= 0, 1))",
        error_ratio("unit:gateway_")
    );
    let target = "max by (unit, application, objective, le) (dujiang_slo_target_ratio)";

    let queries = async {
        tokio::try_join!(
            instant(&client, target),
            instant(&client, &total),
            instant(&client, &worst)
        )
    };
    let (target, total, worst) = context.block_on(queries)?;
    let mut statuses = evaluate(target, &total, &worst);

    // Metrics are labeled with ids, and cover every scope that the user may read.
    let units = context.call(client.resources::<UnitSpec>().list(None))?;
    let paths: BTreeMap<&str, String> = units.iter().map(|unit| (unit.id(), unit.path())).collect();
    statuses.retain(|status| paths.contains_key(status.unit.as_str()));
    for status in &mut statuses {
        status.unit = paths[status.unit.as_str()].clone();
        status.application = name_of(&status.application).to_owned();
    }

    if args.output == Format::Json {
        output::json(&statuses)
    } else {
        output::text(&render(&statuses))
    }
}

/// Joins each target with the error ratios of its unit and objective: of all gateways, and of the worst gateways.
fn evaluate(
    target: Vec<(Labels, f64)>,
    error_ratio: &[(Labels, f64)],
    worst: &[(Labels, f64)],
) -> Vec<SloStatus> {
    let of = |labels: &Labels, name: &str| labels.get(name).cloned().unwrap_or_default();
    let key = |labels: &Labels| (of(labels, "unit"), of(labels, "objective"));
    let error_ratio: BTreeMap<_, f64> = error_ratio
        .iter()
        .map(|(labels, ratio)| (key(labels), *ratio))
        .collect();
    let worst_gateways = |target: &Labels| {
        let matching = worst
            .iter()
            .filter(|(labels, _)| key(labels) == key(target));
        let mut results: Vec<_> = matching
            .map(|(labels, ratio)| GatewayResult {
                host: of(labels, "host"),
                actual: 1.0 - ratio,
                is_verified: !labels.contains_key("dujiang_collector"),
            })
            .collect();
        results.sort_by(|left, right| left.actual.total_cmp(&right.actual));
        results
    };

    let mut statuses: Vec<SloStatus> = target
        .into_iter()
        .map(|(labels, target)| {
            // Without requests the ratio is NaN.
            let error_ratio = error_ratio
                .get(&key(&labels))
                .copied()
                .filter(|error_ratio| error_ratio.is_finite());
            SloStatus {
                unit: of(&labels, "unit"),
                application: of(&labels, "application"),
                objective: of(&labels, "objective"),
                threshold_s: labels.get("le").and_then(|le| le.parse().ok()),
                target,
                actual: error_ratio.map(|error_ratio| 1.0 - error_ratio),
                budget_remaining: error_ratio.map(|error_ratio| 1.0 - error_ratio / (1.0 - target)),
                worst_gateways: worst_gateways(&labels),
            }
        })
        .collect();

    statuses
        .sort_by(|left, right| (&left.unit, &left.objective).cmp(&(&right.unit, &right.objective)));
    statuses
}

fn render(statuses: &[SloStatus]) -> String {
    if statuses.is_empty() {
        return "no SLO metrics yet; they appear a few seconds after the platform starts\n"
            .to_owned();
    }

    let mut table = Table::new(&[
        "UNIT",
        "APPLICATION",
        "TARGET",
        "ACTUAL",
        "WORST GATEWAY",
        "ERROR BUDGET LEFT",
    ]);

    for status in statuses {
        let target = match status.threshold_s {
            Some(seconds) => format!("{} within {seconds} s", percent(status.target)),
            None => format!("{} available", percent(status.target)),
        };
        let budget = match status.budget_remaining {
            None => Cell::new("-", Tone::Plain),
            Some(budget) if budget > 0.0 => {
                Cell::new(format!("{:.0}%", budget * 100.0), Tone::Good)
            }
            Some(budget) => Cell::new(format!("exceeded by {:.0}%", -budget * 100.0), Tone::Bad),
        };

        let actual = status
            .actual
            .map_or_else(|| "no requests".to_owned(), percent);
        table.row([
            status.unit.as_str().into(),
            status.application.as_str().into(),
            target.into(),
            actual.into(),
            worst_gateways_cell(status),
            budget,
        ]);
    }

    table.render(Paint::stdout())
}

/// The worst gateways, such as `99.2% on chengdu-1a`. The cell is a warning if one of them misses the target.
fn worst_gateways_cell(status: &SloStatus) -> Cell {
    let Some(worst) = status.worst_gateways.first() else {
        return Cell::new("-", Tone::Plain);
    };

    let describe = |gateway: &GatewayResult| {
        let remark = if gateway.is_verified {
            ""
        } else {
            " (unverified)"
        };
        format!("{} on {}{remark}", percent(gateway.actual), gateway.host)
    };
    let texts: Vec<String> = status.worst_gateways.iter().map(describe).collect();

    let tone = if worst.actual < status.target {
        Tone::Warning
    } else {
        Tone::Plain
    };
    Cell::new(texts.join(", "), tone)
}

/// Formats a ratio as a percentage with up to four decimals.
fn percent(ratio: f64) -> String {
    let text = format!("{:.4}", ratio * 100.0);
    format!("{}%", text.trim_end_matches('0').trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(of: &[(&str, &str)]) -> Labels {
        of.iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect()
    }

    #[test]
    fn computes_remaining_error_budget() {
        let of = |unit, objective| {
            labels(&[
                ("unit", unit),
                ("application", "shop"),
                ("objective", objective),
            ])
        };
        let mut latency = of("u", "latency");
        latency.insert("le".to_owned(), "0.25".to_owned());

        let target = vec![
            (latency, 0.99),
            (of("u", "availability"), 0.999),
            (of("v", "availability"), 0.999),
        ];
        let error_ratio = [
            (of("u", "availability"), 0.000_25),
            (of("u", "latency"), 0.015),
            (of("v", "availability"), f64::NAN),
        ];

        let mut gateway = of("u", "availability");
        gateway.insert("host".to_owned(), "a1".to_owned());

        let mut decoy = gateway.clone();
        decoy.insert("dujiang_collector".to_owned(), "a2".to_owned());

        let text = render(&evaluate(
            target,
            &error_ratio,
            &[(gateway, 0.1), (decoy, 1.0)],
        ));
        let lines: Vec<&str> = text.lines().collect();
        assert!(
            lines[1].starts_with("u ")
                && lines[1].contains("99.9% available")
                && lines[1].contains("99.975%")
        );
        assert!(
            lines[1].contains("0% on a1 (unverified), 90% on a1"),
            "{text}"
        );
        assert!(lines[1].ends_with("75%"), "{text}");
        assert!(
            lines[2].contains("99% within 0.25 s") && lines[2].ends_with("exceeded by 50%"),
            "{text}"
        );
        assert!(lines[3].contains("no requests"), "{text}");
    }
}
