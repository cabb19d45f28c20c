//! Background job that expires authorization holds.

use std::time::Duration;

use dujiang_sdk::{Failure, PollInterval, Transaction, TransactionBody, UnitContext};
use uuid::Uuid;

use crate::ledger::locking::LOCK_ACCOUNTS;

/// The shortest pause between two checks for expired holds.
const POLL_MIN: Duration = Duration::from_millis(500);
const POLL_MAX: Duration = Duration::from_secs(5);
/// The maximum number of holds that one transaction expires. The transaction locks the holds' accounts for a few
/// milliseconds.
const EXPIRING_MAX: i64 = 100;

/// Selects and locks up to `$1` holds that have expired. Holds that are being captured or released are skipped.
const DUE: &str = "
    SELECT hold, account FROM holds WHERE ended_at IS NULL AND expires_at <= now()
    ORDER BY expires_at LIMIT $1 FOR NO KEY UPDATE SKIP LOCKED";
const EXPIRE: &str = "UPDATE holds SET state = 'expired' WHERE hold = ANY($1)";

/// Repeatedly marks one unit's authorization holds as expired once their lifetime has passed, which frees the reserved
/// funds. Runs until the future is dropped.
pub(crate) async fn expire(unit: UnitContext) {
    let mut poll = PollInterval::new(POLL_MIN, POLL_MAX);
    loop {
        let result = unit.write(&Expire).await;
        let pause = poll.after(!matches!(result, Ok(0)));
        match result {
            Ok(ended) if ended == EXPIRING_MAX => continue,
            Ok(_) => {}
            Err(failure @ (Failure::Internal { .. } | Failure::Rejected(_))) => {
                let error = &failure as &dyn std::error::Error;
                tracing::error!(unit = %unit.unit().name(), error, "hold expiry failed");
            }
            Err(failure) => {
                tracing::debug!(unit = %unit.unit().name(), %failure, "hold expiry will retry");
            }
        }

        tokio::time::sleep(pause).await;
    }
}

struct Expire;

impl TransactionBody for Expire {
    /// The number of holds that the transaction has marked as expired.
    type Output = i64;
    async fn run(&self, tx: &Transaction) -> Result<i64, Failure> {
        let due = tx.query(DUE, &[&EXPIRING_MAX]).await?;
        if due.is_empty() {
            return Ok(0);
        }

        let mut holds = Vec::with_capacity(due.len());
        let mut accounts = Vec::with_capacity(due.len());
        for row in &due {
            holds.push(row.try_get::<_, Uuid>("hold")?);
            accounts.push(row.try_get::<_, String>("account")?);
        }

        tx.query(LOCK_ACCOUNTS, &[&accounts]).await?;
        tx.query(EXPIRE, &[&holds]).await?;
        Ok(i64::try_from(holds.len()).unwrap_or(i64::MAX))
    }
}
