//! Computes the funds that end-of-day collection may debit: the available balance without any overdraft.
//!
//! A suspension for expired KYC documents blocks the customer's instructions, but not collection.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_bank_domain::AccountNumber;
use dujiang_bank_domain::parties::state::AccountAction;
use dujiang_sdk::{Failure, Transaction};
use jiff::civil::Date;

use crate::common::business_day::last_closed;
use crate::common::rows::parse_account_number;
use crate::ledger::locking::LockedAccounts;
use crate::ledger::value_dated::read_balances;

/// Sums, for each of the accounts `$1`, the entries that do not count towards its funds on the day `$2`: credits booked
/// after that day, and all entries with a later value date. A later debit that was back-valued to the day is not in the
/// sum, so it does reduce the day's funds.
const LATER: &str = "
    SELECT account, sum(amount_minor)::bigint AS minor FROM (
        SELECT * FROM unlinked_entries WHERE account = ANY($1) AND booking_day > $2::date - 31
        UNION ALL SELECT leg.* FROM (SELECT DISTINCT unnest($1::text[])) AS listed (number), linked_entries_since(number, $2::date + 1) AS leg
    ) AS entries
    WHERE booking_day > $2::date AND amount_minor > 0 OR value_day > $2::date
    GROUP BY account";
/// SQL that selects, among the accounts `$1`, the accounts whose customer is suspended because of expired
/// know-your-customer (KYC) documents.
const KYC_SUSPENDED: &str = "
    SELECT account FROM accounts JOIN kyc_expirations USING (customer) WHERE account = ANY($1) AND suspended";

/// Locks the accounts `sources` and `others`, and returns the funds that can be collected from each source on `day`, in
/// minor units. A source without funds is omitted.
///
/// The funds are the lower of the day's closing balance and the current balance, minus holds and blocked amounts. If
/// `day` is already closed, as when a set-aside account catches up, the lowest balance since that day is used.
pub(crate) async fn lock(
    tx: &Transaction,
    day: Date,
    sources: &[AccountNumber],
    others: &[AccountNumber],
) -> Result<BTreeMap<AccountNumber, i64>, Failure> {
    if sources.is_empty() {
        return Ok(BTreeMap::new());
    }

    let mut locked = [sources, others].concat();
    locked.sort_unstable();
    locked.dedup();

    let (mut accounts, writer) = LockedAccounts::lock(tx, &locked, 0).await?;
    let names: Vec<String> = sources.iter().map(ToString::to_string).collect();
    let mut later: BTreeMap<AccountNumber, i64> = BTreeMap::new();
    for row in tx.query(LATER, &[&names, &day]).await? {
        later.insert(
            parse_account_number(row.try_get("account")?)?,
            row.try_get("minor")?,
        );
    }

    let suspended = kyc_suspended(tx, &mut accounts, sources).await?;
    let is_closed = last_closed(tx).await?.is_some_and(|closed| day <= closed);
    let mut available = BTreeMap::new();
    for source in sources {
        let Ok(account) = accounts.get(*source) else {
            continue;
        };

        let closing_balance = if is_closed {
            read_balances(tx, *source, account.balance_minor, day)
                .await?
                .lowest_from(day)
        } else {
            let later_minor = later.get(source).copied().unwrap_or(0);
            account.balance_minor.saturating_sub(later_minor)
        };

        // States and blocks that stop the holder also stop collection.
        let blocked = if suspended.contains(source) {
            // The account's own state and blocks still apply.
            let blocked = account
                .state()
                .permits(AccountAction::Debit, writer.day())
                .ok();
            blocked.map(|blocked| blocked.map_or(0, |blocked| blocked.minor))
        } else {
            account
                .blocked_minor(AccountAction::Debit)
                .ok()
                .map(Option::unwrap_or_default)
        };

        let Some(blocked_minor) = blocked else {
            continue;
        };

        let held = account.held_minor.saturating_add(blocked_minor);
        let free = closing_balance
            .min(account.balance_minor)
            .saturating_sub(held);
        if free > 0 {
            available.insert(*source, free);
        }
    }

    Ok(available)
}

/// Returns the accounts among `sources` whose holder is suspended only because of expired KYC documents. Only accounts
/// with restrictions are looked up in the database.
async fn kyc_suspended(
    tx: &Transaction,
    accounts: &mut LockedAccounts,
    sources: &[AccountNumber],
) -> Result<BTreeSet<AccountNumber>, Failure> {
    let mut restricted = Vec::new();
    for source in sources {
        if accounts
            .get(*source)
            .is_ok_and(|account| account.restrictions.is_some())
        {
            restricted.push(source.to_string());
        }
    }

    if restricted.is_empty() {
        return Ok(BTreeSet::new());
    }

    let rows = tx.query(KYC_SUSPENDED, &[&restricted]).await?;
    rows.iter()
        .map(|row| parse_account_number(row.try_get("account")?))
        .collect()
}
