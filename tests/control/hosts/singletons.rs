//! The host and the peers of a singleton, with fake hosts.

use dujiang_api::application::ApplicationSpec;
use dujiang_api::application::singleton::SingletonStatus;
use dujiang_api::unit::UnitSpec;
use dujiang_control_core::cache::ResourceCache;
use dujiang_harness::fake_hosts::{self, FakeHosts};
use dujiang_harness::server::TestServer;
use dujiang_harness::tenants::{id, make_cloud};
use dujiang_types::{Epoch, HostId};
use serde_json::json;

use crate::apiserver::deletion::WEB;

const APPLICATION: &str = "emei/web/dev/web";

fn status(cache: &ResourceCache) -> SingletonStatus {
    let application = cache.get::<ApplicationSpec>(&id(APPLICATION)).unwrap();
    application.status.singleton.clone().unwrap_or_default()
}

fn host(name: &str) -> HostId {
    name.parse().unwrap()
}

async fn start(database: bool) -> (TestServer, FakeHosts) {
    let server = TestServer::paused().await;
    make_cloud(&server).await;
    let hosts = fake_hosts::start(&server).await;

    let spec = json!({"command": "web", "instances": 1, "routes": [], "database": database, "cpu_millis": 10, "memory_mib": 16});
    server.put(WEB, &json!({"spec": spec})).await;
    hosts
        .until(&server, "placed", &|cache| status(cache).host.is_some())
        .await;
    (server, hosts)
}

#[tokio::test(flavor = "multi_thread")]
async fn singleton_starts_beside_its_primary_and_follows_a_move() {
    let (server, hosts) = Box::pin(start(true)).await;
    hosts.until_replicated(&server).await;

    let cache = server.app().unguarded_snapshot();
    let home = &cache.get::<UnitSpec>(&id(APPLICATION)).unwrap().status.home;
    let first = status(&cache);
    assert_eq!((first.host, first.epoch), (Some(home.into()), Epoch(1)));

    let target = if home.as_str() == "b" { "a" } else { "b" };
    let params = json!({"unit": id(APPLICATION), "to": target});
    hosts.run(&server, "move", params).await;

    let has_followed = |cache: &ResourceCache| status(cache).host == Some(host(target));
    hosts.until(&server, "followed", &has_followed).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn successor_waits_for_the_answer_of_a_peer() {
    let (server, hosts) = Box::pin(start(false)).await;
    let first = status(&server.app().unguarded_snapshot());
    assert_eq!(first.host, Some(host("a")));
    assert!(first.peers.unwrap().confirmed().eq(&[host("b"), host("c")]));

    hosts.world.state().down.extend(["a", "b", "c"].map(host));
    let is_unproven = |cache: &ResourceCache| {
        let reason = status(cache).reason;
        reason.is_some_and(|reason| reason.contains("may still run"))
    };
    hosts.until(&server, "unproven", &is_unproven).await;
    assert_eq!(
        status(&server.app().unguarded_snapshot()).epoch,
        first.epoch
    );

    hosts.world.state().down.remove(&host("c"));
    let has_successor = |cache: &ResourceCache| status(cache).host == Some(host("c"));
    hosts.until(&server, "failed over", &has_successor).await;
}
