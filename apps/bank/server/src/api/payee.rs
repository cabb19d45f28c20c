//! Confirmation of payee: lets a payer see who holds an account before any money moves.

use std::sync::{Arc, PoisonError};
use std::time::Instant;

use axum::Json;
use axum::extract::{Path, State};
use dujiang_bank_domain::BankCode;
use dujiang_bank_domain::parties::mask;
use dujiang_sdk::{Code, Parameters, Rejection};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::access::Access;
use super::payee_limit::LOOKUPS_MAX;
use super::state::ApiState;
use crate::common::input;
use crate::ledger::details::is_same_name;

/// What the payer believes about the payee.
#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct PayeeQuery {
    /// The name that the payer expects. If the holder has another name, the response is `account.name_mismatch`.
    #[serde(default)]
    name: Option<String>,
}

/// An account that exists, with as much of its holder's name as a stranger may see.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct ConfirmedPayee {
    /// Account number.
    account: String,
    /// The holder's name, with all characters but the first masked.
    #[schema(example = "王**")]
    masked_name: String,
}

/// Returns the masked name of an account's holder, for the payer to confirm. The account can belong to any customer.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/payee", tag = "postings",
    params(("account" = String, Path, description = "Account number of the payee"), PayeeQuery),
    responses((status = 200, description = "The account is open, and any given name matches", body = ConfirmedPayee)),
)]
pub(super) async fn get_payee(
    State(state): State<Arc<ApiState>>,
    access: Access,
    Path(account): Path<String>,
    Parameters(query): Parameters<PayeeQuery>,
) -> Result<Json<ConfirmedPayee>, Rejection> {
    let account = input::routed_account(&access, &account)?;
    if let Some(customer) = access.calling_customer()
        && !state
            .payee_lookups
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .admit(
                customer,
                (&account.to_string(), query.name.as_deref()),
                Instant::now(),
            )
    {
        let detail =
            format!("a customer can look up {LOOKUPS_MAX} payees in an hour; try again later");
        // Not 429, which tells the gateway that the unit is overloaded.
        return Err(Rejection::new(Code::Forbidden, detail));
    }

    let holder = access.payee_name(account).await?;
    if query.name.is_some_and(|name| !is_same_name(&name, &holder)) {
        let detail = format!("{account} is held under another name");
        return Err(Rejection::new(BankCode::NameMismatch, detail));
    }

    Ok(Json(ConfirmedPayee {
        account: account.to_string(),
        masked_name: mask::name(&holder),
    }))
}
