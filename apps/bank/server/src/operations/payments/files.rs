//! Detects duplicate payment files by sending account and message ID, and stores those with future-dated transfers.

use dujiang_bank_domain::AccountNumber;
use dujiang_bank_domain::messages::{DateWindow, MessageError, MessageErrorCode, MessageErrors, Scope};
use dujiang_sdk::{BoundStatement, Code, Failure, Transaction, TransactionBody};
use jiff::civil::Date;
use tokio_postgres::Row;

/// The day of receipt spans today and the open business day, which is tomorrow after the cut-off.
const RECEIVE: &str = "
    INSERT INTO payment_files (account, message_id, digest, first_day, last_day)
    SELECT $1, $2, $3, least(day, today), greatest(day, today)
    FROM business_day, (SELECT (now() AT TIME ZONE 'Asia/Shanghai')::date AS today) AS calendar
    ON CONFLICT DO NOTHING";
/// Rejections are retained for 30 days; replaying transfers that were due earlier would retry the rejected ones.
const FIND: &str = "
    SELECT digest, first_day, last_day, due_through(),
        received_at < now() - interval '30 days' AND $3::date < due_through() - 28 AS expired
    FROM payment_files WHERE account = $1 AND message_id = $2";
const SCHEDULE: &str = "
    INSERT INTO scheduled_files (account, message_id, content, sender, due) VALUES ($1, $2, $3, $4, $5) ON CONFLICT DO NOTHING";
const SCHEDULED: &str = "SELECT count(*) FROM scheduled_files WHERE account = $1";
/// Stored files per account.
const SCHEDULED_MAX: i64 = 100;

/// The dates that apply to a file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FileDates {
    /// The valid execution dates, which are fixed at the first receipt.
    pub(crate) window: DateWindow,
    /// The last execution date that is due now.
    pub(crate) due_through: Date,
}

impl FileDates {
    /// Decodes the columns `first_day`, `last_day` and `due_through`.
    pub(crate) fn from_row(row: &Row) -> Result<Self, Failure> {
        let (first, last): (Date, Date) = (row.try_get("first_day")?, row.try_get("last_day")?);
        let window = DateWindow {
            business_day: first,
            days_ahead_max: (last - first).get_days() + DateWindow::DAYS_AHEAD,
        };
        Ok(Self { window, due_through: row.try_get("due_through")? })
    }
}

/// Stores a file until its transfers of `due` and later days are executed. Storing it again changes nothing.
pub(crate) struct ScheduleFile<'a> {
    pub(crate) account: AccountNumber,
    pub(crate) message_id: &'a str,
    pub(crate) content: &'a [u8],
    /// See `scheduled_files.sender`.
    pub(crate) sender: serde_json::Value,
    pub(crate) due: Date,
}

impl TransactionBody for ScheduleFile<'_> {
    type Output = ();
    async fn run(&self, tx: &Transaction) -> Result<(), Failure> {
        let account = self.account.to_string();
        tx.query(SCHEDULE, &[&account, &self.message_id, &self.content, &self.sender, &self.due]).await?;
        if tx.query_one(SCHEDULED, &[&account]).await?.try_get::<_, i64>(0)? > SCHEDULED_MAX {
            let detail = format!(
                "an account has at most {SCHEDULED_MAX} files with future-dated transfers; send this one later"
            );
            return Err(Failure::rejected(Code::Rejected, detail));
        }
        Ok(())
    }
}

/// Records the first receipt of a payment file.
pub(crate) struct RegisterFile<'a> {
    /// The sending account.
    pub(crate) account: AccountNumber,
    /// The file's `MsgId`.
    pub(crate) message_id: &'a str,
    /// SHA-256 of the file.
    pub(crate) digest: &'a [u8],
    /// Its earliest execution date.
    pub(crate) earliest: Option<Date>,
}

impl TransactionBody for RegisterFile<'_> {
    /// The dates, or the reason for rejecting the file.
    type Output = Result<FileDates, MessageErrors>;
    async fn run(&self, tx: &Transaction) -> Result<Result<FileDates, MessageErrors>, Failure> {
        let account = self.account.to_string();
        let calls = [
            BoundStatement::new(RECEIVE, &[&account, &self.message_id, &self.digest]),
            BoundStatement::new(FIND, &[&account, &self.message_id, &self.earliest]),
        ];
        let [_, found] = tx.batch(&calls).await?;
        let row = found.first().ok_or_else(|| Failure::internal("the registered payment file is missing"))?;
        if row.try_get::<_, &[u8]>("digest")? != self.digest {
            return Ok(Err(duplicate("a different file was sent with this MsgId")));
        }
        if row.try_get::<_, Option<bool>>("expired")?.unwrap_or(false) {
            return Ok(Err(duplicate(
                "the file was executed about 30 days ago or earlier, and its results have expired",
            )));
        }
        FileDates::from_row(row).map(Ok)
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
