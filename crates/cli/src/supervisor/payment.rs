//! The first payment: proof that the platform does what it is for.

use std::path::Path;
use std::time::{Duration, Instant};

use dujiang_identity::ca_file;
use dujiang_routing::slot_of;
use dujiang_testkit::credentials::Credentials;
use dujiang_types::api::HEADER_IDEMPOTENCY_KEY;
use dujiang_types::{AppId, Currency, Money, Problem};
use reqwest::{Method, RequestBuilder};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use uuid::Uuid;

use crate::failure::Failure;
use crate::manifest::Manifest;

/// A held or just elected unit answers within its hold limit; this is well beyond.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a request that certainly was not carried out is repeated.
const RETRY_MAX: Duration = Duration::from_secs(15);
/// Between two tries.
const RETRY_EVERY: Duration = Duration::from_millis(100);
/// The application that takes payments.
const BANK: &str = "bank";
/// Who pays. The second one is chosen so that both belong to the same unit.
const PAYER: &str = "first-light";
/// What is paid in and then paid over, in minor units.
const DEPOSIT_MINOR: i64 = 10_000;
const AMOUNT_MINOR: i64 = 100;

/// A payment that was made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Payment {
    /// Account it was paid from.
    pub from: String,
    /// Account it was paid to.
    pub to: String,
    /// How much.
    pub amount: Money,
    /// The posting.
    pub posting: String,
    /// Milliseconds from request to answer.
    pub took_ms: u64,
    /// A shell command with which the payer makes another such payment.
    pub curl: String,
}

/// Makes a payment between two customers of one unit through a gateway. `None` if the platform has no bank, or if an external
/// provider issues the bank's tokens.
pub async fn first(manifest: &Manifest, data: &Path, gateway: &str) -> Result<Option<Payment>, Failure> {
    let bank = AppId::new(BANK).ok().and_then(|bank| manifest.applications.get(&bank));
    if bank.is_none_or(|bank| bank.auth.is_some()) {
        return Ok(None);
    }
    let failed = |error| Failure::because("cannot load the client credentials", &error);
    let credentials = Credentials::open(data, BANK, None).map_err(failed)?;
    let http = credentials.http_client().map_err(failed)?.timeout(ANSWER_TIMEOUT).build();
    let http = http.map_err(|e| Failure::because("cannot make an HTTP client", &e))?;
    let currency = Currency::CNY;
    let bank = Bank { http, token: credentials.token(), gateway: gateway.to_owned(), currency };
    let from = bank.open(PAYER).await?;
    let to = bank.open(&neighbour(manifest)).await?;
    let deposit = json!({ "amount": Money::new(DEPOSIT_MINOR, currency), "text": "first light" });
    let _: Receipt =
        bank.write(&format!("/v1/accounts/{from}/deposits"), &Uuid::new_v4().to_string(), &deposit).await?;
    let amount = Money::new(AMOUNT_MINOR, currency);
    let transfer = json!({ "to": to, "amount": amount, "text": "first light" });
    let began = Instant::now();
    let receipt: Receipt =
        bank.write(&format!("/v1/accounts/{from}/transfers"), &Uuid::new_v4().to_string(), &transfer).await?;
    let took_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    let curl = curl_command(
        data,
        &format!("{gateway}/v1/accounts/{from}/transfers"),
        &json!({"to": to, "amount": amount}),
    );
    Ok(Some(Payment { from, to, amount, posting: receipt.posting, took_ms, curl }))
}

/// The command requests its own token, so it contains no secret and does not expire.
fn curl_command(data: &Path, url: &str, body: &serde_json::Value) -> String {
    let quote = |path: &Path| format!("'{}'", path.display().to_string().replace('\'', r"'\''"));
    let program = std::env::current_exe().unwrap_or_else(|_| "dujiang".into());
    let (program, ca, data) = (quote(&program), quote(&ca_file(data)), quote(data));
    format!(
        r#"TOKEN=$({program} app-token {BANK} --data {data} \
  --subject {PAYER} --claim principal_type=customer --scope accounts:read,payments:write)
curl --cacert {ca} {url} \
  -H "authorization: Bearer $TOKEN" -H "idempotency-key: $(date +%s%N)" \
  -H 'content-type: application/json' -d '{body}'"#
    )
}

/// A customer whose slot belongs to the same unit as the payer's.
fn neighbour(manifest: &Manifest) -> String {
    let slot = slot_of(PAYER.as_bytes());
    let unit = manifest.units.values().find(|unit| unit.owns(slot));
    let names = (1..=u16::MAX).map(|n| format!("{PAYER}-{n}"));
    let found = unit.and_then(|unit| names.into_iter().find(|name| unit.owns(slot_of(name.as_bytes()))));
    found.unwrap_or_else(|| format!("{PAYER}-1"))
}

struct Bank {
    http: reqwest::Client,
    token: String,
    gateway: String,
    currency: Currency,
}

#[derive(Deserialize)]
struct Account {
    account: String,
}

#[derive(Deserialize)]
struct Receipt {
    posting: String,
}

impl Bank {
    /// The customer's account; opened with the same key every time, so that there is one however often this runs.
    async fn open(&self, customer: &str) -> Result<String, Failure> {
        let path = format!("/v1/customers/{customer}");
        let name = json!({ "name": customer });
        let _: serde_json::Value = self.call(Method::PUT, &path, &Uuid::new_v4().to_string(), &name).await?;
        let currency = json!({ "currency": self.currency });
        let account: Account =
            self.write(&format!("{path}/accounts"), &format!("{customer}-account"), &currency).await?;
        Ok(account.account)
    }

    async fn write<T: DeserializeOwned>(
        &self,
        path: &str,
        key: &str,
        body: &impl Serialize,
    ) -> Result<T, Failure> {
        self.call(Method::POST, path, key, body).await
    }

    /// Repeats under the same key what was not carried out or whose outcome is unknown.
    async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        key: &str,
        body: &impl Serialize,
    ) -> Result<T, Failure> {
        let deadline = Instant::now() + RETRY_MAX;
        loop {
            let request =
                self.http.request(method.clone(), format!("{}{path}", self.gateway)).bearer_auth(&self.token);
            let failed = match answer(request.header(HEADER_IDEMPOTENCY_KEY, key).json(body)).await {
                Ok(value) => return Ok(value),
                Err(failed) => failed,
            };
            if !failed.again || Instant::now() > deadline {
                return Err(Failure::failed(format!(
                    "the first payment failed at {method} {path}: {}",
                    failed.why
                ))
                .hint("the platform runs: `dujiang status` and `dujiang logs` tell more"));
            }
            tokio::time::sleep(RETRY_EVERY).await;
        }
    }
}

/// Why there is no answer of use, and whether to try again.
struct Failed {
    why: String,
    again: bool,
}

async fn answer<T: DeserializeOwned>(request: RequestBuilder) -> Result<T, Failed> {
    let response =
        request.send().await.map_err(|e| Failed { why: dujiang_types::error::chain(&e), again: true })?;
    let status = response.status();
    if status.is_success() {
        return response.json().await.map_err(|e| Failed { why: e.to_string(), again: false });
    }
    let again = status.is_server_error();
    match response.json::<Problem>().await {
        Ok(problem) => Err(Failed { why: problem.to_string(), again }),
        Err(_) => Err(Failed { why: status.to_string(), again }),
    }
}
