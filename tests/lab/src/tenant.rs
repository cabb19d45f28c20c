//! A hostile tenant: a member of a dev/test environment, who deploys `programs/hostile.py` beside the bank.
//!
//! The member signs in with a password and uses the CLI, with no more rights than any developer has.

use std::fs;
use std::io::{self, Seek as _, Write as _};
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use dujiang_local::processes;
use dujiang_platform::cluster::Cluster;
use dujiang_types::DcId;
use serde_json::{Value, json};

const TENANT: &str = "neighbor";
const ENVIRONMENT: &str = "neighbor/games/dev";
const APPLICATION: &str = "hostile";
/// The second data center of the hostile application, which a synchronous database needs. The application attacks there
/// too.
const STANDBY_DC: &str = "chengdu-2";
const PROGRAM: &str = "hostile.py";
/// The number of the hostile program's processes that proves that the attack has started. The program forks once for
/// each kind of attack.
const ATTACKING_PROCESSES_MIN: usize = 5;
/// How long to wait for the attack to start, which allows for the creation of the application's database on a busy
/// machine.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

fn file(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.data().with_file_name(name)
}

/// Adds a console with a self-signed certificate to the manifest. Outside loopback, a member can sign in only over TLS.
pub(crate) fn add_to_manifest(cluster: &Cluster) -> io::Result<()> {
    let addresses = [0, 1, 2].map(|number| format!("IP:{}", cluster.host(number)));
    let names = format!("subjectAltName=DNS:console.example,{}", addresses.join(","));
    let mut openssl = Command::new("openssl");
    openssl
        .args(["req", "-x509", "-nodes", "-subj", "/CN=console.example"])
        .args(["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"])
        .args(["-addext", "basicConstraints=critical,CA:FALSE"])
        .args(["-addext", &names, "-keyout", "-", "-out"])
        .arg(file(cluster, "console-ca.pem"));
    let key = run(openssl, "")?;

    let certificate = fs::read_to_string(file(cluster, "console-ca.pem"))?;
    let bundle = file(cluster, "console.pem");
    dujiang_service::files::write_credential(&bundle, certificate + &key)?;
    cluster
        .edit_settings(json!({"console": {"tls": bundle}}))
        .map_err(io::Error::other)
}

/// Creates the tenant and its member as the operator, and signs the member in.
pub(crate) fn sign_up(cluster: &Cluster) -> io::Result<()> {
    let operator = |args: &[&str], input: &str| run(cluster.command(args).into_std(), input);
    let quota = json!({"cpu": 1, "memory_mib": 1024, "storage_gib": 2});
    for resource in [
        json!({"kind": "Zone", "metadata": {"name": "dev-test"}, "spec": {"approval": false}}),
        json!({"kind": "Tenant", "metadata": {"name": TENANT}, "spec": {"quota": quota}}),
        json!({"kind": "Project", "metadata": {"name": "games", "scope": TENANT}, "spec": {}}),
        json!({"kind": "Environment", "metadata": {"name": "dev", "scope": "neighbor/games"}, "spec": {"zone": "dev-test"}}),
    ] {
        operator(&["apply", "-f", "-"], &resource.to_string())?;
    }

    let role = format!("--role=member@{ENVIRONMENT}");
    let added = operator(
        &["member", "add", "dev", &role, "--scope", TENANT, "-o=json"],
        "",
    )?;
    let added: Value = serde_json::from_str(&added)?;
    let one_time_password = added["one_time_password"].as_str().unwrap_or_default();

    let password = format!("{:032x}", rand::random::<u128>());
    let console = format!("https://{}:7080", cluster.host(1));
    let ca_file = format!("--ca-file={}", file(cluster, "console-ca.pem").display());
    let user = format!("--user=dev@{TENANT}");
    as_member(
        cluster,
        &["login", &console, &ca_file, &user],
        &format!("{one_time_password}\n{password}\n{password}\n"),
    )
}

/// Deploys the hostile application to `dc`, which has the lab's disk, and waits until it attacks.
pub(crate) fn attack(cluster: &Cluster, dc: &DcId) -> io::Result<()> {
    let application = json!({
        "kind": "Application",
        "metadata": {"name": APPLICATION},
        "spec": {
            "command": "/usr/bin/python3",
            "args": [PROGRAM],
            "files": {PROGRAM: include_str!("../programs/hostile.py")},
            "cpu_millis": 250,
            "memory_mib": 256,
            "database": true,
            "cache": {"memory_mib": 16},
            "data_centers": [dc.as_str(), STANDBY_DC],
            "singleton": false,
            "instances": 1,
            "routes": [],
        },
    });
    as_member(cluster, &["apply", "-f", "-"], &application.to_string())?;

    let deadline = Instant::now() + START_TIMEOUT;
    while Instant::now() < deadline {
        let mut attackers = processes::find(cluster.data(), Some(dc))?;
        attackers.retain(|process| process.title() == format!("/usr/bin/python3 {PROGRAM}"));
        if attackers.len() >= ATTACKING_PROCESSES_MIN {
            return Ok(());
        }
        thread::sleep(POLL_INTERVAL);
    }

    Err(io::Error::other("the hostile application did not start"))
}

/// Deletes the hostile application.
pub(crate) fn retreat(cluster: &Cluster) -> io::Result<()> {
    as_member(cluster, &["delete", "app", APPLICATION, "--yes"], "")
}

/// Runs the CLI with the member's login, and without the data directory, which holds the operator's certificate.
fn as_member(cluster: &Cluster, args: &[&str], input: &str) -> io::Result<()> {
    let mut command = Command::new(cluster.binary("dujiang"));
    command
        .args(args)
        .env_remove(processes::ENV_DATA)
        .env("XDG_CONFIG_HOME", file(cluster, "member"));
    run(command, input).map(drop)
}

/// Returns the standard output of a command that succeeds.
fn run(mut command: Command, input: &str) -> io::Result<String> {
    let mut stdin = tempfile::tempfile()?;
    stdin.write_all(input.as_bytes())?;
    stdin.rewind()?;

    let output = command.stdin(stdin).output()?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(stdout);
    }

    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("{command:?}: {stderr}{stdout}")))
}
