//! Refuses PromQL queries for which Prometheus would allocate memory without a bound.
//!
//! Prometheus limits the samples that a query loads, but three allocations escape that limit:
//!
//! * It allocates a point for every step of a subquery before it counts any sample. `vector(1)[200d:1ms]` has 17 billion steps.
//! * `label_replace` and `label_join` can copy a label value several times, so nested calls make the value grow exponentially.
//! * `count_values` can create a new series for every sample, and each series gets a point for every step. The text of a
//!   query does not tell how many samples there are, so this operator is refused.
//!
//! The scanner estimates them from the text alone. It reads only strings, comments, parentheses, braces and brackets, and
//! therefore accepts any function. Prometheus reports syntax errors.

use jiff::Timestamp;

const EXPRESSION_BYTES_MAX: usize = 64 << 10;
const DEPTH_MAX: usize = 64;
/// The maximum number of steps in a range query. Prometheus has the same limit, but its check overflows for ranges
/// beyond 292 years.
const RANGE_STEPS_MAX: f64 = 11_000.0;
/// The maximum number of steps of all subqueries in an expression together. A month at a resolution of one minute fits.
const SUBQUERY_STEPS_MAX: f64 = 50_000.0;
/// The step of `[1h:]` in seconds, which is the collectors' evaluation interval.
const DEFAULT_STEP_S: f64 = 10.0;
/// The length in bytes that the memory estimate of a query assumes for a label value of a stored series.
const STORED_LABEL_BYTES: usize = 64;
/// The maximum total size of the label values that the calls of `label_replace` and `label_join` may add to one series.
const CREATED_LABEL_BYTES_MAX: usize = 8 << 10;
/// The units of a duration in seconds. `ms` precedes its prefix `m`.
const UNITS: [(&str, f64); 7] = [
    ("ms", 0.001),
    ("s", 1.0),
    ("m", 60.0),
    ("h", 3_600.0),
    ("d", 86_400.0),
    ("w", 604_800.0),
    ("y", 31_536_000.0),
];

/// Why a PromQL query is refused as too expensive, before it is sent to Prometheus.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum CostError {
    #[error("the expression exceeds 64 KiB or 64 levels of parentheses; split it")]
    TooLarge,
    #[error("the range has more than 11,000 steps; choose a larger step or a shorter range")]
    TooManyRangeSteps,
    #[error("the subqueries have more than 50,000 steps; choose a larger step or a shorter range")]
    TooManySubquerySteps,
    #[error(
        "count_values is not supported, because its memory has no bound; use count with a comparison"
    )]
    CountValues,
    #[error("label_replace and label_join would create too long label values; use fewer calls")]
    LabelsTooLong,
    #[error("a range must look like [5m], and a subquery like [1h:1m]")]
    InvalidRange,
    #[error("the parameter {0} is invalid or repeated")]
    InvalidParameter(&'static str),
}

/// Refuses a request to the Prometheus HTTP API whose query could use unbounded memory. Reads the decoded parameters
/// `query`, `start`, `end` and `step`; a request without `query` passes.
pub fn check_request(parameters: &[(String, String)]) -> Result<(), CostError> {
    let values = |wanted: &'static str| {
        parameters
            .iter()
            .filter(move |(name, value)| name == wanted && !value.is_empty())
            .map(|(_, value)| value.as_str())
    };
    if values("query").next().is_none() {
        return Ok(());
    }

    // If a parameter were repeated, Prometheus might use another value than this check.
    let single = |name, parse: fn(&str) -> Option<f64>| {
        let mut all = values(name);
        all.next()
            .map(|text| match (parse(text), all.next()) {
                (Some(value), None) => Ok(value),
                _ => Err(CostError::InvalidParameter(name)),
            })
            .transpose()
    };
    let times = single("start", parse_time)?.zip(single("end", parse_time)?);
    let span_s = times.map_or(0.0, |(start, end)| (end - start).abs());

    let step_s = single("step", parse_duration)?;
    let range_steps = step_s.map_or(0.0, |step_s| (span_s / step_s).floor());
    if range_steps > RANGE_STEPS_MAX {
        return Err(CostError::TooManyRangeSteps);
    }

    values("query").try_for_each(|expression| check_expression(expression, span_s))
}

/// Refuses a PromQL expression that could use unbounded memory, for example through too many subquery steps or growing
/// label values. `span_s` is the queried time range in seconds, which is 0 for an instant query.
pub fn check_expression(expression: &str, span_s: f64) -> Result<(), CostError> {
    if expression.len() > EXPRESSION_BYTES_MAX {
        return Err(CostError::TooLarge);
    }

    let mut estimate = Estimate::default();
    let mut previous = "";
    let mut rest = expression;
    while let Some(token) = first_token(rest) {
        rest = &rest[token.len()..];
        match token.as_bytes()[0] {
            b'#' | b' ' | b'\t' | b'\n' | b'\r' => continue,
            b'(' => estimate.open(previous)?,
            // A selector is a group of its own, because the commas between its matchers separate no arguments.
            b'{' => estimate.open("")?,
            b')' | b'}' => estimate.close(),
            b'[' => estimate.current.add_range(token)?,
            b',' => estimate.current.commas += 1,
            b'"' | b'\'' | b'`' => estimate.current.add_string(token),
            _ => {}
        }
        previous = token;
    }
    while !estimate.enclosing.is_empty() {
        estimate.close();
    }

    let whole = &estimate.current;
    let subquery_steps = whole.steps + span_s * whole.steps_per_second;
    if subquery_steps > SUBQUERY_STEPS_MAX {
        return Err(CostError::TooManySubquerySteps);
    }
    // Prometheus accepts the name of an aggregation operator in any case.
    if expression.to_lowercase().contains("count_values") {
        return Err(CostError::CountValues);
    }
    if estimate.created_label_bytes > CREATED_LABEL_BYTES_MAX {
        return Err(CostError::LabelsTooLong);
    }

    Ok(())
}

/// The running estimate of a PromQL expression's memory cost, while the expression is scanned token by token.
#[derive(Default)]
struct Estimate<'a> {
    current: Group<'a>,
    enclosing: Vec<Group<'a>>,
    created_label_bytes: usize,
}

/// The estimated cost of one nesting level of a PromQL expression: the text between a pair of parentheses or braces, or
/// the whole expression.
#[derive(Default)]
struct Group<'a> {
    /// The token before the group's opening parenthesis. If the group is a call, this is the name of the PromQL
    /// function.
    function: &'a str,
    /// The steps of the group's subqueries if the group is evaluated at one instant.
    steps: f64,
    /// The further steps for each second of the time span over which the group is evaluated.
    steps_per_second: f64,
    /// The longest label value that a call within the group creates.
    label_bytes: usize,
    commas: usize,
    /// The length of the third argument, which is the replacement or the separator in the label functions.
    literal_bytes: usize,
    /// The characters in the third argument that can start a reference such as `$1`.
    references: usize,
}

impl<'a> Estimate<'a> {
    fn open(&mut self, previous: &'a str) -> Result<(), CostError> {
        if self.enclosing.len() >= DEPTH_MAX {
            return Err(CostError::TooLarge);
        }

        let inner = Group {
            function: previous,
            ..Group::default()
        };
        self.enclosing
            .push(std::mem::replace(&mut self.current, inner));
        Ok(())
    }

    fn close(&mut self) {
        let Some(outer) = self.enclosing.pop() else {
            return;
        };
        let inner = std::mem::replace(&mut self.current, outer);
        let created_bytes = inner.created_label_bytes();
        self.created_label_bytes = self.created_label_bytes.saturating_add(created_bytes);

        let outer = &mut self.current;
        outer.steps += inner.steps;
        outer.steps_per_second += inner.steps_per_second;
        outer.label_bytes = outer.label_bytes.max(inner.label_bytes).max(created_bytes);

        // Prometheus accepts a string argument in parentheses.
        if outer.is_in_third_argument() {
            outer.literal_bytes += inner.literal_bytes;
            outer.references += inner.references;
        }
    }
}

impl Group<'_> {
    /// Adds the evaluation steps of a subquery such as `[1h:1m]` to the cost estimate; a plain range such as `[5m]` is
    /// only validated. A subquery extends the time span of every subquery within it by its range.
    fn add_range(&mut self, token: &str) -> Result<(), CostError> {
        let parse = |text: &str| parse_duration(text.trim_ascii()).ok_or(CostError::InvalidRange);
        let content = token.trim_matches(['[', ']']);
        let Some((range, step)) = content.split_once(':') else {
            return parse(content).map(drop);
        };

        let step_s = match step.trim_ascii() {
            "" => DEFAULT_STEP_S,
            step => parse(step)?,
        };
        self.steps_per_second += 1.0 / step_s;
        self.steps += parse(range)? * self.steps_per_second;
        Ok(())
    }

    fn add_string(&mut self, token: &str) {
        if self.is_in_third_argument() {
            self.literal_bytes += token.len();
            // An escape sequence such as `\x24` can spell a dollar sign.
            self.references += token.matches(['$', '\\']).count();
        }
    }

    /// Whether the scanner is in the third argument of a function call. Also true within bare parentheses, which may
    /// enclose such an argument.
    fn is_in_third_argument(&self) -> bool {
        self.commas == 2 || matches!(self.function, "," | "(")
    }

    /// The length of the value that `label_replace(v, dst, replacement, src, regex)` or
    /// `label_join(v, dst, separator, src...)` creates; 0 for any other group.
    fn created_label_bytes(&self) -> usize {
        let source_bytes = self.label_bytes.max(STORED_LABEL_BYTES);
        match self.function {
            "label_replace" => source_bytes
                .saturating_mul(self.references)
                .saturating_add(self.literal_bytes),
            "label_join" => source_bytes
                .saturating_add(self.literal_bytes)
                .saturating_mul(self.commas.saturating_sub(2)),
            _ => 0,
        }
    }
}

/// Returns the first token of `text`: a string, a comment, a range in brackets, a word or one other character. An
/// unterminated token takes the rest of the text.
pub(crate) fn first_token(text: &str) -> Option<&str> {
    let first = text.chars().next()?;
    let is_in_word = |character: char| character.is_ascii_alphanumeric() || character == '_';
    let mut is_escaped = false;
    let mut ends_string = |character: char| {
        let is_end = character == first && !is_escaped;
        is_escaped = first != '`' && character == '\\' && !is_escaped;
        is_end
    };

    let length = match first {
        '"' | '\'' | '`' => text[1..].find(&mut ends_string).map(|index| index + 2),
        '[' => text.find(']').map(|index| index + 1),
        '#' => text.find(['\n', '\r']),
        _ if is_in_word(first) => text.find(|character| !is_in_word(character)),
        _ => Some(first.len_utf8()),
    };

    Some(&text[..length.unwrap_or(text.len())])
}

/// Parses the `start` or `end` of a query, a number or an RFC 3339 timestamp, into Unix seconds. Returns `None` for
/// invalid text, and for a time that Prometheus cannot represent.
pub(crate) fn parse_time(text: &str) -> Option<f64> {
    let seconds = match text.parse::<Timestamp>() {
        Ok(time) => time.as_duration().as_secs_f64(),
        Err(_) => text.parse().ok()?,
    };

    // Prometheus converts times to nanoseconds, which overflow 292 years before and after 1970.
    (seconds.abs() < 9e9).then_some(seconds)
}

/// Parses a number of seconds, or a duration such as `1h30m`, into seconds. Returns `None` for invalid text and for
/// less than one millisecond.
pub(crate) fn parse_duration(text: &str) -> Option<f64> {
    let mut seconds = 0.0;
    let mut rest = text;
    if let Ok(number) = text.parse() {
        seconds = number;
        rest = "";
    }

    while !rest.is_empty() {
        let digits = rest.find(|character: char| !character.is_ascii_digit())?;
        let (count, suffix) = rest.split_at(digits);
        let (unit, unit_s) = UNITS.iter().find(|(unit, _)| suffix.starts_with(unit))?;
        seconds += count.parse::<f64>().ok()? * unit_s;
        rest = &suffix[unit.len()..];
    }

    (seconds.is_finite() && seconds >= 0.001).then_some(seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_count_values() {
        let result = check_expression(r#"COUNT_VALUES("v", up)"#, 0.0);
        assert_eq!(result, Err(CostError::CountValues));
    }

    /// Checks parameters in the form `name=value&name=value`, without any encoding.
    fn check(form: &str) -> Result<(), CostError> {
        let pairs = form.split('&').filter_map(|pair| pair.split_once('='));
        let owned = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
        check_request(&owned.collect::<Vec<_>>())
    }

    #[test]
    fn accepts_the_queries_of_dashboards() {
        for form in [
            "query=max_over_time(rate(a[5m])[30d:1m])",
            "query=max_over_time(deriv(rate(a[1m])[5m:1m])[1d:])",
            "query=rate(a[1h30m])&start=0&end=660000&step=1m",
            "query=avg_over_time(a[1h:5m])&start=2026-01-01T00:00:00Z&end=2026-02-01T00:00:00Z&step=3600",
            r#"query=a{b=~"[200d:1ms]\"[", c=`\`} # [200d:1ms]"#,
            r#"query=label_join(label_replace(a, "b", "$1-$2", "c", "(\\d+):(.*)$"), "d", "/", "b", "e")"#,
            "query=sum(中",
            "match[]=up&start=yesterday",
        ] {
            assert_eq!(check(form), Ok(()), "{form}");
        }
    }

    #[test]
    fn bounds_the_steps_of_ranges_and_subqueries() {
        for form in [
            "query=count_over_time(vector(time())[200d:1ms])",
            "query=count_over_time(vector(1)[ 1y : ])",
            "query=count_over_time(count_over_time(vector(1)[1s:1ms])[200d:100d])",
            "query=max_over_time(sum(max_over_time(a[1s:1ms])) by (b) [200d:100d])",
            "query=max_over_time(a[10h:1s]) + max_over_time(a[10h:1s])",
            "query=count_over_time(vector(1)[1s:1ms])&start=0&end=86400&step=1h",
            "query=a{b=`\\`} # \"\r + count_over_time(a[200d:1ms])",
            "query=up&query=count_over_time(a[200d:1ms]",
        ] {
            assert_eq!(check(form), Err(CostError::TooManySubquerySteps), "{form}");
        }

        let ages = "query=1&start=-8e9&end=8e9&step=10d";
        assert_eq!(check(ages), Err(CostError::TooManyRangeSteps));

        for form in [
            "query=a[200d # ]\n:1ms]",
            "query=a[1d:0s]",
            "query=1&start=NaN&end=1&step=1",
            "query=1&start=0&end=1&end=1e9&step=1",
            "query=1&start=0&end=0x1p40&step=1",
        ] {
            assert!(check(form).is_err(), "{form}");
        }
    }

    #[test]
    fn bounds_label_values_and_nesting() {
        for call in [
            r#"label_replace(INNER, "a", "$1$1", "a", "(.*)")"#,
            r#"label_replace (INNER, "a", (("\x241\x241")), "a", "(.*)")"#,
            r#"label_replace(INNER or up{a="",b=""}, "a", "$1$1", "a", "(.*)")"#,
            r#"abs(label_join(INNER, "a", "", "a", "a"))"#,
        ] {
            let nested = (0..20).fold("up".to_owned(), |inner, _| call.replace("INNER", &inner));
            let result = check_expression(&nested, 0.0);
            assert_eq!(result, Err(CostError::LabelsTooLong), "{call}");
        }

        for expression in ["(".repeat(DEPTH_MAX + 1), "a+".repeat(40_000)] {
            assert_eq!(check_expression(&expression, 0.0), Err(CostError::TooLarge));
        }
    }
}
