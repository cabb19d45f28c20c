//! Test support: local replicas of one unit, each with its own directory and port.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::application::workload::Connector;
use dujiang_api::postgres::options::DatabaseOptions;
use dujiang_api::unit::SyncSet;
use dujiang_pki::Keyring;
use dujiang_pki::postgres::Tls;
use dujiang_pki::testing::TestCa;
use dujiang_postgres::{
    Installation, ListenMode, Replica, Settings, Tuning, Upstream, WalCompatibility, shared_memory,
};
use dujiang_service::clock::boottime_ms;
use dujiang_service::ports::free_address;
use dujiang_types::{AppId, DcId, Epoch, Lsn, Position, UnitId};
use dujiang_unit::agent::Process;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};
use tokio_postgres::Client;

/// Timeout of every wait; generous, because the machine may be busy.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
pub(crate) const SECRET: &[u8] = b"a secret for tests";

/// The standalone guard binary.
pub(crate) fn guard_program() -> PathBuf {
    PathBuf::from(env!("CARGO_BIN_EXE_dujiang-guard"))
}

/// A temporary directory that PostgreSQL's user can access.
pub(crate) fn temp_dir() -> TempDir {
    let dir = tempfile::Builder::new()
        .prefix("dujiang-postgres-")
        .tempdir()
        .unwrap();
    fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).unwrap();
    dir
}

pub(crate) fn dc(name: &str) -> DcId {
    DcId::new(name).unwrap()
}

pub(crate) fn set(need: u8, members: &[&str]) -> SyncSet {
    SyncSet {
        members: members.iter().map(|name| dc(name)).collect::<BTreeSet<_>>(),
        required_acks: need,
    }
}

/// A release that `scripts/install-deps databases` installs.
pub(crate) fn release(version: &str) -> Installation {
    let tools = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../target/tools");
    let bin = tools.join(format!("postgresql-{version}/bin"));
    let bin = bin.canonicalize();

    Installation::find()
        .unwrap()
        .with_binaries(bin.expect("run scripts/install-deps databases"))
}

pub(crate) fn settings(dir: &Path, name: &str) -> Settings {
    let database_identity = dir.join(name).join("postgres.pem");
    fs::create_dir_all(dir.join(name)).unwrap();

    let ca = TestCa::persisted_in(dir);
    ca.bundle(&format!("dc/{name}/postgres"))
        .write(&database_identity)
        .unwrap();
    Settings {
        connector: Connector::Sdk,
        identity: ca.identity(&format!("dc/{name}/agent")),
        database_identity,
        unit: UnitId::new("unit-1").unwrap(),
        dc: dc(name),
        member: dc(name),
        application: AppId::new("app").unwrap(),
        address: free_address(),
        listen: ListenMode::Network,
        dir: dir.join(name).join("units/unit-1"),
        run: dir.join(name).join("run"),
        log: dir.join(name).join("log"),
        secret: Keyring::new(SECRET),
        installation: Installation::find().unwrap(),
        guard: guard_program(),
        env: BTreeMap::new(),
        budget: None,
        tuning: Tuning {
            shared_buffers_mb: 16,
            memory_mib: None,
            wal_keep_mb: 32,
            slot_keep_mb: 64,
            repair_stall_s: 60,
        },
        parameters: BTreeMap::new(),
        options: DatabaseOptions::default(),
    }
}

/// A replica that is stopped when the test ends, also by a panic.
pub(crate) struct Node {
    pub(crate) replica: Replica,
}

impl Node {
    pub(crate) async fn new(dir: &Path, name: &str) -> Self {
        Self::with(settings(dir, name)).await
    }

    pub(crate) async fn with(settings: Settings) -> Self {
        Self {
            replica: Replica::open(settings).await.unwrap(),
        }
    }

    /// A replica that has become primary of epoch 1 and waits for `set`.
    pub(crate) async fn primary(dir: &Path, name: &str, set: &SyncSet) -> Self {
        let node = crate::fixtures::node(dir, name).await;
        node.replica.start().await.unwrap();
        node.promote(1, set).await;
        node
    }

    /// A new replica that is cloned from `primary` and follows it.
    pub(crate) async fn standby(dir: &Path, name: &str, primary: &Self) -> Self {
        let node = Self::new(dir, name).await;
        node.replica.copy_from(&primary.upstream()).await.unwrap();
        node.replica.start().await.unwrap();
        node.follow(primary).await;
        node
    }

    pub(crate) fn upstream(&self) -> Upstream {
        let settings = self.replica.settings();
        Upstream {
            dc: settings.dc.clone(),
            address: settings.address,
        }
    }

    /// The CA shared by all nodes of the test.
    pub(crate) fn ca(&self) -> TestCa {
        TestCa::persisted_in(self.replica.settings().dir.ancestors().nth(3).unwrap())
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.replica.settings().dir.join("pgdata")
    }

    pub(crate) async fn promote(&self, epoch: u64, set: &SyncSet) {
        self.position().await;
        self.replica.lease(boottime_ms() + 60_000).await.unwrap();
        self.replica.promote(Epoch(epoch), set).await.unwrap();
    }

    /// Asks the replica to follow `primary`, and returns whether their WAL is compatible.
    pub(crate) async fn try_follow(&self, primary: &Self) -> WalCompatibility {
        loop {
            self.position().await;
            match self.replica.follow(&primary.upstream()).await {
                // The position is unknown again whenever replay wakes up. The agent retries as well.
                Err(error) if error.to_string().contains("is not known yet") => {}
                result => return result.unwrap(),
            }
        }
    }

    pub(crate) async fn follow(&self, primary: &Self) {
        let compatibility = self.try_follow(primary).await;
        assert_eq!(compatibility, WalCompatibility::Compatible);

        self.wait_for("streaming", |process| {
            matches!(
                process,
                Process::Standby {
                    streaming: true,
                    ..
                }
            )
        })
        .await;
    }

    /// Waits until the observed server state satisfies the condition.
    pub(crate) async fn wait_for(
        &self,
        what: &str,
        expected: impl Fn(&Process) -> bool,
    ) -> Process {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let process = self.replica.observe().await.unwrap();
            if expected(&process) {
                return process;
            }

            assert!(
                Instant::now() < deadline,
                "timed out waiting for {what}: {process:?}"
            );

            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Waits until the end of the WAL is known.
    pub(crate) async fn position(&self) -> Position {
        match self
            .wait_for("a position", |process| position_of(process).is_some())
            .await
        {
            Process::Standby {
                position: Some(position),
                ..
            }
            | Process::Primary {
                position: Some(position),
                ..
            } => position,
            _ => unreachable!(),
        }
    }

    pub(crate) async fn wait_for_flush(&self, to: Lsn) {
        self.wait_for("log", |process| {
            position_of(process).is_some_and(|at| at.flushed >= to)
        })
        .await;
    }

    pub(crate) async fn wait_for_replay(&self, to: Lsn) {
        self.wait_for(
            "replay",
            |process| matches!(process, Process::Standby { replayed: Some(at), .. } if *at >= to),
        )
        .await;
    }

    /// Connects as the application.
    pub(crate) async fn connect(&self) -> Result<Client, tokio_postgres::Error> {
        self.connect_as("app").await
    }

    pub(crate) async fn connect_as(&self, role: &str) -> Result<Client, tokio_postgres::Error> {
        let settings = self.replica.settings();
        let mut config = tokio_postgres::Config::new();
        config
            .host(settings.address.ip().to_string())
            .port(settings.address.port())
            .user(role)
            .dbname("app");
        config
            .password(settings.secret.password(&settings.unit, role))
            .connect_timeout(TIMEOUT);

        let path = match role {
            "dujiang" => "agent".to_owned(),
            "dujiang_replication" => "postgres".to_owned(),
            application => format!("application/{application}"),
        };
        let identity = match role {
            "dujiang_readonly" => self.ca().identity("readonly"),
            "dujiang_dba" => self.ca().identity("dba"),
            _ => self.ca().identity(&format!("dc/{}/{path}", settings.dc)),
        };

        let tls = Tls::new(&identity, &settings.dc).unwrap();
        let (client, connection) = dujiang_pki::postgres::connect(&config, &tls).await?;
        tokio::spawn(connection);
        Ok(client)
    }

    /// The IDs of all PostgreSQL processes of this node.
    pub(crate) fn processes(&self) -> Vec<i32> {
        dujiang_service::proc::processes_in(&self.data()).unwrap()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // Finds the guard by its record and PostgreSQL by its working directory.
        let settings = self.replica.settings();
        let record = settings.run.join(format!("guard-{}.json", settings.unit));
        let record: Option<dujiang_service::process::Record> =
            dujiang_service::files::read_json(&record).unwrap_or_default();
        let guard = record.filter(|record| {
            dujiang_service::proc::stat(record.pid)
                .is_ok_and(|stat| stat.start_ticks == record.start_ticks)
        });

        for pid in self
            .processes()
            .into_iter()
            .chain(guard.map(|guard| guard.pid))
        {
            let _ = nix::sys::signal::kill(
                nix::unistd::Pid::from_raw(pid),
                nix::sys::signal::Signal::SIGKILL,
            );
        }

        let deadline = std::time::Instant::now() + TIMEOUT;
        while !self.processes().is_empty() && std::time::Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(5));
        }

        shared_memory::release_all(&settings.installation, &settings.dir);
    }
}

fn position_of(process: &Process) -> Option<Position> {
    match process {
        Process::Standby { position, .. } | Process::Primary { position, .. } => *position,
        _ => None,
    }
}

/// Waits until `condition` holds. Some conditions hold for only a few milliseconds.
pub(crate) async fn wait_for(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        sleep(Duration::from_millis(10)).await;
    }
}
