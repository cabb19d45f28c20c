//! Gives one server of a durable cache the role that the cache's status assigns to it.
//!
//! Each step follows from the server's observed state, so a new agent continues where a killed agent stopped.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use dujiang_api::application::features::{CacheEviction, KeyspaceEvents};
use dujiang_api::storage::cache::{CacheReport, CacheRoute, CacheStatus, EpochMarker};
use dujiang_pki::{ApplicationKey, Identity};
use dujiang_types::{Epoch, HostId};
use tokio::time::sleep;

use crate::checksums::Checksums;
use crate::command::Command;
use crate::config::IDENTITY_FILE;
use crate::connection::Connection;
use crate::credentials::{Login, password_rules};
use crate::error::Error;
use crate::marker;
use crate::observation::{Admission, Observation, OffsetHistory, attribute};

/// The ACL permissions of a program's connections. `FUNCTION` is denied because it could change the epoch marker, and
/// `CLIENT REPLY` because it would hide replies from the relay. `CLIENT LIST` is allowed because job queue libraries
/// use it, and `CONFIG GET` because Spring Session checks the keyspace notifications.
const CLIENT_RULES: &str =
    "~* &* +@all -@admin -migrate -function -client|reply +client|list +config|get";
/// Time for subscribers to reach a new primary before anything can be published on it.
const SUBSCRIBER_HEAD_START: Duration = Duration::from_millis(250);
/// How often, in milliseconds, the agent makes a cache server reload its certificate and apply its memory limit.
const CONFIGURE_INTERVAL_MS: u64 = 5_000;
/// How many ACL users of recent epochs are kept, disabled, instead of being deleted. Deleting a user closes its
/// connections, and the relays must first read the refusals on them.
const CLOSED_USERS_MAX: usize = 4;
/// Between two rewrites, the append-only file may grow by twice the memory limit plus this many MiB.
const AOF_HEADROOM_MIB: u64 = 256;
/// More replicas than any cache has. As `min-replicas-to-write`, this makes a primary refuse every write with `NOREPLICAS`.
const UNREACHABLE_REPLICA_COUNT: u32 = 1000;

/// The agent's input to one reconciliation of a cache server: the cache's status, keys, limits and lease times.
#[derive(Debug, Clone, Copy)]
pub struct Directive<'a> {
    /// The cache's status, which names the epoch and the primary.
    pub status: &'a CacheStatus,
    /// False if the status comes from a file and may be outdated. The driver may then seal the server, but neither
    /// promotes it nor makes it follow a primary.
    pub is_current: bool,
    /// The trusted versions of the application's key, the active one first.
    pub keys: &'a [ApplicationKey],
    /// How much memory the cache server may use for its data, in MiB. The agent sets this as `maxmemory`.
    pub memory_mib: u32,
    /// The keyspace notifications that the server publishes.
    pub keyspace_events: KeyspaceEvents,
    /// What the server does when it is full.
    pub eviction: CacheEviction,
    /// The current time on a monotonic clock, in milliseconds.
    pub now_ms: u64,
    /// When the agent sent the last report that the control plane's leader accepted, on the clock of `now_ms`.
    pub leader_seen_ms: u64,
    /// How long a primary keeps serving, in milliseconds, after losing contact with both the leader and a replica that
    /// could replace it.
    pub lease_ms: u64,
}

impl Directive<'_> {
    /// By how many bytes the append-only file may grow between two rewrites.
    fn aof_growth_bytes_max(&self) -> u64 {
        (2 * u64::from(self.memory_mib) + AOF_HEADROOM_MIB) << 20
    }

    /// Whether the primary must seal itself because the leader may be about to promote a replica: both the leader and
    /// an in-sync replica have been out of contact for longer than the lease.
    fn must_fence(&self, report: &CacheReport) -> bool {
        let has_lost_replica = self.status.in_sync_replicas().any(|(host, _)| {
            report
                .lag_ms
                .get(host)
                .is_none_or(|lag_ms| *lag_ms > self.lease_ms)
        });

        has_lost_replica && self.now_ms.saturating_sub(self.leader_seen_ms) > self.lease_ms
    }
}

/// The agent's driver for one Redis or Valkey server of a durable cache. It makes the server a primary or a replica, as
/// the cache's status demands.
#[derive(Debug)]
pub struct Server {
    host: HostId,
    address: SocketAddr,
    identity: Identity,
    key: ApplicationKey,
    process: Option<Process>,
    checksums: Checksums,
}

impl Server {
    /// Creates the driver without connecting to the server. `identity` and `key` are the application's certificate and
    /// key on this host. `dir` has the server's configuration file and its data directory.
    pub fn new(
        host: HostId,
        address: SocketAddr,
        identity: Identity,
        key: ApplicationKey,
        dir: PathBuf,
    ) -> Self {
        Self {
            host,
            address,
            identity,
            key,
            process: None,
            checksums: Checksums::new(dir),
        }
    }

    /// Brings the cache server into the role that `directive` assigns: promotes it, seals it so that it accepts no more
    /// writes, or makes it follow the primary. Returns the server's state after that. A server that is stuck in a
    /// script is shut down. Cancel-safe.
    ///
    /// # Errors
    /// While the server is down, hangs or loads its data. The next call reconnects.
    pub async fn reconcile(&mut self, directive: Directive<'_>) -> Result<CacheReport, Error> {
        let mut process = self.connect().await?;
        let result = process.reconcile(&self.host, directive).await;

        match &result {
            Ok(_) => self.process = Some(process),
            // Nothing else ends a script that has written. The server restarts from its append-only file.
            Err(Error::Reply(text)) if text.starts_with("BUSY ") => {
                let _ = process.connection.run("SHUTDOWN NOSAVE NOW").await;
            }
            Err(_) => {}
        }

        let mut report = result?;
        report.is_damaged = self.checksums.update(&report.run_id).await?;

        // Operators have accepted this primary's data. A rewrite ends the suspicion, and is refused while one is running.
        if report.is_damaged && report.is_open {
            let _ = self.open().await?.run("BGREWRITEAOF").await;
        }
        Ok(report)
    }

    /// Makes a cache primary that is about to stop refuse all clients, and marks the end of its writes, so that a
    /// replica can take over at once and without loss. Also records the last checksums of any server's files.
    pub async fn seal(&mut self) -> Result<(), Error> {
        let mut process = self.connect().await?;
        let observed = Observation::read(&mut process.connection).await?;

        if observed.is_unsealed_primary() {
            process.seal(&observed).await?;
        }

        let run_id = observed.run_id().ok_or(Error::Protocol)?;
        self.checksums.update(run_id).await?;
        Ok(())
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Opens a new connection with the agent's permissions.
    pub(crate) async fn open(&self) -> Result<Connection, Error> {
        Connection::open(&self.identity, &self.key, self.address, Login::Agent).await
    }

    async fn connect(&mut self) -> Result<Process, Error> {
        if let Some(process) = self.process.take() {
            return Ok(process);
        }

        Ok(Process {
            connection: self.open().await?,
            keys: Vec::new(),
            history: OffsetHistory::default(),
            upstream: None,
            configure_at_ms: 0,
            is_aof_full: false,
        })
    }
}

/// The agent's connection to one cache server process, with what the agent has configured in it. A restart of the
/// server closes the connection, so no command can reach a process that was not observed.
#[derive(Debug)]
struct Process {
    connection: Connection,
    /// The key versions whose passwords the server currently accepts.
    keys: Vec<ApplicationKey>,
    history: OffsetHistory,
    upstream: Option<CacheRoute>,
    configure_at_ms: u64,
    /// Whether the server's append-only file has grown by more than [`Directive::aof_growth_bytes_max`]. While this is
    /// true, the server is configured to refuse writes.
    is_aof_full: bool,
}

impl Process {
    async fn reconcile(
        &mut self,
        host: &HostId,
        directive: Directive<'_>,
    ) -> Result<CacheReport, Error> {
        let status = directive.status;
        let (observed, report) = self.observe(directive).await?;
        if self.keys != directive.keys {
            self.replace_keys(&observed, directive.keys).await?;
        }

        let is_aof_full = observed.aof_growth_bytes() > directive.aof_growth_bytes_max();
        if is_aof_full != self.is_aof_full {
            self.is_aof_full = is_aof_full;
            self.configure_at_ms = 0;
        }

        // Data of a later epoch proves that the record is outdated.
        let is_binding = directive.is_current && observed.marker.epoch <= status.epoch;
        let is_elected = status.is_primary(host) && status.run_id == report.run_id;
        let admission = observed.users.get(&status.epoch).copied();
        let needs_promotion =
            is_elected && matches!(admission, None | Some(Admission::Subscribers));
        let must_yield =
            is_binding && (status.sealing || !is_elected || admission == Some(Admission::Closed));
        let new_upstream = status.route().filter(|route| {
            is_binding && !status.is_primary(host) && self.upstream != Some(*route)
        });

        let has_old_sync_set = is_binding
            && observed.is_unsealed_primary()
            && status
                .sync_set()
                .is_some_and(|sync| sync.version > observed.sync.version);

        if is_binding && needs_promotion {
            self.promote(&observed, directive).await?;
        } else if observed.is_unsealed_primary() && (must_yield || directive.must_fence(&report)) {
            self.seal(&observed).await?;
        } else if is_elected && status.is_locked() && admission == Some(Admission::Everyone) {
            self.lock(directive).await?;
        } else if is_binding && !status.is_locked() && admission == Some(Admission::Locked) {
            self.configure(directive).await?;
            self.admit_clients(status.epoch).await?;
        } else if has_old_sync_set {
            self.store_sync_set(directive).await?;
        } else if let Some(route) = new_upstream {
            self.follow(route).await?;
        } else if directive.now_ms >= self.configure_at_ms {
            self.configure(directive).await?;
        } else {
            return Ok(report);
        }

        self.observe(directive).await.map(|(_, report)| report)
    }

    async fn observe(
        &mut self,
        directive: Directive<'_>,
    ) -> Result<(Observation, CacheReport), Error> {
        let observed = Observation::read(&mut self.connection).await?;
        let report = observed.report(directive.status, &mut self.history, directive.now_ms);

        Ok((observed, report.ok_or(Error::Protocol)?))
    }

    async fn run(&mut self, line: &str) -> Result<(), Error> {
        self.connection.run(line).await.map(drop)
    }

    /// Sets the memory limit and the notifications, reloads the certificate, and bounds the append-only file.
    ///
    /// The server rewrites that file by itself. But a rewrite can fail, for example for lack of memory, and the server then waits up
    /// to an hour while the file grows. A primary with a full file therefore refuses writes until a rewrite has succeeded.
    async fn configure(&mut self, directive: Directive<'_>) -> Result<(), Error> {
        // The keys of a cache that was full can take a little more memory when they are restored. Zero means no limit.
        let memory_mib = if directive.status.is_locked() {
            0
        } else {
            directive.memory_mib
        };
        self.configure_at_ms = directive.now_ms + CONFIGURE_INTERVAL_MS;

        let min_replicas = if self.is_aof_full {
            UNREACHABLE_REPLICA_COUNT
        } else {
            0
        };
        let policy = directive.eviction.policy();
        let settings = Command::line(&format!(
            "CONFIG SET maxmemory {memory_mib}mb maxmemory-policy {policy} min-replicas-to-write {min_replicas} tls-cert-file ../{IDENTITY_FILE} notify-keyspace-events"
        ));
        self.connection
            .call(settings.with(directive.keyspace_events.flags().as_bytes()))
            .await?;

        if !self.is_aof_full {
            return Ok(());
        }

        match self.run("BGREWRITEAOF").await {
            // The server refuses while a rewrite is running.
            Err(Error::Reply(_)) => Ok(()),
            result => result,
        }
    }

    /// Writes the epoch marker and the sync set into the cache's data. The memory and write limits are lifted first,
    /// because a full server would refuse that write.
    async fn mark(
        &mut self,
        marker: EpochMarker,
        version: u64,
        replicas: &BTreeSet<HostId>,
    ) -> Result<(), Error> {
        self.run("CONFIG SET maxmemory 0 min-replicas-to-write 0")
            .await?;
        self.connection
            .call(marker::write(marker, version, replicas))
            .await
            .map(drop)
    }

    /// Marks the data with the status's epoch and sync set, and sets the limits again.
    async fn store_sync_set(&mut self, directive: Directive<'_>) -> Result<(), Error> {
        let status = directive.status;
        let sync = status.sync_set().cloned().unwrap_or_default();
        let open = EpochMarker {
            epoch: status.epoch,
            is_sealed: false,
        };

        self.mark(open, sync.version, &sync.replicas).await?;
        self.configure(directive).await
    }

    /// Replaces the passwords of the ACL users of the last epoch in which this server was the primary, so that they
    /// match `keys`.
    async fn replace_keys(
        &mut self,
        observed: &Observation,
        keys: &[ApplicationKey],
    ) -> Result<(), Error> {
        self.keys = keys.to_vec();
        // Following again sets the password for the next connection, and keeps the current one.
        self.upstream = None;

        if let Some((&epoch, &admission)) = observed.users.last_key_value() {
            self.admit_replicas(epoch).await?;
            if admission == Admission::Everyone {
                self.admit_clients(epoch).await?;
            }
        }
        Ok(())
    }

    fn active_password(&self, login: Login) -> Result<String, Error> {
        self.keys
            .first()
            .map(|key| login.password(key))
            .ok_or(Error::NoKey)
    }

    async fn grant(&mut self, login: Login, rules: &str, passwords: &str) -> Result<(), Error> {
        self.run(&format!(
            "ACL SETUSER {} {rules} on {passwords}",
            login.user()
        ))
        .await
    }

    async fn admit_replicas(&mut self, epoch: Epoch) -> Result<(), Error> {
        let login = Login::Replica(epoch);
        let passwords = password_rules(&[login], &self.keys);
        self.grant(login, "+psync +replconf +ping", &passwords)
            .await
    }

    /// Lets subscribers log in as the epoch's user, ahead of other clients. The user gets exactly one password, by
    /// which a later observation recognizes this stage.
    async fn admit_subscribers(&mut self, epoch: Epoch) -> Result<(), Error> {
        let login = Login::Subscriber(epoch);
        let password = format!(">{}", self.active_password(login)?);
        self.grant(login, CLIENT_RULES, &password).await
    }

    async fn admit_clients(&mut self, epoch: Epoch) -> Result<(), Error> {
        let login = Login::Client(epoch);
        let passwords = password_rules(&[Login::Subscriber(epoch), login], &self.keys);
        self.grant(login, CLIENT_RULES, &passwords).await
    }

    async fn promote(
        &mut self,
        observed: &Observation,
        directive: Directive<'_>,
    ) -> Result<(), Error> {
        let epoch = directive.status.epoch;
        if !observed.users.contains_key(&epoch) {
            self.refuse_clients(observed).await?;
            self.run("REPLICAOF NO ONE").await?;
            // Clients can read the configuration.
            self.connection
                .call(Command::new("CONFIG", &["SET", "masterauth", ""]))
                .await?;
            self.store_sync_set(directive).await?;

            self.admit_replicas(epoch).await?;
            if !directive.status.is_locked() {
                self.admit_subscribers(epoch).await?;
                sleep(SUBSCRIBER_HEAD_START).await;
            }
        }

        if directive.status.is_locked() {
            self.lock(directive).await
        } else {
            self.admit_clients(epoch).await
        }
    }

    /// Disconnects all clients, and lets no client log in. The epoch continues, and relays hold their commands.
    async fn lock(&mut self, directive: Directive<'_>) -> Result<(), Error> {
        let user = Login::Client(directive.status.epoch).user();
        let commands = [
            format!("ACL SETUSER {user} on resetpass"),
            format!("CLIENT KILL USER {user}"),
        ];
        self.connection
            .send_commands(&commands.each_ref().map(|line| Command::line(line)))
            .await?;
        for _ in commands {
            self.connection.reply().await?;
        }
        self.configure(directive).await
    }

    /// Ends the primary's epoch: refuses all clients, and then writes the sealed marker. The marker follows the last
    /// write of any client, so a replica that has the marker has every write.
    async fn seal(&mut self, observed: &Observation) -> Result<(), Error> {
        self.refuse_clients(observed).await?;

        // Without its user, the epoch is that of copied data, or of a promotion that was interrupted.
        if observed.users.contains_key(&observed.marker.epoch) {
            let sealed = EpochMarker {
                is_sealed: true,
                ..observed.marker
            };
            self.mark(sealed, observed.sync.version, &observed.sync.replicas)
                .await
        } else {
            self.upstream = None;
            self.run("REPLICAOF 127.0.0.1 0").await
        }
    }

    /// Makes every further command of a client fail without effect, including those that are blocked.
    async fn refuse_clients(&mut self, observed: &Observation) -> Result<(), Error> {
        for (age, epoch) in observed.users.keys().rev().enumerate() {
            let user = Login::Client(*epoch).user();
            let command = if age < CLOSED_USERS_MAX {
                format!("ACL SETUSER {user} off -@all")
            } else {
                format!("ACL DELUSER {user}")
            };
            self.run(&command).await?;
        }

        let clients = self.connection.run("CLIENT LIST").await?;
        for client in clients.lines() {
            let is_blocked =
                attribute(client, &[' '], "flags").is_some_and(|flags| flags.contains('b'));
            if is_blocked && let Some(id) = attribute(client, &[' '], "id") {
                self.run(&format!("CLIENT UNBLOCK {id} ERROR")).await?;
            }
        }

        Ok(())
    }

    /// Makes the server a replica of the primary in `route`. Only the process that was promoted in that epoch accepts
    /// the epoch's password, so no other process can overwrite the replica's data.
    async fn follow(&mut self, route: CacheRoute) -> Result<(), Error> {
        let login = Login::Replica(route.epoch);
        let password = self.active_password(login)?;

        self.run(&format!(
            "CONFIG SET masteruser {} masterauth {password}",
            login.user()
        ))
        .await?;
        self.run(&format!(
            "REPLICAOF {} {}",
            route.address.ip(),
            route.address.port()
        ))
        .await?;
        self.upstream = Some(route);
        Ok(())
    }
}
