//! New postings and the statements that write them with their entries.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use dujiang_bank_domain::general_ledger::{Entry, Side};
use dujiang_bank_domain::{AccountNumber, Money};
use dujiang_sdk::{BoundStatement, Failure, Transaction};
use jiff::civil::Date;
use tokio_postgres::Row;
use tokio_postgres::types::{Json, ToSql};
use uuid::Uuid;

use super::details::{Payer, PaymentDetails};
use super::internal_accounts::{BANK, CASH, CLEARING, IN_TRANSIT, NOSTRO};
use super::posting::{PostingKind, PostingState, SENT};
use crate::common::chart::{entry_gl_key, internal_gl_key};

/// Builds the query that reads the open day and allocates `$1` entry numbers.
///
/// Run the query after reading the accounts, so that entry numbers increase within each account.
macro_rules! page {
    ($more:literal) => {
        concat!(
            "SELECT booking_day(), draw_entry_numbers($1) AS numbers, stores_entries_inline(),
                linked_after() IS NOT NULL AS links_payments",
            $more
        )
    };
}

/// Reads the open day and allocates `$1` entry numbers. [`PostingWriter::from_rows`] decodes the result.
pub(crate) const ALLOCATE: &str = page!("");
/// Like [`ALLOCATE`], and also selects whether any of the idempotency keys `$2` was used before, which is rare. A unit
/// without archived keys does not compute the digests a second time.
pub(crate) const ALLOCATE_AND_CHECK_KEYS: &str = page!(
    ", EXISTS (SELECT FROM postings WHERE key_digest(idempotency_key) = ANY(ARRAY(SELECT key_digest(unnest($2::text[])))))
        OR (SELECT true FROM archived_keys ORDER BY digest LIMIT 1) IS NOT NULL
            AND EXISTS (SELECT FROM archived_keys WHERE digest = ANY(ARRAY(SELECT key_digest(unnest($2::text[])))))
        OR EXISTS (SELECT FROM dujiang_idempotency WHERE key = ANY(ARRAY(SELECT unnest($2::text[])))) AS any_key_used"
);
const NUMBERS: &str = "SELECT draw_entry_numbers($1)";

/// Builds the statement that inserts [`Postings`]. `unnest` is in the select list because there it does not first copy
/// each array into a tuplestore.
macro_rules! insert_postings {
    () => {
        "INSERT INTO postings (posting, kind, state, account, to_account, amount_minor, currency, text, idempotency_key,
            peer_posting, reverses, booking_day, value_day, first_entry, last_entry, details,
            account_balance, payee_balance, account_gl, contra_gl, payer_account, payer_name, payer_key,
            account_link, payee_link)
        SELECT unnest($1::uuid[]), unnest($2::text[]), unnest($3::text[]), unnest($4::text[]), unnest($5::text[]),
            unnest($6::bigint[]), unnest($7::text[]), unnest($8::text[]), unnest($9::text[]), unnest($10::uuid[]),
            unnest($11::uuid[]), unnest($12::date[]), unnest($13::date[]), unnest($14::bigint[]), unnest($15::bigint[]),
            unnest($16::jsonb[]), unnest($17::bigint[]), unnest($18::bigint[]), unnest($19::text[]), unnest($20::text[]),
            unnest($21::bigint[]), unnest($22::text[]), unnest($23::text[]), unnest($24::bigint[]), unnest($25::bigint[])"
    };
}

/// Inserts postings with inline entries; a trigger updates the accounts' balances.
const POST_INLINE: &str = insert_postings!();
/// Inserts postings and one row for each entry; a trigger updates the accounts' balances.
const POST_WITH_ROWS: &str = concat!(
    "WITH posted AS (",
    insert_postings!(),
    ")
    INSERT INTO entry_rows (entry, posting, booking_day, account, amount_minor, currency, balance_after, value_day, gl, default_gl)
    SELECT unnest($26::bigint[]), unnest($27::uuid[]), unnest($28::date[]), unnest($29::text[]), unnest($30::bigint[]),
        unnest($31::text[]), unnest($32::bigint[]), unnest($33::date[]), unnest($34::text[]), unnest($35::text[])"
);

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
    /// Of a transfer that may travel in a parcel: the payer's name, which the message would otherwise store.
    pub(crate) payer_name: Option<String>,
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
            payer_name: None,
            legs: Vec::with_capacity(2),
        }
    }
}

/// Writes postings, using the open business day and preallocated entry numbers.
#[derive(Debug)]
pub(crate) struct PostingWriter {
    day: Date,
    numbers: std::vec::IntoIter<i64>,
    /// False until the ledger of version 0.1 is converted.
    stores_inline: bool,
    /// The newest linked payment of each account, or 0. `None` until the ledger of an earlier release is converted.
    last_payments: Option<HashMap<AccountNumber, i64>>,
}

impl PostingWriter {
    /// Creates a posting writer from the result of the query [`ALLOCATE`], which gives the open business day and the
    /// newly allocated entry numbers.
    pub(crate) fn from_rows(rows: &[Row]) -> Result<Self, Failure> {
        let row = rows
            .first()
            .ok_or_else(|| Failure::internal("there is no business day"))?;
        let numbers: Vec<i64> = row.try_get("numbers")?;
        Ok(Self {
            day: row.try_get("booking_day")?,
            numbers: numbers.into_iter(),
            stores_inline: row.try_get("stores_entries_inline")?,
            last_payments: row.try_get::<_, bool>("links_payments")?.then(HashMap::new),
        })
    }

    /// Tells the writer the newest linked payment of accounts, without which their postings get entry rows.
    pub(crate) fn continue_chains(&mut self, ends: impl Iterator<Item = (AccountNumber, i64)>) {
        if let Some(last_payments) = &mut self.last_payments {
            last_payments.extend(ends);
        }
    }

    /// The account's newest linked payment, including the payments of this writer; `None` if it is not known.
    pub(crate) fn last_payment(&self, account: AccountNumber) -> Option<i64> {
        self.last_payments.as_ref()?.get(&account).copied()
    }

    /// Whether the ledger is converted, so that no earlier release serves the unit any more.
    pub(crate) fn is_converted(&self) -> bool {
        self.last_payments.is_some()
    }

    /// Appends a payment to the chains of its own account and of its payee, and returns its links, which are empty
    /// before the conversion. Returns `None`, and changes nothing, if the end of a chain is not known.
    fn link(&mut self, entries: &InlineEntries, payment: i64) -> Option<[Option<i64>; 2]> {
        let Some(last_payments) = &mut self.last_payments else {
            return Some([None, None]);
        };

        let accounts = [Some(entries.account), entries.payee];
        accounts
            .iter()
            .flatten()
            .all(|account| last_payments.contains_key(account))
            .then(|| accounts.map(|account| last_payments.insert(account?, payment)))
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
        let row = tx.query_one(NUMBERS, &[&entries]).await?;
        numbers.extend(row.try_get::<_, Vec<i64>>(0)?);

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
        let statements: Vec<_> = rows.statements().into_iter().flatten().collect();
        tx.write_all(&statements).await
    }
}

/// What the row of a plain payment stores about its two entries. `functions/entries.sql` derives everything else from
/// the posting.
#[derive(Debug)]
struct InlineEntries {
    account: AccountNumber,
    payee: Option<AccountNumber>,
    account_balance: i64,
    payee_balance: Option<i64>,
    account_gl: String,
    contra_gl: Option<String>,
}

impl InlineEntries {
    /// Returns `None` unless the database would derive exactly the legs of `draft`.
    fn of(draft: &NewPosting) -> Option<Self> {
        let [debit, credit] = draft.legs.as_slice() else {
            return None;
        };
        let (own, contra, contra_account) = match draft.kind {
            PostingKind::Transfer => (debit, credit, draft.to_account.as_deref()?),
            PostingKind::TransferOut => (debit, credit, IN_TRANSIT),
            PostingKind::TransferIn => (credit, debit, IN_TRANSIT),
            PostingKind::Withdrawal => (debit, credit, CASH),
            PostingKind::Deposit => (credit, debit, CASH),
            PostingKind::PaymentOut => (debit, credit, CLEARING),
            PostingKind::PaymentIn => (credit, debit, NOSTRO),
            _ => return None,
        };

        let is_plain = own.account == draft.account
            && contra.account == contra_account
            && credit.amount == draft.amount
            && debit.amount == Money::new(-draft.amount.minor, draft.amount.currency)
            && own.gl.is_none()
            && contra.gl.is_none();
        if !is_plain {
            return None;
        }

        let account_gl = own.default_gl.as_deref()?;
        let contra_gl = match &contra.default_gl {
            Some(key) => Some(key.to_string()),
            None if contra_account == IN_TRANSIT => None,
            None => Some(internal_gl_key(contra_account, Some(account_gl))?),
        };
        let payee = match contra.balance_after {
            Some(_) => Some(contra.account.parse().ok()?),
            None => None,
        };
        Some(Self {
            account: own.account.parse().ok()?,
            payee,
            account_balance: own.balance_after?,
            payee_balance: contra.balance_after,
            account_gl: account_gl.to_owned(),
            contra_gl,
        })
    }
}

/// New postings and their entries, as one array per column, so that at most two SQL statements insert them all.
///
/// The postings with inline entries are inserted first, and each statement must continue the accounts' balances. So
/// once an account has an entry row in a batch, its later entries in that batch are rows too. For example, of a
/// transfer, its fee and a second transfer from the same account, only the first transfer is inline.
#[derive(Debug, Default)]
pub(crate) struct PostingRows {
    inline: Postings,
    with_rows: Postings,
    entries: Entries,
    /// The customers' accounts in `entries`.
    accounts_with_rows: HashSet<String>,
    /// The customers' accounts in `inline`, with repetitions.
    inline_accounts: Vec<AccountNumber>,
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
    payer_name: Vec<Option<String>>,
    // These arrays are empty for postings with entry rows. `unnest` pads a short array with nulls.
    account_balance: Vec<i64>,
    payee_balance: Vec<Option<i64>>,
    account_gl: Vec<String>,
    contra_gl: Vec<Option<String>>,
    payer_account: Vec<Option<i64>>,
    payer_key: Vec<Option<String>>,
    account_link: Vec<Option<i64>>,
    payee_link: Vec<Option<i64>>,
}

impl Postings {
    fn add(&mut self, draft: NewPosting, booking_day: Date, first_entry: i64, last_entry: i64) {
        self.posting.push(draft.posting);
        self.kind.push(draft.kind.as_str());
        self.state.push(match (draft.kind, draft.state) {
            (PostingKind::TransferOut, PostingState::InTransit) => SENT,
            (_, state) => state.as_str(),
        });
        self.account.push(draft.account);
        self.to_account.push(draft.to_account);
        self.amount_minor.push(draft.amount.minor);
        self.currency.push(draft.amount.currency.code());
        self.text.push(draft.text);
        self.key.push(draft.key);
        self.peer.push(draft.peer);
        self.reverses.push(draft.reverses);
        self.booking_day.push(booking_day);
        self.value_day.push(draft.value_day.unwrap_or(booking_day));
        self.first_entry.push(first_entry);
        self.last_entry.push(last_entry);
        self.details.push(draft.details.map(Json));
        self.payer_name.push(draft.payer_name);
    }

    fn add_inline_columns(
        &mut self,
        draft: &mut NewPosting,
        entries: InlineEntries,
        [account_link, payee_link]: [Option<i64>; 2],
    ) {
        let payer = Payer::take(&mut draft.details).unwrap_or_default();
        draft.payer_name = payer.name.or(draft.payer_name.take());

        self.account_balance.push(entries.account_balance);
        self.payee_balance.push(entries.payee_balance);
        self.account_gl.push(entries.account_gl);
        self.contra_gl.push(entries.contra_gl);
        self.payer_account.push(payer.account);
        self.payer_key.push(payer.key);
        self.account_link.push(account_link);
        self.payee_link.push(payee_link);
    }

    fn parameters(&self) -> [&(dyn ToSql + Sync); 25] {
        [
            &self.posting,
            &self.kind,
            &self.state,
            &self.account,
            &self.to_account,
            &self.amount_minor,
            &self.currency,
            &self.text,
            &self.key,
            &self.peer,
            &self.reverses,
            &self.booking_day,
            &self.value_day,
            &self.first_entry,
            &self.last_entry,
            &self.details,
            &self.account_balance,
            &self.payee_balance,
            &self.account_gl,
            &self.contra_gl,
            &self.payer_account,
            &self.payer_name,
            &self.payer_key,
            &self.account_link,
            &self.payee_link,
        ]
    }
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

impl Entries {
    /// Moves the legs out of `draft`. `numbers` has one entry number for each leg.
    fn take_legs(&mut self, draft: &mut NewPosting, booking_day: Date, numbers: Vec<i64>) {
        let own = draft.legs.iter().find(|leg| leg.account == draft.account);
        let customer_gl = own.and_then(|leg| leg.default_gl.clone());

        self.entry.extend(numbers);
        for leg in draft.legs.drain(..) {
            self.posting.push(draft.posting);
            self.booking_day.push(booking_day);
            self.default_gl.push(match (&leg.gl, &leg.default_gl) {
                (Some(_), _) => None,
                (None, Some(key)) => Some(key.to_string()),
                (None, None) => internal_gl_key(&leg.account, customer_gl.as_deref()),
            });
            self.account.push(leg.account);
            self.amount_minor.push(leg.amount.minor);
            self.currency.push(leg.amount.currency.code());
            self.balance_after.push(leg.balance_after);
            self.value_day.push(draft.value_day.unwrap_or(booking_day));
            self.gl.push(leg.gl);
        }
    }

    fn parameters(&self) -> [&(dyn ToSql + Sync); 10] {
        [
            &self.entry,
            &self.posting,
            &self.booking_day,
            &self.account,
            &self.amount_minor,
            &self.currency,
            &self.balance_after,
            &self.value_day,
            &self.gl,
            &self.default_gl,
        ]
    }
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

    fn add(&mut self, mut draft: NewPosting, writer: &mut PostingWriter) -> Result<(), Failure> {
        let numbers: Vec<i64> = writer.numbers.by_ref().take(draft.legs.len()).collect();
        if numbers.len() < draft.legs.len() {
            return Err(Failure::internal("too few entry numbers were allocated"));
        }
        let [first_entry, .., last_entry] = numbers[..] else {
            return Err(Failure::internal("a posting needs at least two entries"));
        };

        let booking_day = draft.booking_day.unwrap_or(writer.day);
        let follows_rows = draft
            .legs
            .iter()
            .any(|leg| self.accounts_with_rows.contains(&leg.account));

        // The default of a column, such as an event's number, can have drawn a number in between.
        if writer.stores_inline
            && last_entry == first_entry + 1
            && draft.value_day.is_none_or(|day| day == booking_day)
            && !follows_rows
            && booking_day == writer.day
            && let Some(entries) = InlineEntries::of(&draft)
            && let Some(links) = writer.link(&entries, first_entry)
        {
            self.inline_accounts.push(entries.account);
            self.inline_accounts.extend(entries.payee);
            self.inline.add_inline_columns(&mut draft, entries, links);
            self.inline.add(draft, booking_day, first_entry, last_entry);
            return Ok(());
        }

        let customer_legs = draft.legs.iter().filter(|leg| leg.balance_after.is_some());
        self.accounts_with_rows
            .extend(customer_legs.map(|leg| leg.account.clone()));
        self.entries.take_legs(&mut draft, booking_day, numbers);
        self.with_rows
            .add(draft, booking_day, first_entry, last_entry);

        Ok(())
    }

    /// The customers' accounts that get inline entries, in ascending order.
    pub(crate) fn inline_accounts(&self) -> Vec<AccountNumber> {
        let mut accounts = self.inline_accounts.clone();
        accounts.sort_unstable();
        accounts.dedup();
        accounts
    }

    /// Returns the statements that insert these postings and their entries, and thus update the accounts' balances.
    /// Execute them in this order. A statement without postings is `None`.
    pub(crate) fn statements(&self) -> [Option<BoundStatement<'_>>; 2] {
        let inline = || BoundStatement::new(POST_INLINE, &self.inline.parameters());
        let with_rows = || {
            let mut parameters = self.with_rows.parameters().to_vec();
            parameters.extend(self.entries.parameters());
            BoundStatement::new(POST_WITH_ROWS, &parameters)
        };

        [
            (!self.inline.posting.is_empty()).then(inline),
            (!self.with_rows.posting.is_empty()).then(with_rows),
        ]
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
