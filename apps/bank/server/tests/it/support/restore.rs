//! Restores units with the platform's reconciler. A backup is a copy of the database within the unit's server.

use dujiang_database::command::Publisher;
use dujiang_database::reconciliation::{
    Peer, PeerRole, Precheck, Purpose, Reconciliation, ReconciliationReport,
};
use dujiang_postgres::PostgresError;
use dujiang_postgres::reconciliation::{Reconciler, precheck};
use dujiang_sdk::testing::DATABASE;
use dujiang_types::Secret;
use dujiang_types::hooks::ReconcileHooks;
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio_postgres::{Client, NoTls};

use super::{TestUnit, World, fresh_key, tokens, wait_for};

const REPLACE: [&str; 3] = [
    "DROP DATABASE IF EXISTS replaced WITH (FORCE)",
    "ALTER DATABASE app RENAME TO replaced",
    "CREATE DATABASE app TEMPLATE backup OWNER app",
];

/// Says whether a test restore can still read the databases that it replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Replaced {
    Kept,
    Lost,
}

impl World {
    /// Backs up a unit, once, and returns the time.
    pub(crate) async fn back_up(&mut self, unit: usize) -> Timestamp {
        let unit = &mut self.units[unit];
        close(unit, &["CREATE DATABASE backup TEMPLATE app OWNER app"]).await;
        let time = Timestamp::now();

        unit.bank.start().await;
        time
    }

    /// Restores the given units from their backups: closes all units, replaces the given units' databases, reconciles
    /// and checks them, and reopens all units.
    pub(crate) async fn restore(
        &mut self,
        restored: &[usize],
        to: Timestamp,
        replaced: Replaced,
    ) -> Vec<ReconciliationReport> {
        self.try_restore(restored, to, replaced).await.unwrap()
    }

    /// Promotes the first unit's backup as if it were a lagging standby, and reconciles it while the other units serve.
    pub(crate) async fn force_promote(&mut self, to: Timestamp) -> ReconciliationReport {
        close(&mut self.units[0], &REPLACE).await;
        let plan = Reconciliation {
            copy: String::new(),
            operation: fresh_key(),
            to,
            slots: self.peer(0, PeerRole::Restored).slots,
            purpose: Purpose::Promotion,
            peers: self.peers(0, &[0], Replaced::Lost),
        };
        let report = run(&self.units[0], &plan, Stage::Apply).await.unwrap();

        self.units[0].bank.start().await;
        report
    }

    /// Dismisses the only open gap of the first unit; `account` must be in that unit. Asserts that no step of the
    /// dismissal can be skipped.
    pub(crate) async fn dismiss_gap(&self, account: &str) {
        let admin = self.units[0].postgres.admin().await;
        let open = "SELECT discrepancy::text FROM discrepancies WHERE account IS NULL AND resolution IS NULL";
        let gap: String = admin.query_one(open, &[]).await.unwrap().get(0);
        let resolution = format!("/v1/accounts/{account}/discrepancies/{gap}/resolution");
        let verification = resolution.replace("resolution", "verification");

        // This is refused if the centre has its officers already.
        let provisioning = tokens::scoped("channel", "0000", "tests", "staff:write gaps:write");
        for name in ["gu", "shen"] {
            let path = format!("/v1/members/0000/officers/{name}");
            let body = json!({"name": name, "role": "head_office", "branch": "0001"});
            self.send(&provisioning, "PUT", &path, &fresh_key(), body)
                .await;
        }
        wait_for("the unit knows both officers", || async {
            let officers = "SELECT FROM officers WHERE member = '0000'";
            (admin.query(officers, &[]).await.unwrap().len() == 2).then_some(())
        })
        .await;

        let post = async |token: &str, path: &str, body: Value| {
            self.send(token, "POST", path, &fresh_key(), body).await
        };
        let channel = tokens::token("channel", "0000", "tests");
        let maker = tokens::token("officer", "0000", "gu");
        let checker = tokens::token("officer", "0000", "shen");
        let verify = async |passed: bool| {
            let count = admin.query_one("SELECT reversed_payouts()", &[]).await;
            let reversed: i64 = count.unwrap().get(0);
            let response = post(
                &channel,
                &verification,
                json!({"passed": passed, "reversed_payouts": reversed, "text": "tills"}),
            )
            .await;
            assert_eq!(response.status, 201, "{response:?}");
        };

        let dismissal = json!({"resolution": "dismiss"});
        let order = post(&maker, &resolution, dismissal.clone()).await;
        assert_eq!(order.status, 202, "{order:?}");
        let approval = format!("{}/approval", order.text("location"));
        let unverified = (409, "restore.gap_unverified");
        assert_eq!(
            post(&checker, &approval, json!({})).await.brief(),
            unverified
        );

        verify(true).await;
        let unscoped = tokens::scoped("officer", "0000", "shen", "orders:approve");
        assert_eq!(post(&channel, &resolution, dismissal).await.status, 403);
        assert_eq!(post(&maker, &approval, json!({})).await.status, 403);
        assert_eq!(post(&unscoped, &approval, json!({})).await.status, 403);

        verify(false).await;
        assert_eq!(
            post(&checker, &approval, json!({})).await.brief(),
            unverified
        );

        let outdated = json!({"passed": true, "reversed_payouts": -1, "text": "tills"});
        assert_eq!(post(&channel, &verification, outdated).await.status, 201);
        assert_eq!(
            post(&checker, &approval, json!({})).await.brief(),
            unverified
        );

        verify(true).await;
        let approved = post(&checker, &approval, json!({})).await;
        assert_eq!(approved.status, 201, "{approved:?}");
    }

    /// Asks the serving `unit` about a restore of only the unit `restored`, and returns the reason for a refusal.
    pub(crate) async fn precheck(
        &self,
        unit: usize,
        restored: usize,
        to: Timestamp,
    ) -> Option<String> {
        let role = if unit == restored {
            PeerRole::Replaced
        } else {
            PeerRole::Live
        };
        let request = Precheck {
            to,
            slots: self.peer(restored, role).slots,
            live_slots: Vec::new(),
            own_slots: self.peer(unit, role).slots,
            role,
        };

        let session = self.units[unit].postgres.admin().await;
        let hook = hooks().precheck.unwrap();
        precheck(&session, DATABASE, &hook, &request).await.unwrap()
    }

    /// Like [`Self::restore`], but returns the error if the restore fails. The units then stay closed.
    pub(crate) async fn try_restore(
        &mut self,
        restored: &[usize],
        to: Timestamp,
        replaced: Replaced,
    ) -> Result<Vec<ReconciliationReport>, PostgresError> {
        for (index, unit) in self.units.iter_mut().enumerate() {
            let statements: &[&str] = if restored.contains(&index) {
                &REPLACE
            } else {
                &[]
            };
            close(unit, statements).await;
        }

        let operation = fresh_key();
        let plans: Vec<_> = restored
            .iter()
            .map(|unit| Reconciliation {
                copy: DATABASE.to_owned(),
                operation: operation.clone(),
                to,
                slots: self.peer(*unit, PeerRole::Restored).slots,
                purpose: Purpose::InPlace,
                peers: self.peers(*unit, restored, replaced),
            })
            .collect();

        let mut reports = Vec::new();
        for (unit, plan) in restored.iter().zip(&plans) {
            let report = run(&self.units[*unit], plan, Stage::Apply).await?;
            let repeated = run(&self.units[*unit], plan, Stage::Apply).await?;
            assert_eq!(repeated.replayed, report.replayed);
            assert_eq!(repeated.discarded, report.discarded);
            assert_eq!(repeated.unresolved, report.unresolved);
            reports.push(report);
        }

        for ((unit, plan), report) in restored.iter().zip(&plans).zip(&mut reports) {
            report.unresolved = run(&self.units[*unit], plan, Stage::Check)
                .await?
                .unresolved;
        }

        for unit in &mut self.units {
            unit.bank.start().await;
        }

        Ok(reports)
    }

    fn peers(&self, unit: usize, restored: &[usize], replaced: Replaced) -> Vec<Peer> {
        let mut peers = Vec::new();
        for other in 0..self.units.len() {
            if !restored.contains(&other) {
                peers.push(self.peer(other, PeerRole::Live));
                continue;
            }

            if other != unit {
                peers.push(self.peer(other, PeerRole::Restored));
            }
            if replaced == Replaced::Kept {
                peers.push(self.peer(other, PeerRole::Replaced));
            }
        }

        peers
    }

    fn peer(&self, unit: usize, role: PeerRole) -> Peer {
        let width = 16_384 / self.units.len();
        let slots = format!("{}-{}", unit * width, (unit + 1) * width - 1);
        let publisher = Publisher {
            unit: format!("unit-{}", unit + 1).parse().unwrap(),
            dc: "a".parse().unwrap(),
            address: ([127, 0, 0, 1], self.units[unit].postgres.port()).into(),
            replication_password: Secret(String::new()),
            maintenance_password: Secret(String::new()),
        };

        Peer {
            publisher,
            slots: vec![slots.parse().unwrap()],
            role,
        }
    }
}

fn hooks() -> ReconcileHooks {
    ReconcileHooks {
        precheck: Some("public.precheck_restore".to_owned()),
        export: "public.export_restore_facts".to_owned(),
        apply: "public.reconcile_restore".to_owned(),
        check: "public.check_restore".to_owned(),
        unresolved: "public.open_discrepancies".to_owned(),
    }
}

#[derive(Clone, Copy)]
enum Stage {
    Apply,
    Check,
}

/// Runs one stage on a restored unit. The report of a check has only the number of discrepancies.
async fn run(
    unit: &TestUnit,
    reconciliation: &Reconciliation,
    stage: Stage,
) -> Result<ReconciliationReport, PostgresError> {
    let copy = unit.postgres.admin().await;
    let hooks = hooks();
    let reconciler = Reconciler {
        copy: &copy,
        role: DATABASE,
        reconciliation,
        hooks: Some(&hooks),
    };

    reconciler.begin().await?;
    for peer in &reconciliation.peers {
        let is_kept = peer.role.is_kept();
        let database = if is_kept { DATABASE } else { "replaced" };
        let session = connect(peer.publisher.address.port(), database).await;
        match stage {
            Stage::Apply => reconciler.load(peer, &session).await?,
            Stage::Check if is_kept => reconciler.load_for_check(peer, &session).await?,
            Stage::Check => {}
        }
    }

    match stage {
        Stage::Apply => reconciler.apply().await,
        Stage::Check => reconciler
            .check()
            .await
            .map(|unresolved| ReconciliationReport {
                unresolved,
                ..ReconciliationReport::default()
            }),
    }
}

/// Stops a unit's bank, ends all sessions in the unit's database, and runs statements from outside that database.
async fn close(unit: &mut TestUnit, statements: &[&str]) {
    unit.bank.kill();

    let server = connect(unit.postgres.port(), "postgres").await;
    let terminate =
        "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE datname = 'app'";
    server.batch_execute(terminate).await.unwrap();

    for statement in statements {
        server.batch_execute(statement).await.unwrap();
    }
}

async fn connect(port: u16, database: &str) -> Client {
    let config = format!("host=127.0.0.1 port={port} user=postgres dbname={database}");
    let (client, connection) = tokio_postgres::connect(&config, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}
