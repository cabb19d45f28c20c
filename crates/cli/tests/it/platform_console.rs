//! The web console on a whole platform of real processes, used by a real browser: `console/browser/walk.mjs`.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use dujiang_testkit::cluster::{Cluster, PATIENCE};
use dujiang_testkit::load::{Load, Mix};
use dujiang_testkit::processes::Kind;
use dujiang_types::DcId;
use nix::sys::signal::Signal;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Command;

/// Payments per second, so that there is something to see.
const RATE: u32 = 40;

/// Of the sampled transfers one that went on in another unit, as `dujiang trace` tells it.
async fn a_transfer_between_units_is_one_trace(cluster: &Cluster) {
    let deadline = Instant::now() + PATIENCE;
    let search = ["logs", "--search", "\"message credit\"", "-n", "100", "-o", "json"];
    let mut seen = Value::Null;
    while Instant::now() < deadline {
        for line in cluster.dujiang(&search).await.unwrap().lines() {
            let line: Value = serde_json::from_str(line).unwrap();
            let trace = line["trace"].as_str().unwrap();
            seen = serde_json::from_str(&cluster.dujiang(&["trace", trace, "-o", "json"]).await.unwrap())
                .unwrap();
            if is_whole(seen.as_array().unwrap()) {
                return;
            }
        }
        // Other data centers' lines come a moment later.
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    panic!("no transfer can be followed from unit to unit: {seen:#}");
}

/// Whether spans tell of a client's request and of all that came of it in two units.
fn is_whole(spans: &[Value]) -> bool {
    let values = |name: &str| spans.iter().filter_map(|span| span[name].as_str()).collect::<BTreeSet<_>>();
    let (ids, units) = (values("id"), values("unit"));
    let first = spans.iter().filter(|span| !span["parent"].as_str().is_some_and(|whole| ids.contains(whole)));
    let first: Vec<&Value> = first.collect();
    let expected = [
        "POST /v1/accounts/{account}/transfers",
        "queue",
        "decide",
        "commit",
        "message credit",
        "POST /v1/messages/{to}",
        "work",
    ];
    matches!(first[..], [first] if first["process"] == "gateway")
        && units.len() == 2
        && expected.iter().all(|name| values("name").contains(name))
}

/// Does what only the platform's host can do, and the walk asks for.
async fn carry_out(asked: &str, cluster: &Cluster, load: &mut Option<Load>) {
    let (kind, dc, signal) = match asked {
        "please freeze" => (Kind::Control, None, Signal::SIGSTOP),
        "please thaw" => (Kind::Control, None, Signal::SIGCONT),
        "please kill an instance" => (Kind::Application, Some("chengdu-2"), Signal::SIGKILL),
        "please end the load" => {
            load.take().unwrap().stop().await.unwrap();
            let books = cluster.verify().await.unwrap();
            assert!(books.is_clean(), "{books:?}");
            return;
        }
        other => panic!("the walk asks for {other:?}"),
    };
    let dc: Option<DcId> = dc.map(|dc| dc.parse().unwrap());
    for process in cluster.processes(&kind, dc.as_ref()).unwrap() {
        process.signal(signal).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn people_work_with_the_console() {
    let console = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../console");
    assert!(console.join("dist/index.html").exists(), "scripts/build-console builds it");
    let cluster = Cluster::prepare().unwrap();
    let manifest = cluster.manifest();
    let said = fs::read_to_string(&manifest).unwrap();
    fs::write(&manifest, format!("approve_moves: true\n{said}")).unwrap();
    let up = ["up", "--detach", "-o", "json", "-f", &manifest.to_string_lossy()];
    let summary: Value = serde_json::from_str(&cluster.dujiang(&up).await.unwrap()).unwrap();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let first = &summary["first_user"];
    let who = [&summary["workbench"][0], &first["name"], &first["one_time_password"]].map(text);
    let gateway = text(&summary["gateways"][0][1]);
    cluster.whole().await.unwrap();
    let mut load = Some(cluster.load(RATE, Mix::default(), 1).await.unwrap());

    // Beside what else is built: pictures are for people to look at.
    let pictures = Path::new(env!("CARGO_TARGET_TMPDIR")).join("../console");
    let mut walk = Command::new("node");
    walk.arg("browser/walk.mjs").args(&who).arg(&pictures).arg(&gateway).current_dir(&console);
    walk.env("NODE_EXTRA_CA_CERTS", dujiang_identity::ca_file(cluster.data()));
    walk.env("BANK_TOKEN", cluster.platform().unwrap().credentials("bank").unwrap().token());
    let mut walk = walk.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let mut answers = walk.stdin.take().unwrap();
    let mut asked = BufReader::new(walk.stdout.take().unwrap()).lines();
    while let Some(line) = asked.next_line().await.unwrap() {
        carry_out(&line, &cluster, &mut load).await;
        answers.write_all(b"done\n").await.unwrap();
    }
    assert!(walk.wait().await.unwrap().success(), "see {}", pictures.display());

    a_transfer_between_units_is_one_trace(&cluster).await;
    // What the page about the bank has shown, on the command line: nothing is under way any more.
    let told = cluster.dujiang(&["books", "-o", "json"]).await.unwrap();
    let told: Value = serde_json::from_str(&told).unwrap();
    let total = &told["totals"][0];
    assert_eq!((&told["balanced"], &total["in_transit_minor"]), (&true.into(), &0.into()), "{told:#}");
    assert!(total["debits_minor"].as_i64() > Some(0) && total["debits_minor"] == total["credits_minor"]);
}
