//! Payment messages of ISO 20022 over HTTP: files of transfers that customers send, and statements they get.
//!
//! What a message says, and what is wrong with it, `dujiang_bank_messages` decides; here it is carried out:
//!
//! * [`initiation`]: `pain.001` in, each transfer an order of its own, `pain.002` out;
//! * [`file`]: which files came before, and what days theirs were;
//! * [`outcome`]: what a transfer came to, in the words of ISO 20022;
//! * [`statement`]: `camt.053` of a day that is closed.

mod file;
pub(crate) mod initiation;
pub(crate) mod outcome;
pub(crate) mod statement;

use std::sync::Arc;

use axum::response::{IntoResponse, Response};
use dujiang_bank_messages::Moment;
use dujiang_bank_messages::common::Party;
use dujiang_bank_messages::status::Stamp;
use dujiang_sdk::Failure;
use http::header::CONTENT_TYPE;
use sha2::{Digest, Sha256};
use tokio::sync::Semaphore;
use uuid::Uuid;

use crate::end_of_day::now_in_china;

/// Characters of a name that messages have room for.
const NAME_CHARS_MAX: usize = 140;
/// Documents that are read or written at a time. One takes a processor for up to half a second and ten times its size in
/// memory; payments need the others.
const DOCUMENTS_MAX: usize = 1;

/// Where large documents are read and written: beside requests, one after the other. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Desk(Arc<Semaphore>);

impl Default for Desk {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(DOCUMENTS_MAX)))
    }
}

impl Desk {
    /// Waits for its turn and does the work on a thread of its own.
    async fn work<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, Failure> {
        let turn = Arc::clone(&self.0).acquire_owned().await;
        let turn = turn.map_err(|_| Failure::internal("the desk is closed"))?;
        let done = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            work()
        });
        done.await.map_err(|error| Failure::internal(format!("a document: {error}")))
    }
}

/// A document as an answer.
#[derive(Debug)]
pub(crate) struct Xml(Vec<u8>);

impl IntoResponse for Xml {
    fn into_response(self) -> Response {
        ([(CONTENT_TYPE, "application/xml")], self.0).into_response()
    }
}

/// Number and time of a message of ours.
pub(crate) fn stamp() -> Stamp {
    // Without hyphens it has 32 characters: messages take 35.
    Stamp { message_id: Uuid::now_v7().simple().to_string(), created: now() }
}

/// An id made of texts, for good: the same for the same ones (UUID version 8).
pub(crate) fn id_of(parts: &[&str]) -> Uuid {
    let mut hash = Sha256::new();
    for part in parts {
        // With its length, so that ("ab", "c") and ("a", "bc") differ.
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    let mut bytes = [0; 16];
    bytes.copy_from_slice(&hash.finalize()[..16]);
    uuid::Builder::from_custom_bytes(bytes).into_uuid()
}

/// A party by its name, as far as messages have room for it.
pub(crate) fn party(name: &str) -> Party {
    Party::named(name.trim_start().chars().take(NAME_CHARS_MAX).collect::<String>())
}

/// The lines that go with a payment, as the one line a posting has.
pub(crate) fn text_of(remittance: &[String]) -> String {
    remittance.join(" ").replace(char::is_control, " ")
}

fn now() -> Moment {
    let now = now_in_china();
    Moment::china(now.with().subsec_nanosecond(0).build().unwrap_or(now))
}
