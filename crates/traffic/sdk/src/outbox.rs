//! Writes messages to the transactional outbox.

use std::collections::{BTreeMap, HashSet};

use dujiang_outbox::{BATCH_MESSAGES_MAX, Envelope};
use dujiang_types::Slot;
use serde::Serialize;
use uuid::Uuid;

use crate::destinations::{of_parcels, unbatched};
use crate::failure::Failure;
use crate::message::check_destination;
use crate::session::BoundStatement;
use crate::trace::{TRACEPARENT, Trace};
use crate::transaction::Transaction;

const INSERT: &str = "
    INSERT INTO outbox.messages (id, destination, path, kind, body, headers)
    SELECT unnest($1::uuid[]), unnest($2::text[]), unnest($3::text[]), unnest($4::text[]), unnest($5::text[]), unnest($6::text[])::jsonb";
const NO_HEADERS: &str = "{}";

impl Transaction {
    /// Writes a message to the outbox, addressed to the unit that owns the routing key `to`. Once this transaction is
    /// committed and replicated, the message is delivered in a request of its own.
    pub async fn send(
        &self,
        id: Uuid,
        to: &str,
        kind: &str,
        payload: &serde_json::Value,
    ) -> Result<(), Failure> {
        let mut outbox = Outbox::default();
        outbox.add(id, to.to_owned(), None, kind, payload, Trace::current())?;
        outbox.attach(self);

        let insert = outbox.send();
        self.write_all(insert.as_slice()).await
    }
}

/// Messages to be inserted with one statement: [`Outbox::add`] them, [`Outbox::attach`] them to a transaction, and execute
/// [`Outbox::send`] in it.
#[derive(Debug, Default)]
pub struct Outbox {
    drafts: Vec<Draft>,
    rows: Rows,
}

/// A message whose destination is not chosen yet.
#[derive(Debug)]
struct Draft {
    envelope: Envelope,
    slot: Option<Slot>,
    is_rebuildable: bool,
}

/// Rows of `outbox.messages`, as one array per column.
#[derive(Debug, Default)]
struct Rows {
    ids: Vec<Uuid>,
    destinations: Vec<String>,
    paths: Vec<String>,
    kinds: Vec<Option<String>>,
    bodies: Vec<String>,
    headers: Vec<String>,
}

impl Rows {
    fn add(&mut self, envelope: &Envelope) {
        self.ids.push(envelope.id);
        self.destinations.push(envelope.destination.clone());
        self.paths.push(envelope.path.clone());
        self.kinds.push(envelope.kind.clone());
        self.bodies.push(envelope.body.clone());
        self.headers.push(envelope.headers.clone());
    }
}

impl Outbox {
    /// Adds a message, with the trace of the request that caused it. If the receiver's `slot` is given, the message can
    /// share a request with other messages, and is delivered to [`crate::Application::receive_batch`].
    pub fn add(
        &mut self,
        id: Uuid,
        to: String,
        slot: Option<Slot>,
        kind: &str,
        payload: &impl Serialize,
        trace: Option<Trace>,
    ) -> Result<(), Failure> {
        check_destination(&to)?;
        let body =
            serde_json::to_string(payload).map_err(|error| Failure::internal(error.to_string()))?;
        let headers = match trace {
            Some(trace) => format!(r#"{{"{TRACEPARENT}": "{trace}"}}"#),
            None => NO_HEADERS.to_owned(),
        };

        self.drafts.push(Draft {
            envelope: Envelope {
                id,
                path: to,
                kind: Some(kind.to_owned()),
                body,
                headers,
                ..Envelope::default()
            },
            slot,
            is_rebuildable: false,
        });
        Ok(())
    }

    /// Whether no message waits to be attached.
    pub fn is_empty(&self) -> bool {
        self.drafts.is_empty()
    }

    /// Declares that the application can rebuild the last added message from its ID, so that the message may travel in
    /// a parcel; see [`Outbox::attach_in_parcels`]. The message must have a slot, and must need no settlement.
    pub fn mark_rebuildable(&mut self) {
        if let Some(draft) = self.drafts.last_mut() {
            draft.is_rebuildable = true;
        }
    }

    /// Registers the messages with `tx`, which hands them to the outbox relay for delivery once its commit is proven to
    /// be replicated. The caller must execute [`Outbox::send`] in `tx` before committing; otherwise the relay would
    /// deliver messages that are not stored.
    pub fn attach(&mut self, tx: &Transaction) {
        self.register(tx, false);
    }

    /// Like [`Outbox::attach`], but stores the rebuildable messages to one unit as a *parcel*: one row whose
    /// destination begins with `parcels/`, and whose body is a JSON array of their IDs.
    ///
    /// The relay sends the messages from memory. Unless the receiver applies all of them promptly, the parcel gets a
    /// row in `outbox.deliveries`. A trigger of the application must then replace the parcel by its messages.
    pub fn attach_in_parcels(&mut self, tx: &Transaction) {
        // Another instance's relay would have to unpack every parcel.
        self.register(tx, tx.has_relay());
    }

    fn register(&mut self, tx: &Transaction, packs: bool) {
        let mut envelopes = Vec::new();
        let mut packed = BTreeMap::<String, Vec<Envelope>>::new();
        let mut traced = HashSet::new();

        for draft in self.drafts.drain(..) {
            let mut envelope = draft.envelope;
            let destination = match draft.slot {
                Some(slot) => tx.destinations.batched(slot),
                None => unbatched(&envelope.path),
            };

            // A bulk request gets one span for each destination, not for each message.
            if envelope.headers != NO_HEADERS
                && !traced.insert((destination.clone(), envelope.headers.clone()))
            {
                NO_HEADERS.clone_into(&mut envelope.headers);
            }

            if packs && draft.is_rebuildable {
                packed.entry(destination).or_default().push(envelope);
            } else {
                envelope.destination = destination;
                envelopes.push(envelope);
            }
        }

        for (destination, messages) in packed {
            envelopes.extend(pack(&destination, messages));
        }
        for envelope in &envelopes {
            self.rows.add(envelope);
        }
        tx.relay_after_commit(envelopes);
    }

    /// The statement that inserts the attached messages, or `None` if there are none.
    ///
    /// # Panics
    /// If a message was added but not attached, because that message would be lost.
    pub fn send(&self) -> Option<BoundStatement<'_>> {
        assert!(self.is_empty(), "a message is not attached");

        let Rows {
            ids,
            destinations,
            paths,
            kinds,
            bodies,
            headers,
        } = &self.rows;
        (!ids.is_empty()).then(|| {
            BoundStatement::new(INSERT, &[ids, destinations, paths, kinds, bodies, headers])
        })
    }
}

/// Puts the messages to one destination into parcels that each fit into one request. A message that is alone stays as
/// it is.
fn pack(destination: &str, mut messages: Vec<Envelope>) -> Vec<Envelope> {
    if let [message] = &mut messages[..] {
        destination.clone_into(&mut message.destination);
        return messages;
    }

    let size = messages
        .len()
        .div_ceil(messages.len().div_ceil(BATCH_MESSAGES_MAX));
    let mut parcels = Vec::new();
    while !messages.is_empty() {
        let contents: Vec<Envelope> = messages.drain(..size.min(messages.len())).collect();
        let ids: Vec<Uuid> = contents.iter().map(|message| message.id).collect();
        parcels.push(Envelope {
            id: Uuid::now_v7(),
            destination: of_parcels(destination),
            path: contents[0].path.clone(),
            body: serde_json::json!(ids).to_string(),
            headers: NO_HEADERS.to_owned(),
            contents,
            ..Envelope::default()
        });
    }

    parcels
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parcels_are_even_and_list_every_message_once() {
        for (count, sizes) in [
            (1, &[0][..]),
            (2, &[2]),
            (256, &[256]),
            (515, &[172, 172, 171]),
        ] {
            let ids: Vec<Uuid> = (0..count).map(Uuid::from_u128).collect();
            let message = |&id: &Uuid| Envelope {
                id,
                ..Envelope::default()
            };
            let packed = pack("unit-2", ids.iter().map(message).collect());
            let counts: Vec<usize> = packed.iter().map(|parcel| parcel.contents.len()).collect();
            assert_eq!(counts, sizes);

            let listed = |parcel: &Envelope| match parcel.destination.as_str() {
                "parcels/unit-2" => serde_json::from_str(&parcel.body).unwrap(),
                "unit-2" => vec![parcel.id],
                other => panic!("{other}"),
            };
            assert_eq!(packed.iter().flat_map(listed).collect::<Vec<_>>(), ids);
        }
    }
}
