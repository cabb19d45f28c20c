//! Consistent ledgers of two units with a matching journal, into which tests inject violations.

use std::time::Duration;

use dujiang_bank_domain::{AccountNumber, Currency, Money};
use dujiang_bank_tools::operations::Journal;
use dujiang_bank_tools::request::{Receipt, Request};
use dujiang_bank_tools::verify::{Options, Report, Server, UnitSource, verify};
use dujiang_hooks::environment::Environment;
use dujiang_hooks::journal::{Ended, Line, Outcome, Sent};
use dujiang_types::{DcId, Slot, UnitId};
use jiff::Timestamp;
use serde_json::{Map, json};
use tokio_postgres::Client;

use crate::postgres::TestPostgres;

/// The bank's tables without constraints, so that violations can be injected.
const TABLES: &str = "
    CREATE SCHEMA dujiang;
    CREATE TABLE dujiang.fence (unit text, epoch bigint);
    INSERT INTO dujiang.fence VALUES ('u', 1);
    CREATE TABLE journal_id (family text);
    CREATE TABLE splits (at timestamptz, lost int4multirange, inherited_through bigint);
    CREATE TABLE discrepancies (kind text, amount_minor bigint, currency text, resolution text, correction uuid);
    CREATE FUNCTION open_discrepancies() RETURNS bigint RETURN (SELECT count(*) FROM discrepancies WHERE resolution IS NULL);
    CREATE TABLE customers (customer text, name text);
    CREATE TABLE accounts (account text, customer text, currency text, limit_minor bigint, balance_minor bigint,
        held_minor bigint NOT NULL DEFAULT 0, import_id text, legacy_number text);
    CREATE TABLE imports (import_id text, state text);
    INSERT INTO imports VALUES ('one', 'live'), ('two', 'live'), ('abandoned', 'discarded');
    CREATE TABLE postings (posting uuid, kind text, state text, account text, to_account text, amount_minor bigint,
        currency text, text text, idempotency_key text, peer_posting uuid, reverses uuid, reason text, created_at timestamptz DEFAULT 'epoch');
    CREATE TABLE entries (entry bigserial, posting uuid, account text, amount_minor bigint, currency text,
        balance_after bigint);
    CREATE TABLE holds (hold uuid, account text, amount_minor bigint, currency text, state text, idempotency_key text,
        capture uuid);
    CREATE TABLE recalls (recall uuid, state text);
    CREATE TABLE payments_out (posting uuid, bank text, creditor_account text, next_attempt timestamptz);
    CREATE TABLE payments_in (posting uuid, bank_ids text[], transaction_id text, uetr text);
    CREATE SCHEMA outbox;
    CREATE TABLE outbox.history (id uuid, is_pending boolean, kind text DEFAULT 'credit', body text);
    CREATE VIEW outbox.pending AS SELECT id FROM outbox.history WHERE is_pending;";

/// Slots below this belong to the first unit.
pub(crate) const BORDER: u16 = 8_192;

pub(crate) fn account(slot: u16, serial: u64) -> String {
    AccountNumber::new(Slot::new(slot).unwrap(), serial)
        .unwrap()
        .to_string()
}

pub(crate) fn uuid(number: u32) -> String {
    format!("00000000-0000-7000-8000-{number:012}")
}

pub(crate) fn unit(number: u8) -> UnitId {
    UnitId::new(format!("unit-{number}")).unwrap()
}

fn cny(minor: i64) -> Money {
    Money::new(minor, Currency::CNY)
}

pub(crate) fn server(postgres: &TestPostgres, dc: &str, database: &str) -> Server {
    let dc = DcId::new(dc).unwrap();
    Server {
        dc,
        config: postgres.config(database),
        identity: postgres.identity(),
    }
}

/// Creates one database for each unit, given as its slots and the SQL that runs after [`TABLES`]. Returns an environment
/// without gateways, in which the units are named `unit-1`, `unit-2` and so on.
pub(crate) async fn environment(postgres: &TestPostgres, units: &[(&str, &str)]) -> Environment {
    let operator = postgres.connect("postgres").await;
    let identity = postgres.identity();

    let mut endpoints = Map::new();
    for (number, (slots, sql)) in (1..).zip(units) {
        let database = format!("unit{number}");
        let create = format!("CREATE DATABASE {database}");
        operator.batch_execute(&create).await.unwrap();

        let client = postgres.connect(&database).await;
        client
            .batch_execute(&format!("{TABLES}{sql}"))
            .await
            .unwrap();

        let port = postgres.config(&database).get_ports()[0];
        let replica = json!({"host": "127.0.0.1", "port": port, "database": database, "user": "dujiang",
            "password": "", "certificate": identity});
        endpoints.insert(
            unit(number).to_string(),
            json!({"slots": [slots], "replicas": {"dc": replica}}),
        );
    }

    let dir = identity.parent().unwrap();
    let environment = json!({"application": "bank", "command": "", "cli": dir.join("dujiang"), "data": dir,
        "credentials": {"ca_file": identity, "token": "token"}, "gateways": [], "units": endpoints});
    serde_json::from_value(environment).unwrap()
}

/// Two units with every kind of posting, and the matching journal.
pub(crate) struct Fixture {
    pub(crate) postgres: TestPostgres,
    a: String,
    b: String,
    far: String,
}

impl Fixture {
    pub(crate) async fn new() -> Self {
        let fixture = Self {
            postgres: TestPostgres::start().await,
            a: account(1, 1),
            b: account(2, 2),
            far: account(BORDER, 1),
        };
        let a = &fixture.a;
        let b = &fixture.b;
        let far = &fixture.far;
        let operator = fixture.postgres.connect("postgres").await;

        for (name, content) in [
            ("clean1", fixture.first_unit(a, b, far)),
            ("clean2", second_unit(a, far)),
        ] {
            operator
                .execute(&format!("CREATE DATABASE {name}"), &[])
                .await
                .unwrap();

            let client = fixture.postgres.connect(name).await;
            client
                .batch_execute(&format!("{TABLES}{content}"))
                .await
                .unwrap();
        }

        fixture
    }

    fn first_unit(&self, a: &str, b: &str, far: &str) -> String {
        let _ = self;
        let deposit = uuid(1);
        let transfer = uuid(2);
        let out = uuid(3);
        let back = uuid(4);
        let rejected_transfer = uuid(5);
        let returned = uuid(6);

        // A system-generated posting has no journal entry.
        let accrual = uuid(90);
        let held = uuid(20);
        let released = uuid(21);
        let captured = uuid(22);
        format!(
            "INSERT INTO customers VALUES ('c1'), ('c2');
             INSERT INTO accounts VALUES ('{a}', 'c1', 'CNY', 0, 800, 30), ('{b}', 'c2', 'CNY', -50, 0, 0);
             INSERT INTO holds VALUES
               ('{held}', '{a}', 30, 'CNY', 'open', 'k-held', NULL),
               ('{released}', '{a}', 40, 'CNY', 'released', 'k-let-go', NULL),
               ('{captured}', '{a}', 250, 'CNY', 'captured', 'k-captured', '{out}');
             INSERT INTO postings VALUES
               ('{deposit}', 'deposit', 'completed', '{a}', NULL, 1000, 'CNY', '', 'k-deposit', NULL, NULL),
               ('{transfer}', 'transfer', 'reversed', '{a}', '{b}', 100, 'CNY', '', 'k-transfer', NULL, NULL),
               ('{out}', 'transfer_out', 'completed', '{a}', '{far}', 200, 'CNY', '', 'k-out', NULL, NULL),
               ('{back}', 'reversal', 'completed', '{b}', NULL, 100, 'CNY', '', 'k-reversal', NULL, '{transfer}'),
               ('{rejected_transfer}', 'transfer_out', 'reversed', '{a}', '{far}', 50, 'CNY', '', 'k-gone', NULL, NULL),
               ('{returned}', 'transit_return', 'completed', '{a}', NULL, 50, 'CNY', '', NULL, NULL, '{rejected_transfer}'),
               ('{accrual}', 'deposit_accrual', 'completed', 'bank', NULL, 3, 'CNY', '', NULL, NULL, NULL);
             INSERT INTO entries (posting, account, amount_minor, currency, balance_after) VALUES
               ('{accrual}', 'bank', -3, 'CNY', NULL), ('{accrual}', 'bank', 3, 'CNY', NULL),
               ('{deposit}', 'cash', -1000, 'CNY', NULL), ('{deposit}', '{a}', 1000, 'CNY', 1000),
               ('{transfer}', '{a}', -100, 'CNY', 900), ('{transfer}', '{b}', 100, 'CNY', 100),
               ('{out}', '{a}', -200, 'CNY', 700), ('{out}', 'in_transit', 200, 'CNY', NULL),
               ('{back}', '{a}', 100, 'CNY', 800), ('{back}', '{b}', -100, 'CNY', 0),
               ('{rejected_transfer}', '{a}', -50, 'CNY', 750), ('{rejected_transfer}', 'in_transit', 50, 'CNY', NULL),
               ('{returned}', 'in_transit', -50, 'CNY', NULL), ('{returned}', '{a}', 50, 'CNY', 800);
             INSERT INTO outbox.history VALUES ('{out}', false), ('{rejected_transfer}', false);{}",
            interbank_payments()
        )
    }

    /// Copies the clean ledgers, runs the injection's SQL in its unit and verifies.
    pub(crate) async fn check(
        &self,
        name: &str,
        injection: Option<(u8, &str)>,
        journal: &Journal,
    ) -> Report {
        let operator = self.postgres.connect("postgres").await;
        let mut sources = Vec::new();
        for number in [1, 2] {
            let database = format!("{name}{number}");
            copy(&operator, number, &database).await;
            if let Some((_, sql)) = injection.filter(|(target, _)| *target == number) {
                let sql = sql
                    .replace("{a}", &self.a)
                    .replace("{b}", &self.b)
                    .replace("{far}", &self.far);
                let client = self.postgres.connect(&database).await;
                client
                    .batch_execute(&sql)
                    .await
                    .unwrap_or_else(|error| panic!("{name}: {error:?}"));
            }

            let slots = if number == 1 { "0-8191" } else { "8192-16383" };
            let server = server(&self.postgres, "dc", &database);
            let unit = unit(number);
            let slots = vec![slots.parse().unwrap()];
            sources.push(UnitSource {
                unit,
                slots,
                servers: vec![server],
            });
        }

        let options = Options {
            complete_history: true,
            settle: Duration::ZERO,
            ..Options::default()
        };
        verify(&sources, Some(journal), options, |_| {})
            .await
            .unwrap()
    }

    #[expect(clippy::too_many_lines, reason = "one fixture")]
    pub(crate) fn journal(&self) -> Journal {
        let transfer = |to: &str, minor| Request::Transfer {
            from: self.a.clone(),
            to: to.into(),
            amount: cny(minor),
        };
        let open = |account: &str, limit_minor, customer: &str| {
            let request = Request::OpenAccount {
                customer: customer.into(),
                currency: Currency::CNY,
                limit_minor,
            };
            (
                request,
                Outcome::Acknowledged(Receipt {
                    account: Some(account.into()),
                    ..Receipt::default()
                }),
            )
        };

        let customer = |customer: &str| {
            let request = Request::OpenCustomer {
                customer: customer.into(),
                name: "N".into(),
            };
            (request, Outcome::Acknowledged(Receipt::default()))
        };
        let posted = |number| {
            Outcome::Acknowledged(Receipt {
                posting: Some(uuid(number)),
                ..Receipt::default()
            })
        };

        let unknown = Outcome::Unknown {
            reason: "reset".into(),
        };
        let rejected = Outcome::Rejected {
            code: "account.insufficient_funds".into(),
            transient: false,
        };
        let deposit = Request::Deposit {
            account: self.a.clone(),
            amount: cny(1000),
        };

        let reversal = Request::Reversal {
            account: self.b.clone(),
            posting: uuid(2),
        };
        let mut journal = Journal::default();
        let mut add = |key: &str, unit_number, (request, outcome): (Request, Outcome<Receipt>)| {
            let key = key.to_owned();
            let unit = unit(unit_number);
            let at = Timestamp::UNIX_EPOCH;
            journal
                .add(Line::Sent(Sent {
                    key: key.clone(),
                    attempt: 1,
                    request: serde_json::json!(request),
                    write: true,
                    unit: unit.clone(),
                    at,
                    at_us: 0,
                }))
                .unwrap();

            let gateway = None;
            let skipped_gateways = vec![];
            let ended = Ended {
                key,
                attempt: 1,
                gateway,
                skipped_gateways,
                unit,
                at,
                sent_us: 0,
                at_us: 0,
                outcome: outcome.erase(),
            };

            journal.add(Line::Ended(ended)).unwrap();
        };

        add("k-c1", 1, customer("c1"));
        add("k-c2", 1, customer("c2"));
        add("k-c3", 2, customer("c3"));
        add("k-a", 1, open(&self.a, 0, "c1"));
        add("k-b", 1, open(&self.b, -50, "c2"));
        add("k-far", 2, open(&self.far, 0, "c3"));
        add("k-deposit", 1, (deposit, posted(1)));
        add("k-transfer", 1, (transfer(&self.b, 100), posted(2)));

        for (key, number, minor) in [
            ("k-held", 20, 30),
            ("k-let-go", 21, 40),
            ("k-captured", 22, 250),
        ] {
            let request = Request::Hold {
                account: self.a.clone(),
                amount: cny(minor),
                seconds: 60,
            };
            let receipt = Receipt {
                hold: Some(uuid(number)),
                ..Receipt::default()
            };
            add(key, 1, (request, Outcome::Acknowledged(receipt)));
        }

        let release = Request::Release {
            account: self.a.clone(),
            hold: uuid(21),
        };
        add(
            "k-release",
            1,
            (release, Outcome::Acknowledged(Receipt::default())),
        );

        let account = self.a.clone();
        let hold = uuid(22);
        let to = self.far.clone();
        add(
            "k-out",
            1,
            (
                Request::Capture {
                    account,
                    hold,
                    to,
                    amount: cny(200),
                },
                posted(3),
            ),
        );
        add("k-reversal", 1, (reversal, unknown.clone()));
        add("k-gone", 1, (transfer(&self.far, 50), posted(5)));
        add("k-rejected", 1, (transfer(&self.b, 999_999), rejected));
        add("k-unknown", 1, (transfer(&self.b, 7), unknown));

        journal
    }
}

/// Incoming, settled, returned, pending and paid-back interbank payments of a customer that is exempt from
/// the journal.
fn interbank_payments() -> String {
    let own = account(4, 7);
    let incoming = uuid(50);
    let sent = uuid(51);
    let settled = uuid(52);
    let rejected = uuid(53);
    let back = uuid(54);
    let open = uuid(55);
    let there = uuid(60);
    let arrived = uuid(61);
    let again = uuid(62);
    let number = format!("B{}", there.replace('-', ""));
    let to = "102651000015/6222";

    format!(
        "INSERT INTO customers VALUES ('smoke-test-9');
         INSERT INTO accounts VALUES ('{own}', 'smoke-test-9', 'CNY', 0, 50);
         INSERT INTO postings VALUES
           ('{incoming}', 'payment_in', 'completed', '{own}', NULL, 70, 'CNY', '', NULL, '{}', NULL),
           ('{sent}', 'payment_out', 'completed', '{own}', '{to}', 15, 'CNY', '', 'k-sent', NULL, NULL),
           ('{settled}', 'payment_settled', 'completed', '{own}', NULL, 15, 'CNY', '', NULL, '{sent}', NULL),
           ('{rejected}', 'payment_out', 'reversed', '{own}', '{to}', 10, 'CNY', '', 'k-back', NULL, NULL),
           ('{back}', 'payment_return', 'completed', '{own}', NULL, 10, 'CNY', '', NULL, NULL, '{rejected}'),
           ('{open}', 'payment_out', 'in_transit', '{own}', '{to}', 5, 'CNY', '', 'k-open', NULL, NULL),
           ('{there}', 'payment_out', 'completed', '{own}', '999999999999/back-{own}', 20, 'CNY', '', 'k-there', NULL, NULL),
           ('{arrived}', 'payment_settled', 'completed', '{own}', NULL, 20, 'CNY', '', NULL, '{there}', NULL),
           ('{again}', 'payment_in', 'completed', '{own}', NULL, 20, 'CNY', '', NULL, '{}', NULL);
         INSERT INTO payments_in VALUES
           ('{incoming}', ARRAY['102651000015', 'TESTCNBJ'], 'x', 'u'), ('{again}', ARRAY['999999999999'], '{number}', NULL);
         INSERT INTO entries (posting, account, amount_minor, currency, balance_after) VALUES
           ('{incoming}', 'nostro', -70, 'CNY', NULL), ('{incoming}', '{own}', 70, 'CNY', 70),
           ('{sent}', '{own}', -15, 'CNY', 55), ('{sent}', 'clearing', 15, 'CNY', NULL),
           ('{settled}', 'clearing', -15, 'CNY', NULL), ('{settled}', 'nostro', 15, 'CNY', NULL),
           ('{rejected}', '{own}', -10, 'CNY', 45), ('{rejected}', 'clearing', 10, 'CNY', NULL),
           ('{back}', 'clearing', -10, 'CNY', NULL), ('{back}', '{own}', 10, 'CNY', 55),
           ('{open}', '{own}', -5, 'CNY', 50), ('{open}', 'clearing', 5, 'CNY', NULL),
           ('{there}', '{own}', -20, 'CNY', 30), ('{there}', 'clearing', 20, 'CNY', NULL),
           ('{again}', 'nostro', -20, 'CNY', NULL), ('{again}', '{own}', 20, 'CNY', 50),
           ('{arrived}', 'clearing', -20, 'CNY', NULL), ('{arrived}', 'nostro', 20, 'CNY', NULL);",
        uuid(59),
        uuid(63)
    )
}

fn second_unit(_payer: &str, far: &str) -> String {
    let arrived = uuid(101);
    let out = uuid(3);
    format!(
        "INSERT INTO customers VALUES ('c3');
         INSERT INTO accounts VALUES ('{far}', 'c3', 'CNY', 0, 200, 0, 'one', '620001');
         INSERT INTO postings VALUES
           ('{arrived}', 'transfer_in', 'completed', '{far}', NULL, 200, 'CNY', '', NULL, '{out}');
         INSERT INTO entries (posting, account, amount_minor, currency, balance_after) VALUES
           ('{arrived}', 'in_transit', -200, 'CNY', NULL), ('{arrived}', '{far}', 200, 'CNY', 200);"
    )
}

pub(crate) async fn copy(operator: &Client, number: u8, database: &str) {
    // The template must have no connections, and backends exit asynchronously.
    let query = format!("CREATE DATABASE {database} TEMPLATE clean{number}");
    for _ in 0..100 {
        if operator.execute(&query, &[]).await.is_ok() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    operator.execute(&query, &[]).await.unwrap();
}
