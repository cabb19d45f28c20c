//! Exports the business journal and verifies its hash chain incrementally.

use dujiang_bank_domain::controls::journal::{
    Actor, Approval, Checkpoint, Digest, DigestError, JournalAction, JournalId, Record, Tampering,
    VerifiedChain, verify,
};
use dujiang_sdk::{Failure, Transaction, TransactionBody, UnitContext};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;

use super::append::{digest, number};

/// The maximum number of business journal records that one database read returns.
const PAGE_SIZE: i64 = 1_000;

const READ: &str = "
    SELECT id, number, previous, actor, role, at, action, kind, object, before, after, approved_by, approved_role, approved_at, digest
    FROM journal, journal_id WHERE number > $1 ORDER BY number LIMIT $2";

/// The reasons why a text cannot be parsed as a journal checkpoint.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum CheckpointError {
    #[error("a checkpoint must have the form JOURNAL:NUMBER:DIGEST")]
    Malformed,
    #[error("invalid record number {number:?}")]
    Number { number: String },
    #[error(transparent)]
    Digest(#[from] DigestError),
}

/// A journal record in the export format (JSON Lines).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JournalLine {
    /// The ID of the unit's journal to which the record belongs.
    journal: String,
    number: u64,
    previous: String,
    actor: String,
    role: String,
    at: Timestamp,
    action: String,
    kind: String,
    object: String,
    before: Option<String>,
    after: Option<String>,
    approved: Option<Approved>,
    digest: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Approved {
    by: String,
    role: String,
    at: Timestamp,
}

impl JournalLine {
    fn from_row(row: &Row) -> Result<Self, Failure> {
        let approved = match row.try_get("approved_by")? {
            Some(by) => Some(Approved {
                by,
                role: row.try_get("approved_role")?,
                at: row.try_get("approved_at")?,
            }),
            None => None,
        };
        Ok(Self {
            journal: row.try_get("id")?,
            number: number(row, "number")?,
            previous: digest(row, "previous")?.to_string(),
            actor: row.try_get("actor")?,
            role: row.try_get("role")?,
            at: row.try_get("at")?,
            action: row.try_get("action")?,
            kind: row.try_get("kind")?,
            object: row.try_get("object")?,
            before: row.try_get("before")?,
            after: row.try_get("after")?,
            approved,
            digest: digest(row, "digest")?.to_string(),
        })
    }

    /// Returns the ID of the unit's journal to which the record belongs.
    pub fn journal(&self) -> &str {
        &self.journal
    }

    /// Returns the record's sequence number within its journal.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Converts the line to a record. A malformed digest becomes zero, which fails verification.
    fn record(self) -> Record {
        let digest = |text: &str| text.parse().unwrap_or(Digest::from_bytes([0; 32]));
        Record {
            number: self.number,
            previous: digest(&self.previous),
            digest: digest(&self.digest),
            action: JournalAction {
                actor: Actor {
                    id: self.actor,
                    role: self.role,
                },
                at: self.at,
                name: self.action,
                kind: self.kind,
                object: self.object,
                before: self.before,
                after: self.after,
                approval: self.approved.map(|approved| Approval {
                    by: Actor {
                        id: approved.by,
                        role: approved.role,
                    },
                    at: approved.at,
                }),
            },
        }
    }
}

struct Read {
    after: i64,
}

impl TransactionBody for Read {
    type Output = Vec<JournalLine>;
    async fn run(&self, tx: &Transaction) -> Result<Vec<JournalLine>, Failure> {
        tx.query(READ, &[&self.after, &PAGE_SIZE])
            .await?
            .iter()
            .map(JournalLine::from_row)
            .collect()
    }
}

/// Reads up to 1,000 records of a unit's business journal after the sequence number `after`, in order, for export or
/// verification. The result is empty at the end of the journal.
pub async fn journal_lines(unit: &UnitContext, after: u64) -> Result<Vec<JournalLine>, Failure> {
    unit.read(&Read {
        after: i64::try_from(after).unwrap_or(i64::MAX),
    })
    .await
}

/// Parses a journal checkpoint of the form `JOURNAL:NUMBER:DIGEST`, as printed by an earlier verification. Returns the
/// journal's ID and the checkpoint.
pub fn journal_checkpoint(text: &str) -> Result<(String, Checkpoint), CheckpointError> {
    let parts: Vec<&str> = text.split(':').collect();
    let [journal, number, digest] = parts.as_slice() else {
        return Err(CheckpointError::Malformed);
    };

    let number = number.parse().map_err(|_| CheckpointError::Number {
        number: (*number).to_owned(),
    })?;
    let digest = digest.parse::<Digest>()?;
    Ok(((*journal).to_owned(), Checkpoint { number, digest }))
}

struct Name;

impl TransactionBody for Name {
    type Output = String;
    async fn run(&self, tx: &Transaction) -> Result<String, Failure> {
        Ok(tx
            .query_one("SELECT id FROM journal_id", &[])
            .await?
            .try_get("id")?)
    }
}

/// Reads the ID of the unit's tamper-evident business journal from the unit's database.
pub async fn journal_name(unit: &UnitContext) -> Result<String, Failure> {
    unit.read(&Name).await
}

/// Checks the hash chain of a business journal for tampering, one chunk of records at a time, and compares it with
/// trusted checkpoints from earlier runs.
#[derive(Debug)]
pub struct JournalVerifier {
    /// The ID of the journal to verify. If `None`, the ID is taken from the first record.
    journal: Option<JournalId>,
    head: Option<Checkpoint>,
    /// The number of verified records after the last checkpoint.
    unproven: u64,
    checkpoints: Vec<(String, Checkpoint)>,
}

impl JournalVerifier {
    /// Creates a verifier from the journal's ID, if known, and a list of trusted checkpoints. Checkpoints of other
    /// journals are ignored.
    pub fn new(journal: Option<String>, checkpoints: Vec<(String, Checkpoint)>) -> Self {
        Self {
            journal: journal.and_then(JournalId::new),
            head: None,
            unproven: 0,
            checkpoints,
        }
    }

    /// The sequence number of the last verified journal record; 0 if none has been verified yet.
    pub fn last_number(&self) -> u64 {
        self.head.map_or(0, |head| head.number)
    }

    /// Returns the trusted checkpoints of `journal` up to the record number `through`.
    fn checkpoints_through(&self, journal: &JournalId, through: u64) -> Vec<Checkpoint> {
        let own = self
            .checkpoints
            .iter()
            .filter(|(name, known)| name == journal.as_str() && known.number <= through);
        own.map(|(_, known)| *known).collect()
    }

    /// Verifies the next chunk of journal records, which must follow the records verified so far, and advances the
    /// verifier. Fails with the first tampering found.
    pub fn verify_next(&mut self, lines: Vec<JournalLine>) -> Result<(), Tampering> {
        let Some(first) = lines.first() else {
            return Ok(());
        };

        let place = self.last_number() + 1;
        let journal = match &self.journal {
            Some(journal) => journal.clone(),
            None => JournalId::new(first.journal.as_str())
                .ok_or(Tampering::Changed { position: place })?,
        };

        if let Some(at) = lines
            .iter()
            .position(|line| line.journal != journal.as_str())
        {
            return Err(Tampering::Inserted {
                position: place + at as u64,
            });
        }

        let records: Vec<Record> = lines.into_iter().map(JournalLine::record).collect();
        let last = records.last().map_or(0, |record| record.number);
        let intact = verify(
            &journal,
            self.head,
            &records,
            &self.checkpoints_through(&journal, last),
        )?;

        let has_checkpoint = intact.unproven < records.len() as u64;
        self.unproven = intact.unproven + if has_checkpoint { 0 } else { self.unproven };
        self.head = Some(intact.head);
        self.journal = Some(journal);

        Ok(())
    }

    /// Ends the verification, and fails if a trusted checkpoint lies beyond the last record. Returns a new checkpoint
    /// and the number of records after the last trusted checkpoint, or `None` for an empty journal.
    pub fn finish(self) -> Result<Option<(String, VerifiedChain)>, Tampering> {
        let (Some(journal), Some(head)) = (&self.journal, self.head) else {
            // If the journal ID is unknown, any checkpoint implies missing records.
            let own = |name: &str| {
                self.journal
                    .as_ref()
                    .is_none_or(|journal| journal.as_str() == name)
            };
            let lost = self
                .checkpoints
                .iter()
                .filter(|(name, _)| own(name))
                .map(|(_, known)| known.number)
                .max();

            let lost = lost.filter(|number| *number > 0);
            return lost.map_or(Ok(None), |checkpoint| {
                Err(Tampering::Truncated {
                    last: 0,
                    checkpoint,
                })
            });
        };

        let known = self.checkpoints_through(journal, u64::MAX);
        verify(journal, Some(head), &[], &known)?;

        let name = format!("{}:{}:{}", journal.as_str(), head.number, head.digest);
        Ok(Some((
            name,
            VerifiedChain {
                head,
                unproven: self.unproven,
            },
        )))
    }
}

#[cfg(test)]
mod tests {
    use dujiang_bank_domain::controls::journal::Chain;

    use super::*;

    fn lines(journal: &str, count: u64) -> Vec<JournalLine> {
        let mut chain = Chain::begin(JournalId::new(journal).unwrap());
        let record = |number| {
            let act = JournalAction {
                actor: Actor {
                    id: "0001/li".into(),
                    role: "teller".into(),
                },
                at: Timestamp::from_second(1_797_000_000).unwrap(),
                name: "block".into(),
                kind: "account".into(),
                object: format!("{number}"),
                before: None,
                after: Some("{}".into()),
                approval: None,
            };

            let record = chain.append(act).unwrap();
            JournalLine {
                journal: journal.into(),
                number: record.number,
                previous: record.previous.to_string(),
                actor: record.action.actor.id,
                role: record.action.actor.role,
                at: record.action.at,
                action: record.action.name,
                kind: record.action.kind,
                object: record.action.object,
                before: record.action.before,
                after: record.action.after,
                approved: None,
                digest: record.digest.to_string(),
            }
        };

        (1..=count).map(record).collect()
    }

    /// Verifies in chunks of `size`.
    fn check(
        lines: &[JournalLine],
        size: usize,
        known: &[&str],
    ) -> Result<Option<(String, VerifiedChain)>, Tampering> {
        let known = known
            .iter()
            .map(|text| journal_checkpoint(text).unwrap())
            .collect();
        let mut verifier = JournalVerifier::new(Some("a".into()), known);
        for chunk in lines.chunks(size) {
            verifier.verify_next(chunk.to_vec())?;
        }

        verifier.finish()
    }

    #[test]
    fn result_is_independent_of_chunk_size() {
        let all = lines("a", 10);
        let (last, intact) = check(&all, 10, &[]).unwrap().unwrap();
        assert_eq!((intact.head.number, intact.unproven), (10, 10));

        let other = check(
            &lines("b", 0),
            1,
            &["b:7:0000000000000000000000000000000000000000000000000000000000000000"],
        );
        assert_eq!(other, Ok(None), "of another journal");

        for size in 1..11 {
            let (again, intact) = check(&all, size, &[&last]).unwrap().unwrap();
            assert_eq!(
                (again.as_str(), intact.unproven),
                (last.as_str(), 0),
                "{size}"
            );

            let cut = check(&all[..9], size, &[&last]);
            assert_eq!(
                cut,
                Err(Tampering::Truncated {
                    last: 9,
                    checkpoint: 10
                }),
                "{size}"
            );

            let mut changed = all.clone();
            changed[4].object = "6".into();
            assert_eq!(
                check(&changed, size, &[&last]),
                Err(Tampering::Changed { position: 5 }),
                "{size}"
            );
        }

        assert_eq!(
            check(&[], 1, &[&last]),
            Err(Tampering::Truncated {
                last: 0,
                checkpoint: 10
            })
        );
        assert_eq!(
            check(&lines("b", 1), 1, &[]),
            Err(Tampering::Inserted { position: 1 })
        );
    }

    #[test]
    fn rejects_malformed_checkpoints() {
        for bad in ["", "a:1", "a:x:00", "a:1:00", "a:-1:00"] {
            assert!(journal_checkpoint(bad).is_err(), "{bad:?}");
        }
    }
}
