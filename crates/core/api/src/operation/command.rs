//! Commands that run once with an application's code and bindings, and the operations on its processes.

use dujiang_types::{AppId, HostId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::application::ApplicationSpec;
use crate::application::instances::InstanceTemplate;
use crate::operation::Target;
use crate::{Kind as _, params};

fn target(application: &AppId) -> Target {
    Target::new(ApplicationSpec::PLURAL, application.as_str())
}

params! {
    /// Runs a command once, with an application's code and bindings.
    ExecCommand = "exec", |params| target(&params.application), {
        /// The name of the application.
        pub application: AppId,
        /// The program and its arguments. They are recorded in the audit log.
        pub command: Vec<String>,
        /// Seconds after which the command is stopped; one hour by default.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub timeout_s: Option<u32>,
    }
    /// Runs a scheduled process for one tick. Only the controller starts it.
    RunScheduled = "scheduled-run", |params| target(&params.application), {
        /// The name of the application.
        pub application: AppId,
        /// The name of the application's scheduled process that is to run.
        pub process: String,
    }
    /// Backs up the files of an application's volume, and the objects of its bucket.
    BackupVolume = "backup-volume", |params| target(&params.application), {
        /// The name of the application.
        pub application: AppId,
        /// Leaves out the volume.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub skip_volume: bool,
        /// Leaves out the bucket.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub skip_bucket: bool,
    }
    /// Tests whether an application's release survives the loss of a data center. The drill kills the processes of the
    /// application's environment in one data center, and is allowed only in the dev/test zone.
    RecoveryDrill = "recovery-drill", |params| target(&params.application), {
        /// The name of the application.
        pub application: AppId,
        /// The load and the check. Omit them if the application's pipeline stage has a `recovery_drill`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub commands: Option<DrillCommands>,
    }
    /// Replaces an application's instances, one data center at a time.
    RestartApplication = "restart", |params| target(&params.application), {
        /// The name of the application.
        pub application: AppId,
    }
}

/// The two shell commands of a recovery drill. Both run in the sandbox, with the release's files and bindings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DrillCommands {
    /// Sends requests to `APPLICATION_URL` until it is stopped, and prints `ack ID` for each acknowledged write.
    pub load: String,
    /// Reads the acknowledged IDs from standard input, and exits with status 0 if all those writes exist.
    pub check: String,
}

/// The request that tells a host to run a one-off command with an application's code and bindings, such as its database
/// and cache.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandRequest {
    /// The application whose bindings the command gets.
    pub application: AppId,
    /// The application's UID, which keeps the command from running for a later application with the same name.
    pub application_uid: String,
    /// The program, arguments, environment and limits of the command.
    pub template: InstanceTemplate,
    /// Seconds after which the command is stopped.
    pub timeout_s: u32,
    /// Whether the command's output is also written to the application's log.
    pub is_logged: bool,
}

/// The end of a command's standard output and error, and its exit status.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct CommandOutput {
    /// The number of bytes that were dropped from the start of the output, and would precede `text`.
    pub offset: usize,
    /// The end of the command's standard output and error, at most 64 KiB. Invalid UTF-8 is replaced.
    pub text: String,
    /// The command's exit code; `None` until the command has exited. If a signal ended the command, the code is 128
    /// plus the signal's number.
    pub exit_code: Option<i32>,
}

impl CommandOutput {
    /// The maximum size of a command's output that is kept, in bytes. The limit keeps an operation within one store
    /// value.
    pub const BYTES_MAX: usize = 64 << 10;

    /// Appends text to the command's output. Beyond 64 KiB, the oldest text is dropped, and `offset` grows by the
    /// number of dropped bytes.
    pub fn push(&mut self, text: &str) {
        self.text.push_str(text);

        let dropped = self.text.len() - self.tail(Self::BYTES_MAX).len();
        self.text.drain(..dropped);
        self.offset += dropped;
    }

    /// The last `bytes` bytes of the output, shortened if necessary to start at a character boundary.
    pub fn tail(&self, bytes: usize) -> &str {
        let length = self.text.len();
        (length.saturating_sub(bytes)..length)
            .find_map(|start| self.text.get(start..))
            .unwrap_or_default()
    }
}

/// The result of an operation that runs a one-off command for an application: the host that runs the command, and the
/// command's output.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CommandResult {
    /// The host that runs the command.
    pub host: Option<HostId>,
    /// The command's output, set once the command has exited. The text is encrypted, because more users can read the
    /// operation than may read the output.
    pub output: Option<CommandOutput>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drops_whole_characters_and_counts_them() {
        let mut output = CommandOutput::default();
        output.push(&"都".repeat(30_000));
        output.push("end");

        assert!(output.text.len() <= CommandOutput::BYTES_MAX);
        assert_eq!(output.offset + output.text.len(), 90_003);
        assert_eq!(output.tail(7), "都end");
    }
}
