//! Parses argument values and formats quantities for display.

use dujiang_api::unit::rpo::ReplicationLag;
pub use dujiang_types::parse_duration;
pub use dujiang_types::validation::join;
use jiff::Timestamp;

use crate::argument_error::ArgumentError;

/// Splits a command-line argument of the form `NAME=VALUE` at its first `=`. Fails if there is no `=`.
pub fn parse_pair(text: &str) -> Result<(String, String), ArgumentError> {
    let (name, value) = text.split_once('=').ok_or(ArgumentError::Pair)?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Formats a number for display, rounded to one decimal place.
pub fn rounded(value: f64) -> String {
    format!("{value:.1}")
}

/// Formats a size, rounded down to a tenth of a binary unit: `5 MiB`, `1.6 GiB`.
pub fn bytes(count: u64) -> String {
    let exponent = (count.max(1).ilog2() / 10).min(4);
    let unit = ["B", "KiB", "MiB", "GiB", "TiB"][exponent as usize];
    let tenths = (u128::from(count) * 10) >> (10 * exponent);

    match (tenths / 10, tenths % 10) {
        (whole, 0) => format!("{whole} {unit}"),
        (whole, tenth) => format!("{whole}.{tenth} {unit}"),
    }
}

/// Formats a duration in milliseconds as seconds, rounded down to a tenth: 1290 gives `1.2 s`.
pub fn seconds(ms: u64) -> String {
    format!("{}.{} s", ms / 1000, ms % 1000 / 100)
}

/// Formats the time since an event: `40 s`, `12 min`, `3 h` or `5 d`.
pub fn age(now: Timestamp, since: Timestamp) -> String {
    period(now.duration_since(since).as_secs())
}

/// Formats a number of seconds in the units of [`age`].
pub fn period(seconds: i64) -> String {
    match seconds.max(0) {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} d", seconds / 86_400),
    }
}

/// Formats replication lag: `12 KiB, 0.4 s, 31 counted transactions`.
pub fn lag(lag: ReplicationLag) -> String {
    let transactions = lag.transactions_suffix();
    format!(
        "{}, {}{transactions}",
        bytes(lag.bytes),
        seconds(lag.lag_ms)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_sizes_lag_and_ages() {
        assert_eq!(
            [0, 1023, 1024, 1700 << 20, 3 << 40].map(bytes),
            ["0 B", "1023 B", "1 KiB", "1.6 GiB", "3 TiB"]
        );

        let value = ReplicationLag {
            bytes: 2_048,
            lag_ms: 1_450,
            transactions: Some(31),
        };
        assert_eq!(lag(value), "2 KiB, 1.4 s, 31 counted transactions");
        assert_eq!(
            lag(ReplicationLag {
                transactions: Some(0),
                ..value
            }),
            "2 KiB, 1.4 s, transactions unknown"
        );
        assert_eq!(
            lag(ReplicationLag {
                transactions: None,
                ..value
            }),
            "2 KiB, 1.4 s"
        );

        let ages = [10, 119, 600, 7_200, -50].map(|seconds| {
            age(
                Timestamp::from_second(seconds).unwrap(),
                Timestamp::UNIX_EPOCH,
            )
        });
        assert_eq!(ages, ["10 s", "119 s", "10 min", "2 h", "0 s"]);
    }
}
