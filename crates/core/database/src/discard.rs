//! Determines what the activation of a copy discards, from the idempotency keys, outbox and inbox of SDK applications.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Keeps a report within an operation's record. Both databases remain readable for the complete list.
const LISTED_MAX: usize = 100;

/// The kind of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum RecordKind {
    /// A client's request with an idempotency key.
    Request,
    /// A message to another unit. Its effect there remains.
    Sent,
    /// A message from another unit, which does not send it again.
    Received,
}

/// A row of one of those tables.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct ActivityRecord {
    /// Its kind.
    pub kind: RecordKind,
    /// The idempotency key or message ID.
    pub id: String,
}

/// A database's records since some time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Activity {
    /// Their number by kind. A kind whose table does not exist is missing.
    pub counts: BTreeMap<RecordKind, u64>,
    /// The oldest of them.
    pub records: Vec<ActivityRecord>,
}

/// What one database has and another lacks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DiscardReport {
    /// The number of records by kind. A kind that the application does not record is missing.
    pub counts: BTreeMap<RecordKind, u64>,
    /// The first hundred messages between units.
    pub messages: Vec<ActivityRecord>,
}

impl DiscardReport {
    /// The records of `replaced` that `kept` lacks. If either list is truncated, the counts are upper bounds.
    pub fn new(replaced: &Activity, kept: &Activity) -> Self {
        let kept: BTreeSet<_> = kept.records.iter().collect();
        let (common, lost): (Vec<_>, Vec<_>) = replaced
            .records
            .iter()
            .partition(|record| kept.contains(record));
        let mut counts = replaced.counts.clone();

        for record in common {
            counts
                .entry(record.kind)
                .and_modify(|count| *count = count.saturating_sub(1));
        }

        let messages = lost
            .into_iter()
            .filter(|record| record.kind != RecordKind::Request);
        Self {
            counts,
            messages: messages.take(LISTED_MAX).cloned().collect(),
        }
    }
}

impl fmt::Display for DiscardReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = |kind| {
            self.counts
                .get(&kind)
                .map_or_else(|| "unknown".to_owned(), u64::to_string)
        };
        write!(
            f,
            "requests: {}, messages sent to other units: {}, messages received from them: {}",
            count(RecordKind::Request),
            count(RecordKind::Sent),
            count(RecordKind::Received)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::RecordKind::{Request, Sent};
    use super::*;

    #[test]
    fn counts_only_records_that_the_kept_database_lacks() {
        let activity = |counts: &[(RecordKind, u64)], records: &[(RecordKind, &str)]| Activity {
            counts: counts.iter().copied().collect(),
            records: records
                .iter()
                .map(|&(kind, id)| ActivityRecord {
                    kind,
                    id: id.to_owned(),
                })
                .collect(),
        };

        let replaced = activity(
            &[(Request, 9), (Sent, 2)],
            &[(Request, "a"), (Sent, "a"), (Sent, "b")],
        );
        let report = DiscardReport::new(
            &replaced,
            &activity(&[], &[(Sent, "a"), (Request, "other")]),
        );
        assert_eq!(report.messages, replaced.records[2..]);

        let text =
            "requests: 9, messages sent to other units: 1, messages received from them: unknown";
        assert_eq!(report.to_string(), text);
    }
}
