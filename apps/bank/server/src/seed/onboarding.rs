//! Bulk-inserts sample customers and opens their accounts.

use std::collections::HashSet;

use dujiang_bank_domain::rules::loan::schedule::Method;
use dujiang_bank_domain::rules::product::Product;
use dujiang_bank_domain::{AccountNumber, BankCode};
use dujiang_sdk::{Failure, Transaction, TransactionBody as _};
use jiff::civil::Date;
use serde::Serialize;

use super::amounts::{Term, yuan};
use super::customers::{Customer, CustomerRow};
use crate::catalog::products::Catalog;
use crate::common::business_day::open_day;
use crate::common::chart::{booking_entity, product_class};
use crate::common::errors::internal_error;
use crate::ledger::account::BANK_MANAGED;
use crate::ledger::locking::LockedAccounts;
use crate::ledger::writer::NewPosting;
use crate::operations::lending::disbursement::DisburseLoan;
use crate::operations::time_deposits::OpenTimeDeposit;
use crate::subledgers::time_deposits;

const PERSONAL: &str = "personal-current";
const COMPANY: &str = "company-current";
/// The code of the sample time deposit product, which is defined in `products.json`.
const TERM: &str = "personal-term.lump-sum";
const LOAN: &str = "farmer-loan.micro";

/// Inserts missing customers as active, with complete KYC records.
const INSERT_CUSTOMERS: &str = "
    WITH new AS (
        SELECT * FROM jsonb_to_recordset($1::jsonb) AS new (customer text, name text, kind text, birth_date date, identity text,
            details jsonb, valid_from date, valid_until date, holder text, person jsonb)
    ), entered AS (
        INSERT INTO customers (customer, name, kind, birth_date, state)
        SELECT customer, name, kind, birth_date, 'active' FROM new ON CONFLICT DO NOTHING RETURNING customer
    ), known AS (
        INSERT INTO identities (identity, customer) SELECT identity, customer FROM new JOIN entered USING (customer)
    ), documents AS (
        INSERT INTO identity_documents (customer, document, details, valid_from, valid_until)
        SELECT customer, 1, details, valid_from, valid_until FROM new JOIN entered USING (customer)
    ), related AS (
        INSERT INTO relations (customer, relation, kind, share_bp, holder, person, from_day)
        SELECT customer, relation, role.kind, share_bp, holder, person, valid_from
        FROM new JOIN entered USING (customer),
            (VALUES (1, 'legal_representative', 0), (2, 'beneficial_owner', 10000)) AS role (relation, kind, share_bp)
        WHERE holder IS NOT NULL
    )
    SELECT customer FROM entered";
const SERIALS: &str = "SELECT nextval('account_serial') FROM generate_series(1, $1::bigint)";
const OPEN: &str = "
    INSERT INTO accounts (account, customer, currency, limit_minor, member, branch, product, product_version, blocks)
    SELECT account, customer, 'CNY', 0, member, branch, product, version, blocks
    FROM jsonb_to_recordset($1::jsonb) AS new (account text, customer text, member text, branch text, product text,
        version integer, blocks smallint)";

/// Inserts sample customers and opens their accounts within one transaction, using the open day and the catalog that
/// the transaction has read.
pub(super) struct Onboarding<'t> {
    tx: &'t Transaction,
    day: Date,
    catalog: Catalog,
}

/// A newly opened current account of a sample customer. `nth` is its index among that customer's current accounts, from
/// 0.
pub(super) struct CurrentAccount {
    pub(super) holder: Customer,
    pub(super) nth: u64,
    pub(super) number: AccountNumber,
}

/// A sample customer's newly opened time deposit, with the order from which its funding posting is built.
pub(super) struct Saving {
    pub(super) account: AccountNumber,
    holder: Customer,
    order: OpenTimeDeposit<'static>,
}

#[derive(Serialize)]
struct Row {
    account: String,
    customer: String,
    member: &'static str,
    branch: String,
    product: &'static str,
    version: u32,
    blocks: i16,
}

/// Selects the sample customers in `page` who should have a time deposit or a loan, as `term` decides. Yields each
/// one's first current account, with the principal and the term.
fn first_of(
    page: &[CurrentAccount],
    term: fn(Customer) -> Option<Term>,
) -> impl Iterator<Item = (&CurrentAccount, Term)> {
    let first = page.iter().filter(|account| account.nth == 0);
    first.filter_map(move |account| Some((account, term(account.holder)?)))
}

fn document(rows: &impl Serialize) -> Result<serde_json::Value, Failure> {
    serde_json::to_value(rows).map_err(|error| internal_error(&error))
}

impl<'t> Onboarding<'t> {
    pub(super) async fn open(tx: &'t Transaction) -> Result<Self, Failure> {
        Ok(Self {
            tx,
            day: open_day(tx).await?,
            catalog: Catalog::read(tx).await?,
        })
    }

    /// Inserts the customers that do not exist yet, and returns these new customers.
    pub(super) async fn insert_customers(
        &self,
        customers: &[Customer],
    ) -> Result<Vec<Customer>, Failure> {
        let rows = customers.iter().map(|customer| customer.row());
        let rows: Vec<CustomerRow> = rows.collect::<Result<_, _>>().map_err(Failure::Rejected)?;
        let inserted = self
            .tx
            .query(INSERT_CUSTOMERS, &[&document(&rows)?])
            .await?;
        let inserted: HashSet<&str> = inserted
            .iter()
            .map(|row| row.try_get(0))
            .collect::<Result<_, _>>()?;

        Ok(customers
            .iter()
            .filter(|customer| inserted.contains(&*customer.id()))
            .copied()
            .collect())
    }

    pub(super) async fn open_current(
        &self,
        holders: &[Customer],
    ) -> Result<Vec<CurrentAccount>, Failure> {
        let each = holders
            .iter()
            .flat_map(|holder| (0..holder.accounts()).map(|nth| (*holder, nth)));
        let each: Vec<(Customer, u64)> = each.collect();
        let product = |holder: Customer| {
            if holder.trade().is_some() {
                COMPANY
            } else {
                PERSONAL
            }
        };

        let accounts = each
            .iter()
            .map(|(holder, _)| (*holder, product(*holder), 0));
        let numbers = self.open_accounts(accounts.collect()).await?;
        let opened = each.into_iter().zip(numbers);
        Ok(opened
            .map(|((holder, nth), number)| CurrentAccount {
                holder,
                nth,
                number,
            })
            .collect())
    }

    /// Opens the accounts and stores the contracts of the sample time deposits of the customers in `page`. No money
    /// moves: the caller must post the funding of each returned deposit.
    pub(super) async fn open_savings(
        &self,
        page: &[CurrentAccount],
    ) -> Result<Vec<Saving>, Failure> {
        let accounts =
            first_of(page, Customer::saving).map(|(from, _)| (from.holder, TERM, BANK_MANAGED));
        let numbers = self.open_accounts(accounts.collect()).await?;
        let mut savings = Vec::new();
        let mut held = Vec::new();
        for ((from, term), account) in first_of(page, Customer::saving).zip(numbers) {
            let amount = yuan(term.minor);
            let months = Some(term.months);
            let order = OpenTimeDeposit {
                from: from.number,
                product: TERM,
                amount,
                months,
                renews: None,
            };

            let (_, product) = self.offered(from.holder, TERM)?;
            held.push((
                account,
                from.number,
                order.contract(product, &self.catalog, self.day)?,
            ));
            savings.push(Saving {
                account,
                holder: from.holder,
                order,
            });
        }

        time_deposits::insert_contracts(self.tx, self.day, &held).await?;
        Ok(savings)
    }

    /// Disburses a sample loan to each customer in `page` who should have one, through the bank's regular loan
    /// operation.
    pub(super) async fn lend(&self, page: &[CurrentAccount]) -> Result<(), Failure> {
        for (into, term) in first_of(page, Customer::loan) {
            let product = LOAN.to_owned();
            let amount = yuan(term.minor);
            let method = Method::EqualInstalments;
            let loan = DisburseLoan {
                deposit: into.number,
                product,
                amount,
                method,
                months: term.months,
            };
            loan.run(self.tx).await?;
        }
        Ok(())
    }

    /// The version of a product that is on offer to a customer.
    fn offered(&self, holder: Customer, product: &str) -> Result<(u32, &Product), Failure> {
        let offer = self
            .catalog
            .line(product)?
            .on_offer(holder.member().id, "", self.day);
        offer.map_err(|error| {
            Failure::rejected(BankCode::ProductNotOffered, format!("{product}: {error}"))
        })
    }

    /// Opens accounts for sample customers, and returns the account numbers. Each tuple has the holder, the product,
    /// and the bit mask of the account's blocks.
    async fn open_accounts(
        &self,
        accounts: Vec<(Customer, &'static str, i16)>,
    ) -> Result<Vec<AccountNumber>, Failure> {
        let count = i64::try_from(accounts.len()).unwrap_or(i64::MAX);
        let serials = self.tx.query(SERIALS, &[&count]).await?;
        let mut numbers = Vec::with_capacity(accounts.len());
        let mut rows = Vec::with_capacity(accounts.len());
        for ((holder, product, blocks), row) in accounts.into_iter().zip(&serials) {
            let serial = u64::try_from(row.try_get::<_, i64>(0)?).ok();
            let number = serial.and_then(|serial| AccountNumber::new(holder.slot(), serial));
            let number = number
                .ok_or_else(|| Failure::internal("the unit's account numbers are exhausted"))?;
            numbers.push(number);
            rows.push(Row {
                account: number.to_string(),
                customer: holder.id(),
                member: holder.member().id,
                branch: holder.branch(),
                product,
                version: self.offered(holder, product)?.0,
                blocks,
            });
        }

        self.tx.query(OPEN, &[&document(&rows)?]).await?;
        Ok(numbers)
    }
}

impl Saving {
    /// Builds the posting that moves the principal from the sample customer's current account into the time deposit.
    /// The caller must write the posting.
    pub(super) fn funding_posting(
        &self,
        accounts: &mut LockedAccounts,
    ) -> Result<NewPosting, Failure> {
        let at = booking_entity(self.holder.member().id, &self.holder.branch())?;
        self.order
            .funding_posting(self.account, (&at, &product_class(PERSONAL)), accounts)
    }
}
