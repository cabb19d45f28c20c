//! New postings and the single statement that writes them with their entries.

use std::sync::Arc;

use dujiang_bank_domain::Money;
use dujiang_bank_domain::general_ledger::{Entry, Side};
use dujiang_sdk::{BoundStatement, Failure, Transaction};
use jiff::civil::Date;
use tokio_postgres::Row;
use tokio_postgres::types::{Json, ToSql};
use uuid::Uuid;

use super::details::PaymentDetails;
use super::internal_accounts::BANK;
use super::posting::{PostingKind, PostingState, SENT};
use crate::common::chart::{entry_gl_key, internal_gl_key};

/// Builds the query that reads the open day and allocates `$1` entry numbers.
///
/// Run the query after locking the accounts, so that entry numbers increase within each account. The subquery hides the
/// count from the planner, which would otherwise plan every call.
macro_rules! page {
    ($more:literal) => {
        concat!(
            "SELECT booking_day(), ARRAY(SELECT nextval('entry_number') FROM generate_series(1, (SELECT $1::bigint)))",
            $more
        )
    };
}

/// Reads the open day and allocates `$1` entry numbers. [`PostingWriter::from_rows`] decodes the result.
pub(crate) const ALLOCATE: &str = page!("");
/// Like [`ALLOCATE`], and also selects whether any of the idempotency keys `$2` was used before, which is rare.
pub(crate) const ALLOCATE_AND_CHECK_KEYS: &str = page!(
    ", EXISTS (SELECT FROM postings WHERE key_digest(idempotency_key) = ANY(ARRAY(SELECT key_digest(unnest($2::text[])))))
        OR EXISTS (SELECT FROM dujiang_idempotency WHERE key = ANY(ARRAY(SELECT unnest($2::text[]))))"
);
const NUMBERS: &str = "SELECT nextval('entry_number') FROM generate_series(1, (SELECT $1::bigint))";
/// Inserts postings and their entries; a trigger updates the accounts' balances. `unnest` is in the select list because
/// there it does not first copy each array into a tuplestore.
const POST: &str = "
    WITH posted AS (
        INSERT INTO postings (posting, kind, state, account, to_account, amount_minor, currency, text, idempotency_key,
            peer_posting, reverses, booking_day, value_day, first_entry, last_entry, details)
        SELECT unnest($1::uuid[]), unnest($2::text[]), unnest($3::text[]), unnest($4::text[]), unnest($5::text[]),
            unnest($6::bigint[]), unnest($7::text[]), unnest($8::text[]), unnest($9::text[]), unnest($10::uuid[]),
            unnest($11::uuid[]), unnest($12::date[]), unnest($13::date[]), unnest($14::bigint[]), unnest($15::bigint[]),
            unnest($26::jsonb[])
    )
    INSERT INTO entries (entry, posting, booking_day, account, amount_minor, currency, balance_after, value_day, gl, default_gl)
    SELECT unnest($16::bigint[]), unnest($17::uuid[]), unnest($18::date[]), unnest($19::text[]), unnest($20::bigint[]),
        unnest($21::text[]), unnest($22::bigint[]), unnest($23::date[]), unnest($24::text[]), unnest($25::text[])";

/// One debit or one credit of a posting that is about to be written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Leg {
    /// Account number, or the name of an internal account.
    pub(crate) account: String,
    /// Signed amount: positive for a credit, negative for a debit.
    pub(crate) amount: Money,
    /// The customer account's balance after this entry, in minor units; `None` for an internal account.
    pub(crate) balance_after: Option<i64>,
    /// The entry's general ledger key, if the key is not derived from the account.
    pub(crate) gl: Option<String>,
    /// The general ledger key of the customer account. Used if `gl` is not set.
    pub(crate) default_gl: Option<Arc<str>>,
}

impl Leg {
    /// Creates a posting entry on the internal account with this name, such as cash. A positive `amount` is a credit.
    pub(crate) fn internal(account: &str, amount: Money) -> Self {
        Self {
            account: account.to_owned(),
            amount,
            balance_after: None,
            gl: None,
            default_gl: None,
        }
    }

    /// Creates a posting entry on the general ledger key `gl`, for an internal account that has no name of its own,
    /// such as fee income.
    pub(crate) fn general(gl: String, amount: Money) -> Self {
        Self {
            gl: Some(gl),
            ..Self::internal(BANK, amount)
        }
    }
}

/// A posting to write. The database checks that it has at least two legs and that they sum to zero per
/// currency.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NewPosting {
    /// The posting's unique ID: usually time-ordered, but derived from other data for some postings, such as fees and
    /// payments to other banks.
    pub(crate) posting: Uuid,
    /// Posting type.
    pub(crate) kind: PostingKind,
    /// The state in which the posting is stored: completed, or in transit while another unit or bank must still credit
    /// it.
    pub(crate) state: PostingState,
    /// The account for which the posting was ordered, such as the payer of a transfer.
    pub(crate) account: String,
    /// Payee of a transfer.
    pub(crate) to_account: Option<String>,
    /// The amount that the posting moves; always positive.
    pub(crate) amount: Money,
    /// The posting's description, as statements show it.
    pub(crate) text: String,
    /// Idempotency key, from the client or generated by the bank.
    pub(crate) key: Option<String>,
    /// The ID of the paying side's posting or payment, if this posting continues a transfer between units or a payment
    /// between banks.
    pub(crate) peer: Option<Uuid>,
    /// The ID of the posting that this posting reverses.
    pub(crate) reverses: Option<Uuid>,
    /// The booking date of the posting; `None` books it on the open business day.
    pub(crate) booking_day: Option<Date>,
    /// Value date, if it differs from the booking day.
    pub(crate) value_day: Option<Date>,
    /// The references, names and remittance information of a payment, stored in `postings.details`.
    pub(crate) details: Option<Box<PaymentDetails>>,
    /// The posting's entries, in order.
    pub(crate) legs: Vec<Leg>,
}

impl NewPosting {
    /// A completed posting without legs, booked and valued on the open day.
    pub(crate) fn new(
        posting: Uuid,
        kind: PostingKind,
        account: &str,
        amount: Money,
        text: &str,
    ) -> Self {
        Self {
            posting,
            kind,
            state: PostingState::Completed,
            account: account.to_owned(),
            to_account: None,
            amount,
            text: text.to_owned(),
            key: None,
            peer: None,
            reverses: None,
            booking_day: None,
            value_day: None,
            details: None,
            legs: Vec::with_capacity(2),
        }
    }
}

/// Writes postings, using the open business day and preallocated entry numbers.
#[derive(Debug)]
pub(crate) struct PostingWriter {
    day: Date,
    numbers: std::vec::IntoIter<i64>,
}

impl PostingWriter {
    /// Creates a posting writer from the result of the query [`ALLOCATE`], which gives the open business day and the
    /// newly allocated entry numbers.
    pub(crate) fn from_rows(rows: &[Row]) -> Result<Self, Failure> {
        let row = rows
            .first()
            .ok_or_else(|| Failure::internal("there is no business day"))?;
        let numbers: Vec<i64> = row.try_get(1)?;
        Ok(Self {
            day: row.try_get(0)?,
            numbers: numbers.into_iter(),
        })
    }

    /// Returns the open business day, on which this writer books the postings that name no other day.
    pub(crate) fn day(&self) -> Date {
        self.day
    }

    /// Takes `entries` more entry numbers from the database's sequence and adds them to this writer's supply, for
    /// example for fee postings.
    pub(crate) async fn allocate(
        &mut self,
        tx: &Transaction,
        entries: usize,
    ) -> Result<(), Failure> {
        if entries == 0 {
            return Ok(());
        }

        let entries = i64::try_from(entries).unwrap_or(i64::MAX);
        let mut numbers: Vec<i64> = self.numbers.by_ref().collect();
        for row in tx.query(NUMBERS, &[&entries]).await? {
            numbers.push(row.try_get(0)?);
        }

        self.numbers = numbers.into_iter();
        Ok(())
    }

    /// Writes postings, entries and balances in one round trip.
    pub(crate) async fn post(
        &mut self,
        tx: &Transaction,
        postings: Vec<NewPosting>,
    ) -> Result<(), Failure> {
        let rows = PostingRows::of(postings, self)?;
        tx.write_all(rows.post().as_slice()).await
    }
}

/// New postings and their entries, as one array per column, so that a single SQL statement can insert them all.
#[derive(Debug, Default)]
pub(crate) struct PostingRows {
    postings: Postings,
    entries: Entries,
}

#[derive(Debug, Default)]
struct Postings {
    posting: Vec<Uuid>,
    kind: Vec<&'static str>,
    state: Vec<&'static str>,
    account: Vec<String>,
    to_account: Vec<Option<String>>,
    amount_minor: Vec<i64>,
    currency: Vec<&'static str>,
    text: Vec<String>,
    key: Vec<Option<String>>,
    peer: Vec<Option<Uuid>>,
    reverses: Vec<Option<Uuid>>,
    booking_day: Vec<Date>,
    value_day: Vec<Date>,
    first_entry: Vec<i64>,
    last_entry: Vec<i64>,
    details: Vec<Option<Json<Box<PaymentDetails>>>>,
}

#[derive(Debug, Default)]
struct Entries {
    entry: Vec<i64>,
    posting: Vec<Uuid>,
    booking_day: Vec<Date>,
    account: Vec<String>,
    amount_minor: Vec<i64>,
    currency: Vec<&'static str>,
    balance_after: Vec<Option<i64>>,
    value_day: Vec<Date>,
    gl: Vec<Option<String>>,
    default_gl: Vec<Option<String>>,
}

impl PostingRows {
    /// Converts new postings to rows for insertion, and gives their entries the writer's next entry numbers, in order.
    /// Fails if too few numbers were allocated, or if a posting has fewer than two entries.
    pub(crate) fn of(
        postings: Vec<NewPosting>,
        writer: &mut PostingWriter,
    ) -> Result<Self, Failure> {
        let mut rows = Self::default();
        for draft in postings {
            rows.add(draft, writer)?;
        }
        Ok(rows)
    }

    fn add(&mut self, draft: NewPosting, writer: &mut PostingWriter) -> Result<(), Failure> {
        let booking_day = draft.booking_day.unwrap_or(writer.day);
        let value_day = draft.value_day.unwrap_or(booking_day);
        let entries = &mut self.entries;
        let first = entries.entry.len();
        let own = draft.legs.iter().find(|leg| leg.account == draft.account);
        let customer_gl = own.and_then(|leg| leg.default_gl.clone());

        for leg in draft.legs {
            let number = writer.numbers.next();
            entries.entry.push(
                number.ok_or_else(|| Failure::internal("too few entry numbers were allocated"))?,
            );
            entries.posting.push(draft.posting);
            entries.booking_day.push(booking_day);
            entries.default_gl.push(match (&leg.gl, &leg.default_gl) {
                (Some(_), _) => None,
                (None, Some(key)) => Some(key.to_string()),
                (None, None) => internal_gl_key(&leg.account, customer_gl.as_deref()),
            });
            entries.account.push(leg.account);
            entries.amount_minor.push(leg.amount.minor);
            entries.currency.push(leg.amount.currency.code());
            entries.balance_after.push(leg.balance_after);
            entries.value_day.push(value_day);
            entries.gl.push(leg.gl);
        }

        let [first_entry, .., last_entry] = entries.entry[first..] else {
            return Err(Failure::internal("a posting needs at least two entries"));
        };

        let postings = &mut self.postings;
        postings.posting.push(draft.posting);
        postings.kind.push(draft.kind.as_str());
        postings.state.push(match (draft.kind, draft.state) {
            (PostingKind::TransferOut, PostingState::InTransit) => SENT,
            (_, state) => state.as_str(),
        });
        postings.account.push(draft.account);
        postings.to_account.push(draft.to_account);
        postings.amount_minor.push(draft.amount.minor);
        postings.currency.push(draft.amount.currency.code());
        postings.text.push(draft.text);
        postings.key.push(draft.key);
        postings.peer.push(draft.peer);
        postings.reverses.push(draft.reverses);
        postings.booking_day.push(booking_day);
        postings.value_day.push(value_day);
        postings.first_entry.push(first_entry);
        postings.last_entry.push(last_entry);
        postings.details.push(draft.details.map(Json));

        Ok(())
    }

    /// Returns the statement that inserts these postings and their entries, which also updates the accounts' balances;
    /// `None` if there are no postings.
    pub(crate) fn post(&self) -> Option<BoundStatement<'_>> {
        let postings = &self.postings;
        let entries = &self.entries;
        let params: [&(dyn ToSql + Sync); 26] = [
            &postings.posting,
            &postings.kind,
            &postings.state,
            &postings.account,
            &postings.to_account,
            &postings.amount_minor,
            &postings.currency,
            &postings.text,
            &postings.key,
            &postings.peer,
            &postings.reverses,
            &postings.booking_day,
            &postings.value_day,
            &postings.first_entry,
            &postings.last_entry,
            &entries.entry,
            &entries.posting,
            &entries.booking_day,
            &entries.account,
            &entries.amount_minor,
            &entries.currency,
            &entries.balance_after,
            &entries.value_day,
            &entries.gl,
            &entries.default_gl,
            &postings.details,
        ];

        (!postings.posting.is_empty()).then(|| BoundStatement::new(POST, &params))
    }
}

/// Converts a general ledger entry to a posting leg.
pub(crate) fn gl_leg(entry: &Entry) -> Leg {
    let minor = if entry.side == Side::Credit {
        entry.amount.minor
    } else {
        -entry.amount.minor
    };
    Leg {
        gl: Some(entry_gl_key(entry)),
        ..Leg::internal(BANK, Money::new(minor, entry.amount.currency))
    }
}
