//! Attacks a sandbox from within. The kernel is the oracle; `sandbox_attacks.py` is the hostile program.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::TcpListener;
use std::process::Stdio;

use dujiang_api::isolation::{EgressRule, SandboxPolicy};
use dujiang_service::sandbox::{APP_DIR, Limits, Mount, Sandbox, Spec, broker};
use dujiang_service::{files, ports, proc};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

const SECRET: &str = "a 'secret' ${value}";
const PROGRAM_PORT: u16 = 18_080;

struct Fixture {
    sandbox: Sandbox,
    dir: TempDir,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let app = dir.path().join("app");
        fs::create_dir(&app).unwrap();
        fs::write(app.join("attacks.py"), include_str!("sandbox_attacks.py")).unwrap();

        let spec = Spec {
            uid: 500_001,
            dir: dir.path().join("sandbox"),
            mounts: vec![Mount::read_only(&app).at(APP_DIR)],
            workdir: app,
            limits: Limits {
                cpu_millis: Some(1_000),
                memory_mib: Some(64),
                disk_mib: Some(4),
                is_background: false,
            },
            is_required: true,
            ..Spec::default()
        };
        Self {
            sandbox: Sandbox::create(spec).unwrap(),
            dir,
        }
    }

    /// Calls a function of the hostile program.
    fn start(&self, function: &str, ports: &[u16]) -> Child {
        let variables = BTreeMap::from([("SECRET".to_owned(), SECRET.to_owned())]);
        Command::from(self.sandbox.command("python3", &variables))
            .args(["-u", "attacks.py", function])
            .args(ports.iter().map(ToString::to_string))
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap()
    }
}

async fn wait_until_ready(child: &mut Child) {
    let mut lines = BufReader::new(child.stdout.as_mut().unwrap()).lines();
    assert_eq!(lines.next_line().await.unwrap().as_deref(), Some("ready"));
}

async fn assert_succeeds(mut child: Child) {
    assert_eq!(child.wait().await.unwrap().code(), Some(0));
}

#[tokio::test]
#[ignore = "engines: needs root to create sandboxes"]
async fn confines_user_files_processes_and_memory() {
    let fixture = Fixture::new();
    // Unlike the original, a duplicate stays open in child processes.
    let _leaked = nix::unistd::dup(fs::File::open("/").unwrap()).unwrap();

    assert_succeeds(fixture.start("escape", &[])).await;
}

#[tokio::test]
#[ignore = "engines: needs root to create sandboxes"]
async fn evicts_a_program_that_fills_the_disk() {
    for attack in ["fill_file", "fill_removed_file", "fill_inodes"] {
        let fixture = Fixture::new();
        let status = fixture.start(attack, &[]).wait().await.unwrap();

        assert!(fixture.sandbox.eviction().is_some(), "{attack}: {status}");
    }
}

#[tokio::test]
#[ignore = "engines: needs root to create sandboxes"]
async fn only_the_supervisor_reaches_a_program() {
    let victim = Fixture::new();
    let mut server = victim.start("serve", &[PROGRAM_PORT]);
    wait_until_ready(&mut server).await;

    let host = TcpListener::bind("127.0.0.1:0").unwrap();
    let attacker = Fixture::new();
    assert_succeeds(attacker.start(
        "assert_refused",
        &[PROGRAM_PORT, host.local_addr().unwrap().port()],
    ))
    .await;

    let mut reply = String::new();
    let mut stream = victim
        .sandbox
        .network()
        .connect(PROGRAM_PORT)
        .await
        .unwrap();
    stream.read_to_string(&mut reply).await.unwrap();
    assert_eq!(reply, SECRET);

    let pid = server.id().unwrap();
    assert!(!proc::cmdline(pid.cast_signed()).concat().contains(SECRET));
    assert_eq!(proc::env_var(pid.cast_signed(), "SECRET"), None);

    victim.sandbox.terminate(pid);
    assert_succeeds(server).await;
}

#[tokio::test]
#[ignore = "engines: needs root to create sandboxes"]
async fn program_dies_with_its_command() {
    let fixture = Fixture::new();
    let mut server = fixture.start("serve", &[PROGRAM_PORT]);
    wait_until_ready(&mut server).await;

    // The output ends only when the last process that has it is gone.
    server.start_kill().unwrap();
    assert!(!server.wait_with_output().await.unwrap().status.success());
}

#[tokio::test]
#[ignore = "engines: needs root to create sandboxes"]
async fn egress_follows_the_rules() {
    let allowed = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let denied = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = allowed.local_addr().unwrap();
    let fixture = Fixture::new();
    fixture
        .sandbox
        .allow([EgressRule::only(address).unwrap()].into())
        .unwrap();

    let mut client = fixture.start(
        "outlast_rule",
        &[address.port(), denied.local_addr().unwrap().port()],
    );
    let greet = async {
        let (mut stream, _) = allowed.accept().await.unwrap();
        stream.write_all(b"!").await.unwrap();
        stream
    };
    let (_stream, ()) = tokio::join!(greet, wait_until_ready(&mut client));

    fixture.sandbox.allow(BTreeSet::new()).unwrap();
    assert_succeeds(client).await;
    assert_succeeds(fixture.start("assert_refused", &[address.port()])).await;
}

#[tokio::test]
#[ignore = "engines: needs root to create sandboxes"]
async fn passed_sockets_reach_nothing_else() {
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [database, other] = listeners
        .each_ref()
        .map(|listener| listener.local_addr().unwrap());
    let own = ports::free_address();

    let fixture = Fixture::new();
    let path = fixture.dir.path().join("policy");
    let policy = SandboxPolicy {
        databases: [database].into(),
        ..SandboxPolicy::default()
    };
    files::write_json(&path, &policy).unwrap();
    broker::start(fixture.sandbox.network(), own, path).unwrap();

    let mut program = fixture.start(
        "reuse_sockets",
        &[own.port(), database.port(), other.port()],
    );
    wait_until_ready(&mut program).await;
    let _stream = TcpStream::connect(own).await.unwrap();
    assert_succeeds(program).await;
}
