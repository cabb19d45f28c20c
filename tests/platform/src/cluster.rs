//! Starts a complete platform of real processes for one test, with private loopback networks and a temporary
//! directory.

use std::fs::{self, File};
use std::io;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{self, Child, Output, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

use dujiang_api::status::Status;
use dujiang_bank_tools::load::{Load, Options};
use dujiang_bank_tools::operations::Journal;
use dujiang_bank_tools::request::Request;
use dujiang_bank_tools::verify::{self, Report, UnitSource};
use dujiang_bank_tools::workload::{self, Mix};
use dujiang_client::Client;
use dujiang_drill::health::{ClientExt as _, Goal};
use dujiang_drill::{LoadSpec, faults, violations};
use dujiang_hooks::environment::Environment;
use dujiang_local::processes::{self, Kind, Process};
use dujiang_types::{DcId, Failure, UnitId};
use serde_json::{Value, json};
use tokio::process::Command;
use tokio_util::sync::CancellationToken;

use crate::lists::{self, ListGenerator, ListsReport};
use crate::manifest::{self, BANK, LISTS, SETTINGS};
pub use crate::manifest::{DATA_CENTERS, Networks};
use crate::primaries::PrimaryMonitor;
use crate::sharing::{self, Fixture, IdlePlatform};

/// Name of the optional witness, which runs only an etcd member.
pub const WITNESS: &str = "xian-w";
/// The timeout for one `dujiang` command. `up` takes tens of seconds in a debug build on two busy CPUs.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(180);
/// Deadline for any condition that a test waits for.
pub const TIMEOUT: Duration = Duration::from_secs(120);
/// The values of N for the loopback networks `127.N.0.0/16` that tests may use. Lower values are reserved for the
/// examples, and for Alertmanager, which also listens in the network `127.(N ^ 128).0.0/16`.
const SECOND_OCTETS: std::ops::Range<u16> = 192..250;
/// A listener on this port of a network's first address claims the network for one test.
const CLAIM_PORT: u16 = 6_999;
const ACCOUNTS: u32 = 60;

/// Why the binaries under test could not be built.
#[derive(Debug, thiserror::Error)]
enum BuildError {
    #[error("the test is not in a target directory")]
    OutsideTarget,
    #[error("{stderr}")]
    Cargo { stderr: String },
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

/// A platform of three data centers with three units, one at home in each.
#[derive(Debug)]
pub struct Cluster {
    /// The data directory. Its parent is a temporary directory, which also has the manifest and the journals.
    data: PathBuf,
    networks: Networks,
    bin_dir: PathBuf,
    reaper: Child,
    primaries: PrimaryMonitor,
    /// The standard fixture that this platform was started as, if scenarios may share the platform.
    fixture: Option<Fixture>,
    /// The number of payments that earlier scenarios on this platform had acknowledged.
    inherited_acknowledged: u64,
    /// Whether the platform outlives this value, for the next scenario.
    is_handed_over: bool,
    lock: Option<File>,
}

fn failed(action: &str) -> impl FnOnce(io::Error) -> Failure {
    move |error| Failure::because(format!("cannot {action}"), &error)
}

impl Cluster {
    /// Creates the directory and the manifest without starting anything.
    pub fn prepare() -> Result<Self, Failure> {
        let bin_dir = binaries()?;
        let lock = exclusive_lock().map_err(failed("wait for other test platforms"))?;
        // An idle platform would compete for the CPUs. Dropping its `Cluster` stops the platform.
        drop(Self::take_idle()?);
        Self::create(bin_dir, Some(lock), claim_networks()?)
    }

    /// Returns a healthy platform with every unit at home: the platform that an earlier scenario has handed over, or a new one.
    ///
    /// The scenario must not depend on the first business day, on epochs, or on an empty history of operations.
    /// It may end with [`Self::hand_over`]. See [`sharing`].
    pub async fn shared(fixture: Fixture) -> Result<Self, Failure> {
        let lock = exclusive_lock().map_err(failed("wait for other test platforms"))?;
        if let Some(mut cluster) = Self::take_idle()?
            && cluster.fixture == Some(fixture)
            && cluster.wait_healthy().await.is_ok()
        {
            eprintln!("using the platform of the previous scenario");
            cluster.lock = Some(lock);
            return Ok(cluster);
        }

        let mut cluster = Self::create(binaries()?, Some(lock), claim_networks()?)?;
        cluster.fixture = Some(fixture);
        if fixture != Fixture::Patient {
            cluster = cluster.with_fast_failover()?;
        }
        if fixture == Fixture::Replicated {
            return cluster.up_ha().await;
        }

        cluster.up().await?;
        cluster.wait_healthy().await?;
        Ok(cluster)
    }

    /// Ends a scenario that began with [`Self::shared`], and leaves the platform to the next scenario if it is healthy.
    ///
    /// Only a scenario whose writes are all in [`Self::journal`], and whose loads have stopped, may call this.
    pub async fn hand_over(mut self) {
        let Some(fixture) = self.fixture else {
            return;
        };
        if sharing::idle_file().is_none() {
            return;
        }

        match self.leave_idle(fixture).await {
            Ok(()) => self.is_handed_over = true,
            Err(error) => eprintln!("the next scenario gets a new platform: {error}"),
        }
    }

    async fn leave_idle(&self, fixture: Fixture) -> Result<(), Failure> {
        self.wait_healthy().await?;
        self.dujiang(&["platform", "failback"]).await?;
        self.wait_healthy().await?;

        let mut acknowledged = self.inherited_acknowledged;
        if self.journal().exists() {
            let report = self.verify().await?;
            if !report.is_clean() {
                return Err(Failure::failed("the ledger has violations"));
            }
            acknowledged += report.journal.map_or(0, |journal| journal.acknowledged);
        }
        if self.primaries.has_conflicts() {
            return Err(Failure::failed("a unit had two primaries"));
        }

        let idle = IdlePlatform {
            fixture,
            data: self.data.clone(),
            prefix: self.networks.prefix.clone(),
            acknowledged,
        };
        idle.leave().map_err(failed("describe the idle platform"))
    }

    /// Takes charge of the platform that a scenario has handed over, if there is one. The caller holds the [`exclusive_lock`].
    fn take_idle() -> Result<Option<Self>, Failure> {
        let Some(idle) = IdlePlatform::take().map_err(failed("take the idle platform"))? else {
            return Ok(None);
        };

        let claim = TcpListener::bind((format!("{}.0.1", idle.prefix), CLAIM_PORT));
        let claim = claim.map_err(failed("reserve the idle platform's networks"))?;
        let networks = Networks {
            prefix: idle.prefix,
            launchers: Vec::new(),
            claim: Some(claim),
        };

        let mut cluster = Self::open(idle.data, binaries()?, networks)?;
        cluster.fixture = Some(idle.fixture);
        cluster.inherited_acknowledged = idle.acknowledged;
        Ok(Some(cluster))
    }

    /// Like [`Self::prepare`] with a witness, for [`Self::up_ha`].
    pub fn prepare_with_witness() -> Result<Self, Failure> {
        Self::prepare()?.with_fast_failover()?.with_witness()
    }

    /// Adds a witness to the manifest.
    pub fn with_witness(self) -> Result<Self, Failure> {
        let address = format!("{}.14.1", self.networks.prefix);
        let host = json!({"dc": WITNESS, "address": address, "witness": true});
        self.edit_manifest("Host", WITNESS, host)?;
        if let Some(launcher) = self.networks.launchers.get(DATA_CENTERS.len()) {
            self.edit_settings(json!({"launchers": {WITNESS: launcher}}))?;
        }
        Ok(self)
    }

    /// Like [`Self::prepare`] in the given networks. The caller holds the [`exclusive_lock`].
    pub fn prepare_in(networks: Networks) -> Result<Self, Failure> {
        Self::create(binaries()?, None, networks)
    }

    /// Creates an empty data directory for another host of this platform. This cluster's split-brain monitor also
    /// watches the replicas in the new directory.
    pub fn another_machine(&self) -> Result<Self, Failure> {
        let networks = Networks {
            prefix: self.networks.prefix.clone(),
            launchers: Vec::new(),
            claim: None,
        };
        Self::create(self.bin_dir.clone(), None, networks)
            .inspect(|other| self.primaries.add(&other.data))
    }

    fn create(bin_dir: PathBuf, lock: Option<File>, networks: Networks) -> Result<Self, Failure> {
        let dir = tempfile::Builder::new()
            .prefix("dujiang-cluster-")
            .tempdir();
        let dir = dir.map_err(failed("create a temporary directory"))?;

        // Under root, PostgreSQL runs as another user that must traverse this directory.
        let open = fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755));
        open.map_err(failed("set the directory's permissions"))?;

        let mut cluster = Self::open(dir.keep().join("data"), bin_dir, networks)?;
        cluster.lock = lock;

        manifest::create(&cluster.manifest(), &cluster.networks)
            .map_err(failed("write the manifest"))?;
        Ok(cluster)
    }

    /// Starts monitoring the platform in `data`, which need not exist yet, and takes responsibility for removing the
    /// platform at the end.
    fn open(data: PathBuf, bin_dir: PathBuf, networks: Networks) -> Result<Self, Failure> {
        Ok(Self {
            reaper: reaper(&bin_dir, &data).map_err(failed("start the reaper"))?,
            primaries: PrimaryMonitor::start(&data),
            data,
            networks,
            bin_dir,
            fixture: None,
            inherited_acknowledged: 0,
            is_handed_over: false,
            lock: None,
        })
    }

    /// Adds the lists application, with `args` and one unit in the first data center, to the manifest.
    pub fn with_lists(self, args: &[&str]) -> Result<Self, Failure> {
        let route = json!({"prefix": "/v1/lists/", "key": {"in": "segment", "form": "hash"}, "deduplicates": true});
        let application = json!({"command": "dujiang-lists", "sdk": true, "args": args, "data_centers": DATA_CENTERS,
            "instances": 1, "routes": [route]});
        self.edit_manifest("Application", LISTS, application)?;

        let unit = json!({"application": LISTS, "home": DATA_CENTERS[0], "replicas": DATA_CENTERS, "slots": ["0-16383"],
            "durability": "synchronous", "port": 5404});
        self.edit_manifest("Unit", "unit-4", unit)?;
        Ok(self)
    }

    /// Removes the applications and their units from the manifest.
    pub fn without_applications(self) -> Result<Self, Failure> {
        self.remove_from_manifest("Unit")?;
        self.remove_from_manifest("Application")?;
        Ok(self)
    }

    /// Selects the default timing profile, for a test that measures a failover or needs a lease to expire.
    pub fn with_fast_failover(self) -> Result<Self, Failure> {
        self.edit_settings(json!({"timing": "fast"}))?;
        Ok(self)
    }

    /// The documents of the manifest.
    pub fn manifest_documents(&self) -> Result<Vec<Value>, Failure> {
        manifest::read(&self.manifest()).map_err(failed("read the manifest"))
    }

    /// Applies a JSON Merge Patch to the spec of a document of the manifest, or appends a document with that spec.
    pub fn edit_manifest(&self, kind: &str, name: &str, patch: Value) -> Result<(), Failure> {
        manifest::edit(&self.manifest(), kind, name, patch).map_err(failed("edit the manifest"))
    }

    /// Like [`Self::edit_manifest`], for the platform's settings.
    pub fn edit_settings(&self, patch: Value) -> Result<(), Failure> {
        self.edit_manifest(SETTINGS, "", patch)
    }

    /// Removes all documents of a kind from the manifest.
    pub fn remove_from_manifest(&self, kind: &str) -> Result<(), Failure> {
        manifest::remove(&self.manifest(), kind).map_err(failed("edit the manifest"))
    }

    /// Starts a platform and waits until it is healthy.
    pub async fn start() -> Result<Self, Failure> {
        let cluster = Self::prepare()?;
        cluster.up().await?;
        cluster.wait_healthy().await?;
        Ok(cluster)
    }

    /// Like [`Self::start`] with a replicated control plane and the default timing profile.
    pub async fn start_ha() -> Result<Self, Failure> {
        Self::prepare()?.with_fast_failover()?.up_ha().await
    }

    /// Uses the executables in another directory.
    #[must_use]
    pub fn with_binaries(mut self, dir: PathBuf) -> Self {
        self.bin_dir = dir;
        self
    }

    /// Runs `up --ha` and waits until the platform is healthy.
    pub async fn up_ha(self) -> Result<Self, Failure> {
        let cluster = self;
        let manifest = cluster.manifest();
        cluster
            .dujiang(&["up", "--detach", "--ha", "-f", &manifest.to_string_lossy()])
            .await?;
        cluster.wait_healthy().await?;
        Ok(cluster)
    }

    /// Path of the manifest.
    pub fn manifest(&self) -> PathBuf {
        self.data.with_file_name("manifest.yaml")
    }

    /// The data directory.
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// The split-brain monitor. Dropping the cluster panics if the monitor has seen two primaries and the test has not
    /// taken that conflict.
    pub fn primaries(&self) -> &PrimaryMonitor {
        &self.primaries
    }

    /// Path of the journal that all bank loads append to.
    pub fn journal(&self) -> PathBuf {
        self.data.with_file_name("journal.jsonl")
    }

    /// Path of the journal that all list-append loads append to.
    pub fn lists_journal(&self) -> PathBuf {
        self.data.with_file_name("lists.jsonl")
    }

    /// Runs `dujiang up --detach`, which returns once the platform serves.
    pub async fn up(&self) -> Result<(), Failure> {
        let manifest = self.manifest();
        let manifest = manifest.to_string_lossy();
        self.dujiang(&["up", "--filename", &manifest, "--detach", "-o", "json"])
            .await
            .map(drop)
    }

    /// Runs `dujiang down`, which stops the platform.
    pub async fn down(&self) -> Result<(), Failure> {
        self.dujiang(&["down"]).await.map(drop)
    }

    /// Runs `dujiang` and returns its stdout. A non-zero exit status is an error.
    pub async fn dujiang(&self, args: &[&str]) -> Result<String, Failure> {
        let output = self.try_dujiang(args).await?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() {
            return Ok(text(&output.stdout));
        }

        let command = args.join(" ");
        let status = output.status.to_string();
        let output = format!("{}{}", text(&output.stderr), text(&output.stdout));
        Err(Failure::failed(format!(
            "dujiang {command} ended with {status}: {output}"
        )))
    }

    /// Builds a `dujiang` command for this platform.
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(self.bin_dir.join("dujiang"));
        command
            .arg("--data")
            .arg(&self.data)
            .args(args)
            .stdin(Stdio::null())
            .kill_on_drop(true);

        command
    }

    /// Runs `dujiang` and returns its output regardless of the exit status.
    pub async fn try_dujiang(&self, args: &[&str]) -> Result<Output, Failure> {
        let output = tokio::time::timeout(COMMAND_TIMEOUT, self.command(args).output()).await;
        let output = output.map_err(|elapsed| io::Error::new(io::ErrorKind::TimedOut, elapsed));
        output.flatten().map_err(failed("run dujiang"))
    }

    /// An API client with the operator's certificate.
    pub fn control(&self) -> Result<Client, Failure> {
        dujiang_hooks::connect(&self.data, None)
    }

    /// Removes the data directory and the shared memory segments of killed databases.
    fn purge(&self) -> io::Result<()> {
        let mut command = process::Command::new(self.bin_dir.join("dujiang"));
        command
            .args(["down", "--purge", "--yes", "--data"])
            .arg(&self.data)
            .stdin(Stdio::null());

        let output = command.output()?;
        if output.status.success() {
            return Ok(());
        }

        Err(io::Error::other(
            String::from_utf8_lossy(&output.stderr).into_owned(),
        ))
    }

    /// Main address of the data center at index `number` of [`DATA_CENTERS`].
    pub fn host(&self, number: u8) -> String {
        format!("{}.{}.1", self.networks.prefix, 11 + number)
    }

    /// Waits until every unit serves with all replicas in its sync set.
    pub async fn wait_healthy(&self) -> Result<Status, Failure> {
        self.control()?
            .wait_for(TIMEOUT, |status| Goal::Healthy.unmet(status))
            .await
    }

    /// Waits until every unit serves.
    pub async fn wait_serving(&self) -> Result<Status, Failure> {
        self.control()?
            .wait_for(TIMEOUT, |status| Goal::Serving.unmet(status))
            .await
    }

    /// The bank's endpoints and credentials.
    pub fn environment(&self) -> Result<Environment, Failure> {
        Environment::open(&self.data, BANK)
    }

    /// Starts a bank load that runs until stopped.
    pub async fn load(&self, rate: u32, mix: Mix, seed: u64) -> Result<Load<Request>, Failure> {
        workload::start(
            &Options::new(self.environment()?, self.journal(), rate, seed),
            ACCOUNTS,
            mix,
        )
        .await
    }

    /// Starts a list-append load that runs until stopped and then reads every list.
    pub fn load_lists(&self, rate: u32, seed: u64) -> Result<Load<lists::Request>, Failure> {
        let options = Options::new(
            Environment::open(&self.data, LISTS)?,
            self.lists_journal(),
            rate,
            seed,
        );
        let client = options.client()?;
        let generator = ListGenerator::new(seed, client.routing_keys(&options.run, 1).concat());

        Ok(Load::spawn(&options, client, generator))
    }

    /// Checks the history of all list-append loads.
    pub fn verify_lists(&self) -> Result<ListsReport, Failure> {
        Ok(lists::check(&Journal::read(&self.lists_journal())?))
    }

    /// Options for a drill of the bank with a load rate of 20 operations per second. The drill appends to
    /// [`Self::journal`].
    pub fn drill_options(&self, seed: u64, duration: Duration) -> dujiang_drill::Options {
        let load = LoadSpec {
            rate: 20,
            keys: ACCOUNTS,
            seed,
        };
        dujiang_drill::Options {
            load,
            duration: Some(duration),
            journal: self.journal(),
            cancel: CancellationToken::new(),
        }
    }

    /// Powers a data center on or off.
    pub fn set_power(&self, dc: &DcId, on: bool) -> Result<(), Failure> {
        faults::set_power(&self.data, dc, on).map_err(failed("switch the power"))
    }

    /// Path of one of the workspace's binaries.
    pub fn binary(&self, name: &str) -> PathBuf {
        self.bin_dir.join(name)
    }

    /// Verifies the ledger against the complete journal. A violation also fails the entire test run.
    ///
    /// On a shared platform, the report's count of acknowledged payments excludes the payments of earlier scenarios.
    pub async fn verify(&self) -> Result<Report, Failure> {
        self.verify_through(&self.environment()?).await
    }

    /// Like [`Self::verify`] with the database endpoints of `environment`.
    pub async fn verify_through(&self, environment: &Environment) -> Result<Report, Failure> {
        let journal = Journal::read(&self.journal())?;
        let options = verify::Options {
            complete_history: true,
            ..verify::Options::default()
        };
        let mut report = verify::verify(
            &UnitSource::all(environment),
            Some(&journal),
            options,
            |_| {},
        )
        .await?;

        if let Some(journal) = &mut report.journal {
            journal.acknowledged = journal
                .acknowledged
                .saturating_sub(self.inherited_acknowledged);
        }

        violations::record(&report.violations);
        Ok(report)
    }

    /// Running processes of one kind, optionally in one data center.
    pub fn processes(&self, kind: &Kind, dc: Option<&DcId>) -> Result<Vec<Process>, Failure> {
        let matches = processes::find(&self.data, dc).map_err(failed("look for processes"))?;
        Ok(matches
            .into_iter()
            .filter(|process| process.kind == *kind)
            .collect())
    }

    /// The postmaster of a replica, if it is running.
    pub fn postmaster(&self, dc: &DcId, unit: &UnitId) -> Result<Option<Process>, Failure> {
        processes::postmaster(&self.data, dc, unit).map_err(failed("look for a database"))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // The reaper must not purge a directory that is kept for debugging.
        if let Err(error) = self.reaper.kill().and_then(|()| self.reaper.wait()) {
            tracing::warn!(%error, "cannot stop the test platform's reaper");
        }
        if self.is_handed_over {
            return;
        }

        if self.data.exists()
            && let Err(error) = processes::kill_all(&self.data, None)
        {
            tracing::error!(%error, "processes of a test platform are left over");
        }

        let dir = self.data.parent().unwrap_or(&self.data);
        if std::thread::panicking() || self.primaries.has_conflicts() {
            // Keep the logs of a failed test.
            eprintln!("the platform's directory is kept: {}", dir.display());
            return;
        }

        if self.data.exists()
            && let Err(error) = self.purge()
        {
            tracing::warn!(%error, "a test platform leaves shared memory of its databases behind");
        }
        if let Err(error) = fs::remove_dir_all(dir) {
            tracing::warn!(%error, "cannot remove a test platform's directory");
        }
    }
}

/// Starts a process that purges the platform if the test is killed. The process runs in its own session, so that
/// signals sent to the test do not reach it.
fn reaper(bin_dir: &Path, data: &Path) -> io::Result<Child> {
    // The kernel closes the pipe when the test process exits.
    let script = "cat >/dev/null; exec \"$0\" down --purge --yes --data \"$1\"";
    let mut command = process::Command::new("setsid");
    command
        .args(["sh", "-c", script])
        .arg(bin_dir.join("dujiang"))
        .arg(data);

    command
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
}

/// Waits until no other test platform of this user runs, because two would starve each other of CPU. The
/// kernel releases the lock on exit.
pub fn exclusive_lock() -> io::Result<File> {
    let name = format!("dujiang-test-platform-{}.lock", nix::unistd::geteuid());
    let file = File::options()
        .create(true)
        .append(true)
        .open(std::env::temp_dir().join(name))?;
    file.lock()?;
    Ok(file)
}

/// Reserves an unused loopback prefix.
fn claim_networks() -> Result<Networks, Failure> {
    let count = SECOND_OCTETS.end - SECOND_OCTETS.start;
    let first = u16::try_from(std::process::id() % u32::from(count)).unwrap_or_default();
    for step in 0..count {
        let net = u8::try_from(SECOND_OCTETS.start + (first + step) % count).unwrap_or(u8::MAX);
        if let Ok(claim) = TcpListener::bind((format!("127.{net}.0.1"), CLAIM_PORT)) {
            let prefix = format!("127.{net}");
            return Ok(Networks {
                prefix,
                launchers: Vec::new(),
                claim: Some(claim),
            });
        }
    }

    Err(Failure::failed("all loopback networks are in use"))
}

/// The environment variable that names a directory of prebuilt binaries, which are then used without running Cargo.
const BUILT_ENV: &str = "DUJIANG_BUILT";

/// The directory of up-to-date binaries, built on first use.
pub fn binaries() -> Result<PathBuf, Failure> {
    static BUILT: OnceLock<Result<PathBuf, BuildError>> = OnceLock::new();
    if let Some(dir) = std::env::var_os(BUILT_ENV) {
        return Ok(dir.into());
    }

    BUILT
        .get_or_init(build)
        .as_ref()
        .cloned()
        .map_err(|error| Failure::failed(format!("cannot build the binaries: {error}")))
}

fn build() -> Result<PathBuf, BuildError> {
    // Binaries are in TARGET/PROFILE, and tests somewhere below.
    let test = std::env::current_exe()?;
    let profile = test
        .ancestors()
        .find(|dir| dir.ends_with("debug") || dir.ends_with("release"));
    let profile = profile.ok_or(BuildError::OutsideTarget)?;
    let target = profile.parent().ok_or(BuildError::OutsideTarget)?;
    let mut command =
        process::Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command
        .args(["build", "--quiet", "--workspace", "--bins", "--target-dir"])
        .arg(target);
    if profile.ends_with("release") {
        command.arg("--release");
    }

    let output = command.current_dir(env!("CARGO_MANIFEST_DIR")).output()?;
    if output.status.success() {
        Ok(profile.to_owned())
    } else {
        Err(BuildError::Cargo {
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        })
    }
}
