//! The unit's business journal: every act of an officer, and every change of an account's or customer's state, is a record of the
//! chain of `dujiang_bank_controls::journal`, written in the transaction of what it tells about.

mod check;

use dujiang_bank_controls::journal::{
    Act, Actor, Approval, Chain, Checkpoint, Digest, JournalId, Record, STATE_BYTES_MAX,
};
use dujiang_bank_controls::limits::Officer;
use dujiang_sdk::{Call, Failure, Outcome, Transaction};
use jiff::Timestamp;
use serde_json::{Value, json};
use sha2::Digest as _;
use tokio_postgres::Row;
use uuid::Uuid;

use crate::input::word_of;
use crate::officers::Task;
use crate::policy::{Principal, caller_name};
pub use check::{JournalCheck, JournalLine, journal_checkpoint, journal_lines, journal_name};

/// Records come one after the other; whoever writes one has locked accounts before.
const LOCK: &str = "SELECT pg_advisory_xact_lock(1684826988, 5)";
const HEAD: &str = "
    SELECT id, number, digest FROM journal_id
        LEFT JOIN LATERAL (SELECT number, digest FROM journal ORDER BY number DESC LIMIT 1) AS last ON true";
const ADD: &str = "
    INSERT INTO journal (number, previous, who, role, at, what, kind, object, before, after, approved_by, approved_role,
        approved_at, digest)
    VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14)";
const ACCOUNT: &str = "
    SELECT json_build_object('state', state, 'balance_minor', balance_minor, 'blocks', ARRAY(
        SELECT json_build_object('block', block, 'scope', scope, 'reason', reason, 'amount_minor', amount_minor, 'until', until_day)
        FROM account_blocks WHERE account_blocks.account = accounts.account AND lifted_at IS NULL ORDER BY block)) AS object
    FROM accounts WHERE account = $1";

const CUSTOMER: &str = "
    SELECT json_build_object('state', state, 'kind', kind, 'incapable', incapable,
        'documents', (SELECT count(*) FROM identity_documents WHERE identity_documents.customer = customers.customer),
        'relations', (SELECT count(*) FROM relations WHERE relations.customer = customers.customer)) AS object
    FROM customers WHERE customer = $1";

/// Whose act it is.
#[derive(Debug, Clone, Copy)]
pub(crate) enum By<'a> {
    /// The bank's background work.
    Program,
    /// A customer or a channel.
    Client(&'a Principal),
    Officer {
        maker: &'a Officer,
        checker: Option<&'a Officer>,
    },
}

fn actor(officer: &Officer) -> Result<Actor, Failure> {
    Ok(Actor { id: format!("{}/{}", officer.member, officer.id), role: word_of(&officer.role)? })
}

/// The bank's own program.
fn program() -> Actor {
    Actor { id: "bank".into(), role: "program".into() }
}

/// Does what was ordered, and keeps a record of it if there has to be one.
pub(crate) async fn keep(
    tx: &Transaction,
    task: &Task,
    by: By<'_>,
    done: impl Future<Output = Result<Outcome, Failure>> + Send,
) -> Result<Outcome, Failure> {
    if !matches!(by, By::Officer { .. }) && !task.is_always_kept() {
        return done.await;
    }
    let (kind, object) = task.object();
    let before = snapshot(tx, kind, &object).await?;
    let outcome = done.await?;
    let answer: Value =
        serde_json::from_str(outcome.body()).map_err(|error| Failure::internal(error.to_string()))?;
    let now = snapshot(tx, kind, &object).await?;
    let after = json!({"object": now, "order": task.noted()?, "answer": answer});
    let at = Timestamp::now();
    let (who, checker) = match by {
        By::Program => (program(), None),
        By::Client(principal) => (Actor { id: caller_name(principal.claims()), role: "client".into() }, None),
        By::Officer { maker, checker } => (actor(maker)?, checker),
    };
    let approval = checker.map(|checker| Ok::<_, Failure>(Approval { by: actor(checker)?, at }));
    let act = Act {
        who,
        at,
        what: task.name().to_owned(),
        kind: kind.to_owned(),
        object,
        before: before.as_ref().map(text),
        after: Some(text(&after)),
        approval: approval.transpose()?,
    };
    append(tx, vec![act]).await?;
    Ok(outcome)
}

/// Keeps a record of an order that was turned down.
pub(crate) async fn rejected(
    tx: &Transaction,
    task: &Task,
    by: &Officer,
    order: Uuid,
) -> Result<(), Failure> {
    let act = Act {
        who: actor(by)?,
        at: Timestamp::now(),
        what: "rejection".into(),
        kind: "order".into(),
        object: order.to_string(),
        before: Some(text(&json!({"order": task.noted()?}))),
        after: None,
        approval: None,
    };
    append(tx, vec![act]).await
}

/// Keeps records of accounts whose state the bank has changed by itself.
pub(crate) async fn changed_by_bank(
    tx: &Transaction,
    accounts: &[String],
    what: &str,
) -> Result<(), Failure> {
    let mut acts = Vec::with_capacity(accounts.len());
    for account in accounts {
        acts.push(Act {
            who: program(),
            at: Timestamp::now(),
            what: what.to_owned(),
            kind: "account".into(),
            object: account.clone(),
            before: None,
            after: snapshot(tx, "account", account).await?.as_ref().map(text),
            approval: None,
        });
    }
    append(tx, acts).await
}

/// How a thing is; none if there is none, or if its own rows are kept for good anyway.
async fn snapshot(tx: &Transaction, kind: &str, object: &str) -> Result<Option<Value>, Failure> {
    let sql = match kind {
        "account" => ACCOUNT,
        "customer" => CUSTOMER,
        _ => return Ok(None),
    };
    let row = tx.query_opt(sql, &[&object]).await?;
    Ok(row.map(|row| row.try_get("object")).transpose()?)
}

/// As it is written down; of what is too long, its digest.
fn text(state: &Value) -> String {
    let text = state.to_string();
    if text.len() <= STATE_BYTES_MAX {
        return text;
    }
    let digest = Digest::from_bytes(sha2::Sha256::digest(&text).into());
    json!({"bytes": text.len(), "sha256": digest.to_string()}).to_string()
}

async fn append(tx: &Transaction, acts: Vec<Act>) -> Result<(), Failure> {
    if acts.is_empty() {
        return Ok(());
    }
    let [_, head] = tx.batch(&[Call::new(LOCK, &[]), Call::new(HEAD, &[])]).await?;
    let head = head.first().ok_or_else(|| Failure::internal("the journal has no name"))?;
    let id = JournalId::new(head.try_get::<_, &str>("id")?);
    let id = id.ok_or_else(|| Failure::internal("the journal's name is malformed"))?;
    let mut chain = match head.try_get::<_, Option<i64>>("number")? {
        Some(_) => {
            Chain::resume(id, Checkpoint { number: number(head, "number")?, digest: digest(head, "digest")? })
        }
        None => Chain::begin(id),
    };
    for act in acts {
        let record = chain.append(act).map_err(|error| Failure::internal(format!("the journal: {error}")))?;
        add(tx, &record).await?;
    }
    Ok(())
}

async fn add(tx: &Transaction, record: &Record) -> Result<(), Failure> {
    let number = i64::try_from(record.number).map_err(|_| Failure::internal("the journal is full"))?;
    let (previous, digest) = (record.previous.as_bytes().as_slice(), record.digest.as_bytes().as_slice());
    let Act { who, at, what, kind, object, before, after, approval } = &record.act;
    let approved_by = approval.as_ref().map(|approval| &approval.by.id);
    let approved_role = approval.as_ref().map(|approval| &approval.by.role);
    let approved_at = approval.as_ref().map(|approval| approval.at);
    tx.query(
        ADD,
        &[
            &number,
            &previous,
            &who.id,
            &who.role,
            at,
            what,
            kind,
            object,
            before,
            after,
            &approved_by,
            &approved_role,
            &approved_at,
            &digest,
        ],
    )
    .await
    .map(drop)
}

fn number(row: &Row, column: &str) -> Result<u64, Failure> {
    let number: i64 = row.try_get(column)?;
    u64::try_from(number).map_err(|_| Failure::internal("a record's number is above zero"))
}

fn digest(row: &Row, column: &str) -> Result<Digest, Failure> {
    let bytes = row.try_get::<_, &[u8]>(column)?.try_into();
    bytes.map(Digest::from_bytes).map_err(|_| Failure::internal("a digest has 32 bytes"))
}
