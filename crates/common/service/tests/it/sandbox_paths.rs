//! Runs shell scripts in sandboxes with a read-only root and writable paths.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::os::unix::fs::{chown, symlink};
use std::path::PathBuf;
use std::process::Stdio;
use std::{fs, io};

use dujiang_service::files;
use dujiang_service::sandbox::{
    Backing, Limits, Machine, Mount, ReadOnlyRoot, Sandbox, Spec, WritablePath,
};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, BufReader};

const UID: u32 = 500_002;
const ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 8);

/// A host with a release, and with a volume that outlasts its sandboxes.
struct Host {
    dir: TempDir,
    limits: Limits,
}

impl Host {
    fn new() -> Self {
        let host = Self {
            dir: tempfile::tempdir().unwrap(),
            limits: Limits::of_instance(None, None),
        };
        for name in ["main.py", "static/a.css", "logs/old", "up/first", "app.db"] {
            let path = host.path("release").join(name);
            fs::create_dir_all(files::parent(&path)).unwrap();
            fs::write(path, "released\n").unwrap();
        }
        for name in ["volume", "outside"] {
            fs::create_dir(host.path(name)).unwrap();
            chown(host.path(name), Some(UID), Some(UID)).unwrap();
        }
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn start(&self, paths: &[(&str, Backing)]) -> io::Result<Sandbox> {
        let workdir = self.path("work");
        files::remove_dir(&workdir)?;
        let mut link = std::process::Command::new("cp");
        link.arg("-al").arg(self.path("release")).arg(&workdir);
        assert!(link.status()?.success());

        let writable = |(path, backing): &(&str, Backing)| WritablePath {
            path: path.into(),
            is_file: PathBuf::from(path).extension().is_some(),
            backing: backing.clone(),
        };
        let sandbox = Sandbox::create(Spec {
            uid: UID,
            dir: self.path("sandbox"),
            workdir,
            persistent: Some(Mount::writable(self.path("volume")).at("/volume")),
            read_only: Some(ReadOnlyRoot {
                home: "/home/app".into(),
                paths: paths.iter().map(writable).collect(),
                files: Vec::new(),
                image: None,
            }),
            machine: Some(Machine {
                name: "shop-7".to_owned(),
                address: ADDRESS,
                mac: [2, 0, 0, 7, 0xc1, 0xc1],
            }),
            limits: self.limits,
            is_required: true,
            ..Spec::default()
        })?;
        sandbox.open_paths()?;
        Ok(sandbox)
    }
}

fn volume() -> Backing {
    Backing::Volume("/volume".into())
}

fn run(sandbox: &Sandbox, script: &str) -> Result<String, String> {
    let mut command = sandbox.command("bash", &BTreeMap::new());
    let output = command.args(["-ec", script]).output().unwrap();
    if output.status.success() {
        Ok(String::from_utf8(output.stdout).unwrap())
    } else {
        Err(String::from_utf8(output.stderr).unwrap())
    }
}

#[test]
#[ignore = "engines: needs root to create sandboxes"]
fn write_elsewhere_fails_and_is_named() {
    let host = Host::new();
    for (script, expected) in [
        ("date > started.txt", "./started.txt"),
        ("date > static/b.css", "./static/b.css"),
        ("mkdir -p /data/up/2027; date > /data/up/2027/a", "/data/"),
        ("mkdir -p /opt/shop/up; date > /opt/shop/up/a", "/opt/shop/"),
        ("date > ~/test.db", "~/test.db"),
        ("touch installed.lock", "./installed.lock"),
        (
            "python3 -c \"open('static/a', 'w').write('a')\"",
            "./static/a",
        ),
    ] {
        let sandbox = host.start(&[]).unwrap();
        run(&sandbox, "cat main.py; date > /tmp/a; mkdir __pycache__").unwrap();
        assert_eq!(sandbox.refused_writes(), [""; 0]);

        run(&sandbox, script).unwrap_err();
        assert_eq!(sandbox.refused_writes(), [expected]);
        run(&sandbox, &format!("test ! -f {expected}")).unwrap();
    }
}

#[test]
#[ignore = "engines: needs root to create sandboxes"]
fn refused_change_of_the_release_is_named() {
    let host = Host::new();
    let sandbox = host.start(&[]).unwrap();

    let mut command = sandbox.command("python3", &BTreeMap::new());
    command.args(["-c", "open('static/a.css', 'a')"]);
    let relay = sandbox.relay_output(&mut command).unwrap();
    assert!(!command.status().unwrap().success());
    drop(relay);
    assert_eq!(sandbox.refused_writes(), ["./static/a.css"]);
}

#[test]
#[ignore = "engines: needs root to create sandboxes"]
fn release_and_system_cannot_change() {
    let host = Host::new();
    let sandbox = host.start(&[]).unwrap();

    for script in [
        ": > main.py",
        "rm -f main.py",
        "mv static other",
        "ln -s /tmp/a a; mv -f a main.py",
        "chmod 777 static",
        "mv /app /other",
        "mv /etc /other",
        "ln -s /tmp/a /etc/ld.so.preload",
    ] {
        assert!(run(&sandbox, script).is_err(), "{script}");
    }
    assert_eq!(run(&sandbox, "cat main.py").unwrap(), "released\n");
}

#[test]
#[ignore = "engines: needs root to create sandboxes"]
fn scratch_paths_restart_with_the_release_and_volume_paths_last() {
    const APPEND: &str = "for file in logs/old /var/log/a state.json up/first /data/up/a app.db; do \
        echo more >> $file; wc -l < $file; done | xargs; test ! -L up; test ! -e node_modules";
    let paths = [
        ("/app/logs", Backing::OptionalScratch),
        ("/app/node_modules/.cache", Backing::OptionalScratch),
        ("/var/log", Backing::Scratch),
        ("/app/state.json", Backing::Scratch),
        ("/app/up", volume()),
        ("/data", Backing::Scratch),
        ("/data/up", volume()),
        ("/app/app.db", volume()),
    ];

    // Without a disk limit, the scratch space is a plain directory of the host.
    let mut host = Host::new();
    for (limits, expected) in [
        (host.limits, "2 1 1 2 1 2\n"),
        (Limits::default(), "2 1 1 3 2 3\n"),
    ] {
        host.limits = limits;
        let sandbox = host.start(&paths).unwrap();
        assert_eq!(run(&sandbox, APPEND).unwrap(), expected);
        assert_eq!(sandbox.refused_writes(), [""; 0]);
    }

    let read = |name| fs::read_to_string(host.path(name)).unwrap();
    assert_eq!(read("volume/data/up/a"), "more\nmore\n");
    assert_eq!(read("release/logs/old"), "released\n");
}

#[test]
#[ignore = "engines: needs root to create sandboxes"]
fn whole_working_directory_can_be_scratch_space() {
    let host = Host::new();
    let paths = [("/app", Backing::Scratch), ("/app/up", volume())];
    let sandbox = host.start(&paths).unwrap();

    run(&sandbox, "date > a; rm main.py static/a.css; date > up/b").unwrap();
    assert!(host.path("volume/app/up/b").exists());
    assert!(host.path("release/main.py").exists());
}

#[test]
#[ignore = "engines: needs root to create sandboxes"]
fn no_path_leads_through_a_symbolic_link() {
    let host = Host::new();
    symlink(host.path("outside"), host.path("release/link")).unwrap();
    symlink(host.path("outside"), host.path("volume/data")).unwrap();
    // This link works in the sandbox, and leads to the host's directory outside of it.
    symlink("/tmp", host.path("volume/srv")).unwrap();

    for (path, backing, expected) in [
        ("/app/link", Backing::Scratch, "link at /app/link"),
        ("/app/link/a", Backing::Scratch, "link at /app/link"),
        ("/app/link/a.db", volume(), "link at /app/link"),
        ("/data/a", volume(), "cannot keep /data/a"),
        ("/srv", volume(), "a symbolic link in its place"),
        ("/etc", Backing::Scratch, "which this host provides"),
    ] {
        let error = host.start(&[(path, backing)]).unwrap_err().to_string();
        assert!(error.contains(expected), "{path}: {error}");
    }

    host.start(&[("/app/link", Backing::OptionalScratch)])
        .unwrap();
    assert_eq!(fs::read_dir(host.path("outside")).unwrap().count(), 0);
}

#[tokio::test]
#[ignore = "engines: needs root to create sandboxes"]
async fn supervisor_reaches_a_program_on_any_of_its_addresses() {
    const SERVE: &str = "import signal, socket; name = socket.gethostname(); \
        servers = [socket.create_server(pair) for pair in [('localhost', 8001), (name, 8002), ('', 8003)]]; \
        print(name, socket.gethostbyname(name), flush=True); signal.pause()";
    let host = Host::new();
    let sandbox = host.start(&[]).unwrap();

    let mut server = tokio::process::Command::from(sandbox.command("python3", &BTreeMap::new()))
        .args(["-c", SERVE])
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(server.stdout.as_mut().unwrap()).lines();
    let identity = lines.next_line().await.unwrap();
    assert_eq!(identity, Some(format!("shop-7 {ADDRESS}")));

    for port in 8_001..=8_003 {
        let stream = sandbox.network().connect(port).await.unwrap();
        assert!(stream.local_addr().unwrap().ip().is_loopback());
    }
    sandbox.network().connect(8_004).await.unwrap_err();
}
