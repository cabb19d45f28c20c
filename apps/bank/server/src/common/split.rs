//! What the server does after its unit was split. The hooks themselves are in `migrations/008_splits.sql`.

use std::time::Duration;

use dujiang_bank_domain::AccountNumber;
use dujiang_sdk::{Failure, Message, Transaction, TransactionBody, UnitContext};
use dujiang_types::Slot;
use uuid::Uuid;

const POLL: Duration = Duration::from_millis(500);

const UNFINISHED: &str = "SELECT FROM splits WHERE NOT is_cleaned_up";
/// One slot of each unit that was split off this one after a time, or so shortly before it that a sender may not have known.
const NEW_UNITS: &str = "
    SELECT lower(lost) AS slot FROM splits
    WHERE inherited_through IS NULL AND at > to_timestamp($1::bigint) - interval '1 minute'
        AND split > (SELECT coalesce(max(split), 0) FROM splits WHERE inherited_through IS NOT NULL)";

struct IsCleanedUp;

impl TransactionBody for IsCleanedUp {
    type Output = bool;
    async fn run(&self, tx: &Transaction) -> Result<bool, Failure> {
        Ok(tx.query(UNFINISHED, &[]).await?.is_empty())
    }
}

/// Waits until the unit has no accounts of other units, which background jobs would otherwise process twice.
pub(crate) async fn wait_for_cleanup(unit: &UnitContext) {
    while !unit.read(&IsCleanedUp).await.unwrap_or(false) {
        tokio::time::sleep(POLL).await;
    }
}

/// Passes a broadcast on to the units that its sender did not know. Applying one twice has no effect.
pub(crate) async fn forward_broadcast(tx: &Transaction, message: &Message) -> Result<(), Failure> {
    let Some(sent) = message.id.get_timestamp() else {
        return Ok(());
    };

    for row in tx
        .query(NEW_UNITS, &[&sent.to_unix().0.cast_signed()])
        .await?
    {
        let slot = u16::try_from(row.try_get::<_, i32>("slot")?)
            .ok()
            .and_then(Slot::new);
        let to = slot
            .and_then(|slot| AccountNumber::new(slot, 0))
            .ok_or_else(|| Failure::internal("a split has no slots"))?;

        // The same time of sending lets the receiver pass it on in turn.
        tx.send(
            Uuid::new_v7(sent),
            &to.to_string(),
            &message.kind,
            &message.payload,
        )
        .await?;
    }

    Ok(())
}
