//! Follows a session's messages to tell when it is between transactions, and which responses imply a commit.

use std::collections::VecDeque;

use super::protocol::{STATUS_IDLE, backend, frontend};

/// The protocol state of one session.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct Tracker {
    /// The types of the client's messages whose `ReadyForQuery` is outstanding.
    awaiting: VecDeque<u8>,
    /// Whether extended-query messages were sent since the last `Sync`.
    is_unsynced: bool,
    /// Whether the last `ReadyForQuery` reported an open transaction.
    in_transaction: bool,
    /// Whether the command tags since then show an open transaction block.
    in_block: bool,
    /// Whether a command has completed outside a block, so that the next `ReadyForQuery` may imply its commit.
    may_autocommit: bool,
}

impl Tracker {
    /// Whether the server has responded to everything.
    pub(super) fn is_quiet(&self) -> bool {
        self.awaiting.is_empty() && !self.is_unsynced
    }

    /// Whether the server has further requests after the current one, which it runs even if that fails.
    pub(super) fn has_queued_requests(&self) -> bool {
        self.awaiting.len() + usize::from(self.is_unsynced) > 1
    }

    /// Whether the session can be closed without ending a transaction.
    pub(super) fn is_idle(&self) -> bool {
        self.is_quiet() && !self.in_transaction
    }

    /// Whether a message must be forwarded for the session to become idle. Holding all others ends a pipeline.
    pub(super) fn is_needed(&self, kind: u8) -> bool {
        matches!(
            kind,
            frontend::COPY_DATA | frontend::COPY_DONE | frontend::COPY_FAIL
        ) || self.is_unsynced
            || self.awaiting.is_empty() && self.in_transaction
    }

    /// Records a client's message.
    pub(super) fn on_request(&mut self, kind: u8) {
        match kind {
            frontend::QUERY | frontend::SYNC | frontend::FUNCTION_CALL => {
                self.awaiting.push_back(kind);
                self.is_unsynced = false;
            }
            frontend::COPY_DATA | frontend::COPY_DONE | frontend::COPY_FAIL | frontend::FLUSH => {}
            _ => self.is_unsynced = true,
        }
    }

    /// Records a server's message. Returns whether the client could conclude from it that something was committed.
    pub(super) fn on_response(&mut self, kind: u8, body: &[u8]) -> bool {
        match kind {
            // ROLLBACK TO SAVEPOINT has the tag ROLLBACK too, which only costs a needless check.
            backend::COMMAND_COMPLETE => {
                match body {
                    b"BEGIN\0" | b"START TRANSACTION\0" => self.in_block = true,
                    b"COMMIT\0" | b"ROLLBACK\0" => self.in_block = false,
                    _ => {}
                }
                self.may_autocommit |= !self.in_block;
                !self.in_block
            }
            // FunctionCallResponse and PortalSuspended complete work without a tag.
            backend::FUNCTION_CALL_RESPONSE | backend::PORTAL_SUSPENDED => {
                self.may_autocommit |= !self.in_block;
                false
            }
            backend::READY_FOR_QUERY => {
                self.awaiting.pop_front();
                self.in_transaction = body != STATUS_IDLE;
                self.in_block = self.in_transaction;
                std::mem::take(&mut self.may_autocommit)
            }
            // The server ignores a Sync that was sent with the COPY command.
            backend::COPY_IN_RESPONSE if self.awaiting.front() == Some(&frontend::SYNC) => {
                self.awaiting.pop_front();
                self.is_unsynced = true;
                false
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays a script: `>KINDS` from the client, `<KIND:BODY` from the server. Returns the responses that imply a commit.
    fn play(script: &str) -> (Tracker, Vec<&str>) {
        let mut tracker = Tracker::default();
        let mut commits = Vec::new();
        for step in script.split(' ') {
            if let Some(kinds) = step.strip_prefix('>') {
                kinds.bytes().for_each(|kind| tracker.on_request(kind));
                continue;
            }

            let kind = step.as_bytes()[1];
            let body = step.get(3..).unwrap_or_default();
            let body = if kind == b'C' {
                format!("{body}\0")
            } else {
                body.to_owned()
            };

            if tracker.on_response(kind, body.as_bytes()) {
                commits.push(&step[1..]);
            }
        }

        (tracker, commits)
    }

    #[test]
    fn finds_commits_and_transaction_boundaries() {
        for (script, commits, is_idle) in [
            (">Q <C:INSERT <Z:I", &["C:INSERT", "Z:I"][..], true),
            (">Q <C:BEGIN <Z:T >PBES <C:UPDATE <Z:T", &[], false),
            (
                ">Q <C:BEGIN <C:UPDATE <C:COMMIT <C:BEGIN <Z:T",
                &["C:COMMIT", "Z:T"],
                false,
            ),
            (">Q <C:BEGIN <Z:T >BEH <C:COMMIT", &["C:COMMIT"], false),
            (">BEH <C:INSERT >S <Z:I", &["C:INSERT", "Z:I"], true),
            (">BES <s <Z:I", &["Z:I"], true),
            (">PS <Z:I", &[], true),
            (">BESBES <C:SELECT <Z:I", &["C:SELECT", "Z:I"], false),
            (">BES <G >ddcS <C:COPY <Z:I", &["C:COPY", "Z:I"], true),
            (">Q <G >ddc <C:COPY <Z:I", &["C:COPY", "Z:I"], true),
            (">Q <C:BEGIN <E <Z:E", &[], false),
        ] {
            let (tracker, found) = play(script);
            assert_eq!(
                (&found[..], tracker.is_idle()),
                (commits, is_idle),
                "{script}"
            );
        }
    }

    #[test]
    fn holds_only_what_would_start_more_work() {
        for (script, kind, is_needed) in [
            (">Q <C:SELECT <Z:I", b'Q', false),
            (">BES", b'B', false),
            (">B", b'E', true),
            (">Q <C:BEGIN <Z:T", b'Q', true),
            (">Q <G", b'd', true),
        ] {
            assert_eq!(play(script).0.is_needed(kind), is_needed, "{script}");
        }
    }
}
