//! Test fixtures: a cached template database, background lease renewal, and access to a replica's guard.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use dujiang_api::unit::SyncSet;
use dujiang_postgres::Settings;
use dujiang_postgres::guard::client::Client;
use dujiang_postgres::guard::{Exit, Spec};
use dujiang_service::clock::boottime_ms;
use dujiang_service::process::Record;
use dujiang_service::{files, proc};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::support::{Node, TIMEOUT, settings, temp_dir};

/// A lease long enough for any pause of a busy machine, and short enough to wait for its end.
pub(crate) const TTL_MS: u64 = 6_000;
/// The duration of a long lease in milliseconds, for tests that are not about leases.
pub(crate) const TTL_LONG_MS: u64 = 50_000;
/// Sources of the template database; a change invalidates the cache.
const TEMPLATE_SOURCES: [&str; 10] = [
    include_str!("../../src/database/logged_tables.sql"),
    include_str!("../../src/database/extensions.sql"),
    include_str!("../../src/database/custom_settings.sql"),
    include_str!("../../src/database/read_only.rs"),
    include_str!("../../src/database/read_only.sql"),
    include_str!("../../src/fence.sql"),
    include_str!("../../src/replicated_snapshot.sql"),
    include_str!("../../src/replication/bootstrap.rs"),
    include_str!("../../src/database/catalog.rs"),
    include_str!("support.rs"),
];

/// A stopped replica with a fresh database.
pub(crate) async fn node(dir: &Path, name: &str) -> Node {
    node_with(settings(dir, name)).await
}

pub(crate) async fn node_with(settings: Settings) -> Node {
    let data = settings.dir.join("pgdata");
    fs::create_dir_all(&settings.dir).unwrap();
    copy(&template().await, &data);
    files::write_json(
        &settings.dir.join("replica.json"),
        &dujiang_postgres::State::default(),
    )
    .unwrap();

    Node::with(settings).await
}

/// A primary of epoch 1 with sync set `set`, and its lease renewal.
pub(crate) async fn primary(dir: &Path, name: &str, set: &SyncSet) -> (Node, Renewal) {
    let node = node(dir, name).await;
    let renewal = promote(&node, 1, set, TTL_LONG_MS).await;
    (node, renewal)
}

/// Starts and promotes a replica, and keeps renewing its lease.
pub(crate) async fn promote(node: &Node, epoch: u64, set: &SyncSet, ttl_ms: u64) -> Renewal {
    node.replica.start().await.unwrap();
    node.position().await;

    let renewal = Renewal::start(node, ttl_ms).await;
    node.replica
        .promote(dujiang_types::Epoch(epoch), set)
        .await
        .unwrap();
    renewal
}

async fn template() -> PathBuf {
    let mut hasher = DefaultHasher::new();
    TEMPLATE_SOURCES.hash(&mut hasher);

    let cache = Path::new(env!("CARGO_TARGET_TMPDIR"));
    fs::create_dir_all(cache).unwrap();

    let template = cache.join(format!("pgdata-{:016x}", hasher.finish()));
    // Tests run as concurrent processes.
    let lock = File::create(cache.join("pgdata.lock")).unwrap();
    lock.lock().unwrap();
    if !template.exists() {
        let dir = temp_dir();
        let node = Node::new(dir.path(), "template").await;
        node.replica.init().await.unwrap();
        let staging = cache.join("pgdata.new");
        files::remove_dir(&staging).unwrap();
        copy(&node.data(), &staging);
        fs::rename(&staging, &template).unwrap();
    }

    template
}

fn copy(from: &Path, to: &Path) {
    let done = Command::new("cp")
        .arg("-a")
        .arg(from)
        .arg(to)
        .status()
        .unwrap();
    assert!(done.success(), "{} cannot be copied", from.display());
}

/// Renews a lease until dropped.
pub(crate) struct Renewal(JoinHandle<()>);

impl Renewal {
    pub(crate) async fn start(node: &Node, ttl_ms: u64) -> Self {
        let client = GuardHandle::of(node).client();
        let deadline = Instant::now() + TIMEOUT;
        while client.lease(boottime_ms() + ttl_ms).await.is_err() {
            assert!(Instant::now() < deadline, "the guard did not respond");
        }

        Self(tokio::spawn(async move {
            loop {
                let _ = client.lease(boottime_ms() + ttl_ms).await;
                sleep(Duration::from_millis(100)).await;
            }
        }))
    }
}

impl Drop for Renewal {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The guard of a replica's current or last run.
#[derive(Debug, Clone)]
pub(crate) struct GuardHandle {
    spec: Spec,
    record: Record,
}

impl GuardHandle {
    pub(crate) fn of(node: &Node) -> Self {
        let settings = node.replica.settings();
        let file = |suffix: &str| {
            settings
                .run
                .join(format!("guard-{}{suffix}", settings.unit))
        };
        Self {
            spec: Spec::read(&file(".spec.json")).unwrap(),
            record: files::read_json(&file(".json")).unwrap().unwrap(),
        }
    }

    pub(crate) fn token(&self) -> &str {
        &self.spec.token
    }

    pub(crate) fn client(&self) -> Client {
        Client::new(&self.spec.token)
    }

    pub(crate) fn pid(&self) -> i32 {
        self.record.pid
    }

    pub(crate) fn is_alive(&self) -> bool {
        proc::stat(self.record.pid)
            .is_ok_and(|stat| stat.is_alive() && stat.start_ticks == self.record.start_ticks)
    }

    pub(crate) fn signal(&self, signal: Signal) {
        send(self.record.pid, signal);
    }

    /// The exit record of this run.
    pub(crate) fn exit(&self) -> Option<Exit> {
        let exit: Option<Exit> = files::read_json(&self.spec.exit).unwrap();
        exit.filter(|exit| exit.token == self.spec.token)
    }
}

pub(crate) fn send(pid: i32, signal: Signal) {
    kill(Pid::from_raw(pid), signal).unwrap();
}
