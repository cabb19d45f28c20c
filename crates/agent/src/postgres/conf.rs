//! PostgreSQL's configuration, made from the replica's state. It lies outside the data directory, so that clones
//! and rewinds do not bring another replica's along.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use dujiang_types::DcId;
use dujiang_types::unit::SyncSet;

use super::drift::{self, DriftLog, PINNED};
use super::error::{PostgresError, file};
use super::programs::Programs;
use super::state::{State, Upstream};
use super::{ROLE_AGENT, ROLE_REPLICATION, Reach, Settings, lock};
use crate::files;

/// What `synchronous_standby_names` names when nobody may acknowledge. No data center can have that name.
const NOBODY: &str = "-nobody-";
/// Clients a database admits at most: the pools of a few instances.
pub(super) const CLIENTS_MAX: u32 = 92;
/// Connections kept for the agent on top of that.
const RESERVED: u32 = 8;
/// Connections that the application's limit leaves for the replication role, which is not a superuser.
const FOR_REPLICATION: u32 = 8;
/// What a copy in progress calls itself upstream. No data center can have these names, so they count for nothing.
pub(super) const CLONING: &str = "-clone-";
/// The same of a rewound database that is not consistent yet.
pub(super) const REWINDING: &str = "-rewind-";

/// The configuration's files.
#[derive(Debug, Clone)]
pub(super) struct Files {
    dir: PathBuf,
    /// `postgresql.auto.conf`, which `ALTER SYSTEM` writes.
    auto: PathBuf,
    written: Arc<Mutex<Written>>,
    drift: Arc<Mutex<DriftLog>>,
}

/// The configuration that this agent process has written.
#[derive(Debug, Default)]
struct Written {
    main: Option<String>,
    hba: Option<String>,
    /// Every value of every parameter so far.
    values: BTreeSet<(&'static str, String)>,
}

impl Files {
    /// In the replica's folder.
    pub(super) fn new(settings: &Settings, state: &State) -> Self {
        let serving = state.primary_epoch.filter(|_| state.open);
        Self {
            dir: settings.dir.join("conf"),
            auto: settings.dir.join("pgdata/postgresql.auto.conf"),
            written: Arc::default(),
            drift: Arc::new(Mutex::new(DriftLog::new(settings.unit.clone(), settings.dc.clone(), serving))),
        }
    }

    /// The folder.
    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// `postgresql.conf`.
    pub(super) fn main(&self) -> PathBuf {
        self.dir.join("postgresql.conf")
    }

    /// `pg_hba.conf`.
    pub(super) fn hba(&self) -> PathBuf {
        self.dir.join("pg_hba.conf")
    }

    /// Password for the upstream; empty while there is none, so that a receiver that starts late cannot connect.
    pub(super) fn upstream_password(&self) -> PathBuf {
        self.dir.join("upstream.pgpass")
    }

    /// Password for the tools that copy or rewind.
    pub(super) fn tool_password(&self) -> PathBuf {
        self.dir.join("tool.pgpass")
    }

    /// Writes all of them. PostgreSQL takes them in when it starts or is told to reload.
    pub(super) fn write(&self, settings: &Settings, state: &State) -> Result<(), PostgresError> {
        self.write_as(settings, state, settings.dc.as_str())
    }

    /// The same, for a replica that goes by another name upstream.
    pub(super) fn write_as(
        &self,
        settings: &Settings,
        state: &State,
        name: &str,
    ) -> Result<(), PostgresError> {
        let programs = &settings.programs;
        programs.make_dir(&self.dir)?;
        let upstream = state.upstream.as_ref();
        // The password first: from here on a receiver that starts with an outdated address cannot connect.
        put(
            &self.upstream_password(),
            &upstream.map(|u| password_line(settings, u)).unwrap_or_default(),
            programs,
        )?;
        let mut written = lock(&self.written);
        // An override is recorded before the new content erases it.
        self.revert(&written, programs)?;
        let values = parameters(settings, state, self, name);
        let (main, hba) = (main_text(&values), hba_text(settings, state));
        written.values.extend(values);
        put(&self.main(), &main, programs)?;
        written.main = Some(main);
        put(&self.hba(), &hba, programs)?;
        written.hba = Some(hba);
        self.drift().serving = state.primary_epoch.filter(|_| state.open);
        Ok(())
    }

    /// The log of detected overrides.
    pub(super) fn drift(&self) -> MutexGuard<'_, DriftLog> {
        lock(&self.drift)
    }

    /// Restores edited files and removes protected parameters from `postgresql.auto.conf`. Blocks on the disk.
    pub(super) fn revert_overrides(&self, programs: &Programs) -> Result<(), PostgresError> {
        self.revert(&lock(&self.written), programs)
    }

    fn revert(&self, written: &Written, programs: &Programs) -> Result<(), PostgresError> {
        let restore = |path: &Path, name: &str, source: &str, expected: &str, found: &str| {
            let mut settings: BTreeSet<&str> = drift::changed(expected, found);
            if settings.is_empty() {
                settings.insert(name);
            }
            for setting in settings {
                self.drift().record(setting, source);
            }
            put(path, expected, programs).map(|()| self.drift().needs_reload = true)
        };
        for (name, expected) in [("postgresql.conf", &written.main), ("pg_hba.conf", &written.hba)] {
            let Some(expected) = expected else { continue };
            let path = self.dir.join(name);
            let found = read(&path)?;
            if found != *expected {
                restore(&path, name, "edited file", expected, &found)?;
            }
        }
        let found = read(&self.auto)?;
        let allowed: String =
            found.split_inclusive('\n').filter(|line| drift::protected(line).is_none()).collect();
        if allowed != found {
            restore(&self.auto, "postgresql.auto.conf", "ALTER SYSTEM", &allowed, &found)?;
        }
        Ok(())
    }

    /// Records drift if the running server uses a value that the agent never wrote. This finds an override that was
    /// loaded and then removed from its file. Earlier values are accepted because a reload is asynchronous.
    pub(super) fn check_effective(&self, name: &'static str, value: String) {
        // An observation must not wait for a writer that hangs in the disk.
        let Ok(written) = self.written.try_lock() else { return };
        let mut log = self.drift();
        if written.main.is_some() && !log.needs_reload && !written.values.contains(&(name, value)) {
            log.record(name, "running server");
            log.needs_reload = true;
        }
    }

    /// The postmaster's options: the configuration file and the pinned parameters.
    pub(super) fn options(&self, settings: &Settings) -> Vec<String> {
        let mut values = parameters(settings, &State::default(), self, "");
        values.retain(|(name, _)| PINNED.contains(name));
        values.insert(0, ("config_file", self.main().display().to_string()));
        values.into_iter().flat_map(|(name, value)| ["-c".to_owned(), format!("{name}={value}")]).collect()
    }

    /// Writes the password file of the tools, for one source.
    pub(super) fn write_tool_password(
        &self,
        settings: &Settings,
        from: &Upstream,
    ) -> Result<(), PostgresError> {
        settings.programs.make_dir(&self.dir)?;
        put(&self.tool_password(), &password_line(settings, from), &settings.programs)
    }
}

/// Readable by PostgreSQL only: all of them lie beside passwords.
fn put(path: &Path, text: &str, programs: &Programs) -> Result<(), PostgresError> {
    files::write_whole(path, text.as_bytes(), files::MODE_SECRET).map_err(file("write", path))?;
    programs.give(path)
}

/// Reads a configuration file; a missing file is empty.
fn read(path: &Path) -> Result<String, PostgresError> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(file("read", path)(error)),
    }
}

fn password_line(settings: &Settings, upstream: &Upstream) -> String {
    let password = settings.secret.password(&settings.unit, ROLE_REPLICATION);
    format!("{}:{}:*:{ROLE_REPLICATION}:{password}\n", upstream.address.ip(), upstream.address.port())
}

/// Connection string for the replication role; password, key and certificates come from files, which are read for every
/// connection.
///
/// PostgreSQL's library looks for whom the certificate was made by the address alone, and gateway and agent have the
/// same. Binding the password's proof to the channel makes sure that it is a database, which knows the proof.
pub(super) fn conninfo(
    files: &Files,
    upstream: &Upstream,
    passfile: &Path,
    application: &str,
    database: Option<&str>,
) -> String {
    let quoted = |path: &Path| quote_conninfo(&path.display().to_string());
    let mut text = format!(
        "host={} port={} user={ROLE_REPLICATION} passfile={} application_name={application} connect_timeout=3 \
         keepalives_idle=2 keepalives_interval=1 keepalives_count=3 tcp_user_timeout=3000 sslmode=verify-full \
         sslcert={identity} sslkey={identity} sslrootcert={} ssl_min_protocol_version=TLSv1.3 \
         channel_binding=require",
        upstream.address.ip(),
        upstream.address.port(),
        quoted(passfile),
        quoted(&files.authority()),
        identity = quoted(&files.identity()),
    );
    if let Some(database) = database {
        let _ = write!(text, " dbname={database}");
    }
    text
}

/// The value of `synchronous_standby_names` for a sync set. A set with fewer members than needed names nobody:
/// commits wait.
pub(super) fn sync_names(set: Option<&SyncSet>) -> String {
    match set {
        Some(set) if set.need == 0 => String::new(),
        Some(set) if set.members.len() >= usize::from(set.need) => {
            let names: Vec<String> = set.members.iter().map(|dc| format!("\"{dc}\"")).collect();
            format!("ANY {} ({})", set.need, names.join(", "))
        }
        _ => format!("ANY 1 (\"{NOBODY}\")"),
    }
}

/// Name of the replication slot that keeps log for a data center's replica.
pub(super) fn slot(dc: &DcId) -> String {
    dc.as_str().replace('-', "_")
}

fn parameters(settings: &Settings, state: &State, files: &Files, name: &str) -> Vec<(&'static str, String)> {
    let tuning = &settings.tuning;
    let upstream = state.upstream.as_ref();
    let conninfo =
        upstream.map(|u| conninfo(files, u, &files.upstream_password(), name, None)).unwrap_or_default();
    let slot = upstream.map(|_| slot(&settings.dc)).unwrap_or_default();
    // The data directory is where PostgreSQL works.
    let (listen, sockets, what) = match settings.reach {
        Reach::Network => (settings.address.ip().to_string(), "", ""),
        Reach::Socket => (String::new(), ".", " trial"),
    };
    vec![
        ("listen_addresses", listen),
        ("port", settings.address.port().to_string()),
        ("unix_socket_directories", sockets.to_owned()),
        ("unix_socket_permissions", "0700".to_owned()),
        ("hba_file", files.hba().display().to_string()),
        ("cluster_name", format!("{} {}{what}", settings.unit, settings.dc)),
        ("max_connections", (CLIENTS_MAX + FOR_REPLICATION + RESERVED).to_string()),
        ("superuser_reserved_connections", RESERVED.to_string()),
        // Twice the default, because the agent enforces the nominal size of the lock table (`enforce.rs`).
        ("max_locks_per_transaction", "128".to_owned()),
        // A connection that is being authenticated when admission closes must not linger.
        ("authentication_timeout", "5s".to_owned()),
        ("password_encryption", "scram-sha-256".to_owned()),
        ("ssl", "on".to_owned()),
        ("ssl_min_protocol_version", "TLSv1.3".to_owned()),
        ("ssl_cert_file", files.identity().display().to_string()),
        ("ssl_key_file", files.identity().display().to_string()),
        ("ssl_ca_file", files.authority().display().to_string()),
        ("tcp_keepalives_idle", "5".to_owned()),
        ("tcp_keepalives_interval", "1".to_owned()),
        ("tcp_keepalives_count", "3".to_owned()),
        ("tcp_user_timeout", "5s".to_owned()),
        // A client that dies inside a transaction must not hold its locks.
        ("idle_in_transaction_session_timeout", "10s".to_owned()),
        ("shared_buffers", format!("{}MB", tuning.shared_buffers_mb)),
        ("fsync", "on".to_owned()),
        ("full_page_writes", "on".to_owned()),
        ("wal_sync_method", "fdatasync".to_owned()),
        ("data_sync_retry", "off".to_owned()),
        ("ignore_checksum_failure", "off".to_owned()),
        ("zero_damaged_pages", "off".to_owned()),
        ("default_transaction_read_only", "off".to_owned()),
        ("session_replication_role", "origin".to_owned()),
        ("restore_command", String::new()),
        ("wal_level", "replica".to_owned()),
        ("synchronous_commit", "on".to_owned()),
        ("synchronous_standby_names", sync_names(state.set.as_ref())),
        ("max_wal_size", format!("{}MB", tuning.max_wal_mb())),
        ("wal_buffers", format!("{}MB", tuning.wal_buffers_mb())),
        ("checkpoint_timeout", "2min".to_owned()),
        ("checkpoint_completion_target", "0.9".to_owned()),
        // After a checkpoint the log has whole pages for a while: packed, they are a third less to write, send and read.
        ("wal_compression", "lz4".to_owned()),
        // Pages of growing tables go to the disk as they come. If the system gathers them, commits wait behind what it writes at once.
        ("backend_flush_after", "512kB".to_owned()),
        // Payments go first: a statement that takes long takes one processor.
        ("max_parallel_workers_per_gather", "0".to_owned()),
        ("max_wal_senders", "10".to_owned()),
        ("max_replication_slots", "10".to_owned()),
        ("wal_keep_size", format!("{}MB", tuning.wal_keep_mb)),
        // A replica that is gone must not fill its primary's disk; it is copied anew instead.
        ("max_slot_wal_keep_size", format!("{}MB", tuning.slot_keep_mb)),
        ("wal_sender_timeout", "3s".to_owned()),
        ("wal_receiver_timeout", "3s".to_owned()),
        ("wal_receiver_status_interval", "1s".to_owned()),
        ("wal_retrieve_retry_interval", "100ms".to_owned()),
        ("hot_standby", "on".to_owned()),
        (
            "recovery_target_timeline",
            state.target.map_or("latest".to_owned(), |timeline| timeline.to_string()),
        ),
        ("primary_conninfo", conninfo),
        ("primary_slot_name", slot),
        // A crash ends the epoch; it is for the agent to say so and for an election to settle it.
        ("restart_after_crash", "off".to_owned()),
        // For figures: which statements take the time. A server whose library is missing would not start.
        (
            "shared_preload_libraries",
            settings.programs.statement_counter().map(|path| path.display().to_string()).unwrap_or_default(),
        ),
        ("logging_collector", "off".to_owned()),
        ("log_destination", "stderr".to_owned()),
        // As `crates/logs` reads it.
        ("log_line_prefix", "%m [%p] %e %q%a %u@%d ".to_owned()),
        // Slow statements as well, but not with what they are about: that is customers' data.
        ("log_min_duration_statement", "1s".to_owned()),
        ("log_parameter_max_length", "0".to_owned()),
        ("log_timezone", "UTC".to_owned()),
        ("timezone", "UTC".to_owned()),
        ("lc_messages", "C".to_owned()),
    ]
}

fn main_text(values: &[(&str, String)]) -> String {
    let mut text = "# Written by the agent; changes are overwritten.\n".to_owned();
    for (name, value) in values {
        let _ = writeln!(text, "{name} = '{}'", value.replace('\'', "''"));
    }
    text
}

fn hba_text(settings: &Settings, state: &State) -> String {
    // A password, and a certificate of the platform's authority that carries the role as its common name.
    const PROOF: &str = "scram-sha-256 clientcert=verify-full";
    const HEADING: &str = "# Written by the agent; changes are overwritten.\n";
    if settings.reach == Reach::Socket {
        return format!("{HEADING}local all {ROLE_AGENT} scram-sha-256\n");
    }
    let app = &settings.application;
    let mut text = format!(
        "{HEADING}hostssl all {ROLE_AGENT} samehost {PROOF}\n\
         hostssl postgres {ROLE_REPLICATION} all {PROOF}\n\
         hostssl replication {ROLE_REPLICATION} all {PROOF}\n"
    );
    if state.open {
        let _ = writeln!(text, "hostssl \"{app}\" \"{app}\" all {PROOF}");
    }
    text
}

fn quote_conninfo(value: &str) -> String {
    format!("'{}'", value.replace('\\', "\\\\").replace('\'', "\\'"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(need: u8, members: &[&str]) -> SyncSet {
        let members: BTreeSet<DcId> = members.iter().map(|dc| DcId::new(*dc).unwrap()).collect();
        SyncSet { members, need }
    }

    #[test]
    fn a_set_that_cannot_acknowledge_names_nobody() {
        assert_eq!(sync_names(Some(&set(1, &["a-1", "b"]))), "ANY 1 (\"a-1\", \"b\")");
        assert_eq!(sync_names(Some(&set(1, &[]))), "ANY 1 (\"-nobody-\")");
        assert_eq!(sync_names(Some(&set(2, &["a"]))), "ANY 1 (\"-nobody-\")");
        assert_eq!(sync_names(None), "ANY 1 (\"-nobody-\")");
        assert_eq!(sync_names(Some(&set(0, &["a"]))), "");
        for name in [NOBODY, CLONING, REWINDING] {
            assert!(DcId::new(name).is_err());
        }
    }

    #[test]
    fn paths_with_quotes_survive_a_connection_string() {
        assert_eq!(quote_conninfo(r"/a 'b\c"), r"'/a \'b\\c'");
    }
}
