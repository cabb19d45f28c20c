//! The controller runtime, on a paused clock.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_api::datacenter::DataCenterSpec;
use dujiang_api::status::controller::ControllerView;
use dujiang_control_core::Cluster;
use dujiang_control_core::cluster::clock::Clock;
use dujiang_control_core::controller::{Action, Controller, Event, Queue, Settings};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_harness::server::{TestServer, data_center};
use dujiang_store::Txn;
use reqwest::Method;

const SECOND: Duration = Duration::from_secs(1);

/// A test controller that marks each data center. The controller fails for `a` and panics for `b`, until the key
/// `repaired` exists.
struct Marker;

impl Controller for Marker {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            queue.add_all(cluster.unguarded_snapshot().datacenters.keys());
        }
        queue.add_all(event.changed::<DataCenterSpec>());
    }

    async fn reconcile(&self, cluster: &Cluster, id: &str) -> ApiResult<Action> {
        if cluster.store().get("repaired").await?.is_none() {
            assert_ne!(id, "b", "injected panic");
            if id == "a" {
                return Err(ApiError::invalid("injected error"));
            }
        }

        cluster
            .commit(Txn::new().put(format!("marks/{id}"), "{}"))
            .await?;
        Ok(Action::Done)
    }
}

async fn controllers(server: &TestServer) -> BTreeMap<String, ControllerView> {
    let views: Vec<ControllerView> =
        serde_json::from_value(server.get("/v1/controllers").await).unwrap();
    views
        .into_iter()
        .map(|view| (view.name.clone(), view))
        .collect()
}

async fn marks(server: &TestServer) -> Vec<String> {
    let listing = server.app().store().list("marks/").await.unwrap();
    listing.entries.into_iter().map(|entry| entry.key).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_objects_back_off_visibly_and_affect_no_others() {
    let mut server = TestServer::paused().await;
    server.extend = |extensions| {
        extensions.controller(Settings::new("marker").concurrency(1), |_| Marker);
    };
    server.kill();
    server.restart().await;

    server.put("/v1/datacenters/d", &data_center(14)).await;
    server.settle().await;
    assert_eq!(marks(&server).await, ["marks/c", "marks/d"]);

    // The attempts are at 0, 100, 300 and 700 ms.
    for _ in 0..10 {
        server.advance(SECOND / 10).await;
    }
    let marker = &controllers(&server).await["marker"];
    assert_eq!(
        (marker.reconciliations, marker.errors, marker.failing),
        (10, 8, 2)
    );
    assert_eq!(marker.failures[0].error.as_deref(), Some("injected error"));

    let metrics = server.request(Method::GET, "/metrics").send().await;
    let metrics = metrics.unwrap().text().await.unwrap();
    assert!(
        metrics.contains("dujiang_control_reconcile_failing{controller=\"marker\"} 2"),
        "{metrics}"
    );

    let repair = Txn::new().put("repaired", "{}");
    server.app().commit(repair).await.unwrap();
    server.advance(SECOND).await;
    assert_eq!(marks(&server).await.len(), 4);
    assert_eq!(controllers(&server).await["marker"].failing, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_polls_an_idle_server() {
    let server = TestServer::on_clock(Clock::paused()).await;
    let before = controllers(&server).await;

    server.advance(SECOND).await;
    assert_eq!(controllers(&server).await, before);
}
