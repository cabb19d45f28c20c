//! Locks the postings that reversals and recalls undo. Lock order: postings before accounts.

use dujiang_bank_domain::{AccountNumber, Money};
use dujiang_sdk::{Failure, Transaction};
use jiff::civil::Date;
use tokio_postgres::Row;
use uuid::Uuid;

use super::posting::{PostingKind, PostingState};
use super::writer::{Leg, NewPosting};
use crate::common::rows::{currency_of, parse_account_number};

/// Builds a query for the postings that match an SQL condition. [`Original::from_row`] decodes the rows.
macro_rules! originals {
    ($which:literal) => {
        concat!(
            "SELECT posting, kind, posting_state(state, posting) AS state, account, to_account, amount_minor, currency, value_day, peer_posting, ARRAY(
                SELECT leg.account FROM entries_between(first_entry, last_entry) AS leg WHERE leg.posting = postings.posting
            ) AS booked_to FROM postings WHERE ",
            $which
        )
    };
}

const LOCK: &str = originals!("posting = $1 FOR NO KEY UPDATE");
const LOCK_CREDIT: &str =
    originals!("peer_posting = $1 OR posting = $1 AND kind = 'transfer' FOR NO KEY UPDATE");
/// Locks the postings `$1` and the credits of the transfers `$2`. Rows that another transaction has locked are skipped.
pub(crate) const TRY_LOCK_ORIGINALS: &str = originals!(
    "posting = ANY(ARRAY(
        SELECT unnest($1::uuid[])
        UNION ALL SELECT posting FROM postings WHERE peer_posting = ANY(ARRAY(SELECT unnest($2::uuid[])))
    )) FOR NO KEY UPDATE SKIP LOCKED"
);

/// The ordering account of a stored posting, and the payee of a transfer.
#[derive(Debug)]
pub(crate) struct Parties {
    pub(crate) account: String,
    /// The payee, which may also be an account at another bank or a legacy number.
    pub(crate) to_account: Option<String>,
}

impl Parties {
    /// The number of the ordering account. Fails if the ordering account is an internal account, which has no number.
    pub(crate) fn ordering(&self) -> Result<AccountNumber, Failure> {
        parse_account_number(&self.account)
    }

    /// The numbers of the ordering account and the payee, as far as they are customer accounts of this bank.
    pub(crate) fn numbers(&self) -> impl Iterator<Item = AccountNumber> {
        std::iter::once(&self.account)
            .chain(&self.to_account)
            .filter_map(|number| number.parse().ok())
    }
}

/// A posting that is to be reversed or recalled, and whose row is locked.
#[derive(Debug)]
pub(crate) struct Original {
    pub(crate) posting: Uuid,
    pub(crate) kind: PostingKind,
    pub(crate) state: PostingState,
    pub(crate) parties: Parties,
    pub(crate) amount: Money,
    pub(crate) value_day: Date,
    /// The ID of the paying side's posting or payment, if this posting continues a transfer between units or a payment
    /// between banks.
    pub(crate) peer: Option<Uuid>,
    /// The accounts of the posting's entries.
    booked_to: Vec<String>,
}

impl Original {
    pub(crate) fn from_row(row: &Row) -> Result<Self, Failure> {
        Ok(Self {
            posting: row.try_get("posting")?,
            kind: PostingKind::parse(row.try_get("kind")?)?,
            state: PostingState::parse(row.try_get("state")?)?,
            parties: Parties {
                account: row.try_get("account")?,
                to_account: row.try_get("to_account")?,
            },
            amount: Money::new(row.try_get("amount_minor")?, currency_of(row)?),
            value_day: row.try_get("value_day")?,
            peer: row.try_get("peer_posting")?,
            booked_to: row.try_get("booked_to")?,
        })
    }

    /// Reads a posting that is to be reversed or recalled, and locks its row until the transaction ends; `None` if it
    /// does not exist.
    pub(crate) async fn lock(tx: &Transaction, posting: Uuid) -> Result<Option<Self>, Failure> {
        let row = tx.query_opt(LOCK, &[&posting]).await?;
        row.as_ref().map(Self::from_row).transpose()
    }

    /// Locks the posting that credited a transfer's payee. If payer and payee were in one unit before a split, that
    /// posting is the transfer itself.
    pub(crate) async fn lock_credit(
        tx: &Transaction,
        transfer: Uuid,
    ) -> Result<Option<Self>, Failure> {
        let row = tx.query_opt(LOCK_CREDIT, &[&transfer]).await?;
        row.as_ref().map(Self::from_row).transpose()
    }

    pub(crate) fn has_entry_in(&self, account: AccountNumber) -> bool {
        self.booked_to.contains(&account.to_string())
    }

    /// Builds the posting that reverses this posting. The reversal takes the original value date, so that it also
    /// undoes the effect on interest.
    pub(crate) fn reversal(
        &self,
        id: Uuid,
        account: &str,
        text: &str,
        legs: [Leg; 2],
    ) -> NewPosting {
        NewPosting {
            reverses: Some(self.posting),
            value_day: Some(self.value_day),
            legs: legs.into(),
            ..NewPosting::new(id, PostingKind::Reversal, account, self.amount, text)
        }
    }
}
