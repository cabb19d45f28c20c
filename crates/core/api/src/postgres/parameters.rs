//! The PostgreSQL parameters that a unit may set, and the syntax of versions.
//!
//! The list excludes whatever durability, replication or the agent's access depends on. Its ranges lie within those of
//! PostgreSQL 15 to 18, so a valid value can never prevent a start.

use std::collections::BTreeMap;

use dujiang_types::validation::{FieldErrors, suggestion};

/// Why a PostgreSQL setting or version cannot be configured.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ParameterError {
    #[error("is unknown or managed by the platform{hint}")]
    Unknown { hint: String },
    #[error("{value:?} is invalid; expected {expected}")]
    InvalidValue { value: String, expected: String },
    #[error("{version:?} is not a PostgreSQL version of 15 or later, such as 15.18")]
    UnsupportedVersion { version: String },
}

/// The type and the inclusive range of the values that a unit may give a PostgreSQL parameter.
#[derive(Debug, Clone, Copy)]
enum Domain {
    Boolean,
    Integer(u64, u64),
    Real(f64, f64),
    /// An amount of memory, written with a unit. The range is in kB.
    Memory(u64, u64),
    /// A duration, written with a unit or as a plain 0 if the range includes 0. The range is in milliseconds.
    Duration(u64, u64),
    /// One or more of these words, separated by commas.
    List(&'static [&'static str]),
}

/// The parameter that makes a database load the module `auto_explain`, and log the plans of slower statements.
pub const AUTO_EXPLAIN: &str = "auto_explain.log_min_duration";
/// The parameter that makes a database load pgAudit, and selects the classes of statements that pgAudit logs.
pub const PGAUDIT_LOG: &str = "pgaudit.log";

const MB: u64 = 1 << 10;
const GB: u64 = 1 << 20;
const DAY: u64 = 86_400_000;

const PARAMETERS: &[(&str, Domain)] = &[
    (AUTO_EXPLAIN, Domain::Duration(10, DAY)),
    ("autovacuum_analyze_scale_factor", Domain::Real(0.0, 100.0)),
    // The maximum is half of the age at which the alert TransactionIdWraparound fires.
    (
        "autovacuum_freeze_max_age",
        Domain::Integer(100_000, 500_000_000),
    ),
    ("autovacuum_max_workers", Domain::Integer(1, 16)),
    ("autovacuum_naptime", Domain::Duration(1_000, DAY)),
    ("autovacuum_vacuum_cost_limit", Domain::Integer(1, 10_000)),
    ("autovacuum_vacuum_scale_factor", Domain::Real(0.0, 100.0)),
    ("checkpoint_timeout", Domain::Duration(30_000, 1_800_000)),
    ("deadlock_timeout", Domain::Duration(10, 60_000)),
    ("default_statistics_target", Domain::Integer(1, 10_000)),
    ("effective_cache_size", Domain::Memory(MB, 4_096 * GB)),
    ("effective_io_concurrency", Domain::Integer(0, 1_000)),
    (
        "idle_in_transaction_session_timeout",
        Domain::Duration(0, DAY),
    ),
    ("jit", Domain::Boolean),
    ("lock_timeout", Domain::Duration(0, DAY)),
    ("log_lock_waits", Domain::Boolean),
    ("log_min_duration_statement", Domain::Duration(10, DAY)),
    ("maintenance_work_mem", Domain::Memory(MB, 64 * GB)),
    ("max_files_per_process", Domain::Integer(100, 65_536)),
    ("max_parallel_workers_per_gather", Domain::Integer(0, 8)),
    (
        PGAUDIT_LOG,
        Domain::List(&[
            "all", "ddl", "function", "misc", "none", "read", "role", "write",
        ]),
    ),
    ("random_page_cost", Domain::Real(0.1, 100.0)),
    ("statement_timeout", Domain::Duration(0, DAY)),
    ("temp_file_limit", Domain::Memory(MB, 1_024 * GB)),
    ("track_activity_query_size", Domain::Memory(1, MB)),
    ("track_io_timing", Domain::Boolean),
    ("work_mem", Domain::Memory(64, 2 * GB)),
];

/// Validates a unit's PostgreSQL parameters, and adds a message to `errors` for each parameter that a unit may not set
/// or that has an invalid value. `field` is the path of the parameters in the document.
pub fn validate(field: &str, parameters: &BTreeMap<String, String>, errors: &mut FieldErrors) {
    for (name, value) in parameters {
        errors.check(&format!("{field}.{name}"), check(name, value));
    }
}

fn domain(name: &str) -> Result<Domain, ParameterError> {
    PARAMETERS
        .iter()
        .find(|(known, _)| *known == name)
        .map(|(_, domain)| *domain)
        .ok_or_else(|| {
            let hint = suggestion(name, PARAMETERS.iter().map(|(known, _)| *known));
            ParameterError::Unknown { hint }
        })
}

/// Checks that `name` is one of the PostgreSQL parameters that a unit may set. The error suggests a similar name, if
/// there is one.
pub fn check_name(name: &str) -> Result<(), ParameterError> {
    domain(name).map(drop)
}

/// Checks that a unit may set the PostgreSQL parameter `name`, and that `value` has the right form and lies in the
/// allowed range.
pub fn check(name: &str, value: &str) -> Result<(), ParameterError> {
    let within =
        |number: Option<u64>, min, max| number.is_some_and(|number| (min..=max).contains(&number));
    let (is_valid, expected) = match domain(name)? {
        Domain::Boolean => (["on", "off"].contains(&value), "`on` or `off`".to_owned()),
        Domain::List(words) => (
            value
                .split(',')
                .all(|word| words.contains(&word.trim_matches(' '))),
            format!("one or more of {}, separated by commas", words.join(", ")),
        ),
        Domain::Integer(min, max) => (
            within(quantity(value, &[("", 1)]), min, max),
            format!("an integer from {min} to {max}"),
        ),
        Domain::Real(min, max) => {
            let is_decimal = value
                .bytes()
                .all(|byte| byte.is_ascii_digit() || byte == b'.');
            let is_within = value
                .parse()
                .is_ok_and(|number: f64| (min..=max).contains(&number));
            (
                is_decimal && is_within,
                format!("a number from {min} to {max}"),
            )
        }
        Domain::Memory(min, max) => (
            within(
                quantity(value, &[("kB", 1), ("MB", MB), ("GB", GB)]),
                min,
                max,
            ),
            format!("{min}kB to {}MB, with the unit kB, MB or GB", max / MB),
        ),
        Domain::Duration(min, max) => {
            let units = [("ms", 1), ("s", 1_000), ("min", 60_000), ("h", 3_600_000)];
            (
                within(
                    if value == "0" {
                        Some(0)
                    } else {
                        quantity(value, &units)
                    },
                    min,
                    max,
                ),
                format!("{min}ms to {}s, with the unit ms, s, min or h", max / 1_000),
            )
        }
    };

    if is_valid {
        Ok(())
    } else {
        Err(ParameterError::InvalidValue {
            value: value.to_owned(),
            expected,
        })
    }
}

/// Parses digits followed by one of `units`, and returns the number times that unit's factor. A leading zero is
/// rejected, because PostgreSQL would read the number as octal.
fn quantity(text: &str, units: &[(&str, u64)]) -> Option<u64> {
    let (digits, unit) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    let number = digits
        .parse::<u64>()
        .ok()
        .filter(|number| number.to_string() == digits)?;
    number.checked_mul(units.iter().find(|(name, _)| *name == unit)?.1)
}

/// The major version of `MAJOR.MINOR`. Fails for other text and for versions before 15.
pub fn major_version(version: &str) -> Result<u64, ParameterError> {
    let number = |text| quantity(text, &[("", 1)]);
    let major = version
        .split_once('.')
        .and_then(|(major, minor)| number(minor).and(number(major)));
    major
        .filter(|major| *major >= 15)
        .ok_or_else(|| ParameterError::UnsupportedVersion {
            version: version.to_owned(),
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_names_and_values() {
        for (name, value) in [
            ("work_mem", "8MB"),
            ("jit", "off"),
            ("pgaudit.log", "ddl, role"),
            ("lock_timeout", "0"),
            ("random_page_cost", "1.1"),
        ] {
            assert_eq!(check(name, value), Ok(()), "{name}");
        }
        for (name, value) in [
            ("fsync", "off"),
            ("synchronous_commit", "local"),
            ("work_mem", "8"),
            ("work_mem", "8mb"),
            ("work_mem", "1kB"),
            ("work_mem", "99999999999999999GB"),
            ("work_mem", "8MB'\nfsync='off"),
            ("autovacuum_max_workers", "08"),
            ("checkpoint_timeout", "0"),
            ("random_page_cost", "1e1"),
            ("jit", "true "),
            ("pgaudit.log", "ddl,\nrole"),
        ] {
            assert!(check(name, value).is_err(), "{name}={value}");
        }
    }

    #[test]
    fn parses_versions() {
        assert_eq!(major_version("18.4"), Ok(18));
        for invalid in ["18", "14.2", "18.", "18.4.1", "../18.4"] {
            assert!(major_version(invalid).is_err(), "{invalid}");
        }
    }
}
