//! Integration tests of the list-append API and its serializability, against PostgreSQL.

use std::ops::Range;
use std::path::Path;
use std::time::Instant;

use dujiang_platform::lists::server::{InjectedBug, Lists};
use dujiang_sdk::testing::{Postgres, gateway_client, instance_identity, secret, wait_for};
use dujiang_sdk::{Options, Server};
use dujiang_sim::history::{Anomaly, Outcome, Step, Transaction, check};
use futures_util::future::join_all;
use serde_json::{Value, json};
use tempfile::TempDir;

/// Concurrent clients.
const CLIENTS: u64 = 8;
const TRANSACTIONS_PER_CLIENT: u64 = 12;

struct Instance {
    url: String,
    http: reqwest::Client,
    /// The epoch that requests name, as a gateway's requests do.
    epoch: i64,
    /// The zero of the clock that dates transactions.
    started_at: Instant,
    dir: TempDir,
    postgres: Postgres,
}

/// Starts a server for the database on `port`, with its files in `dir`. Returns the URL of its lists.
async fn serve(dir: &Path, port: u16, bugs: &[InjectedBug]) -> String {
    let units = dir.join(format!("units-{port}.json"));
    let file = json!({"dc": "a", "mesh": "https://127.0.0.1:9", "units": [{
        "unit": "unit-1", "application": "app", "host": "127.0.0.1", "port": port,
        "database": "app", "role": "app", "slots": ["0-16383"]}]});
    std::fs::write(&units, file.to_string()).unwrap();
    secret(dir);

    let options = Options {
        listen: "127.0.0.1:0".parse().unwrap(),
        units,
        secret: dir.join("secret"),
        identity: instance_identity(dir, "app"),
    };
    let server = Server::bind(Lists::with_bugs(bugs), &options)
        .await
        .unwrap();
    let url = format!("https://{}/v1/lists", server.address());

    tokio::spawn(server.run(std::future::pending()));
    url
}

impl Instance {
    async fn start(bugs: &[InjectedBug]) -> Self {
        Self::start_with(bugs, false).await
    }

    async fn start_with(bugs: &[InjectedBug], has_standby: bool) -> Self {
        let postgres = Postgres::start(env!("CARGO_TARGET_TMPDIR"), "unit-1", has_standby).await;
        let dir = tempfile::tempdir().unwrap();
        Self {
            url: serve(dir.path(), postgres.port(), bugs).await,
            http: gateway_client(),
            epoch: 1,
            started_at: Instant::now(),
            dir,
            postgres,
        }
    }

    /// Crashes the primary, promotes the standby, and sends further requests to a server beside the new primary.
    async fn fail_over(&mut self) {
        self.epoch += 1;
        self.postgres.fail_over(self.epoch).await;
        self.url = serve(self.dir.path(), self.postgres.standby_port(), &[]).await;
    }

    /// Sends the request, retrying on 503.
    async fn call(&self, request: reqwest::RequestBuilder) -> (u16, Value) {
        let request = request
            .header("dujiang-unit", "unit-1")
            .header("dujiang-epoch", self.epoch);
        wait_for("a response", || async {
            let response = request.try_clone().unwrap().send().await.unwrap();
            let status = response.status().as_u16();
            let body = response.json().await.unwrap();
            (status != 503).then_some((status, body))
        })
        .await
    }

    async fn transact(&self, key: &str, steps: Value) -> (u16, Value) {
        let request = self
            .http
            .post(format!("{}/o/transactions", self.url))
            .header("idempotency-key", key);
        self.call(request.json(&json!({ "steps": steps }))).await
    }

    async fn read(&self, path: &str) -> (u16, Value) {
        self.call(self.http.get(format!("{}{path}", self.url)))
            .await
    }

    /// Runs concurrent clients and returns the observed history.
    async fn history(&self) -> Vec<Transaction> {
        self.history_of(0..CLIENTS).await
    }

    /// Like [`Self::history`], with the clients of the given numbers. Each client appends its own elements.
    async fn history_of(&self, clients: Range<u64>) -> Vec<Transaction> {
        let now_us = || u64::try_from(self.started_at.elapsed().as_micros()).unwrap();
        let clients = clients.map(|client| async move {
            let mut history = Vec::new();
            for number in 0..TRANSACTIONS_PER_CLIENT {
                let (list, other) = if (client + number) % 2 == 0 { (10, 11) } else { (11, 10) };
                let element = client * TRANSACTIONS_PER_CLIENT + number;
                let began_us = now_us();
                let steps = json!([{"do": "read", "list": other}, {"do": "append", "list": list, "element": element},
                    {"do": "read", "list": list}]);
                let (status, response) = self.transact(&element.to_string(), steps).await;
                assert_eq!(status, 200, "{response}");

                let seen = |at: usize| serde_json::from_value(response["lists"][at].clone()).unwrap();
                let steps = vec![
                    Step::Read { list: other, seen: Some(seen(0)) },
                    Step::Append { list, element },
                    Step::Read { list, seen: Some(seen(1)) },
                ];
                let name = element.to_string();
                let outcome = Outcome::Committed;
                let ended_us = now_us();
                history.push(Transaction { name, steps, outcome, started_us: began_us, ended_us });
            }

            history
        });

        join_all(clients).await.concat()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appends_are_idempotent_and_serializable() {
    let lists = Instance::start(&[]).await;
    let steps = json!([{"do": "append", "list": 1, "element": 5}, {"do": "read", "list": 1}, {"do": "read", "list": 2}]);
    let first = lists.transact("k", steps.clone()).await;
    assert_eq!(first, (200, json!({"lists": [[5], []]})));
    assert_eq!(
        lists.transact("k", steps).await,
        first,
        "a retry is replayed"
    );
    assert_eq!(
        lists.read("/o?of=1,2").await,
        (200, json!({"lists": [[5], []]}))
    );

    for path in ["/o?of=", "/o?of=1,,2", "/o?of=-1", "/o"] {
        assert_eq!(lists.read(path).await.0, 400, "{path}");
    }

    for steps in [
        json!([]),
        json!([{"do": "append", "list": -1, "element": 1}]),
        json!([{"do": "forget", "list": 1}]),
    ] {
        assert_eq!(lists.transact("bad", steps).await.0, 400);
    }

    let history = lists.history().await;
    let report = check(&history).unwrap();
    assert!(report.is_clean(), "{:#?}", report.findings);
    assert_eq!(report.committed, history.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_stays_serializable_across_a_promotion() {
    let mut lists = Instance::start_with(&[], true).await;
    let mut history = lists.history_of(0..3).await;

    lists.fail_over().await;
    history.extend(lists.history_of(3..6).await);

    let report = check(&history).unwrap();
    assert!(report.is_clean(), "{:#?}", report.findings);
    assert_eq!(report.committed, history.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checker_detects_lost_updates() {
    let lists = Instance::start(&[InjectedBug::LostUpdate]).await;
    let report = check(&lists.history().await).unwrap();
    let kinds: Vec<_> = report
        .findings
        .iter()
        .map(|finding| finding.anomaly)
        .collect();
    let lost = [
        Anomaly::LostUpdate,
        Anomaly::LostAppend,
        Anomaly::IncompatibleOrder,
    ];

    assert!(lost.iter().any(|kind| kinds.contains(kind)), "{kinds:?}");
}
