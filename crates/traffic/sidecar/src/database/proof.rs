//! Holds each response that implies a commit until a check in the same session has proven it (ADR 0103).
//!
//! A check is a `FunctionCall` message, which is neither parsed nor planned, and leaves the client's prepared statements
//! alone. It can run only between transactions. Wherever it cannot, or fails, the barrier proves the responses instead.

use bytes::{BufMut as _, BytesMut};

use super::forecast::{Ending, Forecast};
use super::protocol::{STATUS_IDLE, backend, frontend};
use super::tracker::{Check, Tracker};
use super::wire::{Message, frame};

/// More responses than this do not wait for the end of their request.
const HELD_BYTES_MAX: usize = 256 << 10;
const BINARY_FORMAT: u16 = 1;

/// What a session's checks need. `fence.sql` defines the functions and the counter.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct CommitTracking {
    /// The OID of `dujiang.commit_counter`.
    pub(super) commit_counter: u32,
    /// The OID of `dujiang.after_commit`.
    pub(super) after_commit: u32,
    /// The counter of the last proven commit; 0 for none.
    pub(super) proven: u64,
    /// Whether transactions may be `DEFERRABLE` by default, so that a check could wait for those of other sessions.
    pub(super) may_defer: bool,
}

/// The state of the proof in one server session. It performs no I/O.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct Proof {
    pub(super) tracker: Tracker,
    tracking: CommitTracking,
    /// The responses that have not been passed on. Rows that arrive together with an unproven response wait too, because
    /// a client may take the row of a `RETURNING` for success.
    held: BytesMut,
    /// The position of the first unproven response in `held`.
    unproven_from: Option<usize>,
    /// The result of the running check.
    counter: Option<u64>,
    /// Whether the last check found a commit.
    has_committed: bool,
    /// Whether a statement has run whose tag does not tell if it has changed rows.
    has_opaque_write: bool,
    /// Whether the session has run anything since a check last confirmed its counter.
    is_unchecked: bool,
    /// Whether it had when the current transaction began, so that a new counter may be due to an earlier one.
    began_unchecked: bool,
    needs_barrier: bool,
}

impl Proof {
    pub(super) fn new(tracking: CommitTracking) -> Self {
        Self {
            tracking,
            ..Self::default()
        }
    }

    pub(super) fn is_holding(&self) -> bool {
        self.unproven_from.is_some()
    }

    /// Increases whenever a check proves a commit.
    pub(super) fn proven(&self) -> u64 {
        self.tracking.proven
    }

    /// Appends a client's message to `requests`, and a check if the message is expected to end a transaction.
    pub(super) fn on_request(
        &mut self,
        message: &Message,
        forecast: &mut Forecast,
        requests: &mut BytesMut,
    ) {
        if self.tracker.is_idle() {
            self.has_opaque_write = false;
            self.began_unchecked = self.is_unchecked;
        }
        if self.tracker.is_quiet() {
            forecast.correct(!self.tracker.is_idle());
        }
        self.tracker.on_request(message.kind());
        requests.extend_from_slice(&message.0);

        let ending = forecast.on_request(message);
        self.has_opaque_write |= std::mem::take(&mut forecast.has_nested_write);
        self.tracking.may_defer |= forecast.may_defer;

        if let Some(ending) = ending
            && self.can_check()
        {
            // A SELECT can write too, and is then likely to do so again.
            let is_write = ending == Ending::Write || self.has_committed;
            self.send(
                if is_write {
                    Check::Replication
                } else {
                    Check::Counter
                },
                requests,
            );
        }
    }

    /// Takes a server's message, and appends to `sendable` the responses that it proves.
    pub(super) fn on_response(&mut self, message: &Message, sendable: &mut BytesMut) {
        let kind = message.kind();
        let is_ready = kind == backend::READY_FOR_QUERY;
        let is_asynchronous = matches!(
            kind,
            backend::NOTIFICATION_RESPONSE | backend::PARAMETER_STATUS
        );

        if let Some(check) = self.tracker.running_check().filter(|_| !is_asynchronous) {
            if kind == backend::FUNCTION_CALL_RESPONSE {
                self.counter = decode_counter(message.body());
            } else if is_ready {
                self.tracker.on_response(kind, message.body());
                self.finish(check, message.body(), sendable);
            }
        } else {
            self.is_unchecked = true;
            self.has_opaque_write |=
                kind == backend::COMMAND_COMPLETE && matches!(message.body(), b"DO\0" | b"CALL\0");
            // In a pipeline, the next transaction begins without a check in between.
            self.began_unchecked |= is_ready && self.tracker.has_queued_requests();

            let is_empty_write = self.tracker.is_empty_write();
            let implies_commit = self.tracker.on_response(kind, message.body());
            // ON CONFLICT DO NOTHING reports success because of another session's commit, which must be proven too.
            self.needs_barrier |= is_ready && implies_commit && is_empty_write;

            // A client that is told to go on must not find a check still running.
            if implies_commit || self.tracker.running_check().is_some() {
                self.unproven_from.get_or_insert(self.held.len());
            }
            self.held.extend_from_slice(&message.0);
        }

        // The client's next request may take any time.
        self.needs_barrier |= is_ready
            && self.is_holding()
            && !self.tracker.is_quiet()
            && self.tracker.running_check().is_none();
    }

    fn can_check(&self) -> bool {
        self.tracker.is_reliable() && !self.tracking.may_defer
    }

    fn finish(&mut self, check: Check, status: &[u8], sendable: &mut BytesMut) {
        let Some(counter) = self.counter.take().filter(|_| status == STATUS_IDLE) else {
            self.needs_barrier = self.is_holding();
            return;
        };

        self.has_committed = counter != self.tracking.proven;
        if check == Check::Replication {
            self.tracking.proven = counter;
        }
        self.is_unchecked = counter != self.tracking.proven;

        // A write without a commit of its own has changed no row.
        let may_be_empty = self.has_opaque_write && (!self.has_committed || self.began_unchecked);
        self.needs_barrier |= may_be_empty && self.is_holding();
        if !self.is_unchecked && !self.needs_barrier {
            self.release(sendable);
        }
    }

    /// Passes on the responses if they need no proof, or else makes sure that a check will prove them. Returns false if
    /// none can: the caller must then wait for the barrier, and call [`Self::release`].
    pub(super) fn advance(&mut self, requests: &mut BytesMut, sendable: &mut BytesMut) -> bool {
        let Some(unproven_from) = self.unproven_from else {
            self.release(sendable);
            return true;
        };
        if self.needs_barrier || self.held.len() - unproven_from > HELD_BYTES_MAX {
            return false;
        }

        if self.tracker.is_idle() && self.can_check() {
            self.send(Check::Replication, requests);
        }
        self.tracker.is_check_due()
    }

    /// Passes on the held responses, which must have been proven.
    pub(super) fn release(&mut self, sendable: &mut BytesMut) {
        sendable.unsplit(std::mem::take(&mut self.held));
        self.unproven_from = None;
        self.needs_barrier = false;
    }

    fn send(&mut self, check: Check, requests: &mut BytesMut) {
        let proven = self.tracking.proven.to_be_bytes();
        let call = match check {
            Check::Counter => function_call(self.tracking.commit_counter, &[u8::from(false)]),
            Check::Replication => function_call(self.tracking.after_commit, &proven),
        };

        requests.extend_from_slice(&call);
        self.tracker.on_check(check);
    }
}

/// A `FunctionCall` message with one argument. The argument and the result are binary.
fn function_call(function: u32, argument: &[u8]) -> BytesMut {
    const ARGUMENTS: u16 = 1;

    let mut body = Vec::new();
    body.put_u32(function);
    body.put_u16(ARGUMENTS);
    body.put_u16(BINARY_FORMAT);
    body.put_u16(ARGUMENTS);
    body.put_u32(u32::try_from(argument.len()).unwrap_or(u32::MAX));
    body.put_slice(argument);
    body.put_u16(BINARY_FORMAT);

    frame(Some(frontend::FUNCTION_CALL), &body)
}

/// Reads the `pg_lsn` after the length in a `FunctionCallResponse`. NULL is 0.
fn decode_counter(body: &[u8]) -> Option<u64> {
    match body.get(size_of::<u32>()..)? {
        [] => Some(0),
        value => value.try_into().ok().map(u64::from_be_bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kinds(buffer: &mut BytesMut) -> String {
        std::iter::from_fn(|| Message::take(buffer).unwrap())
            .map(|message| char::from(message.kind()))
            .collect()
    }

    fn message(text: &str) -> Message {
        let (kind, body) = text.split_at(1);
        let body = match kind {
            "V" => [
                &[0, 0, 0, 8][..],
                &body.parse::<u64>().unwrap().to_be_bytes(),
            ]
            .concat(),
            "Z" => body.as_bytes().to_vec(),
            "P" => format!("\0{body}\0").into_bytes(),
            _ => format!("{body}\0").into_bytes(),
        };

        Message(frame(kind.bytes().next(), &body).freeze())
    }

    /// Plays packets from the client (`>`) and the server (`<`). Returns the types of the messages that each one causes to
    /// be sent, after `!` if it needs the barrier.
    fn play(script: &str) -> String {
        let mut proof = Proof::default();
        let mut forecast = Forecast::default();
        let mut results = Vec::new();

        for packet in script.split('|') {
            let mut sent = BytesMut::new();
            for message in packet[1..].split(',').map(message) {
                if packet.starts_with('>') {
                    proof.on_request(&message, &mut forecast, &mut sent);
                } else {
                    proof.on_response(&message, &mut sent);
                }
            }

            let mut checks = BytesMut::new();
            if proof.advance(&mut checks, &mut sent) {
                results.push(kinds(&mut sent) + &kinds(&mut checks));
            } else {
                proof.release(&mut sent);
                results.push(format!("!{}", kinds(&mut sent)));
            }
        }

        results.join("|")
    }

    #[test]
    fn proves_in_the_session() {
        for (script, expected) in [
            (">QSELECT|<D,CSELECT 1,ZI|<V0,ZI", "QF||DCZ"),
            (">PINSERT,B,E,S|<CINSERT 0 1,ZI|<N,A,V1,ZI", "PBESF||CZA"),
            (">QBEGIN|<CBEGIN,ZT|>QEND|<CCOMMIT,ZI|<V1,ZI", "Q|CZ|QF||CZ"),
            (">QSELECT FROM a_view|<CSELECT 1,ZI,V1,ZI|<V1,ZI", "QF|F|CZ"),
            (">QCOPY|<G|>d,c|<CCOPY 1,ZI|<V1,ZI", "Q|G|dc|F|CZ"),
            (">PCOPY,B,E,S|<G|>c,S|<CCOPY 1,ZI|<V1,ZI", "PBES|G|cS|F|CZ"),
            (">PSELECT,B,E,H|<CSELECT 1|>S|<ZI|<V0,ZI", "PBEH|C|SF||Z"),
            (">QSELECT,QSELECT|<CSELECT 1,ZI,V0,ZI,CSELECT 1", "QFQF|CZ"),
            (">QCALL p()|<CCALL,ZI,V1,ZI", "QF|CZ"),
            (">QSELECT f()|<CSELECT 1,ZI,V1,ZI", "QF|CZ"),
            (">F|<V0,ZI|<V1,ZI", "F|F|VZ"),
        ] {
            assert_eq!(play(script), expected, "{script}");
        }
    }

    #[test]
    fn leaves_the_rest_to_the_barrier() {
        for (script, expected) in [
            (">QINSERT|<CINSERT 0 1,ZI|<E,ZI", "QF||!CZ"),
            (">QINSERT|<CINSERT 0 0,ZI,V0,ZI", "QF|!CZ"),
            (">QWITH a AS (INSERT)|<CSELECT 1,ZI|<V0,ZI", "QF||!CZ"),
            (">QSELECT f()|<CSELECT 1,ZI,V0,ZI", "QF|!CZ"),
            (">QDO|<CDO,ZI|<V0,ZI", "Q|F|!CZ"),
            (
                ">QROLLBACK|<CROLLBACK,ZI|>QCALL|<CCALL,ZI,V1,ZI",
                "Q|CZ|QF|!CZ",
            ),
            (
                ">QSET default_transaction_deferrable = on|<CSET,ZI",
                "Q|!CZ",
            ),
            (">PSELECT,B,E,H,B,E,S|<CSELECT 1", "PBEHBES|!C"),
            (">QCOMMIT AND CHAIN|<CCOMMIT,ZT", "Q|!CZ"),
            (">PCOMMIT,B,E,H|<CCOMMIT", "PBEH|!C"),
            (
                ">QSELECT FROM a_view,QSELECT|<CSELECT 1,ZI,V1,ZI",
                "QFQF|!CZ",
            ),
            // After the error the server skips the query, so later responses cannot be matched with their requests.
            (
                ">Px,QSELECT,S|<E,ZI|>QINSERT|<CINSERT 0 1,ZI",
                "PQS|EZ|Q|!CZ",
            ),
            (">PCOPY,B,E,c,S|<G,CCOPY 1", "PBEcS|!GC"),
        ] {
            assert_eq!(play(script), expected, "{script}");
        }
    }
}
