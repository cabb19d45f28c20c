//! Decides when a server's responses may pass to the client, and performs no I/O.
//!
//! The commit module in PostgreSQL shows only replicated commits. A response from which a client could conclude that
//! something was committed therefore needs only the read lease, which the caller gets from the barrier.

use bytes::{Buf as _, BytesMut};

use super::protocol::backend;
use super::tracker::Tracker;

/// The most bytes of responses that wait for the commit at the end of their request.
const HELD_BYTES_MAX: usize = 256 << 10;

/// The complete responses at the start of a server session's buffer, which have not passed to the client yet. Rows wait
/// together with the responses after them, because a client may treat the row of a `RETURNING` clause as a success.
#[derive(Debug, Default)]
pub(super) struct Responses {
    pub(super) bytes: usize,
    /// Whether a client could conclude from one of these responses that something was committed.
    pub(super) implies_commit: bool,
    /// Whether the last such response only completes a statement, whose commit may still follow.
    ends_statement: bool,
}

impl Responses {
    /// Adds the next message in the buffer.
    pub(super) fn push(&mut self, message: &[u8], implies_commit: bool) {
        self.bytes += message.len();
        if implies_commit {
            self.implies_commit = true;
            self.ends_statement = message[0] == backend::COMMAND_COMPLETE;
        }
    }

    /// Whether there are responses, and they need not wait for further ones. An extended query commits at its `Sync`,
    /// but a notice or a full buffer makes PostgreSQL send `CommandComplete` earlier.
    pub(super) fn are_ready(&self, tracker: &Tracker) -> bool {
        let awaits_commit =
            self.ends_statement && tracker.is_sync_due() && self.bytes <= HELD_BYTES_MAX;
        self.bytes > 0 && !awaits_commit
    }

    pub(super) fn release(&mut self, buffer: &mut BytesMut, sendable: &mut BytesMut) {
        sendable.extend_from_slice(&buffer[..self.bytes]);
        buffer.advance(self.bytes);
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::super::wire::{Message, frame};
    use super::*;

    /// Plays a script of packets from the client (`>`) and the server (`<`). For each packet of the server, returns the
    /// types of the responses that pass, preceded by `!` if they need the read lease.
    fn play(script: &str) -> String {
        let (mut tracker, mut responses) = (Tracker::default(), Responses::default());
        let (mut buffer, mut results) = (BytesMut::new(), Vec::new());

        for packet in script.split('|') {
            if let Some(kinds) = packet.strip_prefix('>') {
                kinds.bytes().for_each(|kind| tracker.on_request(kind));
                continue;
            }

            for text in packet[1..].split(',') {
                let (kind, end) = (
                    text.as_bytes()[0],
                    if text.starts_with('C') { "\0" } else { "" },
                );
                let body = format!("{}{end}", &text[1..]);
                let message = frame(Some(kind), body.as_bytes());
                responses.push(&message, tracker.on_response(kind, body.as_bytes()));
                buffer.extend_from_slice(&message);
            }

            let (mut result, mut sendable) = (String::new(), BytesMut::new());
            if responses.are_ready(&tracker) {
                result.extend(responses.implies_commit.then_some('!'));
                responses.release(&mut buffer, &mut sendable);
            }
            while let Some(message) = Message::take(&mut sendable).unwrap() {
                result.push(message.kind().into());
            }
            results.push(result);
        }

        results.join("|")
    }

    #[test]
    fn only_the_end_of_a_transaction_needs_the_lease() {
        for (script, expected) in [
            (">Q|<D|<D,CSELECT 2,ZI", "D|!DCZ"),
            (
                ">Q|<CBEGIN,ZT|>Q|<D,CSELECT 1,ZT|>Q|<CCOMMIT,ZI",
                "CZ|DCZ|!CZ",
            ),
            (">Q|<CBEGIN,ZT|>Q|<E|<ZE", "CZ|!E|Z"),
            (">Q|<CCOMMIT,ZT", "!CZ"),
            (">F|<V,ZI", "!VZ"),
            ("<A", "!A"),
        ] {
            assert_eq!(play(script), expected, "{script}");
        }
    }

    #[test]
    fn statement_waits_for_its_sync_unless_the_client_waits_for_the_statement() {
        for (script, expected) in [
            (">PBES|<D,CINSERT 0 1,N|<ZI", "|!DCNZ"),
            (">PBES|<CINSERT 0 1,N|<E|<ZI", "|!CNE|!Z"),
            (">BESBES|<CINSERT 0 1,ZI|<CINSERT 0 1,ZI", "!CZ|!CZ"),
            (
                ">BEHBES|<CINSERT 0 1|<CINSERT 0 1,ZI|>BES|<CINSERT 0 1",
                "!C|!CZ|",
            ),
            (">BEBES|<CINSERT 0 1,G", "!CG"),
            (">Q|<CINSERT 0 1,G", "!CG"),
            // After the error the server skips the query, so later responses cannot be matched with their requests.
            (">PQS|<E,ZI|>Q|<CINSERT 0 1,N", "!EZ|!CN"),
        ] {
            assert_eq!(play(script), expected, "{script}");
        }
    }
}
