//! Hash chain verification: locates and classifies the first tampered record.

use super::chain::{Chain, Checkpoint, JournalId, Record};

/// The result of verifying a journal's hash chain in which no tampering was found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VerifiedChain {
    /// The sequence number and digest of the last verified record, from which verification of the next chunk can start.
    pub head: Checkpoint,
    /// The number of verified records after the last checkpoint. No checkpoint outside the journal covers them, so they
    /// could have been rewritten without detection.
    pub unproven: u64,
}

/// The first sign of tampering that the verification of a journal has found. `position` is the sequence number that was
/// expected at that place.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Tampering {
    /// A record's contents or digest were changed.
    #[error("record {position} was changed")]
    Changed {
        /// The sequence number of the journal record that was changed.
        position: u64,
    },
    /// A record is missing.
    #[error("record {position} was removed")]
    Removed {
        /// The sequence number of the first missing journal record.
        position: u64,
    },
    /// A record was inserted.
    #[error("a record was inserted at position {position}")]
    Inserted {
        /// The sequence number that was expected at the place of the inserted record.
        position: u64,
    },
    /// Records were reordered.
    #[error("found record {found} at position {position}")]
    Reordered {
        /// The sequence number that was expected at the first place where the records are out of order.
        position: u64,
        /// The sequence number of the record that was found instead of the expected record.
        found: u64,
    },
    /// The journal's hash chain is consistent in itself, but differs from a checkpoint stored outside it. The records
    /// were therefore rewritten and their digests recomputed.
    #[error("checkpoint {position} does not match: the chain was rewritten after record {after}")]
    Rewritten {
        /// The sequence number of the last record that a matching checkpoint proves to be unchanged. The rewritten
        /// records come after this record.
        after: u64,
        /// The sequence number of the checkpoint whose digest differs from the journal's record.
        position: u64,
    },
    /// A checkpoint refers to a record in a range of sequence numbers that the journal has skipped, for example after a
    /// restore.
    #[error(
        "checkpoint {checkpoint} lies in the gap after record {after}; omit it if the evidence of a restore accounts for that loss"
    )]
    Lost {
        /// The sequence number of the last record before the range of numbers that the journal has skipped.
        after: u64,
        /// The sequence number of the first checkpoint that refers to a record in the skipped range.
        checkpoint: u64,
    },
    /// The journal ends before the record to which a checkpoint refers, so its last records are missing.
    #[error("the journal ends at record {last}, before checkpoint {checkpoint}")]
    Truncated {
        /// The sequence number of the last record that the truncated journal still has.
        last: u64,
        /// The sequence number of the highest checkpoint, which the journal should have reached.
        checkpoint: u64,
    },
}

/// Verifies the hash chain of the journal records after `from` (`None` for the start of the journal), and compares it
/// with `checkpoints`, given in any order. Fails with the first tampering found.
///
/// Verify long journals in chunks, each starting from the head that the previous chunk returned.
pub fn verify(
    journal: &JournalId,
    from: Option<Checkpoint>,
    records: &[Record],
    checkpoints: &[Checkpoint],
) -> Result<VerifiedChain, Tampering> {
    let mut head = from.unwrap_or_else(|| Chain::begin(journal.clone()).head());
    let mut proven = head.number;
    let mut checkpoints = checkpoints.to_vec();
    checkpoints.sort_unstable_by_key(|checkpoint| checkpoint.number);

    let first = checkpoints.partition_point(|checkpoint| checkpoint.number < head.number);
    let mut ahead = checkpoints[first..].iter().peekable();

    // A checkpoint may also cover the starting point.
    while let Some(known) = ahead.next_if(|checkpoint| checkpoint.number == head.number) {
        if known.digest != head.digest {
            return Err(Tampering::Rewritten {
                after: 0,
                position: head.number,
            });
        }
    }

    for (at, record) in records.iter().enumerate() {
        // No record can follow the maximum sequence number.
        let Some(position) = head.number.checked_add(1) else {
            return Err(Tampering::Inserted {
                position: head.number,
            });
        };

        let position = if record.follows_gap() && record.previous == head.digest {
            position.max(record.number)
        } else {
            position
        };
        if let Some(known) = ahead.next_if(|checkpoint| checkpoint.number < position) {
            return Err(Tampering::Lost {
                after: head.number,
                checkpoint: known.number,
            });
        }

        check_record(journal, head, &records[at..], record, position)?;
        head = Checkpoint {
            number: record.number,
            digest: record.digest,
        };
        while let Some(known) = ahead.next_if(|checkpoint| checkpoint.number == position) {
            if known.digest != record.digest {
                return Err(Tampering::Rewritten {
                    after: proven,
                    position,
                });
            }
            proven = position;
        }
    }

    let highest = checkpoints.last().map_or(0, |checkpoint| checkpoint.number);
    if highest > head.number {
        return Err(Tampering::Truncated {
            last: head.number,
            checkpoint: highest,
        });
    }

    Ok(VerifiedChain {
        head,
        unproven: records
            .iter()
            .filter(|record| record.number > proven)
            .count() as u64,
    })
}

/// Checks that `record` has the sequence number `position` and a valid digest, and follows `head`. Otherwise uses
/// `rest`, the records from this one on, to tell whether a record was changed, removed, inserted or reordered.
fn check_record(
    journal: &JournalId,
    head: Checkpoint,
    rest: &[Record],
    record: &Record,
    position: u64,
) -> Result<(), Tampering> {
    let digest_matches = |record: &Record| record.compute_digest(journal) == record.digest;
    let follows = |record: &Record| {
        record.number == position && record.previous == head.digest && digest_matches(record)
    };
    if follows(record) {
        return Ok(());
    }

    let later = &rest[1..];
    // The expected record comes next, so this one was inserted or swapped.
    if later.first().is_some_and(follows) {
        let swapped = position.checked_add(1) == Some(record.number) && digest_matches(record);
        return Err(if swapped {
            Tampering::Reordered {
                position,
                found: record.number,
            }
        } else {
            Tampering::Inserted { position }
        });
    }

    if later.iter().any(follows) {
        return Err(Tampering::Reordered {
            position,
            found: record.number,
        });
    }

    if !digest_matches(record) {
        return Err(Tampering::Changed { position });
    }
    if record.number > position {
        return Err(Tampering::Removed { position });
    }
    if record.number < position {
        return Err(Tampering::Inserted { position });
    }

    // The record is self-consistent but has the wrong predecessor. If its successor links to it, the
    // predecessor was modified and rehashed.
    let original = later
        .first()
        .is_none_or(|next| next.previous == record.digest);
    Err(Tampering::Changed {
        position: if original && head.number > 0 {
            head.number
        } else {
            position
        },
    })
}
