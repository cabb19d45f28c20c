//! Imports current accounts, time deposits and loans with their balances and accrued interest.

use std::collections::{HashMap, HashSet};

use dujiang_bank_domain::rules::product::ProductKind;
use dujiang_bank_domain::{AccountNumber, Money};
use dujiang_sdk::{Failure, Transaction};
use dujiang_types::import::{BatchResult, Fields};
use jiff::civil::Date;

use super::contracts::{self, Contract};
use super::error::RecordError;
use super::general_ledger::{members, place};
use super::position::{Booking, MIGRATION, Position, StoredAccount, post};
use super::record::{Parsed, Record, Records, accepted, column};
use super::{differences, instalments, loans};
use crate::catalog::products::Catalog;
use crate::common::business_day::open_day;
use crate::ledger::account::BANK_MANAGED;
use crate::ledger::writer::NewPosting;

/// The state of an imported account whose record has no field `state`.
pub(super) const DEFAULT_STATE: &str = "active";

const COMMON: &[&str] = &[
    "number",
    "customer",
    "member",
    "branch",
    "product",
    "currency",
    "balance",
    "accrued_interest",
    "state",
];

const CUSTOMERS: &str = "
    SELECT wanted FROM unnest($1::text[]) AS wanted
    WHERE NOT EXISTS (SELECT FROM customers WHERE customer = wanted AND import_id IS NOT NULL OFFSET 0)";
/// Inserts imported accounts. They get no `account-opened` event, because the accounts are not new to their customers.
const INSERT: &str = "
    INSERT INTO accounts (account, customer, legacy_number, member, branch, product, currency, product_version, limit_minor,
        imported_interest_minor, state, blocks, import_id, opened_on, opening_event)
    SELECT *, $12::smallint, $13::text, $14::date, NULL FROM unnest($1::text[], $2::text[], $3::text[], $4::text[], $5::text[],
        $6::text[], $7::text[], $8::integer[], $9::bigint[], $10::bigint[], $11::text[]) ORDER BY 1";
const LOWER_LIMITS: &str = "
    UPDATE accounts SET limit_minor = new.limit_minor FROM unnest($1::text[], $2::bigint[]) AS new (account, limit_minor)
    WHERE accounts.account = new.account AND accounts.account = ANY($1) AND new.limit_minor < accounts.limit_minor";
/// Marks the new accounts of suspended, ended or closed customers as restricted.
const RESTRICT: &str = "
    SELECT restrict_accounts(ARRAY(
        SELECT account FROM unnest($1::text[], $2::text[]) AS new (account, customer)
        WHERE (SELECT state FROM customers WHERE customer = new.customer) IN ('suspended', 'ended', 'closed')))";
const DELETE_CONTRACTS: &str = "
    WITH deposits AS (DELETE FROM time_deposits WHERE account = ANY($1)) DELETE FROM repayment_schedule WHERE account = ANY($1)";
/// Updates imported accounts from newer records. A loan's limit stays at its highest principal. `opened_on` becomes the
/// day of the newer record, because the bank computes interest from that day.
const UPDATE: &str = "
    UPDATE accounts SET limit_minor = CASE WHEN is_bank_managed(blocks) THEN accounts.limit_minor ELSE new.limit_minor END,
        imported_interest_minor = new.interest, state = new.state, opened_on = $5::date
    FROM unnest($1::text[], $2::bigint[], $3::bigint[], $4::text[]) AS new (account, limit_minor, interest, state)
    WHERE accounts.account = new.account AND accounts.account = ANY($1)";
/// Releases the open holds, deletes the overdraft records and ends the time deposit contracts of the accounts `$1`,
/// which are about to be closed on the day `$2`.
pub(super) const END_CONTRACTS: &str = "
    WITH released AS (UPDATE holds SET state = 'released' WHERE account = ANY($1) AND state = 'open'),
        overdrafts AS (DELETE FROM overdrafts WHERE account = ANY($1))
    INSERT INTO time_deposits (account, since) SELECT DISTINCT account, $2::date FROM time_deposits WHERE account = ANY($1)
    ON CONFLICT (account, since) DO UPDATE SET contract = NULL";

struct ImportedAccount<'a> {
    number: AccountNumber,
    name: String,
    legacy_number: &'a str,
    customer: &'a str,
    booking: Booking,
    version: i32,
    limit_minor: i64,
    state: &'a str,
    position: Position,
    /// The contract of a time deposit or loan, with the number of the linked current account.
    contract: Option<(AccountNumber, Contract)>,
}

/// The reference data against which a batch of account records is validated.
struct Reference {
    catalog: Catalog,
    members: HashSet<String>,
    today: Date,
}

fn parse<'a>(
    records: &Records<'_>,
    record: Record<'a>,
    Reference {
        catalog,
        members,
        today,
    }: &Reference,
) -> Parsed<ImportedAccount<'a>> {
    record.allow(&[
        COMMON,
        match records.kind {
            "account" => &["overdraft_limit"],
            "time-deposit" => &["linked_account", "rate", "term_start", "months", "renews"],
            _ => loans::FIELDS,
        },
    ])?;

    let (member, branch) = place(record, members)?;
    let code = record.text("product")?;
    let currency = record.currency()?;
    let line = catalog
        .line(code)
        .map_err(|_| RecordError::UnknownProduct)?;
    let (version, product) = line
        .on_offer(member, "", *today)
        .map_err(|_| RecordError::ProductNotOffered)?;

    let is_suitable = match &product.kind {
        ProductKind::Current { interest } => records.kind == "account" && interest.compounds,
        ProductKind::FixedTerm { .. } => records.kind == "time-deposit",
        ProductKind::TermLoan(_) => records.kind == "loan",
        _ => false,
    };

    if !is_suitable || product.currency != currency {
        return Err(RecordError::UnsuitableProduct {
            kind: records.kind.to_owned(),
        });
    }

    record.text("balance")?;
    let mut position = Position {
        balance: record.minor("balance")?,
        accrued: record.minor("accrued_interest")?,
        penalty: record.minor("accrued_penalty")?,
        imported_allowance: record.minor("allowance")?,
        ..Position::default()
    };
    let state = record.text_or("state", DEFAULT_STATE)?;

    if !matches!(state, "active" | "dormant" | "closed")
        || state == "closed" && position != Position::default()
    {
        return Err(RecordError::InvalidAccountState);
    }

    let limit_minor = if records.kind == "loan" {
        position.balance
    } else {
        -record.minor("overdraft_limit")?
    };
    if limit_minor > 0 || position.balance < limit_minor {
        return Err(RecordError::BelowLimit);
    }

    let mut contract = None;
    if records.kind != "account" && state != "closed" {
        let terms = Contract::parse(
            record,
            &product.kind,
            Money::new(position.balance, currency),
            (catalog, *today),
        )?;
        if let Contract::Deposit { deposit, .. } = &terms {
            position.adjustment = contracts::accrued(deposit, *today)? - position.accrued;
        }

        if record.0.get("linked_account").is_none_or(String::is_empty) {
            return Err(RecordError::UnsuitableLinkedAccount);
        }

        contract = Some((record.account(records.import, "linked_account")?, terms));
    }

    let number = record.account(records.import, "number")?;
    Ok(ImportedAccount {
        number,
        name: number.to_string(),
        legacy_number: record.number("number")?,
        customer: record.customer()?,
        booking: Booking {
            member: member.to_owned(),
            branch: branch.to_owned(),
            product: code.to_owned(),
            currency,
        },
        version: i32::try_from(version).map_err(RecordError::rule)?,
        limit_minor,
        state,
        position,
        contract,
    })
}

/// Checks that an imported account does not collide with another account, and that a newer record neither reopens it
/// nor changes its member, branch, product or currency. A time deposit or loan must also be linked to an open current
/// account of the same member and currency.
fn check(account: &ImportedAccount<'_>, stored: &HashMap<String, StoredAccount>) -> Parsed<()> {
    let is_closed = |stored: &StoredAccount| {
        stored
            .row
            .try_get("state")
            .is_ok_and(|state: &str| state == "closed")
    };

    if let Some(old) = stored.get(&account.name) {
        if old.row.try_get("legacy_number").ok() != Some(account.legacy_number) {
            return Err(RecordError::NumberCollision);
        }
        if old.booking != account.booking || is_closed(old) && account.state != "closed" {
            return Err(RecordError::AccountChanged);
        }
    }

    let Some((linked, _)) = &account.contract else {
        return Ok(());
    };

    let is_suitable = |linked: &StoredAccount| {
        let is_current = linked
            .row
            .try_get("is_managed")
            .is_ok_and(|is_managed: bool| !is_managed);
        is_current
            && !is_closed(linked)
            && (&linked.booking.member, linked.booking.currency)
                == (&account.booking.member, account.booking.currency)
    };
    if stored.get(&linked.to_string()).is_some_and(is_suitable) {
        return Ok(());
    }

    Err(RecordError::UnsuitableLinkedAccount)
}

pub(super) async fn load(
    tx: &Transaction,
    records: &Records<'_>,
    result: &mut BatchResult,
) -> Result<(), Failure> {
    let reference = Reference {
        catalog: Catalog::read(tx).await?,
        members: members(tx).await?,
        today: open_day(tx).await?,
    };
    let rows = accepted(records.indexed(), result, |record| {
        parse(records, record, &reference)
    });
    if records.dry_run {
        return Ok(());
    }

    let linked = rows
        .iter()
        .filter_map(|(_, account)| Some(account.contract.as_ref()?.0.to_string()));
    let stored = StoredAccount::read(
        tx,
        &[column(&rows, |row| row.name.clone()), linked.collect()].concat(),
    )
    .await?;
    let missing = tx
        .query(CUSTOMERS, &[&column(&rows, |row| row.customer)])
        .await?;

    let missing = missing
        .iter()
        .map(|row| row.try_get(0))
        .collect::<Result<HashSet<&str>, _>>()?;
    let schedules = if records.kind == "loan" {
        instalments::read(tx, &column(&rows, |row| row.name.clone())).await?
    } else {
        HashMap::new()
    };
    let rows = accepted(rows, result, |mut account| {
        if missing.contains(account.customer) {
            return Err(RecordError::UnknownCustomer);
        }
        if let Some((_, Contract::Loan(loan))) = &mut account.contract {
            let unpaid = schedules.get(&account.name).map_or(&[][..], Vec::as_slice);
            loan.set_schedule(unpaid, &reference.catalog)?;
        }
        check(&account, &stored).map(|()| account)
    });

    let mut postings = Vec::with_capacity(rows.len());
    for (_, account) in &rows {
        let old = stored.get(&account.name).map_or_default(|old| old.position);
        postings.extend(account.booking.postings(
            (records.import, MIGRATION),
            &account.name,
            (old, account.position),
        )?);
    }

    let (existing, new): (Vec<_>, Vec<_>) = rows
        .into_iter()
        .partition(|(_, account)| stored.contains_key(&account.name));
    insert(tx, records, reference.today, &new).await?;
    if existing.is_empty() {
        post(tx, postings).await?;
    } else {
        restate(tx, reference.today, &existing, postings).await?;
    }

    let with_contract = new.iter().chain(&existing).filter_map(|(_, account)| {
        account
            .contract
            .as_ref()
            .map(|(linked, terms)| (account.number, *linked, terms))
    });
    contracts::write(tx, reference.today, &with_contract.collect::<Vec<_>>()).await
}

/// Updates already imported accounts to match their newer records, and writes `postings`. The accounts' contracts are
/// deleted; the caller writes the new contracts.
async fn restate(
    tx: &Transaction,
    today: Date,
    existing: &[(usize, ImportedAccount<'_>)],
    postings: Vec<NewPosting>,
) -> Result<(), Failure> {
    // The balance must stay above the limit at every statement.
    let names = column(existing, |row| &row.name);
    let limits = column(existing, |row| row.limit_minor);
    tx.query(LOWER_LIMITS, &[&names, &limits]).await?;
    post(tx, postings).await?;

    let closed: Vec<&str> = existing
        .iter()
        .filter(|(_, account)| account.state == "closed")
        .map(|(_, account)| account.name.as_str())
        .collect();
    tx.query(DELETE_CONTRACTS, &[&names]).await?;
    tx.query(END_CONTRACTS, &[&closed, &today]).await?;

    let interests = column(existing, |row| row.position.accrued);
    let states = column(existing, |row| row.state);
    tx.query(UPDATE, &[&names, &limits, &interests, &states, &today])
        .await
        .map(drop)
}

async fn insert(
    tx: &Transaction,
    records: &Records<'_>,
    today: Date,
    new: &[(usize, ImportedAccount<'_>)],
) -> Result<(), Failure> {
    let blocks = if records.kind == "account" {
        0
    } else {
        BANK_MANAGED
    };
    tx.query(
        INSERT,
        &[
            &column(new, |row| &row.name),
            &column(new, |row| row.customer),
            &column(new, |row| row.legacy_number),
            &column(new, |row| &row.booking.member),
            &column(new, |row| &row.booking.branch),
            &column(new, |row| &row.booking.product),
            &column(new, |row| row.booking.currency.code()),
            &column(new, |row| row.version),
            &column(new, |row| row.limit_minor),
            &column(new, |row| row.position.accrued),
            &column(new, |row| row.state),
            &blocks,
            &records.import,
            &today,
        ],
    )
    .await?;

    let names = column(new, |row| &row.name);
    let customers = column(new, |row| row.customer);
    tx.query(RESTRICT, &[&names, &customers]).await.map(drop)
}

pub(super) async fn lookup(
    tx: &Transaction,
    records: &Records<'_>,
) -> Result<Vec<Option<Fields>>, Failure> {
    let numbers = records.keys(|record| record.account(records.import, "number"));
    let stored = StoredAccount::read(tx, &numbers).await?;
    let differences = differences::read(tx, records.kind, &stored).await?;

    let describe = |number: &String| {
        let Some(account) = stored.get(number) else {
            return Ok(None);
        };

        let mut record = account.describe()?;
        record.extend(differences.get(number).cloned().unwrap_or_default());
        Ok(Some(record))
    };
    numbers.iter().map(describe).collect()
}
