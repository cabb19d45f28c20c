//! Keeps the references of incoming payments unique across units. Each is claimed in the unit that it hashes to.
//!
//! A claim binds a reference to the payment's content, which includes the creditor's account. All deliveries that hold
//! a claim therefore meet in that account's unit. A claim moves no money, and a retry after a crash gets it again.

use dujiang_bank_domain::AccountNumber;
use dujiang_sdk::{
    Failure, Message, MessageOutcome, RequestKey, Transaction, TransactionBody, UnitContext,
};
use dujiang_types::{Slot, slot_of};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::clearing::payment_identity::PaymentIdentity;
use crate::common::errors::internal_error;

/// Message kind of a claim.
pub(crate) const REFERENCE_CLAIM_MESSAGE: &str = "payment-reference-claim";
/// The namespace of UETRs. Bank identifiers are in upper case.
const WORLDWIDE: &str = "uetr";

/// The update returns an existing claim, and makes a retry's commit wait for the sync set.
const CLAIM: &str = "
    INSERT INTO payment_claims (reference, namespace, slot, content)
    SELECT DISTINCT $1::text, namespace, $3::integer, $4::uuid FROM unnest($2::text[]) AS namespace ORDER BY namespace
    ON CONFLICT (reference, namespace) DO UPDATE SET content = payment_claims.content RETURNING content";

#[derive(Debug, Serialize, Deserialize)]
struct ReferenceClaim {
    /// A `TxId` or a UETR.
    reference: String,
    /// Where the reference must be unique.
    namespaces: Vec<String>,
    content: Uuid,
}

/// Claims a payment's references. Rejects it with `idempotency.key_reused` if one belongs to other content.
pub(super) async fn claim(
    unit: &UnitContext,
    identity: &PaymentIdentity,
    content: Uuid,
) -> Result<(), Failure> {
    // In a fixed order, so that two competing payments cannot win one reference each.
    if let Some(reference) = identity.transaction_id.clone() {
        ReferenceClaim {
            reference,
            namespaces: identity.bank_ids(),
            content,
        }
        .make(unit)
        .await?;
    }

    if let Some(reference) = identity.uetr.clone() {
        ReferenceClaim {
            reference,
            namespaces: vec![WORLDWIDE.to_owned()],
            content,
        }
        .make(unit)
        .await?;
    }

    Ok(())
}

/// Stores the claim of another unit.
pub(crate) async fn receive(tx: &Transaction, message: &Message) -> Result<(), Failure> {
    ReferenceClaim::deserialize(&message.payload)
        .map_err(|error| internal_error(&error))?
        .run(tx)
        .await
}

impl ReferenceClaim {
    fn slot(&self) -> Slot {
        slot_of(self.reference.as_bytes())
    }

    async fn make(&self, unit: &UnitContext) -> Result<(), Failure> {
        if unit.unit().owns(self.slot()) {
            return unit.write(self).await;
        }

        let to = AccountNumber::new(self.slot(), 0)
            .ok_or_else(|| Failure::internal("a slot has no account number"))?;
        let message = Message {
            id: Uuid::now_v7(),
            to: to.to_string(),
            kind: REFERENCE_CLAIM_MESSAGE.to_owned(),
            payload: serde_json::to_value(self).map_err(|error| internal_error(&error))?,
        };
        match unit.call(&message).await? {
            MessageOutcome::Applied => Ok(()),
            _ => Err(Failure::Rejected(RequestKey::reused())),
        }
    }
}

impl TransactionBody for ReferenceClaim {
    type Output = ();
    async fn run(&self, tx: &Transaction) -> Result<(), Failure> {
        let slot = i32::from(self.slot().get());
        for row in tx
            .query(
                CLAIM,
                &[&self.reference, &self.namespaces, &slot, &self.content],
            )
            .await?
        {
            if row.try_get::<_, Uuid>("content")? != self.content {
                return Err(Failure::Rejected(RequestKey::reused()));
            }
        }

        Ok(())
    }
}
