//! The server's work after a split of its unit: waiting for the cleanup, and forwarding broadcasts to the new units.
//! The split hooks themselves are in `functions/splits.sql`.

use std::time::Duration;

use dujiang_bank_domain::AccountNumber;
use dujiang_sdk::{Failure, Message, Transaction, TransactionBody, UnitContext};
use dujiang_types::Slot;
use uuid::Uuid;

const POLL: Duration = Duration::from_millis(500);

const UNFINISHED: &str = "SELECT FROM splits WHERE NOT is_cleaned_up";
/// Selects one slot of each unit that was split off this unit after the Unix time `$1`. Splits up to a minute earlier
/// are included, because a sender may not yet have known of them.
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

/// Waits until the cleanup after a split has removed the other units' accounts from this unit. Background jobs would
/// otherwise process these accounts in both units.
pub(crate) async fn wait_for_cleanup(unit: &UnitContext) {
    while !unit.read(&IsCleanedUp).await.unwrap_or(false) {
        tokio::time::sleep(POLL).await;
    }
}

/// Forwards a broadcast message to the units that were split off this unit too recently for the sender to know them. A
/// unit may receive the message twice, which has no effect.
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

        // The new ID keeps the original time of sending, so that the receiver can forward the message after its own
        // splits.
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
