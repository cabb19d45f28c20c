//! Metering and invoices.

use std::time::Duration;

use dujiang_harness::server::TestServer;
use dujiang_harness::tenants::{id, make_cloud};
use dujiang_iaas::billing::Month;
use dujiang_iaas::billing::metering::Interval;
use dujiang_iaas::kinds::InvoiceSpec;
use dujiang_iaas::kinds::Meter;
use dujiang_store::Txn;
use jiff::SignedDuration;
use reqwest::Method;
use serde_json::json;

const SECOND: Duration = Duration::from_secs(1);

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
#[ignore = "extended: starts a control plane"]
async fn finished_month_is_invoiced_once() {
    let mut server = TestServer::paused().await;
    make_cloud(&server).await;
    for seconds in [1, 32 * 86_400, 60] {
        server.advance(seconds * SECOND).await;
    }

    let revisions = |server: &TestServer| -> Vec<_> {
        let cache = server.app().unguarded_snapshot();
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

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn leader_with_a_wrong_clock_bills_the_time_of_the_other_hosts() {
    const AHEAD: Duration = Duration::from_secs(40 * 86_400);
    let mut server = TestServer::paused().await;
    make_cloud(&server).await;
    server.advance(SECOND).await;
    let stopped_at = server.clock.now();

    // The outage has lasted ten minutes, but the clock of the new leader, on the host `a`, is also 40 days ahead.
    server.kill();
    server.clock.advance(600 * SECOND + AHEAD);
    server.restart().await;
    server.advance(SECOND).await;
    for (host, error) in [("a", Duration::ZERO), ("b", AHEAD), ("c", AHEAD)] {
        let report = json!({"dc": host, "session": "1", "sequence": 1, "units": {}, "instances": {}, "renew": {},
            "clock": server.clock.now() - error});
        let request = server.request(Method::POST, &format!("/v1/agents/{host}/report"));
        assert_eq!(request.json(&report).send().await.unwrap().status(), 200);
    }
    server.advance(SECOND).await;

    let entry = server.app().store().get("billing/clock").await.unwrap();
    let billed_until: i64 = serde_json::from_slice(&entry.unwrap().value).unwrap();
    let expected = stopped_at + SignedDuration::from_secs(602);
    assert!(
        (billed_until - expected.as_second()).abs() <= 1,
        "{billed_until}, not {expected}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
async fn invoices_are_issued_once_and_corrected_by_new_lines() {
    let mut server = TestServer::with_platform().await;
    make_cloud(&server).await;
    server
        .wait_for("/v1/billing/costs", |costs| {
            costs["tenants"]["emei"].is_string()
        })
        .await;
    let last: Month = "2099-01".parse().unwrap();

    // Billing time resumes from a stored time in the future, so no month ends during the test.
    server.kill();
    let store = server.open_store().await;
    let clock = Txn::new().put("billing/clock", (last.seconds().end + 3_600).to_string());
    let intervals = store.list(Interval::PREFIX).await.unwrap().entries;
    let reset = intervals
        .iter()
        .fold(clock, |txn, interval| txn.delete(&*interval.key));
    assert!(
        store
            .transact(reset.delete("billing/invoiced-until"))
            .await
            .unwrap()
            .committed()
            .is_some()
    );
    drop(store);
    server.restart().await;

    let start = last.seconds().start;
    let name = format!("emei-{last}");
    let payer = "emei".to_owned();
    let resource = format!("machines/{}", id("emei/web/dev/web"));
    let scope = "emei/web/dev".to_owned();
    let interval = Interval {
        payer,
        resource,
        scope,
        quantities: [(Meter::Cpu, 2)].into(),
        start,
        end: Some(start + 36_000),
    };
    let mut restart_with = async |txn: Txn| {
        server.kill();
        assert!(
            server
                .open_store()
                .await
                .transact(txn)
                .await
                .unwrap()
                .committed()
                .is_some()
        );

        server.restart().await;
    };
    restart_with(Txn::new().put(interval.key(), json!(interval).to_string())).await;
    let invoice = server
        .wait_for("/v1/invoices", |list| list["items"][0].is_object())
        .await["items"][0]
        .take();
    assert_eq!(
        (&invoice["metadata"]["name"], &invoice["spec"]["total"]),
        (&json!(name), &json!("2.40"))
    );
    let path = format!("/v1/invoices/{name}?scope=emei");
    assert_eq!(server.try_put(&path, &invoice).await.status(), 405);
    assert_eq!(
        server
            .request(Method::DELETE, &path)
            .send()
            .await
            .unwrap()
            .status(),
        409
    );
    let credit = json!({"spec": {"invoice": name, "amount": "-1.00", "reason": "outage"}});
    server
        .put(
            &format!("/v1/adjustments/{name}-outage?scope=emei"),
            &credit,
        )
        .await;

    // The next leader closes the last month again, and then the current one.
    let next = Month::of(last.seconds().end);
    server.kill();
    let txn = Txn::new()
        .delete("billing/invoiced-until")
        .put("billing/clock", next.seconds().end.to_string());
    assert!(
        server
            .open_store()
            .await
            .transact(txn)
            .await
            .unwrap()
            .committed()
            .is_some()
    );
    server.restart().await;
    server
        .wait_for(
            &format!("/v1/adjustments/{name}-outage?scope=emei"),
            |document| document["status"]["billed_in"] == format!("emei-{next}"),
        )
        .await;
    assert_eq!(server.get(&path).await, invoice);
    assert_eq!(
        server
            .get(&format!("/v1/invoices/emei-{next}?scope=emei"))
            .await["spec"]["adjustments"][format!("{name}-outage")],
        credit["spec"]
    );
}
