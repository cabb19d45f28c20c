//! Extracts a ledger from the database into the auditor's input model.
//!
//! After a split, an account's history is in the general ledger of the old unit, while its balance may be in the new
//! unit. The units that are related by splits form a *family*, and are extracted as one ledger.

use std::collections::{BTreeMap, HashMap, HashSet};

use dujiang_bank_archive::ArchivedEntry;
use dujiang_bank_auditor::input::{
    Account, AuditInput, BookingEntity, Clearing, Entry, Exchanges, Kind, Product, Receivables,
    ReportedBalance, ReportedLine,
};
use dujiang_sdk::{BoundStatement, Failure, Transaction, TransactionBody, UnitContext};
use dujiang_types::Slot;
use jiff::civil::Date;
use serde_json::Value;
use tokio_postgres::Row;
use tokio_postgres::types::Json as SqlJson;

use super::agreements::{Class, StoredAgreement, in_force};
use super::conditions::{self, AccountOpening, Launch};
use super::queries::{
    self, AUDIT_ENTRIES_QUERY, AUDIT_SNAPSHOT_QUERIES, FAMILY, announced, closing, currency,
    exchange, exchange_rate, holidays, kind, line, number, parse_gl_key, rate, risk,
};
use super::servicing;
use crate::archive::file::{ArchiveFile, Query};

/// The number of entries that one transaction reads. A read of this size stays well within the transaction timeout.
const PAGE: i64 = 50_000;
/// The position of the unclosed days' entries in [`AUDIT_SNAPSHOT_QUERIES`].
const LATER_ENTRIES: usize = 6;
/// The names and general ledger codes of the internal accounts for money in transit, clearing, settlement and suspense.
/// Their entries belong to the clearing centre.
const SETTLEMENT_ACCOUNTS: [(&str, &str); 4] = [
    ("in_transit", "300101"),
    ("clearing", "300104"),
    ("nostro", "100302"),
    ("suspense", "224101"),
];
const CASH: &str = "100101";
/// The general ledger code of amounts that customers owe other than loans, such as unpaid fees.
const RECEIVABLES: &str = "122102";
/// The general ledger code of the allowance for losses on loans and overdrafts.
const ALLOWANCE: &str = "130401";
/// The general ledger code of retained earnings.
const RETAINED: &str = "410401";
/// The code `0000`, which denotes both the settlement centre as a member and the head office as a branch of any member.
const CENTRE: &str = "0000";

/// The auditor's input for one unit, or for one family of units that are related by splits. The input excludes the
/// clearing system's payment list.
#[derive(Debug)]
pub struct AuditExtract {
    /// The entries, contract terms and reported balances to pass to the auditor.
    pub input: AuditInput,
    /// The number of accounts whose interest the auditor cannot recompute, by product code.
    ///
    /// An account is skipped if its terms are unsupported, if it is a loan or a time deposit that follows changing terms,
    /// if its import is not complete, or if version 0.1 stored a notice cancellation and a withdrawal on the same day.
    pub skipped: BTreeMap<String, u64>,
    /// The position of each account in `input.accounts`, by account number.
    indexes: HashMap<String, usize>,
}

impl AuditExtract {
    /// Groups the units that are related by splits into families. Each family is audited as one ledger.
    pub async fn families(units: Vec<UnitContext>) -> Result<Vec<Vec<UnitContext>>, Failure> {
        let mut families = BTreeMap::<String, Vec<_>>::new();
        for unit in units {
            families
                .entry(unit.read(&Family).await?.try_get("id")?)
                .or_default()
                .push(unit);
        }

        Ok(families.into_values().collect())
    }

    /// Extracts the ledger of a family of units that are related by splits.
    ///
    /// # Errors
    /// Fails if a unit of the family is missing or is being split, or if the units' last closed days differ.
    pub async fn read(family: &[UnitContext]) -> Result<Self, Failure> {
        let mut whole: Option<Self> = None;
        let mut later = Vec::new();
        for (index, unit) in family.iter().enumerate() {
            let row = unit.read(&Family).await?;
            let is_present = |slot: i32| {
                let slot = u16::try_from(slot).ok().and_then(Slot::new);
                family
                    .iter()
                    .any(|member| slot.is_some_and(|slot| member.unit().owns(slot)))
            };

            if row.try_get("is_splitting")?
                || !row
                    .try_get::<_, Vec<i32>>("slots")?
                    .into_iter()
                    .all(is_present)
            {
                return Err(Failure::internal(
                    "the unit was split; wait for the cleanup, and repeat --units, --secret and --identity for the home of each part",
                ));
            }

            let mut snapshot = unit.read(&Snapshot).await?;
            later.push(std::mem::take(&mut snapshot[LATER_ENTRIES]));

            let mut part = Self::from_snapshot(&snapshot)?;
            for closing in &mut part.input.closings {
                closing.last_entry = family_number(closing.last_entry, index, family);
            }

            whole = Some(match whole {
                Some(whole) => whole.merge(part)?,
                None => part,
            });
        }

        let mut whole = whole.ok_or_else(|| Failure::internal("the family has no unit"))?;
        for ((index, unit), mut rows) in family.iter().enumerate().zip(later) {
            let first = whole.input.entries.len();
            let mut page = Page {
                through: whole.input.closed_through,
                after: 0,
            };
            loop {
                whole.add(&rows)?;
                rows = unit.read(&page).await?;
                let Some(last) = rows.last() else { break };
                page.after = last.try_get("entry")?;
            }

            whole.add_archived(unit, first).await?;
            for entry in &mut whole.input.entries[first..] {
                entry.number = family_number(entry.number, index, family);
            }
        }

        Ok(whole)
    }

    /// Adds the entries that only the unit's archive has. The unit's other entries begin at the index `first`. They are
    /// read before the archive, so that an entry that is deleted meanwhile is not missed.
    async fn add_archived(&mut self, unit: &UnitContext, first: usize) -> Result<(), Failure> {
        let files = ArchiveFile::list(unit).await?;
        let last_month = files.last().map(|file| file.month);
        let stored: HashSet<u64> = self.input.entries[first..]
            .iter()
            .filter(|entry| Some(entry.booked_on) <= last_month)
            .map(|entry| entry.number)
            .collect();

        for file in files {
            let (_, rows) = file.read(unit.unit().files()).await?;
            let deleted: Vec<_> = rows
                .into_iter()
                .flat_map(ArchivedEntry::with_contra)
                .filter(|row| !stored.contains(&row.entry.unsigned_abs()))
                .collect();
            self.add(
                &unit
                    .read(&Query(queries::DELETED_ENTRIES, &[&SqlJson(deleted)]))
                    .await?,
            )?;
        }

        Ok(())
    }

    /// Combines this audit extract with the extract of another unit that is related to it by a split, adding that
    /// unit's accounts and totals. Both have the same reference data. Fails if their last closed days differ.
    fn merge(
        mut self,
        Self {
            input: other,
            skipped,
            indexes,
        }: Self,
    ) -> Result<Self, Failure> {
        let input = &mut self.input;
        if input.closed_through != other.closed_through {
            return Err(Failure::internal(
                "the parts of a split unit have closed different days; repeat the audit later",
            ));
        }

        self.indexes.extend(
            indexes
                .into_iter()
                .map(|(account, index)| (account, input.accounts.len() + index)),
        );
        for (product, count) in skipped {
            *self.skipped.entry(product).or_default() += count;
        }

        input.accounts.extend(other.accounts);
        input.balances.extend(other.balances);
        input.conditions.extend(other.conditions);
        servicing::merge(&mut input.servicing, other.servicing);
        input.exchanges.deals.extend(other.exchanges.deals);
        if let Some((own, other)) = input.receivables.as_mut().zip(other.receivables) {
            own.restricted.extend(other.restricted);
            own.dormant.extend(other.dormant);
        }

        for (own, other) in input.closings.iter_mut().zip(other.closings) {
            own.last_entry = own.last_entry.max(other.last_entry);
        }

        for line in other.trial {
            let is_same = |own: &&mut ReportedLine| {
                (&own.entity, own.currency, &own.code) == (&line.entity, line.currency, &line.code)
            };
            match input.trial.iter_mut().find(is_same) {
                Some(own) => {
                    own.debits_minor += line.debits_minor;
                    own.credits_minor += line.credits_minor;
                }
                None => input.trial.push(line),
            }
        }

        Ok(self)
    }

    /// Builds the extract from the results of [`AUDIT_SNAPSHOT_QUERIES`], without the entries of closed days.
    pub fn from_snapshot(
        snapshot: &[Vec<Row>; AUDIT_SNAPSHOT_QUERIES.len()],
    ) -> Result<Self, Failure> {
        let [
            through,
            accounts,
            products,
            rates,
            closings,
            trial,
            later,
            tables,
            exchange_rates,
            exchanges,
            restricted,
            dormant,
            launches,
            loans,
            waivers,
            set_aside,
        ] = snapshot;

        let through = through
            .first()
            .ok_or_else(|| Failure::internal("the unit has no business day"))?;
        let clearing = Clearing {
            centre: CENTRE.to_owned(),
            desk: CENTRE.to_owned(),
            branches: "300102".to_owned(),
            members: "300103".to_owned(),
        };

        let input = AuditInput {
            closed_through: through.try_get("day")?,
            accounts: Vec::with_capacity(accounts.len()),
            entries: Vec::new(),
            conditions: Vec::new(),
            rates: rates.iter().map(rate).collect::<Result<_, _>>()?,
            risk: announced(tables, "loan-risk", risk)?,
            holidays: announced(tables, "holidays", holidays)?,
            closings: closings.iter().map(closing).collect::<Result<_, _>>()?,
            clearing: Some(clearing),
            receivables: Some(Receivables {
                code: RECEIVABLES.to_owned(),
                restricted: restricted
                    .iter()
                    .map(|row| row.try_get("account"))
                    .collect::<Result<_, _>>()?,
                dormant: dormant
                    .iter()
                    .map(queries::dormant)
                    .collect::<Result<_, _>>()?,
                // Prepayment fees are not extracted.
                income_complete: false,
            }),
            interbank: None,
            overdraft_allowance: Some(ALLOWANCE.to_owned()),
            rate_floor_from: through.try_get("rate_floor_from")?,
            retained_profit: Some(RETAINED.to_owned()),
            exchanges: Exchanges {
                rates: exchange_rates
                    .iter()
                    .map(exchange_rate)
                    .collect::<Result<_, _>>()?,
                deals: exchanges.iter().map(exchange).collect::<Result<_, _>>()?,
            },
            servicing: servicing::read(loans, waivers, set_aside)?,
            balances: Vec::with_capacity(accounts.len()),
            trial: trial.iter().map(line).collect::<Result<_, _>>()?,
        };

        let mut extract = Self {
            input,
            skipped: BTreeMap::new(),
            indexes: HashMap::new(),
        };
        let mut lines: HashMap<&str, ProductHistory> = HashMap::new();

        for row in products {
            lines
                .entry(row.try_get("code")?)
                .or_default()
                .versions
                .push(row.try_get("product")?);
        }

        for row in launches {
            lines
                .entry(row.try_get("code")?)
                .or_default()
                .launches
                .extend(Launch::from_row(row)?);
        }

        for row in accounts {
            extract.add_account(row, &lines)?;
        }

        extract.add(later)?;
        Ok(extract)
    }

    /// Decodes rows of ledger entries and appends them to the auditor's input. An entry of a write-off or of a reversed
    /// disbursement also sets its loan's write-off date.
    pub fn add(&mut self, rows: &[Row]) -> Result<(), Failure> {
        self.input.entries.reserve(rows.len());
        for row in rows {
            let entry = self.entry(row)?;
            if matches!(row.try_get("kind")?, "write_off" | "loan_drawn_reversed") {
                self.mark_written_off(&entry);
            }
            self.input.entries.push(entry);
        }

        Ok(())
    }

    fn add_account(
        &mut self,
        row: &Row,
        lines: &HashMap<&str, ProductHistory>,
    ) -> Result<(), Failure> {
        let account: String = row.try_get("account")?;
        let code: &str = row.try_get("product")?;
        let class = Class::of(code).ok_or_else(|| {
            Failure::internal(format!("{account} is of an unknown class: {code}"))
        })?;
        let own = StoredAgreement {
            carried_minor: row.try_get("imported_interest_minor")?,
            lent_minor: row.try_get("principal_minor")?,
            agreement: row.try_get("agreement")?,
            early: row.try_get("early")?,
            contract: row.try_get("contract")?,
            is_imported: row.try_get("is_imported")?,
            takeover: row.try_get("takeover")?,
        };

        let opened_under = row.try_get("product_version")?;
        let none = ProductHistory::default();
        let line = lines.get(code).unwrap_or(&none);

        let opened = AccountOpening {
            account: &account,
            member: row.try_get("member")?,
            cohort: row.try_get("cohort")?,
            on: row.try_get("opened_on")?,
            version: opened_under,
        };

        let known = if row.try_get("is_unverifiable")? {
            None
        } else if row.try_get("is_void")? {
            Some(Product::Plain)
        } else if let Some(kind) = in_force(&line.versions, opened_under) {
            own.product(class, kind)
        } else {
            conditions::versions_by_day(&opened, &line.versions, &line.launches)
                .and_then(|by_day| own.following(class, &by_day))
        };
        let mut product = known.unwrap_or_else(|| {
            *self.skipped.entry(code.to_owned()).or_default() += 1;
            Product::UnknownTerms(
                class
                    .accruals
                    .iter()
                    .map(|code| (*code).to_owned())
                    .collect(),
            )
        });

        // A loan that owed no principal has no write-off entry.
        if let (Product::Loan(loan), Some(record)) =
            (&mut product, self.input.servicing.write_offs.get(&account))
        {
            loan.written_off = Some(record.on);
        }

        // Only current accounts have fees and limits.
        if line
            .versions
            .first()
            .is_some_and(|version| version["kind"]["type"] == "current")
        {
            let conditions = conditions::conditions(&opened, &line.versions, &line.launches);
            let unread =
                || Failure::internal(format!("the fees or limits of {code} are malformed"));
            self.input.conditions.extend(conditions.ok_or_else(unread)?);
        }

        self.indexes
            .insert(account.clone(), self.input.accounts.len());

        let balance_minor = row.try_get("balance_minor")?;
        self.input.balances.push(ReportedBalance {
            account: account.clone(),
            balance_minor,
        });
        self.input.accounts.push(Account {
            account,
            entity: BookingEntity {
                member: row.try_get("member")?,
                branch: row.try_get("branch")?,
            },
            currency: currency(row)?,
            opened: row.try_get("opened_on")?,
            closed: row.try_get("closed_on")?,
            limit_minor: row.try_get("limit_minor")?,
            principal: class.principal.to_owned(),
            product,
        });

        Ok(())
    }

    /// Sets the write-off date of the entry's loan to the entry's booking date. Called for the entries of a write-off
    /// or of a reversed disbursement. Does nothing if the account is not a loan.
    fn mark_written_off(&mut self, entry: &Entry) {
        let number = entry
            .account
            .as_ref()
            .and_then(|account| self.indexes.get(account));
        let account = number.and_then(|number| self.input.accounts.get_mut(*number));
        if let Some(Account {
            product: Product::Loan(loan),
            ..
        }) = account
        {
            loan.written_off = Some(entry.booked_on);
        }
    }

    fn entry(&self, row: &Row) -> Result<Entry, Failure> {
        let ordered_for: String = row.try_get("ordered_for")?;
        let account: String = row.try_get("account")?;
        let posting: String = row.try_get("posting")?;
        let gives_back: Option<String> = row.try_get("gives_back")?;
        let kind = match kind(row.try_get("kind")?) {
            // A transaction fee has its instruction's ID as UUID version 8. Other fees are prepayment fees.
            Kind::Fee if gives_back.is_none() && posting.as_bytes().get(14) != Some(&b'8') => {
                Kind::Other
            }
            // End of day derives its posting IDs from their keys, also as UUID version 8.
            Kind::Repayment if posting.as_bytes().get(14) == Some(&b'8') => Kind::LoanCollection,
            kind => kind,
        };

        let is_customers = account.starts_with(|first: char| first.is_ascii_digit());
        let (place, code) = match row.try_get::<_, Option<&str>>("gl")? {
            Some(key) => parse_gl_key(key)?,
            None => self.default_gl(&account, &ordered_for)?,
        };

        // Interest accruals and receivables are internal accounts, but are attributed to a customer account.
        let is_attributed = matches!(kind, Kind::Interest | Kind::Tax)
            || kind.is_repayment()
            || code == RECEIVABLES;
        let is_attributed = is_attributed && account == "bank";
        Ok(Entry {
            number: number(row, "entry")?,
            posting,
            kind,
            account: if is_customers {
                Some(account)
            } else {
                is_attributed.then_some(ordered_for)
            },
            entity: place,
            code,
            currency: currency(row)?,
            credit_minor: row.try_get("amount_minor")?,
            booked_on: row.try_get("booking_day")?,
            value_on: row.try_get("value_day")?,
            payment: row.try_get("payment")?,
            refund_of: gives_back,
        })
    }

    /// Returns the branch and the general ledger code of an entry that has no explicit general ledger key.
    ///
    /// A customer account's entry uses the account's branch and principal code. A cash entry uses the branch of the
    /// ordering account, and a settlement account's entry uses the centre.
    fn default_gl(
        &self,
        account: &str,
        ordered_for: &str,
    ) -> Result<(BookingEntity, String), Failure> {
        let home = |account: &str| {
            let stored = self.input.accounts.get(*self.indexes.get(account)?)?;
            Some((stored.entity.clone(), stored.principal.clone()))
        };
        let between = SETTLEMENT_ACCOUNTS
            .iter()
            .find(|(name, _)| *name == account);
        let found = match between {
            Some((_, code)) => Some((
                BookingEntity {
                    member: CENTRE.to_owned(),
                    branch: CENTRE.to_owned(),
                },
                (*code).to_owned(),
            )),
            None if account == "cash" => {
                home(ordered_for).map(|(place, _)| (place, CASH.to_owned()))
            }
            None => home(account),
        };

        found.ok_or_else(|| {
            Failure::internal(format!("an entry of {account} has no general ledger key"))
        })
    }
}

/// Converts an entry number of the unit at `index` into a number that is unique in the whole family. Each account's
/// entries keep their order, because a new unit continues the entry sequence of the unit that it was split from.
fn family_number(number: u64, index: usize, family: &[UnitContext]) -> u64 {
    number * family.len() as u64 + index as u64
}

/// One product's history for the audit: all its versions, and the launches that say from when each version was on
/// offer.
#[derive(Default)]
struct ProductHistory {
    versions: Vec<Value>,
    launches: Vec<Launch>,
}

/// Runs the query [`FAMILY`], which identifies the units that are related to this unit by splits.
struct Family;

impl TransactionBody for Family {
    type Output = Row;
    async fn run(&self, tx: &Transaction) -> Result<Row, Failure> {
        tx.query_one(FAMILY, &[]).await
    }
}

/// A read transaction that fetches all of the auditor's input except the entries of closed days, which are read
/// separately in pages.
struct Snapshot;

impl TransactionBody for Snapshot {
    type Output = [Vec<Row>; AUDIT_SNAPSHOT_QUERIES.len()];
    async fn run(&self, tx: &Transaction) -> Result<Self::Output, Failure> {
        tx.batch(&AUDIT_SNAPSHOT_QUERIES.map(|sql| BoundStatement::new(sql, &[])))
            .await
    }
}

/// Reads the next page of entries of closed days.
struct Page {
    through: Date,
    after: i64,
}

impl TransactionBody for Page {
    type Output = Vec<Row>;
    async fn run(&self, tx: &Transaction) -> Result<Vec<Row>, Failure> {
        tx.query(AUDIT_ENTRIES_QUERY, &[&self.through, &self.after, &PAGE])
            .await
    }
}
