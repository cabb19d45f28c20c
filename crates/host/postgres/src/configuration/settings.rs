//! Static configuration of a replica: identity, paths and sizes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use dujiang_api::application::workload::Connector;
use dujiang_api::postgres::options::DatabaseOptions;
use dujiang_api::unit::UnitSpec;
use dujiang_pki::{Identity, Keyring};
use dujiang_service::sandbox::Budget;
use dujiang_types::{AppId, DcId, UnitId};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};

use crate::guard::MemoryLimits;
use crate::programs::installation::Installation;

/// The name of the PostgreSQL role, a superuser, as which the agent connects to its replicas.
pub const ROLE_AGENT: &str = dujiang_pki::AGENT_DATABASE_ROLE;

/// The role for streaming replication, base backups and rewinds.
pub const ROLE_REPLICATION: &str = dujiang_pki::REPLICATION_DATABASE_ROLE;

/// The read-only role, with which users query and verify data.
pub(crate) const ROLE_READ_ONLY: &str = dujiang_pki::READ_ONLY_DATABASE_ROLE;

/// The role with which users write after an approval.
pub(crate) const ROLE_DBA: &str = dujiang_pki::DBA_DATABASE_ROLE;

/// The role that runs the application's SQL on behalf of an agent, and applies logical replication.
pub(crate) const ROLE_MAINTENANCE: &str = dujiang_pki::MAINTENANCE_DATABASE_ROLE;

/// The group role that contains all roles that the application declares. The group has the privileges that the platform
/// revokes from `PUBLIC`.
pub(crate) const ROLE_DECLARED: &str = "dujiang_declared";
/// The group of the roles that read change feeds. It exists only in a database that has a feed.
pub(crate) const ROLE_FEEDS: &str = "dujiang_feed";

/// The connection limit of an application on the SDK, which connects only from the unit's home, with one small pool per
/// instance.
const SDK_CONNECTIONS_MAX: u32 = 92;
/// The connection limit of an application behind sidecars, which connects from every data center. The limit fits four
/// instances in each of three data centers, doubled during a rollout, each with the common pool of ten connections and
/// the sidecar's own two sessions.
const SIDECAR_CONNECTIONS_MAX: u32 = 300;

/// The private memory that one process of a tenant's server may use, in addition to the unit's `buffers_mb`. A single
/// value in PostgreSQL can have up to 1 GiB.
const PROCESS_MEMORY_MIB: u32 = 1 << 10;
/// The private memory of an ordinary session: its catalog caches and the default `work_mem`.
const SESSION_MEMORY_MIB: u32 = 6;

/// The static configuration of a replica.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The code through which the application connects.
    pub connector: Connector,
    /// The unit that this replica belongs to.
    pub unit: UnitId,
    /// The data center in which this replica runs.
    pub dc: DcId,
    /// The name of this replica in sync sets, in `pg_stat_replication` and in its replication slot, which is the name
    /// of its host.
    pub member: DcId,
    /// The application; its database and role have the same name.
    pub application: AppId,
    /// The IP address and port at which this replica's PostgreSQL server accepts connections.
    pub address: SocketAddr,
    /// Whether the PostgreSQL server accepts connections over TCP, or only on a private Unix domain socket, as in a
    /// test promotion.
    pub listen: ListenMode,
    /// The replica's directory, `units/UNIT` in the host's data directory.
    pub dir: PathBuf,
    /// The directory of the process records, `run` in the host's data directory.
    pub run: PathBuf,
    /// The directory of the logs, `log` in the host's data directory.
    pub log: PathBuf,
    /// The certificate and key with which the agent connects to PostgreSQL over mutual TLS.
    pub identity: Identity,
    /// The path of the certificate bundle of this data center's databases, which PostgreSQL presents to its clients and
    /// its upstream.
    pub database_identity: PathBuf,
    /// The keyring with the passwords of the unit's database roles.
    pub secret: Keyring,
    /// The installed PostgreSQL release whose programs run this replica.
    pub installation: Installation,
    /// An executable with the subcommands `guard` and `exec-postgres`, normally `dujiang`.
    pub guard: PathBuf,
    /// The environment variables that are added to the guard's process, and so are inherited by PostgreSQL.
    pub env: BTreeMap<String, String>,
    /// The application's budget, within which the server runs; `None` leaves the server in the agent's cgroup.
    pub budget: Option<Budget>,
    /// The sizes of PostgreSQL's shared buffers and retained WAL, and how long a repair may make no progress.
    pub tuning: Tuning,
    /// The unit's own PostgreSQL parameters when the replica is opened.
    pub parameters: BTreeMap<String, String>,
    /// The locale, extensions and roles with which a new database is created.
    pub options: DatabaseOptions,
}

impl Settings {
    /// The connection limit of the application's role. The limit never changes, because a standby must allow as many
    /// connections as its primary.
    pub(crate) fn connections_max(&self) -> u32 {
        match self.connector {
            Connector::Sidecar => SIDECAR_CONNECTIONS_MAX,
            Connector::Sdk => SDK_CONNECTIONS_MAX,
        }
    }

    /// Whether the replica's files are on a tmpfs, where they count as memory that the kernel cannot reclaim.
    pub(crate) fn is_in_memory(&self) -> bool {
        statfs(&self.dir).is_ok_and(|stats| stats.filesystem_type() == TMPFS_MAGIC)
    }

    /// The memory limits of a server with the sizes `tuning`.
    ///
    /// Without a memory budget, a tenant's limits cover its shared buffers, all its sessions, and one large query. Other
    /// servers then have no limits.
    pub(crate) fn memory_limits(&self, tuning: Tuning) -> Option<MemoryLimits> {
        let is_tenant = self.budget.as_ref()?.is_tenant;
        let buffers_mib = tuning.shared_buffers_mb;
        if let Some(total_mib) = tuning.memory_mib
            && !self.is_in_memory()
        {
            // A single runaway statement fails before the kernel has to kill a process.
            let process_mib = total_mib.saturating_sub(buffers_mib) / 3 * 2;
            return Some(MemoryLimits {
                process_mib,
                total_mib,
            });
        }

        let process_mib = PROCESS_MEMORY_MIB + buffers_mib;

        is_tenant.then_some(MemoryLimits {
            process_mib,
            total_mib: buffers_mib + self.connections_max() * SESSION_MEMORY_MIB + process_mib,
        })
    }
}

/// Whether a PostgreSQL server accepts connections over the network, or only on a private Unix domain socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListenMode {
    /// The server accepts connections on its TCP address, from clients that have both a certificate and a password.
    Network,
    /// The server accepts connections only on a Unix domain socket in its private data directory, as in a test
    /// promotion.
    Socket,
}

/// Sizes of a PostgreSQL server in MiB, and how long a repair may make no progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tuning {
    /// The size of PostgreSQL's page cache, the parameter `shared_buffers`, in MiB.
    pub shared_buffers_mb: u32,
    /// The memory budget of the server in MiB, including its page cache; `None` if the unit declares no budget.
    pub memory_mib: Option<u32>,
    /// `wal_keep_size`: WAL for standbys that have no slot yet, as after a failover.
    pub wal_keep_mb: u32,
    /// `max_slot_wal_keep_size` in MiB: the most WAL that a replication slot retains for an absent standby.
    pub slot_keep_mb: u32,
    /// Seconds without progress after which a step of a rewind or a clone is abandoned.
    pub repair_stall_s: u32,
}

impl Tuning {
    /// Ratio of `max_wal_size` to `shared_buffers`. Amortizes the full-page writes that follow each
    /// checkpoint.
    const WAL_PER_BUFFERS: u32 = 8;

    /// Derives a PostgreSQL server's memory and WAL sizes from the unit's `memory_mib` and `buffers_mb`.
    pub fn of(spec: &UnitSpec) -> Self {
        let shared_buffers_mb = u32::from(spec.shared_buffers_mb());
        Self {
            shared_buffers_mb,
            memory_mib: spec.memory_mib,
            wal_keep_mb: 128,
            // A rewind replays from a checkpoint that can be `max_wal_size` before the failover.
            slot_keep_mb: (2 * shared_buffers_mb * Self::WAL_PER_BUFFERS).max(1024),
            repair_stall_s: 60,
        }
    }

    /// The parameters that follow from the memory budget, as names and values. Without a budget, PostgreSQL's defaults apply.
    pub(crate) fn memory_parameters(self) -> Vec<(&'static str, String)> {
        let Some(budget_mib) = self.memory_mib else {
            return Vec::new();
        };

        // Three autovacuum workers use `maintenance_work_mem` each, and each sort of each session uses `work_mem`.
        let sizes_mib = [
            ("effective_cache_size", budget_mib / 4 * 3),
            ("maintenance_work_mem", (budget_mib / 16).min(2_048)),
            ("work_mem", (budget_mib / 1_024).clamp(4, 64)),
        ];
        sizes_mib
            .map(|(name, mib)| (name, format!("{mib}MB")))
            .into()
    }

    /// The value of `wal_buffers` in MiB: 1/32 of `shared_buffers`, between 1 and 16. PostgreSQL's default would be
    /// capped at one segment, which with small segments would force WAL writes in the middle of a batch.
    pub(crate) fn wal_buffers_mb(self) -> u32 {
        (self.shared_buffers_mb / 32).clamp(1, 16)
    }

    /// The value of PostgreSQL's `max_wal_size` in MiB, the amount of WAL that triggers a checkpoint: eight times the
    /// shared buffers.
    pub(crate) fn max_wal_mb(self) -> u32 {
        self.shared_buffers_mb.saturating_mul(Self::WAL_PER_BUFFERS)
    }

    /// The WAL, in bytes, that checkpoints and absent standbys can make the server retain, whatever the application
    /// does. WAL up to this amount does not count toward the database's size limit.
    pub(crate) fn wal_allowance_bytes(self) -> u64 {
        (u64::from(self.max_wal_mb()) + u64::from(self.slot_keep_mb)) << 20
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn sizes_follow_the_memory_budget() {
        for (memory_mib, buffers_mb, max_wal_mb, parameters) in [
            (None, 64, 512, ""),
            (Some(256), 64, 512, "192MB 16MB 4MB"),
            (Some(16_384), 4_096, 32_768, "12288MB 1024MB 16MB"),
            (Some(4_194_304), 65_535, 524_280, "3145728MB 2048MB 64MB"),
        ] {
            let spec = json!({"application": "shop", "home": "a", "replicas": ["a"], "slots": [],
                "durability": "asynchronous", "memory_mib": memory_mib});
            let tuning = Tuning::of(&serde_json::from_value(spec).unwrap());
            assert_eq!(tuning.shared_buffers_mb, buffers_mb);
            assert_eq!(tuning.max_wal_mb(), max_wal_mb);

            let values: Vec<String> = tuning
                .memory_parameters()
                .into_iter()
                .map(|(_, value)| value)
                .collect();
            assert_eq!(values.join(" "), parameters);
        }
    }
}
