//! The API does what its document says, whatever it is sent: requests are made up from the document, for every call that is in it.

use std::collections::BTreeMap;
use std::future::IntoFuture as _;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use axum::http::Uri;
use axum::{Json, Router};
use dujiang_identity::Identity;
use dujiang_observe::{Options, PAST_EVERY};
use dujiang_types::platform::DataCenterSpec;
use jiff::{SignedDuration, Timestamp};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::process::Command;

use crate::browser::at_work;
use crate::plane::{DEADLINE, Plane, application, data_center, unit};

/// What must hold of every answer: no 500, and status, media type and body are what the document says.
const CHECKS: &str =
    "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance";
/// Which real things there are among what is made up, and who asks for what.
const SETTINGS: &str = include_str!("made_up.toml");
/// Who asks, by the file of their identity.
const CALLERS: [(&str, &str); 4] = [
    ("operator.pem", "operator/li"),
    ("agent.pem", "dc/a/agent"),
    ("gateway.pem", "dc/a/gateway"),
    ("joiner.pem", "dc/a/joiner/t-1"),
];

/// Put there by `scripts/install-deps test`.
fn schemathesis() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../target/tools/bin/schemathesis")
}

async fn post(plane: &Plane, path: &str, body: &Value) -> Value {
    let answer = plane.request(Method::POST, path).json(body).send().await.unwrap();
    answer.json().await.unwrap()
}

/// A platform with something of everything; gives what was named only when it was made.
async fn something_of_everything(plane: &mut Plane) -> Vec<(&'static str, Value)> {
    // Addresses of this process alone: there is somebody at them.
    let pid = std::process::id();
    let mut a = data_center(11);
    a["spec"]["network"] = format!("127.{}.{}.0/24", 92 + pid / 128 % 8, pid % 128).into();
    a["spec"]["gateway"]["plain_http"] = true.into();
    for (name, site) in [("a", a), ("b", data_center(12)), ("c", data_center(13))] {
        plane.put(&format!("/v1/datacenters/{name}"), &site).await;
    }
    let mut spare = application();
    spare["spec"]["port"] = 9_100.into();
    plane.put("/v1/applications/bank", &application()).await;
    plane.put("/v1/applications/spare", &spare).await;
    plane.until_the_bank_is_known().await;
    plane.put("/v1/units/unit-1", &unit("0-16383", 5401, "zero")).await;
    let drill = json!({"format": "dujiang-evidence/1", "id": "drill-1", "platform": "mine", "kind": "drill", "subject": "loss of a",
        "outcome": "succeeded", "conclusion": "", "began": "2026-01-01T00:00:00Z", "ended": "2026-01-01T00:01:00Z",
        "written": "2026-01-01T00:01:00Z", "units": [], "versions": {}});
    post(plane, "/v1/evidence", &drill).await;
    plane.get("/v1/evidence/drill-1").await;
    for program in ["li", "spare"] {
        plane.put(&format!("/v1/users/{program}"), &json!({"roles": ["operator"], "service": true})).await;
    }
    let token = post(plane, "/v1/users/li/tokens", &json!({"ttl_s": 600})).await;
    // From the first approver on it takes two to make a user.
    let workbench = plane.open_workbench().await;
    at_work(plane, workbench, "zhou", &["approver"]).await;
    let asked = plane.put("/v1/users/wang", &json!({"roles": ["operator"]})).await;
    let examine = json!({"unit": "unit-1", "dc": "b", "trial": false});
    let examination = post(plane, "/v1/examinations", &examine).await;
    let names = vec![
        ("@token", token["token"]["id"].clone()),
        ("@operation", asked["name"].clone()),
        ("@examination", examination["id"].clone()),
    ];
    assert!(names.iter().all(|(_, name)| name.is_string()), "{names:?}");
    names
}

/// A bank that says what it was asked, where its data center's gateway should be.
async fn bank(site: &DataCenterSpec) {
    let listener = TcpListener::bind(site.gateway_address()).await.unwrap();
    let echo = Router::new().fallback(|uri: Uri| async move { Json(json!({"asked": uri.to_string()})) });
    tokio::spawn(axum::serve(listener, echo).into_future());
}

/// What the data center's observer is started with: a real one, with a Prometheus and an Alertmanager.
async fn observer(plane: &Plane, data: &Path, site: &DataCenterSpec) -> Options {
    let folder = data.join("dc/a");
    std::fs::create_dir_all(&folder).unwrap();
    let known =
        json!({"data_centers": [plane.get("/v1/datacenters/a").await], "applications": [], "units": []});
    std::fs::write(folder.join("known.json"), known.to_string()).unwrap();
    let identity_file = data.join("observer.pem");
    let name = plane.ca.name("dc/a/observer");
    plane.ca.authority().issue(&name, &[site.main_host()]).unwrap().write(&identity_file).unwrap();
    Options {
        dc: name.dc().unwrap().clone(),
        data: data.to_owned(),
        identity: Identity::from_file(&identity_file).unwrap(),
        identity_file,
        control: vec![plane.address()],
        members: BTreeMap::new(),
        listen: site.observer_address(),
        past_every: PAST_EVERY,
    }
}

/// Silences an alert once Prometheus and Alertmanager answer, and gives the silence's name; nothing if they never do.
async fn silence(plane: &Plane) -> Option<Value> {
    let silence = json!({"matchers": [{"name": "alertname", "value": "DiskFull", "isRegex": false}],
        "startsAt": Timestamp::now(), "endsAt": Timestamp::now() + SignedDuration::from_hours(1),
        "comment": "the new disk comes today"});
    let began = Instant::now();
    while began.elapsed() < DEADLINE {
        let figures = plane.request(Method::GET, "/api/v1/labels").send().await.ok()?;
        let made = post(plane, "/api/v2/silences", &silence).await;
        if figures.status().is_success() && made["silenceID"].is_string() {
            return Some(made["silenceID"].clone());
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    None
}

async fn try_everything(plane: &Plane, folder: &Path, names: &[(&str, Value)]) -> std::io::Result<Output> {
    let name = |text: String, (name, value): &(&str, Value)| text.replace(name, value.as_str().unwrap_or(""));
    std::fs::write(folder.join("schemathesis.toml"), names.iter().fold(SETTINGS.to_owned(), name))?;
    let mut command = Command::new(schemathesis());
    command.current_dir(folder).args(["run", &plane.url("/openapi.json"), "--url", &plane.url("")]);
    command.args(["--phases", "examples,coverage,fuzzing", "--max-examples", "3", "--seed", "1"]);
    // One worker: Python 3.11 breaks off when two threads parse source at once, which the tool does to describe its cases.
    command.args(["--no-shrink", "--workers", "1", "--checks", CHECKS]);
    command.stdin(Stdio::null()).kill_on_drop(true).output().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full: API fuzzing with Schemathesis"]
async fn nothing_made_up_from_the_document_is_a_defect() {
    let mut plane = Plane::start().await;
    let folder = tempfile::tempdir().unwrap();
    for (file, who) in CALLERS {
        let identity = plane.ca.authority().issue(&plane.ca.name(who), &[]).unwrap();
        identity.write(&folder.path().join(file)).unwrap();
    }
    let mut names = something_of_everything(&mut plane).await;
    let site = plane.get("/v1/datacenters/a").await["spec"].take();
    let site: DataCenterSpec = serde_json::from_value(site).unwrap();
    bank(&site).await;
    let observer = observer(&plane, folder.path(), &site).await;
    let mut run = None;
    // When this is over the observer ends in order, and what it runs with it.
    let tried = async {
        names.extend(silence(&plane).await.map(|id| ("@silence", id)));
        run = Some(try_everything(&plane, folder.path(), &names).await);
    };
    dujiang_observe::run(observer, tried).await.unwrap();
    let run = run.unwrap().expect("schemathesis is installed by scripts/install-deps test");
    let told = String::from_utf8_lossy(&run.stdout);
    assert!(
        run.status.success() && told.contains("Test cases:"),
        "{told}{}",
        String::from_utf8_lossy(&run.stderr)
    );
}
