//! Works out which period of time a request to the Prometheus HTTP API can read.
//!
//! The period is longer than the request's `start` and `end` suggest. For example, the instant query
//! `sum_over_time(x[14d] offset 1d)` reads samples that are up to 15 days old. The result may be wider than the true
//! period, but is never narrower. It does not include Prometheus' lookback delta.

use crate::query_cost::{first_token, parse_duration, parse_time};

/// The times that one request to the Prometheus HTTP API concerns, in Unix seconds.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct QueryWindow {
    /// The first time at which the expression is evaluated: the parameter `start` or `time`, or else the present.
    pub start_s: f64,
    /// The time of the oldest sample that the expression can read. Negative infinity if the time is not known.
    pub earliest_s: f64,
    /// The time of the newest sample that the expression can read. Infinity if the time is not known.
    pub latest_s: f64,
}

impl QueryWindow {
    /// The window of a request about the present, such as a list of the firing alerts.
    pub fn at(now_s: f64) -> Self {
        Self {
            start_s: now_s,
            earliest_s: now_s,
            latest_s: now_s,
        }
    }

    /// The window of a request to `endpoint`, a path below `/api/v1/` such as `query_range`. Reads the decoded parameters
    /// `query`, `time`, `start` and `end`. A time that cannot be parsed counts as unknown, because Prometheus may still
    /// accept that time, for example in hexadecimal.
    pub fn of(endpoint: &str, parameters: &[(String, String)], now_s: f64) -> Self {
        let values = |wanted: &'static str| {
            parameters
                .iter()
                .filter(move |(name, _)| name == wanted)
                .map(|(_, value)| value.as_str())
        };
        let times = |name, unknown_s: f64| {
            values(name).map(move |text| parse_time(text).unwrap_or(unknown_s))
        };

        let (first, last) = match endpoint {
            "query" => ("time", "time"),
            _ => ("start", "end"),
        };
        let mut window = Self {
            start_s: times(first, now_s).reduce(f64::min).unwrap_or(now_s),
            earliest_s: times(first, f64::NEG_INFINITY)
                .reduce(f64::min)
                .unwrap_or(now_s),
            latest_s: times(last, f64::INFINITY).reduce(f64::max).unwrap_or(now_s),
        };

        // These endpoints read whole blocks of the index, and by default all blocks.
        if ["series", "labels"].contains(&endpoint) || endpoint.starts_with("label/") {
            window.make_unknown();
        }
        for expression in values("query") {
            window.widen(expression);
        }
        window
    }

    fn make_unknown(&mut self) {
        self.earliest_s = f64::NEG_INFINITY;
        self.latest_s = f64::INFINITY;
    }

    /// Widens the window by the ranges, offsets and `@` modifiers of a PromQL expression.
    fn widen(&mut self, expression: &str) {
        // Subqueries and offsets can be nested, so they add up. Plain ranges cannot be nested.
        let mut longest_range_s: f64 = 0.0;
        let duration_s = |text: &str| parse_duration(text.trim_ascii()).unwrap_or(f64::INFINITY);

        let mut tokens = significant_tokens(expression).peekable();
        while let Some(token) = tokens.next() {
            if token == "@" {
                self.make_unknown();
            } else if token.eq_ignore_ascii_case("offset") {
                let is_negative = tokens.next_if_eq(&"-").is_some();
                let offset = tokens.next().unwrap_or_default();
                // Prometheus 3 accepts a number such as `1.5e4`, which is several tokens here.
                let is_whole = tokens.peek() != Some(&".");
                let offset_s = if is_whole {
                    duration_s(offset)
                } else {
                    f64::INFINITY
                };

                if is_negative {
                    self.latest_s += offset_s;
                } else {
                    self.earliest_s -= offset_s;
                }
            } else if token.starts_with('[') {
                let content = token.trim_matches(['[', ']']);
                match content.split_once(':') {
                    Some((range, _step)) => self.earliest_s -= duration_s(range),
                    None => longest_range_s = longest_range_s.max(duration_s(content)),
                }
            }
        }

        self.earliest_s -= longest_range_s;
    }
}

/// The tokens of a PromQL expression, without whitespace and comments.
fn significant_tokens(expression: &str) -> impl Iterator<Item = &str> {
    let mut rest = expression;
    let tokens = std::iter::from_fn(move || {
        let token = first_token(rest)?;
        rest = &rest[token.len()..];
        Some(token)
    });

    tokens.filter(|token| !token.starts_with(['#', ' ', '\t', '\n', '\r']))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_S: f64 = 100_000.0;

    #[test]
    fn covers_every_sample_that_a_query_reads() {
        const UNKNOWN: f64 = f64::INFINITY;

        // Each case has the request, and the expected times as seconds before now: start, earliest and latest.
        for (request, expected) in [
            ("rules?", [0.0, 0.0, 0.0]),
            ("query?query=up&time=0x10p0", [0.0, UNKNOWN, -UNKNOWN]),
            ("query?query=up&time=99000", [1_000.0; 3]),
            ("query?query=up&time=1970-01-02T03:30:00Z", [1_000.0; 3]),
            (
                "query_range?query=rate(a[1m])&start=99000&end=99900",
                [1_000.0, 1_060.0, 100.0],
            ),
            ("query?query=rate(a[1h]) / rate(b[5m])", [0.0, 3_600.0, 0.0]),
            (
                "query?query=max_over_time(rate(a[1m])[1h:10s])",
                [0.0, 3_660.0, 0.0],
            ),
            (
                "query?query=rate(a[1m] OFFSET # comment\n 1h)",
                [0.0, 3_660.0, 0.0],
            ),
            ("query?query=a offset -5m", [0.0, 0.0, -300.0]),
            (
                r#"query?query=a{b="[1h] offset 1h @"} # [1d]"#,
                [0.0, 0.0, 0.0],
            ),
            ("query?query=a @ 5", [0.0, UNKNOWN, -UNKNOWN]),
            ("query?query=a offset 1.5e4", [0.0, UNKNOWN, 0.0]),
            ("query?query=a&start=5&end=5", [0.0, 0.0, 0.0]),
            ("series?match[]=a", [0.0, UNKNOWN, -UNKNOWN]),
            ("label/a/values?start=99000", [1_000.0, UNKNOWN, -UNKNOWN]),
            ("query?query=a[soon]", [0.0, UNKNOWN, 0.0]),
        ] {
            let (endpoint, form) = request.split_once('?').unwrap();
            let pairs = form.split('&').filter_map(|pair| pair.split_once('='));
            let parameters: Vec<_> = pairs
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect();

            let [start_s, earliest_s, latest_s] = expected.map(|age_s| NOW_S - age_s);
            let expected = QueryWindow {
                start_s,
                earliest_s,
                latest_s,
            };
            assert_eq!(
                QueryWindow::of(endpoint, &parameters, NOW_S),
                expected,
                "{request}"
            );
        }
    }
}
