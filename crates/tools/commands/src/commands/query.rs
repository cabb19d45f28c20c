//! `dujiang query`: evaluates a PromQL expression and prints a table or sparklines.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_client::Client;
use dujiang_types::Failure;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::Value;

use crate::collectors;
use crate::context::Context;
use crate::format::parse_duration;
use crate::output::{self, Format, Paint};
use crate::table::Table;

/// The number of steps into which `dujiang query --range` divides its period, unless `--step` is given.
const POINTS: u32 = 60;
const SPARKLINE_BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// Query metrics with PromQL
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Every series has the labels dc and process, and unit where it applies.
Each data center stores the metrics of all data centers.

Examples:
  dujiang query up
  dujiang query 'sum by (dc) (rate(dujiang_gateway_requests_total[1m]))' --range 1h
  dujiang query 'process_resident_memory_bytes{process=\"postgres\"}' -o json
  dujiang query 'ALERTS{alertstate=\"firing\"}'")]
pub struct Args {
    /// The expression
    expression: String,
    /// Query this period up to now, such as 30s, 15m or 24h [default: an instant query]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    range: Option<Duration>,
    /// Resolution of a range query [default: range / 60]
    #[arg(long, value_name = "TIME", value_parser = parse_duration, requires = "range")]
    step: Option<Duration>,
    /// Output format; JSON is Prometheus' response
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// A response of the Prometheus query API: the result of a PromQL expression, and any warnings.
#[derive(Debug, Deserialize)]
struct QueryResponse {
    data: Data,
    /// The server's warnings, which say why the result of the query may be incomplete.
    #[serde(default)]
    warnings: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "resultType", content = "result", rename_all = "lowercase")]
enum Data {
    Vector(Vec<Series>),
    Matrix(Vec<Series>),
    Scalar(Sample),
    String(Sample),
}

/// One point of a series in a Prometheus query response: the Unix time in seconds, and the value. The value is a string
/// because JSON has no infinity or NaN.
type Sample = (f64, String);

/// The labels that identify a Prometheus time series, as a map from label name to value.
pub(super) type Labels = BTreeMap<String, String>;

#[derive(Debug, Deserialize)]
struct Series {
    metric: Labels,
    value: Option<Sample>,
    #[serde(default)]
    values: Vec<Sample>,
}

/// Evaluates a PromQL expression, and prints the result as a table, with sparklines for a range query.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let client = context.client()?;
    let path = if args.range.is_some() {
        "/api/v1/query_range"
    } else {
        "/api/v1/query"
    };
    let mut request = context
        .call(collectors::read(&client, path))?
        .query("query", &args.expression);

    for (name, seconds) in args
        .range
        .into_iter()
        .flat_map(|range| window(range, args.step, Timestamp::now()))
    {
        request = request.query(name, seconds.to_string());
    }

    let response: Value = context.call(request.json())?;
    if args.output == Format::Json {
        return output::json(&response);
    }

    let response: QueryResponse = serde_json::from_value(response)
        .map_err(|error| Failure::because("cannot decode the query result", &error))?;
    let is_empty =
        matches!(&response.data, Data::Vector(series) | Data::Matrix(series) if series.is_empty());
    if is_empty && !response.warnings.is_empty() {
        return output::line("the result is empty, but may be incomplete");
    }

    output::text(&render(response.data))
}

/// The parameters `start`, `end` and `step` of a Prometheus range query over the period `range` that ends at `now`, in
/// seconds. Without `step`, the period is divided into [`POINTS`] steps.
fn window(range: Duration, step: Option<Duration>, now: Timestamp) -> [(&'static str, f64); 3] {
    let end = now.as_duration().as_secs_f64();
    let step = step.unwrap_or(range / POINTS).max(Duration::from_millis(1));
    [
        ("start", end - range.as_secs_f64()),
        ("end", end),
        ("step", step.as_secs_f64()),
    ]
}

/// Evaluates a PromQL expression at the current time, and returns the labels and value of each series. The list is
/// empty if nothing matches, or if the result is not a vector.
pub(super) async fn instant(
    client: &Client,
    expression: &str,
) -> Result<Vec<(Labels, f64)>, Failure> {
    let response: QueryResponse = collectors::read(client, "/api/v1/query")
        .await?
        .query("query", expression)
        .json()
        .await?;
    let Data::Vector(series) = response.data else {
        return Ok(Vec::new());
    };

    let value = |series: Series| Some((series.metric, series.value?.1.parse().ok()?));
    Ok(series.into_iter().filter_map(value).collect())
}

fn render(data: Data) -> String {
    let paint = Paint::stdout();
    match data {
        Data::Scalar((_, value)) | Data::String((_, value)) => format!("{value}\n"),
        Data::Vector(series) | Data::Matrix(series) if series.is_empty() => {
            "no matching series\n".to_owned()
        }
        Data::Vector(series) => {
            let mut table = Table::new(&["VALUE", "SERIES"]);
            for series in series {
                let value = series
                    .value
                    .as_ref()
                    .map_or("-", |(_, value)| value.as_str());
                table.row([value.into(), selector(&series.metric).into()]);
            }

            table.render(paint)
        }
        Data::Matrix(series) => {
            let mut table = Table::new(&["MIN", "MAX", "LAST", "TREND", "SERIES"]);
            for series in series {
                let values: Vec<f64> = series
                    .values
                    .iter()
                    .filter_map(|(_, value)| value.parse().ok())
                    .collect();
                let (min, max) = bounds(&values);
                let latest = values.last().copied().unwrap_or(f64::NAN);
                let [min_text, max_text, latest] =
                    [min, max, latest].map(|value| format!("{value:.4}"));
                let sparkline: String = values.iter().map(|value| bar(*value, min, max)).collect();
                table.row([
                    min_text.into(),
                    max_text.into(),
                    latest.into(),
                    sparkline.into(),
                    selector(&series.metric).into(),
                ]);
            }

            table.render(paint)
        }
    }
}

fn bounds(values: &[f64]) -> (f64, f64) {
    let numbers = || values.iter().copied().filter(|value| !value.is_nan());
    (
        numbers().fold(f64::INFINITY, f64::min),
        numbers().fold(f64::NEG_INFINITY, f64::max),
    )
}

/// The character that shows `value` in a sparkline whose scale runs from `min` to `max`.
pub fn bar(value: f64, min: f64, max: f64) -> char {
    let ratio = (value - min) / (max - min);
    // A constant series gives NaN, which compares false and selects the lowest bar.
    let above = (1..SPARKLINE_BARS.len())
        .rposition(|step| ratio * 8.0 >= f64::from(u8::try_from(step).unwrap_or(u8::MAX)));
    SPARKLINE_BARS[above.map_or(0, |step| step + 1)]
}

/// Formats the labels of a time series as a PromQL selector, such as `up{dc="chengdu-1"}`.
fn selector(metric: &BTreeMap<String, String>) -> String {
    let labels = metric.iter().filter(|(label, _)| *label != "__name__");
    let labels: Vec<String> = labels
        .map(|(label, value)| format!("{label}={value:?}"))
        .collect();
    format!(
        "{}{{{}}}",
        metric.get("__name__").map_or("", String::as_str),
        labels.join(",")
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn range_defaults_to_60_steps() {
        let window = window(
            Duration::from_secs(3_600),
            None,
            Timestamp::from_second(7_200).unwrap(),
        );
        assert_eq!(window, [("start", 3600.0), ("end", 7200.0), ("step", 60.0)]);
    }

    #[test]
    fn renders_tables_and_sparklines() {
        let metric = json!({"__name__": "up", "dc": "a"});
        let now =
            json!({"resultType": "vector", "result": [{"metric": metric, "value": [1.0, "1"]}]});
        assert_eq!(
            render(serde_json::from_value(now).unwrap()),
            "VALUE  SERIES\n1      up{dc=\"a\"}\n"
        );

        let values = json!([[0, "0"], [1, "4"], [2, "8"], [3, "NaN"], [4, "0"]]);
        let matrix =
            json!({"resultType": "matrix", "result": [{"metric": metric, "values": values}]});
        assert!(
            render(serde_json::from_value(matrix).unwrap()).contains("8.0000  0.0000  ▁▅█▁▁  up")
        );

        let flat = json!({"resultType": "matrix", "result": [{"metric": {}, "values": [[0, "2"], [1, "2"]]}]});
        assert!(render(serde_json::from_value(flat).unwrap()).contains("▁▁"));

        let none = json!({"resultType": "vector", "result": []});
        assert_eq!(
            render(serde_json::from_value(none).unwrap()),
            "no matching series\n"
        );
    }
}
