//! Checks that a customer may still act for others, when the customer's record is in another unit than the mandate.
//!
//! For example, Wang in unit-2 is a signatory of a company in unit-1, and is suspended at 10:00. Only unit-2 knows that.
//! When Wang pays from the company's account at 10:01, unit-1 asks unit-2, and denies the payment. A copy of Wang's state
//! in unit-1 could be late. If both are in one unit, the query for mandates in [`super::lookup`] reads Wang's state.

use dujiang_sdk::{Code, Failure, Message, Transaction, UnitContext};
use dujiang_types::slot_of;
use serde::Deserialize;

use super::principal::{Principal, PrincipalType, foreign_account};
use crate::common::calls;
use crate::common::errors::internal_error;

/// The kind of the inter-unit message that asks whether the customer in its payload may use mandates.
pub(crate) const REPRESENTATIVE_MESSAGE: &str = "representative-check";

const STANDING: &str = "SELECT may_represent($1), has_open_gap()";

/// Fails with `identity.forbidden` if the principal is a customer of another unit who may not use mandates.
///
/// A customer's own accounts are in the customer's unit, so such a principal can reach this unit's accounts only by a
/// mandate. Every other principal passes without a call.
pub(crate) async fn require_standing(
    context: &UnitContext,
    principal: &Principal,
) -> Result<(), Failure> {
    let customer = &principal.claims().sub;
    let slot = slot_of(customer.as_bytes());
    if principal.kind() != PrincipalType::Customer
        || context.unit().owns(slot)
        || calls::is_accepted(context, slot, REPRESENTATIVE_MESSAGE, customer).await?
    {
        return Ok(());
    }

    Err(Failure::Rejected(foreign_account()))
}

/// Answers another unit's question about a customer of this unit. A rejection means that the customer may not use mandates.
pub(crate) async fn receive(tx: &Transaction, message: &Message) -> Result<(), Failure> {
    let customer = String::deserialize(&message.payload).map_err(|error| internal_error(&error))?;
    let row = tx.query_one(STANDING, &[&customer]).await?;
    let may_represent: bool = row.try_get("may_represent")?;
    let has_open_gap: bool = row.try_get("has_open_gap")?;

    if !may_represent {
        return Err(Failure::rejected(
            Code::Rejected,
            "the customer may not use mandates",
        ));
    }
    if has_open_gap {
        let detail = "the unit may have lost the customer's suspension, until its gap is closed";
        return Err(Failure::not_executed(Code::UnitUnavailable, detail));
    }

    Ok(())
}
