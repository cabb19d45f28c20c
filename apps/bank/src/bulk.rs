//! Thousands of transfers in one request, each with its own key and its own outcome.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::Path;
use axum::http::{HeaderMap, HeaderValue};
use dujiang_sdk::{Code, Failure, Keyed, Problem, Rejection, check_key};
use dujiang_types::api::HEADER_WRITTEN;
use dujiang_types::loss::ID_PREFIX;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use crate::access::{Access, Submission};
use crate::engine::{Order, Receipt};
use crate::input::{self, Amount};
use crate::officers::OfficerOrder;
use crate::transfers::TransferRequest;

/// Most transfers of a request: a second of a busy unit.
const TRANSFERS_MAX: usize = 5_000;
/// Largest request: some 400 bytes for each of them.
const BYTES_MAX: usize = 2 << 20;

/// Many transfers.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BulkRequest {
    /// 1 to 5,000; done in any order.
    #[schema(min_items = 1, max_items = 5_000)]
    transfers: Vec<BulkTransfer>,
}

/// One of many transfers.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BulkTransfer {
    /// Its own key, as in `Idempotency-Key`: sent again, here or by itself, it has the outcome it had.
    #[schema(min_length = 1, max_length = 128)]
    key: String,
    /// Account number of the payer, of the unit the request goes to; the account of the path if not said.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    from: Option<String>,
    /// Account number of the receiver.
    to: String,
    /// How much.
    amount: Amount,
    /// What for, at most 140 characters.
    #[serde(default)]
    text: String,
}

/// What many transfers came to.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct BulkOutcomes {
    /// One for each transfer, in the order of the request.
    outcomes: Vec<BulkOutcome>,
}

/// What one of them came to: what it would have been answered by itself.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct BulkOutcome {
    /// Its key.
    key: String,
    /// HTTP status it would have had.
    status: u16,
    /// True if this was found out by an earlier request.
    replayed: bool,
    /// If it is done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    receipt: Option<Receipt>,
    /// If it is not, or if that is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    problem: Option<Problem>,
    /// If it waits for a second officer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    order: Option<Box<OfficerOrder>>,
}

impl BulkOutcome {
    fn of(key: String, answer: Result<Submission, Problem>) -> Self {
        let (outcome, replayed) = match answer {
            Ok(Submission::Decided(answer)) => (answer.outcome, answer.replayed),
            Ok(Submission::Pending { order, replayed }) => {
                return Self { key, status: 202, replayed, receipt: None, problem: None, order: Some(order) };
            }
            Err(problem) => (Err(problem), false),
        };
        match outcome {
            Ok(receipt) => {
                let status = receipt.status().as_u16();
                Self { key, status, replayed, receipt: Some(receipt), problem: None, order: None }
            }
            Err(problem) => Self {
                key,
                status: problem.status,
                replayed,
                receipt: None,
                problem: Some(problem),
                order: None,
            },
        }
    }
}

impl BulkTransfer {
    /// The order it is; a transfer that is none harms no other.
    fn order(self, access: &Access, payer: &str) -> (String, Result<Order, Problem>) {
        let request = TransferRequest { to: self.to, amount: self.amount, text: self.text, value_day: None };
        let order = check_key(&self.key).and_then(|key| {
            let from = input::account(self.from.as_deref().unwrap_or(payer))?;
            access.require(from.slot()).map_err(|_| {
                let detail = "send it in a request of its own, or with others of its payer's unit";
                Problem::new(Code::AccountElsewhere, detail)
            })?;
            request.order(access.unit(), &access.scoped_key(key), from)
        });
        (self.key, order)
    }
}

/// Pays many at once. The account of the path says which unit the request goes to, and pays where no payer is named.
///
/// Each transfer has its own key and its own outcome, as if it had been sent by itself. The request's own `Idempotency-Key`
/// is not recorded: it says that the request may be sent again as a whole.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/bulk-transfers", tag = "postings", request_body = BulkRequest,
    params(
        ("account" = String, Path, description = "Account number of the payer, or of any account of the payers' unit"),
        ("Idempotency-Key" = String, Header, description = "Any: what counts are the transfers' own"),
    ),
    responses(
        (status = 200, description = "An outcome for each", body = BulkOutcomes),
        (status = "4XX", description = "The request as a whole is refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "None was done", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn transfer_all(
    access: Access,
    Path(account): Path<String>,
    write: Keyed<BulkRequest, BYTES_MAX>,
) -> Result<(HeaderMap, Json<BulkOutcomes>), Rejection> {
    input::own_account(&access, &account)?;
    let transfers = write.body.transfers;
    if !(1..=TRANSFERS_MAX).contains(&transfers.len()) {
        return Err(Rejection::new(Code::RequestInvalid, format!("1 to {TRANSFERS_MAX} transfers")));
    }
    let (keys, orders): (Vec<_>, Vec<_>) =
        transfers.into_iter().map(|transfer| transfer.order(&access, &account)).unzip();
    let (written, answers) = submit_each(&access, orders).await?;
    let outcomes = keys.into_iter().zip(answers).map(|(key, answer)| BulkOutcome::of(key, answer));
    Ok((written, Json(BulkOutcomes { outcomes: outcomes.collect() })))
}

/// Does all that are orders, together; each has its answer at its place. An error says that none was done, for certain.
///
/// With the answers comes the header by which gateways write down what was done: the orders' keys are in no header.
pub(crate) async fn submit_each(
    access: &Access,
    orders: Vec<Result<Order, Problem>>,
) -> Result<(HeaderMap, Vec<Result<Submission, Problem>>), Rejection> {
    let mut submitted = Vec::with_capacity(orders.len());
    let mut ids = alike();
    let places: Vec<Option<Problem>> = orders
        .into_iter()
        .map(|order| {
            order.map_or_else(Some, |order| {
                submitted.push(Order { posting: ids.next(), ..order });
                None
            })
        })
        .collect();
    let answers = access.submit_all(submitted).await?;
    nothing_done(&places, &answers)?;
    let written = written(&answers);
    let mut answers = answers.into_iter();
    let answered = places.into_iter().map(|place| match place {
        Some(problem) => Err(problem),
        None => answers
            .next()
            .unwrap_or_else(|| Err(Failure::internal("an order has no answer")))
            .map_err(|failure| Rejection::from(failure).0),
    });
    Ok((written, answered.collect()))
}

/// Bits of an id that count what one request writes: more than any request has orders.
const COUNT_BITS: u32 = 16;
/// A request that was sent before, in other parts, has written under more than one beginning. With more than so many it is
/// not said what it has written.
const BEGINNINGS_MAX: usize = 16;

/// Fresh ids that are alike but for their end, which rises.
fn alike() -> impl Iterator<Item = Uuid> {
    let first = Uuid::now_v7().as_u128() >> COUNT_BITS << COUNT_BITS;
    (0..1 << COUNT_BITS).map(move |count| Uuid::from_u128(first | count))
}

/// What the ids begin with of all that is done, unless it is not known of something.
fn written(answers: &[Result<Submission, Failure>]) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let receipts = answers.iter().filter_map(|answer| match answer {
        Ok(Submission::Decided(answer)) => answer.outcome.as_ref().ok(),
        _ => None,
    });
    let beginnings: BTreeSet<u128> =
        receipts.map(|receipt| receipt.posting.as_u128() >> COUNT_BITS).collect();
    let is_known = !answers.iter().any(|answer| matches!(answer, Err(Failure::Unknown { .. })));
    if is_known && (1..=BEGINNINGS_MAX).contains(&beginnings.len()) {
        let text = |beginning: u128| {
            let mut id = Uuid::from_u128(beginning << COUNT_BITS).to_string();
            id.truncate(ID_PREFIX);
            id
        };
        let texts: Vec<String> = beginnings.into_iter().map(text).collect();
        if let Ok(ids) = HeaderValue::try_from(texts.join(",")) {
            headers.insert(HEADER_WRITTEN, ids);
        }
    }
    headers
}

/// If it is certain that no transfer was done, the request is answered so: whoever forwards it may send it again.
fn nothing_done(
    places: &[Option<Problem>],
    answers: &[Result<Submission, Failure>],
) -> Result<(), Rejection> {
    let mut first = None;
    for answer in answers {
        match answer {
            Err(Failure::NotDone { problem, .. }) => first = first.or(Some(problem)),
            _ => return Ok(()),
        }
    }
    match first {
        Some(problem) if places.iter().all(Option::is_none) => Err(Rejection(problem.clone())),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::Answer;
    use crate::ledger::{PostingKind, PostingState};

    fn done(posting: Uuid) -> Submission {
        let receipt = Receipt { posting, kind: PostingKind::Transfer, state: PostingState::Completed };
        Submission::Decided(Answer { outcome: Ok(receipt), replayed: false })
    }

    #[test]
    fn what_a_request_has_written_begins_alike_and_is_said_only_if_all_is_known() {
        let ids: Vec<Uuid> = alike().take(5_000).collect();
        assert!(ids.is_sorted() && ids.iter().all(|id| id.get_version_num() == 7));
        let begins = &ids[0].to_string()[..ID_PREFIX];
        assert!(ids.iter().all(|id| id.to_string().starts_with(begins)));
        let mut answers: Vec<_> = ids.iter().map(|id| Ok(done(*id))).collect();
        assert_eq!(written(&answers)[HEADER_WRITTEN], begins);
        // One that was done by a request before has another beginning.
        answers.push(Ok(done(alike().next().unwrap())));
        assert_eq!(written(&answers)[HEADER_WRITTEN].len(), 2 * ID_PREFIX + 1);
        answers.push(Err(Failure::Unknown { why: "the connection broke", source: None }));
        assert!(written(&answers).is_empty());
    }
}
