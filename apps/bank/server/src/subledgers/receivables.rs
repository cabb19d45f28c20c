//! Customer receivables other than loans: charges opening and monthly fees and collects open items.

use std::collections::BTreeMap;

use dujiang_bank_domain::end_of_day::posting::{AccountRef, INTRADAY_PART};
use dujiang_bank_domain::end_of_day::receivables::{
    CollectionRun, Debtor, OpenItem, month_fee, opening_fee,
};
use dujiang_bank_domain::end_of_day::{Phase, Posting, Step};
use dujiang_bank_domain::parties::state::{AccountAction, Lifecycle};
use dujiang_bank_domain::rules::product::fee::FeeEvent;
use dujiang_bank_domain::rules::product::line::Agreement;
use dujiang_bank_domain::{AccountNumber, Currency, Money};
use dujiang_sdk::{Code, Failure, Transaction};
use jiff::civil::Date;
use tokio_postgres::Row;
use uuid::Uuid;

use super::available_funds;
use super::posting::{account_ref, account_refs, post_end_of_day, posting_id, record_receivables};
use super::slice::{Bounds, SliceProgress};
use crate::catalog::products::Catalog;
use crate::common::business_day;
use crate::common::chart::accounting_rules;
use crate::common::errors::internal_error;
use crate::common::rows::{account_numbers, currency_of, enum_from_text, parse_account_number};
use crate::ledger::locking::LockedAccounts;

/// Selects up to `$3` accounts in the range `($1, $2]` that have unpaid receivables, or whose product is one of those
/// (`$4`) that charge a fee today.
const CANDIDATES: &str = "
    (SELECT DISTINCT account FROM receivables
        WHERE open_minor > 0 AND account > $1 AND account <= $2
            AND account NOT IN (SELECT account FROM skipped_accounts WHERE step = 'receivables')
        ORDER BY account LIMIT $3)
    UNION
    (SELECT account FROM unnest($4::text[]) AS charged (code) CROSS JOIN LATERAL (
        SELECT account FROM accounts WHERE product = code AND account > $1 AND account <= $2
            AND coalesce(import_id NOT IN (SELECT import_id FROM preloaded_imports), true)
            AND account NOT IN (SELECT account FROM skipped_accounts WHERE step = 'receivables')
        ORDER BY account LIMIT $3
    ) AS of_product ORDER BY account LIMIT $3)
    ORDER BY account LIMIT $3";
const ACCOUNTS: &str = "
    SELECT account, currency, member, branch, product, product_version, cohort, opened_on, state FROM accounts
    WHERE account = ANY($1) AND state <> 'closed' ORDER BY account";
const POSTED: &str = "SELECT posting FROM postings WHERE posting = ANY($1)";
const OPEN: &str = "
    SELECT posting, receivables.account, since, open_minor, text FROM receivables JOIN postings USING (posting)
    WHERE receivables.account = ANY($1) AND open_minor > 0 ORDER BY since, posting";
const PAY: &str = "
    UPDATE receivables SET open_minor = open_minor - paid.minor
    FROM unnest($1::uuid[], $2::bigint[]) AS paid (posting, minor) WHERE receivables.posting = paid.posting";

/// An account that owes the bank a receivable, such as an unpaid fee, or that may be charged a fee today.
struct DebtorAccount {
    end: AccountRef,
    currency: Currency,
    product: String,
    agreement: Agreement,
    state: Lifecycle,
}

impl DebtorAccount {
    fn from_row(row: &Row) -> Result<Self, Failure> {
        let end = account_ref(row)?;
        let version: i32 = row.try_get("product_version")?;
        let agreement = Agreement {
            member: end.entity.member.to_string(),
            cohort: row.try_get("cohort")?,
            opened: row.try_get("opened_on")?,
            version: version
                .try_into()
                .map_err(|_| Failure::internal("negative product version"))?,
        };

        let currency = currency_of(row)?;
        let product = row.try_get("product")?;
        Ok(Self {
            end,
            currency,
            product,
            agreement,
            state: enum_from_text(row.try_get("state")?)?,
        })
    }

    /// Builds the posting for the account's monthly fee at the end of `day`. `None` if no fee is due on that day, or if
    /// the account's state exempts it.
    fn month_fee(&self, day: Date, catalog: &Catalog) -> Result<Option<Posting>, Failure> {
        if self.agreement.opened > day || !self.state.permits(AccountAction::Fee) {
            return Ok(None);
        }
        let terms = catalog.line(&self.product)?.terms(&self.agreement, day);
        let fees = terms.map_err(|error| internal_error(&error))?.fees;
        month_fee(day, &self.end, self.currency, fees, accounting_rules()?)
            .map_err(|error| internal_error(&error))
    }
}

/// Returns the first accounts in a range that owe a receivable, or may be charged a fee on the day.
pub(crate) async fn candidates(
    tx: &Transaction,
    day: Date,
    (after, through): &Bounds,
    size: usize,
    catalog: &Catalog,
) -> Result<Vec<AccountNumber>, Failure> {
    let limit = i64::try_from(size).unwrap_or(i64::MAX);
    let charged = charged_on(day, catalog);
    account_numbers(
        &tx.query(CANDIDATES, &[after, through, &limit, &charged])
            .await?,
    )
}

/// Charges the monthly fees of `day` to the next `size` eligible accounts within `bounds`, and collects their unpaid
/// receivables from their available funds. Returns how far end-of-day processing has advanced in the range.
pub(crate) async fn collect_slice(
    tx: &Transaction,
    day: Date,
    bounds: &Bounds,
    size: usize,
    catalog: &Catalog,
) -> Result<SliceProgress, Failure> {
    let candidates = candidates(tx, day, bounds, size, catalog).await?;
    let done = SliceProgress::of(&candidates, size, |account| *account);
    // Lock before reading: an account closed in the meantime has already paid.
    let available = available_funds::lock(tx, day, &candidates, &[]).await?;
    let accounts = read(tx, &candidates).await?;
    charge(tx, day, &accounts, catalog).await?;

    let booked_on = day.tomorrow().map_err(|error| internal_error(&error))?;
    let when = CollectionRun {
        day,
        booked_on,
        first_part: 0,
    };
    collect(tx, when, &accounts, &available).await?;

    Ok(done)
}

/// Returns the codes of the products that charge a monthly fee at the end of `day`; empty unless `day` is the last of a
/// month.
fn charged_on(day: Date, catalog: &Catalog) -> Vec<&str> {
    if day == day.last_of_month() {
        catalog.with_fee(FeeEvent::Month)
    } else {
        Vec::new()
    }
}

async fn read(tx: &Transaction, accounts: &[AccountNumber]) -> Result<Vec<DebtorAccount>, Failure> {
    let names: Vec<String> = accounts.iter().map(ToString::to_string).collect();
    tx.query(ACCOUNTS, &[&names])
        .await?
        .iter()
        .map(DebtorAccount::from_row)
        .collect()
}

/// Charges the fees of a day that end-of-day processing skipped while the account was set aside after an error. The
/// fees become receivables, and are not collected here.
pub(crate) async fn catch_up(
    tx: &Transaction,
    account: AccountNumber,
    day: Date,
    catalog: &Catalog,
) -> Result<(), Failure> {
    LockedAccounts::lock(tx, &[account], 0).await?;
    charge(tx, day, &read(tx, &[account]).await?, catalog).await
}

/// Posts the monthly fees that the accounts owe at the end of `day`, and records them as receivables for later
/// collection. A fee that is already posted is skipped.
async fn charge(
    tx: &Transaction,
    day: Date,
    accounts: &[DebtorAccount],
    catalog: &Catalog,
) -> Result<(), Failure> {
    let mut postings = BTreeMap::new();
    for account in accounts {
        let fee = account.month_fee(day, catalog)?;
        postings.extend(fee.map(|posting| (posting_id(&posting.key, day), posting)));
    }

    let ids: Vec<Uuid> = postings.keys().copied().collect();
    if ids.is_empty() {
        return Ok(());
    }
    for row in tx.query(POSTED, &[&ids]).await? {
        postings.remove(&row.try_get::<_, Uuid>("posting")?);
    }

    let postings: Vec<Posting> = postings.into_values().collect();
    let ends = accounts
        .iter()
        .map(|account| (account.end.account, &account.end))
        .collect();
    post_receivables(tx, &postings, &ends).await
}

/// Posts fees during end-of-day processing, and records each fee as a receivable: an amount that the customer still
/// owes.
async fn post_receivables(
    tx: &Transaction,
    postings: &[Posting],
    ends: &BTreeMap<AccountNumber, &AccountRef>,
) -> Result<(), Failure> {
    post_end_of_day(tx, postings, ends).await?;
    let ids = postings
        .iter()
        .map(|posting| posting_id(&posting.key, posting.booked_on));
    record_receivables(tx, &ids.collect::<Vec<Uuid>>()).await
}

/// Debits the accounts for their unpaid receivables, such as fees, as far as the `available` funds allow. Returns the
/// total that remains unpaid, in minor units.
async fn collect(
    tx: &Transaction,
    when: CollectionRun,
    accounts: &[DebtorAccount],
    available: &BTreeMap<AccountNumber, i64>,
) -> Result<i64, Failure> {
    let names: Vec<String> = accounts
        .iter()
        .map(|account| account.end.account.to_string())
        .collect();
    let mut open: BTreeMap<AccountNumber, Vec<(Uuid, OpenItem)>> = BTreeMap::new();
    for row in tx.query(OPEN, &[&names]).await? {
        let since = row.try_get("since")?;
        let text = row.try_get("text")?;
        let open_minor = row.try_get("open_minor")?;
        let owed = (
            row.try_get("posting")?,
            OpenItem {
                since,
                text,
                open_minor,
            },
        );
        open.entry(parse_account_number(row.try_get("account")?)?)
            .or_default()
            .push(owed);
    }

    let mut paid = Vec::new();
    let mut minors = Vec::new();
    let mut postings = Vec::new();
    let mut left = 0_i64;
    for account in accounts {
        let number = account.end.account;
        let Some(open) = open.remove(&number) else {
            continue;
        };

        let (ids, owed): (Vec<Uuid>, Vec<OpenItem>) = open.into_iter().unzip();
        left = owed
            .iter()
            .map(|owed| owed.open_minor)
            .fold(left, i64::saturating_add);

        let available_minor = available.get(&number).copied().unwrap_or(0);
        let debtor = Debtor {
            account_ref: account.end.clone(),
            currency: account.currency,
            items: owed,
            available_minor,
        };
        let (taken, booked) = debtor
            .collect(when, accounting_rules()?)
            .map_err(|error| internal_error(&error))?;

        for (id, minor) in ids.into_iter().zip(taken).filter(|(_, minor)| *minor > 0) {
            left -= minor;
            paid.push(id);
            minors.push(minor);
        }

        postings.extend(booked);
    }

    if !postings.is_empty() {
        let ends = accounts
            .iter()
            .map(|account| (account.end.account, &account.end))
            .collect();
        post_end_of_day(tx, &postings, &ends).await?;
        tx.query(PAY, &[&paid, &minors]).await?;
    }

    Ok(left)
}

/// Posts a new account's opening fee, and records it as a receivable that is collected later, when the account has
/// funds.
pub(crate) async fn charge_opening(
    tx: &Transaction,
    account: &str,
    day: Date,
    fee: Money,
) -> Result<(), Failure> {
    let ends = account_refs(tx, &[account]).await?;
    let end = ends
        .get(account)
        .ok_or_else(|| Failure::internal("the new account is missing"))?;
    let posting =
        opening_fee(day, end, fee, accounting_rules()?).map_err(|error| internal_error(&error))?;
    post_receivables(
        tx,
        posting.as_slice(),
        &BTreeMap::from([(end.account, end)]),
    )
    .await
}

/// Collects all receivables from a locked account before its closure. Rejected if the account's balance is too low to
/// pay them.
pub(crate) async fn collect_on_closure(
    tx: &Transaction,
    account: AccountNumber,
) -> Result<(), Failure> {
    let day = business_day::read(tx).await?;
    let accounts = read(tx, &[account]).await?;
    let is_pending =
        matches!(day.phase(), Phase::Due(step) | Phase::Running(step) if step <= Step::Receivables);

    // An account closed during month-end processing still owes that month's fee.
    if is_pending && let Some(closing) = day.closing() {
        charge(tx, closing, &accounts, &Catalog::read(tx).await?).await?;
    }

    let (mut locked, _) = LockedAccounts::lock(tx, &[account], 0).await?;
    let balance = locked
        .get(account)
        .map_err(Failure::Rejected)?
        .balance_minor;
    let when = CollectionRun {
        day: day.open(),
        booked_on: day.open(),
        first_part: INTRADAY_PART,
    };

    let left = collect(tx, when, &accounts, &BTreeMap::from([(account, balance)])).await?;
    if left > 0 {
        let detail = format!(
            "{account}: receivables exceed the balance by {left} minor units; deposit that amount first"
        );
        return Err(Failure::rejected(Code::Rejected, detail));
    }

    Ok(())
}
