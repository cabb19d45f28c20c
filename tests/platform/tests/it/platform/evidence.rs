//! Tests drill approval, cancellation and signed evidence on a complete platform.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use dujiang_api::operation::drill::{Drill, DrillTarget};
use dujiang_local::processes;
use dujiang_pki::KeyStore;
use dujiang_pki::testing::TestProvider;
use dujiang_platform::cluster::{Cluster, DATA_CENTERS, TIMEOUT};
use dujiang_types::hooks::TokenSpec;
use nix::sys::signal::Signal;
use serde_json::Value;
use tokio::time::{Instant, sleep};

fn printed(output: &Output) -> String {
    format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    )
}

/// Runs a command, asserts its exit code and returns its standard output.
async fn expect(cluster: &Cluster, code: i32, args: &[&str]) -> String {
    let output = cluster.try_dujiang(args).await.unwrap();
    assert_eq!(
        output.status.code(),
        Some(code),
        "dujiang {args:?}: {}",
        printed(&output)
    );

    String::from_utf8(output.stdout).unwrap()
}

/// Like `expect`, but includes standard error.
async fn expect_printed(cluster: &Cluster, code: i32, args: &[&str]) -> String {
    let output = cluster.try_dujiang(args).await.unwrap();
    assert_eq!(
        output.status.code(),
        Some(code),
        "dujiang {args:?}: {}",
        printed(&output)
    );

    printed(&output)
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
async fn drill_evidence_verifies_offline() {
    let cluster = Cluster::start().await.unwrap();
    cluster.wait_healthy().await.unwrap();
    let drill = [
        "drill", "moves", "unit-1", "--count", "1", "--rate", "60", "--keys", "30",
    ];
    let stdout = expect(&cluster, 0, &drill).await;
    let page = stdout
        .lines()
        .find_map(|line| line.strip_prefix("evidence: "))
        .unwrap()
        .to_owned();

    let list: Value =
        serde_json::from_str(&expect(&cluster, 0, &["evidence", "list", "-o", "json"]).await)
            .unwrap();
    let items = list["items"].as_array().unwrap();
    let of = |kind: &str| {
        items.iter().find(|item| item["kind"] == kind).unwrap()["id"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    let drill = of("drill");
    let moved = of("move");
    let report: Value = serde_json::from_str(
        &expect(&cluster, 0, &["evidence", "show", &drill, "-o", "json"]).await,
    )
    .unwrap();
    assert_eq!(report["operations"], serde_json::json!([moved]));
    let rules = report["rules"].as_array().unwrap();
    let capacity = rules
        .iter()
        .find(|rule| rule["name"] == format!("{moved}: capacity"))
        .unwrap();
    assert_eq!(capacity["holds"], true, "{rules:#?}");
    assert_eq!(report["verification"]["violations"], 0);
    assert!(
        report["versions"][format!("postgresql@{}", DATA_CENTERS[0])].is_string(),
        "{report:#}"
    );
    let unit = &report["units"][0];
    let events: Vec<&str> = unit["timeline"]
        .as_array()
        .unwrap()
        .iter()
        .map(|entry| entry["name"].as_str().unwrap())
        .collect();
    for event in [
        "requested",
        "fenced",
        "decided",
        "promoted",
        "serving",
        "published",
        "first success",
    ] {
        assert!(events.contains(&event), "{event} is missing: {events:?}");
    }
    assert!(unit["requests"]["held"].as_u64().unwrap() > 0, "{unit:#}");
    assert_eq!(unit["requests"]["failed"], 0);
    let stdout = expect(&cluster, 0, &["evidence", "show", &moved]).await;
    assert!(
        stdout.contains("first success") && stdout.contains("requests were held"),
        "{stdout}"
    );

    let stdout = expect(&cluster, 0, &["evidence", "verify"]).await;
    assert!(stdout.contains("2 stored reports: valid"), "{stdout}");
    let dir = cluster.data().parent().unwrap().join("audit");
    expect(&cluster, 0, &["evidence", "export", &text(&dir)]).await;
    let key = dir.join("key.pem");
    fs::write(&key, expect(&cluster, 0, &["evidence", "key"]).await).unwrap();

    // An auditor needs only the public key and the files.
    let verify = |file: &Path| {
        let mut command = Command::new(cluster.binary("dujiang"));
        command
            .args(["evidence", "verify", "--key"])
            .arg(&key)
            .arg(file)
            .env("DUJIANG_DATA", "/nonexistent");

        let output = command.output().unwrap();
        (output.status.code(), printed(&output))
    };
    for file in [
        Path::new(&page),
        &dir.join(format!("{moved}.json")),
        &dir.join(format!("{drill}.html")),
    ] {
        let (code, output_text) = verify(file);
        assert!(
            code == Some(0) && output_text.contains(": valid: "),
            "{output_text}"
        );
    }
    let forged = dir.join("forged.html");
    fs::write(
        &forged,
        fs::read_to_string(&page)
            .unwrap()
            .replace("nothing lost", "nothing much lost"),
    )
    .unwrap();
    let (code, output_text) = verify(&forged);
    assert!(
        code == Some(1) && output_text.contains("NOT VALID: the page was changed"),
        "{output_text}"
    );
    let other = dir.join("other.json");
    let envelope = fs::read_to_string(dir.join(format!("{moved}.json"))).unwrap();
    let mut envelope: Value = serde_json::from_str(&envelope).unwrap();
    let drill: Value =
        serde_json::from_str(&fs::read_to_string(dir.join(format!("{drill}.json"))).unwrap())
            .unwrap();
    envelope["payload"] = drill["payload"].clone();
    fs::write(&other, envelope.to_string()).unwrap();
    let (code, output_text) = verify(&other);
    assert!(
        code == Some(1) && output_text.contains("NOT VALID: the signature"),
        "{output_text}"
    );
    fs::remove_dir_all(dir).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root, because production runs only isolated programs"]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
async fn production_drill_requires_approval() {
    let cluster = Cluster::prepare().unwrap();
    let documents = cluster.manifest_documents().unwrap();
    let bank = documents
        .iter()
        .find(|document| document["kind"] == "Application")
        .unwrap();
    let spec: TokenSpec = serde_json::from_value(bank["spec"]["hooks"]["token"].clone()).unwrap();
    let token_request = spec.request("dujiang-load");
    let provider = TestProvider::start().await;
    let token = text(&cluster.data().with_file_name("token"));
    dujiang_service::files::write_credential(
        &token,
        provider.issuer.issue("core", &token_request).unwrap(),
    )
    .unwrap();
    let auth = serde_json::json!({"issuer": provider.url, "audience": "core",
        "report_token_file": token, "drill_token_file": token});
    cluster
        .edit_manifest("Application", "bank", serde_json::json!({"auth": auth}))
        .unwrap();
    cluster
        .edit_settings(serde_json::json!({"production": true}))
        .unwrap();
    let low_latency = serde_json::json!({"failure_domain": "datacenter"});
    cluster
        .edit_manifest("Unit", "unit-1", low_latency)
        .unwrap();
    cluster.up().await.unwrap();
    cluster.wait_healthy().await.unwrap();
    // Everything below relies on the cached keys.
    drop(provider);
    expect(&cluster, 0, &["report", "bank", "trial-balance"]).await;
    let denied = cluster
        .dujiang(&["app-token", "bank", "--subject", "li"])
        .await
        .unwrap_err();
    assert!(
        denied.to_string().contains("only accepts tokens from"),
        "{denied}"
    );
    let platform_token = KeyStore::open(cluster.data())
        .and_then(|keys| keys.current().token_issuer())
        .unwrap()
        .issue("core", &token_request)
        .unwrap();
    let url = format!(
        "{}/v1/customers/li",
        cluster.environment().unwrap().gateways[0].url
    );
    let request = cluster
        .environment()
        .unwrap()
        .credentials
        .http_client()
        .unwrap()
        .build()
        .unwrap()
        .get(url)
        .bearer_auth(platform_token);
    assert_eq!(request.send().await.unwrap().status(), 401);
    let li = text(&cluster.data().with_file_name("li.pem"));
    expect(&cluster, 0, &["operator", "create", "li", "--out", &li]).await;
    let rejected = expect_printed(&cluster, 3, &["drill", "region-loss", "chengdu"]).await;
    assert!(rejected.contains("loses acknowledged writes"), "{rejected}");

    let home = DATA_CENTERS[0].parse().unwrap();
    let unit = "unit-1".parse().unwrap();
    let primary = || {
        cluster
            .postmaster(&home, &unit)
            .unwrap()
            .map(|process| process.pid)
    };
    let before = primary();
    let approving = async {
        let deadline = Instant::now() + TIMEOUT;
        let name = loop {
            let operations = expect(&cluster, 0, &["get", "operations", "-o", "json"]).await;
            let operations: Vec<Value> = serde_json::from_str(&operations).unwrap();
            let requested = operations
                .iter()
                .find(|operation| operation["spec"]["type"] == "drill");
            if let Some(requested) = requested {
                break requested["metadata"]["name"].as_str().unwrap().to_owned();
            }

            assert!(Instant::now() < deadline, "no drill was requested");
        };

        let self_approval = expect_printed(&cluster, 3, &["approve", &name, "--yes"]).await;
        assert!(
            self_approval.contains("another operator must approve it"),
            "{self_approval}"
        );
        assert_eq!(primary(), before, "no fault is injected before approval");

        expect(&cluster, 0, &["approve", &name, "--yes", "--identity", &li]).await;
        name
    };
    let drill = [
        "drill",
        "primary-crash",
        "unit-1",
        "--rate",
        "60",
        "--keys",
        "30",
        "-o",
        "json",
    ];
    let (output_text, name) = tokio::join!(expect_printed(&cluster, 0, &drill), approving);
    assert!(
        output_text.contains(&format!("dujiang approve {name}")),
        "{output_text}"
    );
    assert_ne!(primary(), before);
    let list: Value =
        serde_json::from_str(&expect(&cluster, 0, &["evidence", "list", "-o", "json"]).await)
            .unwrap();
    let drill = list["items"]
        .as_array()
        .unwrap()
        .iter()
        .find(|item| item["kind"] == "drill")
        .unwrap();
    let stdout = [
        "evidence",
        "show",
        drill["id"].as_str().unwrap(),
        "-o",
        "json",
    ];
    let report: Value = serde_json::from_str(&expect(&cluster, 0, &stdout).await).unwrap();
    assert_eq!(report["approved_by"], serde_json::json!(["li"]));
}

/// Stopping a plan heals the injected fault immediately and skips the remaining steps.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn stopped_plan_heals_faults() {
    let cluster = Cluster::start().await.unwrap();
    cluster.wait_healthy().await.unwrap();
    let plan = cluster.data().parent().unwrap().join("plan.yaml");
    let lost = DATA_CENTERS[1];
    let steps = format!("  - dc-loss: {lost}\n    outage: 10m\n  - moves: unit-1\n");
    fs::write(
        &plan,
        format!("name: q\nload: {{ rate: 60, keys: 30 }}\nsteps:\n{steps}"),
    )
    .unwrap();
    let path = text(&plan);
    let run_plan = ["drill", "plan", &path, "-o", "json"];
    let off = cluster.data().join("run/power-off").join(lost);
    let stopping = async {
        let deadline = Instant::now() + TIMEOUT;
        while !off.exists() {
            assert!(Instant::now() < deadline, "the fault was not injected");
            sleep(Duration::from_millis(50)).await;
        }

        let rejected = expect_printed(&cluster, 3, &["drill", "moves", "unit-1"]).await;
        assert!(
            rejected.contains("a drill is already running"),
            "{rejected}"
        );

        expect(&cluster, 0, &["drill", "stop"]).await;
    };
    let (output_text, ()) = tokio::join!(expect(&cluster, 1, &run_plan), stopping);
    let output_text: Value = serde_json::from_str(&output_text).unwrap();
    let outcomes: Vec<&str> = output_text["steps"]
        .as_array()
        .unwrap()
        .iter()
        .map(|step| step["outcome"].as_str().unwrap())
        .collect();
    assert_eq!(outcomes, ["failed", "skipped"], "{output_text:#}");
    assert!(
        output_text["steps"][0]["reason"]
            .as_str()
            .unwrap()
            .contains("was cancelled"),
        "{output_text:#}"
    );
    assert!(!off.exists());
    cluster.wait_healthy().await.unwrap();
    assert!(
        expect_printed(&cluster, 1, &["drill", "stop"])
            .await
            .contains("no drill is running")
    );

    // A drill that is stopped during warm-up injects no fault.
    let drill = ["drill", "dc-loss", lost, "--rate", "60", "--keys", "30"];
    let stopping = async {
        let deadline = Instant::now() + TIMEOUT;
        while !cluster
            .try_dujiang(&["drill", "stop"])
            .await
            .unwrap()
            .status
            .success()
        {
            assert!(Instant::now() < deadline, "the drill does not start");
        }
    };
    let (output_text, ()) = tokio::join!(expect_printed(&cluster, 1, &drill), stopping);
    assert!(
        output_text.contains("before the fault was injected") && !output_text.contains("killing"),
        "{output_text}"
    );
    fs::remove_file(plan).unwrap();
    assert_orphaned_drill_is_healed(&cluster, lost, &off).await;
}

/// Requests a drill through the API and kills the process that executes it.
async fn assert_orphaned_drill_is_healed(cluster: &Cluster, lost: &str, off: &Path) {
    let drill = Drill {
        kind: DrillTarget::DataCenter,
        object: lost.to_owned(),
        moves: None,
        seconds: 600,
        rate: 60,
        attended: false,
    };
    let control = cluster.control().unwrap();
    let requested = control.submit(&drill).await.unwrap().metadata.name;
    let deadline = Instant::now() + TIMEOUT;

    while !off.exists() {
        assert!(
            Instant::now() < deadline,
            "the drill was not executed: {:?}",
            control.operation(&requested).await
        );
        sleep(Duration::from_millis(50)).await;
    }

    // The drill and its workload are the only processes of this kind without a data center.
    let outside = cluster
        .processes(&processes::Kind::Application, None)
        .unwrap();
    for process in outside.iter().filter(|process| process.dc.is_none()) {
        process.signal(Signal::SIGKILL).unwrap();
    }

    let finished = loop {
        let operation = control.operation(&requested).await.unwrap();
        if operation.status.state.is_unsuccessful() {
            break operation;
        }
        assert!(Instant::now() < deadline, "{operation:?}");
        sleep(Duration::from_millis(50)).await;
    };
    assert!(
        finished
            .status
            .events
            .last()
            .unwrap()
            .reason
            .contains("interrupted"),
        "{finished:?}"
    );
    assert!(!off.exists());

    cluster.wait_healthy().await.unwrap();
}
