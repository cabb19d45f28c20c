//! The controller runtime and the services' controllers, on a paused clock.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_api::controller::ControllerView;
use dujiang_api::platform::DataCenterSpec;
use dujiang_apiserver::error::{ApiError, ApiResult};
use dujiang_cluster::Cluster;
use dujiang_cluster::clock::Clock;
use dujiang_cluster::controller::{Action, Controller, Event, Queue, Settings};
use dujiang_iaas::billing::metering::Interval;
use dujiang_iaas::kinds::InvoiceSpec;
use dujiang_store::Txn;
use reqwest::Method;

use crate::server::{TestServer, data_center};
use crate::tenants::make_cloud;

const SECOND: Duration = Duration::from_secs(1);

/// Marks each data center. It fails for `a` and panics for `b`, until the key `repaired` exists.
struct Marker;

impl Controller for Marker {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            queue.add_all(cluster.cache().datacenters.keys());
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

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn removal_after_a_quiet_period_is_billed_to_the_second() {
    let server = TestServer::paused().await;
    make_cloud(&server).await;
    server.advance(SECOND).await;

    server.advance(50 * SECOND).await;
    let removal = Txn::new().delete("applications/shop");
    server.app().commit(removal).await.unwrap();
    server.advance(SECOND).await;

    let listing = server.app().store().list(Interval::PREFIX).await.unwrap();
    assert!(!listing.entries.is_empty());
    for entry in listing.entries {
        let interval: Interval = serde_json::from_slice(&entry.value).unwrap();
        let billed_s = interval.end.unwrap() - interval.start;
        assert!((49..=51).contains(&billed_s), "{interval:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn finished_month_is_invoiced_once() {
    let mut server = TestServer::paused().await;
    make_cloud(&server).await;
    for seconds in [1, 32 * 86_400, 60] {
        server.advance(seconds * SECOND).await;
    }

    let revisions = |server: &TestServer| -> Vec<_> {
        let cache = server.app().cache();
        cache
            .list::<InvoiceSpec>()
            .map(|invoice| invoice.metadata.revision)
            .collect()
    };
    let issued = revisions(&server);
    assert!(issued.len() >= 2, "both tenants have a share");

    server.kill();
    server.restart().await;
    assert_eq!(revisions(&server), issued);
}
