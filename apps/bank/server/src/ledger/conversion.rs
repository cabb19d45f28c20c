//! Gives existing payments inline entries and links, one batch at a time; see `functions/conversion.sql`.

use dujiang_sdk::{Failure, Transaction, TransactionBody};

/// Version 0.2 has a function `convert_postings` too, which links nothing, and would report the end at once.
const IS_MIGRATED: &str = "SELECT to_regproc('link_payments') IS NOT NULL";
const CONVERT: &str = "SELECT examined, converted FROM convert_postings($1)";

/// A transaction that enables the new format, and converts the plain payments among the next postings. The database
/// stores the position, so the transaction can be repeated after any failure, and from any process.
#[derive(Debug, Clone, Copy)]
pub struct ConvertPostings {
    /// The number of postings to examine. Only these postings are locked, and no account.
    pub batch_size: i32,
}

/// The result of [`ConvertPostings`].
#[derive(Debug, Clone, Copy)]
pub struct ConvertedBatch {
    /// The number of postings that have become linked payments.
    pub converted: i32,
    /// Whether the batch has reached the end of the ledger.
    pub is_last: bool,
}

impl TransactionBody for ConvertPostings {
    type Output = ConvertedBatch;
    async fn run(&self, tx: &Transaction) -> Result<ConvertedBatch, Failure> {
        if !tx
            .query_one(IS_MIGRATED, &[])
            .await?
            .try_get::<_, bool>(0)?
        {
            return Err(Failure::internal(
                "the unit has the schema of an earlier release, and needs `dujiang db migrate`",
            ));
        }

        let row = tx.query_one(CONVERT, &[&self.batch_size]).await?;
        Ok(ConvertedBatch {
            converted: row.try_get("converted")?,
            is_last: row.try_get::<_, i32>("examined")? < self.batch_size,
        })
    }
}
