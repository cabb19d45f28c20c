//! The evidence of a drill, on a whole platform of real processes: written, signed, shown, checked by somebody else.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use dujiang_identity::testing::TestProvider;
use dujiang_testkit::cluster::{Cluster, DATA_CENTERS, PATIENCE};
use dujiang_testkit::credentials::{Credentials, token_request};
use dujiang_testkit::processes;
use dujiang_types::Kind;
use dujiang_types::drill::Drill;
use dujiang_types::operation::{OperationState, Work};
use nix::sys::signal::Signal;
use serde_json::Value;
use tokio::time::{Instant, sleep};

fn said(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

/// Runs a command that ends with this exit code; what it printed.
async fn expect(cluster: &Cluster, code: i32, args: &[&str]) -> String {
    let output = cluster.try_dujiang(args).await.unwrap();
    assert_eq!(output.status.code(), Some(code), "dujiang {args:?}: {}", said(&output));
    String::from_utf8(output.stdout).unwrap()
}

/// The same with what it said on stderr.
async fn expect_said(cluster: &Cluster, code: i32, args: &[&str]) -> String {
    let output = cluster.try_dujiang(args).await.unwrap();
    assert_eq!(output.status.code(), Some(code), "dujiang {args:?}: {}", said(&output));
    said(&output)
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn a_drill_leaves_evidence_that_somebody_else_can_check() {
    let cluster = Cluster::start().await.unwrap();
    cluster.whole().await.unwrap();
    let drill = ["drill", "moves", "unit-1", "--count", "1", "--rate", "60", "--accounts", "30"];
    let shown = expect(&cluster, 0, &drill).await;
    let page = shown.lines().find_map(|line| line.strip_prefix("evidence: ")).unwrap().to_owned();

    let list: Value =
        serde_json::from_str(&expect(&cluster, 0, &["evidence", "list", "-o", "json"]).await).unwrap();
    let items = list["items"].as_array().unwrap();
    let of = |kind: &str| {
        items.iter().find(|item| item["kind"] == kind).unwrap()["id"].as_str().unwrap().to_owned()
    };
    let (drill, moved) = (of("drill"), of("move"));
    let report: Value =
        serde_json::from_str(&expect(&cluster, 0, &["evidence", "show", &drill, "-o", "json"]).await)
            .unwrap();
    assert_eq!(report["operations"], serde_json::json!([moved]));
    let rules = report["rules"].as_array().unwrap();
    let room = rules.iter().find(|rule| rule["name"] == format!("{moved}: capacity")).unwrap();
    assert_eq!(room["holds"], true, "{rules:#?}");
    assert_eq!(report["books"]["violations"], 0);
    assert!(report["versions"][format!("postgresql@{}", DATA_CENTERS[0])].is_string(), "{report:#}");
    let unit = &report["units"][0];
    let whats: Vec<&str> =
        unit["timeline"].as_array().unwrap().iter().map(|moment| moment["what"].as_str().unwrap()).collect();
    for what in ["requested", "fenced", "decided", "promoted", "serving", "published", "first success"] {
        assert!(whats.contains(&what), "{what} is missing: {whats:?}");
    }
    assert!(unit["requests"]["held"].as_u64().unwrap() > 0, "{unit:#}");
    assert_eq!(unit["requests"]["failed"], 0);
    let shown = expect(&cluster, 0, &["evidence", "show", &moved]).await;
    assert!(shown.contains("first success") && shown.contains("requests were held"), "{shown}");

    let shown = expect(&cluster, 0, &["evidence", "verify"]).await;
    assert!(shown.contains("2 reports kept by the platform: valid"), "{shown}");
    let folder = cluster.data().parent().unwrap().join("audit");
    expect(&cluster, 0, &["evidence", "export", &text(&folder)]).await;
    let key = folder.join("key.pem");
    fs::write(&key, expect(&cluster, 0, &["evidence", "key"]).await).unwrap();

    // Somebody with the key and the files alone, no platform anywhere.
    let verify = |file: &Path| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dujiang"));
        command.args(["evidence", "verify", "--key"]).arg(&key).arg(file).env("DUJIANG_DATA", "/nonexistent");
        let output = command.output().unwrap();
        (output.status.code(), said(&output))
    };
    for file in
        [Path::new(&page), &folder.join(format!("{moved}.json")), &folder.join(format!("{drill}.html"))]
    {
        let (code, said) = verify(file);
        assert!(code == Some(0) && said.contains(": valid: "), "{said}");
    }
    let forged = folder.join("forged.html");
    fs::write(&forged, fs::read_to_string(&page).unwrap().replace("nothing lost", "nothing much lost"))
        .unwrap();
    let (code, said) = verify(&forged);
    assert!(code == Some(1) && said.contains("NOT VALID: the page was changed"), "{said}");
    let other = folder.join("other.json");
    let envelope = fs::read_to_string(folder.join(format!("{moved}.json"))).unwrap();
    let mut envelope: Value = serde_json::from_str(&envelope).unwrap();
    let drill: Value =
        serde_json::from_str(&fs::read_to_string(folder.join(format!("{drill}.json"))).unwrap()).unwrap();
    envelope["payload"] = drill["payload"].clone();
    fs::write(&other, envelope.to_string()).unwrap();
    let (code, said) = verify(&other);
    assert!(code == Some(1) && said.contains("NOT VALID: the signature"), "{said}");
    fs::remove_dir_all(folder).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn a_drill_in_production_begins_when_somebody_else_has_approved_it() {
    let cluster = Cluster::prepare().unwrap();
    let manifest = fs::read_to_string(cluster.manifest()).unwrap();
    let provider = TestProvider::start().await;
    let token = text(&cluster.data().with_file_name("token"));
    fs::write(&token, provider.issuer.issue("core", &token_request()).unwrap()).unwrap();
    let auth = serde_json::json!({"issuer": provider.url, "audience": "core",
        "report_token_file": token, "drill_token_file": token});
    let manifest = manifest.replace("port: 9000", &format!("port: 9000\n    auth: {auth}"));
    fs::write(cluster.manifest(), format!("production: true\n{manifest}")).unwrap();
    cluster.up().await.unwrap();
    cluster.whole().await.unwrap();
    // Everything below relies on the cached keys.
    drop(provider);
    expect(&cluster, 0, &["books"]).await;
    let denied = cluster.dujiang(&["app-token", "bank", "--subject", "li"]).await.unwrap_err();
    assert!(denied.to_string().contains("only accepts tokens from"), "{denied}");
    let platform_key = Credentials::open(cluster.data(), "core", None).unwrap();
    let url = format!("{}/v1/customers/li", cluster.platform().unwrap().gateways[0].url);
    let request =
        platform_key.http_client().unwrap().build().unwrap().get(url).bearer_auth(platform_key.token());
    assert_eq!(request.send().await.unwrap().status(), 401);
    let li = text(&cluster.data().with_file_name("li.pem"));
    expect(&cluster, 0, &["operator", "create", "li", "--out", &li]).await;
    let refused = expect_said(&cluster, 3, &["drill", "region-loss", "chengdu"]).await;
    assert!(refused.contains("loses payments"), "{refused}");

    let (home, unit) = (DATA_CENTERS[0].parse().unwrap(), "unit-1".parse().unwrap());
    let primary = || cluster.postmaster(&home, &unit).unwrap().map(|process| process.pid);
    let before = primary();
    let approving = async {
        let deadline = Instant::now() + PATIENCE;
        let name = loop {
            let operations = expect(&cluster, 0, &["operations", "-o", "json"]).await;
            let operations: Vec<Value> = serde_json::from_str(&operations).unwrap();
            let asked = operations.iter().find(|operation| operation["spec"]["work"]["name"] == "drill");
            if let Some(asked) = asked {
                break asked["name"].as_str().unwrap().to_owned();
            }
            assert!(Instant::now() < deadline, "nobody is asked");
        };
        let own = expect_said(&cluster, 3, &["approve", &name, "--yes"]).await;
        assert!(own.contains("another operator has to approve it"), "{own}");
        assert_eq!(primary(), before, "nothing is broken yet");
        expect(&cluster, 0, &["approve", &name, "--yes", "--identity", &li]).await;
        name
    };
    let drill = ["drill", "primary-crash", "unit-1", "--rate", "60", "--accounts", "30", "-o", "json"];
    let (said, name) = tokio::join!(expect_said(&cluster, 0, &drill), approving);
    assert!(said.contains(&format!("dujiang approve {name}")), "{said}");
    assert_ne!(primary(), before);
    let list: Value =
        serde_json::from_str(&expect(&cluster, 0, &["evidence", "list", "-o", "json"]).await).unwrap();
    let drill = list["items"].as_array().unwrap().iter().find(|item| item["kind"] == "drill").unwrap();
    let shown = ["evidence", "show", drill["id"].as_str().unwrap(), "-o", "json"];
    let report: Value = serde_json::from_str(&expect(&cluster, 0, &shown).await).unwrap();
    assert_eq!(report["approved_by"], serde_json::json!(["li"]));
}

/// What a drill broke is mended at once when it is told to stop, and no further step of the plan is begun.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn a_plan_that_is_stopped_leaves_nothing_broken() {
    let cluster = Cluster::start().await.unwrap();
    cluster.whole().await.unwrap();
    let plan = cluster.data().parent().unwrap().join("plan.yaml");
    let lost = DATA_CENTERS[1];
    let steps = format!("  - dc-loss: {lost}\n    off: 10m\n  - moves: unit-1\n");
    fs::write(&plan, format!("name: q\nload: {{ rate: 60, accounts: 30 }}\nsteps:\n{steps}")).unwrap();
    let path = text(&plan);
    let carried_out = ["drill", "plan", &path, "-o", "json"];
    let off = cluster.data().join("run/power-off").join(lost);
    let stopping = async {
        let deadline = Instant::now() + PATIENCE;
        while !off.exists() {
            assert!(Instant::now() < deadline, "nothing is broken");
            sleep(Duration::from_millis(50)).await;
        }
        let refused = expect_said(&cluster, 3, &["drill", "moves", "unit-1"]).await;
        assert!(refused.contains("a drill runs already"), "{refused}");
        expect(&cluster, 0, &["drill", "stop"]).await;
    };
    let (said, ()) = tokio::join!(expect(&cluster, 1, &carried_out), stopping);
    let said: Value = serde_json::from_str(&said).unwrap();
    let outcomes: Vec<&str> =
        said["steps"].as_array().unwrap().iter().map(|step| step["outcome"].as_str().unwrap()).collect();
    assert_eq!(outcomes, ["failed", "not begun"], "{said:#}");
    assert!(said["steps"][0]["why"].as_str().unwrap().contains("stopped before its time"), "{said:#}");
    assert!(!off.exists());
    cluster.whole().await.unwrap();
    assert!(expect_said(&cluster, 1, &["drill", "stop"]).await.contains("no drill runs"));

    // Stopped while the load warms up, a drill breaks nothing.
    let drill = ["drill", "dc-loss", lost, "--rate", "60", "--accounts", "30"];
    let stopping = async {
        let deadline = Instant::now() + PATIENCE;
        while !cluster.try_dujiang(&["drill", "stop"]).await.unwrap().status.success() {
            assert!(Instant::now() < deadline, "no drill begins");
        }
    };
    let (said, ()) = tokio::join!(expect_said(&cluster, 1, &drill), stopping);
    assert!(said.contains("before anything was broken") && !said.contains("killing"), "{said}");
    fs::remove_file(plan).unwrap();
    what_nobody_carries_out_any_more_is_mended(&cluster, lost, &off).await;
}

/// Asks for a drill as the console does, and kills the process that the supervisor has carry it out.
async fn what_nobody_carries_out_any_more_is_mended(cluster: &Cluster, lost: &str, off: &Path) {
    let drill =
        Drill { kind: Kind::DataCenter, object: lost.to_owned(), moves: None, seconds: 600, rate: 60 };
    let control = cluster.control().unwrap();
    let asked = control.ask_for(Work::Drill(drill)).await.unwrap().name;
    let deadline = Instant::now() + PATIENCE;
    while !off.exists() {
        assert!(Instant::now() < deadline, "nobody carries it out: {:?}", control.operation(&asked).await);
        sleep(Duration::from_millis(50)).await;
    }
    // No instance of an application is outside the data centers.
    let outside = cluster.processes(&processes::Kind::Application, None).unwrap();
    for process in outside.iter().filter(|process| process.dc.is_none()) {
        process.signal(Signal::SIGKILL).unwrap();
    }
    let ended = loop {
        let operation = control.operation(&asked).await.unwrap();
        if operation.status.state == OperationState::Failed {
            break operation;
        }
        assert!(Instant::now() < deadline, "{operation:?}");
        sleep(Duration::from_millis(50)).await;
    };
    assert_eq!(ended.status.steps.last().unwrap().name, "interrupted", "{ended:?}");
    assert!(!off.exists());
    cluster.whole().await.unwrap();
}
