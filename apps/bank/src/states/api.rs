//! States and blocks of accounts as the API shows them.

use axum::Json;
use axum::extract::Path;
use dujiang_bank_parties::state::{BlockReason, BlockScope, Life, Step};
use dujiang_routing::AccountNumber;
use dujiang_sdk::{Code, Failure, Problem, Rejection, Reply, Transaction, Work, Write};
use dujiang_types::Money;
use jiff::Timestamp;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use utoipa::ToSchema;
use uuid::Uuid;

use crate::access::Access;
use crate::accounts::not_found;
use crate::input::{self, Amount, of_word};
use crate::ledger::block;
use crate::officers::{OfficerOrder, Task};

/// Blocks that are shown, the latest.
const SHOWN_MAX: i64 = 100;

macro_rules! blocks {
    ($which:literal) => {
        concat!(
            "SELECT currency, block, scope, reason, note, account_blocks.amount_minor, from_day, until_day, laid_by, ",
            "laid_at, lifted_by, lifted_at FROM account_blocks JOIN accounts USING (account) WHERE account = $1 ",
            $which
        )
    };
}
const BLOCK: &str = blocks!("AND block = $2");
const BLOCKS: &str = blocks!("ORDER BY block DESC LIMIT $2");
const STATE: &str = "SELECT state FROM accounts WHERE account = $1";

/// A block to be laid upon an account.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BlockRequest {
    /// What it forbids: `debits`, `credits` or `all`.
    #[schema(value_type = String, example = "debits", pattern = "^(debits|credits|all)$")]
    pub(crate) scope: BlockScope,
    /// Who wants it, and so who may lift it: an `authority` (a court, the police; with a last day within a year), the `bank` or the
    /// `customer`.
    #[schema(value_type = String, example = "customer", pattern = "^(authority|bank|customer)$")]
    pub(crate) reason: BlockReason,
    /// The order or note it rests on, at most 140 characters.
    #[schema(min_length = 1, max_length = 140)]
    pub(crate) note: String,
    /// How much of the balance it holds fast, for a block of debits; all of it if not said.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) amount: Option<Amount>,
    /// Its last day.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = Date)]
    pub(crate) until: Option<Date>,
}

/// On whose behalf a block is lifted.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct LiftRequest {
    /// Who had wanted it: `authority`, `bank` or `customer`.
    #[schema(value_type = String, example = "customer", pattern = "^(authority|bank|customer)$")]
    pub(crate) reason: BlockReason,
}

/// A step of an account's life.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct StepRequest {
    /// `release`, `fall_dormant`, `revive`, `give_notice`, `withdraw_notice` or `close`.
    #[schema(
        value_type = String,
        example = "close",
        pattern = "^(release|fall_dormant|revive|give_notice|withdraw_notice|close)$"
    )]
    pub(crate) step: Step,
    /// To `close`: account number of the unit that the balance is paid to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) to: Option<String>,
    /// What is written to that payment, at most 140 characters.
    #[serde(default)]
    pub(crate) text: String,
}

/// A block upon an account.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct BlockView {
    /// Its number on the account.
    block: u32,
    /// What it forbids.
    #[schema(value_type = String)]
    scope: BlockScope,
    /// Who wants it.
    #[schema(value_type = String)]
    reason: BlockReason,
    /// What it rests on.
    note: String,
    /// How much of the balance it holds fast.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    amount: Option<Money>,
    /// Its first day.
    #[schema(value_type = String, format = Date)]
    from: Date,
    /// Its last day.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = Date)]
    until: Option<Date>,
    /// The officer who has laid it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    laid_by: Option<String>,
    /// When.
    #[schema(value_type = String, format = DateTime)]
    laid_at: Timestamp,
    /// The officer who has lifted it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lifted_by: Option<String>,
    /// When it was lifted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    lifted_at: Option<Timestamp>,
}

impl BlockView {
    fn of(row: &Row) -> Result<Self, Failure> {
        let block = block(row)?;
        Ok(Self {
            block: block.id,
            scope: block.scope,
            reason: block.reason,
            note: block.note,
            amount: block.amount,
            from: block.from,
            until: block.until,
            laid_by: row.try_get("laid_by")?,
            laid_at: row.try_get("laid_at")?,
            lifted_by: row.try_get("lifted_by")?,
            lifted_at: row.try_get("lifted_at")?,
        })
    }

    pub(super) async fn read(tx: &Transaction, account: AccountNumber, block: i32) -> Result<Self, Failure> {
        Self::of(&tx.query_one(BLOCK, &[&account.to_string(), &block]).await?)
    }
}

/// How an account stands.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Standing {
    /// `pending`, `active`, `dormant`, `closing` or `closed`.
    #[schema(value_type = String, example = "active")]
    state: Life,
    /// Blocks, the latest first, also those that are over; 100 at most.
    blocks: Vec<BlockView>,
    /// What closing it has come to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) settled: Option<Settled>,
}

/// What was paid when an account was closed.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Settled {
    /// Interest since it was settled last.
    pub(super) interest: Money,
    /// Tax that was withheld of it.
    pub(super) tax: Money,
    /// The balance that was paid out.
    pub(super) paid: Money,
    /// The posting that has paid it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) posting: Option<Uuid>,
}

impl Standing {
    pub(super) async fn read(tx: &Transaction, account: AccountNumber) -> Result<Self, Failure> {
        let name = account.to_string();
        let row = tx.query_opt(STATE, &[&name]).await?.ok_or_else(|| not_found(account))?;
        let blocks = tx.query(BLOCKS, &[&name, &SHOWN_MAX]).await?;
        Ok(Self {
            state: of_word(row.try_get("state")?)?,
            blocks: blocks.iter().map(BlockView::of).collect::<Result<_, _>>()?,
            settled: None,
        })
    }
}

struct Get(AccountNumber);

impl Work for Get {
    type Output = Standing;
    async fn run(&self, tx: &Transaction) -> Result<Standing, Failure> {
        Standing::read(tx, self.0).await
    }
}

/// How an account stands in its life, and the blocks upon it. Customers do not see notes or officers.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/state", tag = "states",
    params(("account" = String, Path, description = "Account number")),
    responses(
        (status = 200, description = "State and blocks", body = Standing),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn get_state(
    access: Access,
    Path(account): Path<String>,
) -> Result<Json<Standing>, Rejection> {
    let account = input::own_account(&access, &account)?;
    let mut standing = access.read(&Get(account)).await?;
    if access.is_customer() {
        for block in &mut standing.blocks {
            block.note.clear();
            block.laid_by = None;
            block.lifted_by = None;
        }
    }
    Ok(Json(standing))
}

/// Takes a step of an account's life. Closing settles its interest and pays the balance to another account.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/state", tag = "states", request_body = StepRequest,
    params(
        ("account" = String, Path, description = "Account number"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Taken", body = Standing),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn take_step(
    access: Access,
    Path(account): Path<String>,
    write: Write<StepRequest>,
) -> Result<Reply, Rejection> {
    let account = input::own_account(&access, &account)?;
    let (step, to) = write.body.check(&access, account)?;
    let task = Task::AccountStep { account, step, to, text: write.body.text };
    Ok(access.order(&write.key, task).await?)
}

impl StepRequest {
    /// The step, and where the balance goes.
    fn check(
        &self,
        access: &Access,
        account: AccountNumber,
    ) -> Result<(Step, Option<AccountNumber>), Failure> {
        input::text(&self.text).map_err(Failure::Refused)?;
        let to = self.to.as_deref().map(input::account).transpose().map_err(Failure::Refused)?;
        let invalid = |detail| Err(Failure::refused(Code::RequestInvalid, detail));
        match to {
            Some(_) if self.step != Step::Close => {
                invalid("only who closes an account says where its balance goes")
            }
            Some(to) if to == account => invalid("the balance goes to another account"),
            Some(to) if !access.unit().owns(to.slot()) => {
                let detail =
                    "the balance goes to an account of the same unit: transfer it first, and close then";
                Err(Failure::refused(Code::AccountElsewhere, detail))
            }
            to => Ok((self.step, to)),
        }
    }
}

/// Lays a block upon an account.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/blocks", tag = "states", request_body = BlockRequest,
    params(
        ("account" = String, Path, description = "Account number"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "In force", body = BlockView),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn lay_block(
    access: Access,
    Path(account): Path<String>,
    write: Write<BlockRequest>,
) -> Result<Reply, Rejection> {
    let account = input::own_account(&access, &account)?;
    let BlockRequest { scope, reason, note, amount, until } = write.body;
    let amount = amount.as_ref().map(Amount::check).transpose()?;
    input::text(&note)?;
    let task = Task::Block { account, scope, reason, note, amount, until };
    Ok(access.order(&write.key, task).await?)
}

/// Lifts a block. Only who wanted it may: the bank does not lift what a court has ordered.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/blocks/{block}/lift", tag = "states", request_body = LiftRequest,
    params(
        ("account" = String, Path, description = "Account number"),
        ("block" = String, Path, description = "Number of the block on the account"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Lifted", body = BlockView),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn lift_block(
    access: Access,
    Path((account, block)): Path<(String, String)>,
    write: Write<LiftRequest>,
) -> Result<Reply, Rejection> {
    let account = input::own_account(&access, &account)?;
    let number = block.parse::<i32>().ok().filter(|number| *number > 0 && number.to_string() == block);
    let number = number.ok_or_else(|| Rejection::new(Code::NotFound, "a block's number is 1 or above"))?;
    let task = Task::Lift { account, block: number, reason: write.body.reason };
    Ok(access.order(&write.key, task).await?)
}
