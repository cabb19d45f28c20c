//! Tests the delivery of notifications to a webhook with credentials and a template, and to a mail server.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::sync::{Arc, Mutex};

use axum::http::{HeaderMap, Uri};
use axum::routing::post;
use axum::{Json, Router};
use dujiang_api::telemetry::alerting::CREDENTIALS_DIR;
use reqwest::StatusCode;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::fixture::Fixture;

type Requests = Arc<Mutex<Vec<(Uri, HeaderMap, Value)>>>;

/// Starts a chat robot that rejects its first request as a real one does: with status 200 and an `errcode`.
async fn start_robot() -> (String, Requests) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/send", listener.local_addr().unwrap());
    let requests = Requests::default();

    let received = Arc::clone(&requests);
    let handler = async move |uri: Uri, headers: HeaderMap, Json(body): Json<Value>| {
        let mut received = received.lock().unwrap();
        received.push((uri, headers, body));
        Json(json!({"errcode": if received.len() == 1 { 45009 } else { 0 }}))
    };
    tokio::spawn(async {
        axum::serve(listener, Router::new().route("/send", post(handler))).await
    });

    (url, requests)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts Prometheus"]
async fn delivers_with_credentials_and_template_and_retries() {
    let fixture = Fixture::new().await;
    let (url, requests) = start_robot().await;

    let credentials = fixture.dir(0).join(CREDENTIALS_DIR);
    fs::create_dir(&credentials).unwrap();
    for (file, content) in [
        ("url", format!("{url}?access_token=planted\n")),
        ("authorization", "Bearer planted\n".to_owned()),
        ("secret", "planted\n".to_owned()),
    ] {
        fs::write(credentials.join(file), content).unwrap();
    }

    let template = r#"{"msgtype": "text", "text": {"content": "[${status}] ${alertname}: ${summary}\n${runbook}"}}"#;
    let robot = json!({"severities": ["heartbeat"], "url_file": "url", "authorization_file": "authorization",
        "dingtalk_secret_file": "secret", "template": template});
    fixture.set_telemetry(0, "receivers", &json!({"robot": robot}));

    // Alertmanager would deliver nothing if it rejected the options for SMTP authentication.
    let mail = json!({"server": "127.0.0.1:1", "from": "a@shop.example", "username": "a", "password_file": "secret"});
    fixture.set_telemetry(0, "mail", &mail);
    let collector = fixture.start(0);

    let second = async || requests.lock().unwrap().get(1).cloned();
    let (uri, headers, body) = fixture.wait_for("a second request", second).await;
    let query = uri.query().unwrap();
    assert!(
        query.starts_with("access_token=planted&timestamp=") && query.contains("&sign="),
        "{query}"
    );
    assert_eq!(headers["authorization"], "Bearer planted");
    assert_eq!(
        body["text"]["content"],
        "[firing] Heartbeat: The alerting pipeline is working\ndocs/runbooks/monitoring.md#heartbeat"
    );

    let config = fs::read_to_string(fixture.dir(0).join("telemetry/alertmanager.yml")).unwrap();
    assert!(!config.contains("planted"), "{config}");
    assert_eq!(fs::metadata(&credentials).unwrap().mode() & 0o777, 0o700);

    // Only the collector's own Alertmanager may send through it.
    let relay = format!("https://{}/v1/receivers/robot", fixture.address(0));
    let send = async |subject: &str| {
        let request = fixture.client(subject).post(&relay).json(&json!({}));
        request.send().await.unwrap().status()
    };
    for subject in ["dc/b/telemetry", "dc/a/agent", "operator/li"] {
        assert_eq!(send(subject).await, StatusCode::FORBIDDEN, "{subject}");
    }

    // The robot's rejection is a failure, which makes Alertmanager retry.
    requests.lock().unwrap().clear();
    assert_eq!(send("dc/a/telemetry").await, StatusCode::BAD_GATEWAY);

    collector.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full: needs root to listen on port 465"]
async fn delivers_mail_to_the_port_of_implicit_tls() {
    let fixture = Fixture::new().await;
    fixture.use_implicit_tls_for_mail(0).await;
    fixture.set_telemetry(0, "alerts", &json!({"heartbeat": "mailto:li@shop.example"}));
    let collector = fixture.start(0);

    let transcript = fixture.wait_for_email("Heartbeat").await;
    assert!(
        transcript.contains("RCPT TO:<li@shop.example>"),
        "{transcript}"
    );
    collector.stop().await;
}
