//! The commit proof: withholds each response that ends a transaction until everything that the transaction could have
//! read or written is replicated.
//!
//! # The problem
//! PostgreSQL can show a commit before any standby has it: the writer may have lowered `synchronous_commit`, or its
//! wait for the standbys may have been interrupted. If a client acts on such a commit and the primary then fails, the
//! failover undoes a result that the client has already seen. Reads are affected too: a retry that finds the
//! unreplicated row reports a success.
//!
//! # The steps
//! 1. The sidecar forwards the client's request. If [`Forecast`] expects the request to end a transaction, the sidecar
//!    sends a *check* right behind it, which saves a round trip.
//! 2. [`Tracker`] recognizes the responses from which a client could conclude that something was committed: the end of
//!    a transaction, an error, or a notification. [`Proof`] holds these responses back.
//! 3. The check calls `dujiang.replicated_snapshot` with the last proven snapshot. That function returns the current
//!    snapshot once the sync set has every commit of the application that is visible in it.
//! 4. The sidecar stores the new snapshot, and releases the held responses to the client.
//!
//! A check is a `FunctionCall` message, which needs no parsing or planning and leaves the client's prepared statements
//! untouched. A check can run only between transactions. If a check cannot run or fails, the *barrier* proves the
//! responses from a separate session. Reads on the primary's own host also use the barrier, so that concurrent reads
//! share one check.
//!
//! # Example
//! The primary of unit-1 is in chengdu-1, and a commit needs the acknowledgment of the standby in chengdu-2.
//!
//! ```text
//! 10:00:00.000  Client A inserts order 17 with synchronous_commit = off. The sidecar sends a check behind it.
//! 10:00:00.001  PostgreSQL commits and responds. The sidecar holds the response.
//! 10:00:00.002  Client B selects order 17 and finds the row. The sidecar holds that response too.
//! 10:00:00.004  chengdu-2 has flushed the commit. Both checks return, and A and B receive their responses.
//! ```
//!
//! Had chengdu-1 failed at 10:00:00.003, both clients would have received SQLSTATE 08007 (outcome unknown). Neither
//! client would have seen an order that the new primary may lack.

use bytes::{Bytes, BytesMut};

use super::forecast::{Ending, Forecast};
use super::protocol::{STATUS_IDLE, backend};
use super::snapshot::ProvenSnapshot;
use super::tracker::Tracker;
use super::wire::Message;

/// The most bytes of responses that the sidecar holds back while it waits for a replication check in the client's
/// session. Beyond it, the sidecar proves them from a separate session, the barrier, without waiting for the end of
/// their request.
const HELD_BYTES_MAX: usize = 256 << 10;

/// The properties of a server session that determine how, and whether, replication checks can run in it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct CheckSettings {
    /// The OID of `dujiang.replicated_snapshot`, the function that a replication check calls. The protocol's
    /// `FunctionCall` message names a function by its OID.
    pub(super) function: u32,
    /// Whether the session's transactions may be `DEFERRABLE` by default. A check could then wait for the transactions
    /// of other sessions, so the barrier is used instead.
    pub(super) may_defer: bool,
    /// Whether the primary is on this host. If so, reads are proven in a separate session, the barrier: concurrent
    /// reads share one check, at the cost of one more local round trip. Otherwise each session normally runs its own
    /// check.
    pub(super) is_local: bool,
}

/// The state machine of the commit proof for one server session. It decides which responses to hold and when to send a
/// replication check, and performs no I/O.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct Proof {
    pub(super) tracker: Tracker,
    /// Set when a check finds that some transaction has ended since the last proven snapshot. The caller clears the
    /// flag and wakes the outbox relays.
    pub(super) has_new_commits: bool,
    /// Whether the read lease is valid, as the caller has last seen it. Without the lease, only the barrier can prove.
    pub(super) has_lease: bool,
    /// Set by the caller while the barrier waits for a standby, so that a check in this session is faster.
    pub(super) avoids_barrier: bool,
    settings: CheckSettings,
    snapshot: ProvenSnapshot,
    /// The responses that have not been forwarded to the client. Rows that arrive together with an unproven response
    /// wait too, because a client may treat the row of a `RETURNING` clause as a success.
    held: BytesMut,
    /// The byte offset in `held` of the first response that must wait for a replication proof; `None` if no held
    /// response needs one.
    unproven_from: Option<usize>,
    /// The snapshot that the running check has returned, kept until the check's `ReadyForQuery` arrives.
    result: Option<Bytes>,
    /// Whether the last request is a read that the barrier's shared check will prove, instead of a check in this
    /// session.
    is_shared: bool,
    needs_barrier: bool,
}

impl Proof {
    pub(super) fn new(settings: CheckSettings, snapshot: ProvenSnapshot) -> Self {
        Self {
            settings,
            snapshot,
            ..Self::default()
        }
    }

    pub(super) fn is_holding(&self) -> bool {
        self.unproven_from.is_some()
    }

    /// Appends a client's message to `requests`, the bytes to send to the server. If the message is expected to end a
    /// transaction, normally also appends a replication check right behind it, which saves a round trip.
    pub(super) fn on_request(
        &mut self,
        message: &Message,
        forecast: &mut Forecast,
        requests: &mut BytesMut,
    ) {
        if self.tracker.is_quiet() {
            forecast.correct(!self.tracker.is_idle());
        }
        self.tracker.on_request(message.kind());
        requests.extend_from_slice(&message.0);

        let ending = forecast.on_request(message);
        self.settings.may_defer |= forecast.may_defer;
        self.is_shared =
            self.settings.is_local && !self.avoids_barrier && ending == Some(Ending::Read);

        if ending.is_some() && self.can_check() {
            self.send_check(requests);
        }
    }

    /// Processes a message from the server. A response for the client is added to the held responses. The successful
    /// end of a check moves all held responses to `sendable`.
    pub(super) fn on_response(&mut self, message: &Message, sendable: &mut BytesMut) {
        let kind = message.kind();
        let is_ready = kind == backend::READY_FOR_QUERY;
        let is_asynchronous = matches!(
            kind,
            backend::NOTIFICATION_RESPONSE | backend::PARAMETER_STATUS
        );

        if self.tracker.is_check_running() && !is_asynchronous {
            if kind == backend::FUNCTION_CALL_RESPONSE {
                self.result = Some(message.function_result());
            } else if is_ready {
                self.tracker.on_response(kind, message.body());
                self.finish_check(message.body(), sendable);
            }
        } else {
            if kind == backend::NOTIFICATION_RESPONSE {
                // The commit that sent this notification may be later than the running check's snapshot, so that
                // snapshot cannot prove it.
                self.result = None;
            }
            let implies_commit = self.tracker.on_response(kind, message.body());

            // Responses are also held while a check runs, so that a client never continues before the check has ended.
            if implies_commit || self.tracker.is_check_running() {
                self.unproven_from.get_or_insert(self.held.len());
            }
            self.held.extend_from_slice(&message.0);
        }

        // The client's next request is already underway and may take arbitrarily long, so the held responses must not
        // wait for it.
        self.needs_barrier |= is_ready
            && self.is_holding()
            && !self.tracker.is_quiet()
            && !self.tracker.is_check_running();
    }

    fn can_check(&self) -> bool {
        self.tracker.is_reliable() && !self.settings.may_defer && !self.is_shared
    }

    fn send_check(&mut self, requests: &mut BytesMut) {
        requests.extend_from_slice(&self.snapshot.check(self.settings.function));
        self.tracker.on_check();
    }

    fn finish_check(&mut self, status: &[u8], sendable: &mut BytesMut) {
        // A snapshot does not list its own transaction as running, so a snapshot taken inside a transaction proves
        // nothing.
        if let Some(result) = self.result.take()
            && status == STATUS_IDLE
            && self.has_lease
        {
            self.has_new_commits |= self.snapshot.advance(&result);
            self.release(sendable);
        } else {
            self.needs_barrier = self.is_holding();
        }
    }

    /// Moves the held responses to `sendable` if they need no proof. Otherwise ensures that a check will prove them,
    /// appending a check to `requests` if necessary.
    ///
    /// Returns false if no check in this session can prove the responses. The caller must then wait for the barrier,
    /// and call [`Self::release`].
    pub(super) fn advance(&mut self, requests: &mut BytesMut, sendable: &mut BytesMut) -> bool {
        let Some(unproven_from) = self.unproven_from else {
            self.release(sendable);
            return true;
        };
        if self.needs_barrier || self.held.len() - unproven_from > HELD_BYTES_MAX {
            return false;
        }

        if self.tracker.is_idle() && self.can_check() {
            self.send_check(requests);
        }
        self.tracker.is_check_due()
    }

    /// Moves all held responses to `sendable`. The caller must have proven their replication.
    pub(super) fn release(&mut self, sendable: &mut BytesMut) {
        sendable.unsplit(std::mem::take(&mut self.held));
        self.unproven_from = None;
        self.needs_barrier = false;
    }
}

#[cfg(test)]
mod tests {
    use super::super::wire::frame;
    use super::*;

    fn kinds(buffer: &mut BytesMut) -> String {
        std::iter::from_fn(|| Message::take(buffer).unwrap())
            .map(|message| char::from(message.kind()))
            .collect()
    }

    fn message(text: &str) -> Message {
        let (kind, body) = text.split_at(1);
        let body = match kind {
            "Z" => body.as_bytes().to_vec(),
            "P" => format!("\0{body}\0").into_bytes(),
            _ => format!("{body}\0").into_bytes(),
        };

        Message(frame(kind.bytes().next(), &body).freeze())
    }

    /// Plays a script of packets from the client (`>`) and the server (`<`). For each packet, returns the types of the
    /// messages that the proof sends in reaction, preceded by `!` if the barrier is needed.
    fn play(is_local: bool, script: &str) -> String {
        let mut proof = Proof {
            has_lease: true,
            ..Proof::default()
        };
        proof.settings.is_local = is_local;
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
            (">QINSERT|<E|<ZI|<V1,ZI", "QF|||EZ"),
            (">QROLLBACK|<CROLLBACK,ZI|<V1,ZI", "QF||CZ"),
            ("<A|<V1,ZI", "F|A"),
            (">QDO|<CDO,ZI|<V0,ZI", "Q|F|CZ"),
            (">QCOPY|<G|>d,c|<CCOPY 1,ZI|<V1,ZI", "Q|G|dc|F|CZ"),
            (">PCOPY,B,E,S|<G|>c,S|<CCOPY 1,ZI|<V1,ZI", "PBES|G|cS|F|CZ"),
            (">PSELECT,B,E,H|<CSELECT 1|>S|<ZI|<V0,ZI", "PBEH|C|SF||Z"),
            (">QSELECT,QSELECT|<CSELECT 1,ZI,V0,ZI,CSELECT 1", "QFQF|CZ"),
            (">QCALL p()|<CCALL,ZI,V1,ZI", "QF|CZ"),
            (">QSELECT f()|<CSELECT 1,ZI,V1,ZI", "QF|CZ"),
            (">F|<V0,ZI|<V1,ZI", "F|F|VZ"),
        ] {
            assert_eq!(play(false, script), expected, "{script}");
        }
    }

    #[test]
    fn check_releases_nothing_without_the_read_lease() {
        let mut proof = Proof::default();
        let (mut requests, mut sent) = (BytesMut::new(), BytesMut::new());
        proof.on_request(&message("QSELECT"), &mut Forecast::default(), &mut requests);
        for response in ["CSELECT 1", "ZI", "V1", "ZI"] {
            proof.on_response(&message(response), &mut sent);
        }

        assert!(!proof.advance(&mut requests, &mut sent) && sent.is_empty());
    }

    #[test]
    fn local_reads_share_the_barrier() {
        let script = ">QSELECT|<D,CSELECT 1,ZI|>QINSERT|<CINSERT 0 1,ZI|<V1,ZI";
        assert_eq!(play(true, script), "Q|!DCZ|QF||CZ");
    }

    #[test]
    fn leaves_the_rest_to_the_barrier() {
        for (script, expected) in [
            (">QINSERT|<CINSERT 0 1,ZI|<E,ZI", "QF||!CZ"),
            (">QBEGIN|<CBEGIN,ZT|>QINSERT|<E,ZE", "Q|CZ|Q|!EZ"),
            (">QINSERT|<CINSERT 0 1,ZI|<V1,ZT", "QF||!CZ"),
            (
                ">QSET default_transaction_deferrable = on|<CSET,ZI",
                "Q|!CZ",
            ),
            (">PSELECT,B,E,H,B,E,S|<CSELECT 1", "PBEHBES|!C"),
            (">QINSERT|<CINSERT 0 1,ZI|<V1,A,ZI", "QF||!CZA"),
            (">QCOMMIT AND CHAIN|<CCOMMIT,ZT", "Q|!CZ"),
            (">PCOMMIT,B,E,H|<CCOMMIT", "PBEH|!C"),
            // After the error the server skips the query, so later responses cannot be matched with their requests.
            (
                ">Px,QSELECT,S|<E,ZI|>QINSERT|<CINSERT 0 1,ZI",
                "PQS|!EZ|Q|!CZ",
            ),
            (">PCOPY,B,E,c,S|<G,CCOPY 1", "PBEcS|!GC"),
        ] {
            assert_eq!(play(false, script), expected, "{script}");
        }
    }
}
