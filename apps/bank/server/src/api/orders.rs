//! Maker-checker endpoints: list, approve and reject officers' orders.

use axum::Json;
use axum::extract::Path;
use dujiang_sdk::{Code, Problem, Rejection, Reply, Write};
use uuid::Uuid;

use super::access::Access;
use crate::common::input::{self, EmptyBody};
use crate::tasks::orders::{GetOrder, ListOrders, OfficerOrder};

fn order_id(text: &str) -> Result<Uuid, Problem> {
    let parsed = Uuid::try_parse(text)
        .ok()
        .filter(|id| id.to_string() == text);
    parsed.ok_or_else(|| Problem::new(Code::NotFound, "an order ID must be a lowercase UUID"))
}

/// Lists up to 500 of the unit's orders pending approval, oldest first.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/orders", tag = "officers",
    params(("account" = String, Path, description = "Any account number of the unit")),
    responses((status = 200, description = "Pending orders", body = Vec<OfficerOrder>)),
)]
pub(super) async fn list_orders(
    access: Access,
    Path(account): Path<String>,
) -> Result<Json<Vec<OfficerOrder>>, Rejection> {
    input::routed_account(&access, &account)?;
    Ok(Json(
        access
            .read(&ListOrders {
                unit: access.unit(),
                member: access.member_filter(),
            })
            .await?,
    ))
}

/// Returns an order, a request that an officer has submitted for a second officer's approval, whether it is pending or
/// decided.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/orders/{order}", tag = "officers",
    params(
        ("account" = String, Path, description = "Any account number of the unit"),
        ("order" = String, Path, description = "Id of the order"),
    ),
    responses((status = 200, description = "The order", body = OfficerOrder)),
)]
pub(super) async fn get_order(
    access: Access,
    Path((account, order)): Path<(String, String)>,
) -> Result<Json<OfficerOrder>, Rejection> {
    input::routed_account(&access, &account)?;
    let order = order_id(&order)?;
    Ok(Json(
        access
            .read(&GetOrder {
                unit: access.unit(),
                member: access.member_filter(),
                order,
            })
            .await?,
    ))
}

/// Approves and executes another officer's order. If execution fails, the order stays pending.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/orders/{order}/approval", tag = "officers", request_body = EmptyBody,
    params(
        ("account" = String, Path, description = "Any account number of the unit"),
        ("order" = String, Path, description = "Id of the order"),
    ),
    responses((status = 201, description = "Executed; `response` holds the task's result", body = OfficerOrder)),
)]
pub(super) async fn approve(
    access: Access,
    Path(order): Path<(String, String)>,
    write: Write<EmptyBody>,
) -> Result<Reply, Rejection> {
    review(&access, order, &write, true).await
}

/// Approves and executes an officer's order that awaits a second officer, or rejects it if `approved` is false.
async fn review(
    access: &Access,
    (account, order): (String, String),
    write: &Write<EmptyBody>,
    approved: bool,
) -> Result<Reply, Rejection> {
    input::routed_account(access, &account)?;
    Ok(access
        .review(&write.key, order_id(&order)?, approved)
        .await?)
}

/// Rejects a pending order. The officer who entered the order can also use this endpoint to withdraw it.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/orders/{order}/rejection", tag = "officers", request_body = EmptyBody,
    params(
        ("account" = String, Path, description = "Any account number of the unit"),
        ("order" = String, Path, description = "Id of the order"),
    ),
    responses((status = 201, description = "Rejected", body = OfficerOrder)),
)]
pub(super) async fn reject(
    access: Access,
    Path(order): Path<(String, String)>,
    write: Write<EmptyBody>,
) -> Result<Reply, Rejection> {
    review(&access, order, &write, false).await
}
