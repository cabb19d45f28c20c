//! The error type of the command-line tools: a message, an optional remedy and an exit code.

use std::error::Error;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::error::chain;
use crate::{Code, Problem};

const EXIT_FAILED: u8 = 1;
const EXIT_USAGE: u8 = 2;
const EXIT_REJECTED: u8 = 3;
const EXIT_UNREACHABLE: u8 = 4;

/// The remedy when no control server accepts a connection.
pub const HINT_NO_CONNECTION: &str = "check the address and the network; if the control hosts are down, follow the runbook NoLeader, \
                                  or RegionLoss if a whole region is down (docs/runbooks/regions.md#regionloss)";
/// The remedy when control servers accept connections, but none serves the request.
pub const HINT_NOT_SERVING: &str = "try again; if that fails for a minute, follow the runbook NoLeader, \
                                or RegionLoss if a whole region is down (docs/runbooks/regions.md#regionloss)";

/// The error with which a command-line program ends: a message, an exit code and possibly a remedy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// The process's exit code.
    pub exit_code: u8,
    message: String,
    /// The remedy: what the user can do about the failure.
    pub hint: Option<String>,
}

impl Failure {
    fn new(exit_code: u8, message: impl std::fmt::Display) -> Self {
        Self {
            exit_code,
            message: message.to_string(),
            hint: None,
        }
    }

    /// Creates the failure of a command for which no more specific exit code applies (exit code 1).
    pub fn failed(message: impl std::fmt::Display) -> Self {
        Self::new(EXIT_FAILED, message)
    }

    /// Creates the failure of a command whose arguments or input are invalid, so that nothing was changed (exit code
    /// 2).
    pub fn usage(message: impl std::fmt::Display) -> Self {
        Self::new(EXIT_USAGE, message)
    }

    /// Creates the failure of a command that a safety rule has rejected, or that the user did not confirm (exit code
    /// 3).
    pub fn rejected(message: impl std::fmt::Display) -> Self {
        Self::new(EXIT_REJECTED, message)
    }

    /// Creates the failure of a command because the platform is not running, or its control plane is unreachable (exit
    /// code 4).
    pub fn unreachable(message: impl std::fmt::Display) -> Self {
        Self::new(EXIT_UNREACHABLE, message)
    }

    /// A failure that only sets the exit code and has an empty message, because the command has already printed its
    /// result.
    pub fn silent(exit_code: u8) -> Self {
        Self::new(exit_code, "")
    }

    /// A general failure with `context` and the chain of causes of `error`.
    pub fn because(context: impl Into<String>, error: &dyn Error) -> Self {
        Self::failed(format!("{}: {}", context.into(), chain(error)))
    }

    /// For `map_err`: converts an error into "cannot `action` `path`: cause".
    pub fn file<E: Error>(action: &str, path: &Path) -> impl Fn(E) -> Self {
        move |error| Self::because(format!("cannot {action} {}", path.display()), &error)
    }

    /// Returns this failure with a remedy that tells the user what to do, in place of any earlier remedy.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// If this failure says that no control server accepts a connection, replaces its remedy by the advice to run
    /// `dujiang up`. Any other failure is unchanged. Commands use this method when they address the local platform of
    /// `dujiang up`.
    #[must_use]
    pub fn on_local_platform(self) -> Self {
        if self.hint.as_deref() != Some(HINT_NO_CONNECTION) {
            return self;
        }

        self.hint("start the platform with `dujiang up`, or select another one with --control URL")
    }

    /// The message without the remedy.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Whether the control plane was unreachable, so that a retry may succeed.
    pub fn is_unreachable(&self) -> bool {
        self.exit_code == EXIT_UNREACHABLE
    }
}

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Self {
        let detail: &str = if problem.detail.is_empty() {
            &problem.title
        } else {
            &problem.detail
        };
        let message = format!("{detail} [{}]", problem.code);

        match problem.platform_code() {
            Some(
                Code::Rejected
                | Code::AwaitingApproval
                | Code::RevisionConflict
                | Code::AlreadyExists
                | Code::QuotaExceeded
                | Code::StandardViolated
                | Code::NoCapacity,
            ) => Self::rejected(message),
            Some(Code::RequestInvalid | Code::RouteUnknown) => Self::usage(message),
            // The detail asks for another server, but the client has tried all that it knows.
            Some(Code::NotLeader | Code::StoreUnavailable) => Self::failed(format!(
                "the control plane has no leader, or its store has no quorum [{}]",
                problem.code
            ))
            .hint(HINT_NOT_SERVING),
            Some(Code::OutcomeUnknown) => Self::failed(message).hint(unknown_outcome_hint("")),
            Some(Code::SessionRequired) => {
                Self::failed(message).hint("sign in again with `dujiang login`")
            }
            _ => Self::failed(message),
        }
    }
}

/// Builds the remedy for a write to the API path `path` whose outcome is unknown. The text warns that the request may
/// have taken effect, and names the command with which the user can check that.
pub fn unknown_outcome_hint(path: &str) -> String {
    let segments: Vec<&str> = path.split(['/', '?']).collect();
    let command = match segments[..] {
        ["", "v1", "operations"] => "dujiang get operations".to_owned(),
        ["", "v1", "operations", name, ..] => format!("dujiang operation watch {name}"),
        _ => "dujiang audit list".to_owned(),
    };

    format!("the request may have taken effect; check with `{command}` before you repeat it")
}
