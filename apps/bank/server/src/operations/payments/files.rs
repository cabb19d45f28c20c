//! Detects duplicate payment files by account and message ID, and stores those with future-dated transfers.

use std::collections::{BTreeSet, HashMap};

use dujiang_bank_domain::AccountNumber;
use dujiang_bank_domain::messages::{
    DateWindow, MessageError, MessageErrorCode, MessageErrors, Scope,
};
use dujiang_sdk::{BoundStatement, Code, Failure, Transaction, TransactionBody};
use jiff::civil::Date;
use tokio_postgres::Row;
use uuid::Uuid;

use super::status::reason;
use crate::ledger::posting::PostingKind;

/// The day of receipt spans today and the open business day, which is tomorrow after the cut-off.
const RECEIVE: &str = "
    WITH known AS (SELECT * FROM payment_files WHERE account = ANY ($1::text[]) AND message_id = $2::text)
    INSERT INTO payment_files (account, message_id, digest, first_day, last_day)
    SELECT number, $2, $3::bytea, coalesce((SELECT min(first_day) FROM known), least(day, today)),
        coalesce((SELECT min(last_day) FROM known), greatest(day, today))
    FROM unnest($1) AS number, business_day, (SELECT (now() AT TIME ZONE 'Asia/Shanghai')::date AS today) AS calendar
    WHERE NOT EXISTS (SELECT FROM known WHERE digest <> $3)
    ON CONFLICT DO NOTHING";
/// A conflicting receipt, or else the first. Rejections are retained for 30 days; replaying transfers that were due earlier would
/// retry the rejected ones.
const FIND: &str = "
    SELECT digest, first_day, last_day, due_through(),
        received_at < now() - interval '30 days' AND $3::date < due_through() - 28 AS expired
    FROM payment_files WHERE account = ANY ($1) AND message_id = $2 ORDER BY digest = $4, received_at LIMIT 1";
/// Whether this file was accepted for one of the accounts `$4`, or for one of `$1` before a split took any of `$4` away.
const WAS_INCLUDED: &str = "
    SELECT FROM payment_files WHERE account = ANY ($1::text[] || $4::text[]) AND message_id = $2 AND digest = $3 AND (account = ANY ($4)
        OR EXISTS (SELECT FROM splits, unnest($4) AS number WHERE at > received_at AND account_slot(number) <@ lost))";
const ENDED: &str = "
    SELECT posting, kind, reason FROM postings WHERE posting = ANY(ARRAY(SELECT unnest($1::uuid[])))
        AND posting_state(state, posting) <> 'in_transit'";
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
        let first: Date = row.try_get("first_day")?;
        let last: Date = row.try_get("last_day")?;
        let window = DateWindow {
            business_day: first,
            days_ahead_max: (last - first).get_days() + DateWindow::DAYS_AHEAD,
        };
        Ok(Self {
            window,
            due_through: row.try_get("due_through")?,
        })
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
        tx.query(
            SCHEDULE,
            &[
                &account,
                &self.message_id,
                &self.content,
                &self.sender,
                &self.due,
            ],
        )
        .await?;

        if tx
            .query_one(SCHEDULED, &[&account])
            .await?
            .try_get::<_, i64>(0)?
            > SCHEDULED_MAX
        {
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
    /// The sending account and the debtor accounts, for each of which a `MsgId` identifies one file.
    pub(crate) accounts: &'a BTreeSet<AccountNumber>,
    /// The debtor accounts whose transfers are rejected without a lookup: those of other units, and those denied to the sender.
    pub(crate) excluded: &'a BTreeSet<AccountNumber>,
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
        let accounts: Vec<String> = self.accounts.iter().map(ToString::to_string).collect();
        let excluded: Vec<String> = self.excluded.iter().map(ToString::to_string).collect();
        let calls = [
            BoundStatement::new(
                WAS_INCLUDED,
                &[&accounts, &self.message_id, &self.digest, &excluded],
            ),
            BoundStatement::new(RECEIVE, &[&accounts, &self.message_id, &self.digest]),
            BoundStatement::new(
                FIND,
                &[&accounts, &self.message_id, &self.earliest, &self.digest],
            ),
        ];
        let [included, _, found] = tx.batch(&calls).await?;
        if !included.is_empty() {
            let detail = "this file was processed before, but a debtor account has since moved to another unit, or is now denied to the sender; \
                          its transfers may have been executed, so read that account's statement";
            return Err(Failure::rejected(Code::OutcomeUnknown, detail));
        }

        let row = found
            .first()
            .ok_or_else(|| Failure::internal("the registered payment file is missing"))?;

        if row.try_get::<_, &[u8]>("digest")? != self.digest {
            return Ok(Err(duplicate(
                "another file was already processed under this MsgId, and resending it unchanged returns its outcomes",
            )));
        }

        if row.try_get::<_, Option<bool>>("expired")?.unwrap_or(false) {
            return Ok(Err(duplicate(
                "the file was executed about 30 days ago or earlier, and its results have expired",
            )));
        }

        FileDates::from_row(row).map(Ok)
    }
}

/// Finds the postings that are no longer in transit.
pub(crate) struct EndedPostings<'a>(pub(crate) &'a [Uuid]);

impl TransactionBody for EndedPostings<'_> {
    /// By posting, the ISO 20022 reason code if it was returned.
    type Output = HashMap<Uuid, Option<String>>;
    async fn run(&self, tx: &Transaction) -> Result<Self::Output, Failure> {
        let mut ended = HashMap::new();
        for row in tx.query(ENDED, &[&self.0]).await? {
            // Another bank gives an ISO code, and another unit an error code.
            let is_interbank = PostingKind::parse(row.try_get("kind")?)? == PostingKind::PaymentOut;
            let code = row
                .try_get::<_, Option<&str>>("reason")?
                .map(|code| if is_interbank { code } else { reason(code) });
            ended.insert(row.try_get("posting")?, code.map(str::to_owned));
        }

        Ok(ended)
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
