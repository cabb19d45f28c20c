//! Tests `up`, `down` and their preflight checks on a complete platform.

use std::fs;
use std::net::TcpListener;
use std::process::{Output, Stdio};
use std::time::Duration;

use dujiang_local::processes::Kind;
use dujiang_platform::cluster::{Cluster, DATA_CENTERS, TIMEOUT};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::time::{Instant, sleep, timeout};

use super::support::dc;

fn text(output: &Output) -> String {
    format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    )
}

/// Runs a command, asserts its exit code and returns its output.
async fn expect(cluster: &Cluster, code: i32, args: &[&str]) -> String {
    let output = cluster.try_dujiang(args).await.unwrap();
    let output_text = text(&output);
    assert_eq!(
        output.status.code(),
        Some(code),
        "dujiang {args:?}: {output_text}"
    );

    output_text
}

fn pids(cluster: &Cluster, kind: &Kind) -> Vec<i32> {
    let mut pids: Vec<i32> = cluster
        .processes(kind, None)
        .unwrap()
        .iter()
        .map(|process| process.pid)
        .collect();
    pids.sort_unstable();

    pids
}

/// Waits until a condition holds.
async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        sleep(Duration::from_millis(50)).await;
    }
}

async fn kill_supervisor(cluster: &Cluster) {
    for supervisor in cluster.processes(&Kind::Supervisor, None).unwrap() {
        supervisor.kill().unwrap();
    }
    until("the end of the supervisor", || {
        pids(cluster, &Kind::Supervisor).is_empty()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn up_reports_preflight_errors() {
    let cluster = Cluster::prepare().unwrap();
    let manifest = cluster.manifest();
    let valid = fs::read_to_string(&manifest).unwrap();
    let path = manifest.to_string_lossy().into_owned();
    let up = ["up", "--detach", "-f", &path];

    let output_text = expect(&cluster, 2, &["up", "--detach", "--secret", "root.json"]).await;
    assert!(
        output_text.contains("there is no platform in"),
        "{output_text}"
    );
    let output_text = expect(&cluster, 4, &["status"]).await;
    assert!(
        output_text.contains("no platform is running in"),
        "{output_text}"
    );

    fs::write(
        &manifest,
        valid.replacen("durability: synchronous", "durability: synchronus", 1),
    )
    .unwrap();
    let output_text = expect(&cluster, 2, &up).await;
    assert!(
        output_text.contains("did you mean `synchronous`?") && output_text.contains("1 error"),
        "{output_text}"
    );
    assert!(
        !cluster.data().exists(),
        "an invalid manifest creates no files"
    );
    fs::write(&manifest, valid).unwrap();

    let taken = TcpListener::bind((cluster.host(1), 8080)).unwrap();
    let output_text = expect(&cluster, 1, &up).await;
    let owner = format!("is in use by process {} (", std::process::id());
    assert!(
        output_text.contains("the gateway of chengdu-2") && output_text.contains(&owner),
        "{output_text}"
    );
    drop(taken);

    fs::remove_dir_all(cluster.data()).unwrap();
    fs::create_dir(cluster.data()).unwrap();
    let letter = cluster.data().join("letter.txt");
    fs::write(&letter, "dear").unwrap();
    for command in [&up[..], &["down", "--purge", "--yes"]] {
        let output_text = expect(&cluster, 1, command).await;
        assert!(
            output_text.contains("not a Dujiang data directory"),
            "{output_text}"
        );
    }
    assert!(letter.exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn foreground_up_prints_summary_and_stops_on_sigint() {
    let cluster = Cluster::prepare().unwrap();
    let path = cluster.manifest().to_string_lossy().into_owned();
    let mut up = cluster
        .command(&["up", "-f", &path])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(up.stdout.take().unwrap()).lines();
    let mut output_text = String::new();
    // The summary comes last, and only once everything serves.
    while !output_text.contains("Ctrl-C stops it") {
        let line = timeout(TIMEOUT, lines.next_line())
            .await
            .expect(&output_text)
            .unwrap()
            .expect(&output_text);
        output_text = format!("{output_text}{line}\n");
    }
    for what in [
        "is ready: 3 data centers, 3 units",
        "gateways",
        "API",
        "logs",
        "smoke test",
    ] {
        assert!(output_text.contains(what), "{what}: {output_text}");
    }
    assert!(
        !output_text.contains('\u{1b}'),
        "no colours, this is no terminal: {output_text}"
    );
    cluster.wait_serving().await.unwrap();

    let pid = i32::try_from(up.id().unwrap()).unwrap();
    nix::sys::signal::kill(
        nix::unistd::Pid::from_raw(pid),
        nix::sys::signal::Signal::SIGINT,
    )
    .unwrap();
    let status = timeout(TIMEOUT, up.wait()).await.expect("it ends").unwrap();
    while let Some(line) = lines.next_line().await.unwrap() {
        output_text = format!("{output_text}{line}\n");
    }
    assert!(
        status.success() && output_text.contains("platform stopped; its data remains"),
        "{status} {output_text}"
    );
    let kinds = [
        Kind::Control,
        Kind::Agent,
        Kind::Gateway,
        Kind::Guard,
        Kind::Application,
        Kind::Postmaster,
    ];
    assert!(
        kinds.iter().all(|kind| pids(&cluster, kind).is_empty()),
        "nothing is left running"
    );
    assert!(cluster.data().join("manifest.yaml").exists());

    // `DUJIANG_DATA` also selects the data directory.
    let status = cluster.command(&["status"]);
    let program = status.as_std().get_program().to_owned();
    let bare = std::process::Command::new(program)
        .arg("status")
        .env("DUJIANG_DATA", cluster.data())
        .output();
    let output_text = text(&bare.unwrap());
    assert!(
        output_text.contains(&format!(
            "no platform is running in {}",
            cluster.data().display()
        )),
        "{output_text}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn platform_survives_supervisor_and_stops_gracefully() {
    let cluster = Cluster::start().await.unwrap();
    let path = cluster.manifest().to_string_lossy().into_owned();

    let output_text = expect(&cluster, 0, &["up", "--detach", "-f", &path]).await;
    assert!(
        output_text.contains("is already running in") && output_text.contains("unit-1"),
        "{output_text}"
    );
    let status = expect(&cluster, 0, &["status"]).await;
    assert!(
        status.contains("healthy") && status.lines().all(|line| line.len() <= 100),
        "{status}"
    );
    let units: Value =
        serde_json::from_str(&expect(&cluster, 0, &["get", "units", "-o", "json"]).await).unwrap();
    assert_eq!(units.as_array().unwrap().len(), 3);
    let output_text = expect(&cluster, 0, &["move", "unit-1", "--to", DATA_CENTERS[1]]).await;
    assert!(
        output_text.contains("holding") && output_text.contains("serving"),
        "every step is shown: {output_text}"
    );
    let output_text = expect(&cluster, 3, &["move", "unit-1", "--to", "nowhere"]).await;
    assert!(output_text.contains("error:"), "{output_text}");
    let output_text = expect(&cluster, 0, &["logs", "control", "-n", "5"]).await;
    assert!(
        output_text
            .lines()
            .all(|line| line.starts_with("control | ")),
        "{output_text}"
    );

    // The supervisor restarts killed children, and a new supervisor adopts the children of a killed supervisor.
    let control = pids(&cluster, &Kind::Control);
    for process in cluster.processes(&Kind::Control, None).unwrap() {
        process.kill().unwrap();
    }
    let restarted = || {
        pids(&cluster, &Kind::Control)
            .first()
            .is_some_and(|pid| !control.contains(pid))
    };
    until("another control plane", restarted).await;
    let before = (pids(&cluster, &Kind::Control), pids(&cluster, &Kind::Agent));
    assert_eq!(before.1.len(), DATA_CENTERS.len());
    kill_supervisor(&cluster).await;
    cluster.up().await.unwrap();
    assert_eq!(
        (pids(&cluster, &Kind::Control), pids(&cluster, &Kind::Agent)),
        before,
        "they are adopted"
    );

    // A powered-off data center stays off until its marker is removed.
    let marker = cluster.data().join("run/power-off").join(DATA_CENTERS[2]);
    fs::write(&marker, "").unwrap();
    let of_dc = |kind: &Kind| cluster.processes(kind, Some(&dc(2))).unwrap().len();
    let all_stopped = || {
        [Kind::Agent, Kind::Gateway, Kind::Guard, Kind::Postmaster]
            .iter()
            .all(|kind| of_dc(kind) == 0)
    };
    until("the power cut", all_stopped).await;
    cluster.wait_serving().await.unwrap();
    assert!(all_stopped(), "it stays off");
    fs::remove_file(&marker).unwrap();
    cluster.wait_healthy().await.unwrap();

    kill_supervisor(&cluster).await;
    let output_text = expect(&cluster, 0, &["down", "-o", "json"]).await;
    assert!(
        output_text.contains("\"stopped\": true") && output_text.contains("\"removed\": false"),
        "{output_text}"
    );
    let kinds = [
        Kind::Control,
        Kind::Agent,
        Kind::Gateway,
        Kind::Guard,
        Kind::Application,
        Kind::Postmaster,
    ];
    assert!(
        kinds.iter().all(|kind| pids(&cluster, kind).is_empty()),
        "`down` stops orphaned processes"
    );
    let output_text = expect(&cluster, 0, &["down"]).await;
    assert!(output_text.contains("was not running"), "{output_text}");
    let output_text = expect(&cluster, 3, &["down", "--purge"]).await;
    assert!(output_text.contains("--yes"), "{output_text}");
    assert!(cluster.data().exists());
    expect(&cluster, 0, &["down", "--purge", "--yes"]).await;
    assert!(!cluster.data().exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn restart_preserves_changes_and_homes() {
    let cluster = Cluster::start().await.unwrap();
    let manifest = cluster.manifest().to_string_lossy().into_owned();
    let original = fs::read_to_string(&manifest).unwrap();
    let up = ["up", "--detach", "-f", &manifest];
    let units = async || -> Vec<Value> {
        serde_json::from_str(&expect(&cluster, 0, &["get", "units", "-o", "json"]).await).unwrap()
    };
    let apply = async |code: i32, units: &[Value]| {
        let file = cluster.data().with_file_name("units.json");
        fs::write(&file, serde_json::to_vec(units).unwrap()).unwrap();
        expect(&cluster, code, &["apply", "-f", &file.to_string_lossy()]).await
    };

    let output = expect(&cluster, 3, &["delete", "unit", "unit-3"]).await;
    assert!(
        output.contains("holds the data of slots 10923-16383"),
        "{output}"
    );

    // An unknown field rejects the whole file, including the valid resources before it.
    let mut edited = units().await;
    edited[0]["metadata"]["revision"] = 0.into();
    edited[0]["spec"]["buffers_mb"] = 48.into();
    edited[1]["spec"]["failovr"] = "strict".into();
    for file in [&edited[..2], &edited[1..2]] {
        let output = apply(2, file).await;
        assert!(
            output.contains("spec.failovr") && output.contains("did you mean `failover`?"),
            "{output}"
        );
    }
    assert_eq!(units().await[0]["spec"]["buffers_mb"], 64);
    apply(0, &edited[..1]).await;
    expect(&cluster, 0, &["move", "unit-1", "--to", DATA_CENTERS[1]]).await;
    cluster.wait_healthy().await.unwrap();
    cluster.down().await.unwrap();

    let changed = original.replace("port: 5402", "port: 5402\n  buffers_mb: 32");
    fs::write(&manifest, changed.replace("port: 5403", "port: 5404")).unwrap();
    let output = expect(&cluster, 2, &up).await;
    assert!(
        output.contains("spec.port: cannot change") && !output.contains("purge"),
        "{output}"
    );

    // The home of unit-3 starts only after the other replicas are ready to replace it.
    let powered_off = cluster.data().join("run/power-off").join(DATA_CENTERS[2]);
    fs::write(&powered_off, "").unwrap();
    fs::write(&manifest, changed).unwrap();
    let start_late = async {
        while !text(
            &cluster
                .try_dujiang(&["status", "-o", "json"])
                .await
                .unwrap(),
        )
        .contains("waiting for its home guiyang-1")
        {
            sleep(Duration::from_millis(200)).await;
        }
        fs::remove_file(&powered_off).unwrap();
    };
    let (output, waited) = tokio::join!(expect(&cluster, 0, &up), timeout(TIMEOUT, start_late));
    waited.expect("the election waits for the home");
    assert!(
        output.contains("changed units/unit-2 spec.buffers_mb: 64 -> 32"),
        "{output}"
    );
    assert!(
        output.contains("preserved units/unit-1 spec.buffers_mb: 48"),
        "{output}"
    );
    for (unit, (buffers_mb, home)) in units().await.iter().zip([(48, 1), (32, 1), (64, 2)]) {
        assert_eq!(unit["spec"]["buffers_mb"], buffers_mb, "{unit}");
        assert_eq!(unit["status"]["home"], DATA_CENTERS[home], "{unit}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn up_repeats_an_unfinished_first_deployment() {
    let cluster = Cluster::prepare().unwrap();
    let manifest = cluster.manifest().display().to_string();
    let project = cluster.data().with_file_name("pages");
    fs::create_dir(&project).unwrap();

    // Because of its database, the application stays after a failed first rollout.
    let write_project = |program: &str| {
        let command = format!("[/bin/sh, -c, 'exec {program} -m http.server --bind $HOST $PORT']");
        let text =
            format!("name: pages\nowner: web\ndatabase: true\nprobe: /\ncommand: {command}\n");
        fs::write(project.join("dujiang.yaml"), text).unwrap();
    };
    let deploy = format!("--deploy={}", project.display());
    let arguments = ["up", "--detach", "-f", &manifest, &deploy];
    let up = async || {
        let output = expect(&cluster, 0, &arguments).await;
        assert!(!output.contains("cannot deploy"), "{output}");
        output
    };
    let get = async |arguments: &[&str]| -> Value {
        let arguments = [&["get", "-o", "json"], arguments].concat();
        serde_json::from_str(&expect(&cluster, 0, &arguments).await).unwrap()
    };
    let wait_for = async |resource: &[&str], condition: fn(&Value) -> bool| {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let current = get(resource).await;
            if condition(&current) {
                return;
            }

            assert!(Instant::now() < deadline, "{current}");
            sleep(Duration::from_millis(200)).await;
        }
    };

    write_project("/bin/false");
    let output = up().await;
    assert!(output.contains("is running, but not ready"), "{output}");
    wait_for(&["application", "pages"], |application| {
        application["spec"]["suspended"] == true
    })
    .await;
    let status = expect(&cluster, 0, &["status"]).await;
    assert!(status.starts_with("Service is limited: "), "{status}");
    assert!(status.contains("pages is suspended"), "{status}");
    cluster.down().await.unwrap();

    // The second start ends while its rollout is running.
    write_project("/usr/bin/python3");
    let mut second = cluster.command(&arguments);
    let mut second = second.stderr(Stdio::piped()).spawn().unwrap();
    let mut progress = BufReader::new(second.stderr.take().unwrap()).lines();
    while progress.next_line().await.unwrap().unwrap() != "waiting until everything serves" {}
    cluster.down().await.unwrap();
    second.wait().await.unwrap();

    let output = up().await;
    assert!(output.contains("is ready"), "{output}");
    wait_for(&["pipeline", "pages-deploy"], |pipeline| {
        pipeline["status"]["deployments"][0].is_object()
    })
    .await;
    let updated = ["wait", "application", "pages", "--for=condition=Updated"];
    expect(&cluster, 0, &updated).await;
    let releases = get(&["releases"]).await;
    let existing = project.with_file_name("existing.yaml");
    let tenant = |name: &str, display: &str| {
        format!("kind: Tenant\nmetadata: {{ name: {name} }}\nspec: {{ display: {display} }}\n")
    };
    fs::write(&existing, tenant("edited", "By the operator")).unwrap();
    expect(&cluster, 0, &["apply", "-f", existing.to_str().unwrap()]).await;
    cluster.down().await.unwrap();

    // The application is deployed, but no start has stored the resources of this file.
    let tenants = [
        tenant("edited", "By the file"),
        tenant("missing", "By the file"),
    ];
    fs::write(project.join("tenants.yaml"), tenants.join("---\n")).unwrap();

    up().await;
    assert_eq!(
        get(&["releases"]).await.as_array().unwrap().len(),
        releases.as_array().unwrap().len(),
        "a deployed application is not deployed again"
    );
    for (name, display) in [("edited", "By the operator"), ("missing", "By the file")] {
        assert_eq!(get(&["tenant", name]).await["spec"]["display"], display);
    }
}
