//! Optional parts of an application's spec: cache, bucket, volume, autoscaling and scheduled jobs.

use dujiang_types::ParseError;
use jiff::Timestamp;
use jiff_cron::Schedule;
use jiff_of_cron::tz::TimeZone;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The settings of the Redis or Valkey cache that the platform runs for an application.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CacheSpec {
    /// Memory in MiB, beyond which the least recently used keys are evicted. A durable cache follows `eviction` instead.
    pub memory_mib: u32,
    /// Whether all instances share one persistent primary, with a replica in each other data center. Otherwise each host has
    /// its own volatile server. If omitted, a durable cache stays durable, and an application with workers gets a durable
    /// cache.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub durable: Option<bool>,
    /// Whether a replica that is not in sync may replace a lost primary, which loses any number of writes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unclean_failover: bool,
    /// Which keyspace notifications the cache publishes; `generic` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keyspace_events: Option<KeyspaceEvents>,
    /// What a durable cache does when it is full; `none` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub eviction: Option<CacheEviction>,
}

/// What a full durable cache does: `none` refuses writes, `lru` evicts the least recently used keys, and `volatile-lru`
/// evicts only keys that expire.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "the type's description explains them")]
pub enum CacheEviction {
    #[default]
    None,
    Lru,
    VolatileLru,
}

impl CacheEviction {
    /// The value of the server's parameter `maxmemory-policy`.
    pub fn policy(self) -> &'static str {
        match self {
            Self::None => "noeviction",
            Self::Lru => "allkeys-lru",
            Self::VolatileLru => "volatile-lru",
        }
    }
}

impl CacheSpec {
    /// Whether the cache is persistent and replicated.
    pub fn is_durable(self) -> bool {
        self.durable == Some(true)
    }
}

/// The keyspace notifications of a cache: `none`, `generic` for expirations, evictions and commands such as `DEL`, or
/// `all` for every change of a key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[expect(missing_docs, reason = "the type's description explains them")]
pub enum KeyspaceEvents {
    None,
    // A subscription succeeds even if nothing is published, so a listener for expirations would fail silently.
    #[default]
    Generic,
    All,
}

impl KeyspaceEvents {
    /// The value of the server's parameter `notify-keyspace-events`.
    pub fn flags(self) -> &'static str {
        match self {
            Self::None => "",
            Self::Generic => "KEgxe",
            Self::All => "KEA",
        }
    }
}

/// The S3 bucket of the application with the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BucketSpec {
    /// The size in MiB beyond which uploads are refused.
    pub quota_mib: u32,
    /// Whether every instance also sees the bucket as the directory `/shared`, for files that are written once.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub mount: bool,
}

/// The persistent directory of the application with the same name, which is stored in the object store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplicatedVolumeSpec {
    /// The size of the volume's file system in MiB. It cannot be lowered.
    pub quota_mib: u32,
}

/// Adjusts `instances` to the load of the busiest instance. The target that needs more instances wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AutoscaleSpec {
    /// The fewest instances per host.
    pub min: u16,
    /// The most instances per host.
    pub max: u16,
    /// Target CPU usage per instance, in thousandths of a core.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_millis: Option<u32>,
    /// The number of requests per second that each instance should serve. A higher rate adds instances.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests_per_second: Option<u32>,
}

/// A `POST` that the application receives on a schedule, at least once for each unit and only at its home.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct JobSpec {
    /// The request's path, which also identifies the job.
    pub path: String,
    /// A cron expression: five fields, or six that start with the second. It is in UTC, unless it begins with a time zone,
    /// as in `CRON_TZ=Asia/Shanghai 30 0 1 * *`.
    pub schedule: String,
}

/// The first time after `at` that a cron expression matches. Fails if it is invalid or has no such time.
pub fn next_tick(schedule: &str, at: Timestamp) -> Result<Timestamp, ParseError> {
    let invalid = || ParseError::Schedule {
        text: schedule.to_owned(),
    };
    let (zone, fields) = match schedule.trim_start().strip_prefix("CRON_TZ=") {
        Some(rest) => {
            let (name, fields) = rest.split_once(char::is_whitespace).ok_or_else(invalid)?;
            (TimeZone::get(name).map_err(|_| invalid())?, fields.trim())
        }
        None => (TimeZone::UTC, schedule),
    };
    let second = if fields.split_whitespace().count() == 5 {
        "0 "
    } else {
        ""
    };

    let parsed: Schedule = format!("{second}{fields}").parse().map_err(|_| invalid())?;
    let after =
        jiff_of_cron::Timestamp::from_nanosecond(at.as_nanosecond()).map_err(|_| invalid())?;
    let next = parsed.after(after.to_zoned(zone)).next();
    next.and_then(|time| Timestamp::from_second(time.timestamp().as_second()).ok())
        .ok_or_else(invalid)
}

impl JobSpec {
    /// The first time after `at` at which this job's schedule matches; see [`next_tick`].
    pub fn next_after(&self, at: Timestamp) -> Result<Timestamp, ParseError> {
        next_tick(&self.schedule, at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_next_run() {
        let next = |schedule: &str| {
            let job = JobSpec {
                path: "/".to_owned(),
                schedule: schedule.to_owned(),
            };
            job.next_after("2026-01-02T03:04:05Z".parse().unwrap())
                .ok()
                .map(|at| at.to_string())
        };
        assert_eq!(next("30 2 * * Mon-Fri").unwrap(), "2026-01-05T02:30:00Z");
        assert_eq!(next("*/5 * * * * *").unwrap(), "2026-01-02T03:04:10Z");
        assert_eq!(
            next("CRON_TZ=Asia/Shanghai 30 0 1 * *").unwrap(),
            "2026-01-31T16:30:00Z"
        );
        for invalid in ["", "61 * * * *", "0 0 30 2 *", "CRON_TZ=Chengdu 0 0 * * *"] {
            assert_eq!(next(invalid), None, "{invalid}");
        }
    }
}
