//! A batch of orders as two round trips: accounts and keys are read, everything is written and committed.

use std::collections::{BTreeSet, HashMap, HashSet};

use dujiang_routing::AccountNumber;
use dujiang_sdk::{Batch, Call, Decided, Door, Failure, Outbox, Outcomes, claim};
use dujiang_types::Money;
use tokio_postgres::Row;
use uuid::Uuid;

use super::decide::{Known, Past, decide};
use super::order::{Answer, Order};
use crate::accounts::{currency_of, number_of};
use crate::clearing::Payments;
use crate::ledger::{
    Accounts, LOCK, LOCK_FREE, PAGE_FOR_KEYS, Page, PostingKind, Rows, Usage, read_conditions,
};
use crate::policy::lookup::{AccountUse, denials};
use crate::policy::{Mode, Principal};

/// Entries of an order.
const ENTRIES_MAX: usize = 2;

/// Which accounts there are.
const EXISTING: &str = "SELECT account FROM accounts WHERE account = ANY(ARRAY(SELECT unnest($1::text[])))";
/// Postings of the keys.
const POSTED: &str = "
    SELECT idempotency_key, posting, kind, account, to_account, amount_minor, currency, text
    FROM postings WHERE idempotency_key = ANY(ARRAY(SELECT unnest($1::text[])))";

/// Cash in and out, transfers and payments, done together.
///
/// Two that ask for the same under the same key concern the same account, which is locked before keys are looked up: the
/// second finds what the first has come to, be it in this process or in another.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Ledger;

/// What a batch writes.
#[derive(Debug)]
pub(crate) struct Writes {
    rows: Rows,
    outbox: Outbox,
    payments: Payments,
    refusals: Outcomes,
    usage: Usage,
}

impl Batch for Ledger {
    type Order = (Principal, Order);
    type Answer = Answer;
    type Writes = Writes;

    fn claims((_, order): &Self::Order, name: &mut dyn FnMut(u64)) {
        name(claim(order.key.as_str()));
        order.accounts().for_each(|account| name(claim(account)));
    }

    async fn decide(&self, door: Door<'_>, requests: &[&Self::Order]) -> Result<Decided<Self>, Failure> {
        let orders: Vec<&Order> = requests.iter().map(|(_, order)| order).collect();
        let numbers: BTreeSet<AccountNumber> = orders.iter().flat_map(|order| order.accounts()).collect();
        let accounts: Vec<String> = numbers.iter().map(ToString::to_string).collect();
        let keys: Vec<&str> = orders.iter().map(|order| order.key.as_str()).collect();
        let entries = i64::try_from(orders.len() * ENTRIES_MAX).unwrap_or(i64::MAX);
        let lock = if door.patient { LOCK } else { LOCK_FREE };
        // In this order: what is known of the keys counts once the accounts are locked.
        let mut calls = vec![Call::new(lock, &[&accounts]), Call::new(PAGE_FOR_KEYS, &[&entries, &keys])];
        if !door.patient {
            calls.push(Call::new(EXISTING, &[&accounts]));
        }
        let (tx, rows) = door.open(&calls).await?;
        let [locked, page, existing @ ..] = rows.as_slice() else {
            return Err(Failure::internal("a statement has given no result"));
        };
        let mut accounts = Accounts::of(locked)?;
        let busy = busy(existing, &mut accounts)?;
        let some_are_known = page.first().map_or(Ok(false), |row| row.try_get(2))?;
        let [posted, recorded] = if some_are_known {
            tx.batch(&[Call::new(POSTED, &[&keys]), Outcomes::find(&keys)]).await?
        } else {
            [Vec::new(), Vec::new()]
        };
        let recorded = Outcomes::of(&recorded)?;
        let known = known(&posted, &recorded)?;
        let mut page = Page::of(page)?;
        accounts.read_restrictions(&tx, page.day()).await?;
        read_conditions(&tx, &mut accounts, &mut page, orders.len()).await?;
        let mut uses = Vec::with_capacity(requests.len());
        for (principal, order) in requests {
            uses.push(AccountUse {
                principal,
                account: order.subject(),
                owner: accounts.owner(order.subject()),
            });
        }
        let denied = denials(&tx, Mode::Write, &uses).await?;
        let decisions =
            decide(&mut accounts, &known, |account| busy.contains(&account), &denied, &orders, Uuid::now_v7)?;
        decisions.outbox.announce(&tx);
        let rows = Rows::of(decisions.drafts, &mut page)?;
        let usage = Usage::of(&accounts);
        let (outbox, payments, refusals) = (decisions.outbox, decisions.payments, decisions.refusals);
        let writes = Writes { rows, outbox, payments, refusals, usage };
        Ok(Decided { tx, answers: decisions.answers, writes })
    }

    fn calls(writes: &Writes) -> Vec<Call<'_>> {
        let Writes { rows, outbox, payments, refusals, usage } = writes;
        [rows.post(), outbox.send(), payments.queue(), refusals.record(), usage.keep()]
            .into_iter()
            .flatten()
            .collect()
    }
}

/// Accounts that exist and could not be locked.
fn busy(existing: &[Vec<Row>], locked: &mut Accounts) -> Result<HashSet<AccountNumber>, Failure> {
    let mut busy = HashSet::new();
    for row in existing.iter().flatten() {
        let number = number_of(row.try_get(0)?)?;
        if locked.get(number).is_err() {
            busy.insert(number);
        }
    }
    Ok(busy)
}

/// What the keys were used for. What was recorded under a key says what was asked for, also where it is a posting's too.
fn known<'a>(posted: &'a [Row], recorded: &'a Outcomes) -> Result<HashMap<&'a str, Known<'a>>, Failure> {
    let mut known: HashMap<&str, Known<'_>> =
        recorded.iter().map(|recorded| (recorded.key, Known::Recorded(recorded))).collect();
    for row in posted {
        let past = Past {
            posting: row.try_get(1)?,
            kind: PostingKind::parse(row.try_get(2)?)?,
            account: row.try_get(3)?,
            to_account: row.try_get(4)?,
            amount: Money::new(row.try_get(5)?, currency_of(row)?),
            text: row.try_get(7)?,
        };
        known.entry(row.try_get(0)?).or_insert(Known::Posted(past));
    }
    Ok(known)
}
