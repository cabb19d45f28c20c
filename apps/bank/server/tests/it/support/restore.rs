//! Restores units with the platform's reconciler. A backup is a copy of the database within the unit's server.

use dujiang_api::hooks::ReconcileHooks;
use dujiang_api::protocol::Secret;
use dujiang_database::command::Publisher;
use dujiang_database::reconciliation::{
    Peer, PeerRole, Purpose, Reconciliation, ReconciliationReport,
};
use dujiang_postgres::reconciliation::Reconciler;
use dujiang_sdk::testing::DATABASE;
use jiff::Timestamp;
use tokio_postgres::{Client, NoTls};

use super::{TestUnit, World, fresh_key};

/// What a restore finds of the databases that it replaces.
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

    /// Closes all units, replaces some by their backups, reconciles and checks those, and reopens all.
    pub(crate) async fn restore(
        &mut self,
        restored: &[usize],
        to: Timestamp,
        replaced: Replaced,
    ) -> Vec<ReconciliationReport> {
        let replace = [
            "DROP DATABASE IF EXISTS replaced WITH (FORCE)",
            "ALTER DATABASE app RENAME TO replaced",
            "CREATE DATABASE app TEMPLATE backup OWNER app",
        ];
        for (index, unit) in self.units.iter_mut().enumerate() {
            let statements: &[&str] = if restored.contains(&index) {
                &replace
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
            let report = reconcile(&self.units[*unit], plan).await;
            let repeated = reconcile(&self.units[*unit], plan).await;
            assert_eq!(repeated.replayed, report.replayed);
            assert_eq!(repeated.discarded, report.discarded);
            assert_eq!(repeated.unresolved, report.unresolved);
            reports.push(report);
        }

        for (unit, plan) in restored.iter().zip(&plans) {
            check(&self.units[*unit], plan).await;
        }

        for unit in &mut self.units {
            unit.bank.start().await;
        }

        reports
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
        export: "public.export_restore_facts".to_owned(),
        apply: "public.reconcile_restore".to_owned(),
        check: "public.check_restore".to_owned(),
        unresolved: "public.open_discrepancies".to_owned(),
    }
}

async fn reconcile(unit: &TestUnit, reconciliation: &Reconciliation) -> ReconciliationReport {
    let copy = unit.postgres.admin().await;
    let hooks = hooks();
    let reconciler = Reconciler {
        copy: &copy,
        role: DATABASE,
        reconciliation,
        hooks: Some(&hooks),
    };

    reconciler.begin().await.unwrap();
    for peer in &reconciliation.peers {
        let database = if peer.role.is_kept() {
            DATABASE
        } else {
            "replaced"
        };
        let session = connect(peer.publisher.address.port(), database).await;
        reconciler.load(peer, &session).await.unwrap();
    }

    reconciler.apply().await.unwrap()
}

async fn check(unit: &TestUnit, reconciliation: &Reconciliation) {
    let copy = unit.postgres.admin().await;
    let hooks = hooks();
    let reconciler = Reconciler {
        copy: &copy,
        role: DATABASE,
        reconciliation,
        hooks: Some(&hooks),
    };

    reconciler.begin().await.unwrap();
    for peer in reconciliation
        .peers
        .iter()
        .filter(|peer| peer.role.is_kept())
    {
        let session = connect(peer.publisher.address.port(), DATABASE).await;
        reconciler.load_for_check(peer, &session).await.unwrap();
    }

    reconciler.check().await.unwrap();
}

/// Stops a unit's bank, ends all sessions in its database, and runs statements outside of that.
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
