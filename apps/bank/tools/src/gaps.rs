//! Dismisses the gaps of a restore, for tests that know that it has lost nothing.

use dujiang_api::Slot;
use dujiang_bank_domain::AccountNumber;
use dujiang_drill::Failure;
use dujiang_drill::environment::Environment;
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::load::{Client, HttpRequest, RetryPolicy};
use crate::verify::source::{UnitSource, primaries};

const OPEN_GAPS: &str = "SELECT ARRAY(SELECT discrepancy::text FROM discrepancies WHERE kind = 'gap' AND resolution IS NULL)";

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Dismissal {
    /// Any account number of the unit.
    account: AccountNumber,
    gap: String,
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
        Some(json!({"resolution": "dismiss", "text": "nothing was lost"}))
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

/// Dismisses the open gaps of all units, and returns their number. Fails if a unit is unreachable or refuses.
pub async fn dismiss_gaps(environment: &Environment) -> Result<usize, Failure> {
    let client = Client::new(environment, None, RetryPolicy::default())?;
    let (primaries, _) = primaries(&UnitSource::all(environment)).await?;

    let mut count = 0;
    for primary in &primaries {
        let account = AccountNumber::new(primary.slots[0].first, 0)
            .ok_or_else(|| Failure::failed(format!("{} has no account number", primary.unit)))?;
        let gaps: Vec<String> = primary.value("the open gaps", OPEN_GAPS, &[]).await?;

        for gap in gaps {
            let key = Uuid::new_v4().to_string();
            client.require(&key, 0, &Dismissal { account, gap }).await?;
            count += 1;
        }
    }

    Ok(count)
}
