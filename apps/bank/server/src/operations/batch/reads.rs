//! Reads the rows that a batch's commands need, usually in one round trip. Lock order: postings, holds, accounts.
//!
//! Two copies of one request name the same account, and that account is read before idempotency keys and messages are
//! looked up. The second copy therefore sees the outcome of the first copy, even if another process executed the first.
//! An optimistic batch may miss that outcome, but then its write fails.

use std::collections::{HashMap, HashSet};

use dujiang_bank_domain::AccountNumber;
use dujiang_sdk::{
    BoundStatement, Failure, FencedConnection, InboxCheck, Problem, RelayToken, Transaction,
};
use tokio_postgres::Row;
use uuid::Uuid;

use super::cache::{AccountCache, Origin};
use super::command::Command;
use super::holds::{HOLD_CONTEXT, HoldBook};
use super::reversals::{PENDING_RECALLS, ReversalBook};
use crate::common::rows::parse_account_number;
use crate::engine::keys::UsedKeys;
use crate::ledger::account::LockedAccount;
use crate::ledger::locking::{LOCK_FOR_BATCH, LockedAccounts, READ_FOR_BATCH, TRY_LOCK_FOR_BATCH};
use crate::ledger::originals::{Original, TRY_LOCK_ORIGINALS};
use crate::ledger::usage::read_conditions;
use crate::ledger::writer::{ALLOCATE_AND_CHECK_KEYS, PostingWriter};
use crate::operations::payments::cross_unit::{CREDITED, CreditedTransfers};
use crate::operations::payments::holds::{LOCK_HOLDS, TRY_LOCK_HOLDS};
use crate::operations::payments::recalls::HAS_OPEN_GAP;
use crate::policy::lookup::{AccountUse, denials};
use crate::policy::principal::Mode;

/// The number of entry numbers to allocate for each command, not counting fees.
const ENTRIES_MAX: i64 = 2;

const EXISTING: &str =
    "SELECT account FROM accounts WHERE account = ANY(ARRAY(SELECT unnest($1::text[])))";

/// Selects the version of the rows that this transaction writes, and the number of products with limits or fees. Fails
/// if there are more than the `$1` products that the batch's cached accounts assume.
const ORIGIN: &str = "
    SELECT pg_current_xact_id()::xid::text::oid AS version, count(*) AS products, require_unchanged(count(*) <= $1)
    FROM products_with_conditions";

/// The rows that a batch has read before it decides its commands.
pub(super) struct Reads {
    pub(super) accounts: LockedAccounts,
    pub(super) origin: Origin,
    /// The version of every account that the batch changes.
    pub(super) version: u32,
    /// The accounts that exist, but could not be locked or are being migrated. Commands on these accounts must be
    /// retried.
    pub(super) busy: HashSet<AccountNumber>,
    pub(super) writer: PostingWriter,
    pub(super) keys: UsedKeys,
    /// The access policy's denials of instructions and holds, by the index of the command.
    pub(super) denied: HashMap<usize, Problem>,
    pub(super) holds: HoldBook,
    pub(super) reversals: ReversalBook,
    pub(super) credited: CreditedTransfers,
    /// The IDs of the messages from other units that the batch must not apply. Each is delivered in its own transaction
    /// instead, in which the inbox decides it.
    pub(super) excluded: HashSet<Uuid>,
}

/// The parameters of the statements that lock and read a batch's rows, collected from all commands.
#[derive(Default)]
struct Parameters<'a> {
    accounts: Vec<AccountNumber>,
    /// The accounts whose holder's name the batch needs, for example for a credit that names its creditor.
    named: HashSet<AccountNumber>,
    /// The accounts that the batch must read, and the named accounts among them.
    uncached: Vec<String>,
    uncached_named: Vec<String>,
    products_with_conditions_max: i64,
    entries: i64,
    keys: Vec<&'a str>,
    hold_keys: Vec<&'a str>,
    /// The IDs of the holds that the batch's commands capture or release, and that must be locked.
    holds: Vec<Uuid>,
    /// The accounts in which the batch's commands want to reserve funds with a new hold.
    placing: Vec<String>,
    /// The IDs of the earlier postings that the batch's commands reverse, recall or refund.
    originals: Vec<Uuid>,
    /// The IDs of the transfers whose credit the payer's unit asks this unit to take back.
    recalled: Vec<Uuid>,
    /// The IDs of the transfers from other units that the batch credits.
    credits: Vec<Uuid>,
    /// The tokens of the outbox relays that request refunds. The transaction checks each token when it begins.
    relays: Vec<RelayToken>,
}

impl<'a> Parameters<'a> {
    fn add(&mut self, command: &'a Command) {
        self.entries += ENTRIES_MAX;
        command.for_each_account(|account| self.accounts.push(account));
        if let Some(key) = command.key() {
            self.keys.push(key.as_str());
        }

        match command {
            Command::Post(_, instruction) => {
                self.named.extend(instruction.named_account());
            }
            Command::Hold(_, hold) => {
                self.hold_keys.push(hold.key.as_str());
                if let Some(id) = hold.hold() {
                    self.holds.push(id);
                    self.named.insert(hold.account);
                } else {
                    self.placing.push(hold.account.to_string());
                }
            }
            Command::Reverse(_, reversal) => self.originals.push(reversal.posting),
            Command::Credit(credit) => {
                self.credits.push(credit.incoming.message.id);
                if credit.content.details.creditor.is_some() {
                    self.named.insert(credit.to);
                }
            }
            Command::Recall(recall) => self.recalled.push(recall.content.transfer),
            Command::Refund { request, relay, .. } => {
                self.originals.push(request.transfer);
                if !self.relays.contains(relay) {
                    self.relays.push(*relay);
                }
            }
        }
    }

    /// Takes the batch's accounts out of the cache. Returns those that the batch can use, and lists the others.
    fn take_cached(
        &mut self,
        connection: FencedConnection<'_>,
        cache: &AccountCache,
    ) -> (Origin, Vec<LockedAccount>) {
        self.accounts.sort_unstable();
        self.accounts.dedup();

        let (origin, mut cached) =
            cache.take(connection.unit().name(), connection.epoch(), &self.accounts);
        cached.retain(|account| {
            connection.is_optimistic
                && (account.holder.is_some() || !self.named.contains(&account.number))
        });
        self.products_with_conditions_max = if cached.is_empty() {
            i64::MAX
        } else {
            origin.products_with_conditions
        };

        let mut hits = cached.iter().peekable();
        for number in &self.accounts {
            if hits.next_if(|account| account.number == *number).is_none() {
                self.uncached.push(number.to_string());
                if self.named.contains(number) {
                    self.uncached_named.push(number.to_string());
                }
            }
        }

        (origin, cached)
    }

    /// The batch's read statements in the order of their execution. A statement that no command needs is `None`.
    fn statements<'s>(
        &'s self,
        inbox: &'s InboxCheck,
        connection: FencedConnection<'_>,
    ) -> [Option<BoundStatement<'s>>; 10] {
        let (lock_holds, read_accounts) = if connection.is_optimistic {
            (LOCK_HOLDS, READ_FOR_BATCH)
        } else if connection.wait_for_locks {
            (LOCK_HOLDS, LOCK_FOR_BATCH)
        } else {
            (TRY_LOCK_HOLDS, TRY_LOCK_FOR_BATCH)
        };

        [
            Some(BoundStatement::new(
                ORIGIN,
                &[&self.products_with_conditions_max],
            )),
            (!self.holds.is_empty()).then(|| BoundStatement::new(lock_holds, &[&self.holds])),
            (!self.uncached.is_empty()).then(|| {
                BoundStatement::new(read_accounts, &[&self.uncached, &self.uncached_named])
            }),
            (!connection.wait_for_locks).then(|| BoundStatement::new(EXISTING, &[&self.uncached])),
            Some(BoundStatement::new(
                ALLOCATE_AND_CHECK_KEYS,
                &[&self.entries, &self.keys],
            )),
            (!self.hold_keys.is_empty())
                .then(|| BoundStatement::new(HOLD_CONTEXT, &[&self.hold_keys, &self.placing])),
            inbox.statement(),
            (!self.credits.is_empty()).then(|| BoundStatement::new(CREDITED, &[&self.credits])),
            (!self.originals.is_empty())
                .then(|| BoundStatement::new(PENDING_RECALLS, &[&self.originals])),
            (!self.recalled.is_empty()).then(|| BoundStatement::new(HAS_OPEN_GAP, &[])),
        ]
    }
}

/// Begins the batch's transaction, reads the rows that the commands need, and authorizes the instructions and
/// hold commands.
pub(super) async fn read(
    connection: FencedConnection<'_>,
    cache: &AccountCache,
    commands: &[&Command],
) -> Result<(Transaction, Reads), Failure> {
    let mut parameters = Parameters::default();
    for command in commands {
        parameters.add(command);
    }

    let (begun, originals) = lock_originals(connection, &mut parameters).await?;
    let (origin, cached) = parameters.take_cached(connection, cache);
    let inbox = InboxCheck::of(commands.iter().copied().filter_map(Command::incoming));
    let statements = parameters.statements(&inbox, connection);
    let (tx, rows) = pipeline(connection, begun, statements).await?;
    let [
        transaction,
        holds,
        locked,
        existing,
        allocated,
        hold_context,
        excluded,
        credited,
        recalls,
        gap,
    ] = rows;

    let mut accounts = LockedAccounts::from_rows(&locked)?;
    accounts.restore(cached);
    let mut writer = PostingWriter::from_rows(&allocated)?;
    writer.continue_chains(accounts.last_payments());
    accounts.read_restrictions(&tx, writer.day()).await?;
    read_conditions(&tx, &mut accounts, &mut writer, parameters.keys.len()).await?;

    let any_key_used = allocated
        .first()
        .map_or(Ok(false), |row| row.try_get("any_key_used"))?;
    let keys = if any_key_used {
        UsedKeys::read(&tx, &parameters.keys).await?
    } else {
        UsedKeys::default()
    };
    let denied = authorize(&tx, commands, &accounts).await?;
    let has_open_gap = gap.first().map_or(Ok(false), |row| row.try_get(0))?;

    let [transaction] = &transaction[..] else {
        return Err(Failure::internal("a count returned no row"));
    };

    let reads = Reads {
        origin: Origin {
            products_with_conditions: transaction.try_get("products")?,
            ..origin
        },
        version: transaction.try_get("version")?,
        busy: busy(&existing, &accounts)?,
        holds: HoldBook::from_rows(
            &holds,
            &hold_context,
            &parameters.placing,
            connection.wait_for_locks,
        )?,
        reversals: ReversalBook::new(originals, &recalls, writer.day(), has_open_gap)?,
        credited: CreditedTransfers::from_rows(&credited)?,
        excluded: InboxCheck::excluded(&excluded)?,
        accounts,
        writer,
        keys,
        denied,
    };
    Ok((tx, reads))
}

/// Locks the postings that the batch reverses or recalls, and adds their accounts to `parameters`. This takes a
/// separate round trip, because these accounts are not known before. Without such postings, no transaction is begun.
async fn lock_originals(
    connection: FencedConnection<'_>,
    parameters: &mut Parameters<'_>,
) -> Result<(Option<Transaction>, Vec<Original>), Failure> {
    if parameters.originals.is_empty() && parameters.recalled.is_empty() {
        return Ok((None, Vec::new()));
    }

    let lock = BoundStatement::new(
        TRY_LOCK_ORIGINALS,
        &[&parameters.originals, &parameters.recalled],
    );
    let mut opening: Vec<_> = parameters.relays.iter().map(RelayToken::check).collect();
    opening.push(lock);

    let (tx, rows) = connection.begin(&opening).await?;
    let originals: Vec<Original> = rows
        .last()
        .into_iter()
        .flatten()
        .map(Original::from_row)
        .collect::<Result<_, _>>()?;

    let parties = originals
        .iter()
        .flat_map(|original| original.parties.numbers())
        .filter(|account| connection.unit().owns(account.slot()));
    parameters.accounts.extend(parties);

    Ok((Some(tx), originals))
}

/// Executes the statements that are `Some` in one round trip, and begins the transaction if necessary. Returns the rows
/// of each statement; a `None` gives no rows.
async fn pipeline<const N: usize>(
    connection: FencedConnection<'_>,
    begun: Option<Transaction>,
    statements: [Option<BoundStatement<'_>>; N],
) -> Result<(Transaction, [Vec<Row>; N]), Failure> {
    let present = statements.each_ref().map(Option::is_some);
    let statements: Vec<_> = statements.into_iter().flatten().collect();
    let (tx, results) = if let Some(tx) = begun {
        let results = tx.pipeline(&statements).await?;
        (tx, results)
    } else {
        connection.begin(&statements).await?
    };

    let mut results = results.into_iter();
    let rows = present.map(|is_present| {
        if is_present {
            results.next().unwrap_or_default()
        } else {
            Vec::new()
        }
    });
    Ok((tx, rows))
}

async fn authorize(
    tx: &Transaction,
    commands: &[&Command],
    accounts: &LockedAccounts,
) -> Result<HashMap<usize, Problem>, Failure> {
    let mut indexes = Vec::with_capacity(commands.len());
    let mut uses = Vec::with_capacity(commands.len());
    for (index, command) in commands.iter().enumerate() {
        let (principal, account) = match command {
            Command::Post(principal, instruction) => (principal, instruction.subject()),
            Command::Hold(principal, hold) => (principal, hold.account),
            _ => continue,
        };
        indexes.push(index);
        uses.push(AccountUse {
            principal,
            account,
            owner: accounts.owner(account),
        });
    }

    let denied = denials(tx, Mode::Write, &uses).await?;
    Ok(denied
        .into_iter()
        .map(|(position, denial)| (indexes[position], denial))
        .collect())
}

fn busy(existing: &[Row], locked: &LockedAccounts) -> Result<HashSet<AccountNumber>, Failure> {
    let mut busy: HashSet<_> = locked.fenced().collect();
    for row in existing {
        let number = parse_account_number(row.try_get(0)?)?;
        if locked.owner(number).is_none() {
            busy.insert(number);
        }
    }

    Ok(busy)
}
