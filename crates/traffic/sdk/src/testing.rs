//! Test fixtures for applications: a fenced PostgreSQL with an optional synchronous standby, certificates and
//! tokens. All functions panic on failure.

#![allow(
    clippy::unwrap_used,
    clippy::missing_panics_doc,
    reason = "part of tests"
)]

mod issuer;

use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use dujiang_pki::postgres::Tls;
use dujiang_pki::testing::TestCa;
use dujiang_pki::{AllowedPeers, Connector, Keyring, Role, http_client};
use dujiang_types::{DcId, UnitId};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, Uid, User};
use sha2::Digest;
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, NoTls};
use tokio_rustls::client::TlsStream;

pub use dujiang_service::ports::free_port;
pub use issuer::TestIssuer;

/// Name of the fixture's database, its owner role, and the application in that role's certificate.
pub const DATABASE: &str = "app";

/// How long the test fixtures wait for any condition before they panic. It is generous because tests share the machine.
pub const DEADLINE: Duration = Duration::from_secs(240);

/// Polls `condition` until it returns a value, and returns that value. Panics after [`DEADLINE`], with `what` in the
/// message.
pub async fn wait_for<T, F: Future<Output = Option<T>>>(
    what: &str,
    mut condition: impl FnMut() -> F,
) -> T {
    let deadline = Instant::now() + DEADLINE;
    loop {
        if let Some(result) = condition().await {
            return result;
        }
        assert!(Instant::now() < deadline, "timed out waiting for: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// The test certificate authority that issues the certificates of all fixtures in this process. It is created on first
/// use.
pub fn authority() -> &'static TestCa {
    static AUTHORITY: OnceLock<TestCa> = OnceLock::new();
    AUTHORITY.get_or_init(TestCa::default)
}

/// Issues a test certificate for an instance of `application`, writes it with its key to `identity.pem` in `dir`, and
/// returns that path.
pub fn instance_identity(dir: &Path, application: &str) -> PathBuf {
    let path = dir.join("identity.pem");
    authority()
        .bundle(&format!("dc/a/application/{application}"))
        .write(&path)
        .unwrap();
    path
}

/// Builds the TLS configuration with which a test connects to the fixture's PostgreSQL as the application's role.
pub fn database_tls() -> Tls {
    let app = authority().identity("dc/a/application/app");
    Tls::new(&app, &DcId::new("a").unwrap()).unwrap()
}

/// Builds an HTTP client that presents a test gateway's certificate, so that a test can send requests to an instance as
/// the gateway would.
pub fn gateway_client() -> reqwest::Client {
    let gateway = authority().identity("dc/a/gateway");
    http_client(&gateway, AllowedPeers::roles(&[Role::Application]))
        .unwrap()
        .build()
        .unwrap()
}

/// Connects to an instance with the local gateway's certificate.
pub async fn gateway_stream(address: SocketAddr) -> TlsStream<TcpStream> {
    let gateway = authority().identity("dc/a/gateway");
    let connector = Connector::new(&gateway, AllowedPeers::roles(&[Role::Application])).unwrap();
    connector
        .connect(address.ip(), TcpStream::connect(address).await.unwrap())
        .await
        .unwrap()
}

/// The SQL that creates the fence, as the agent installs it: the check inside a unit's database that rejects
/// transactions of any epoch but the current one.
const FENCE: &str = concat!(
    include_str!("../../../host/postgres/src/fence.sql"),
    include_str!("../../../host/postgres/src/replicated_snapshot.sql")
);

const CONFIGURATION: &str = "
listen_addresses = '127.0.0.1'
unix_socket_directories = ''
max_connections = 60
# Each session has a replication origin.
max_replication_slots = 60
track_commit_timestamp = on
# Each server gets its own certificate files.
ssl = on
ssl_min_protocol_version = 'TLSv1.3'
ssl_cert_file = 'identity.pem'
ssl_key_file = 'identity.pem'
ssl_ca_file = 'authority.pem'
# Tests crash processes, not the host.
fsync = off
shared_buffers = 16MB
wal_level = replica
hot_standby = on
# Same format as the agent's.
log_line_prefix = '%m [%p] %e %q%a %u@%d '
log_timezone = 'UTC'
";
/// The content of the test database's `pg_hba.conf` that admits only the superuser, and thus locks the application out.
const CLOSED: &str = "host all,replication postgres 127.0.0.1/32 trust\n";
const OPEN: &str = "host all,replication postgres 127.0.0.1/32 trust\n\
                    hostssl app app 127.0.0.1/32 scram-sha-256 clientcert=verify-full\n";

/// Statements that drop the template databases, which halves the number of files that each test copies and deletes.
const DROP_TEMPLATES: [&str; 3] = [
    "UPDATE pg_database SET datistemplate = false",
    "DROP DATABASE template0",
    "DROP DATABASE template1",
];

/// One PostgreSQL server of the test fixture, with its data directory and port. Dropping it stops the server.
struct Server {
    data: PathBuf,
    port: u16,
    child: Option<Child>,
}

/// A PostgreSQL fixture for the tests of an application: a primary with the platform's fence, and an optional
/// synchronous standby named `b`, in a temporary directory. Dropping it stops the servers.
pub struct Postgres {
    primary: Server,
    standby: Option<Server>,
    // Dropped last: fields are dropped in order.
    _dir: TempDir,
}

impl Server {
    fn start(&mut self) {
        let log = std::fs::File::create(self.data.with_extension("log")).unwrap();
        let child = program("postgres")
            .arg("-D")
            .arg(&self.data)
            .args(["-p", &self.port.to_string()])
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap();
        self.child = Some(child);
    }

    fn signal(&self, signal: Signal) {
        if let Some(child) = &self.child {
            kill(Pid::from_raw(child.id().try_into().unwrap()), signal).unwrap();
        }
    }

    /// Stops the test server by an immediate shutdown, without a checkpoint, as when a primary's lease expires. Waits
    /// until the server has exited.
    fn stop(&mut self) {
        self.signal(Signal::SIGQUIT);
        let Some(mut child) = self.child.take() else {
            return;
        };

        // The postmaster waits for backends that it forked after the signal, and they wait for a client that may run on
        // this thread.
        while child.try_wait().unwrap().is_none() {
            std::thread::sleep(Duration::from_millis(5));
            for backend in
                dujiang_service::proc::descendants_of(child.id().try_into().unwrap()).unwrap()
            {
                // The backend may have exited.
                let _ = kill(Pid::from_raw(backend), Signal::SIGQUIT);
            }
        }
    }

    async fn connect(&self, database: &str) -> Client {
        let config = format!(
            "host=127.0.0.1 port={} user=postgres dbname={database}",
            self.port
        );
        wait_for("a connection to PostgreSQL", || async {
            let (client, connection) = tokio_postgres::connect(&config, NoTls).await.ok()?;
            tokio::spawn(connection);
            Some(client)
        })
        .await
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Postgres {
    /// Starts a test database for `unit` at epoch 1, with a synchronous standby if `with_standby` is true. `cache_dir`
    /// holds a template data directory between runs; pass `env!("CARGO_TARGET_TMPDIR")`.
    pub async fn start(cache_dir: impl AsRef<Path>, unit: &str, with_standby: bool) -> Self {
        let template = template(cache_dir.as_ref());
        let dir = tempfile::tempdir().unwrap();
        make_world_readable(dir.path());

        let mut primary = server(&template, dir.path(), "primary");
        let mut standby = with_standby.then(|| server(&template, dir.path(), "standby"));
        primary.start();

        let admin = primary.connect(DATABASE).await;
        let password = secret(dir.path()).password(&UnitId::new(unit).unwrap(), DATABASE);
        let setup = format!(
            "ALTER ROLE app PASSWORD '{password}'; INSERT INTO dujiang.fence VALUES (true, '{unit}', 1); \
             INSERT INTO dujiang.sync_sets VALUES ('', '{{}}', 0)"
        );
        admin.batch_execute(&setup).await.unwrap();

        if let Some(standby) = &mut standby {
            let source = format!(
                "primary_conninfo = 'host=127.0.0.1 port={} user=postgres application_name=b'\n",
                primary.port
            );
            append(&standby.data.join("postgresql.conf"), &source);
            std::fs::write(standby.data.join("standby.signal"), "").unwrap();
            standby.start();
        }

        let this = Self {
            primary,
            standby,
            _dir: dir,
        };
        if this.standby.is_some() {
            this.wait_for_standby(&admin).await;
            this.require_standby(&admin, "ANY 1 (b)").await;
        }

        this
    }

    async fn wait_for_standby(&self, admin: &Client) {
        wait_for("the standby streams", || async {
            let sql = "SELECT FROM pg_stat_replication WHERE state = 'streaming'";
            (!admin.query(sql, &[]).await.ok()?.is_empty()).then_some(())
        })
        .await;
    }

    async fn require_standby(&self, admin: &Client, names: &str) {
        let record = "UPDATE dujiang.sync_sets SET names = $1, members = '{b}', required_acks = 1";
        admin.execute(record, &[&names]).await.unwrap();
        admin
            .batch_execute(&format!(
                "ALTER SYSTEM SET synchronous_standby_names = '{names}'"
            ))
            .await
            .unwrap();
        admin
            .batch_execute("SELECT pg_reload_conf()")
            .await
            .unwrap();
        wait_for("the setting is in force", || async {
            let sql = "SELECT FROM pg_stat_replication WHERE sync_state = 'quorum'";
            (!admin.query(sql, &[]).await.ok()?.is_empty()).then_some(())
        })
        .await;
    }

    /// The TCP port on 127.0.0.1 at which the test database's original primary listens.
    pub fn port(&self) -> u16 {
        self.primary.port
    }

    /// Opens a session as the superuser `postgres` in the application's database on the test primary, and waits until
    /// the server accepts it.
    pub async fn admin(&self) -> Client {
        self.primary.connect(DATABASE).await
    }

    /// A superuser's session on the standby, once it has replayed all that it received.
    pub async fn standby_admin(&self) -> Client {
        let admin = self.standby.as_ref().unwrap().connect(DATABASE).await;
        // A commit waits for the flush on the standby, not for the replay.
        let replayed = "SELECT WHERE NOT pg_is_in_recovery() OR pg_last_wal_replay_lsn() >= pg_last_wal_receive_lsn()";
        wait_for("the standby's replay", || async {
            admin.query_opt(replayed, &[]).await.unwrap()
        })
        .await;

        admin
    }

    /// The TCP port on 127.0.0.1 at which the test database's standby listens. Panics if the fixture has no standby.
    pub fn standby_port(&self) -> u16 {
        self.standby.as_ref().unwrap().port
    }

    /// Reads the PostgreSQL log that the test primary has written since its last start.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.primary.data.with_extension("log")).unwrap()
    }

    /// Stops the standby at once. Commits on the primary then wait, because they still need the standby's
    /// acknowledgment.
    pub fn stop_standby(&mut self) {
        self.standby.as_mut().unwrap().stop();
    }

    /// Starts the standby again and waits until it streams.
    pub async fn start_standby(&mut self) {
        self.standby.as_mut().unwrap().start();
        self.wait_for_standby(&self.admin().await).await;
    }

    /// Simulates a failover: stops the primary, promotes the standby, and sets its fence to `epoch`. The new primary
    /// commits without a standby, and is reached at [`Self::standby_port`].
    pub async fn fail_over(&mut self, epoch: i64) {
        self.primary.stop();
        let standby = self.standby.as_ref().unwrap();
        let admin = standby.connect(DATABASE).await;
        admin.batch_execute("SELECT pg_promote()").await.unwrap();
        admin
            .execute("UPDATE dujiang.fence SET epoch = $1", &[&epoch])
            .await
            .unwrap();
        admin
            .batch_execute("UPDATE dujiang.sync_sets SET names = '', required_acks = 0")
            .await
            .unwrap();
    }

    /// Simulates a crash of the test database's primary, by stopping it at once without a checkpoint.
    pub fn crash(&mut self) {
        self.primary.stop();
    }

    /// Starts the test database's primary again after [`Self::crash`], and waits until it accepts connections.
    pub async fn restart(&mut self) {
        self.primary.start();
        self.admin().await;
    }

    /// Simulates a hang of the test database's primary, by suspending its processes with SIGSTOP. Connections stay open
    /// until [`Self::thaw`] resumes the processes.
    pub fn freeze(&self) {
        for pid in self.processes() {
            let _ = kill(pid, Signal::SIGSTOP);
        }
    }

    /// Resumes the processes of the test database's primary that [`Self::freeze`] has suspended.
    pub fn thaw(&self) {
        for pid in self.processes() {
            let _ = kill(pid, Signal::SIGCONT);
        }
    }

    /// The primary's processes: the postmaster and its children.
    fn processes(&self) -> Vec<Pid> {
        let postmaster = self.primary.child.as_ref().unwrap().id().cast_signed();
        let children = dujiang_service::proc::descendants_of(postmaster).unwrap();
        std::iter::once(postmaster)
            .chain(children)
            .map(Pid::from_raw)
            .collect()
    }

    /// Allows the application's role to connect to the primary if `open` is true, and otherwise blocks it and
    /// terminates its sessions. Returns once the change is in force.
    pub async fn admit(&self, open: bool) {
        let admin = self.admin().await;
        std::fs::write(
            self.primary.data.join("pg_hba.conf"),
            if open { OPEN } else { CLOSED },
        )
        .unwrap();
        admin
            .batch_execute("SELECT pg_reload_conf()")
            .await
            .unwrap();

        // The reload is asynchronous, so probe with the application's role.
        let mut config = Config::new();
        config
            .host("127.0.0.1")
            .port(self.primary.port)
            .user(DATABASE)
            .dbname(DATABASE)
            .password("wrong");

        let tls = database_tls();
        wait_for("the rules are in force", || async {
            let rejected = dujiang_pki::postgres::connect(&config, &tls).await.err()?;
            // A password error means that `pg_hba.conf` admitted the connection.
            let admitted = rejected.code() == Some(&SqlState::INVALID_PASSWORD);
            (admitted == open).then_some(())
        })
        .await;

        if !open {
            admin
                .batch_execute(
                    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'",
                )
                .await
                .unwrap();
        }
    }
}

/// Writes a fixed platform secret for tests to the file `secret` in `dir`, and returns the keyring that derives the
/// database passwords from it.
pub fn secret(dir: &Path) -> Keyring {
    let path = dir.join("secret");
    std::fs::write(&path, "a secret of the tests").unwrap();
    Keyring::read(&path).unwrap()
}

fn server(template: &Path, dir: &Path, name: &str) -> Server {
    let data = dir.join(name);
    run(Command::new("cp").arg("-a").arg(template).arg(&data));
    write_identity(&data);

    let port = free_port();
    Server {
        data,
        port,
        child: None,
    }
}

fn bin_dir() -> &'static Path {
    static PROGRAMS: OnceLock<PathBuf> = OnceLock::new();
    PROGRAMS.get_or_init(|| {
        let versions = std::fs::read_dir("/usr/lib/postgresql").expect("PostgreSQL is installed");
        let mut versions: Vec<PathBuf> = versions
            .map(|entry| entry.unwrap().path().join("bin"))
            .filter(|bin| bin.join("postgres").exists())
            .collect();
        versions.sort();
        versions.pop().expect("PostgreSQL is installed")
    })
}

/// A command for a PostgreSQL program. Under root it runs as the user `postgres`, because PostgreSQL refuses to run as
/// root.
fn program(name: &str) -> Command {
    let mut command = Command::new(bin_dir().join(name));
    if let Some(user) = unprivileged() {
        command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
    }
    command
}

fn unprivileged() -> Option<User> {
    Uid::effective()
        .is_root()
        .then(|| User::from_name("postgres").unwrap().expect("user postgres"))
}

fn make_world_readable(dir: &Path) {
    std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o755)).unwrap();
}

/// Writes the server's certificate files, readable only by PostgreSQL.
fn write_identity(data: &Path) {
    let identity = authority().bundle("dc/a/postgres");
    for (name, text) in [
        ("identity.pem", identity.certificate_and_key()),
        ("authority.pem", identity.ca_certificate().to_owned()),
    ] {
        let path = data.join(name);
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        if let Some(user) = unprivileged() {
            std::os::unix::fs::chown(&path, Some(user.uid.as_raw()), Some(user.gid.as_raw()))
                .unwrap();
        }
    }
}

fn append(path: &Path, text: &str) {
    use std::io::Write;
    std::fs::OpenOptions::new()
        .append(true)
        .open(path)
        .unwrap()
        .write_all(text.as_bytes())
        .unwrap();
}

fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
}

/// Returns the path of a template data directory with the application's role, database and fence, which each test
/// copies instead of running `initdb`. Creates the template in `dir` on first use.
fn template(dir: &Path) -> PathBuf {
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _guard = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    let version = bin_dir()
        .parent()
        .unwrap()
        .file_name()
        .unwrap()
        .to_string_lossy()
        .into_owned();

    // The cache key covers the configuration and schema.
    let content = sha2::Sha256::digest(format!("{CONFIGURATION}{OPEN}{FENCE}{DROP_TEMPLATES:?}"));
    let path = dir.join(format!(
        "template-{version}-{:02x}{:02x}{:02x}",
        content[0], content[1], content[2]
    ));
    if !path.exists() {
        make_template(&path);
    }

    path
}

fn make_template(path: &Path) {
    let dir = tempfile::tempdir().unwrap();
    make_world_readable(dir.path());

    let data = dir.path().join("data");
    std::fs::create_dir(&data).unwrap();
    if let Some(user) = unprivileged() {
        std::os::unix::fs::chown(&data, Some(user.uid.as_raw()), Some(user.gid.as_raw())).unwrap();
    }

    let options = [
        "-U",
        "postgres",
        "-A",
        "trust",
        "-k",
        "-N",
        "-E",
        "UTF8",
        "--locale=C.UTF-8",
        "--wal-segsize=1",
    ];

    run(program("initdb").arg("-D").arg(&data).args(options));
    append(&data.join("postgresql.conf"), CONFIGURATION);
    let major = std::fs::read_to_string(data.join("PG_VERSION")).unwrap();
    if major.trim().parse::<u32>().unwrap() >= 18 {
        append(
            &data.join("postgresql.conf"),
            "max_active_replication_origins = 60\n",
        );
    }
    write_identity(&data);
    bootstrap(&data);
    std::fs::write(data.join("pg_hba.conf"), OPEN).unwrap();

    // Concurrent tests may build the same template; the first rename wins.
    let staging = path.with_extension(std::process::id().to_string());
    run(Command::new("cp").arg("-a").arg(&data).arg(&staging));
    if std::fs::rename(&staging, path).is_err() {
        std::fs::remove_dir_all(&staging).unwrap();
    }
}

/// Creates the application's role, its database and the fence in the new data directory `data`, by running a temporary
/// PostgreSQL server. Also drops the template databases.
fn bootstrap(data: &Path) {
    let mut server = Server {
        data: data.to_owned(),
        port: free_port(),
        child: None,
    };
    server.start();

    let port = server.port.to_string();
    let psql = |database: &str| {
        let mut command = Command::new(bin_dir().join("psql"));
        command.args([
            "-h",
            "127.0.0.1",
            "-p",
            &port,
            "-U",
            "postgres",
            "-v",
            "ON_ERROR_STOP=1",
            "-q",
            "-d",
            database,
        ]);

        command
    };

    let deadline = Instant::now() + DEADLINE;
    while !psql("postgres")
        .args(["-c", "SELECT"])
        .output()
        .unwrap()
        .status
        .success()
    {
        assert!(
            Instant::now() < deadline,
            "the template server did not start"
        );
        std::thread::sleep(Duration::from_millis(50));
    }

    run(psql("postgres").args([
        "-c",
        "CREATE ROLE app LOGIN; CREATE ROLE dujiang_maintenance",
        "-c",
        "CREATE DATABASE app OWNER app",
    ]));
    run(psql(DATABASE).args(["-c", FENCE]));
    for statement in DROP_TEMPLATES {
        run(psql(DATABASE).args(["-c", statement]));
    }

    server.signal(Signal::SIGINT);
    server.child.take().unwrap().wait().unwrap();
}
