//! Attacks a sandbox from within. The kernel is the oracle; `sandbox_attacks.py` is the hostile program.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::{PermissionsExt as _, chown, symlink};
use std::path::Path;
use std::process::Stdio;

use dujiang_service::sandbox::{APP_DIR, Budget, Cgroup, Limits, Mount, Sandbox, Spec, broker};
use dujiang_service::{files, ports, proc};
use dujiang_types::Scope;
use dujiang_types::isolation::{DiskEnforcement, EgressRule, SandboxPolicy};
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
        Self::with(|_| {})
    }

    fn with(customize: impl FnOnce(&mut Spec)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let app = dir.path().join("app");
        fs::create_dir(&app).unwrap();
        fs::write(app.join("attacks.py"), include_str!("sandbox_attacks.py")).unwrap();

        let mut spec = Spec {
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
        customize(&mut spec);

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
    for attack in [
        "fill_file",
        "fill_removed_file",
        "fill_inodes",
        "fill_hidden_files",
    ] {
        let fixture = Fixture::new();
        let status = fixture.start(attack, &[]).wait().await.unwrap();

        assert!(fixture.sandbox.eviction().is_some(), "{attack}: {status}");
    }
}

#[tokio::test]
#[ignore = "engines: needs root to create sandboxes"]
async fn file_system_stops_a_program_between_measurements() {
    let fixture = Fixture::with(|spec| {
        chown(&spec.workdir, Some(spec.uid), None).unwrap();
        spec.mounts[0].is_writable = true;
    });
    assert_eq!(
        fixture.sandbox.disk_enforcement(),
        Some(DiskEnforcement::FileSystem)
    );

    // The program may also be evicted while its file system is full.
    let status = fixture.start("run_out_of_space", &[]).wait().await.unwrap();
    assert!(matches!(status.code(), Some(0) | None), "{status}");
    assert!(!fixture.dir.path().join("app/file").exists());
}

#[tokio::test]
#[ignore = "engines: needs root to create sandboxes"]
async fn scan_and_file_size_limit_apply_without_a_volume() {
    for attack in [
        "fill_file",
        "fill_removed_file",
        "fill_inodes",
        "exceed_file_size",
    ] {
        // No image can be created below a file.
        let fixture = Fixture::with(|spec| spec.kept = Some(spec.workdir.join("attacks.py/kept")));
        let enforcement = fixture.sandbox.disk_enforcement();
        assert!(
            matches!(enforcement, Some(DiskEnforcement::Scan { .. })),
            "{enforcement:?}"
        );

        let status = fixture.start(attack, &[]).wait().await.unwrap();
        assert!(fixture.sandbox.eviction().is_some(), "{attack}: {status}");
    }
}

#[test]
#[ignore = "engines: needs root to create sandboxes"]
fn production_refuses_a_disk_limit_by_scan() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("file"), "").unwrap();
    let spec = Spec {
        uid: 500_001,
        dir: dir.path().join("sandbox"),
        kept: Some(dir.path().join("file/kept")),
        limits: Limits::of_instance(None, None),
        is_required: true,
        refuses_scan: true,
        ..Spec::default()
    };

    let error = Sandbox::create(spec).map(drop).unwrap_err().to_string();
    assert!(error.contains("requires a file system"), "{error}");
}

#[tokio::test]
#[ignore = "engines: needs root to create sandboxes"]
async fn keeps_files_for_the_next_sandbox_and_mounts_no_planted_image() {
    let dir = tempfile::tempdir().unwrap();
    let kept = dir.path().join("kept");
    fs::create_dir(&kept).unwrap();
    symlink("/etc/passwd", kept.join("volume.ext4")).unwrap();
    chown(&kept, Some(500_001), None).unwrap();

    for script in [
        "echo cached > /kept/file; touch /tmp/file",
        "grep -q cached /kept/file; test ! -e /tmp/file",
    ] {
        let fixture = Fixture::with(|spec| {
            spec.mounts.push(Mount::writable(&kept).at("/kept"));
            spec.kept = Some(kept.clone());
            spec.limits.disk_mib = Some(64);
        });

        let mut command = fixture.sandbox.privileged_command(Path::new("/bin/sh"));
        assert!(
            command.args(["-ec", script]).status().unwrap().success(),
            "{script}"
        );
        assert!(!kept.join("file").exists());
    }
}

#[test]
#[ignore = "engines: needs root to create sandboxes"]
fn sees_only_the_allowed_files_of_the_host() {
    let dummy_in = |dir| {
        let dummy = tempfile::NamedTempFile::with_prefix_in("dujiang-dummy", dir).unwrap();
        fs::set_permissions(&dummy, fs::Permissions::from_mode(0o644)).unwrap();
        dummy
    };
    let dummies = ["/etc", "/etc/ssl", "/opt", "/usr", "/usr/local"].map(dummy_in);

    // An operator's directory contains the platform's data directory.
    let shared = tempfile::tempdir().unwrap();
    let data = shared.path().join("data");
    fs::create_dir(&data).unwrap();
    let [tool, key] = [shared.path(), &data].map(|dir| dir.join("dummy"));
    for file in [&tool, &key] {
        fs::write(file, "dummy").unwrap();
    }

    let fixture = Fixture::with(|spec| {
        spec.mounts.push(Mount::read_only(shared.path()));
        spec.hidden.push(data.clone());
    });
    let can_read = |path: &Path| {
        let mut command = fixture.sandbox.command("test", &BTreeMap::new());
        command.arg("-r").arg(path).status().unwrap().success()
    };
    assert!(can_read(&tool) && !can_read(&key));
    for dummy in &dummies {
        assert!(!can_read(dummy.path()), "{dummy:?}");
    }
}

#[test]
#[ignore = "engines: needs root to create sandboxes"]
fn runtimes_work_as_on_the_host() {
    const PYTHON: &str = "import mimetypes, socket, ssl, time, zoneinfo; mimetypes.init(); \
        print(ssl.create_default_context().cert_store_stats(), time.tzname, zoneinfo.ZoneInfo('Asia/Shanghai'), \
        socket.getservbyname('https'), socket.gethostbyname('localhost'), len(mimetypes.types_map))";
    const NODE: &str =
        "console.log(require('tls').rootCertificates.length, new Date(0).toString())";

    let fixture = Fixture::with(|spec| spec.limits = Limits::default());
    for (program, args) in [
        ("python3", &["-c", PYTHON][..]),
        ("node", &["-e", NODE]),
        ("keytool", &["-list", "-cacerts", "-storepass", "changeit"]),
        ("fc-match", &["sans:lang=zh-cn"]),
    ] {
        let mut on_host = std::process::Command::new(program);
        on_host.env_clear().envs([
            ("PATH", "/usr/local/bin:/usr/bin:/bin"),
            ("LANG", "C.UTF-8"),
        ]);
        let expected = on_host.args(args).output().unwrap();

        let mut command = fixture.sandbox.command(program, &BTreeMap::new());
        let output = command.args(args).output().unwrap();
        assert!(output.status.success(), "{program}: {output:?}");
        assert_eq!(
            String::from_utf8(output.stdout),
            String::from_utf8(expected.stdout)
        );
    }
}

#[test]
#[ignore = "engines: needs root to create sandboxes"]
fn program_can_open_its_standard_streams() {
    let fixture = Fixture::new();
    let mut command = fixture.sandbox.command("sh", &BTreeMap::new());
    let _output = fixture.sandbox.relay_output(&mut command).unwrap();

    command.args(["-ec", "true > /dev/stdout; true > /dev/stderr"]);
    assert!(command.status().unwrap().success());
}

#[test]
#[ignore = "engines: needs root to create cgroups"]
fn leaves_of_an_application_share_its_budget() {
    let application = format!("shop{}", std::process::id()).parse().unwrap();
    let scope: Scope = "emei/shop/dev".parse().unwrap();
    let budget = Budget::of(&application, &scope, &"host".parse().unwrap());
    let instance = Limits {
        cpu_millis: Some(2_000),
        ..Limits::default()
    };

    // The second leaf, such as a database, has no CPU limit, and must keep the weight that the instance has set.
    let leaves =
        [instance, Limits::default()].map(|limits| Cgroup::create(limits, Some(&budget)).unwrap());
    let [parent, other_parent] = leaves.each_ref().map(|leaf| {
        let file = leaf.process_files().next().unwrap();
        file.ancestors().nth(2).unwrap().to_owned()
    });
    assert_eq!(parent, other_parent);
    assert!(parent.ends_with(format!("dujiang-tenants/{application}@host")));

    let read = |file| fs::read_to_string(parent.join(file)).unwrap_or_default();
    assert!(read("cpu.weight") == "200\n" || read("cpu.shares") == "2048\n");

    drop(leaves);
    drop(Cgroup::create(Limits::default(), None).unwrap());
    assert!(!parent.exists());
}

/// The kernel is asked for its limits, because a test of the speed would depend on the machine.
#[test]
#[ignore = "engines: needs root to create sandboxes"]
fn limits_the_disk_and_network_traffic_of_a_tenant() {
    assert_eq!(Fixture::new().sandbox.io_enforcement(), None);

    let fixture = Fixture::with(|spec| {
        spec.budget = Some(Budget::of_builds());
        spec.limits.cpu_millis = Some(1_500);
    });
    let script = "/usr/sbin/tc -iec qdisc show dev lo; cd /sys/fs/cgroup; cat io.max blkio/*.write_bps_device";
    let mut command = fixture.sandbox.command("sh", &BTreeMap::new());
    let output = String::from_utf8(command.args(["-c", script]).output().unwrap().stdout).unwrap();
    assert!(output.contains("rate 4000Mibit"), "{output}");
    assert!(output.contains(&(400 << 20).to_string()), "{output}");

    let io = fixture.sandbox.io_enforcement().unwrap();
    assert_eq!(io.network_mib_per_s, Some(500));
    assert_eq!(io.disk_mib_per_s.is_some(), io.not_enforced.is_empty());
    if !Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
        assert_eq!(io.disk_mib_per_s, None, "version 1 misses buffered writes");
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
