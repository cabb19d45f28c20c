//! Endpoint to waive a charge.

use axum::extract::Path;
use dujiang_bank_domain::end_of_day::waivers::Charge;
use dujiang_sdk::{Rejection, Reply, Write};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::access::Access;
use crate::common::input::{self, Amount};
use crate::operations::waivers::WaiveCharge;
use crate::tasks::orders::OfficerOrder;
use crate::tasks::task::Task;

/// The body of a request to waive a charge, such as a fee or overdraft interest, so that the customer does not bear it.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct WaiverRequest {
    /// The type of charge to waive: `penalty` for a loan; `fees` or `overdraft_interest` for a current account.
    #[schema(value_type = String)]
    charge: Charge,
    /// The amount to waive. For a loan, at most the unpaid penalty interest. For a current account, at most the amount
    /// charged minus earlier waivers.
    amount: Amount,
    /// The reason, for the business journal and the statement.
    text: String,
}

/// Waives a loan's unpaid penalty interest, or credits scheduled fees or overdraft interest back to a current account. Reserved for
/// officers, and always needs approval.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/waivers", tag = "receivables", request_body = WaiverRequest,
    params(("account" = String, Path, description = "Account number of the loan or the current account")),
    responses((status = 202, description = "Pending approval", body = OfficerOrder)),
)]
pub(super) async fn waive_charge(
    access: Access,
    Path(account): Path<String>,
    write: Write<WaiverRequest>,
) -> Result<Reply, Rejection> {
    let waiver = WaiveCharge {
        amount: write.body.amount.check()?,
        text: input::text(&write.body.text)?.to_owned(),
        account: input::routed_account(&access, &account)?,
        charge: write.body.charge,
    };

    Ok(access.execute(&write.key, Task::Waiver(waiver)).await?)
}
