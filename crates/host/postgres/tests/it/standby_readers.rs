//! An application's sessions on a standby never write, and give way to replay.

use dujiang_api::application::workload::Connector;
use dujiang_postgres::Settings;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use crate::fixtures::primary;
use crate::support::{Node, TIMEOUT, set, settings, temp_dir};

/// Opens a report on the standby, and makes the primary write WAL that conflicts with the report.
async fn block_replay(home: &Node, standby: &Node) -> Client {
    standby.wait_for_replay(home.position().await.flushed).await;
    let reader = standby.connect().await.unwrap();
    reader.batch_execute("BEGIN; TABLE t").await.unwrap();

    let writer = home.connect().await.unwrap();
    writer.batch_execute("TRUNCATE t").await.unwrap();
    let admin = standby.connect_as("dujiang").await.unwrap();
    let waits =
        "SELECT FROM pg_stat_activity WHERE backend_type = 'startup' AND wait_event_type = 'Lock'";
    let blocked = async { while admin.query(waits, &[]).await.unwrap().is_empty() {} };
    tokio::time::timeout(TIMEOUT, blocked).await.unwrap();
    reader
}

async fn inspect_until_closed(standby: &Node, reader: &Client) {
    let closed = async {
        while !reader.is_closed() {
            standby.replica.inspect().await.unwrap();
        }
    };
    tokio::time::timeout(TIMEOUT, closed).await.unwrap();
}

#[tokio::test]
async fn readers_give_way_to_replay_and_do_not_survive_a_promotion() {
    let dir = temp_dir();
    let (home, _renewal) = primary(dir.path(), "a", &set(0, &[])).await;
    home.replica.open_admission().await.unwrap();
    let writer = home.connect().await.unwrap();
    writer.batch_execute("CREATE TABLE t ()").await.unwrap();

    let standby = Node::with(Settings {
        connector: Connector::Sidecar,
        ..settings(dir.path(), "b")
    })
    .await;
    standby.replica.copy_from(&home.upstream()).await.unwrap();
    standby.replica.start().await.unwrap();
    let started = async { while standby.connect_as("dujiang").await.is_err() {} };
    tokio::time::timeout(TIMEOUT, started).await.unwrap();
    assert!(standby.connect().await.is_err());

    // Only the agent can end the conflicts of this test.
    let admin = standby.connect_as("dujiang").await.unwrap();
    admin
        .batch_execute("ALTER SYSTEM SET max_standby_streaming_delay = -1")
        .await
        .unwrap();
    standby.follow(&home).await;

    let idle = standby.connect().await.unwrap();
    let write = "SET default_transaction_read_only = off; INSERT INTO t DEFAULT VALUES";
    let refusal = idle.batch_execute(write).await.unwrap_err();
    assert_eq!(refusal.code(), Some(&SqlState::READ_ONLY_SQL_TRANSACTION));

    let reader = block_replay(&home, &standby).await;
    inspect_until_closed(&standby, &reader).await;

    // A remote standby lets the report run until a failover detaches the standby.
    standby.replica.set_remote(true);
    let reader = block_replay(&home, &standby).await;
    standby.replica.inspect().await.unwrap();
    reader.batch_execute("TABLE t").await.unwrap();
    let held_back = "SELECT FROM pg_replication_slots WHERE xmin IS NOT NULL";
    assert!(writer.query(held_back, &[]).await.unwrap().is_empty());
    standby.replica.detach().await.unwrap();
    inspect_until_closed(&standby, &reader).await;

    idle.batch_execute("SELECT").await.unwrap();
    standby.promote(2, &set(0, &[])).await;
    assert!(standby.connect().await.is_err());
    standby.replica.open_admission().await.unwrap();
    assert!(idle.batch_execute(write).await.is_err());
    standby
        .connect()
        .await
        .unwrap()
        .batch_execute(write)
        .await
        .unwrap();
}
