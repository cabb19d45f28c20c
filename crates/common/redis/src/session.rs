//! Matches a client's commands with the server's replies, and determines which commands may be resent to another
//! server. This module does no I/O.
//!
//! A sealed server refuses every command, but an open server also refuses the commands that the tenant may not use. A
//! refusal is therefore withheld until a later reply shows which case applies. If the client sends no further command,
//! the session sends a `PING` to find out.
//!
//! A read can show a write that the replicas lack, and that a failover would undo. A *check* therefore follows each run
//! of reads in the same pipeline, and asks whether the primary has such a write. Only then do the reads need a barrier.

use std::collections::VecDeque;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use dujiang_types::Epoch;

use crate::command::Command;
use crate::cursor;
use crate::error::Error;
use crate::last_id;
use crate::marker::{READ_SETTLED, SETTLED};
use crate::memory::SMALL_BYTES;
use crate::output::Output;
use crate::resp::{BYTES_MAX, is_error};
use crate::session_state::SessionState;

/// The prefix of the reply to a command that was blocked when its server was sealed.
const UNBLOCKED: &str = "-UNBLOCKED ";
/// The prefixes of the replies with which a sealed server refuses a command. A command that gets such a reply had no
/// effect.
const REFUSALS: [&str; 3] = [
    "-NOPERM ",
    UNBLOCKED,
    "-EXECABORT Transaction discarded because of: NOPERM ",
];
/// The server checks the syntax before the permissions, so these replies do not show whether it is sealed.
const SYNTAX_ERRORS: [&str; 3] = [
    "-ERR unknown command",
    "-ERR unknown subcommand",
    "-ERR wrong number of arguments",
];
/// The commands that even a sealed server does not refuse. They are sent only when no other command is in flight.
const CONNECTION_COMMANDS: [&str; 4] = ["AUTH", "HELLO", "QUIT", "RESET"];

const OK: &str = "+OK\r\n";
const NO_AUTH: &str = "-NOAUTH Authentication required.\r\n";
const WRONG_PASSWORD: &str = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";

/// Why a command is sent. Only the replies to the client's commands are forwarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    Client,
    Restoration,
    Transaction,
    Probe,
    Check,
    Lookup,
}

#[derive(Debug)]
struct Request {
    command: Command,
    origin: Origin,
    /// The bytes that this command contributes to the session's backlog.
    size: usize,
    first_sent_at: Option<Instant>,
    /// Whether the command is a read that a check follows.
    is_checked: bool,
}

impl Request {
    fn new(command: Command, origin: Origin) -> Self {
        Self {
            size: command.size(),
            command,
            origin,
            first_sent_at: None,
            is_checked: false,
        }
    }
}

/// What the cache relay must do next: continue, drop its connection to the cache server, or close the client's
/// connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flow {
    Continue,
    LeaveServer,
    Close,
}

#[derive(Debug, Default)]
pub(crate) struct Session {
    /// The replies and pushed messages for the client.
    pub(crate) output: Output,
    state: SessionState,
    /// The epoch of the primary that the session has joined last.
    epoch: Epoch,
    is_authenticated: bool,
    unsent: VecDeque<Request>,
    in_flight: VecDeque<Request>,
    /// The size in bytes of the client's commands that are unsent or await their reply.
    backlog_bytes: usize,
    /// The server's refusals of the first commands in flight. They are withheld from the client until it is known
    /// whether the server is sealed, in which case the commands are resent to the next primary.
    refusals: Vec<Bytes>,
    /// How many replies the first command in flight has received so far. A command such as `SUBSCRIBE` gets one reply
    /// per channel.
    partial_replies: usize,
    /// Whether the server may be in a transaction after the commands sent so far, and would add a check to that.
    may_be_queueing: bool,
}

impl Session {
    pub(crate) fn has_capacity(&self) -> bool {
        let bytes_max = if self.is_authenticated {
            BYTES_MAX
        } else {
            SMALL_BYTES
        };
        self.backlog_bytes.max(self.output.size()) < bytes_max
    }

    pub(crate) fn is_authenticated(&self) -> bool {
        self.is_authenticated
    }

    /// The bytes of memory that one cache client's session holds in its backlog, its unsent output and its saved state.
    pub(crate) fn size(&self) -> usize {
        self.backlog_bytes + self.output.size() + self.state.size()
    }

    /// Frees the memory of empty buffers, which [`Self::size`] does not count.
    pub(crate) fn shrink(&mut self) {
        const REQUESTS_KEPT: usize = 64;

        if self.output.ready.is_empty() {
            self.output.ready = BytesMut::new();
        }
        if self.backlog_bytes == 0 {
            self.unsent.shrink_to(REQUESTS_KEPT);
            self.in_flight.shrink_to(REQUESTS_KEPT);
        }
    }

    /// Whether no command awaits a reply from the cache server. A refusal that is still withheld from the client counts
    /// as a reply.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.len() == self.refusals.len()
    }

    pub(crate) fn is_subscribed(&self) -> bool {
        self.state.is_subscribed()
    }

    /// Whether the relay should connect. Held replies are settled first, so that all of them are from one epoch.
    pub(crate) fn needs_server(&self) -> bool {
        !self.output.is_holding() && (!self.unsent.is_empty() || self.is_subscribed())
    }

    pub(crate) fn enqueue(&mut self, command: Command) {
        let request = Request::new(command, Origin::Client);
        self.backlog_bytes += request.size;
        self.unsent.push_back(request);
    }

    /// Answers, without the cache server, the commands `AUTH`, `QUIT` and `RESET`, and any command of a client that has
    /// not authenticated. Returns what the relay must do with its connections next. Call it before
    /// [`Self::take_commands`].
    pub(crate) fn reply_locally(&mut self, is_password: &dyn Fn(&str) -> bool) -> Flow {
        while self.in_flight.is_empty()
            && !self.output.is_holding()
            && let Some(Request { command, size, .. }) = self.unsent.front_mut()
        {
            let is_valid =
                take_credentials(command).map(|credentials| match credentials.as_slice() {
                    // For a URL without a user, such as `REDIS_URL`, redis-cli sends an empty name.
                    [user, _] if !user.is_empty() && user != b"default" => false,
                    [password] | [_, password] => is_password(&String::from_utf8_lossy(password)),
                    _ => false,
                });
            self.is_authenticated |= is_valid == Some(true);

            let (reply, flow) = match command.name.as_str() {
                _ if is_valid == Some(false) => (WRONG_PASSWORD, Flow::Continue),
                "AUTH" => (OK, Flow::Continue),
                "QUIT" => (OK, Flow::Close),
                "RESET" => {
                    self.state = SessionState::default();
                    self.is_authenticated = false;
                    ("+RESET\r\n", Flow::LeaveServer)
                }
                _ if self.is_authenticated => break,
                _ => (NO_AUTH, Flow::Continue),
            };

            self.backlog_bytes -= *size;
            self.unsent.pop_front();
            self.output.push(reply.as_bytes(), false);
            if flow != Flow::Continue {
                return flow;
            }
        }

        Flow::Continue
    }

    /// Encodes the client's queued commands that can be sent to the cache server now, and marks them as in flight.
    /// While a refusal is withheld, returns at most a `PING`, which tests whether the server is sealed.
    pub(crate) fn take_commands(&mut self, now: Instant) -> Vec<u8> {
        let mut bytes = Vec::new();
        if !self.refusals.is_empty() {
            if self.is_idle() {
                let probe = Command::line("PING");
                probe.encode(&mut bytes);
                self.in_flight.push_back(Request::new(probe, Origin::Probe));
            }
            return bytes;
        }

        while let Some(mut request) = self.unsent.pop_front() {
            if self.must_wait(&request) {
                self.unsent.push_front(request);
                break;
            }

            // The check must not wait behind a command that can block.
            request.is_checked = request.command.is_read() && !self.may_be_queueing;
            if !request.is_checked || request.command.name == "XREAD" {
                self.check_reads(&mut bytes);
            }
            match request.command.name.as_str() {
                "MULTI" => self.may_be_queueing = true,
                "EXEC" | "DISCARD" if request.command.args.is_empty() => {
                    self.may_be_queueing = false;
                }
                _ => {}
            }

            // No command blocks in a transaction.
            if !self.may_be_queueing
                && let Some(lookup) = last_id::lookup(&request.command)
            {
                lookup.encode(&mut bytes);
                self.in_flight
                    .push_back(Request::new(lookup, Origin::Lookup));
            }

            let rewritten = request
                .first_sent_at
                .and_then(|at| request.command.after(now.duration_since(at)))
                .or_else(|| cursor::untag_command(&request.command, self.epoch));
            rewritten
                .as_ref()
                .unwrap_or(&request.command)
                .encode(&mut bytes);
            request.first_sent_at.get_or_insert(now);
            self.in_flight.push_back(request);
        }

        self.check_reads(&mut bytes);
        bytes
    }

    /// Adds a check to `bytes` if the last command in flight is a read that needs one.
    fn check_reads(&mut self, bytes: &mut Vec<u8>) {
        if self.in_flight.back().is_some_and(|last| last.is_checked) {
            let check = Command::line(READ_SETTLED);
            check.encode(bytes);
            self.in_flight.push_back(Request::new(check, Origin::Check));
        }
    }

    /// Whether `request` must wait for the commands in flight. In particular, a client's command waits until the
    /// connection's state has been recreated, so that it never runs in the wrong database or without its `WATCH`.
    fn must_wait(&self, request: &Request) -> bool {
        let is_local = CONNECTION_COMMANDS.contains(&request.command.name.as_str());
        match self.in_flight.back() {
            Some(last) => is_local || last.origin != request.origin && last.origin != Origin::Check,
            None => is_local && self.output.is_holding(),
        }
    }

    /// Matches a message from the cache server with its command, and queues it for the client. A refusal is withheld
    /// until a later reply shows that the server is not sealed. Returns `LeaveServer` if the server turns out to be
    /// sealed.
    pub(crate) fn receive(&mut self, message: Bytes) -> Result<Flow, Error> {
        if self.state.is_push(&message) {
            self.output.push(&message, false);
            return Ok(Flow::Continue);
        }

        let origin = self
            .in_flight
            .get(self.refusals.len())
            .ok_or(Error::Protocol)?
            .origin;
        let is_one_of = |prefixes: &[&str]| {
            prefixes
                .iter()
                .any(|prefix| message.starts_with(prefix.as_bytes()))
        };
        if is_one_of(&REFUSALS) || !self.refusals.is_empty() && is_one_of(&SYNTAX_ERRORS) {
            self.refusals.push(message);
            return Ok(if origin == Origin::Probe {
                Flow::LeaveServer
            } else {
                Flow::Continue
            });
        }

        for reply in std::mem::take(&mut self.refusals) {
            self.deliver(&reply)?;
        }
        self.deliver(&message).map(|()| Flow::Continue)
    }

    fn deliver(&mut self, reply: &[u8]) -> Result<(), Error> {
        let request = self.in_flight.pop_front().ok_or(Error::Protocol)?;
        let tagged = cursor::tag_reply(
            &request.command,
            self.state.transaction(),
            reply,
            self.epoch,
        )?;
        let reply: &[u8] = &tagged;

        match request.origin {
            Origin::Client if request.is_checked => self.output.push_unchecked(reply),
            Origin::Client => self
                .output
                .push(reply, request.command.depends_on_data(reply)),
            Origin::Check => {
                self.output.end_check(reply != SETTLED);
                return Ok(());
            }
            Origin::Lookup => {
                let read = self.in_flight.front_mut().ok_or(Error::Protocol)?;
                last_id::resolve(&mut read.command, reply);
                return Ok(());
            }
            Origin::Restoration if is_error(reply) => return Err(Error::StateLost),
            Origin::Transaction if is_error(reply) && request.command.name == "MULTI" => {
                return Err(Error::StateLost);
            }
            _ => return Ok(()),
        }

        self.partial_replies += 1;
        if !is_error(reply) && self.partial_replies < self.state.reply_count(&request.command) {
            self.in_flight.push_front(request);
            return Ok(());
        }

        self.partial_replies = 0;
        self.backlog_bytes -= request.size;
        self.state.record(request.command, reply)
    }

    /// Prepares to continue on another primary, by queueing again the commands that the old server refused. Fails if
    /// the old server may have executed a command without replying, if the client relies on that server to
    /// invalidate cached values, or if only that server knows the position of a blocked `XREAD`.
    pub(crate) fn leave_server(&mut self) -> Result<(), Error> {
        self.output.end_check(true);
        self.may_be_queueing = false;

        let mut unanswered = self.in_flight.iter().skip(self.refusals.len());
        if unanswered.any(|request| request.origin == Origin::Client) {
            return Err(Error::OutcomeUnknown);
        }
        let mut refused = self.in_flight.iter().zip(&self.refusals);
        let has_lost_position = refused.any(|(request, refusal)| {
            refusal.starts_with(UNBLOCKED.as_bytes()) && last_id::lookup(&request.command).is_some()
        });
        if self.state.is_tracking || has_lost_position {
            return Err(Error::StateLost);
        }

        self.refusals.clear();
        self.in_flight.append(&mut self.unsent);
        self.unsent = std::mem::take(&mut self.in_flight);
        self.unsent
            .retain(|request| request.origin == Origin::Client);
        Ok(())
    }

    /// Queues the commands that recreate the connection's state on the primary of `epoch`, ahead of all other commands.
    pub(crate) fn join_server(&mut self, epoch: Epoch) {
        self.epoch = epoch;
        for command in self.state.transaction().iter().rev() {
            self.unsent
                .push_front(Request::new(command.clone(), Origin::Transaction));
        }
        for command in self.state.restoration().into_iter().rev() {
            self.unsent
                .push_front(Request::new(command, Origin::Restoration));
        }
    }
}

/// Removes the user name and password from an `AUTH` or `HELLO` command and returns them, so that the relay checks them
/// and the cache server never sees them. `None` if the command has no credentials.
fn take_credentials(command: &mut Command) -> Option<Vec<Vec<u8>>> {
    match command.name.as_str() {
        "AUTH" => Some(std::mem::take(&mut command.args)),
        "HELLO" => {
            // The option follows the version, and possibly `SETNAME name`.
            let start = [1, 3]
                .into_iter()
                .find(|index| command.keyword(*index) == "AUTH")?;
            let end = command.args.len().min(start + 3);
            Some(command.args.drain(start..end).skip(1).collect())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A session that has sent the commands and received the replies.
    fn session(commands: &[&str], replies: &[&str]) -> Session {
        let mut session = Session::default();
        for line in commands {
            session.enqueue(Command::line(line));
        }

        for reply in replies {
            session.take_commands(Instant::now());
            session.receive(format!("{reply}\r\n").into()).unwrap();
        }
        session
    }

    #[test]
    fn resends_exactly_the_commands_after_the_seal() {
        let mut session = session(
            &["SAVE", "INCR a", "DECR b", "TYPO"],
            &[
                "-NOPERM save",
                ":1",
                "-NOPERM decr",
                "-ERR unknown command",
                "-NOPERM ping",
            ],
        );
        session.leave_server().unwrap();

        let unsent: Vec<&str> = session
            .unsent
            .iter()
            .map(|request| request.command.name.as_str())
            .collect();
        assert_eq!(unsent, ["DECR", "TYPO"]);
        assert_eq!(session.output.ready, "-NOPERM save\r\n");

        assert!(session.output.begin_barrier());
        session.output.end_barrier();
        assert_eq!(session.output.ready, "-NOPERM save\r\n:1\r\n");
    }

    #[test]
    fn reads_need_a_barrier_only_while_a_write_is_pending() {
        let commands = ["GET a", "GET b", "BLPOP c 0"];
        assert_eq!(session(&commands, &["+a", "+b"]).output.ready, "");
        assert_eq!(
            session(&commands, &["+a", "+b", ":1"]).output.ready,
            "+a\r\n+b\r\n"
        );

        for check in [":0", "-ERR Function not found"] {
            let mut session = session(&commands, &["+a", "+b", check]);
            assert_eq!(session.output.ready, "");
            assert!(session.output.begin_barrier());
        }
    }

    #[test]
    fn no_check_becomes_part_of_a_transaction() {
        let mut session = Session::default();
        for line in ["MULTI", "GET a", "DISCARD now", "GET b", "EXEC", "GET c"] {
            session.enqueue(Command::line(line));
        }
        session.take_commands(Instant::now());

        let mut origins = session.in_flight.iter().map(|request| request.origin);
        assert_eq!(origins.position(|origin| origin == Origin::Check), Some(6));
    }

    #[test]
    fn never_resends_a_command_with_an_unknown_outcome() {
        let mut session = session(&["SAVE", "INCR a"], &["-NOPERM save"]);
        assert!(matches!(session.leave_server(), Err(Error::OutcomeUnknown)));
    }

    #[test]
    fn resends_a_blocked_xread_only_with_its_position() {
        let commands = ["XREAD BLOCK 0 STREAMS a $"];
        let sealed = |lookup: &str| {
            let replies = [lookup, "-UNBLOCKED a", "-NOPERM check", "-NOPERM ping"];
            session(&commands, &replies)
        };

        let mut resolved = sealed("*1\r\n+7-1");
        resolved.leave_server().unwrap();
        assert_eq!(resolved.unsent[0].command.keyword(4), "7-1");

        let unresolved = sealed("-BUSY script").leave_server();
        assert!(matches!(unresolved, Err(Error::StateLost)));
    }

    #[test]
    fn counts_one_reply_per_channel() {
        let subscribed = "*1\r\n+subscribe";
        let unsubscribed = "*1\r\n+unsubscribe";
        let session = session(
            &["SUBSCRIBE a b", "UNSUBSCRIBE"],
            &[
                subscribed,
                subscribed,
                "*1\r\n+message",
                unsubscribed,
                unsubscribed,
            ],
        );

        assert!(session.is_idle() && !session.needs_server());
    }
}
