//! The `Database` and `Backup` resources follow a unit's backups.

use std::time::Duration;

use dujiang_cache::ResourceCache;
use dujiang_database::kinds::BackupSpec;
use serde_json::json;

use crate::deletion::delete;
use crate::fake_hosts;
use crate::fleet::UNIT;
use crate::server::TestServer;

fn labels(cache: &ResourceCache) -> Vec<String> {
    cache
        .list::<BackupSpec>()
        .map(|backup| backup.status.label.clone())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_follow_the_repository() {
    let server = TestServer::paused().await;
    let hosts = fake_hosts::with_unit(&server).await;
    for _ in 0..2 {
        hosts
            .run(&server, "backup", json!({"database": UNIT}))
            .await;
    }
    hosts
        .until(&server, "listed", &|cache| labels(cache).len() == 2)
        .await;

    let database = server.get("/v1/databases").await["items"][0].take();
    let backup = server.get("/v1/backups").await["items"][0].take();
    assert_eq!(database["status"]["unit"], UNIT);
    assert_eq!(backup["spec"]["database"], database["metadata"]["name"]);
    for (plural, resource) in [("databases", database), ("backups", backup)] {
        let name = resource["metadata"]["name"].as_str().unwrap();
        assert_eq!(
            delete(&server, &format!("/v1/{plural}/{name}")).await.0,
            409
        );
    }

    for database in hosts.world.state().databases.values_mut() {
        database.backups.remove(0);
    }
    hosts
        .until(&server, "expired", &|cache| labels(cache) == ["1F"])
        .await;

    // Silent hosts have not lost the backup.
    drop(hosts);
    server.advance(Duration::from_secs(60)).await;
    assert_eq!(labels(&server.app().cache()), ["1F"]);
}
