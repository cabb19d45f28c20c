//! Paying to an account of another bank.

use std::sync::Arc;

use axum::extract::{Path, State};
use dujiang_sdk::{Code, Problem, Rejection, Reply, Write};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Payee;
use crate::Bank;
use crate::access::Access;
use crate::engine::{Order, What};
use crate::input::{self, Amount};
use crate::transfers::Accepted;

/// A payment to an account of another bank.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PaymentRequest {
    /// The bank's number in the clearing system (CNAPS): 12 digits.
    #[schema(example = "102651000015", pattern = "^[0-9]{12}$")]
    bank: String,
    /// The account's number there: 1 to 34 of A-Z, a-z, 0-9 and '-'.
    #[schema(example = "6222021234567890", pattern = "^[A-Za-z0-9-]{1,34}$")]
    account: String,
    /// Whose account it is.
    #[schema(min_length = 1, max_length = 140)]
    name: String,
    /// How much.
    amount: Amount,
    /// What for, at most 140 characters.
    #[serde(default)]
    text: String,
    /// A number of the customer's own, which the creditor gets to see; at most 35 characters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    end_to_end_id: Option<String>,
}

/// Pays to an account of another bank. What becomes of it that bank says: look at the posting.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/payments", tag = "postings", request_body = PaymentRequest,
    params(
        ("account" = String, Path, description = "Account number of the payer"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 202, description = "In transit, or waiting for a second officer", body = Accepted),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn pay(
    State(bank): State<Arc<Bank>>,
    access: Access,
    Path(account): Path<String>,
    write: Write<PaymentRequest>,
) -> Result<Reply, Rejection> {
    let from = input::own_account(&access, &account)?;
    let body = &write.body;
    let amount = body.amount.check()?;
    let text = input::text(&body.text)?;
    let to = Payee::new(&body.bank, &body.account, &body.name, body.end_to_end_id.as_deref())?;
    let what = bank.to_other_bank(from, to)?;
    let order = Order::new(write.key.as_str(), what, amount, text);
    Ok(access.submit(order, None).await?)
}

impl Bank {
    /// A payment to another bank, if there is a way there.
    pub(crate) fn to_other_bank(
        &self,
        from: dujiang_routing::AccountNumber,
        to: Payee,
    ) -> Result<What, Problem> {
        match &self.others {
            None => Err(Problem::new(Code::Refused, "this bank has no way to other banks")),
            Some(others) if others.code == to.bank => {
                Err(Problem::new(Code::RequestInvalid, "the account is one of this bank: use a transfer"))
            }
            Some(_) => Ok(What::Payment { from, to }),
        }
    }
}
