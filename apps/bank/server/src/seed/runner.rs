//! Seeds a unit with sample data in batches.
//!
//! All data derives from customer numbers, and existing customers are skipped, so an interrupted run can be
//! repeated. Money moves only through regular postings.

use dujiang_bank_domain::AccountNumber;
use dujiang_sdk::{Failure, Transaction, TransactionBody, UnitContext};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use uuid::Uuid;

use super::amounts::{Payment, yuan};
use super::customers::{Customer, MEMBERS};
use super::onboarding::{CurrentAccount, Onboarding, Saving};
use super::random::{draw, index, nth, one_of};
use crate::catalog::changes::{CatalogItem, apply_replicated};
use crate::common::errors::internal_error;
use crate::ledger::internal_accounts::CASH;
use crate::ledger::locking::LockedAccounts;
use crate::ledger::posting::PostingKind;
use crate::ledger::writer::{Leg, NewPosting};
use crate::operations::customers::claims::IdentityClaim;

/// Customers per transaction: a few thousand entries, well within the statement timeout.
const CUSTOMERS: usize = 500;
/// How many sample customers are examined per transaction when seeding identity claims, the records that reserve an
/// identity document for one customer.
const CLAIMS: usize = 2_000;
const INSERT_CLAIMS: &str = "INSERT INTO identity_claims (digest, customer) SELECT * FROM unnest($1::text[], $2::text[]) ON CONFLICT DO NOTHING";
/// Concurrent transactions per unit: one works while the other waits for its commit.
const LANES: usize = 2;
/// The number of sample payments that seeding attempts for each account, after the account's opening deposit.
const PAYMENTS: u64 = 2;
/// Minimum balance after a payment, in fen, so that every account can still pay.
const RESERVE_MINOR: i64 = 10_000;
/// The definitions of the sample bank's products, as a JSON list of catalog items.
const PRODUCTS: &str = include_str!("products.json");
/// Sets the fill factor of `accounts` to 50 % during seeding. Half-filled pages leave space for a second version of
/// each row, so balance updates are HOT (heap-only tuples) and need no index update.
const HALF_FILL: &str = "ALTER TABLE accounts SET (fillfactor = 50)";
/// Resets the fill factor of `accounts` after loading. PostgreSQL prunes a page on each access while the page's free
/// space is below the fill factor's reserve, and that pruning cost a tenth of the database's CPU time.
const FULL_FILL: &str = "ALTER TABLE accounts SET (fillfactor = 100)";
/// Names the members that still have their default name.
const NAME: &str = "
    UPDATE members SET name = new.name, revision = 2 FROM unnest($1::text[], $2::text[]) AS new (member, name)
    WHERE members.member = new.member AND revision = 1";

/// Fills this unit with its share of a sample bank that has about `accounts` current accounts in all. Calls `opened`
/// with each batch of newly opened account numbers. Existing customers are skipped, so an interrupted run can be
/// repeated.
pub async fn seed(
    unit: &UnitContext,
    accounts: u64,
    mut opened: impl FnMut(&[AccountNumber]),
) -> Result<(), Failure> {
    unit.write(&SeedReferenceData).await?;
    unit.write(&SetFillFactor(HALF_FILL)).await?;

    // Include all accounts of the last customer, so that a larger bank extends a smaller one.
    let mut before = 0;
    let customers = (0..)
        .map(|number| Customer { number })
        .take_while(move |customer| {
            let wanted = before < accounts;
            before += customer.accounts();
            wanted
        });

    let mut all = stream::iter(customers.clone()).chunks(CLAIMS);
    while let Some(batch) = all.next().await {
        unit.write(&SeedClaims(unit, batch)).await?;
    }

    let ours = customers.filter(|customer| unit.unit().owns(customer.slot()));
    let mut batches = stream::iter(ours)
        .chunks(CUSTOMERS)
        .map(|customers| async move { unit.write(&SeedBatch(customers)).await })
        .buffer_unordered(LANES);
    while let Some(numbers) = batches.try_next().await? {
        opened(&numbers);
    }

    unit.write(&SetFillFactor(FULL_FILL)).await
}

/// Stores an identity claim, which reserves an identity document for one customer, for each of the given sample
/// customers whose document hashes to this unit.
struct SeedClaims<'a>(&'a UnitContext, Vec<Customer>);

impl TransactionBody for SeedClaims<'_> {
    type Output = ();
    async fn run(&self, tx: &Transaction) -> Result<(), Failure> {
        let mut digests = Vec::new();
        let mut customers = Vec::new();
        for customer in &self.1 {
            let claim = IdentityClaim::new(
                &customer.row().map_err(Failure::Rejected)?.identity,
                &customer.id(),
            );
            if self.0.unit().owns(claim.slot()) {
                digests.push(claim.digest);
                customers.push(claim.customer);
            }
        }

        tx.query(INSERT_CLAIMS, &[&digests, &customers])
            .await
            .map(drop)
    }
}

struct SetFillFactor(&'static str);

impl TransactionBody for SetFillFactor {
    type Output = ();
    async fn run(&self, tx: &Transaction) -> Result<(), Failure> {
        tx.query(self.0, &[]).await.map(drop)
    }
}

/// A transaction that gives the member credit unions their names, and adds the sample products. It is safe to repeat.
struct SeedReferenceData;

impl TransactionBody for SeedReferenceData {
    type Output = ();
    async fn run(&self, tx: &Transaction) -> Result<(), Failure> {
        let (members, names): (Vec<_>, Vec<_>) = MEMBERS
            .iter()
            .map(|member| (member.id, member.name()))
            .unzip();
        tx.query(NAME, &[&members, &names]).await?;

        let items: Vec<CatalogItem> =
            serde_json::from_str(PRODUCTS).map_err(|error| internal_error(&error))?;
        for item in &items {
            apply_replicated(tx, item).await?;
        }

        Ok(())
    }
}

/// A transaction that inserts a batch of sample customers with their accounts, time deposits, loans and payments to
/// each other. Skips existing customers, and returns the numbers of the new current accounts.
struct SeedBatch(Vec<Customer>);

impl TransactionBody for SeedBatch {
    type Output = Vec<AccountNumber>;
    async fn run(&self, tx: &Transaction) -> Result<Vec<AccountNumber>, Failure> {
        let onboarding = Onboarding::open(tx).await?;
        let holders = onboarding.insert_customers(&self.0).await?;
        if holders.is_empty() {
            return Ok(Vec::new());
        }

        let batch = onboarding.open_current(&holders).await?;
        let savings = onboarding.open_savings(&batch).await?;
        post(tx, &batch, &savings).await?;
        onboarding.lend(&batch).await?;
        Ok(batch.iter().map(|account| account.number).collect())
    }
}

/// Posts the sample transactions of a batch of accounts: opening deposits, the funding of time deposits, and payments.
async fn post(
    tx: &Transaction,
    batch: &[CurrentAccount],
    savings: &[Saving],
) -> Result<(), Failure> {
    let numbers = batch.iter().map(|account| account.number);
    let numbers: Vec<_> = numbers
        .chain(savings.iter().map(|saving| saving.account))
        .collect();
    let postings = batch.len() * index(1 + PAYMENTS) + savings.len();
    let (mut accounts, mut writer) = LockedAccounts::lock(tx, &numbers, 2 * postings).await?;
    let mut drafts = Vec::with_capacity(postings);
    for account in batch {
        drafts.push(opening_deposit(account, &mut accounts)?);
    }
    for saving in savings {
        drafts.push(saving.funding_posting(&mut accounts)?);
    }

    let companies: Vec<&CurrentAccount> = batch
        .iter()
        .filter(|account| account.holder.trade().is_some())
        .collect();
    for at in 0..PAYMENTS {
        drafts.extend(
            batch
                .iter()
                .filter_map(|one| pay(one, at, (batch, &companies), &mut accounts)),
        );
    }

    writer.post(tx, drafts).await
}

fn opening_deposit(
    account: &CurrentAccount,
    accounts: &mut LockedAccounts,
) -> Result<NewPosting, Failure> {
    let number = account.number;
    let amount = yuan(account.holder.opening_balance(account.nth));
    let leg = accounts
        .get(number)
        .and_then(|account| account.credit(amount.minor));
    let cash = Leg::internal(CASH, yuan(-amount.minor));
    let legs = vec![cash, leg.map_err(Failure::Rejected)?];
    let head = NewPosting::new(
        Uuid::now_v7(),
        PostingKind::Deposit,
        &number.to_string(),
        amount,
        "原系统余额转入",
    );

    Ok(NewPosting {
        key: Some(format!("seed-{number}-0")),
        legs,
        ..head
    })
}

/// Builds the sample payment number `at` between the account `one` and another account of the batch, in either
/// direction. Returns `None` if both belong to the same customer, or if the payer's funds are insufficient.
fn pay(
    one: &CurrentAccount,
    at: u64,
    (batch, companies): (&[CurrentAccount], &[&CurrentAccount]),
    accounts: &mut LockedAccounts,
) -> Option<NewPosting> {
    let number = nth(one.holder.number, one.nth * PAYMENTS + at);
    // Most payments involve one of the few companies.
    let other = if companies.is_empty() || draw(number, "private", 3) == 0 {
        one_of(number, "other", batch)
    } else {
        *one_of(number, "other", companies)
    };
    let payment = Payment::between(one.holder, other.holder, number);
    let (from, to) = if payment.is_reversed {
        (other, one)
    } else {
        (one, other)
    };

    let balance = accounts.get(from.number).ok()?.balance_minor;
    if from.holder.number == to.holder.number || balance < payment.minor + RESERVE_MINOR {
        return None;
    }

    let amount = yuan(payment.minor);
    let legs = accounts.transfer(from.number, to.number, amount).ok()?;
    let payer = from.number.to_string();
    let head = NewPosting::new(
        Uuid::now_v7(),
        PostingKind::Transfer,
        &payer,
        amount,
        payment.text,
    );

    let key = Some(format!("seed-{}-{}", one.number, at + 1));
    Some(NewPosting {
        key,
        to_account: Some(to.number.to_string()),
        legs: legs.into(),
        ..head
    })
}
