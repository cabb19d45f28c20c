//! Looks up the earlier uses of idempotency keys.

use std::collections::HashMap;

use dujiang_bank_domain::Money;
use dujiang_sdk::{BoundStatement, Failure, IdempotencyRecords, Transaction};
use tokio_postgres::Row;

use super::decide::{KeyUse, PriorPosting};
use crate::common::rows::currency_of;
use crate::ledger::posting::PostingKind;

const POSTINGS_BY_KEY: &str = "
    SELECT idempotency_key, posting, kind, account, to_account, amount_minor, currency, text
    FROM postings WHERE key_digest(idempotency_key) = ANY(ARRAY(SELECT key_digest(unnest($1::text[]))))";
const ARCHIVED_KEYS: &str = "
    SELECT key FROM unnest($1::text[]) AS key
    WHERE EXISTS (SELECT FROM archived_keys WHERE digest = key_digest(key) OFFSET 0)";

/// The earlier uses of a set of idempotency keys: the postings that the keys created, and their recorded outcomes.
#[derive(Default)]
pub(crate) struct UsedKeys {
    posted: Vec<Row>,
    archived: Vec<Row>,
    recorded: IdempotencyRecords,
}

impl UsedKeys {
    /// Reads the earlier uses of the keys. Lock the requests' accounts first; otherwise a concurrent request can use a
    /// key after this read.
    pub(crate) async fn read(tx: &Transaction, keys: &[&str]) -> Result<Self, Failure> {
        // The archive can move a key between two statements, so the postings must be read first.
        let [posted, archived, recorded] = tx
            .batch(&[
                BoundStatement::new(POSTINGS_BY_KEY, &[&keys]),
                BoundStatement::new(ARCHIVED_KEYS, &[&keys]),
                IdempotencyRecords::find(&keys),
            ])
            .await?;

        Ok(Self {
            posted,
            archived,
            recorded: IdempotencyRecords::from_rows(&recorded)?,
        })
    }

    /// Returns the earlier use of each key. If a key has both a recorded outcome and a posting, the recorded outcome is
    /// returned, because it identifies the request.
    pub(crate) fn by_key(&self) -> Result<HashMap<&str, KeyUse<'_>>, Failure> {
        let mut used_keys: HashMap<&str, KeyUse<'_>> = self
            .recorded
            .iter()
            .map(|recorded| (recorded.key, KeyUse::Recorded(recorded)))
            .collect();
        for row in &self.posted {
            let prior = PriorPosting {
                posting: row.try_get("posting")?,
                kind: PostingKind::parse(row.try_get("kind")?)?,
                account: row.try_get("account")?,
                to_account: row.try_get("to_account")?,
                amount: Money::new(row.try_get("amount_minor")?, currency_of(row)?),
                text: row.try_get("text")?,
            };
            used_keys
                .entry(row.try_get("idempotency_key")?)
                .or_insert(KeyUse::Posted(prior));
        }

        for row in &self.archived {
            used_keys.entry(row.try_get(0)?).or_insert(KeyUse::Archived);
        }

        Ok(used_keys)
    }
}
