//! The rules of recovery drills that need no platform: valid commands, the load's output, and which results count.

use dujiang_api::operation::command::{CommandOutput, DrillCommands};
use dujiang_types::{DcId, FieldErrors};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

const COMMAND_BYTES_MAX: usize = 1 << 10;
const ID_BYTES_MAX: usize = 128;
/// The start of a line in which the load reports an acknowledged write.
const ACKNOWLEDGEMENT: &str = "ack ";

/// The result of a release's recovery drill. The server writes this record after it has signed the drill's report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DrillRecord {
    /// Whether the release survived the loss of the data center.
    pub passed: bool,
    /// The id of the signed report, which is also the name of the drill's operation.
    pub report: String,
    /// The digest of the release that ran during the drill.
    pub digest: String,
    /// The data center that the drill chose to lose.
    pub data_center: DcId,
    /// The load and the check that the drill ran.
    pub commands: DrillCommands,
    /// The number of acknowledged writes that the check received.
    pub checked_writes: usize,
    /// When the drill ended.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
}

impl DrillRecord {
    /// Whether this result proves that the release with `digest` passes the drill with `commands`.
    ///
    /// The commands must be equal, because a change of a pipeline needs approval and a drill does not. A team could
    /// otherwise pass with the check `true`, and show the approver a strict check afterwards.
    pub fn proves(&self, digest: &str, commands: &DrillCommands) -> bool {
        self.passed && self.digest == digest && self.commands == *commands
    }
}

/// Adds an error below `path` for each command that is empty, is longer than 1 KiB, or contains NUL.
pub fn validate_commands(path: &str, commands: &DrillCommands, errors: &mut FieldErrors) {
    for (name, command) in [("load", &commands.load), ("check", &commands.check)] {
        errors.require(
            !command.trim().is_empty()
                && command.len() <= COMMAND_BYTES_MAX
                && !command.contains('\0'),
            &format!("{path}.{name}"),
            "must be a shell command of at most 1 KiB",
        );
    }
}

/// Why the load's output is not a complete list of the acknowledged writes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum LoadOutputError {
    #[error(
        "the load has printed more than 64 KiB, so its first writes cannot be checked; send fewer writes, or print less"
    )]
    Truncated,
    #[error(
        "line {line} of the load's output has an invalid ID; use up to 128 letters, digits and characters of -_.:/="
    )]
    InvalidId { line: usize },
}

/// The IDs of the lines `ack ID` in the load's output, in order. Other lines, and an unfinished last line, are ignored.
///
/// # Errors
/// If an ID is invalid, or the start of the output was dropped. A check of the remaining IDs could miss a lost write.
pub fn acknowledged_ids(output: &CommandOutput) -> Result<Vec<String>, LoadOutputError> {
    if output.offset > 0 {
        return Err(LoadOutputError::Truncated);
    }

    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:/=".contains(&byte);
    let (complete, _) = output.text.rsplit_once('\n').unwrap_or_default();
    let mut ids = Vec::new();
    for (line, text) in (1..).zip(complete.lines()) {
        let Some(id) = text.strip_prefix(ACKNOWLEDGEMENT).map(str::trim) else {
            continue;
        };
        if !(1..=ID_BYTES_MAX).contains(&id.len()) || !id.bytes().all(is_allowed) {
            return Err(LoadOutputError::InvalidId { line });
        }

        ids.push(id.to_owned());
    }

    Ok(ids)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_only_complete_acknowledgements() {
        let flood = "ack 1\n".repeat(CommandOutput::BYTES_MAX);
        for (text, expected) in [
            ("", Ok("")),
            ("ack 1", Ok("")),
            (
                "ack 1\nretrying\nnack 2\nack order/3\r\nack 4",
                Ok("1 order/3"),
            ),
            (
                "ack 1\nack $(PGPASSWORD)\n",
                Err(LoadOutputError::InvalidId { line: 2 }),
            ),
            ("ack \n", Err(LoadOutputError::InvalidId { line: 1 })),
            (flood.as_str(), Err(LoadOutputError::Truncated)),
        ] {
            let mut output = CommandOutput::default();
            output.push(text);

            let ids = acknowledged_ids(&output).map(|ids| ids.join(" "));
            assert_eq!(ids, expected.map(str::to_owned));
        }
    }

    #[test]
    fn result_proves_only_its_digest_and_commands() {
        let commands = |check: &str| DrillCommands {
            load: "./load".to_owned(),
            check: check.to_owned(),
        };
        let mut record = DrillRecord {
            passed: true,
            report: "recovery-drill-orders-1".to_owned(),
            digest: "sha256:a".to_owned(),
            data_center: "chengdu-1".parse().unwrap(),
            commands: commands("true"),
            checked_writes: 1,
            at: Timestamp::UNIX_EPOCH,
        };

        assert!(record.proves("sha256:a", &commands("true")));
        assert!(!record.proves("sha256:b", &commands("true")));
        assert!(!record.proves("sha256:a", &commands("./check")));

        record.passed = false;
        assert!(!record.proves("sha256:a", &commands("true")));
    }
}
