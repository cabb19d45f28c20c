//! HTTP handlers that append to and read the lists of one owner.

use axum::extract::Path;
use axum::{Extension, Json};
use dujiang_sdk::{
    Code, Failure, Parameters, Problem, Rejection, Reply, StoredResponse, Transaction,
    TransactionBody, UnitContext, Write,
};
use dujiang_types::slot_of;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::injected_bugs::BugInjector;

/// Maximum steps per transaction.
pub const STEPS_MAX: usize = 16;
/// Maximum lists per read.
pub const LISTS_MAX: usize = 16;
const OWNER_LEN_MAX: usize = 32;

const CREATE: &str = "
    INSERT INTO lists (owner, list) SELECT $1, list FROM unnest($2::bigint[]) AS list ORDER BY list
    ON CONFLICT (owner, list) DO NOTHING";
/// Locks rows in list order to avoid deadlocks.
const LOCK: &str =
    "SELECT list FROM lists WHERE owner = $1 AND list = ANY ($2) ORDER BY list FOR NO KEY UPDATE";
const READ: &str = "SELECT elements FROM lists WHERE owner = $1 AND list = $2";
const APPEND: &str =
    "UPDATE lists SET elements = elements || $3::bigint WHERE owner = $1 AND list = $2";
const OVERWRITE: &str = "UPDATE lists SET elements = $3 WHERE owner = $1 AND list = $2";

/// One operation of a transaction.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, ToSchema)]
#[serde(tag = "do", rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Step {
    /// Append an element to a list.
    Append {
        /// The key of the list.
        #[schema(minimum = 0)]
        list: i64,
        /// The value that is appended.
        #[schema(minimum = 0)]
        element: i64,
    },
    /// Read a list.
    Read {
        /// The key of the list.
        #[schema(minimum = 0)]
        list: i64,
    },
}

impl Step {
    fn list(self) -> i64 {
        let (Self::Append { list, .. } | Self::Read { list }) = self;
        list
    }
}

/// Request body of a transaction.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Steps {
    /// 1 to 16 steps, executed in order.
    steps: Vec<Step>,
}

/// Results of the reads.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct ReadResults {
    /// List contents in request order.
    lists: Vec<Vec<i64>>,
}

/// Query parameters of a read.
#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct ReadQuery {
    /// 1 to 16 comma-separated list numbers.
    of: String,
}

struct Transact<'a> {
    owner: &'a str,
    steps: &'a [Step],
    bugs: &'a BugInjector,
}

impl TransactionBody for Transact<'_> {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let mut touched: Vec<i64> = self.steps.iter().map(|step| step.list()).collect();
        touched.sort_unstable();
        touched.dedup();
        tx.query(CREATE, &[&self.owner, &touched]).await?;
        if !self.bugs.loses_updates() {
            tx.query(LOCK, &[&self.owner, &touched]).await?;
        }

        let mut lists = Vec::new();
        for step in self.steps {
            match *step {
                Step::Read { list } => lists.push(elements(tx, self.owner, list).await?),
                Step::Append { list, element } if self.bugs.loses_updates() => {
                    let mut elements = elements(tx, self.owner, list).await?;
                    elements.push(element);
                    tx.query(OVERWRITE, &[&self.owner, &list, &elements])
                        .await?;
                }
                Step::Append { list, element } => {
                    tx.query(APPEND, &[&self.owner, &list, &element]).await?;
                }
            }
        }

        StoredResponse::json(StatusCode::OK, &ReadResults { lists })
    }
}

/// Reads a list. A missing row is an empty list.
async fn elements(tx: &Transaction, owner: &str, list: i64) -> Result<Vec<i64>, Failure> {
    let row = tx.query_opt(READ, &[&owner, &list]).await?;
    Ok(row
        .map(|row| row.try_get(0))
        .transpose()?
        .unwrap_or_default())
}

/// Appends and reads in one transaction.
#[utoipa::path(
    post, path = "/v1/lists/{owner}/transactions", tag = "lists", request_body = Steps,
    params(
        ("owner" = String, Path, description = "Owner of the lists: 1 to 32 of A-Z, a-z, 0-9, '-'"),
        ("Idempotency-Key" = String, Header, description = "Unique per write"),
    ),
    responses(
        (status = 200, description = "Committed", body = ReadResults),
        (status = "4XX", description = "Rejected", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not executed, or outcome unknown", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(super) async fn transact(
    context: UnitContext,
    Extension(bugs): Extension<BugInjector>,
    Path(owner): Path<String>,
    write: Write<Steps>,
) -> Result<Reply, Rejection> {
    let steps = &write.body.steps;
    require(
        (1..=STEPS_MAX).contains(&steps.len()),
        "a transaction has 1 to 16 steps",
    )?;

    let negative = steps.iter().any(|step| match *step {
        Step::Append { list, element } => list < 0 || element < 0,
        Step::Read { list } => list < 0,
    });
    require(
        !negative,
        "list numbers and elements must be non-negative integers",
    )?;
    validate_owner(&context, &owner)?;

    let work = Transact {
        owner: &owner,
        steps,
        bugs: &bugs,
    };
    Ok(context.once(&write.key, &work).await?)
}

struct Read<'a> {
    owner: &'a str,
    lists: &'a [i64],
}

impl TransactionBody for Read<'_> {
    type Output = Vec<Vec<i64>>;
    async fn run(&self, tx: &Transaction) -> Result<Self::Output, Failure> {
        let mut lists = Vec::with_capacity(self.lists.len());
        for list in self.lists {
            lists.push(elements(tx, self.owner, *list).await?);
        }
        Ok(lists)
    }
}

/// Reads lists in one snapshot.
#[utoipa::path(
    get, path = "/v1/lists/{owner}", tag = "lists",
    params(("owner" = String, Path, description = "Owner of the lists"), ReadQuery),
    responses(
        (status = 200, description = "The lists", body = ReadResults),
        (status = "4XX", description = "Rejected", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(super) async fn read(
    context: UnitContext,
    Extension(bugs): Extension<BugInjector>,
    Path(owner): Path<String>,
    Parameters(of): Parameters<ReadQuery>,
) -> Result<Json<ReadResults>, Rejection> {
    let numbers: Result<Vec<i64>, _> = of.of.split(',').map(str::parse).collect();
    let lists = numbers.ok().filter(|lists| {
        (1..=LISTS_MAX).contains(&lists.len()) && lists.iter().all(|list| *list >= 0)
    });
    let Some(lists) = lists else {
        return Err(Rejection::new(
            Code::RequestInvalid,
            "of: expected 1 to 16 comma-separated non-negative integers",
        ));
    };

    validate_owner(&context, &owner)?;
    let values = context
        .read(&Read {
            owner: &owner,
            lists: &lists,
        })
        .await?;
    let aged = lists
        .iter()
        .zip(values)
        .map(|(list, fresh)| bugs.maybe_stale(&owner, *list, fresh));

    Ok(Json(ReadResults {
        lists: aged.collect(),
    }))
}

/// Checks that the owner is well-formed and belongs to this unit.
fn validate_owner(context: &UnitContext, owner: &str) -> Result<(), Rejection> {
    let valid = (1..=OWNER_LEN_MAX).contains(&owner.len())
        && owner
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    require(valid, "an owner is 1 to 32 of A-Z, a-z, 0-9, '-'")?;
    Ok(context.require(slot_of(owner.as_bytes()))?)
}

fn require(condition: bool, detail: &str) -> Result<(), Rejection> {
    if condition {
        Ok(())
    } else {
        Err(Rejection::new(Code::RequestInvalid, detail))
    }
}
