//! Shared test fixture and HTTP helpers.

pub(crate) mod bank;
pub(crate) mod files;
pub(crate) mod gateway;
pub(crate) mod invariants;
pub(crate) mod restore;
pub(crate) mod tokens;

use serde_json::Value;
use tempfile::TempDir;

pub(crate) use bank::Bank;
pub(crate) use dujiang_sdk::testing::{Postgres, wait_for};
pub(crate) use gateway::Gateway;

/// The first business day of a test. The day is in the past, so that days can be closed and midnight changes nothing.
/// The day is also far from an interest settlement and from the end of a month.
const FIRST_DAY: &str = "2026-01-05";

/// A date that stays in the future throughout a test.
pub(crate) fn future_day() -> jiff::civil::Date {
    jiff::ZonedDateTime::now().date() + jiff::Span::new().days(9)
}

/// A parsed HTTP response.
#[derive(Debug, Clone)]
pub(crate) struct ApiResponse {
    pub(crate) status: u16,
    pub(crate) body: Value,
    pub(crate) replayed: bool,
    pub(crate) media_type: String,
}

impl ApiResponse {
    pub(crate) fn code(&self) -> &str {
        self.body["code"].as_str().unwrap_or_default()
    }

    /// True for a final outcome: success or permanent rejection.
    pub(crate) fn is_outcome(&self) -> bool {
        self.status < 500 && self.status != 429 && self.code() != "idempotency.in_progress"
    }

    /// The status and, if it is a problem, its code.
    pub(crate) fn brief(&self) -> (u16, &str) {
        (self.status, self.code())
    }

    pub(crate) fn text(&self, field: &str) -> String {
        self.body[field]
            .as_str()
            .unwrap_or_else(|| panic!("no {field} in {self:?}"))
            .to_owned()
    }
}

/// Test cluster: a temporary directory, a gateway, and a database and bank server per unit.
pub(crate) struct World {
    pub(crate) dir: TempDir,
    pub(crate) gateway: Gateway,
    pub(crate) units: Vec<TestUnit>,
}

/// A unit's database and bank server.
pub(crate) struct TestUnit {
    pub(crate) postgres: Postgres,
    pub(crate) bank: Bank,
}

impl World {
    /// `units` units that share the slots evenly.
    pub(crate) async fn new(units: usize) -> Self {
        Self::with(units, false, false, FIRST_DAY).await
    }

    /// One unit with simulated interbank clearing.
    pub(crate) async fn with_clearing() -> Self {
        Self::with(1, false, true, FIRST_DAY).await
    }

    /// Two units with simulated interbank clearing.
    pub(crate) async fn two_units_with_clearing() -> Self {
        Self::with(2, false, true, FIRST_DAY).await
    }

    /// One unit whose primary waits for a standby.
    pub(crate) async fn durable() -> Self {
        Self::with(1, true, false, FIRST_DAY).await
    }

    /// Starts `units` units whose first business day is `day`.
    pub(crate) async fn beginning_on(units: usize, day: &'static str) -> Self {
        Self::with(units, false, false, day).await
    }

    /// `units` units whose databases are empty, and whose banks do not run yet.
    pub(crate) async fn stopped(units: usize) -> Self {
        Self::prepare(units, false, false, FIRST_DAY).await
    }

    async fn with(count: usize, standby: bool, clearing: bool, first_day: &'static str) -> Self {
        let mut world = Self::prepare(count, standby, clearing, first_day).await;
        for unit in &mut world.units {
            unit.bank.start().await;
        }
        world
    }

    async fn prepare(count: usize, standby: bool, clearing: bool, first_day: &'static str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("secret"), "a secret of the tests\n").unwrap();

        let gateway = Gateway::start().await;
        let mut units = Vec::new();
        for number in 0..count {
            let name = format!("unit-{}", number + 1);
            let width = 16_384 / count;
            let slots = format!("{}-{}", number * width, (number + 1) * width - 1);
            let postgres = Postgres::start(env!("CARGO_TARGET_TMPDIR"), &name, standby).await;
            let mut bank = Bank::new(dir.path(), &name, &slots, &gateway.mesh(), postgres.port());
            bank.clearing = clearing;
            bank.first_day = Some(first_day);
            gateway.route(&name, &slots, bank.address());
            units.push(TestUnit { postgres, bank });
        }

        Self {
            dir,
            gateway,
            units,
        }
    }

    /// Sends a POST, retrying until the outcome is final.
    pub(crate) async fn post(&self, path: &str, key: &str, body: Value) -> ApiResponse {
        self.write("POST", path, key, body).await
    }

    /// Sends a PUT, retrying until the outcome is final.
    pub(crate) async fn put(&self, path: &str, key: &str, body: Value) -> ApiResponse {
        self.write("PUT", path, key, body).await
    }

    async fn write(&self, method: &str, path: &str, key: &str, body: Value) -> ApiResponse {
        self.send(&tokens::DEFAULT, method, path, key, body).await
    }

    /// A token of the customer who owns the account.
    pub(crate) async fn owner(&self, account: &str) -> String {
        tokens::token(
            "customer",
            "",
            &self
                .get(&format!("/v1/accounts/{account}"))
                .await
                .text("customer"),
        )
    }

    pub(crate) async fn post_as(&self, token: &str, path: &str, body: Value) -> ApiResponse {
        self.send(token, "POST", path, &fresh_key(), body).await
    }

    pub(crate) async fn get_as(&self, token: &str, path: &str) -> ApiResponse {
        let caller = self.gateway.with_token(token);
        wait_for("a response", || async {
            Some(caller.call("GET", path, None, None).await).filter(ApiResponse::is_outcome)
        })
        .await
    }

    /// Sends a request with the given token, retrying until the outcome is final.
    pub(crate) async fn send(
        &self,
        token: &str,
        method: &str,
        path: &str,
        key: &str,
        body: Value,
    ) -> ApiResponse {
        let caller = self.gateway.with_token(token);
        wait_for("an outcome", || async {
            let response = caller
                .call(method, path, Some(key), Some(body.to_string()))
                .await;
            response.is_outcome().then_some(response)
        })
        .await
    }

    /// Sends a POST once, without retries.
    pub(crate) async fn post_once(&self, path: &str, key: &str, body: Value) -> ApiResponse {
        self.gateway
            .call("POST", path, Some(key), Some(body.to_string()))
            .await
    }

    pub(crate) async fn get(&self, path: &str) -> ApiResponse {
        wait_for("a response", || async {
            let response = self.gateway.call("GET", path, None, None).await;
            (response.status < 500).then_some(response)
        })
        .await
    }

    /// Metrics of the first unit's bank.
    pub(crate) async fn metrics(&self) -> String {
        let url = format!("https://{}/metrics", self.units[0].bank.address());
        let response = dujiang_sdk::testing::gateway_client()
            .get(url)
            .send()
            .await
            .unwrap();
        response.text().await.unwrap()
    }

    /// Creates a customer and a funded account in the given unit.
    pub(crate) async fn account(&self, unit: usize, minor: i64, limit_minor: i64) -> String {
        let customer = self.gateway.customer_of(&format!("unit-{}", unit + 1));
        let path = format!("/v1/customers/{customer}");
        let body = serde_json::json!({"name": "Li Bing"}).to_string();

        // Retry until migrations finish.
        wait_for("customer opened", || async {
            let response = self
                .gateway
                .call("PUT", &path, Some(&fresh_key()), Some(body.clone()))
                .await;
            (response.status == 201).then_some(())
        })
        .await;

        let body = serde_json::json!({"currency": "CNY", "limit_minor": limit_minor});
        let opened = self
            .post(&format!("{path}/accounts"), &fresh_key(), body)
            .await;
        assert_eq!(opened.status, 201, "{opened:?}");

        let account = opened.text("account");
        if minor > 0 {
            let body = serde_json::json!({"amount": amount(minor)});
            let paid = self
                .post(
                    &format!("/v1/accounts/{account}/deposits"),
                    &fresh_key(),
                    body,
                )
                .await;
            assert_eq!(paid.status, 201, "{paid:?}");
        }

        account
    }

    /// Gives an account the legacy number `number`, in an import that is named `number` and is in `state`.
    pub(crate) async fn set_alias(&self, number: &str, account: &str, state: &str) {
        let sql = format!(
            "INSERT INTO imports (import_id, state) VALUES ('{number}', '{state}')
                ON CONFLICT (import_id) DO UPDATE SET state = excluded.state;
            INSERT INTO legacy_numbers (number, account, import_id) VALUES ('{number}', '{account}', '{number}') ON CONFLICT DO NOTHING"
        );
        let slot = usize::from(dujiang_types::slot_of(number.as_bytes()).get());
        let unit = &self.units[slot * self.units.len() / 16_384];
        unit.postgres
            .admin()
            .await
            .batch_execute(&sql)
            .await
            .unwrap();
    }

    pub(crate) async fn transfer(
        &self,
        key: &str,
        from: &str,
        to: &str,
        minor: i64,
    ) -> ApiResponse {
        let body = serde_json::json!({"to": to, "amount": amount(minor)});
        self.post(&format!("/v1/accounts/{from}/transfers"), key, body)
            .await
    }

    /// Sends transfers from one account in one bulk request, and returns their postings. All must be booked.
    pub(crate) async fn transfer_all(&self, from: &str, payments: &[(&str, i64)]) -> Vec<String> {
        let transfer = |(to, minor): &(&str, i64)| serde_json::json!({"key": fresh_key(), "to": to, "amount": amount(*minor), "text": "\"租\\金\" 😀"});
        let transfers: Vec<Value> = payments.iter().map(transfer).collect();
        let path = format!("/v1/accounts/{from}/bulk-transfers");
        let body = serde_json::json!({"transfers": transfers});
        let response = self.post(&path, &fresh_key(), body).await;

        let posting = |index: usize| {
            let posting = response.body["outcomes"][index]["receipt"]["posting"].as_str();
            posting.unwrap_or_else(|| panic!("{response:?}")).to_owned()
        };
        (0..payments.len()).map(posting).collect()
    }

    /// Runs a query in a unit as the superuser, and returns the text in the first column of each row.
    pub(crate) async fn column(&self, unit: usize, sql: &str) -> Vec<String> {
        let admin = self.units[unit].postgres.admin().await;
        admin.batch_execute("SET jit = off").await.unwrap();
        let rows = admin.query(sql, &[]).await.unwrap();
        rows.iter().map(|row| row.get(0)).collect()
    }

    /// Sends a transfer once, without retries.
    pub(crate) async fn transfer_once(
        &self,
        key: &str,
        from: &str,
        to: &str,
        minor: i64,
    ) -> ApiResponse {
        let body = serde_json::json!({"to": to, "amount": amount(minor)});
        self.post_once(&format!("/v1/accounts/{from}/transfers"), key, body)
            .await
    }

    pub(crate) async fn balance(&self, account: &str) -> i64 {
        let response = self.get(&format!("/v1/accounts/{account}")).await;
        assert_eq!(response.status, 200, "{response:?}");
        response.body["balance"]["minor"].as_i64().unwrap()
    }

    /// Waits until the posting is in the state.
    pub(crate) async fn await_state(
        &self,
        account: &str,
        posting: &str,
        state: &str,
    ) -> ApiResponse {
        wait_for(&format!("{posting} {state}"), || async {
            let response = self
                .get(&format!("/v1/accounts/{account}/postings/{posting}"))
                .await;
            (response.body["state"] == state).then_some(response)
        })
        .await
    }
}

pub(crate) fn amount(minor: i64) -> Value {
    serde_json::json!({"minor": minor, "currency": "CNY"})
}

pub(crate) fn fresh_key() -> String {
    uuid::Uuid::new_v4().to_string()
}

/// Makes a superuser's session act like the session in which the platform calls the bank's hooks.
pub(crate) async fn become_maintenance(admin: &tokio_postgres::Client) {
    let sql = format!(
        "GRANT {0} TO dujiang_maintenance; SET SESSION AUTHORIZATION dujiang_maintenance; SET ROLE {0}",
        dujiang_sdk::testing::DATABASE
    );
    admin.batch_execute(&sql).await.unwrap();
}
