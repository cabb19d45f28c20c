//! The state that a server keeps for a connection, as derived from its replies, and the commands that recreate this
//! state on another server.

use std::collections::{BTreeMap, BTreeSet};

use crate::command::Command;
use crate::error::Error;
use crate::resp::{BYTES_MAX, is_error, scalars};

/// The total size of the scripts that the relay remembers for one connection. Further scripts are not loaded on a new
/// server; clients load them again after `NOSCRIPT`.
const SCRIPT_BYTES_MAX: usize = 4 << 20;
/// A key that the relay watches and then changes on a new server, in order to abort the client's transaction. The keys
/// that the client had watched may have changed unnoticed during the switch.
const CONFLICT_KEY: &str = "dujiang:switchover";

/// Maps a subscribe or unsubscribe command to the subscribe command for the same kind of channel, for example
/// `PUNSUBSCRIBE` to `PSUBSCRIBE`. Returns `None` for other commands.
fn subscription_kind(name: &str) -> Option<&'static str> {
    match name {
        "SUBSCRIBE" | "UNSUBSCRIBE" => Some("SUBSCRIBE"),
        "PSUBSCRIBE" | "PUNSUBSCRIBE" => Some("PSUBSCRIBE"),
        "SSUBSCRIBE" | "SUNSUBSCRIBE" => Some("SSUBSCRIBE"),
        _ => None,
    }
}

#[derive(Debug, Default)]
pub(crate) struct SessionState {
    /// The last command for each setting, such as `SELECT`.
    settings: BTreeMap<String, Command>,
    is_resp3: bool,
    scripts: BTreeSet<Vec<u8>>,
    script_bytes: usize,
    /// The client's current Pub/Sub subscriptions. Each is a pair of the subscribe command (see [`subscription_kind`])
    /// and the channel or pattern.
    subscriptions: BTreeSet<(&'static str, Vec<u8>)>,
    subscription_bytes: usize,
    is_watching: bool,
    /// `MULTI` and the commands after it; empty outside a transaction.
    transaction: Vec<Command>,
    transaction_bytes: usize,
    /// Whether the client caches values, and relies on this server to invalidate them.
    pub(crate) is_tracking: bool,
}

impl SessionState {
    pub(crate) fn is_subscribed(&self) -> bool {
        !self.subscriptions.is_empty()
    }

    /// The bytes that are kept in order to recreate the connection's state.
    pub(crate) fn size(&self) -> usize {
        let settings: usize = self.settings.values().map(Command::size).sum();
        settings + self.script_bytes + self.subscription_bytes + self.transaction_bytes
    }

    /// Whether a message from the cache server was sent unasked, such as a published message or an invalidation, and so
    /// is not the reply to any command.
    pub(crate) fn is_push(&self, message: &[u8]) -> bool {
        let may_be_push = if self.is_resp3 {
            message.starts_with(b">")
        } else {
            message.starts_with(b"*") && self.is_subscribed()
        };

        may_be_push
            && scalars(message).next().is_some_and(|kind| {
                matches!(
                    kind,
                    b"message"
                        | b"pmessage"
                        | b"smessage"
                        | b"invalidate"
                        | b"tracking-redir-broken"
                )
            })
    }

    /// The number of replies to a command that succeeds: one, or one for each channel.
    pub(crate) fn reply_count(&self, command: &Command) -> usize {
        if !self.transaction.is_empty() {
            return 1;
        }

        match subscription_kind(&command.name) {
            Some(kind) if command.args.is_empty() => self
                .subscriptions
                .iter()
                .filter(|(own, _)| *own == kind)
                .count()
                .max(1),
            Some(_) => command.args.len(),
            None => 1,
        }
    }

    /// Updates the remembered state of the connection, such as its selected database, subscriptions and open
    /// transaction, after `command` has received its last `reply`. Fails if that state grows too large, or could no
    /// longer be recreated on another server.
    pub(crate) fn record(&mut self, command: Command, reply: &[u8]) -> Result<(), Error> {
        if !self.transaction.is_empty() {
            self.record_in_transaction(command, reply)?;
        } else if !is_error(reply) {
            self.apply(command);
        }

        if self.transaction_bytes.max(self.subscription_bytes) > BYTES_MAX {
            return Err(Error::TooLarge);
        }
        Ok(())
    }

    fn record_in_transaction(&mut self, command: Command, reply: &[u8]) -> Result<(), Error> {
        match command.name.as_str() {
            "EXEC" | "DISCARD" => {
                let queued = std::mem::take(&mut self.transaction);
                self.transaction_bytes = 0;
                self.is_watching = false;

                if reply.starts_with(b"*") && !reply.starts_with(b"*-1") {
                    for command in queued.into_iter().skip(1) {
                        self.apply(command);
                    }
                }
            }
            // The reply to `EXEC` would have more elements than it declares.
            name if subscription_kind(name).is_some() => return Err(Error::StateLost),
            name => {
                // A rejected command dooms the transaction, which must hold even if the next server would accept it.
                let is_rejected = is_error(reply) && !matches!(name, "MULTI" | "WATCH");
                let queued = if is_rejected {
                    Command::line("REJECTED")
                } else {
                    command
                };
                self.transaction_bytes += queued.size();
                self.transaction.push(queued);
            }
        }

        Ok(())
    }

    fn apply(&mut self, command: Command) {
        match command.name.as_str() {
            "MULTI" => self.transaction.push(command),
            "WATCH" => self.is_watching = true,
            "UNWATCH" => self.is_watching = false,
            "SELECT" => self.set("SELECT".to_owned(), command),
            "HELLO" if !command.args.is_empty() => {
                self.is_resp3 = command.keyword(0) == "3";
                if let [_, _, name] = command.args.as_slice() {
                    self.apply(Command::line("CLIENT SETNAME").with(name));
                }
            }
            "CLIENT" => match command.keyword(0).as_str() {
                "SETNAME" | "NO-TOUCH" => self.set(command.keyword(0), command),
                "SETINFO" => self.set(command.keyword(1), command),
                "TRACKING" => self.is_tracking = command.keyword(1) == "ON",
                _ => {}
            },
            "EVAL" | "EVAL_RO" => self.add_script(command.args.into_iter().next()),
            "SCRIPT" if command.keyword(0) == "LOAD" => {
                self.add_script(command.args.into_iter().nth(1));
            }
            name => {
                if let Some(kind) = subscription_kind(name) {
                    self.update_subscriptions(kind, command);
                }
            }
        }
    }

    fn set(&mut self, setting: String, command: Command) {
        self.settings.insert(setting, command);
    }

    fn add_script(&mut self, script: Option<Vec<u8>>) {
        let Some(script) = script else { return };
        let total = self.script_bytes + script.len();

        if total <= SCRIPT_BYTES_MAX && self.scripts.insert(script) {
            self.script_bytes = total;
        }
    }

    fn update_subscriptions(&mut self, kind: &'static str, command: Command) {
        let mut channels = command.args;
        if channels.is_empty() {
            let all = self.subscriptions.iter().filter(|(own, _)| *own == kind);
            channels.extend(all.map(|(_, channel)| channel.clone()));
        }

        for channel in channels {
            let size = size_of::<Vec<u8>>() + channel.len();
            if command.name == kind {
                if self.subscriptions.insert((kind, channel)) {
                    self.subscription_bytes += size;
                }
            } else if self.subscriptions.remove(&(kind, channel)) {
                self.subscription_bytes -= size;
            }
        }
    }

    /// The commands that recreate the connection's state, except for an open transaction. Each command has one reply,
    /// and must succeed.
    pub(crate) fn restoration(&self) -> Vec<Command> {
        let mut commands = Vec::new();
        if self.is_resp3 {
            commands.push(Command::line("HELLO 3"));
        }
        commands.extend(self.settings.values().cloned());
        commands.extend(
            self.scripts
                .iter()
                .map(|script| Command::line("SCRIPT LOAD").with(script)),
        );

        if self.is_watching {
            commands.push(Command::new("WATCH", &[CONFLICT_KEY]));
            commands.push(Command::new("SET", &[CONFLICT_KEY, "1", "PX", "1"]));
        }

        for (kind, channel) in &self.subscriptions {
            commands.push(Command::line(kind).with(channel));
        }
        commands
    }

    /// The commands that recreate the open transaction; empty outside a transaction.
    pub(crate) fn transaction(&self) -> &[Command] {
        &self.transaction
    }
}
