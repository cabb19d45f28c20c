//! Parses the durations in command-line arguments and configuration files.

use std::time::Duration;

use jiff::{Span, SpanRelativeTo};

/// Text that is neither seconds nor a span with units.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum DurationError {
    #[error("{text:?} is not a duration such as 500ms, 30s, 5m, 2h or 90d")]
    Malformed { text: String },
}

/// Parses a non-negative duration such as `500ms`, `1h30m` or `90d`. A bare number is in seconds.
pub fn parse_duration(text: &str) -> Result<Duration, DurationError> {
    let span = || {
        text.parse::<Span>()?
            .to_duration(SpanRelativeTo::days_are_24_hours())?
            .try_into()
    };
    text.parse::<u32>()
        .map(|seconds| Duration::from_secs(seconds.into()))
        .or_else(|_| span())
        .map_err(|_: jiff::Error| DurationError::Malformed {
            text: text.to_owned(),
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_durations() {
        let parsed = ["30", "5m", "2d", "250ms", "1.5s"]
            .map(|text| parse_duration(text).unwrap().as_millis());
        assert_eq!(parsed, [30_000, 300_000, 172_800_000, 250, 1_500]);

        for invalid in [
            "",
            "s",
            "-1s",
            "1y",
            "99999999999999999999s",
            "9999999999999999999h",
        ] {
            assert!(parse_duration(invalid).is_err(), "{invalid}");
        }
    }
}
