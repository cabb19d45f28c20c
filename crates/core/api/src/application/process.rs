//! An application's process types, named as in a Procfile.

use std::fmt;
use std::str::FromStr;

use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The name of the process that serves requests.
pub const WEB: &str = "web";
/// The name of the command that runs once in each rollout.
pub const RELEASE: &str = "release";
/// Seconds between the request to stop and SIGKILL, unless the application sets them. Kubernetes has the same default.
pub const GRACE_PERIOD_S_DEFAULT: u32 = 30;
/// Seconds that a new instance has to become ready, unless the application sets them.
pub const START_TIMEOUT_S_DEFAULT: u32 = 60;
/// The largest `start_timeout_s`, in seconds.
pub const START_TIMEOUT_S_MAX: u32 = 1_800;
/// The default timeout of a command, in seconds, after which the command is stopped.
pub const TIMEOUT_S_DEFAULT: u32 = 3_600;
/// The largest `timeout_s`, in seconds, that an application may set for its release command or a scheduled command.
pub const TIMEOUT_S_MAX: u32 = 86_400;
/// The time for which a worker must have run to count as ready, as with Kubernetes' `minReadySeconds`. A worker has no
/// readiness probe, and can fail after ten seconds of imports. An agent shortens the time for a worker that waits for work.
pub const WORKER_MIN_READY: std::time::Duration = std::time::Duration::from_secs(15);

/// A process besides the web process: the release command if it is named `release`, a scheduled command if it has a
/// schedule, and otherwise a worker.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ProcessSpec {
    /// The program and its arguments, in which `$(NAME)` is replaced by a variable.
    pub command: Vec<String>,
    /// The number of instances of a worker process on each host. The default is 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instances: Option<u16>,
    /// Whether the worker runs once in the whole platform, instead of on each host. If omitted, an existing worker
    /// keeps its value, and a new worker follows its application.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub singleton: Option<bool>,
    /// A cron expression: five fields, or six that start with the second. It is in UTC, unless it begins with a time zone,
    /// as in `CRON_TZ=Asia/Shanghai 30 0 1 * *`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
    /// Seconds after which a release or scheduled command is stopped; one hour by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_s: Option<u32>,
}

impl ProcessSpec {
    /// Whether the process is a worker that runs once in the whole platform.
    pub fn is_singleton(&self) -> bool {
        self.singleton == Some(true)
    }

    /// Whether the process with this name is a worker, which runs permanently: it is not the release command, and has
    /// no schedule.
    pub fn is_worker(&self, name: &str) -> bool {
        name != RELEASE && self.schedule.is_none()
    }

    /// The number of this process's instances on each host; 0 unless the process is a worker.
    pub fn worker_count(&self, name: &str) -> u16 {
        if self.is_worker(name) {
            self.instances.unwrap_or(1)
        } else {
            0
        }
    }
}

/// How a runtime and a sidecar treat a program.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProcessType {
    /// The program serves requests on a port.
    Web,
    /// The program runs permanently, without a port.
    Worker,
    /// The program runs once.
    Command,
}

impl fmt::Display for ProcessType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Web => "web",
            Self::Worker => "worker",
            Self::Command => "command",
        })
    }
}

impl FromStr for ProcessType {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        Self::deserialize(StrDeserializer::<Error>::new(text))
    }
}
