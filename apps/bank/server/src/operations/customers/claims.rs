//! Keeps identity documents unique across units. Each document's claim is stored in the unit that its key hashes to.
//!
//! A claim is made just before the document is stored. If that transaction then fails, the claim stays with the same customer.

use dujiang_bank_domain::AccountNumber;
use dujiang_bank_domain::controls::journal::Digest;
use dujiang_sdk::{Code, Failure, Message, MessageOutcome, Transaction, UnitContext};
use dujiang_types::{Slot, slot_of};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use crate::common::errors::internal_error;

/// Message kind of a claim.
pub(crate) const CLAIM_MESSAGE: &str = "identity-claim";

/// Returns the existing owner on conflict.
const CLAIM: &str = "
    INSERT INTO identity_claims (digest, customer) VALUES ($1, $2)
    ON CONFLICT (digest) DO UPDATE SET import_id = CASE WHEN identity_claims.customer <> $2 THEN identity_claims.import_id END RETURNING customer";

/// A customer's claim to a document.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct IdentityClaim {
    /// SHA-256 of the document's canonical key, so that its number is stored only in the customer's unit.
    pub(crate) digest: String,
    pub(crate) customer: String,
    slot: Slot,
}

/// Does not disclose the other customer's number.
fn taken() -> Failure {
    Failure::rejected(
        Code::AlreadyExists,
        "the document belongs to another customer",
    )
}

impl IdentityClaim {
    pub(crate) fn new(identity: &str, customer: &str) -> Self {
        Self {
            digest: Digest::from_bytes(Sha256::digest(identity).into()).to_string(),
            customer: customer.to_owned(),
            slot: slot_of(identity.as_bytes()),
        }
    }

    pub(crate) fn slot(&self) -> Slot {
        self.slot
    }

    /// Fails with `resource.already_exists` if another customer has the document.
    pub(super) async fn make(
        &self,
        tx: &Transaction,
        context: &UnitContext,
    ) -> Result<(), Failure> {
        if context.unit().owns(self.slot()) {
            return self.store(tx).await;
        }

        let to = AccountNumber::new(self.slot(), 0)
            .ok_or_else(|| Failure::internal("a slot has no account number"))?;
        let payload = serde_json::to_value(self).map_err(|error| internal_error(&error))?;
        let message = Message {
            id: Uuid::now_v7(),
            to: to.to_string(),
            kind: CLAIM_MESSAGE.to_owned(),
            payload,
        };

        match context.call(&message).await? {
            MessageOutcome::Applied => Ok(()),
            _ => Err(taken()),
        }
    }

    async fn store(&self, tx: &Transaction) -> Result<(), Failure> {
        let owner = tx.query_one(CLAIM, &[&self.digest, &self.customer]).await?;
        if owner.try_get::<_, &str>(0)? == self.customer {
            Ok(())
        } else {
            Err(taken())
        }
    }
}

/// Stores the claim of another unit.
pub(crate) async fn receive(tx: &Transaction, message: &Message) -> Result<(), Failure> {
    IdentityClaim::deserialize(&message.payload)
        .map_err(|error| internal_error(&error))?
        .store(tx)
        .await
}
