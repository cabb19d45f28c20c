//! Daily loan processing: loads a slice, applies the domain's rules and stores states, schedules and
//! postings.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_bank_domain::AccountNumber;
use dujiang_bank_domain::end_of_day::loans::{
    Debt, InstalmentState, LoanAgreement, LoanParameters, LoanRow, LoanState, PostedTotals,
    RevolvingBalance, WriteOff, close_day,
};
use dujiang_bank_domain::rules::accrual::{Accrual, AccrualParts};
use dujiang_bank_domain::rules::interest::{ATOMS_PER_MINOR, Interest};
use dujiang_bank_domain::rules::loan::classification::RiskClass;
use dujiang_bank_domain::rules::loan::prepayment::PrepaymentTerms;
use dujiang_bank_domain::rules::loan::schedule::Instalment;
use dujiang_bank_domain::rules::product::ProductKind;
use dujiang_bank_domain::rules::product::line::Agreement;
use dujiang_sdk::{Failure, Transaction};
use jiff::civil::Date;
use serde_json::Value;
use tokio_postgres::Row;
use tokio_postgres::types::ToSql;

use super::available_funds;
use super::posting::{account_ref, account_refs, post_end_of_day};
use super::slice::{Bounds, SliceProgress};
use crate::catalog::products::Catalog;
use crate::common::chart::accounting_rules;
use crate::common::errors::{account_not_found, concurrent_update, internal_error};
use crate::common::rows::{account_numbers, currency_of, enum_to_text, parse_account_number};

/// The maximum number of loans that one end-of-day transaction selects. The number is small because a loan can have
/// several hundred instalments.
const LOANS: usize = 256;
/// Builds a query for the loans that end-of-day processing has not yet processed for the day `$3`. The argument is a
/// further SQL condition on the parameters `$1` and `$2`.
///
/// `OFFSET 0` forces one lookup per loan. A merge join would read all earlier accounts again for each slice.
macro_rules! unprocessed {
    ($which:literal) => {
        concat!(
            "SELECT account FROM loan_agreements AS loan,
                LATERAL (SELECT until, is_recoverable FROM loan_state WHERE account = loan.account OFFSET 0) AS progress,
                LATERAL (SELECT state, import_id FROM accounts WHERE account = loan.account OFFSET 0) AS own
            WHERE until <= $3 AND drawn_on <= $3 AND (state <> 'closed' OR is_recoverable)
                AND coalesce(import_id NOT IN (SELECT import_id FROM preloaded_imports), true)
                AND account NOT IN (SELECT account FROM skipped_accounts WHERE step = 'loans') AND ",
            $which
        )
    };
}
const IN_RANGE: &str = unprocessed!("account > $1 AND account <= $2 ORDER BY account LIMIT $4");
const WITH_SIBLINGS: &str = unprocessed!(
    "account = ANY(ARRAY(SELECT unnest($1::text[]) UNION SELECT account FROM loan_agreements WHERE repaid_from = ANY($2)))"
);
const ROWS: &str = "
    SELECT account, accounts.currency, member, branch, product, product_version, cohort, drawn_on, agreement, repaid_from,
        until, penalty_minor, penalty_atoms, penalty_paid_minor, booked_interest_minor, booked_penalty_minor,
        booked_provision_minor, class, drawn_minor, period, exact_minor, exact_atoms, penalty_waived_minor,
        written_off_on, recovered_principal_minor, recovered_interest_minor, recovered_penalty_minor
    FROM loan_agreements JOIN loan_state USING (account) JOIN accounts USING (account)
        LEFT JOIN credit_state USING (account)
    WHERE account = ANY(ARRAY(SELECT unnest($1::text[]))) AND (state <> 'closed' OR written_off_on IS NOT NULL)
        AND coalesce(import_id NOT IN (SELECT import_id FROM preloaded_imports), true)
    ORDER BY account";
const SCHEDULES: &str = "
    SELECT account, instalment, from_day, due, coalesce(payable, due) AS payable, days, opening_minor, principal_minor,
        interest_minor, principal_paid_minor, interest_paid_minor, grace_minor, grace_atoms
    FROM repayment_schedule WHERE account = ANY($1) ORDER BY account, instalment";
const UPSERT_CREDIT: &str = "
    INSERT INTO credit_state (account, drawn_minor, period, exact_minor, exact_atoms)
    SELECT * FROM unnest($1::text[], $2::bigint[], $3::date[], $4::bigint[], $5::bigint[])
    ON CONFLICT (account) DO UPDATE SET drawn_minor = excluded.drawn_minor, period = excluded.period,
        exact_minor = excluded.exact_minor, exact_atoms = excluded.exact_atoms";
const DELETE_INSTALMENTS: &str = "
    DELETE FROM repayment_schedule USING unnest($1::text[], $2::smallint[]) AS old (account, first)
    WHERE repayment_schedule.account = old.account AND instalment >= first";
const WRITE: &str = "
    INSERT INTO repayment_schedule (account, instalment, payable, principal_paid_minor, interest_paid_minor, grace_minor,
        grace_atoms, from_day, due, days, opening_minor, principal_minor, interest_minor)
    SELECT * FROM unnest($1::text[], $2::smallint[], $3::date[], $4::bigint[], $5::bigint[], $6::bigint[], $7::bigint[],
        $8::date[], $9::date[], $10::integer[], $11::bigint[], $12::bigint[], $13::bigint[])";
/// Stores the states of loans, and skips loans that are already processed for the day `$10`.
const UPDATE: &str = "
    UPDATE loan_state SET until = $1, penalty_minor = new.penalty, penalty_atoms = new.atoms,
        penalty_paid_minor = new.paid, booked_interest_minor = new.interest, booked_penalty_minor = new.booked_penalty,
        booked_provision_minor = new.provision, class = new.class, penalty_waived_minor = new.waived,
        written_off_on = new.written_off, recovered_principal_minor = new.recovered_principal,
        recovered_interest_minor = new.recovered_interest, recovered_penalty_minor = new.recovered_penalty, is_recoverable = new.recoverable
    FROM unnest($2::text[], $3::bigint[], $4::bigint[], $5::bigint[], $6::bigint[], $7::bigint[], $8::bigint[], $9::text[],
            $11::bigint[], $12::date[], $13::bigint[], $14::bigint[], $15::bigint[], $16::boolean[])
        AS new (account, penalty, atoms, paid, interest, booked_penalty, provision, class,
            waived, written_off, recovered_principal, recovered_interest, recovered_penalty, recoverable)
    WHERE loan_state.account = new.account AND loan_state.until <= $10
    RETURNING 1";
const CHANGE: &str = "
    UPDATE repayment_schedule SET payable = new.payable, principal_paid_minor = new.principal,
        interest_paid_minor = new.interest, grace_minor = new.grace, grace_atoms = new.atoms
    FROM unnest($1::text[], $2::smallint[], $3::date[], $4::bigint[], $5::bigint[], $6::bigint[], $7::bigint[])
        AS new (account, instalment, payable, principal, interest, grace, atoms)
    WHERE repayment_schedule.account = new.account AND repayment_schedule.instalment = new.instalment";

/// Returns the first `max_rows` loans in a range that end-of-day processing has not yet processed for `day`.
pub(crate) async fn candidates(
    tx: &Transaction,
    day: Date,
    (after, through): &Bounds,
    max_rows: usize,
) -> Result<Vec<AccountNumber>, Failure> {
    let limit = i64::try_from(max_rows).unwrap_or(i64::MAX);
    account_numbers(&tx.query(IN_RANGE, &[after, through, &day, &limit]).await?)
}

/// Runs end-of-day processing of `day` for the next slice of loans in a range of account numbers. A slice is the batch
/// that one transaction handles: it selects at most `size` loans, and never more than 256 (`LOANS`). Returns how many
/// loans were selected, and where the next slice continues.
///
/// Loans that share a repayment account compete for that account's funds. If one of these loans has an amount due, the
/// slice processes all of them, even loans from another range.
pub(crate) async fn close_slice(
    tx: &Transaction,
    day: Date,
    bounds: &Bounds,
    size: usize,
    catalog: &Catalog,
) -> Result<SliceProgress, Failure> {
    let max_rows = size.min(LOANS);
    let numbers = candidates(tx, day, bounds, max_rows).await?;
    let done = SliceProgress::of(&numbers, max_rows, |account| *account);
    let mut rows = read_rows(tx, &numbers).await?;

    let sources = sources_of_due_loans(day, &rows)?;
    let mut available = BTreeMap::new();
    if !sources.is_empty() {
        let parameters: [&(dyn ToSql + Sync); 3] = [&names(&numbers), &names(&sources), &day];
        let loans = account_numbers(&tx.query(WITH_SIBLINGS, &parameters).await?)?;
        available = available_funds::lock(tx, day, &sources, &loans).await?;

        // Read again under the locks. Another range may have processed the siblings, or a borrower may have paid written-off debt.
        rows = read_rows(tx, &loans).await?;
    }

    if rows.is_empty() {
        return Ok(done);
    }

    let next = day.tomorrow().map_err(|error| internal_error(&error))?;
    let announced = LoanParameters {
        risk: catalog.tables.risk(day)?,
        holidays: catalog.tables.holidays(next)?,
        rates: &catalog.rates,
    };

    let computed = close_day(day, &rows, &mut available, announced, accounting_rules()?)
        .map_err(|error| internal_error(&error))?;
    let before: BTreeMap<AccountNumber, &LoanState> = rows
        .iter()
        .map(|row| (row.account_ref.account, &row.state))
        .collect();

    write_states(tx, day, &computed.states).await?;
    write_schedules(tx, &before, &computed.states).await?;

    let mut ends = BTreeMap::new();
    for row in &rows {
        ends.insert(row.account_ref.account, &row.account_ref);
        ends.extend(
            row.repaid_from
                .iter()
                .map(|source| (source.account, source)),
        );
    }

    post_end_of_day(tx, &computed.postings, &ends).await?;
    Ok(done)
}

/// A loan as read from the database, with its product code and the agreement that determines which product terms apply.
pub(crate) struct StoredLoan {
    pub(crate) row: LoanRow,
    pub(crate) product: String,
    pub(crate) agreement: Agreement,
}

impl StoredLoan {
    /// Returns the product's conditions for early repayment, as of the first day that end-of-day processing has not yet
    /// processed for this loan. `None` if the product allows no early repayment, or is not a term loan.
    pub(crate) fn prepayment_terms(
        &self,
        catalog: &Catalog,
    ) -> Result<Option<PrepaymentTerms>, Failure> {
        let terms = catalog
            .line(&self.product)?
            .terms(&self.agreement, self.row.state.until);
        match terms.map_err(|error| internal_error(&error))?.kind {
            ProductKind::TermLoan(loan) => Ok(loan.early),
            // Revolving credit is repayable at any time, without prepayment terms.
            _ => Ok(None),
        }
    }
}

fn names(accounts: &[AccountNumber]) -> Vec<String> {
    accounts.iter().map(ToString::to_string).collect()
}

/// Reads one loan with its repayment schedule. Fails with `account.not_found` if [`read`] omits the loan, for example
/// because the loan is closed.
pub(crate) async fn read_one(tx: &Transaction, loan: AccountNumber) -> Result<StoredLoan, Failure> {
    read(tx, &[loan])
        .await?
        .pop()
        .ok_or_else(|| account_not_found(loan))
}

async fn read_rows(tx: &Transaction, loans: &[AccountNumber]) -> Result<Vec<LoanRow>, Failure> {
    let stored = read(tx, loans).await?;
    Ok(stored.into_iter().map(|loan| loan.row).collect())
}

/// Reads loans with their repayment schedules, in the order of their numbers. Omits a loan whose import from the legacy
/// system is not yet live, or that was closed other than by a write-off.
pub(crate) async fn read(
    tx: &Transaction,
    loans: &[AccountNumber],
) -> Result<Vec<StoredLoan>, Failure> {
    if loans.is_empty() {
        return Ok(Vec::new());
    }

    let found = tx.query(ROWS, &[&names(loans)]).await?;
    let mut rows = found.iter().map(loan).collect::<Result<Vec<_>, _>>()?;
    read_schedules(tx, &mut rows).await?;
    read_sources(tx, &mut rows, &found).await?;

    let malformed = |_| Failure::internal("negative product version");
    let complete = |(row, found): (LoanRow, &Row)| {
        let agreement = Agreement {
            member: found.try_get("member")?,
            cohort: found.try_get("cohort")?,
            opened: found.try_get("drawn_on")?,
            version: found
                .try_get::<_, i32>("product_version")?
                .try_into()
                .map_err(malformed)?,
        };
        Ok(StoredLoan {
            row,
            product: found.try_get("product")?,
            agreement,
        })
    };

    rows.into_iter().zip(&found).map(complete).collect()
}

/// Decodes an exact amount of interest from two columns: whole minor units, and the remainder in atoms, the tiny
/// fractions of a minor unit in which unrounded interest is counted.
pub(super) fn interest(row: &Row, minor: &str, atoms: &str) -> Result<Interest, Failure> {
    let minor: i64 = row.try_get(minor)?;
    let atoms: i64 = row.try_get(atoms)?;
    Ok(Interest::from_atoms(
        i128::from(minor) * ATOMS_PER_MINOR + i128::from(atoms),
    ))
}

/// Splits an exact amount of interest into whole minor units and a remainder, for storage in two columns. The remainder
/// is in atoms, the tiny fractions of a minor unit in which unrounded interest is counted.
pub(super) fn interest_parts(interest: Interest) -> Result<(i64, i64), Failure> {
    let out_of_range = |_| Failure::internal("an amount of interest is out of range");
    let atoms = interest.atoms();
    let minor = i64::try_from(atoms.div_euclid(ATOMS_PER_MINOR)).map_err(out_of_range)?;
    Ok((
        minor,
        i64::try_from(atoms.rem_euclid(ATOMS_PER_MINOR)).map_err(out_of_range)?,
    ))
}

/// Decodes a loan without its schedule and repayment account.
fn loan(row: &Row) -> Result<LoanRow, Failure> {
    let end = account_ref(row)?;
    let malformed = |kind| move |_| Failure::internal(format!("a loan's {kind} is malformed"));
    let agreement: LoanAgreement = serde_json::from_value(row.try_get::<_, Value>("agreement")?)
        .map_err(malformed("agreement"))?;
    let class: RiskClass =
        serde_json::from_value(Value::String(row.try_get("class")?)).map_err(malformed("class"))?;
    let currency = currency_of(row)?;
    let until = row.try_get("until")?;
    let drawn = |minor| -> Result<RevolvingBalance, Failure> {
        let exact = interest(row, "exact_minor", "exact_atoms")?;
        let parts = AccrualParts {
            from: row.try_get("period")?,
            until,
            exact,
            overdraft: Interest::ZERO,
            minor_days: Vec::new(),
        };

        Ok(RevolvingBalance {
            minor,
            accrual: Accrual::from_parts(parts, currency),
        })
    };

    let credit = row
        .try_get::<_, Option<i64>>("drawn_minor")?
        .map(drawn)
        .transpose()?;
    let written_off_on: Option<Date> = row.try_get("written_off_on")?;
    let recovered = Debt {
        principal_minor: row.try_get("recovered_principal_minor")?,
        interest_minor: row.try_get("recovered_interest_minor")?,
        penalty_minor: row.try_get("recovered_penalty_minor")?,
    };

    Ok(LoanRow {
        account_ref: end,
        currency,
        agreement,
        repaid_from: None,
        state: LoanState {
            until,
            dues: Vec::new(),
            penalty: interest(row, "penalty_minor", "penalty_atoms")?,
            penalty_paid_minor: row.try_get("penalty_paid_minor")?,
            penalty_waived_minor: row.try_get("penalty_waived_minor")?,
            booked: PostedTotals {
                interest_minor: row.try_get("booked_interest_minor")?,
                penalty_minor: row.try_get("booked_penalty_minor")?,
                provision_minor: row.try_get("booked_provision_minor")?,
            },
            class,
            credit,
            write_off: written_off_on.map(|on| WriteOff { on, recovered }),
        },
    })
}

async fn read_schedules(tx: &Transaction, rows: &mut [LoanRow]) -> Result<(), Failure> {
    if rows.is_empty() {
        return Ok(());
    }

    let accounts: Vec<String> = rows
        .iter()
        .map(|row| row.account_ref.account.to_string())
        .collect();
    let mut dues: BTreeMap<AccountNumber, Vec<InstalmentState>> = BTreeMap::new();
    for row in tx.query(SCHEDULES, &[&accounts]).await? {
        let instalment: i16 = row.try_get("instalment")?;
        let due = InstalmentState {
            instalment: Instalment {
                number: u16::try_from(instalment)
                    .map_err(|_| Failure::internal("negative instalment number"))?,
                from: row.try_get("from_day")?,
                due: row.try_get("due")?,
                days: row.try_get("days")?,
                opening_minor: row.try_get("opening_minor")?,
                principal_minor: row.try_get("principal_minor")?,
                interest_minor: row.try_get("interest_minor")?,
            },
            payable: row.try_get("payable")?,
            principal_paid_minor: row.try_get("principal_paid_minor")?,
            interest_paid_minor: row.try_get("interest_paid_minor")?,
            in_grace: interest(&row, "grace_minor", "grace_atoms")?,
        };

        dues.entry(parse_account_number(row.try_get("account")?)?)
            .or_default()
            .push(due);
    }

    for row in rows {
        row.state.dues = dues.remove(&row.account_ref.account).unwrap_or_default();
    }

    Ok(())
}

async fn read_sources(tx: &Transaction, rows: &mut [LoanRow], read: &[Row]) -> Result<(), Failure> {
    let mut names = Vec::with_capacity(read.len());
    for row in read {
        names.push(row.try_get::<_, &str>("repaid_from")?);
    }

    let sources = account_refs(tx, &names).await?;
    for (row, name) in rows.iter_mut().zip(&names) {
        row.repaid_from = sources.get(*name).cloned();
    }

    Ok(())
}

/// Returns the current accounts from which end-of-day processing must collect on `day`: the repayment accounts of the
/// given loans that have an amount due, each listed once.
fn sources_of_due_loans(day: Date, rows: &[LoanRow]) -> Result<Vec<AccountNumber>, Failure> {
    let mut sources = BTreeSet::new();
    for row in rows {
        let owed = row
            .state
            .amounts_due(day)
            .map_err(|error| internal_error(&error))?;
        if !owed.is_empty() {
            sources.extend(row.repaid_from.as_ref().map(|source| source.account));
        }
    }

    Ok(sources.into_iter().collect())
}

/// Stores the new states of loans, without their repayment schedules, after end-of-day processing or an intraday
/// instruction. Fails if another transaction has already processed one of the loans for `processed_day`.
pub(crate) async fn write_states(
    tx: &Transaction,
    processed_day: Date,
    states: &[(AccountNumber, LoanState)],
) -> Result<(), Failure> {
    let Some(until) = states.first().map(|(_, state)| state.until) else {
        return Ok(());
    };

    let account: Vec<String> = states
        .iter()
        .map(|(account, _)| account.to_string())
        .collect();
    let penalties = states
        .iter()
        .map(|(_, state)| interest_parts(state.penalty))
        .collect::<Result<Vec<_>, _>>()?;
    let (penalty, atoms): (Vec<i64>, Vec<i64>) = penalties.into_iter().unzip();

    let column = |of: fn(&LoanState) -> i64| {
        states
            .iter()
            .map(|(_, state)| of(state))
            .collect::<Vec<i64>>()
    };
    let class = states
        .iter()
        .map(|(_, state)| enum_to_text(&state.class))
        .collect::<Result<Vec<_>, _>>()?;

    let written_off_on: Vec<Option<Date>> = states
        .iter()
        .map(|(_, state)| state.write_off.map(|write_off| write_off.on))
        .collect();
    let mut is_recoverable = Vec::with_capacity(states.len());
    for (_, state) in states {
        is_recoverable.push(
            state.write_off.is_some()
                && state.has_debt().map_err(|error| internal_error(&error))?,
        );
    }

    let written = tx
        .query(
            UPDATE,
            &[
                &until,
                &account,
                &penalty,
                &atoms,
                &column(|state| state.penalty_paid_minor),
                &column(|state| state.booked.interest_minor),
                &column(|state| state.booked.penalty_minor),
                &column(|state| state.booked.provision_minor),
                &class,
                &processed_day,
                &column(|state| state.penalty_waived_minor),
                &written_off_on,
                &column(|state| recovered(state).principal_minor),
                &column(|state| recovered(state).interest_minor),
                &column(|state| recovered(state).penalty_minor),
                &is_recoverable,
            ],
        )
        .await?;

    if written.len() != states.len() {
        return Err(concurrent_update());
    }

    write_credit(tx, states).await
}

fn recovered(state: &LoanState) -> Debt {
    state
        .write_off
        .map_or_default(|write_off| write_off.recovered)
}

/// Stores the drawn amount and accrual of credit lines.
pub(crate) async fn write_credit(
    tx: &Transaction,
    states: &[(AccountNumber, LoanState)],
) -> Result<(), Failure> {
    let of_credit = states
        .iter()
        .filter_map(|(account, state)| Some((account, state.credit.as_ref()?)));
    let credits: Vec<(&AccountNumber, &RevolvingBalance)> = of_credit.collect();
    if credits.is_empty() {
        return Ok(());
    }

    let account: Vec<String> = credits
        .iter()
        .map(|(account, _)| account.to_string())
        .collect();
    let drawn: Vec<i64> = credits.iter().map(|(_, drawn)| drawn.minor).collect();
    let accruals: Vec<AccrualParts> = credits
        .iter()
        .map(|(_, drawn)| drawn.accrual.parts())
        .collect();

    let period: Vec<Date> = accruals.iter().map(|accrual| accrual.from).collect();
    let exact = accruals
        .iter()
        .map(|accrual| interest_parts(accrual.exact))
        .collect::<Result<Vec<_>, _>>()?;
    let (minor, atoms): (Vec<i64>, Vec<i64>) = exact.into_iter().unzip();
    tx.query(UPSERT_CREDIT, &[&account, &drawn, &period, &minor, &atoms])
        .await
        .map(drop)
}

/// Updates the stored repayment schedules of loans from `before` to `states`. Only instalments that were added, changed
/// or removed are written.
pub(crate) async fn write_schedules(
    tx: &Transaction,
    before: &BTreeMap<AccountNumber, &LoanState>,
    states: &[(AccountNumber, LoanState)],
) -> Result<(), Failure> {
    let mut removed = Vec::new();
    let mut new = Vec::new();
    let mut changed = Vec::new();
    for (account, state) in states {
        let old = before.get(account).map_or(&[][..], |state| &state.dues[..]);
        let pairs = old.iter().zip(&state.dues);
        let same = pairs
            .clone()
            .take_while(|(old, new)| old.instalment == new.instalment)
            .count();
        removed.extend(old.get(same).map(|due| (*account, due)));
        new.extend(state.dues.iter().skip(same).map(|due| (*account, due)));

        let others = pairs.take(same).filter(|(old, new)| old != new);
        changed.extend(others.map(|(_, new)| (*account, new)));
    }

    if !removed.is_empty() {
        let old = InstalmentColumns::of(&removed)?;
        tx.query(DELETE_INSTALMENTS, &[&old.account, &old.instalment])
            .await?;
    }

    if !changed.is_empty() {
        let InstalmentColumns {
            account,
            instalment,
            payable,
            principal,
            interest,
            grace,
            atoms,
        } = InstalmentColumns::of(&changed)?;
        tx.query(
            CHANGE,
            &[
                &account,
                &instalment,
                &payable,
                &principal,
                &interest,
                &grace,
                &atoms,
            ],
        )
        .await?;
    }

    insert_instalments(tx, &new).await
}

/// The keys and the changeable values of many loan instalments, as one array per database column, so that one SQL
/// statement can write them all. The values are the payment date, the paid principal and interest, and the penalty
/// interest of the grace period.
struct InstalmentColumns {
    account: Vec<String>,
    instalment: Vec<i16>,
    payable: Vec<Date>,
    principal: Vec<i64>,
    interest: Vec<i64>,
    grace: Vec<i64>,
    atoms: Vec<i64>,
}

impl InstalmentColumns {
    fn of(dues: &[(AccountNumber, &InstalmentState)]) -> Result<Self, Failure> {
        let number = |due: &InstalmentState| {
            i16::try_from(due.instalment.number)
                .map_err(|_| Failure::internal("too many instalments"))
        };
        let graces = dues
            .iter()
            .map(|(_, due)| interest_parts(due.in_grace))
            .collect::<Result<Vec<_>, _>>()?;
        let (grace, atoms) = graces.into_iter().unzip();

        Ok(Self {
            account: dues
                .iter()
                .map(|(account, _)| account.to_string())
                .collect(),
            instalment: dues
                .iter()
                .map(|(_, due)| number(due))
                .collect::<Result<_, _>>()?,
            payable: dues.iter().map(|(_, due)| due.payable).collect(),
            principal: dues
                .iter()
                .map(|(_, due)| due.principal_paid_minor)
                .collect(),
            interest: dues
                .iter()
                .map(|(_, due)| due.interest_paid_minor)
                .collect(),
            grace,
            atoms,
        })
    }
}

/// Inserts new instalments into the repayment schedules of their loans.
pub(crate) async fn insert_instalments(
    tx: &Transaction,
    dues: &[(AccountNumber, &InstalmentState)],
) -> Result<(), Failure> {
    if dues.is_empty() {
        return Ok(());
    }

    let InstalmentColumns {
        account,
        instalment,
        payable,
        principal,
        interest,
        grace,
        atoms,
    } = InstalmentColumns::of(dues)?;

    let rows: Vec<&Instalment> = dues.iter().map(|(_, due)| &due.instalment).collect();
    let dates = |of: fn(&Instalment) -> Date| rows.iter().copied().map(of).collect::<Vec<Date>>();
    let minors = |of: fn(&Instalment) -> i64| rows.iter().copied().map(of).collect::<Vec<i64>>();
    let days: Vec<i32> = rows.iter().map(|row| row.days).collect();
    tx.query(
        WRITE,
        &[
            &account,
            &instalment,
            &payable,
            &principal,
            &interest,
            &grace,
            &atoms,
            &dates(|row| row.from),
            &dates(|row| row.due),
            &days,
            &minors(|row| row.opening_minor),
            &minors(|row| row.principal_minor),
            &minors(|row| row.interest_minor),
        ],
    )
    .await
    .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stores_interest_exactly() {
        for atoms in [0, 1, ATOMS_PER_MINOR - 1, ATOMS_PER_MINOR * 7 + 3, -1] {
            let (minor, rest) = interest_parts(Interest::from_atoms(atoms)).unwrap();
            assert!(rest >= 0 && i128::from(minor) * ATOMS_PER_MINOR + i128::from(rest) == atoms);
        }
        assert_eq!(
            enum_to_text(&RiskClass::SpecialMention).unwrap(),
            "special_mention"
        );
    }
}
