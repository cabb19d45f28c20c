//! Loses hosts and then a region of a platform with six hosts, and prints how long each alert takes to reach a webhook.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::routing::post;
use axum::{Json, Router};
use dujiang_platform::cluster::{Cluster, DATA_CENTERS, TIMEOUT};
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};

use super::alerts::wait_for_series;
use super::hosts::Installation;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A test webhook that records the summary and the runbook of each firing alert, with the alert's time of arrival.
#[derive(Clone, Default)]
struct Pager(Arc<Mutex<Vec<(Instant, String)>>>);

impl Pager {
    /// Starts the webhook's HTTP server, and returns its URL.
    async fn listen(&self) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());

        let pages = Arc::clone(&self.0);
        let handler = async move |Json(body): Json<Value>| {
            if let Some(page) = body["page"].as_str().unwrap().strip_prefix("firing: ") {
                pages
                    .lock()
                    .unwrap()
                    .push((Instant::now(), page.to_owned()));
            }
        };
        tokio::spawn(async {
            axum::serve(listener, Router::new().route("/", post(handler))).await
        });

        url
    }

    /// The alert notifications that have arrived since `fault`, each with its delay after the fault.
    fn since(&self, fault: Instant) -> Vec<(Duration, String)> {
        let pages = self.0.lock().unwrap();
        pages
            .iter()
            .filter_map(|(at, page)| Some((at.checked_duration_since(fault)?, page.clone())))
            .collect()
    }

    /// Waits for a notification with each `expected` text, and fails if any notification has the `misleading` text.
    async fn expect(&self, fault: Instant, expected: &[&str], misleading: &str) {
        let has_arrived = |text: &str| {
            self.since(fault)
                .iter()
                .any(|(_, page)| page.contains(text))
        };
        while !expected.iter().all(|text| has_arrived(text)) {
            assert!(fault.elapsed() < TIMEOUT, "{:#?}", self.since(fault));
            sleep(POLL_INTERVAL).await;
        }

        for (delay, page) in self.since(fault) {
            eprintln!("after {delay:.0?}: {page}");
        }
        assert!(!has_arrived(misleading), "{misleading}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: six hosts"]
async fn lost_hosts_and_a_lost_region_reach_the_webhook() {
    let pager = Pager::default();
    let receiver = json!({"severities": ["critical"], "url": pager.listen().await,
        "template": r#"{"page": "${status}: ${summary} ${runbook}"}"#});

    let first = Cluster::prepare().unwrap().without_applications().unwrap();
    for dc in DATA_CENTERS {
        let spec = json!({"telemetry": {"receivers": {"pager": receiver}}});
        first.edit_manifest("DataCenter", dc, spec).unwrap();
    }

    let platform = Installation::with_manifest_of(first).await;
    let all_observed = r#"count(count by (host) (up{job="agent"} == 1)) == 6 and count(platform:data_center:scraped) == 3
        unless on () ALERTS{severity="critical", alertname=~"HostDown|DataCenterUnreachable|RegionLoss|NoLeader"}"#;
    wait_for_series(platform.first(), all_observed).await;

    // One host has a control server and a primary collector, and the other has neither.
    let fault = Instant::now();
    platform.kill("chengdu-1a");
    platform.kill("guiyang-1b");
    let expected = [
        "Host chengdu-1a in chengdu-1 does not respond docs/runbooks/hosts.md#hostdown",
        "Host guiyang-1b in guiyang-1 does not respond docs/runbooks/hosts.md#hostdown",
    ];
    pager.expect(fault, &expected, "is unreachable").await;

    // The standby collector scrapes the surviving host, and its samples reach the other data centers.
    let now = Timestamp::now().as_second();
    let new_sample = format!(r#"timestamp(node_load1{{host="chengdu-1b"}}) > {now}"#);
    wait_for_series(platform.first(), &new_sample).await;

    let fault = Instant::now();
    for host in ["chengdu-1b", "chengdu-2a", "chengdu-2b"] {
        platform.kill(host);
    }
    let expected = [
        "Region chengdu is unreachable from all other regions docs/runbooks/regions.md#regionloss",
        "docs/runbooks/control-plane.md#noleader",
    ];
    pager
        .expect(fault, &expected, "Data center chengdu-2")
        .await;
}
