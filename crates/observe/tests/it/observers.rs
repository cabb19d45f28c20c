//! What is collected in one data center is known in all of them, and told to whoever is of the platform.

use std::time::SystemTime;

use reqwest::StatusCode;
use serde_json::{Value, json};

use crate::world::World;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full: waits for several scrape intervals"]
async fn each_data_center_has_the_figures_of_all_and_keeps_them_when_one_is_gone() {
    let world = World::new().await;
    let (a, b) = (world.start(0), world.start(1));
    // Collected here, and sent from there.
    for site in ["a", "b"] {
        let found = world.until(0, &format!(r#"node_load1{{dc="{site}"}}"#)).await;
        assert_eq!(found.len(), 1, "once: {found:?}");
        assert_eq!(found[0]["metric"].get("process"), None, "a host's figure is of no process");
    }
    assert_eq!(
        world
            .until(0, r#"process_cpu_seconds_total{dc="b",process="prometheus",name="prometheus"}"#)
            .await
            .len(),
        1
    );
    // A data center that is gone cannot say so: the others do. What it has sent stays.
    b.stop().await;
    assert_eq!(world.pid(1, "prometheus"), None);
    world.until(0, r#"max by (site) (up{job="sites",site="b"}) == 0"#).await;
    assert!(!world.query(0, r#"count_over_time(node_load1{dc="b"}[1h])"#).await.is_empty());
    // And somebody is woken, and told what to do.
    let told = world.until_told("SiteSilent").await;
    assert_eq!(told["labels"]["site"], "b");
    assert_eq!(told["annotations"]["runbook_url"], "docs/runbooks/site-silent.md");
    // That alerting works is told to whoever would miss it, and shown to nobody.
    world.until_told("Heartbeat").await;
    let shown =
        world.client("control").get(format!("https://{}/api/v2/alerts?active=true", world.address(0)));
    let shown: Vec<Value> = shown.send().await.unwrap().json().await.unwrap();
    let names: Vec<&Value> = shown.iter().map(|alert| &alert["labels"]["alertname"]).collect();
    assert!(names.contains(&&json!("SiteSilent")) && !names.contains(&&json!("Heartbeat")), "{names:?}");
    // What can wait until tomorrow comes by mail: nothing else runs here.
    let mail = world.until_mailed("ProcessSilent").await;
    assert!(mail.contains("RCPT TO:<li@bank.example>"), "{mail}");
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_observer_that_is_killed_leaves_its_figures_to_the_next() {
    let world = World::new().await;
    let first = world.start(0);
    world.until(0, "up").await;
    let prometheus = world.pid(0, "prometheus");
    first.vanish().await;
    let next = world.start(0);
    world.until(0, "up").await;
    assert_eq!(world.pid(0, "prometheus"), prometheus, "it is adopted");
    next.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn figures_are_read_by_the_platform_and_written_by_other_observers() {
    let world = World::new().await;
    let observer = world.start(0);
    world.until(0, "up").await;
    let base = format!("https://{}/api/v1", world.address(0));
    let status = async |who: &str, method: &str, path: &str| {
        let method = method.parse().unwrap();
        let answer = world.client(who).request(method, format!("{base}/{path}")).send().await;
        answer.unwrap().status()
    };
    for path in
        ["labels", "label/dc/values", "series?match[]=up", "metadata", "rules", "alerts", "status/buildinfo"]
    {
        assert_eq!(status("dc/b/control", "GET", path).await, StatusCode::OK, "{path}");
    }
    assert_eq!(status("operator/li", "GET", "query?query=1%2B").await, StatusCode::BAD_REQUEST);
    assert_eq!(status("operator/li", "GET", "status/config").await, StatusCode::NOT_FOUND);
    for who in ["operator/li", "dc/b/agent", "dc/a/observer"] {
        assert_eq!(status(who, "POST", "write").await, StatusCode::FORBIDDEN, "{who}");
    }
    // Nothing is written by it; that Prometheus says so shows that it was asked.
    assert_eq!(status("dc/b/observer", "POST", "write").await, StatusCode::BAD_REQUEST);
    // Prometheus itself answers nobody but its observer, whoever they are.
    let engine = world.address(0).to_string().replace(":7300", ":7301");
    let asked = world.client("dc/a/observer").get(format!("https://{engine}/api/v1/labels")).send().await;
    assert!(asked.unwrap_err().is_connect());
    observer.stop().await;
}

/// By address and by form, as Grafana's data source for Prometheus asks.
#[tokio::test(flavor = "multi_thread")]
async fn dashboards_find_all_they_ask_for() {
    let world = World::new().await;
    let observer = world.start(0);
    world.until(0, "node_load1").await;
    let (client, base) = (world.client("control"), format!("https://{}/api/v1", world.address(0)));
    let ask = async |method: &str, call: &str, form: &str| -> Option<Value> {
        let request = match method {
            "GET" => client.get(format!("{base}/{call}?{form}")),
            _ => client
                .post(format!("{base}/{call}"))
                .header("content-type", "application/x-www-form-urlencoded")
                .body(form.to_owned()),
        };
        let answer: Value = request.send().await.ok()?.json().await.ok()?;
        (answer["status"] == "success").then(|| answer["data"].clone())
    };
    // Whether there is anybody, it finds out by a sum of long ago.
    let sum = world.until_some("1+1", async || ask("POST", "query", "query=1%2B1&time=4").await).await;
    assert_eq!(sum["result"][1], "2");
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs_f64();
    let time = format!("start={:.3}&end={now:.3}", now - 300.0);
    let some = format!("{time}&match%5B%5D=node_load1");
    let with_either = [
        ("query", "query=node_load1", "/result/0/value"),
        ("query_range", &format!("query=node_load1&step=15&{time}"), "/result/0/values/0"),
        ("series", &some, "/0/dc"),
        ("labels", &some, "/0"),
    ];
    for (call, form, found) in with_either {
        for method in ["GET", "POST"] {
            let data = ask(method, call, form).await;
            assert!(
                data.as_ref().is_some_and(|data| data.pointer(found).is_some()),
                "{method} {call}: {data:?}"
            );
        }
    }
    // We keep none, which is no mistake.
    assert_eq!(ask("POST", "query_exemplars", &format!("query=up&{time}")).await, Some(json!([])));
    assert_eq!(ask("GET", "label/dc/values", &some).await, Some(json!(["a"])));
    for (call, found) in
        [("metadata", "/node_load1/0/help"), ("rules", "/groups/0/rules"), ("status/buildinfo", "/version")]
    {
        let data = ask("GET", call, "").await;
        assert!(data.as_ref().is_some_and(|data| data.pointer(found).is_some()), "{call}: {data:?}");
    }
    observer.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full: waits for several scrape intervals"]
async fn of_the_past_a_sample_is_kept_now_and_then() {
    let world = World::new().await;
    let observer = world.start(0);
    let two = async || world.samples_of_the_past(0, "node_load1").await.filter(|count| *count >= 2.0);
    let kept = world.until_some("two samples of the past", two).await;
    let all = world.query(0, "count_over_time(node_load1[1h])").await;
    let all: f64 = all[0]["value"][1].as_str().unwrap().parse().unwrap();
    assert!(kept < all, "{kept} of {all} samples");
    observer.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_line_written_in_one_data_center_is_found_in_the_other() {
    let world = World::new().await;
    let (a, b) = (world.start(0), world.start(1));
    world.write_log(1, r#"{"timestamp":"2026-01-01T00:00:00Z","level":"WARN","message":"a weir is closed"}"#);
    let url = |site| format!("https://{}/v1/logs?query=weir", world.address(site));
    let found = async || {
        let page: Value = world.client("control").get(url(0)).send().await.ok()?.json().await.ok()?;
        page["lines"].as_array()?.first().cloned()
    };
    let line = world.until_some("the line", found).await;
    assert_eq!((&line["dc"], &line["process"]), (&json!("b"), &json!("bank")), "{line}");
    // Of customers' requests not everybody of the platform is told, and nobody but observers adds to them.
    let refused = world.client("dc/b/agent").get(url(0)).send().await.unwrap();
    assert_eq!(refused.status(), StatusCode::FORBIDDEN);
    let refused = world.client("control").post(url(0)).json(&json!({})).send().await.unwrap();
    assert_eq!(refused.status(), StatusCode::FORBIDDEN);
    tokio::join!(a.stop(), b.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn what_somebody_silences_is_silent_in_every_data_center() {
    let world = World::new().await;
    let (a, b) = (world.start(0), world.start(1));
    let silence = json!({"matchers": [{"name": "alertname", "value": "DiskFull", "isRegex": false}], "startsAt": "2026-01-01T00:00:00Z",
        "endsAt": "2099-01-01T00:00:00Z", "createdBy": "li", "comment": "the new disk comes today"});
    let silences = |site| format!("https://{}/api/v2/silences", world.address(site));
    let made = async |who: &str| {
        let sent = world.client(who).post(silences(0)).json(&silence).send().await;
        sent.map_or(StatusCode::SERVICE_UNAVAILABLE, |answer| answer.status())
    };
    world
        .until_some("the Alertmanager", async || (made("control").await == StatusCode::OK).then_some(()))
        .await;
    assert_eq!(made("dc/b/agent").await, StatusCode::FORBIDDEN);
    let known = async || {
        let known = world.client("control").get(silences(1)).send().await.ok()?;
        let known: Vec<Value> = known.json().await.ok()?;
        known.iter().any(|known| known["comment"] == silence["comment"]).then_some(())
    };
    world.until_some("the silence elsewhere", known).await;
    tokio::join!(a.stop(), b.stop());
}
