//! Daily interest accrual on current accounts: loads a slice, applies the domain's rules and stores the
//! results.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::RangeInclusive;

use dujiang_bank_domain::AccountNumber;
use dujiang_bank_domain::end_of_day::deposits::{
    DepositRow, DepositSlice, DepositState, History, Totals, accrue,
};
use dujiang_bank_domain::end_of_day::posting::AccountRef;
use dujiang_bank_domain::rules::accrual::{Accrual, AccrualParts};
use dujiang_bank_domain::rules::product::line::Agreement;
use dujiang_bank_domain::rules::replay::Movement;
use dujiang_bank_domain::rules::tax::Withholding;
use dujiang_bank_domain::rules::{InterestTerms, Opening, Rate, Timeline};
use dujiang_sdk::{Failure, Transaction};
use jiff::civil::Date;
use tokio_postgres::Row;
use tokio_postgres::types::ToSql;

use super::loans::{interest, interest_parts};
use super::posting::{account_refs, post_end_of_day};
use super::slice::{Bounds, SliceProgress, bounds_of};
use super::{overdrafts, time_deposits};
use crate::archive::file::cause_of;
use crate::archive::history::ArchivedHistory;
use crate::catalog::products::Catalog;
use crate::common::chart::{accounting_rules, booking_entity, product_class};
use crate::common::errors::{concurrent_update, internal_error};
use crate::common::rows::{account_numbers, currency_of, parse_account_number};

/// Selects up to `$4` accounts in the range `($1, $2]` with their accrual state and their closing balance on the day
/// `$3`.
///
/// The closing balance is the current balance minus the entries that are booked later or have a later value date. A
/// balance and its entries change atomically, so one snapshot suffices and no lock is needed.
///
/// Every subquery is bounded by the slice, because tables may have grown a thousandfold since the plan was cached.
/// Entries are looked up per account, because a range of accounts would span their whole history.
const ROWS: &str = "
    WITH slice AS MATERIALIZED (
        SELECT account, currency, balance_minor, member, branch, product, product_version, cohort, opened_on, imported_interest_minor
        FROM accounts
        WHERE account > $1 AND account <= $2 AND opened_on <= $3::date AND state <> 'closed'
            AND coalesce(import_id NOT IN (SELECT import_id FROM preloaded_imports), true)
            AND account NOT IN (SELECT account FROM skipped_accounts WHERE step = 'deposits')
        ORDER BY account LIMIT $4
    ), later AS MATERIALIZED (
        SELECT account, sum(amount_minor) AS minor FROM (
            SELECT account, amount_minor FROM slice, LATERAL (
                SELECT amount_minor FROM entries_since(slice.account, $3::date + 1) OFFSET 0
            ) AS booked
            UNION ALL
            SELECT account, amount_minor FROM entry_rows
            WHERE value_day > booking_day AND value_day > $3::date
                AND booking_day BETWEEN $3::date - 31 AND $3::date AND account > $1 AND account <= (SELECT max(account) FROM slice)
        ) AS entry GROUP BY account
    ), backdated AS MATERIALIZED (
        SELECT DISTINCT account FROM entry_rows
        WHERE value_day < booking_day AND booking_day = $3::date
            AND account > $1 AND account <= (SELECT max(account) FROM slice)
    ), accrual AS MATERIALIZED (
        SELECT * FROM deposit_state WHERE account > $1 AND account <= (SELECT max(account) FROM slice)
    ), paid_elsewhere AS MATERIALIZED (
        SELECT * FROM payees WHERE account > $1 AND account <= (SELECT max(account) FROM slice)
    )
    SELECT slice.account, currency, member, branch, product, product_version, cohort, opened_on, imported_interest_minor,
        (balance_minor - coalesce(later.minor, 0))::bigint AS balance_minor, backdated.account IS NOT NULL AS backdated,
        until, period, exact_minor, exact_atoms, balance_days::text[] AS balance_days,
        settled_interest_minor, settled_tax_minor, booked_minor, paid_to, floored_until, withholding::text, taxed_until,
        overdraft_minor, overdraft_atoms, settled_overdraft_minor, booked_overdraft_minor
    FROM slice LEFT JOIN later USING (account) LEFT JOIN backdated USING (account) LEFT JOIN accrual USING (account)
        LEFT JOIN paid_elsewhere USING (account)
    ORDER BY account";
/// Selects the first account in the range `($1, $2]` that needs deposit accrual for the day `$3`: an account that
/// [`ROWS`] selects, or a time deposit that has been closed since that day.
const FIRST: &str = "
    SELECT account FROM accounts WHERE account > $1 AND account <= $2 AND opened_on <= $3::date
        AND (state <> 'closed' OR EXISTS (SELECT FROM time_deposits WHERE account = accounts.account AND since > $3::date))
        AND coalesce(import_id NOT IN (SELECT import_id FROM preloaded_imports), true)
        AND account NOT IN (SELECT account FROM skipped_accounts WHERE step = 'deposits')
    ORDER BY account LIMIT 1";
/// Sets the start date of the overdraft of the account `$1`, from its closing balances on the skipped days `$2` to
/// `$3`.
const DATE_OVERDRAFT: &str = "
    UPDATE overdrafts SET since = coalesce((
        SELECT $2::date + max(days) + 1 FROM generate_series(0, $3::date - $2::date) AS days
        WHERE (SELECT balance_minor FROM accounts WHERE account = $1) >= coalesce((
            SELECT sum(amount_minor) FROM entries_since($1, $2::date - 30)
            WHERE greatest(booking_day, value_day) > $2::date + days), 0)
    ), least(since, $2::date)) WHERE account = $1";
/// Selects the entries from which the interest of the accounts `$1` is recomputed. An account's own interest and tax
/// are excluded, but the credits that cover a shortfall are included.
const MOVEMENTS: &str = "
    SELECT entry, entries.account, entries.value_day, entries.amount_minor
    FROM account_entries AS entries JOIN postings USING (posting)
    WHERE entries.account = ANY($1) AND entries.booking_day <= $2::date
        AND NOT (postings.account = entries.account AND kind IN ('interest', 'interest_tax'))
    ORDER BY entry";
/// Stores the accrual states of accounts, and skips accounts that are already processed for the day `$15`.
///
/// The statement also records the day of the last customer activity. An entry without an explicit general ledger key is
/// always customer activity, so only the other entries need a lookup of their posting.
///
/// Both this statement and [`INSERT`] set `floored_until` and `taxed_until` to `until`; see [`has_unfloored_interest`] and
/// [`resume_withholding`].
const UPDATE: &str = "
    UPDATE deposit_state SET until = $1::date, floored_until = $1::date, period = new.period, exact_minor = new.exact_minor,
        exact_atoms = new.exact_atoms, balance_days = new.balance_days::numeric[],
        withholding = new.withholding::jsonb, taxed_until = $1::date,
        settled_interest_minor = new.interest, settled_tax_minor = new.tax, booked_minor = new.booked,
        overdraft_minor = owed, overdraft_atoms = owed_atoms, settled_overdraft_minor = charged, booked_overdraft_minor = owed_booked,
        last_activity_on = CASE WHEN last_activity_on IS NOT NULL AND EXISTS (
            SELECT FROM entries_since(new.account, $15::date) AS entries WHERE booking_day = $15::date
                AND (gl IS NULL OR is_customer_activity((SELECT kind FROM postings WHERE postings.posting = entries.posting)))
            OFFSET 0
        ) THEN $15::date ELSE last_activity_on END
    FROM unnest($2::text[], $3::date[], $4::bigint[], $5::bigint[], $6::text[], $7::bigint[], $8::bigint[], $9::bigint[],
        $10::bigint[], $11::bigint[], $12::bigint[], $13::bigint[], $14::text[])
        AS new (account, period, exact_minor, exact_atoms, balance_days, interest, tax, booked, owed, owed_atoms, charged, owed_booked, withholding)
    WHERE deposit_state.account = new.account AND deposit_state.until <= $15::date
    RETURNING 1";
const INSERT: &str = "
    INSERT INTO deposit_state (account, until, floored_until, period, exact_minor, exact_atoms, balance_days,
        settled_interest_minor, settled_tax_minor, booked_minor, last_activity_on,
        overdraft_minor, overdraft_atoms, settled_overdraft_minor, booked_overdraft_minor, withholding, taxed_until)
    SELECT account, $1::date, $1::date, period, exact_minor, exact_atoms, balance_days::numeric[], interest, tax, booked, $1::date - 1,
        owed, owed_atoms, charged, owed_booked, withholding::jsonb, $1::date
    FROM unnest($2::text[], $3::date[], $4::bigint[], $5::bigint[], $6::text[], $7::bigint[], $8::bigint[], $9::bigint[],
        $10::bigint[], $11::bigint[], $12::bigint[], $13::bigint[], $14::text[])
        AS new (account, period, exact_minor, exact_atoms, balance_days, interest, tax, booked, owed, owed_atoms, charged, owed_booked, withholding)
    RETURNING 1";

/// Returns the first account in a range that [`accrue_slice`] would process for `day`; `None` if the range has no such
/// account.
pub(crate) async fn first_candidate(
    tx: &Transaction,
    day: Date,
    (after, through): &Bounds,
) -> Result<Option<AccountNumber>, Failure> {
    Ok(account_numbers(&tx.query(FIRST, &[after, through, &day]).await?)?.pop())
}

/// Accrues and stores the interest of `day` for the next slice, the first `size` accounts within `bounds`, including
/// time deposits. Returns how far end-of-day processing has advanced in the range.
pub(crate) async fn accrue_slice(
    tx: &Transaction,
    day: Date,
    bounds: &Bounds,
    size: usize,
    catalog: &Catalog,
) -> Result<SliceProgress, Failure> {
    let accounts = read(tx, bounds, day, size).await?;
    let done = SliceProgress::of(&accounts, size, |account| account.end.account);
    accrue_day(tx, day, accounts, catalog).await?;

    // Time deposits in the same range, including those closed since.
    let (after, through) = bounds;
    let through = done
        .through()
        .map_or_else(|| through.clone(), |account| account.to_string());
    time_deposits::accrue_day(tx, day, (after, &through), catalog).await?;
    Ok(done)
}

/// Accrues interest for `day`, one of the `skipped` days of an account that was set aside.
///
/// A time deposit is processed day by day. A current account is recomputed once, on the last day, as after a
/// back-valued entry.
pub(crate) async fn catch_up(
    tx: &Transaction,
    account: AccountNumber,
    day: Date,
    skipped: RangeInclusive<Date>,
    catalog: &Catalog,
) -> Result<(), Failure> {
    let only = bounds_of(account);
    if day == *skipped.end() {
        let mut accounts = read(tx, &only, day, 1).await?;
        for account in &mut accounts {
            account.backdated = true;
        }

        accrue_day(tx, day, accounts, catalog).await?;
        tx.query(
            DATE_OVERDRAFT,
            &[&account.to_string(), skipped.start(), &day],
        )
        .await?;
    }

    time_deposits::accrue_day(tx, day, (&only.0, &only.1), catalog).await
}

/// Reads the first `max_rows` accounts in `(after, through]` for interest accrual, with their closing balances on `day`
/// and their accrual and overdraft states. Omits accounts that are closed, set aside after an error, or part of an
/// import that is not yet live.
pub(crate) async fn read(
    tx: &Transaction,
    (after, through): &Bounds,
    day: Date,
    max_rows: usize,
) -> Result<Vec<DepositAccount>, Failure> {
    let limit = i64::try_from(max_rows).unwrap_or(i64::MAX);
    let rows = tx.query(ROWS, &[after, through, &day, &limit]).await?;
    let mut accounts = rows
        .iter()
        .map(DepositAccount::from_row)
        .collect::<Result<Vec<_>, _>>()?;

    let Some(last) = accounts
        .last()
        .map(|account| account.end.account.to_string())
    else {
        return Ok(accounts);
    };

    let mut overdrafts = overdrafts::read(tx, after, &last).await?;
    for account in &mut accounts {
        if let Some(state) = &mut account.state {
            state.overdraft = overdrafts.remove(&account.end.account);
        }
    }

    Ok(accounts)
}

/// Accrues the interest of `day` on the given current accounts, and stores the postings and the new accrual states.
/// Skips accounts that were already processed for that day.
pub(crate) async fn accrue_day(
    tx: &Transaction,
    day: Date,
    accounts: Vec<DepositAccount>,
    catalog: &Catalog,
) -> Result<(), Failure> {
    let rows = rows(tx, day, accounts, catalog).await?;
    let announced = (&catalog.rates, catalog.tables.risk(day)?);
    let computed = accrue(day, &rows, announced, accounting_rules()?)
        .map_err(|error| internal_error(&error))?;
    save(tx, day, &rows, &computed).await
}

/// Turns stored accounts into the input of the interest calculation, by adding their interest terms, their payout
/// accounts and, if their interest must be recomputed, their history. Omits accounts that are not current accounts.
pub(crate) async fn rows<'c>(
    tx: &Transaction,
    day: Date,
    accounts: Vec<DepositAccount>,
    catalog: &'c Catalog,
) -> Result<Vec<DepositRow<'c>>, Failure> {
    let mut terms = TermsCache {
        catalog,
        day,
        cache: HashMap::new(),
    };
    let mut rows = Vec::with_capacity(accounts.len());
    let mut corrected = Vec::new();
    let mut paid_elsewhere = Vec::new();

    for mut account in accounts {
        let Some(on_day) = terms.of(&account)? else {
            continue;
        };
        let knows_tax = resume_withholding(&mut account, day, catalog)?;
        if account.backdated || !knows_tax || has_unfloored_interest(&account, day, catalog)? {
            corrected.push((rows.len(), account.agreement()));
        }

        paid_elsewhere.extend(account.paid_to.take().map(|payee| (rows.len(), payee)));
        rows.push(account.row(on_day));
    }

    for ((index, agreement), movements) in corrected
        .iter()
        .zip(movements(tx, day, &rows, &corrected).await?)
    {
        let line = catalog.line(&agreement.0)?;
        let terms = line
            .interest(&agreement.1, day)
            .map_err(|error| internal_error(&error))?;
        let terms =
            terms.ok_or_else(|| Failure::internal("a deposit without interest has no history"))?;
        rows[*index].history = Some(History { movements, terms });
    }

    let payees = paid_elsewhere
        .iter()
        .map(|(_, payee)| payee.as_str())
        .collect::<Vec<_>>();
    let payees = account_refs(tx, &payees).await?;
    for (index, payee) in paid_elsewhere {
        rows[index].paid_to = payees.get(&payee).cloned();
    }

    Ok(rows)
}

/// Whether the account's stored interest can include days at a rate below zero that now count as 0 %. Such interest is
/// recomputed from the opening day, which drops the negative accrual and refunds what was wrongly charged.
///
/// Version 0.1 advances `until` but never writes `floored_until`. The two dates therefore differ exactly if version 0.1
/// was the last to accrue the account: after an upgrade, a rollback or a restore, however late. Storing the next accrual
/// makes the dates equal, so the account is recomputed once.
fn has_unfloored_interest(
    account: &DepositAccount,
    day: Date,
    catalog: &Catalog,
) -> Result<bool, Failure> {
    let Some(state) = &account.state else {
        return Ok(false);
    };

    // If the upgrade interrupts an end of day, this version finishes that day before negative rates have ended. The
    // accrual that reaches their end is therefore recomputed, whichever version stored the one before it.
    let rates = &catalog.rates;
    let until = state.accrual.until();
    let reaches_floor = until.tomorrow().ok() == rates.floor_from;
    if account.floored_until == Some(until) && !reaches_floor {
        return Ok(false);
    }

    let (product, agreement) = account.agreement();
    let history = catalog
        .line(&product)?
        .interest(&agreement, day)
        .map_err(|error| internal_error(&error))?;

    for terms in history.iter().flat_map(Timeline::iter) {
        let goes_below_zero = terms.value.goes_below_zero(account.opening(), rates);
        if goes_below_zero.map_err(|error| internal_error(&error))? {
            return Ok(true);
        }
    }

    Ok(false)
}

/// Completes a state that version 0.1 or 0.2 has stored, which lacks the tax rates of its period. Returns false if the
/// account's tax rate has ever changed. Those versions taxed a whole period at its last rate, so the interest must then be
/// recomputed from the opening day, which also corrects the tax of settled periods.
fn resume_withholding(
    account: &mut DepositAccount,
    day: Date,
    catalog: &Catalog,
) -> Result<bool, Failure> {
    let is_stale = |state: &DepositState| account.taxed_until != Some(state.accrual.until());
    if !account.state.as_ref().is_some_and(is_stale) {
        return Ok(true);
    }

    let (product, agreement) = account.agreement();
    let history = catalog
        .line(&product)?
        .interest(&agreement, day)
        .map_err(|error| internal_error(&error))?;

    let mut rates = BTreeSet::new();
    for terms in history.iter().flat_map(Timeline::iter) {
        match &terms.value.tax {
            Some(tax) => {
                let published = tax.rates_between(account.opened, day, &catalog.rates);
                rates.extend(published.into_iter().map(|(_, rate)| rate));
            }
            None => rates.extend([Rate::ZERO]),
        }
    }

    if let Some((state, rate)) = account.state.as_mut().zip(rates.first()) {
        state.accrual.set_withholding(Withholding::at(*rate));
    }
    Ok(rates.len() <= 1)
}

/// Writes the result of an interest calculation, whether for a daily accrual or an account closure: the postings, and
/// the accounts' new accrual and overdraft states.
pub(crate) async fn save(
    tx: &Transaction,
    day: Date,
    rows: &[DepositRow<'_>],
    computed: &DepositSlice,
) -> Result<(), Failure> {
    let ends = rows
        .iter()
        .flat_map(|row| std::iter::once(&row.account_ref).chain(&row.paid_to));
    let ends: BTreeMap<AccountNumber, &AccountRef> = ends.map(|end| (end.account, end)).collect();

    // Lock order: accounts before their states, as in account closure.
    post_end_of_day(tx, &computed.postings, &ends).await?;
    write_states(tx, day, rows, &computed.states).await?;
    overdrafts::write(tx, rows, &computed.states).await
}

/// An account as read from the database for interest accrual, before its interest terms are looked up in the product
/// catalog.
pub(crate) struct DepositAccount {
    end: AccountRef,
    currency: dujiang_bank_domain::Currency,
    product: String,
    version: u32,
    cohort: String,
    opened: Date,
    carried_minor: i64,
    balance_minor: i64,
    backdated: bool,
    paid_to: Option<String>,
    state: Option<DepositState>,
    /// The end of the last accrual that a version later than 0.1 has stored; `None` if there was no such accrual.
    floored_until: Option<Date>,
    /// The end of the last accrual that has stored its tax rates.
    taxed_until: Option<Date>,
}

impl DepositAccount {
    fn from_row(row: &Row) -> Result<Self, Failure> {
        let currency = currency_of(row)?;
        let product: String = row.try_get("product")?;
        let account = parse_account_number(row.try_get("account")?)?;
        let version: i32 = row.try_get("product_version")?;
        Ok(Self {
            end: AccountRef {
                account,
                entity: booking_entity(row.try_get("member")?, row.try_get("branch")?)?,
                product: product_class(&product),
            },
            currency,
            version: u32::try_from(version)
                .map_err(|_| Failure::internal("negative product version"))?,
            product,
            cohort: row.try_get("cohort")?,
            opened: row.try_get("opened_on")?,
            carried_minor: row.try_get("imported_interest_minor")?,
            balance_minor: row.try_get("balance_minor")?,
            backdated: row.try_get("backdated")?,
            paid_to: row.try_get("paid_to")?,
            state: state(row, currency)?,
            floored_until: row.try_get("floored_until")?,
            taxed_until: row.try_get("taxed_until")?,
        })
    }

    fn agreement(&self) -> (String, Agreement) {
        let agreement = Agreement {
            member: self.end.entity.member.to_string(),
            cohort: self.cohort.clone(),
            opened: self.opened,
            version: self.version,
        };
        (self.product.clone(), agreement)
    }

    fn opening(&self) -> Opening {
        Opening {
            on: self.opened,
            months: None,
            carried_minor: self.carried_minor,
        }
    }

    fn row(self, terms: &InterestTerms) -> DepositRow<'_> {
        DepositRow {
            opening: self.opening(),
            account_ref: self.end,
            currency: self.currency,
            terms,
            balance_minor: self.balance_minor,
            paid_to: None,
            state: self.state,
            history: None,
        }
    }
}

/// Caches the day's interest terms by product, version, member and cohort.
struct TermsCache<'c> {
    catalog: &'c Catalog,
    day: Date,
    cache: HashMap<(String, u32, String, String), Option<&'c InterestTerms>>,
}

impl<'c> TermsCache<'c> {
    /// Returns the account's interest terms on the cache's day, or `None` if the account is not a current account and
    /// so has no daily interest here.
    fn of(&mut self, account: &DepositAccount) -> Result<Option<&'c InterestTerms>, Failure> {
        let member = account.end.entity.member.to_string();
        let key = (
            account.product.clone(),
            account.version,
            member,
            account.cohort.clone(),
        );
        if let Some(existing) = self.cache.get(&key) {
            return Ok(*existing);
        }

        let (product, agreement) = account.agreement();
        let terms = self
            .catalog
            .line(&product)?
            .terms(&agreement, self.day)
            .map_err(|error| {
                Failure::internal(format!(
                    "the terms of account {}: {error}",
                    account.end.account
                ))
            })?;

        let found = match terms.kind {
            dujiang_bank_domain::rules::product::ProductKind::Current { interest } => {
                Some(interest)
            }
            _ => None,
        };
        self.cache.insert(key, found);

        Ok(found)
    }
}

/// Reads the amounts and value dates of all entries up to `day`, for the accounts whose interest is recomputed.
/// Returns one list per account, in the order of `corrected`.
async fn movements(
    tx: &Transaction,
    day: Date,
    rows: &[DepositRow<'_>],
    corrected: &[(usize, (String, Agreement))],
) -> Result<Vec<Vec<Movement>>, Failure> {
    if corrected.is_empty() {
        return Ok(Vec::new());
    }

    let accounts: Vec<String> = corrected
        .iter()
        .map(|(index, _)| rows[*index].account_ref.account.to_string())
        .collect();
    let mut all: HashMap<String, BTreeMap<i64, Movement>> = HashMap::new();
    for row in tx.query(MOVEMENTS, &[&accounts, &day]).await? {
        let movement = Movement {
            value_date: row.try_get("value_day")?,
            minor: row.try_get("amount_minor")?,
        };

        let of_account = all.entry(row.try_get("account")?).or_default();
        of_account.insert(row.try_get("entry")?, movement);
    }

    // The archive is read second, so an entry that is deleted meanwhile is read twice, and never missed.
    for history in ArchivedHistory::of_all(tx, &accounts).await? {
        let archived = history.entries(tx, (Date::MIN, 0), day, usize::MAX).await;
        // A rejection would be stored as the final outcome of an account's closure.
        let archived = archived.map_err(|failure| match failure {
            Failure::Rejected(_) => Failure::internal(cause_of(&failure)),
            other => other,
        })?;

        let of_account = all.entry(history.account).or_default();
        for entry in archived {
            let is_interest = matches!(entry.kind.as_str(), "interest" | "interest_tax");
            if !is_interest || entry.ordered_for() != entry.account {
                let movement = Movement {
                    value_date: entry.value_date(),
                    minor: entry.amount_minor,
                };
                of_account.insert(entry.entry, movement);
            }
        }
    }

    // Later value dates are not part of the day's balance.
    let lists = accounts.iter().map(|account| {
        let movements = all.remove(account).unwrap_or_default().into_values();
        movements
            .filter(|movement| movement.value_date <= day)
            .collect()
    });
    Ok(lists.collect())
}

/// Decodes an account's interest accrual state from a database row; `None` if the account has none yet. The overdraft's
/// risk state is read separately.
fn state(
    row: &Row,
    currency: dujiang_bank_domain::Currency,
) -> Result<Option<DepositState>, Failure> {
    let Some(until) = row.try_get::<_, Option<Date>>("until")? else {
        return Ok(None);
    };

    let balance_days: Option<Vec<String>> = row.try_get("balance_days")?;
    let malformed = |_| Failure::internal("malformed balance_days in deposit_state");
    let minor_days = balance_days
        .unwrap_or_default()
        .iter()
        .map(|days| days.parse())
        .collect::<Result<_, _>>()
        .map_err(malformed)?;
    let parts = AccrualParts {
        from: row.try_get("period")?,
        until,
        exact: interest(row, "exact_minor", "exact_atoms")?,
        overdraft: interest(row, "overdraft_minor", "overdraft_atoms")?,
        minor_days,
    };

    let mut accrual = Accrual::from_parts(parts, currency);
    if let Some(json) = row.try_get("withholding")? {
        accrual
            .set_withholding(serde_json::from_str(json).map_err(|error| internal_error(&error))?);
    }

    Ok(Some(DepositState {
        accrual,
        settled: Totals {
            interest_minor: row.try_get("settled_interest_minor")?,
            tax_minor: row.try_get("settled_tax_minor")?,
            overdraft_minor: row.try_get("settled_overdraft_minor")?,
        },
        booked_minor: row.try_get("booked_minor")?,
        booked_overdraft_minor: row.try_get("booked_overdraft_minor")?,
        overdraft: None,
    }))
}

/// The interest accrual states of many accounts, as one array per database column, so that one SQL statement can write
/// them all.
#[derive(Default)]
struct Columns {
    until: Option<Date>,
    account: Vec<String>,
    period: Vec<Date>,
    exact_minor: Vec<i64>,
    exact_atoms: Vec<i64>,
    balance_days: Vec<Option<String>>,
    interest: Vec<i64>,
    tax: Vec<i64>,
    booked: Vec<i64>,
    /// Overdraft interest: the accrual's minor units and atoms, then the settled and booked totals.
    overdraft: [Vec<i64>; 4],
    withholding: Vec<Option<String>>,
}

impl Columns {
    fn add(&mut self, account: AccountNumber, state: &DepositState) -> Result<(), Failure> {
        let parts = state.accrual.parts();
        let (minor, atoms) = interest_parts(parts.exact)?;
        let (owed, owed_atoms) = interest_parts(parts.overdraft)?;
        self.exact_minor.push(minor);
        self.exact_atoms.push(atoms);

        let overdraft = [
            owed,
            owed_atoms,
            state.settled.overdraft_minor,
            state.booked_overdraft_minor,
        ];
        self.overdraft
            .iter_mut()
            .zip(overdraft)
            .for_each(|(column, value)| column.push(value));
        self.until = Some(parts.until);
        self.account.push(account.to_string());
        self.period.push(parts.from);
        self.balance_days.push(array(&parts.minor_days));
        self.interest.push(state.settled.interest_minor);
        self.tax.push(state.settled.tax_minor);
        self.booked.push(state.booked_minor);

        let withholding = Some(state.accrual.withholding()).filter(|tax| !tax.is_untaxed());
        let json = withholding.map(serde_json::to_string).transpose();
        self.withholding
            .push(json.map_err(|error| internal_error(&error))?);

        Ok(())
    }

    /// Writes the accrual states with the statement `sql`. `processed_day` is the parameter `$15` of [`UPDATE`], and is
    /// `None` for an insert. Fails if another transaction has already processed one of the accounts.
    async fn write(
        &self,
        tx: &Transaction,
        sql: &'static str,
        processed_day: Option<&Date>,
    ) -> Result<(), Failure> {
        let Some(until) = self.until else {
            return Ok(());
        };

        let mut params: Vec<&(dyn ToSql + Sync)> = vec![
            &until,
            &self.account,
            &self.period,
            &self.exact_minor,
            &self.exact_atoms,
            &self.balance_days,
            &self.interest,
            &self.tax,
            &self.booked,
        ];
        params.extend(
            self.overdraft
                .iter()
                .map(|column| column as &(dyn ToSql + Sync)),
        );
        params.push(&self.withholding);
        params.extend(processed_day.map(|day| day as &(dyn ToSql + Sync)));

        let written = tx.query(sql, &params).await?;
        if written.len() == self.account.len() {
            Ok(())
        } else {
            Err(concurrent_update())
        }
    }
}

/// Formats a PostgreSQL array literal, or `None` if empty.
fn array(numbers: &[i128]) -> Option<String> {
    let texts: Vec<String> = numbers.iter().map(ToString::to_string).collect();
    (!texts.is_empty()).then(|| format!("{{{}}}", texts.join(",")))
}

async fn write_states(
    tx: &Transaction,
    day: Date,
    rows: &[DepositRow<'_>],
    states: &[(AccountNumber, DepositState)],
) -> Result<(), Failure> {
    let mut new = Columns::default();
    let mut existing = Columns::default();

    // States are in row order and omit accounts that were already processed.
    let mut of_states = states.iter().peekable();
    for row in rows {
        let Some((account, state)) =
            of_states.next_if(|(account, _)| *account == row.account_ref.account)
        else {
            continue;
        };

        let columns = if row.state.is_none() {
            &mut new
        } else {
            &mut existing
        };
        columns.add(*account, state)?;
    }

    existing.write(tx, UPDATE, Some(&day)).await?;
    new.write(tx, INSERT, None).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_array_literal() {
        assert_eq!(array(&[]), None);
        assert_eq!(
            array(&[0, i128::MAX]).unwrap(),
            format!("{{0,{}}}", i128::MAX)
        );
    }
}
