//! Generates PostgreSQL's configuration from the replica's state. The files are outside the data directory, so base
//! backups and rewinds do not copy another replica's configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use dujiang_api::application::workload::Connector;
use dujiang_api::postgres::extensions::PGAUDIT;
use dujiang_api::postgres::parameters::{AUTO_EXPLAIN, PGAUDIT_LOG};
use dujiang_api::unit::SyncSet;
use dujiang_service::{files, lock};
use dujiang_types::DcId;

use super::commit_module::{self, PIN_SYNC_SET};
use super::drift::{self, DriftLog, PINNED};
use super::extension_policy;
use super::origins::{self, ORIGINS_MAX};
use super::settings::{
    ListenMode, ROLE_AGENT, ROLE_DBA, ROLE_FEEDS, ROLE_MAINTENANCE, ROLE_READ_ONLY,
    ROLE_REPLICATION, Settings,
};
use super::size_parameters::CHECKPOINT_MINUTES;
use super::state::{State, Upstream};
use crate::error::{PostgresError, file_error};
use crate::programs::installation::Installation;

/// The authentication method in `pg_hba.conf`, which requires both a password and a platform certificate whose common
/// name is the role.
const AUTH: &str = "scram-sha-256 clientcert=verify-full";
/// A standby name that no replica can have. Naming it in `synchronous_standby_names` blocks all commits, which is
/// wanted while there is no usable sync set.
const NO_STANDBY: &str = "-none-";
/// The number of PostgreSQL connections that are reserved for the agent, in addition to all other connection limits.
const RESERVED: u32 = 8;
/// Connections that the application's limit leaves for the replication, maintenance and DBA roles.
const REPLICATION_CONNECTIONS: u32 = 16;
/// Connection limit of the read-only role.
pub(crate) const READ_ONLY_CONNECTIONS: u32 = 8;
/// The `application_name` of a base backup's connection. The name is not a valid data center name, so that connection
/// never counts for the sync set.
pub(crate) const CLONING: &str = "-clone-";
/// The `application_name` under which a rewound replica streams WAL until it is consistent. Under this name, the
/// replica does not count for the sync set.
pub(crate) const REWINDING: &str = "-rewind-";
const MAIN: &str = "postgresql.conf";
const AUTOVACUUM_OFF: &str = "autovacuum = off\n";

/// Writes a replica's PostgreSQL configuration and password files, and detects and reverts manual changes to its
/// configuration.
#[derive(Debug, Clone)]
pub(crate) struct ConfigFiles {
    dir: PathBuf,
    /// The path of `postgresql.auto.conf`, the file in the data directory that `ALTER SYSTEM` writes.
    auto: PathBuf,
    written: Arc<Mutex<WrittenConfig>>,
    drift: Arc<Mutex<DriftLog>>,
    /// The version of the platform secret whose replication password the upstream has last accepted. The version is
    /// remembered because libpq can try only one password.
    upstream_version: Arc<Mutex<Option<u32>>>,
}

/// The content of the PostgreSQL configuration files as this agent process last wrote them.
#[derive(Debug, Default)]
struct WrittenConfig {
    main: Option<String>,
    /// The text of `postgresql.conf` that the platform manages, as last written, without the unit's own parameters that
    /// follow it.
    managed: String,
    /// The PostgreSQL parameters that the unit's spec sets, by name. They are appended to `postgresql.conf`, where they
    /// override earlier lines.
    custom: BTreeMap<String, String>,
    /// Whether `postgresql.conf` turns autovacuum off.
    is_autovacuum_suspended: bool,
    /// The commit module, if the server was started with it. It changes only at a start, so it is never a pending restart.
    module: Option<PathBuf>,
    hba: Option<String>,
    /// Whether the last written `postgresql.conf` makes the replica stream WAL from an upstream server.
    is_following: bool,
    /// Every value that this agent process has written for each parameter so far. The running server may still use any
    /// of these values without that being drift.
    values: BTreeSet<(&'static str, String)>,
}

impl WrittenConfig {
    /// The whole text of `postgresql.conf`, given the `managed` text and the unit's own parameters.
    fn main_text(
        &self,
        managed: &str,
        custom: &BTreeMap<String, String>,
        installation: &Installation,
    ) -> String {
        let text = with_custom(managed, custom, self.module.as_deref(), installation);
        if self.is_autovacuum_suspended {
            text + AUTOVACUUM_OFF
        } else {
            text
        }
    }
}

impl ConfigFiles {
    /// Creates the manager of the configuration files in the replica's `conf` directory. Writes nothing yet.
    pub(crate) fn new(settings: &Settings, state: &State) -> Self {
        let serving = if state.open {
            state.primary_epoch
        } else {
            None
        };
        let dir = settings.dir.join("conf");
        let module =
            commit_module::is_loaded_by(&dir.join(MAIN)).then(|| commit_module::library_file(&dir));
        Self {
            dir,
            upstream_version: Arc::default(),
            auto: settings.dir.join("pgdata/postgresql.auto.conf"),
            written: Arc::new(Mutex::new(WrittenConfig {
                custom: settings.parameters.clone(),
                module,
                ..WrittenConfig::default()
            })),
            drift: Arc::new(Mutex::new(DriftLog::new(
                settings.unit.clone(),
                settings.dc.clone(),
                serving,
            ))),
        }
    }

    /// The path of the replica's `conf` directory, which holds its configuration, certificate and password files
    /// outside the data directory.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The path of the replica's main configuration file, `postgresql.conf`.
    pub(crate) fn main(&self) -> PathBuf {
        self.dir.join(MAIN)
    }

    /// The path of the replica's `pg_hba.conf`, which decides who may connect to PostgreSQL.
    pub(crate) fn hba(&self) -> PathBuf {
        self.dir.join("pg_hba.conf")
    }

    /// The path of the WAL receiver's password file. The file is empty while the standby is detached, so that a WAL
    /// receiver that starts late cannot connect.
    pub(crate) fn upstream_password(&self) -> PathBuf {
        self.dir.join("upstream.pgpass")
    }

    /// The password file of `pg_basebackup` and `pg_rewind`.
    pub(crate) fn tool_password(&self) -> PathBuf {
        self.dir.join("tool.pgpass")
    }

    /// Writes the replica's `postgresql.conf`, `pg_hba.conf` and upstream password file from `state`. Manual edits are
    /// first recorded as drift. The files take effect at PostgreSQL's next start or reload.
    pub(crate) fn write(&self, settings: &Settings, state: &State) -> Result<(), PostgresError> {
        self.write_as(settings, state, settings.member.as_str())
    }

    /// Writes the replica's configuration files like [`Self::write`], but with `name` instead of the host's name as the
    /// `application_name` under which the replica streams. Under another name, the replica does not count for the sync
    /// set.
    pub(crate) fn write_as(
        &self,
        settings: &Settings,
        state: &State,
        name: &str,
    ) -> Result<(), PostgresError> {
        let installation = &settings.installation;
        installation.create_dir(&self.dir)?;

        let upstream = state.upstream.as_ref();
        let mut written = lock(&self.written);

        // The password file comes first, so that a receiver with an outdated address can no longer connect.
        installation.write_private(
            &self.upstream_password(),
            &upstream.map_or_default(|upstream| self.password_line(settings, upstream)),
        )?;

        // An override is recorded before the new content erases it.
        self.revert(&written, installation)?;

        let values = parameters(settings, state, self, name);
        let managed = main_text(&values);
        let mut hba = hba_text(settings, state.open);
        // Sidecars read from a standby only while it follows a primary. A promotion removes the upstream first.
        if settings.connector.reads_standbys() && upstream.is_some() {
            let app = &settings.application;
            let _ = writeln!(hba, "hostssl \"{app}\" \"{app}\" all {AUTH}");
        }
        let main = written.main_text(&managed, &written.custom, installation);
        written.values.extend(values);
        installation.write_private(
            &commit_module::sync_set_file(&self.dir),
            &sync_names(state.sync_set.as_ref()),
        )?;
        installation.write_private(&self.main(), &main)?;
        written.main = Some(main);
        written.managed = managed;
        installation.write_private(&self.hba(), &hba)?;
        written.hba = Some(hba);
        written.is_following = upstream.is_some();
        self.drift().serving = if state.open {
            state.primary_epoch
        } else {
            None
        };

        Ok(())
    }

    /// Adds or removes a `pg_hba.conf` rule that admits the application to a standby that follows an upstream. Does
    /// nothing on any other replica. The next [`Self::write`], which precedes every promotion, also removes the rule.
    pub(crate) fn admit_to_standby(
        &self,
        settings: &Settings,
        admit: bool,
    ) -> Result<(), PostgresError> {
        let mut written = lock(&self.written);
        if !written.is_following {
            return Ok(());
        }

        let mut hba = hba_text(settings, false);
        if admit {
            let app = &settings.application;
            let _ = writeln!(hba, "hostssl \"{app}\" \"{app}\" all {AUTH}");
        }

        self.revert(&written, &settings.installation)?;
        settings.installation.write_private(&self.hba(), &hba)?;
        written.hba = Some(hba);
        Ok(())
    }

    /// Replaces the unit's own parameters, and returns true if that changed the file. The managed parameters stay as last
    /// written, because an action may have written them ahead of the persisted state. Blocks on the disk.
    pub(crate) fn set_parameters(
        &self,
        custom: BTreeMap<String, String>,
        installation: &Installation,
    ) -> Result<bool, PostgresError> {
        let mut written = lock(&self.written);
        let is_changed = written.main.is_some() && written.custom != custom;
        if is_changed {
            self.rewrite_main(&mut written, &custom, installation)?;
        }

        written.custom = custom;
        Ok(is_changed)
    }

    /// Turns autovacuum off or on again, and returns true if that changed the file. Blocks on the disk.
    pub(crate) fn suspend_autovacuum(
        &self,
        is_suspended: bool,
        installation: &Installation,
    ) -> Result<bool, PostgresError> {
        let mut written = lock(&self.written);
        written.is_autovacuum_suspended = is_suspended;

        let Some(current) = &written.main else {
            return Ok(false);
        };
        if current.ends_with(AUTOVACUUM_OFF) == is_suspended {
            return Ok(false);
        }

        let custom = written.custom.clone();
        self.rewrite_main(&mut written, &custom, installation)?;
        Ok(true)
    }

    /// Makes the server that is about to start load the commit module, if it can. Call it after [`Self::write`]. Blocks on
    /// the disk.
    pub(crate) fn load_commit_module(
        &self,
        installation: &Installation,
    ) -> Result<(), PostgresError> {
        let module = commit_module::install(&self.dir, files::parent(&self.auto), installation)?
            .then(|| commit_module::library_file(&self.dir));

        let mut written = lock(&self.written);
        if written.module != module {
            written.module = module;
            let custom = written.custom.clone();
            self.rewrite_main(&mut written, &custom, installation)?;
        }
        Ok(())
    }

    /// Writes `postgresql.conf` with the managed parameters as last written.
    fn rewrite_main(
        &self,
        written: &mut WrittenConfig,
        custom: &BTreeMap<String, String>,
        installation: &Installation,
    ) -> Result<(), PostgresError> {
        self.revert(written, installation)?;
        let main = written.main_text(&written.managed, custom, installation);
        installation.write_private(&self.main(), &main)?;
        written.main = Some(main);
        Ok(())
    }

    /// Locks and returns the log of configuration drift: the changes to protected settings that were not made by the
    /// agent.
    pub(crate) fn drift(&self) -> MutexGuard<'_, DriftLog> {
        lock(&self.drift)
    }

    /// Rewrites `postgresql.conf` and `pg_hba.conf` if they were edited, and removes protected parameters from
    /// `postgresql.auto.conf`. Each override is recorded as drift. Blocks on the disk.
    pub(crate) fn revert_overrides(
        &self,
        installation: &Installation,
    ) -> Result<(), PostgresError> {
        self.revert(&lock(&self.written), installation)
    }

    fn revert(
        &self,
        written: &WrittenConfig,
        installation: &Installation,
    ) -> Result<(), PostgresError> {
        let restore = |path: &Path, name: &str, source: &str, expected: &str, actual: &str| {
            let mut settings: BTreeSet<&str> = drift::changed(expected, actual);
            if settings.is_empty() {
                settings.insert(name);
            }
            for setting in settings {
                self.drift().record(setting, source);
            }

            installation
                .write_private(path, expected)
                .map(|()| self.drift().needs_reload = true)
        };

        for (name, expected) in [(MAIN, &written.main), ("pg_hba.conf", &written.hba)] {
            let Some(expected) = expected else { continue };
            let path = self.dir.join(name);
            let actual = read(&path)?;
            if actual != *expected {
                restore(&path, name, "edited file", expected, &actual)?;
            }
        }

        let actual = read(&self.auto)?;
        let allowed: String = actual
            .split_inclusive('\n')
            .filter(|line| drift::protected(line).is_none())
            .collect();
        if allowed != actual {
            restore(
                &self.auto,
                "postgresql.auto.conf",
                "ALTER SYSTEM",
                &allowed,
                &actual,
            )?;
        }

        Ok(())
    }

    /// Records drift if the running server uses a value that the agent never wrote. This finds an override that was
    /// loaded and then removed from its file. Earlier values are accepted because a reload is asynchronous.
    pub(crate) fn check_effective(&self, name: &'static str, value: String) {
        // An observation must not wait for a writer that is blocked on I/O.
        let Ok(written) = self.written.try_lock() else {
            return;
        };

        let mut log = self.drift();
        if written.main.is_some() && !log.needs_reload && !written.values.contains(&(name, value)) {
            log.record(name, "running server");
            log.needs_reload = true;
        }
    }

    /// The postmaster's options: the configuration file and the pinned parameters.
    pub(crate) fn options(&self, settings: &Settings) -> Vec<String> {
        let mut values = parameters(settings, &State::default(), self, "");
        values.retain(|(name, _)| PINNED.contains(name));
        values.push((
            origins::parameter(files::parent(&self.auto)),
            ORIGINS_MAX.to_string(),
        ));
        values.insert(0, ("config_file", self.main().display().to_string()));
        values
            .into_iter()
            .flat_map(|(name, value)| ["-c".to_owned(), format!("{name}={value}")])
            .collect()
    }

    /// Selects the version of the platform secret whose replication password the next write of a password file uses.
    pub(crate) fn set_upstream_version(&self, version: u32) {
        *lock(&self.upstream_version) = Some(version);
    }

    fn password_line(&self, settings: &Settings, upstream: &Upstream) -> String {
        let version = *lock(&self.upstream_version);
        let password = settings.password(ROLE_REPLICATION, version).0;
        format!(
            "{}:{}:*:{ROLE_REPLICATION}:{password}\n",
            upstream.address.ip(),
            upstream.address.port()
        )
    }

    /// Writes the password file with which tools such as `pg_basebackup` and `pg_rewind` log in to the server `from` as
    /// the replication role.
    pub(crate) fn write_tool_password(
        &self,
        settings: &Settings,
        from: &Upstream,
    ) -> Result<(), PostgresError> {
        settings.installation.create_dir(&self.dir)?;
        settings
            .installation
            .write_private(&self.tool_password(), &self.password_line(settings, from))
    }
}

/// Reads a configuration file; a missing file is empty.
fn read(path: &Path) -> Result<String, PostgresError> {
    let bytes = files::if_exists(std::fs::read(path)).map_err(file_error("read", path))?;
    Ok(String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned())
}

/// Connection string for the replication role. Credentials come from files that libpq rereads for each
/// connection.
///
/// libpq verifies only the certificate's address, which the gateway and the agent share. SCRAM channel
/// binding proves that the server is a database.
pub(crate) fn conninfo(
    files: &ConfigFiles,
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
        quoted(&files.ca_certificate()),
        identity = quoted(&files.identity()),
    );

    if let Some(database) = database {
        let _ = write!(text, " dbname={database}");
    }

    text
}

/// The value of PostgreSQL's `synchronous_standby_names` for a sync set. The value is empty if no acknowledgement is
/// required. `None`, or a set with too few members, yields a value that blocks all commits.
pub(crate) fn sync_names(set: Option<&SyncSet>) -> String {
    match set {
        Some(set) if set.required_acks == 0 => String::new(),
        Some(set) if set.members.len() >= usize::from(set.required_acks) => {
            let names: Vec<String> = set.members.iter().map(|dc| format!("\"{dc}\"")).collect();
            format!("ANY {} ({})", set.required_acks, names.join(", "))
        }
        _ => format!("ANY 1 (\"{NO_STANDBY}\")"),
    }
}

/// The name of the replication slot with which an upstream server retains WAL for the replica `member`: the member's
/// name, with underscores instead of hyphens.
pub(crate) fn slot_name(member: &DcId) -> String {
    member.as_str().replace('-', "_")
}

#[expect(clippy::too_many_lines, reason = "one table of settings")]
fn parameters(
    settings: &Settings,
    state: &State,
    files: &ConfigFiles,
    name: &str,
) -> Vec<(&'static str, String)> {
    let tuning = &settings.tuning;
    let upstream = state.upstream.as_ref();
    let conninfo = upstream.map_or_default(|upstream| {
        conninfo(files, upstream, &files.upstream_password(), name, None)
    });
    let slot = upstream.map_or_default(|_| slot_name(&settings.member));

    // "." is the data directory.
    let (listen, sockets, suffix) = match settings.listen {
        ListenMode::Network => (settings.address.ip().to_string(), "", ""),
        ListenMode::Socket => (String::new(), ".", " test-promotion"),
    };

    // A client that dies inside a transaction must not keep its locks. But an ordinary program may be idle in a
    // transaction, or pause while it reads a result, which the TCP timeout cannot distinguish from a crash.
    let (tcp_timeout, idle_timeout) = match settings.connector {
        Connector::Sidecar => ("30s", "0"),
        Connector::Sdk => ("5s", "10s"),
    };
    let mut values = vec![
        ("listen_addresses", listen),
        ("port", settings.address.port().to_string()),
        ("unix_socket_directories", sockets.to_owned()),
        ("unix_socket_permissions", "0700".to_owned()),
        ("hba_file", files.hba().display().to_string()),
        (
            "cluster_name",
            format!("{} {}{suffix}", settings.unit, settings.dc),
        ),
        (
            "max_connections",
            (settings.connections_max()
                + REPLICATION_CONNECTIONS
                + READ_ONLY_CONNECTIONS
                + RESERVED)
                .to_string(),
        ),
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
        ("ssl_ca_file", files.ca_certificate().display().to_string()),
        (
            "ssl_crl_file",
            files.revocation_list().display().to_string(),
        ),
        ("tcp_keepalives_idle", "5".to_owned()),
        ("tcp_keepalives_interval", "1".to_owned()),
        ("tcp_keepalives_count", "3".to_owned()),
        ("tcp_user_timeout", tcp_timeout.to_owned()),
        (
            "idle_in_transaction_session_timeout",
            idle_timeout.to_owned(),
        ),
        // As long as a migration may take. A role or a session can change it, and the platform's sessions turn it off.
        ("statement_timeout", "6h".to_owned()),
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
        ("wal_level", "logical".to_owned()),
        ("synchronous_commit", "on".to_owned()),
        // The commit module does not see `COMMIT PREPARED`.
        ("max_prepared_transactions", "0".to_owned()),
        (
            "synchronous_standby_names",
            sync_names(state.sync_set.as_ref()),
        ),
        ("max_wal_size", format!("{}MB", tuning.max_wal_mb())),
        ("wal_buffers", format!("{}MB", tuning.wal_buffers_mb())),
        ("checkpoint_timeout", format!("{CHECKPOINT_MINUTES}min")),
        ("checkpoint_completion_target", "0.9".to_owned()),
        // Compressing full-page images reduces WAL volume by about a third.
        ("wal_compression", "lz4".to_owned()),
        // Incremental writeback avoids bursts of kernel flushes that stall commits.
        ("backend_flush_after", "512kB".to_owned()),
        // A long query must not take several CPUs from transactional traffic.
        ("max_parallel_workers_per_gather", "0".to_owned()),
        ("max_wal_senders", "16".to_owned()),
        ("max_replication_slots", ORIGINS_MAX.to_string()),
        // Readers need commit timestamps to find a transaction's commit counter.
        ("track_commit_timestamp", "on".to_owned()),
        ("wal_keep_size", format!("{}MB", tuning.wal_keep_mb)),
        // An absent standby must not fill the primary's disk; it is cloned again instead.
        (
            "max_slot_wal_keep_size",
            format!("{}MB", tuning.slot_keep_mb),
        ),
        ("wal_sender_timeout", "3s".to_owned()),
        ("wal_receiver_timeout", "3s".to_owned()),
        ("wal_receiver_status_interval", "1s".to_owned()),
        ("wal_retrieve_retry_interval", "100ms".to_owned()),
        ("hot_standby", "on".to_owned()),
        (
            "recovery_target_timeline",
            state
                .target_timeline
                .map_or("latest".to_owned(), |timeline| timeline.to_string()),
        ),
        ("primary_conninfo", conninfo),
        ("primary_slot_name", slot),
        // A crash ends the epoch and must lead to an election.
        ("restart_after_crash", "off".to_owned()),
        ("logging_collector", "off".to_owned()),
        ("log_destination", "stderr".to_owned()),
        // The format that `dujiang-logs` parses.
        ("log_line_prefix", "%m [%p] %e %q%a %u@%d ".to_owned()),
        // Slow statements are logged without parameters, which contain customer data.
        ("log_min_duration_statement", "1s".to_owned()),
        ("log_parameter_max_length", "0".to_owned()),
        ("log_timezone", "UTC".to_owned()),
        ("timezone", "UTC".to_owned()),
        // What `initdb` would write.
        (
            "default_text_search_config",
            "pg_catalog.english".to_owned(),
        ),
        ("lc_messages", "C".to_owned()),
    ];

    values.extend(tuning.memory_parameters());
    values
}

fn main_text(values: &[(&str, String)]) -> String {
    let mut text = "# Written by the agent; changes are overwritten.\n".to_owned();
    for (name, value) in values {
        let _ = writeln!(text, "{name} = '{}'", value.replace('\'', "''"));
    }
    text
}

/// Appends the preloaded libraries and a unit's own parameters, which override earlier lines. Validation has restricted their names and characters.
fn with_custom(
    managed: &str,
    custom: &BTreeMap<String, String>,
    commit_module: Option<&Path>,
    installation: &Installation,
) -> String {
    let mut text = managed.to_owned() + &extension_policy::comment(custom);

    let mut modules = vec!["pg_stat_statements"];
    for (parameter, module) in [(AUTO_EXPLAIN, "auto_explain"), (PGAUDIT_LOG, PGAUDIT)] {
        if custom.contains_key(parameter) {
            modules.push(module);
        }
    }
    let mut libraries = installation.preload_libraries(&modules);
    if let Some(path) = commit_module {
        let separator = if libraries.is_empty() { "" } else { "," };
        let path = path.display().to_string().replace('"', "\"\"");
        let _ = write!(libraries, "{separator}\"{path}\"");
        let _ = writeln!(text, "{PIN_SYNC_SET} = 'on'");
    }
    let _ = writeln!(
        text,
        "shared_preload_libraries = '{}'",
        libraries.replace('\'', "''")
    );

    for (name, value) in custom
        .iter()
        .filter(|(name, value)| dujiang_api::postgres::parameters::check(name, value).is_ok())
    {
        let _ = writeln!(text, "{name} = '{value}'");
    }

    text
}

fn hba_text(settings: &Settings, is_open: bool) -> String {
    const HEADING: &str = "# Written by the agent; changes are overwritten.\n";
    if settings.listen == ListenMode::Socket {
        return format!("{HEADING}local all {ROLE_AGENT} scram-sha-256\n");
    }

    let app = &settings.application;
    let mut text = format!(
        "{HEADING}hostssl all {ROLE_AGENT} samehost {AUTH}\n\
         hostssl postgres,\"{app}\" {ROLE_REPLICATION} all {AUTH}\n\
         hostssl \"{app}\" {ROLE_MAINTENANCE} all scram-sha-256 clientcert=verify-ca\n\
         hostssl replication {ROLE_REPLICATION} all {AUTH}\n\
         hostssl \"{app}\" {ROLE_READ_ONLY} all {AUTH}\n"
    );
    if is_open {
        let _ = writeln!(text, "hostssl \"{app}\" \"{app}\",{ROLE_DBA} all {AUTH}");
        // A consumer's certificate names the consuming application, not the feed's role.
        let _ = writeln!(
            text,
            "hostssl \"{app}\" +{ROLE_FEEDS} all scram-sha-256 clientcert=verify-ca"
        );
    }

    text
}

pub(crate) fn quote_conninfo(value: &str) -> String {
    format!("'{}'", value.replace('\\', "\\\\").replace('\'', "\\'"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(need: u8, members: &[&str]) -> SyncSet {
        let members: BTreeSet<DcId> = members.iter().map(|dc| DcId::new(*dc).unwrap()).collect();
        SyncSet {
            members,
            required_acks: need,
        }
    }

    #[test]
    fn undersized_sync_set_blocks_commits() {
        assert_eq!(
            sync_names(Some(&set(1, &["a-1", "b"]))),
            "ANY 1 (\"a-1\", \"b\")"
        );
        assert_eq!(sync_names(Some(&set(1, &[]))), "ANY 1 (\"-none-\")");
        assert_eq!(sync_names(Some(&set(2, &["a"]))), "ANY 1 (\"-none-\")");
        assert_eq!(sync_names(None), "ANY 1 (\"-none-\")");
        assert_eq!(sync_names(Some(&set(0, &["a"]))), "");

        for name in [NO_STANDBY, CLONING, REWINDING] {
            assert!(DcId::new(name).is_err());
        }
    }

    #[test]
    fn escapes_conninfo_values() {
        assert_eq!(quote_conninfo(r"/a 'b\c"), r"'/a \'b\\c'");
    }
}
