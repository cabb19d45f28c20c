//! Reads the ledger tables of one unit from a single database snapshot.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_types::headers::client_key;
use dujiang_types::{DcId, Failure, SlotRange, UnitId};
use futures_util::TryStreamExt as _;
use tokio_postgres::Row;
use tokio_postgres::types::ToSql;
use uuid::Uuid;

use super::report::UnitReport;
use super::source::Primary;

/// SQL for the unit's messages. A row of the outbox without a kind is a parcel, whose body lists its messages.
const MESSAGES: &str = "(
    SELECT id, is_pending FROM outbox.history WHERE kind IS NOT NULL
    UNION ALL SELECT jsonb_array_elements_text(body::jsonb)::uuid, is_pending FROM outbox.history WHERE kind IS NULL
) AS messages";

/// The name of the bank's own cash account, which is debited for cash deposits and credited for withdrawals.
pub(super) const CASH: &str = "cash";
/// The name of the bank's own account that holds funds while they move between units.
pub(super) const IN_TRANSIT: &str = "in_transit";
/// The name of the bank's own account for funds that cannot be credited to their destination yet.
pub(super) const SUSPENSE: &str = "suspense";
/// The name of the bank's own account that holds outgoing interbank payments until they are settled or returned.
pub(super) const CLEARING: &str = "clearing";
/// The name of the account that represents the bank's balance with the clearing system.
pub(super) const NOSTRO: &str = "nostro";
/// The name of the bank's own account that takes the entries that a restore could not book to their customer's account.
pub(super) const UNRECONCILED: &str = "unreconciled";

/// The checker's in-memory copy of one unit's accounts, postings and related tables, read from a single database
/// snapshot.
#[derive(Debug, Clone)]
pub(super) struct Ledger {
    pub(super) unit: UnitId,
    /// The slots that the unit owns.
    pub(super) slots: Vec<SlotRange>,
    /// The ID that is shared by all units that came from the same split; `None` if the unit was never split.
    pub(super) family: Option<String>,
    /// Whether the bank has created its tables in this unit's database.
    pub(super) initialized: bool,
    /// The numbers of all customers that the unit stores.
    pub(super) customers: BTreeSet<String>,
    /// Accounts by number.
    pub(super) accounts: BTreeMap<String, Account>,
    /// Postings, each with its entries.
    pub(super) postings: BTreeMap<Uuid, Posting>,
    /// All holds of the unit by ID, whether they are still open or have ended.
    pub(super) holds: BTreeMap<Uuid, Hold>,
    /// The identifiers of each incoming interbank payment, keyed by the posting that credited it. They reveal a payment
    /// that was credited twice.
    pub(super) incoming: BTreeMap<Uuid, IncomingPayment>,
    /// State of each recall of a cross-unit transfer, by the reversal's ID.
    pub(super) recalls: BTreeMap<Uuid, String>,
    /// The entries that refer to a posting that does not exist, each with the ID of that missing posting.
    pub(super) orphans: Vec<(Uuid, Entry)>,
    /// The unit's outbox messages to other units, pending or delivered, by ID.
    pub(super) messages: BTreeMap<Uuid, Message>,
    /// The differences that reconciliations after restores have recorded, both open and resolved.
    pub(super) discrepancies: Vec<Discrepancy>,
    /// The length of the bank's list of open discrepancies, which also has the findings of loss reports.
    open_discrepancies: i64,
}

/// A difference that the reconciliation after a restore could not resolve automatically.
#[derive(Debug, Clone)]
pub(super) struct Discrepancy {
    /// The kind of discrepancy. Where an amount is owed, this is also the name of the bank's own account, such as
    /// `unreconciled`, against which the correction is booked. `gap` marks a period whose commits may be lost.
    pub(super) kind: String,
    /// The amount that is owed to the customer, in minor units of the currency.
    pub(super) amount_minor: i64,
    /// The currency code of the amount. It is empty if the discrepancy records a gap: a period whose commits may be
    /// lost.
    pub(super) currency: String,
    pub(super) is_open: bool,
    /// The posting that resolved the discrepancy.
    pub(super) correction: Option<Uuid>,
}

/// The checker's copy of a customer account: its owner, currency, limit, balance and held amount.
#[derive(Debug, Clone)]
pub(super) struct Account {
    /// The number of the customer who owns the account.
    pub(super) customer: String,
    /// The code of the currency in which the account is kept, such as `CNY`.
    pub(super) currency: String,
    /// The lowest balance that the account may have, in minor units. A negative value allows an overdraft.
    pub(super) limit_minor: i64,
    /// The balance that the account's row stores, in minor units. It must equal the sum of the account's entries.
    pub(super) balance_minor: i64,
    /// The reserved amount that the account's row stores, in minor units. It must equal the sum of the account's open
    /// holds.
    pub(super) held_minor: i64,
    /// The account's number in the legacy system; `None` if the account was not imported, or its import was discarded
    /// or returned.
    pub(super) legacy_number: Option<String>,
}

/// The identifiers of a payment from another bank that was credited: the sending bank's IDs, its transaction ID and the
/// end-to-end reference.
#[derive(Debug, Clone)]
pub(super) struct IncomingPayment {
    /// Clearing member ID, BIC or LEI of the debtor's bank.
    pub(super) bank_ids: Vec<String>,
    /// The transaction ID that the debtor's bank assigned.
    pub(super) transaction_id: String,
    /// The globally unique end-to-end transaction reference.
    pub(super) uetr: Option<String>,
}

/// The checker's copy of a hold, which reserves funds in an account until it is captured, is released or expires.
#[derive(Debug, Clone)]
pub(super) struct Hold {
    /// The number of the account in which the funds are reserved.
    pub(super) account: String,
    /// The amount that the hold reserves, in minor units.
    pub(super) amount_minor: i64,
    /// The code of the reserved amount's currency, which must be the account's currency.
    pub(super) currency: String,
    /// Whether the hold still reserves its funds (`open`), or how it ended: `captured`, `released` or `expired`.
    pub(super) state: String,
    /// The idempotency key of the request that placed the hold, as the client sent it, without the caller's scope.
    pub(super) key: String,
    /// The ID of the posting that paid out the held funds; `None` unless the hold was captured.
    pub(super) capture: Option<Uuid>,
}

#[derive(Debug, Clone)]
pub(super) struct Posting {
    /// The type of the posting, such as `deposit` or `transfer`.
    pub(super) kind: String,
    /// The posting's state: `completed`, `in_transit` or `reversed`.
    pub(super) state: String,
    /// The account for which the posting was ordered, such as the payer's account of a transfer.
    pub(super) account: String,
    /// The payee's account of a transfer, or `BANK/ACCOUNT` for an interbank payment; `None` if the posting has no
    /// payee.
    pub(super) to_account: Option<String>,
    /// The amount that the posting moves, in minor units.
    pub(super) amount_minor: i64,
    /// The code of the currency of the posting's amount, such as `CNY`.
    pub(super) currency: String,
    /// The idempotency key of the request that created the posting, scoped to the caller; `None` if the bank created
    /// the posting by itself.
    pub(super) key: Option<String>,
    /// For a `transfer_in`, the ID of the matching `transfer_out`. For a `payment_settled`, the ID of the settled
    /// payment.
    pub(super) peer: Option<Uuid>,
    /// The posting that this one reverses.
    pub(super) reverses: Option<Uuid>,
    /// The creation time of the posting, in Unix seconds.
    pub(super) created_s: i64,
    /// The posting's debits and credits, in the order in which they were booked.
    pub(super) entries: Vec<Entry>,
}

#[derive(Debug, Clone)]
pub(super) struct Entry {
    /// The entry's sequence number in the unit, which gives the order in which entries were booked.
    pub(super) sequence: i64,
    /// A customer's account number, or the name of one of the bank's own accounts, such as `cash`.
    pub(super) account: String,
    /// The amount in minor units: positive for a credit, and negative for a debit.
    pub(super) amount_minor: i64,
    /// The code of the currency of the entry's amount, such as `CNY`.
    pub(super) currency: String,
    /// The account's balance after this entry; `None` for house accounts.
    pub(super) balance_after: Option<i64>,
    /// The customer account for which the entry was meant, if that account could not accept the entry and a house
    /// account received it instead.
    pub(super) intended_for: Option<String>,
}

impl Entry {
    /// Returns the account for which the entry was meant, even if the entry was diverted to a house account.
    pub(super) fn party(&self) -> &str {
        self.intended_for.as_deref().unwrap_or(&self.account)
    }
}

impl Posting {
    pub(super) fn attach(&mut self, mut entry: Entry) {
        let is_diverted = match entry.account.as_str() {
            UNRECONCILED => self.kind != "correction",
            SUSPENSE => matches!(self.kind.as_str(), "transit_return" | "payment_return"),
            _ => false,
        };
        entry.intended_for = is_diverted.then(|| self.account.clone());
        self.entries.push(entry);
    }
}

/// The checker's copy of a message in a unit's outbox, such as the credit of a transfer to another unit. Only the
/// delivery state is read.
#[derive(Debug, Clone)]
pub(super) struct Message {
    /// Whether the message still awaits delivery to the other unit: `pending` or `done`.
    pub(super) state: String,
}

impl Ledger {
    /// Iterates over all entries of the ledger, each with the ID of its posting, including entries whose posting does
    /// not exist.
    pub(super) fn entries(&self) -> impl Iterator<Item = (&Uuid, &Entry)> {
        let attached = self
            .postings
            .iter()
            .flat_map(|(id, posting)| posting.entries.iter().map(move |entry| (id, entry)));
        attached.chain(self.orphans.iter().map(|(id, entry)| (id, entry)))
    }

    pub(super) fn report(&self, dc: DcId, epoch: u64) -> UnitReport {
        let mut balances_minor = BTreeMap::new();
        for account in self.accounts.values() {
            *balances_minor.entry(account.currency.clone()).or_default() +=
                i128::from(account.balance_minor);
        }

        UnitReport {
            dc,
            epoch,
            initialized: self.initialized,
            accounts: self.accounts.len(),
            postings: self.postings.len(),
            entries: self.entries().count(),
            open_discrepancies: self.open_discrepancies,
            balances_minor,
        }
    }
}

/// True if `account` is one of the bank's own (house) accounts. These have names instead of numbers, and no row in
/// `accounts`.
pub(super) fn is_house(account: &str) -> bool {
    account.starts_with(|first: char| first.is_ascii_lowercase())
}

/// Kinds of system-generated postings. The auditor recomputes their amounts; here they only have to balance.
const SYSTEM_KINDS: [&str; 19] = [
    "migration",
    "fee",
    "time_deposit",
    "time_deposit_paid",
    "loan_drawn",
    "deposit_accrual",
    "interest",
    "interest_tax",
    "shortfall",
    "fee_due",
    "collection",
    "repayment",
    "loan_accrual",
    "penalty_accrual",
    "provision",
    "member_settlement",
    "year_end",
    "write_off",
    "waiver",
];

/// Whether the bank generated a posting without a client request.
pub(super) fn is_system_posting(posting: &Posting) -> bool {
    posting.key.is_none() && SYSTEM_KINDS.contains(&posting.kind.as_str())
}

/// Reads a unit's ledger into memory for checking, within the snapshot transaction that is already open on `primary`.
/// The ledger is empty if the bank has not yet created its tables.
pub(super) async fn read(primary: &Primary) -> Result<Ledger, Failure> {
    let mut ledger = Ledger {
        unit: primary.unit.clone(),
        slots: primary.slots.clone(),
        family: None,
        initialized: primary.is_initialized().await?,
        customers: BTreeSet::new(),
        accounts: BTreeMap::new(),
        postings: BTreeMap::new(),
        holds: BTreeMap::new(),
        incoming: BTreeMap::new(),
        recalls: BTreeMap::new(),
        orphans: Vec::new(),
        messages: BTreeMap::new(),
        discrepancies: Vec::new(),
        open_discrepancies: 0,
    };

    if !ledger.initialized {
        return Ok(ledger);
    }

    ledger.family = primary
        .value(
            "the splits",
            "SELECT (SELECT family FROM journal_id WHERE EXISTS (SELECT FROM splits))",
            &[],
        )
        .await?;
    read_books(primary, &mut ledger).await?;
    read_payment_states(primary, &mut ledger).await?;
    read_discrepancies(primary, &mut ledger).await?;
    Ok(ledger)
}

/// Reads customers, accounts, postings and their entries.
async fn read_books(primary: &Primary, ledger: &mut Ledger) -> Result<(), Failure> {
    for_each_row(
        primary,
        "customers",
        "SELECT customer FROM customers",
        |row| {
            ledger.customers.insert(row.try_get("customer")?);
            Ok(())
        },
    )
    .await?;

    let query = "SELECT account, customer, currency::text, limit_minor, balance_minor, held_minor, \
                 CASE WHEN import_id NOT IN (SELECT import_id FROM imports WHERE state IN ('discarded', 'returned')) \
                 THEN legacy_number END AS legacy_number FROM accounts";
    for_each_row(primary, "accounts", query, |row| {
        let account = Account {
            customer: row.try_get("customer")?,
            currency: row.try_get("currency")?,
            limit_minor: row.try_get("limit_minor")?,
            balance_minor: row.try_get("balance_minor")?,
            held_minor: row.try_get("held_minor")?,
            legacy_number: row.try_get("legacy_number")?,
        };
        ledger.accounts.insert(row.try_get("account")?, account);

        Ok(())
    })
    .await?;

    let query = format!(
        "SELECT posting, kind::text, \
         CASE WHEN state <> 'sent' THEN state WHEN posting IN (SELECT id FROM {MESSAGES} WHERE is_pending) THEN 'in_transit' ELSE 'completed' END AS state, \
         account, to_account, amount_minor, currency::text, \
         idempotency_key, peer_posting, reverses, extract(epoch FROM created_at)::bigint AS created_s FROM postings"
    );
    for_each_row(primary, "postings", &query, |row| {
        ledger
            .postings
            .insert(row.try_get("posting")?, posting(row)?);
        Ok(())
    })
    .await?;

    let query = "SELECT posting, entry, account, amount_minor, currency::text, balance_after FROM entries \
                 ORDER BY entry";
    for_each_row(primary, "entries", query, |row| {
        let id = row.try_get("posting")?;
        let entry = entry(row)?;
        match ledger.postings.get_mut(&id) {
            Some(posting) => posting.attach(entry),
            None => ledger.orphans.push((id, entry)),
        }
        Ok(())
    })
    .await?;

    Ok(())
}

/// Reads a unit's holds, incoming payments, recalls and outbox messages from `primary` into `ledger`.
async fn read_payment_states(primary: &Primary, ledger: &mut Ledger) -> Result<(), Failure> {
    let query = "SELECT hold, account, amount_minor, currency::text, state::text, idempotency_key, capture FROM holds";
    for_each_row(primary, "holds", query, |row| {
        ledger.holds.insert(row.try_get("hold")?, hold(row)?);
        Ok(())
    })
    .await?;

    let query = "SELECT posting, bank_ids, coalesce(transaction_id, '') AS transaction_id, uetr FROM payments_in";
    for_each_row(primary, "payments_in", query, |row| {
        let payment = IncomingPayment {
            bank_ids: row.try_get("bank_ids")?,
            transaction_id: row.try_get("transaction_id")?,
            uetr: row.try_get("uetr")?,
        };
        ledger.incoming.insert(row.try_get("posting")?, payment);
        Ok(())
    })
    .await?;
    for_each_row(
        primary,
        "recalls",
        "SELECT recall, state::text FROM recalls",
        |row| {
            ledger
                .recalls
                .insert(row.try_get("recall")?, row.try_get("state")?);
            Ok(())
        },
    )
    .await?;
    for_each_row(
        primary,
        "the outbox",
        &format!("SELECT id, CASE WHEN is_pending THEN 'pending' ELSE 'done' END AS state FROM {MESSAGES}"),
        |row| {
            ledger.messages.insert(
                row.try_get("id")?,
                Message {
                    state: row.try_get("state")?,
                },
            );
            Ok(())
        },
    )
    .await?;

    Ok(())
}

/// Reads the open and resolved discrepancies of restores into `ledger`.
async fn read_discrepancies(primary: &Primary, ledger: &mut Ledger) -> Result<(), Failure> {
    ledger.open_discrepancies = primary
        .value("discrepancies", "SELECT open_discrepancies()", &[])
        .await?;

    let query = "SELECT kind, coalesce(amount_minor, 0) AS amount_minor, coalesce(currency, '') AS currency, \
                 resolution IS NULL AS is_open, correction FROM discrepancies";
    for_each_row(primary, "discrepancies", query, |row| {
        ledger.discrepancies.push(Discrepancy {
            kind: row.try_get("kind")?,
            amount_minor: row.try_get("amount_minor")?,
            currency: row.try_get("currency")?,
            is_open: row.try_get("is_open")?,
            correction: row.try_get("correction")?,
        });
        Ok(())
    })
    .await
}

fn posting(row: &Row) -> Result<Posting, tokio_postgres::Error> {
    Ok(Posting {
        kind: row.try_get("kind")?,
        state: row.try_get("state")?,
        account: row.try_get("account")?,
        to_account: row.try_get("to_account")?,
        amount_minor: row.try_get("amount_minor")?,
        currency: row.try_get("currency")?,
        key: row.try_get("idempotency_key")?,
        peer: row.try_get("peer_posting")?,
        reverses: row.try_get("reverses")?,
        created_s: row.try_get("created_s")?,
        entries: Vec::with_capacity(2),
    })
}

fn hold(row: &Row) -> Result<Hold, tokio_postgres::Error> {
    Ok(Hold {
        account: row.try_get("account")?,
        amount_minor: row.try_get("amount_minor")?,
        currency: row.try_get("currency")?,
        state: row.try_get("state")?,
        key: client_key(row.try_get("idempotency_key")?).to_owned(),
        capture: row.try_get("capture")?,
    })
}

fn entry(row: &Row) -> Result<Entry, tokio_postgres::Error> {
    Ok(Entry {
        sequence: row.try_get("entry")?,
        account: row.try_get("account")?,
        amount_minor: row.try_get("amount_minor")?,
        currency: row.try_get("currency")?,
        balance_after: row.try_get("balance_after")?,
        intended_for: None,
    })
}

/// Runs `query` and calls `visit` for each row. The rows are streamed, so that a table is in memory only once.
async fn for_each_row(
    primary: &Primary,
    table: &'static str,
    query: &str,
    mut visit: impl FnMut(&Row) -> Result<(), tokio_postgres::Error>,
) -> Result<(), Failure> {
    let no_parameters: [&(dyn ToSql + Sync); 0] = [];
    let rows = primary
        .client
        .query_raw(query, no_parameters)
        .await
        .map_err(|error| primary.failed(table, &error))?;
    let mut rows = std::pin::pin!(rows);

    while let Some(row) = rows
        .try_next()
        .await
        .map_err(|error| primary.failed(table, &error))?
    {
        visit(&row).map_err(|error| primary.failed(table, &error))?;
    }

    Ok(())
}
