//! Executes a batch of instructions in two round trips: lock and read, then write and commit.

use std::collections::{BTreeSet, HashMap, HashSet};

use dujiang_bank_domain::{AccountNumber, Money};
use dujiang_sdk::{
    Batch, BatchPlan, BoundStatement, Failure, FencedConnection, IdempotencyRecords, Outbox,
    Transaction, conflict_key,
};
use tokio_postgres::Row;
use uuid::Uuid;

use super::decide::{Decisions, KeyUse, PriorPosting, decide};
use super::instruction::{InstructionResult, PostingInstruction};
use super::payee::PaymentQueue;
use crate::common::rows::{currency_of, parse_account_number};
use crate::ledger::locking::{LOCK_ACCOUNTS, LockedAccounts, TRY_LOCK_ACCOUNTS};
use crate::ledger::posting::PostingKind;
use crate::ledger::usage::{UsageRows, read_conditions};
use crate::ledger::writer::{ALLOCATE_AND_CHECK_KEYS, PostingRows, PostingWriter};
use crate::policy::lookup::{AccountUse, denials};
use crate::policy::principal::{Mode, Principal};

/// Entries per instruction, without fees.
const ENTRIES_MAX: usize = 2;

const EXISTING: &str =
    "SELECT account FROM accounts WHERE account = ANY(ARRAY(SELECT unnest($1::text[])))";

const POSTINGS_BY_KEY: &str = "
    SELECT idempotency_key, posting, kind, account, to_account, amount_minor, currency, text
    FROM postings WHERE idempotency_key = ANY(ARRAY(SELECT unnest($1::text[])))";

/// The batch handler for cash movements, transfers and interbank payments.
///
/// Duplicate requests name the same account, which is locked before keys are looked up. The second therefore
/// sees the first one's outcome, even from another process.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PostingEngine;

/// What a batch writes.
#[derive(Debug)]
pub(crate) struct Writes {
    rows: PostingRows,
    outbox: Outbox,
    payments: PaymentQueue,
    records: IdempotencyRecords,
    usage: UsageRows,
}

impl Writes {
    pub(crate) fn new(
        tx: &Transaction,
        decisions: Decisions,
        accounts: &LockedAccounts,
        writer: &mut PostingWriter,
    ) -> Result<Self, Failure> {
        let Decisions {
            postings,
            outbox,
            payments,
            records,
            ..
        } = decisions;
        outbox.notify_relay(tx);

        Ok(Self {
            rows: PostingRows::of(postings, writer)?,
            outbox,
            payments,
            records,
            usage: UsageRows::of(accounts),
        })
    }

    pub(crate) fn statements(&self) -> Vec<BoundStatement<'_>> {
        let Self {
            rows,
            outbox,
            payments,
            records,
            usage,
        } = self;
        [
            rows.post(),
            outbox.send(),
            payments.queue(),
            records.record(),
            usage.upsert(),
        ]
        .into_iter()
        .flatten()
        .collect()
    }
}

impl Batch for PostingEngine {
    type Request = (Principal, PostingInstruction);
    type Response = InstructionResult;
    type Writes = Writes;

    fn conflict_keys((_, instruction): &Self::Request, name: &mut dyn FnMut(u64)) {
        name(conflict_key(instruction.key.as_str()));
        instruction
            .accounts()
            .for_each(|account| name(conflict_key(account)));
    }

    async fn decide(
        &self,
        connection: FencedConnection<'_>,
        requests: &[&Self::Request],
    ) -> Result<BatchPlan<Self>, Failure> {
        let instructions: Vec<&PostingInstruction> = requests
            .iter()
            .map(|(_, instruction)| instruction)
            .collect();
        let numbers: BTreeSet<AccountNumber> = instructions
            .iter()
            .flat_map(|instruction| instruction.accounts())
            .collect();
        let accounts: Vec<String> = numbers.iter().map(ToString::to_string).collect();

        let keys: Vec<&str> = instructions
            .iter()
            .map(|instruction| instruction.key.as_str())
            .collect();
        let entries = i64::try_from(instructions.len() * ENTRIES_MAX).unwrap_or(i64::MAX);
        let lock = if connection.wait_for_locks {
            LOCK_ACCOUNTS
        } else {
            TRY_LOCK_ACCOUNTS
        };

        // The key lookup is only reliable after the accounts are locked.
        let mut calls = vec![
            BoundStatement::new(lock, &[&accounts]),
            BoundStatement::new(ALLOCATE_AND_CHECK_KEYS, &[&entries, &keys]),
        ];
        if !connection.wait_for_locks {
            calls.push(BoundStatement::new(EXISTING, &[&accounts]));
        }

        let (tx, rows) = connection.begin(&calls).await?;
        let [locked, writer, existing @ ..] = rows.as_slice() else {
            return Err(Failure::internal("a statement returned no result"));
        };

        let mut accounts = LockedAccounts::from_rows(locked)?;
        let busy = busy(existing, &mut accounts)?;
        let any_key_used = writer.first().map_or(Ok(false), |row| row.try_get(2))?;
        let [posted, recorded] = if any_key_used {
            tx.batch(&[
                BoundStatement::new(POSTINGS_BY_KEY, &[&keys]),
                IdempotencyRecords::find(&keys),
            ])
            .await?
        } else {
            [Vec::new(), Vec::new()]
        };

        let recorded = IdempotencyRecords::from_rows(&recorded)?;
        let used_keys = key_uses(&posted, &recorded)?;
        let mut writer = PostingWriter::from_rows(writer)?;
        accounts.read_restrictions(&tx, writer.day()).await?;
        read_conditions(&tx, &mut accounts, &mut writer, instructions.len()).await?;

        let mut uses = Vec::with_capacity(requests.len());
        for (principal, instruction) in requests {
            uses.push(AccountUse {
                principal,
                account: instruction.subject(),
                owner: accounts.owner(instruction.subject()),
            });
        }

        let denied = denials(&tx, Mode::Write, &uses).await?;
        let mut decisions = decide(
            &mut accounts,
            &used_keys,
            |account| busy.contains(&account),
            &denied,
            &instructions,
            Uuid::now_v7,
        )?;

        let responses = std::mem::take(&mut decisions.responses);
        let writes = Writes::new(&tx, decisions, &accounts, &mut writer)?;
        Ok(BatchPlan {
            tx,
            responses,
            writes,
        })
    }

    fn statements(writes: &Writes) -> Vec<BoundStatement<'_>> {
        writes.statements()
    }
}

/// Accounts that exist and could not be locked, or are fenced.
fn busy(
    existing: &[Vec<Row>],
    locked: &mut LockedAccounts,
) -> Result<HashSet<AccountNumber>, Failure> {
    let mut busy: HashSet<_> = locked.fenced().collect();
    for row in existing.iter().flatten() {
        let number = parse_account_number(row.try_get(0)?)?;
        if locked.get(number).is_err() {
            busy.insert(number);
        }
    }

    Ok(busy)
}

/// Earlier uses of the keys. A recorded outcome takes precedence over a posting, because it identifies the
/// request.
fn key_uses<'a>(
    posted: &'a [Row],
    recorded: &'a IdempotencyRecords,
) -> Result<HashMap<&'a str, KeyUse<'a>>, Failure> {
    let mut used_keys: HashMap<&str, KeyUse<'_>> = recorded
        .iter()
        .map(|recorded| (recorded.key, KeyUse::Recorded(recorded)))
        .collect();
    for row in posted {
        let prior = PriorPosting {
            posting: row.try_get(1)?,
            kind: PostingKind::parse(row.try_get(2)?)?,
            account: row.try_get(3)?,
            to_account: row.try_get(4)?,
            amount: Money::new(row.try_get(5)?, currency_of(row)?),
            text: row.try_get(7)?,
        };
        used_keys
            .entry(row.try_get(0)?)
            .or_insert(KeyUse::Posted(prior));
    }

    Ok(used_keys)
}
