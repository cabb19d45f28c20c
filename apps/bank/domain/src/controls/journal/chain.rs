//! Journal records and the append side of the hash chain.

use jiff::Timestamp;

use super::action::{Actor, AppendError, JournalAction};
use super::digest::{Digest, FieldHasher};

/// The object type of a record that declares skipped sequence numbers. `GAP_ACTION` is the action name of such a
/// record.
const GAP_KIND: &str = "journal";
const GAP_ACTION: &str = "gap";

/// Name of a unit's journal. Included in every digest, so records cannot move between journals.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct JournalId(String);

impl JournalId {
    /// A journal's name: 1 to 63 visible ASCII characters; `None` for anything else.
    pub fn new(name: impl Into<String>) -> Option<Self> {
        let name = name.into();
        let ok = (1..=63).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_graphic());
        ok.then_some(Self(name))
    }

    /// Returns the journal's name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the digest that starts the journal's hash chain: the first record uses it as its previous digest. It
    /// depends only on the journal's name.
    fn origin(&self) -> Digest {
        FieldHasher::new("dujiang journal origin 1")
            .text(&self.0)
            .digest()
    }
}

/// A record of the tamper-evident business journal: one action, linked to the previous record by its digest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// Sequence number, from 1. Only [`Chain::skip_to`] leaves a gap.
    pub number: u64,
    /// The digest of the previous record. The first record has a digest that is derived from the journal's name.
    pub previous: Digest,
    /// The recorded action.
    pub action: JournalAction,
    /// The SHA-256 digest of the journal's name and of this record's number, previous digest and action.
    pub digest: Digest,
}

impl Record {
    /// True if this record declares that the sequence numbers before it were skipped.
    pub(super) fn follows_gap(&self) -> bool {
        self.action.kind == GAP_KIND && self.action.name == GAP_ACTION
    }

    /// Recomputes the digest from the record's contents.
    pub(super) fn compute_digest(&self, journal: &JournalId) -> Digest {
        digest_of(journal, self.number, self.previous, &self.action)
    }
}

fn digest_of(journal: &JournalId, number: u64, previous: Digest, action: &JournalAction) -> Digest {
    let fields = FieldHasher::new("dujiang journal record 1")
        .text(journal.as_str())
        .number(number.into())
        .bytes(previous.as_bytes());
    action.encode(fields).digest()
}

/// The sequence number and digest of a journal record. A checkpoint that is stored outside the journal lets a verifier
/// detect that the journal was rewritten or truncated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Checkpoint {
    /// The record's sequence number; 0 stands for the start of the journal, before the first record.
    pub number: u64,
    /// The digest that the journal record with this sequence number must have.
    pub digest: Digest,
}

/// The head of a journal, used to append records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chain {
    journal: JournalId,
    head: Checkpoint,
}

impl Chain {
    /// Starts an empty journal.
    pub fn begin(journal: JournalId) -> Self {
        let digest = journal.origin();
        Self {
            journal,
            head: Checkpoint { number: 0, digest },
        }
    }

    /// Continues an existing journal, so that the next appended record follows `head`, the checkpoint of the last
    /// stored record.
    pub fn resume(journal: JournalId, head: Checkpoint) -> Self {
        Self { journal, head }
    }

    /// The journal ID.
    pub fn journal(&self) -> &JournalId {
        &self.journal
    }

    /// Returns the sequence number and the digest of the journal's last record, as a checkpoint. The number is 0 for an
    /// empty journal.
    pub fn head(&self) -> Checkpoint {
        self.head
    }

    /// Skips the sequence numbers that lost records may have used, and appends a record that declares the gap. The new
    /// record's number is `number`, or the next free number if that is higher.
    pub fn skip_to(
        &mut self,
        number: u64,
        cause: &str,
        actor: Actor,
        at: Timestamp,
    ) -> Result<Record, AppendError> {
        let action = JournalAction {
            actor,
            at,
            name: GAP_ACTION.to_owned(),
            kind: GAP_KIND.to_owned(),
            object: cause.to_owned(),
            before: None,
            after: Some(format!(r#"{{"last_kept":{}}}"#, self.head.number)),
            approval: None,
        };
        action.check()?;

        self.head.number = self.head.number.max(number.saturating_sub(1));
        self.append(action)
    }

    /// Builds the journal's next record for an action, and advances the chain; the caller must store the record. Times
    /// are truncated to microseconds, the database's precision. Fails if the action is invalid or the journal is full.
    pub fn append(&mut self, action: JournalAction) -> Result<Record, AppendError> {
        let action = action.in_microseconds();
        action.check()?;

        let number = self.head.number.checked_add(1).ok_or(AppendError::Full)?;
        let previous = self.head.digest;
        let digest = digest_of(&self.journal, number, previous, &action);
        self.head = Checkpoint { number, digest };
        Ok(Record {
            number,
            previous,
            action,
            digest,
        })
    }
}
