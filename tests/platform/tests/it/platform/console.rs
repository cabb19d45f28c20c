//! Tests the web console in a real browser (`console/browser/platform.mjs`) against a complete platform.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use dujiang_bank_tools::load::Load;
use dujiang_bank_tools::request::Request;
use dujiang_bank_tools::workload::Mix;
use dujiang_local::processes::Kind;
use dujiang_platform::cluster::{Cluster, TIMEOUT};
use dujiang_types::DcId;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Command;

/// Background load in payments per second. Telemetry has the lowest CPU priority, so the load must leave
/// idle time next to the browser.
const RATE: u32 = 6;

/// Waits until `dujiang trace` shows a sampled cross-unit transfer as one complete trace.
async fn assert_cross_unit_trace(cluster: &Cluster) {
    let deadline = Instant::now() + TIMEOUT;
    let search = [
        "logs",
        "--search",
        "\"message credit\"",
        "-n",
        "100",
        "-o",
        "json",
    ];

    let mut spans = Value::Null;
    while Instant::now() < deadline {
        for line in cluster.dujiang(&search).await.unwrap().lines() {
            let line: Value = serde_json::from_str(line).unwrap();
            let trace = line["trace"].as_str().unwrap();
            spans = serde_json::from_str(
                &cluster
                    .dujiang(&["trace", trace, "-o", "json"])
                    .await
                    .unwrap(),
            )
            .unwrap();

            if is_complete(spans.as_array().unwrap()) {
                return;
            }
        }

        // Logs of other data centers arrive with a delay.
        tokio::time::sleep(Duration::from_millis(500)).await;
    }

    panic!("no complete cross-unit trace: {spans:#}");
}

/// Whether the spans cover a client request and its processing in two units.
fn is_complete(spans: &[Value]) -> bool {
    let values = |name: &str| {
        spans
            .iter()
            .filter_map(|span| span[name].as_str())
            .collect::<BTreeSet<_>>()
    };
    let ids = values("id");
    let units = values("unit");
    let first = spans.iter().filter(|span| {
        !span["parent"]
            .as_str()
            .is_some_and(|parent| ids.contains(parent))
    });

    let first: Vec<&Value> = first.collect();
    let expected = [
        "POST /v1/accounts/{account}/transfers",
        "message credit",
        "POST /v1/messages/{to}",
    ];

    // The debit and the credit each run in their unit's batch.
    let has_batch = |unit: &&str| {
        ["queue", "decide", "commit"].iter().all(|name| {
            spans
                .iter()
                .any(|span| span["unit"] == *unit && span["name"] == *name)
        })
    };

    matches!(first[..], [first] if first["process"] == "gateway")
        && units.len() == 2
        && units.iter().all(has_batch)
        && expected.iter().all(|name| values("name").contains(name))
}

/// Obtains write access to `unit-2`, because a read-only session can take no lock for which others wait.
async fn allow_writes(cluster: &Cluster) {
    let run = async |args: &[&str]| cluster.dujiang(args).await.unwrap();
    let approver = cluster.data().join("second.pem");
    let approver = approver.to_str().unwrap();
    run(&["operator", "create", "second", "--out", approver]).await;

    let request = [
        "db",
        "request-write",
        "unit-2",
        "--reason",
        "queue for a lock",
        "-o",
        "json",
    ];
    let request: Value = serde_json::from_str(&run(&request).await).unwrap();
    let name = request["metadata"]["name"].as_str().unwrap();
    run(&["approve", name, "--yes", "--identity", approver]).await;
}

/// Performs a host-side action that the browser script requests.
async fn perform(request: &str, cluster: &Cluster, load: &mut Option<Load<Request>>) {
    let (kind, dc, signal) = match request {
        "suspend-control-plane" => (Kind::Control, None, Signal::SIGSTOP),
        "resume-control-plane" => (Kind::Control, None, Signal::SIGCONT),
        "kill-instance" => (Kind::Application, Some("chengdu-2"), Signal::SIGKILL),
        "queue-for-a-lock" => {
            let sql = "SELECT pg_advisory_lock(7), pg_sleep(90)";
            for _ in 0..2 {
                let mut psql =
                    cluster.command(&["db", "psql", "--write", "unit-2", "--", "-c", sql]);
                tokio::spawn(async move { psql.kill_on_drop(true).output().await });
            }
            return;
        }
        "stop-load" => {
            load.take().unwrap().stop().await.unwrap();
            let verification = cluster.verify().await.unwrap();
            assert!(verification.is_clean(), "{verification:?}");
            return;
        }
        other => panic!("unknown request from the browser script: {other:?}"),
    };

    let dc: Option<DcId> = dc.map(|dc| dc.parse().unwrap());
    for process in cluster.processes(&kind, dc.as_ref()).unwrap() {
        process.signal(signal).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: visits every page; the default tier has the jobs of a tenant and of an operator"]
async fn browser_walkthrough() {
    walk_through(&[("CONSOLE_VIEWS", "light")]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: repeats the walkthrough in two more views, with many tabs and a thousand units"]
async fn browser_walkthrough_in_dark_and_on_phone() {
    walk_through(&[("CONSOLE_VIEWS", "dark,phone"), ("CONSOLE_STRESS", "1")]).await;
}

/// Visits every page, and checks its layout and accessibility. `env` selects the views and steps.
async fn walk_through(env: &[(&str, &str)]) {
    let console = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../console");
    assert!(
        console.join("dist/index.html").exists(),
        "the console is not built; run `make test`"
    );
    let cluster = Cluster::prepare().unwrap();
    let manifest = cluster.manifest();
    cluster
        .edit_settings(json!({"approve_moves": true}))
        .unwrap();
    let up = [
        "up",
        "--detach",
        "-o",
        "json",
        "-f",
        &manifest.to_string_lossy(),
    ];
    let summary: Value = serde_json::from_str(&cluster.dujiang(&up).await.unwrap()).unwrap();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let first = &summary["first_user"];
    let login = [
        &summary["console"][0],
        &first["name"],
        &first["one_time_password"],
    ]
    .map(text);
    let gateway = text(&summary["gateways"][0][1]);
    cluster.wait_healthy().await.unwrap();
    allow_writes(&cluster).await;
    let mut load = Some(cluster.load(RATE, Mix::default(), 1).await.unwrap());

    // Screenshots go to the target directory for manual review.
    let screenshots = Path::new(env!("CARGO_TARGET_TMPDIR")).join("../console");
    let mut walk = Command::new("node");
    walk.arg("browser/platform.mjs")
        .args(&login)
        .arg(&screenshots)
        .arg(&gateway)
        .current_dir(&console);
    walk.env("NODE_EXTRA_CA_CERTS", dujiang_pki::ca_file(cluster.data()));
    walk.envs(env.iter().copied());
    walk.env(
        "BANK_TOKEN",
        cluster.environment().unwrap().credentials.token(),
    );
    let mut walk = walk
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut responses = walk.stdin.take().unwrap();
    let mut request = BufReader::new(walk.stdout.take().unwrap()).lines();
    while let Some(line) = request.next_line().await.unwrap() {
        perform(&line, &cluster, &mut load).await;
        responses.write_all(b"done\n").await.unwrap();
    }
    assert!(
        walk.wait().await.unwrap().success(),
        "see {}",
        screenshots.display()
    );

    assert_cross_unit_trace(&cluster).await;
    // The CLI reports the same balanced ledger as the console, with nothing in transit.
    let report = cluster
        .dujiang(&["report", "bank", "trial-balance", "-o", "json"])
        .await
        .unwrap();
    let report: Value = serde_json::from_str(&report).unwrap();
    assert_eq!(report["status"], "ok", "{report:#}");
    assert_eq!(
        report["notes"][0]["en"],
        "In transit between units: 0.00 CNY"
    );
    let total = &report["tables"][0]["footer"][0];
    assert!(
        total[2].is_string() && total[2] != "0.00" && total[2] == total[3],
        "debits and credits: {total}"
    );
}
