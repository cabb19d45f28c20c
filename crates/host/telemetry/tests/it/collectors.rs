//! Tests of replication between collectors, alert delivery and API authorization.

use std::collections::BTreeSet;
use std::time::SystemTime;

use dujiang_pki::Connector;
use jiff::{SignedDuration, Timestamp};
use reqwest::StatusCode;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::fixture::Fixture;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full: waits for several scrape intervals"]
async fn replicates_metrics_and_alerts_on_outage() {
    let fixture = Fixture::new().await;
    let a = fixture.start(0);
    let b = fixture.start(1);

    // One series is scraped locally; the other arrives by remote write.
    for dc in ["a", "b"] {
        let result = fixture
            .wait_for_series(0, &format!(r#"node_load1{{dc="{dc}"}}"#))
            .await;
        assert_eq!(result.len(), 1, "once: {result:?}");
        assert_eq!(
            result[0]["metric"].get("process"),
            None,
            "host metrics have no process label"
        );
    }

    assert_eq!(
        fixture
            .wait_for_series(
                0,
                r#"process_cpu_seconds_total{dc="b",process="prometheus",name="prometheus"}"#
            )
            .await
            .len(),
        1
    );

    // The surviving data center detects the outage and retains the replicated samples.
    b.stop().await;
    assert_eq!(fixture.pid(1, "prometheus"), None);

    fixture
        .wait_for_series(
            0,
            r#"max by (target_dc) (up{job="datacenters",target_dc="b"}) == 0"#,
        )
        .await;
    assert!(
        !fixture
            .query(0, r#"count_over_time(node_load1{dc="b"}[1h])"#)
            .await
            .is_empty()
    );

    // The critical alert reaches the webhook with its runbook.
    let notification = fixture.wait_for_webhook("DataCenterUnreachable").await;
    assert_eq!(notification["labels"]["target_dc"], "b");
    assert_eq!(
        notification["annotations"]["runbook_url"],
        "docs/runbooks/regions.md#datacenterunreachable"
    );

    // The lost data center's last samples expire long before Prometheus' default of five minutes.
    let has_expired = async || {
        let stale = fixture.query(0, r#"absent(node_load1{dc="b"})"#).await;
        (!stale.is_empty()).then_some(())
    };
    fixture.wait_for("the expiry of samples", has_expired).await;

    // The heartbeat is delivered but not listed.
    fixture.wait_for_webhook("Heartbeat").await;

    let listed = fixture.client("control").get(format!(
        "https://{}/api/v2/alerts?active=true",
        fixture.address(0)
    ));
    let listed: Vec<Value> = listed.send().await.unwrap().json().await.unwrap();
    let names: Vec<&Value> = listed
        .iter()
        .map(|alert| &alert["labels"]["alertname"])
        .collect();
    assert!(
        names.contains(&&json!("DataCenterUnreachable")) && !names.contains(&&json!("Heartbeat")),
        "{names:?}"
    );

    // Warnings are sent by email. This one fires because no other process is running.
    let mail = fixture.wait_for_email("TargetDown").await;
    assert!(mail.contains("RCPT TO:<li@shop.example>"), "{mail}");

    // Alerts that differ in a label that a tenant or a host can choose have different digests.
    let listed = fixture.client("control").get(format!(
        "https://{}/api/v2/alerts?filter=alertname%3DTargetDown",
        fixture.address(0)
    ));
    let listed: Vec<Value> = listed.send().await.unwrap().json().await.unwrap();
    let digests: BTreeSet<&str> = listed
        .iter()
        .filter_map(|alert| alert["labels"]["dujiang_digest"].as_str())
        .collect();
    assert!(
        !listed.is_empty() && digests.len() == listed.len(),
        "{listed:?}"
    );

    a.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full: waits for several scrapes"]
async fn adopts_prometheus_after_crash() {
    let fixture = Fixture::new().await;
    let first = fixture.start(0);
    fixture.wait_for_series(0, "up").await;

    let prometheus = fixture.pid(0, "prometheus");
    first.crash().await;

    let next = fixture.start(0);
    fixture.wait_for_series(0, "up").await;
    assert_eq!(fixture.pid(0, "prometheus"), prometheus, "it is adopted");

    next.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts Prometheus"]
async fn authorizes_reads_and_remote_write() {
    let fixture = Fixture::new().await;
    let collector = fixture.start(0);
    fixture.wait_for_series(0, "up").await;

    let base = format!("https://{}/api/v1", fixture.address(0));
    let status = async |subject: &str, method: &str, path: &str| {
        let method = method.parse().unwrap();
        let response = fixture
            .client(subject)
            .request(method, format!("{base}/{path}"))
            .send()
            .await;
        response.unwrap().status()
    };

    for path in [
        "labels",
        "label/dc/values",
        "series?match[]=up",
        "metadata",
        "rules",
        "alerts",
        "status/buildinfo",
    ] {
        assert_eq!(
            status("dc/b/control", "GET", path).await,
            StatusCode::OK,
            "{path}"
        );
    }

    assert_eq!(
        status("dc/b/control", "GET", "query?query=1%2B").await,
        StatusCode::BAD_REQUEST
    );
    assert_eq!(
        status("dc/b/control", "GET", "status/config").await,
        StatusCode::NOT_FOUND
    );

    for subject in [
        "operator/li",
        "dc/b/agent",
        "dc/b/gateway",
        "dc/b/telemetry",
    ] {
        assert_eq!(
            status(subject, "GET", "labels").await,
            StatusCode::FORBIDDEN,
            "{subject}"
        );
    }

    for subject in ["operator/li", "dc/b/agent", "dc/a/telemetry"] {
        assert_eq!(
            status(subject, "POST", "write").await,
            StatusCode::FORBIDDEN,
            "{subject}"
        );
    }

    // The 400 for an empty body proves that the request reached Prometheus.
    assert_eq!(
        status("dc/b/telemetry", "POST", "write").await,
        StatusCode::BAD_REQUEST
    );

    // Prometheus itself rejects platform certificates.
    let engine = fixture.address(0).to_string().replace(":7300", ":7301");
    let request = fixture
        .client("dc/a/telemetry")
        .get(format!("https://{engine}/api/v1/labels"))
        .send()
        .await;
    assert!(request.unwrap_err().is_connect());

    collector.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts Alertmanager"]
async fn lists_no_alerts_without_prometheus() {
    let fixture = Fixture::new().await;

    // Prometheus cannot start while a file is in the place of its storage directory.
    let storage = fixture.dir(0).join("telemetry/metrics");
    std::fs::create_dir_all(storage.parent().unwrap()).unwrap();
    std::fs::write(&storage, "").unwrap();
    let collector = fixture.start(0);

    let status = async |path: &str| {
        let url = format!("https://{}/api/v2/{path}", fixture.address(0));
        let response = fixture.client("control").get(url).send().await;
        response.ok().map(|response| response.status())
    };
    let succeeds = async |path: &str| status(path).await.filter(StatusCode::is_success);

    fixture
        .wait_for("the Alertmanager", async || succeeds("silences").await)
        .await;
    assert_eq!(
        status("alerts").await,
        Some(StatusCode::SERVICE_UNAVAILABLE)
    );

    std::fs::remove_file(&storage).unwrap();
    fixture
        .wait_for("the alerts", async || succeeds("alerts").await)
        .await;

    collector.stop().await;
}

/// Grafana's Prometheus data source uses both GET and form POST.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "full: waits for several scrapes"]
async fn supports_grafana_queries() {
    let fixture = Fixture::new().await;
    let collector = fixture.start(0);
    fixture.wait_for_series(0, "node_load1").await;

    let client = fixture.client("control");
    let base = format!("https://{}/api/v1", fixture.address(0));
    let query = async |method: &str, call: &str, form: &str| -> Option<Value> {
        let request = match method {
            "GET" => client.get(format!("{base}/{call}?{form}")),
            _ => client
                .post(format!("{base}/{call}"))
                .header("content-type", "application/x-www-form-urlencoded")
                .body(form.to_owned()),
        };
        let response: Value = request.send().await.ok()?.json().await.ok()?;

        (response["status"] == "success").then(|| response["data"].clone())
    };

    // Grafana's health check.
    let sum = fixture
        .wait_for("1+1", async || {
            query("POST", "query", "query=1%2B1&time=4").await
        })
        .await;
    assert_eq!(sum["result"][1], "2");

    let now = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap()
        .as_secs_f64();
    let time = format!("start={:.3}&end={now:.3}", now - 300.0);
    let some = format!("{time}&match%5B%5D=node_load1");
    let with_either = [
        ("query", "query=node_load1", "/result/0/value"),
        (
            "query_range",
            &format!("query=node_load1&step=15&{time}"),
            "/result/0/values/0",
        ),
        ("series", &some, "/0/dc"),
        ("labels", &some, "/0"),
    ];

    for (call, form, result) in with_either {
        for method in ["GET", "POST"] {
            let data = query(method, call, form).await;
            assert!(
                data.as_ref()
                    .is_some_and(|data| data.pointer(result).is_some()),
                "{method} {call}: {data:?}"
            );
        }
    }

    // No exemplars are stored, but the query succeeds.
    assert_eq!(
        query("POST", "query_exemplars", &format!("query=up&{time}")).await,
        Some(json!([]))
    );
    assert_eq!(
        query("GET", "label/dc/values", &some).await,
        Some(json!(["a"]))
    );

    for (call, result) in [
        ("metadata", "/node_load1/0/help"),
        ("rules", "/groups/0/rules"),
        ("status/buildinfo", "/version"),
    ] {
        let data = query("GET", call, "").await;
        assert!(
            data.as_ref()
                .is_some_and(|data| data.pointer(result).is_some()),
            "{call}: {data:?}"
        );
    }

    collector.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full: waits for several scrape intervals"]
async fn downsamples_long_term_metrics() {
    let fixture = Fixture::new().await;
    let collector = fixture.start(0);
    let two = async || {
        fixture
            .long_term_samples(0, "node_load1")
            .await
            .filter(|count| *count >= 2.0)
    };
    let retained = fixture.wait_for("two long-term samples", two).await;
    let all = fixture.query(0, "count_over_time(node_load1[1h])").await;
    let all: f64 = all[0]["value"][1].as_str().unwrap().parse().unwrap();
    assert!(retained < all, "{retained} of {all} samples");

    collector.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replicates_logs() {
    let fixture = Fixture::new().await;
    let a = fixture.start(0);
    let b = fixture.start(1);
    fixture.write_log(
        1,
        r#"{"timestamp":"2026-01-01T00:00:00Z","level":"WARN","message":"a weir is closed"}"#,
    );

    let url = |index| format!("https://{}/v1/logs?query=weir", fixture.address(index));
    let result = async || {
        let page: Value = fixture
            .client("control")
            .get(url(0))
            .send()
            .await
            .ok()?
            .json()
            .await
            .ok()?;
        page["lines"].as_array()?.first().cloned()
    };

    let line = fixture.wait_for("the line", result).await;
    assert_eq!(
        (&line["dc"], &line["process"]),
        (&json!("b"), &json!("shop")),
        "{line}"
    );

    // Agents may not read logs, and only collectors may write them.
    let rejected = fixture
        .client("dc/b/agent")
        .get(url(0))
        .send()
        .await
        .unwrap();
    assert_eq!(rejected.status(), StatusCode::FORBIDDEN);

    // A collector may send only its own logs.
    let rejected = fixture
        .client("dc/b/telemetry")
        .post(url(0))
        .json(&json!({"from": "c", "after": 0, "to": 1_i64 << 62, "lines": []}))
        .send()
        .await
        .unwrap();
    assert_eq!(rejected.status(), StatusCode::FORBIDDEN);

    let rejected = fixture
        .client("control")
        .post(url(0))
        .json(&json!({}))
        .send()
        .await
        .unwrap();
    assert_eq!(rejected.status(), StatusCode::FORBIDDEN);

    tokio::join!(a.stop(), b.stop());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts Prometheus"]
async fn replicates_silences() {
    let fixture = Fixture::new().await;
    let a = fixture.start(0);
    let b = fixture.start(1);
    let silence = json!({"matchers": [{"name": "alertname", "value": "DiskAlmostFull", "isRegex": false}], "startsAt": "2026-01-01T00:00:00Z",
        "endsAt": "2099-01-01T00:00:00Z", "createdBy": "li", "comment": "the new disk comes today"});
    let silences = |index| format!("https://{}/api/v2/silences", fixture.address(index));
    let create = async |subject: &str| {
        let sent = fixture
            .client(subject)
            .post(silences(0))
            .json(&silence)
            .send()
            .await;
        sent.map_or(StatusCode::SERVICE_UNAVAILABLE, |response| {
            response.status()
        })
    };

    fixture
        .wait_for("the Alertmanager", async || {
            (create("control").await == StatusCode::OK).then_some(())
        })
        .await;
    assert_eq!(create("dc/b/agent").await, StatusCode::FORBIDDEN);

    let silences_seen = async || {
        let silences_seen = fixture
            .client("control")
            .get(silences(1))
            .send()
            .await
            .ok()?;
        let silences_seen: Vec<Value> = silences_seen.json().await.ok()?;

        silences_seen
            .iter()
            .any(|silences_seen| silences_seen["comment"] == silence["comment"])
            .then_some(())
    };

    fixture
        .wait_for("the silence elsewhere", silences_seen)
        .await;

    let application = fixture.client("dc/a/application/shop");
    assert!(application.get(silences(0)).send().await.is_err());

    tokio::join!(a.stop(), b.stop());
}

/// Connects to the cluster port of the first collector, and returns a connection on which nothing was sent.
async fn join_cluster(
    fixture: &Fixture,
    subject: &str,
) -> Option<impl AsyncRead + AsyncWrite + Unpin + use<>> {
    let host = fixture.address(0).ip();
    let stream = TcpStream::connect((host, 7304)).await.ok()?;
    fixture.connector(subject).connect(host, stream).await.ok()
}

/// Whether Alertmanager itself answers a client with the identity `subject`.
async fn reaches_alertmanager(fixture: &Fixture, subject: &str) -> bool {
    // A little-endian length, and the protobuf message that opens a stream.
    const OPEN_STREAM: &[u8] = b"\x08\0\0\0\x0a\x06v0.1.0";
    // The type of memberlist's ping, and the MessagePack map `{"SeqNo": 1}`.
    const PING: &[u8] = b"\x00\x81\xa5SeqNo\x01";

    let Some(mut stream) = join_cluster(fixture, subject).await else {
        return false;
    };
    for message in [OPEN_STREAM, PING] {
        if stream.write_all(message).await.is_err() || stream.flush().await.is_err() {
            return false;
        }
    }
    stream.read_u8().await.is_ok()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts Alertmanager"]
async fn limits_alertmanager_cluster_to_current_collectors() {
    let fixture = Fixture::new().await;
    let a = fixture.start(0);
    let b = fixture.start(1);
    let admits = async |subject: &str| reaches_alertmanager(&fixture, subject).await.then_some(());
    fixture
        .wait_for("a collector's ping", async || {
            admits("dc/b/telemetry").await
        })
        .await;

    // The last identity has the right role, but its host is not a collector.
    for subject in [
        "dc/b/agent",
        "operator/li",
        "dc/a/application/shop",
        "dc/c/telemetry",
    ] {
        assert!(!reaches_alertmanager(&fixture, subject).await, "{subject}");
    }

    // Whether the trust anchors for the first Alertmanager's outgoing connections accept the second collector.
    let trusts_b = async || {
        let anchors = std::fs::read_to_string(fixture.dir(0).join("telemetry/peers-ca.pem"));
        let connector = Connector::anonymous(&anchors.unwrap()).unwrap();
        let stream = TcpStream::connect(fixture.address(1)).await.unwrap();
        connector
            .connect(fixture.address(1).ip(), stream)
            .await
            .is_ok()
    };
    assert!(trusts_b().await);

    // A removed collector loses its open connection, and both directions refuse new connections.
    let mut open = join_cluster(&fixture, "dc/b/telemetry").await.unwrap();
    fixture.remove_host(0, "b");
    assert!(open.read_u8().await.is_err());
    fixture
        .wait_for("new trust anchors", async || {
            (!trusts_b().await).then_some(())
        })
        .await;
    fixture
        .wait_for("the restart", async || admits("dc/a/telemetry").await)
        .await;
    assert!(!reaches_alertmanager(&fixture, "dc/b/telemetry").await);

    // After a crash, the relay has a new private CA, which Alertmanager must load.
    a.crash().await;
    let a = fixture.start(0);
    fixture
        .wait_for("the replacement", async || admits("dc/a/telemetry").await)
        .await;

    tokio::join!(a.stop(), b.stop());
}

/// A part of the warning about samples from the collector `b`, while `a` is the only control host.
const UNVERIFIED: &str = "metrics of b from b, which is not a control host";

/// A remote write request with one sample of `forged{dc="b"}`, and a staleness marker one millisecond later.
fn forged_request(time: Timestamp) -> Vec<u8> {
    const STALE_NAN: u64 = 0x7FF0_0000_0000_0002;

    let field = |key: u8, content: &[u8]| {
        let length = u8::try_from(content.len()).unwrap();
        [&[key, length], content].concat()
    };
    let label = |name: &[u8], value: &[u8]| {
        let content = [field(0x0A, name), field(0x12, value)].concat();
        field(0x0A, &content)
    };
    let sample = |bits: u64, time_ms: i64| {
        // Times of this century take six bytes as a varint.
        let mut varint =
            [0, 7, 14, 21, 28, 35].map(|shift| (time_ms >> shift).to_le_bytes()[0] | 0x80);
        varint[5] &= 0x7F;
        field(
            0x12,
            &[&[0x09][..], &bits.to_le_bytes(), &[0x10], &varint].concat(),
        )
    };

    let series = [
        label(b"__name__", b"forged"),
        label(b"dc", b"b"),
        sample(1.0_f64.to_bits(), time.as_millisecond()),
        sample(STALE_NAN, time.as_millisecond() + 1),
    ];
    let request = field(0x0A, &series.concat());
    snap::raw::Encoder::new().compress_vec(&request).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: waits for a scrape"]
async fn warns_of_unverified_samples_in_the_period_of_a_query() {
    let fixture = Fixture::new().await;
    fixture.edit_hosts(0, |hosts| hosts[0]["spec"]["control"] = json!(true));
    let trusted = fixture.start(0);
    fixture.wait_for_series(0, "up").await;

    let api = format!("https://{}/api/v1", fixture.address(0));
    let two_hours_ago = Timestamp::now() - SignedDuration::from_hours(2);
    let write = fixture
        .client("dc/b/telemetry")
        .post(format!("{api}/write"));
    let response = write.body(forged_request(two_hours_ago)).send().await;
    assert_eq!(response.unwrap().status(), StatusCode::NO_CONTENT);

    let stored = r#"count_over_time(forged{dujiang_collector="b"}[3h])"#;
    assert_eq!(fixture.query(0, stored).await.len(), 1);

    let then = two_hours_ago.as_second();
    let later = then + 3_600;
    let range = format!("start={}&end={}&step=60", then - 900, then + 900);
    for (request, is_warned) in [
        // The sample has only just arrived.
        ("query?query=up".to_owned(), true),
        (format!("query?query=sum(forged)&time={then}"), true),
        (format!("query_range?query=sum(forged)&{range}"), true),
        (format!("query?query=sum(forged)&time={later}"), false),
        (format!("query?query=rate(forged[30m])&time={later}"), false),
        (format!("query?query=rate(forged[2h])&time={later}"), true),
        (format!("query?query=forged offset 1h&time={later}"), true),
        (format!("query?query=forged @ {then}&time={later}"), true),
    ] {
        // A collector that is too slow to check says so, and is asked again.
        let warnings = async || {
            let response = fixture
                .client("control")
                .get(format!("{api}/{request}"))
                .send()
                .await
                .ok()?;
            let warnings = response.json::<Value>().await.ok()?["warnings"].to_string();
            (!warnings.contains("cannot check")).then_some(warnings)
        };
        let warnings = fixture.wait_for("a checked answer", warnings).await;
        assert_eq!(
            warnings.contains(UNVERIFIED),
            is_warned,
            "{request}: {warnings}"
        );
    }

    let multipart = fixture
        .client("control")
        .post(format!("{api}/query?query=up"));
    let multipart = multipart.header("content-type", "multipart/form-data; boundary=b");
    let response = multipart.body("--b--").send().await.unwrap();
    assert_eq!(response.status(), StatusCode::BAD_REQUEST);

    trusted.stop().await;
}

/// The host `a` is the only control host. `a2` is the standby collector of its data center, and is not started.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "full: waits for several scrape intervals"]
async fn limits_collectors_outside_control_hosts() {
    let fixture = Fixture::new().await;
    for index in [0, 1] {
        fixture.edit_hosts(index, |hosts| {
            let mut standby = hosts[0].clone();
            let address = standby["spec"]["address"].as_str().unwrap();
            standby["spec"]["address"] = json!(format!("{address}0"));
            standby["metadata"]["name"] = json!("a2");

            hosts[0]["spec"]["control"] = json!(true);
            hosts.push(standby);
        });
    }
    // Every notification thus comes from the untrusted collector.
    fixture.set_telemetry(0, "alerts", &json!({}));

    let trusted = fixture.start(0);
    let admits = async |subject: &str| reaches_alertmanager(&fixture, subject).await.then_some(());
    fixture
        .wait_for("the cluster", async || admits("dc/a/telemetry").await)
        .await;
    fixture.wait_for_series(0, "up").await;
    let untrusted = fixture.start(1);

    // Neither collector can plant silences or records of sent notifications.
    for subject in ["dc/b/telemetry", "dc/a/host/a2/telemetry"] {
        assert_eq!(admits(subject).await, None, "{subject}");
    }

    let warning = async || {
        let url = format!("https://{}/api/v1/query?query=up", fixture.address(0));
        let response = fixture.client("control").get(url).send().await.ok()?;
        let warnings = response.headers().get_all("warning");
        let mut texts = warnings.iter().filter_map(|value| value.to_str().ok());
        texts.any(|text| text.contains(UNVERIFIED)).then_some(())
    };
    fixture.wait_for("the warning", warning).await;
    fixture
        .wait_for_series(0, r#"node_load1{dc="b",dujiang_collector="b"}"#)
        .await;

    // A heartbeat is sent without delay, so a collector with receivers would have sent it by now.
    let heartbeat = r#"count_over_time(ALERTS{alertname="Heartbeat"}[5m]) >= 2"#;
    fixture.wait_for_series(1, heartbeat).await;
    assert_eq!(fixture.notification_count(), 0);

    let write_as_standby = async || {
        let url = format!("https://{}/api/v1/write", fixture.address(1));
        let request = fixture.client("dc/a/host/a2/telemetry").post(url);
        request.send().await.unwrap().status()
    };
    assert_eq!(write_as_standby().await, StatusCode::SERVICE_UNAVAILABLE);

    // Without the trusted collector, the others take over. The 400 is the response to the empty body.
    trusted.stop().await;
    fixture.wait_for_webhook("Heartbeat").await;
    let is_admitted = async || (write_as_standby().await == StatusCode::BAD_REQUEST).then_some(());
    fixture.wait_for("the standby's write", is_admitted).await;

    untrusted.stop().await;
}
