//! Follows a session's protocol messages to determine when the session is between transactions, and which responses
//! imply a commit.

use std::collections::VecDeque;

use super::protocol::{STATUS_IDLE, backend, frontend};

/// Follows the PostgreSQL protocol messages of one session. It tells the sidecar when the session is between
/// transactions, and which responses imply a commit and therefore need the read lease.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct Tracker {
    /// The types of the requests whose `ReadyForQuery` has not arrived yet, oldest first: `Query`, `Sync` or `FunctionCall`.
    awaiting: VecDeque<u8>,
    /// Whether the client has sent `Flush` since the session was last quiet, to get results before the end of a request.
    is_flushed: bool,
    /// Whether extended-query messages were sent since the last `Sync`.
    is_unsynced: bool,
    /// Whether the last `ReadyForQuery` reported an open transaction.
    in_transaction: bool,
    /// Whether a transaction block is open, according to the last `ReadyForQuery` and the command tags received after
    /// it.
    in_block: bool,
    /// Whether a command has completed outside a block, so that the next `ReadyForQuery` may imply its commit.
    may_autocommit: bool,
    /// Whether the server waits for the client to end a `COPY`.
    is_copying: bool,
    /// Whether a running `COPY` is assumed to have consumed a `Sync`. The assumption is wrong if the `COPY` fails
    /// before reading the `Sync`.
    has_ignored_sync: bool,
    /// Whether the server may have skipped a request, so that `awaiting` can be wrong from then on.
    is_ambiguous: bool,
}

impl Tracker {
    /// Whether the server has answered every request that was sent, and no extended query is unfinished. A transaction
    /// may still be open.
    pub(super) fn is_quiet(&self) -> bool {
        self.awaiting.is_empty() && !self.is_unsynced
    }

    /// Whether the client has sent further requests behind the current request. The server runs them even if the
    /// current request fails.
    pub(super) fn has_queued_requests(&self) -> bool {
        self.awaiting.len() + usize::from(self.is_unsynced) > 1
    }

    /// Whether responses can still be matched with their requests.
    fn is_reliable(&self) -> bool {
        !self.is_ambiguous && !self.has_ignored_sync
    }

    /// Whether the server will reach the `Sync` of the running request without the client, which has not asked for
    /// earlier results either.
    pub(super) fn is_sync_due(&self) -> bool {
        self.awaiting.front() == Some(&frontend::SYNC)
            && self.is_reliable()
            && !self.is_flushed
            && !self.is_copying
    }

    /// Whether the session is between transactions with no request outstanding, so that it can be closed, as for a
    /// move, without ending a transaction.
    pub(super) fn is_idle(&self) -> bool {
        self.is_quiet() && !self.in_transaction
    }

    /// Whether a client message of type `kind` must be forwarded for the session to become idle. During a move, all
    /// other messages are held back, which interrupts even an endless pipeline.
    pub(super) fn is_needed(&self, kind: u8) -> bool {
        matches!(
            kind,
            frontend::COPY_DATA | frontend::COPY_DONE | frontend::COPY_FAIL
        ) || self.is_unsynced
            || self.awaiting.is_empty() && self.in_transaction
    }

    /// Updates the session's protocol state for a client message of type `kind` that is sent to the server, such as by
    /// noting that a `ReadyForQuery` is now expected.
    pub(super) fn on_request(&mut self, kind: u8) {
        match kind {
            frontend::QUERY | frontend::SYNC | frontend::FUNCTION_CALL => {
                // After an error in an extended query, the server skips everything up to a Sync.
                self.is_ambiguous |= self.is_copying || self.is_unsynced && kind != frontend::SYNC;
                self.awaiting.push_back(kind);
                self.is_unsynced = false;
            }
            frontend::COPY_DONE | frontend::COPY_FAIL => {
                self.is_ambiguous |= !self.is_copying && !self.is_quiet();
                self.is_copying = false;
            }
            frontend::FLUSH => self.is_flushed = true,
            frontend::COPY_DATA => {}
            _ => self.is_unsynced = true,
        }
    }

    /// Records a server's message. Returns whether the client could conclude from it that something was committed.
    pub(super) fn on_response(&mut self, kind: u8, body: &[u8]) -> bool {
        match kind {
            backend::COMMAND_COMPLETE => self.on_command_complete(body),
            // FunctionCallResponse and PortalSuspended complete work without a tag.
            backend::FUNCTION_CALL_RESPONSE | backend::PORTAL_SUSPENDED => {
                self.may_autocommit |= !self.in_block;
                !self.in_block && kind == backend::FUNCTION_CALL_RESPONSE
            }
            backend::READY_FOR_QUERY => {
                self.awaiting.pop_front();
                self.is_flushed &= !self.is_quiet();
                self.in_transaction = body != STATUS_IDLE;
                self.in_block = self.in_transaction;
                self.is_copying = false;
                std::mem::take(&mut self.may_autocommit)
            }
            backend::COPY_IN_RESPONSE => {
                self.is_ambiguous |= self.has_queued_requests();
                self.is_copying = true;

                // The server ignores a Sync that was sent with the COPY command.
                if self.awaiting.front() == Some(&frontend::SYNC) {
                    self.awaiting.pop_front();
                    self.is_unsynced = true;
                    self.has_ignored_sync = true;
                }
                false
            }
            backend::NOTIFICATION_RESPONSE => true,
            backend::ERROR_RESPONSE => {
                self.is_ambiguous |= self.has_ignored_sync;
                // A unique violation shows another session's commit, and a procedure can commit before it fails.
                true
            }
            _ => false,
        }
    }

    fn on_command_complete(&mut self, tag: &[u8]) -> bool {
        self.has_ignored_sync = false;
        match tag {
            b"BEGIN\0" | b"START TRANSACTION\0" => self.in_block = true,
            // ROLLBACK TO SAVEPOINT has this tag too, which at worst needs the lease without a reason.
            b"COMMIT\0" | b"ROLLBACK\0" => self.in_block = false,
            _ => {}
        }
        self.may_autocommit |= !self.in_block;

        // An extended query commits at its Sync, which the client has not sent yet.
        let is_open = tag.starts_with(b"SELECT") && self.awaiting.is_empty() && self.is_reliable();
        !self.in_block && !is_open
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
            (">Q <C:BEGIN <E <Z:E", &["E"], false),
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
