//! Dismisses the gaps that restores and promotions without proof have opened.

use std::time::Duration;

use dujiang_api::Slot;
use dujiang_bank_domain::AccountNumber;
use dujiang_drill::Failure;
use dujiang_drill::environment::Environment;
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use crate::load::{Client, HttpRequest, RetryPolicy};
use crate::verify::source::{Primary, UnitSource, primaries};

const RECONCILIATION_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const IS_PENDING: &str = "SELECT EXISTS (SELECT FROM dujiang.promotions WHERE is_pending)";
const OPEN_GAPS: &str = "SELECT ARRAY(SELECT discrepancy::text FROM discrepancies WHERE kind = 'gap' AND resolution IS NULL)";

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Dismissal {
    /// Any account number of the unit.
    account: AccountNumber,
    gap: String,
    reason: String,
}

impl HttpRequest for Dismissal {
    type Receipt = Value;

    fn method(&self) -> Method {
        Method::POST
    }

    fn path(&self) -> String {
        format!(
            "/v1/accounts/{}/discrepancies/{}/resolution",
            self.account, self.gap
        )
    }

    fn body(&self) -> Option<Value> {
        Some(json!({"resolution": "dismiss", "text": self.reason}))
    }

    fn slot(&self) -> Option<Slot> {
        Some(self.account.slot())
    }

    fn is_measured_write(&self) -> bool {
        false
    }

    fn receipt(&self, _: u16, response: &Value) -> Option<Value> {
        Some(response.clone())
    }
}

/// A promoted unit has its gap only once it is reconciled.
async fn wait_reconciled(primary: &Primary) -> Result<(), Failure> {
    let deadline = Instant::now() + RECONCILIATION_TIMEOUT;
    while primary
        .value::<bool>("the promotions", IS_PENDING, &[])
        .await?
    {
        if Instant::now() >= deadline {
            return Err(Failure::failed(format!(
                "{} is not reconciled yet; see `dujiang get operations`",
                primary.unit
            )));
        }
        sleep(POLL_INTERVAL).await;
    }

    Ok(())
}

/// Dismisses the open gaps of all units, and returns their number. The business journal records `reason`, of at most 140 characters.
///
/// # Errors
/// If a unit is unreachable, is not reconciled within three minutes, or refuses.
pub async fn dismiss_gaps(environment: &Environment, reason: &str) -> Result<usize, Failure> {
    let client = Client::new(environment, None, RetryPolicy::default())?;
    let (primaries, _) = primaries(&UnitSource::all(environment)).await?;

    let mut count = 0;
    for primary in &primaries {
        wait_reconciled(primary).await?;

        let account = AccountNumber::new(primary.slots[0].first, 0)
            .ok_or_else(|| Failure::failed(format!("{} has no account number", primary.unit)))?;
        let gaps: Vec<String> = primary.value("the open gaps", OPEN_GAPS, &[]).await?;

        for gap in gaps {
            let key = Uuid::new_v4().to_string();
            let dismissal = Dismissal {
                account,
                gap,
                reason: reason.to_owned(),
            };
            client.require(&key, 0, &dismissal).await?;
            count += 1;
        }
    }

    Ok(count)
}
