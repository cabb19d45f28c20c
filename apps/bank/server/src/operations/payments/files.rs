//! Detects duplicate payment files by sending account and message ID.

use dujiang_bank_domain::AccountNumber;
use dujiang_bank_domain::messages::{DateWindow, MessageError, MessageErrorCode, MessageErrors, Scope};
use dujiang_sdk::{BoundStatement, Failure, Transaction, TransactionBody};
use jiff::civil::Date;

/// Valid execution dates span today and the open business day, which is tomorrow after the cut-off.
const RECEIVE: &str = "
    INSERT INTO payment_files (account, message_id, digest, first_day, last_day)
    SELECT $1, $2, $3, least(day, today), greatest(day, today)
    FROM business_day, (SELECT (now() AT TIME ZONE 'Asia/Shanghai')::date AS today) AS calendar
    ON CONFLICT DO NOTHING";
/// Rejections are retained for 30 days; replaying an older file would retry its rejected transfers.
const FIND: &str = "
    SELECT digest, first_day, last_day, received_at < now() - interval '30 days' AS expired
    FROM payment_files WHERE account = $1 AND message_id = $2";

/// Records the first receipt of a payment file.
pub(crate) struct RegisterFile<'a> {
    /// The sending account.
    pub(crate) account: AccountNumber,
    /// The file's `MsgId`.
    pub(crate) message_id: &'a str,
    /// SHA-256 of the file.
    pub(crate) digest: &'a [u8],
}

impl TransactionBody for RegisterFile<'_> {
    /// The valid execution dates, or the reason for rejecting the file.
    type Output = Result<DateWindow, MessageErrors>;
    async fn run(&self, tx: &Transaction) -> Result<Result<DateWindow, MessageErrors>, Failure> {
        let account = self.account.to_string();
        let calls = [
            BoundStatement::new(RECEIVE, &[&account, &self.message_id, &self.digest]),
            BoundStatement::new(FIND, &[&account, &self.message_id]),
        ];
        let [_, found] = tx.batch(&calls).await?;
        let row = found.first().ok_or_else(|| Failure::internal("the registered payment file is missing"))?;
        if row.try_get::<_, &[u8]>("digest")? != self.digest {
            return Ok(Err(duplicate("a different file was sent with this MsgId")));
        }
        if row.try_get("expired")? {
            return Ok(Err(duplicate(
                "the file was received more than 30 days ago and its results have expired",
            )));
        }
        let (first, last): (Date, Date) = (row.try_get("first_day")?, row.try_get("last_day")?);
        Ok(Ok(DateWindow { business_day: first, days_ahead_max: (last - first).get_days() }))
    }
}

fn duplicate(detail: &str) -> MessageErrors {
    MessageError {
        path: "/Document/CstmrCdtTrfInitn/GrpHdr/MsgId".into(),
        code: MessageErrorCode::IdentifierDuplicate,
        detail: detail.into(),
        scope: Scope::Message,
    }
    .into()
}
