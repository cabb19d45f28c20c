//! Runs pgBackRest on one unit's part of a repository. All options are passed in the environment, so no secret is on disk
//! or in a command line.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::backup::{BackupRepositorySpec, S3Storage};
use dujiang_api::net::s3_addressing::S3Addressing;
use dujiang_database::lineage::BackupSource;
use dujiang_database::series::Series;
use dujiang_service::process::Priority;
use dujiang_types::Secret;
use dujiang_types::error::chain;
use dujiang_types::shadow::principal_id;
use dujiang_types::versioned_secret::VersionedSecret;
use jiff::Timestamp;
use serde::Deserialize;
use tokio::sync::Semaphore;
use tokio::task::{JoinError, spawn_blocking};
use tokio::time::timeout as timeout_after;

use super::info::Stanza;
use super::stanzas::{SeriesPart, SeriesParts, parse_stanza_name, stanza_name};
use crate::configuration::settings::ROLE_REPLICATION;
use crate::error::{PostgresError, file_error};
use crate::programs::installation::Invocation;
use crate::replica::Replica;
use crate::wal::History;

/// The environment variable that overrides the path of pgBackRest. PostgreSQL 17 and later need a newer pgBackRest than
/// Debian 12 provides.
pub(super) const ENV_PROGRAM: &str = "DUJIANG_PGBACKREST";
const PROGRAM: &str = "/usr/bin/pgbackrest";
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit of pgBackRest commands that transfer at most one WAL segment.
const SHORT_TIMEOUT: Duration = Duration::from_secs(90);
/// The time limit of a backup or a restore, which ends a stalled run without interrupting a large database's run.
pub(super) const LONG_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

const OPTIONS: &[(&str, &str)] = &[
    // The agent waits for the archive instead.
    ("PGBACKREST_ARCHIVE_CHECK", "n"),
    ("PGBACKREST_COMPRESS_TYPE", "zst"),
    // Older backups must outlive a new one until its WAL is archived.
    ("PGBACKREST_EXPIRE_AUTO", "n"),
    ("PGBACKREST_IO_TIMEOUT", "10"),
    ("PGBACKREST_LOG_LEVEL_CONSOLE", "off"),
    ("PGBACKREST_LOG_LEVEL_FILE", "off"),
    ("PGBACKREST_LOG_LEVEL_STDERR", "error"),
    ("PGBACKREST_PG1_DATABASE", "postgres"),
    ("PGBACKREST_PG1_USER", ROLE_REPLICATION),
    ("PGBACKREST_REPO1_BUNDLE", "y"),
    ("PGBACKREST_REPO1_CIPHER_TYPE", "aes-256-cbc"),
    ("PGBACKREST_START_FAST", "y"),
    ("PGCHANNELBINDING", "require"),
    ("PGOPTIONS", "-c statement_timeout=0 -c lock_timeout=0"),
    ("PGSSLMODE", "verify-full"),
];

/// The path of the pgBackRest executable, which need not exist.
pub fn pgbackrest_program() -> String {
    std::env::var(ENV_PROGRAM).unwrap_or_else(|_| PROGRAM.to_owned())
}

pub(super) type Environment = BTreeMap<&'static str, String>;

/// A replica's access to the backups of one unit.
#[derive(Debug, Clone)]
pub struct Repository {
    pub(super) replica: Arc<Replica>,
    pub(super) spec: BackupRepositorySpec,
    /// The path under which the backup repository keeps this unit's backups and archived WAL.
    dir: PathBuf,
    /// The backup passphrases that came with a command from the control plane. `None` for the replica's own unit, whose
    /// passphrases are read from the keyring each time, because they rotate.
    passphrases: Option<VersionedSecret>,
}

/// The access key and secret key with which pgBackRest reaches an S3 backup repository, as read from the JSON file
/// [`S3Storage::credentials_file`].
#[derive(Deserialize)]
struct S3Credentials {
    access_key: String,
    secret_key: Secret,
}

impl Repository {
    /// Access to the backups of the replica's own unit in the repository `spec`. Does not contact the repository yet.
    pub fn new(replica: Arc<Replica>, spec: BackupRepositorySpec) -> Self {
        Self {
            dir: spec.path.join(principal_id(replica.settings.unit.as_str())),
            passphrases: None,
            replica,
            spec,
        }
    }

    /// Access to the backups that `source` names, which may belong to another unit. Fails if the control plane has not
    /// sent the repository and its passphrases with `source`.
    pub fn of_source(replica: Arc<Replica>, source: &BackupSource) -> Result<Self, PostgresError> {
        let access = source.access.clone().ok_or_else(|| {
            PostgresError::Missing(format!(
                "BackupRepository {} does not exist",
                source.repository
            ))
        })?;

        Ok(Self {
            dir: access
                .repository
                .path
                .join(principal_id(source.unit.as_str())),
            passphrases: Some(access.passphrases),
            replica,
            spec: access.repository,
        })
    }

    /// Reads the backups and the archived WAL range of the series `name`. A series that does not exist is returned
    /// without backups.
    pub async fn series(&self, name: &str) -> Result<Series, PostgresError> {
        Ok(self.parts(name).await?.merge(name))
    }

    /// Deletes all backups and archived WAL of the series `name`, unless one of its backups finished at `before` or
    /// later. Returns true if the series is gone, and false if it was kept.
    pub async fn delete_series(
        &self,
        name: &str,
        before: Timestamp,
    ) -> Result<bool, PostgresError> {
        let backups = self.series(name).await?.backups;
        if backups.iter().any(|backup| backup.finished_at >= before) {
            return Ok(false);
        }

        let versions = self.secret_versions().await?.remove(name);
        for version in versions.unwrap_or_default() {
            self.delete_stanza(&stanza_name(name, version)).await?;
        }

        Ok(true)
    }

    /// Creates a stanza, pgBackRest's area for one database in the repository, unless the stanza exists.
    ///
    /// pgBackRest cannot resume a creation that a full repository or a crash has interrupted. This method therefore
    /// removes the leftovers of such a creation, and tries once more.
    pub(super) async fn create_stanza(&self, stanza: &str) -> Result<(), PostgresError> {
        let Err(error) = self.run(Some(stanza), &["stanza-create"]).await else {
            return Ok(());
        };

        let leftovers = self.leftovers(stanza).await.unwrap_or_default();
        if leftovers.is_empty() {
            return Err(error);
        }
        for path in leftovers {
            self.run(None, &["repo-rm", &path]).await?;
        }

        self.run(Some(stanza), &["stanza-create"]).await.map(drop)
    }

    /// The files that an interrupted creation of a stanza has left. Empty if the stanza has WAL, a backup or
    /// `backup.info`, the file that pgBackRest creates last.
    async fn leftovers(&self, stanza: &str) -> Result<Vec<String>, PostgresError> {
        let mut paths = Vec::new();
        for (kind, prefix) in [("archive", "archive.info"), ("backup", "backup.info.")] {
            let dir = format!("{kind}/{stanza}");
            let listing = self.run(None, &["repo-ls", &dir]).await?;
            if !listing.lines().all(|name| name.starts_with(prefix)) {
                return Ok(Vec::new());
            }
            paths.extend(listing.lines().map(|name| format!("{dir}/{name}")));
        }

        Ok(paths)
    }

    async fn delete_stanza(&self, stanza: &str) -> Result<(), PostgresError> {
        self.run(Some(stanza), &["stop"]).await?;
        self.run_long(stanza, &["stanza-delete", "--force"]).await
    }

    /// Lists every series of the unit, including the series of its earlier databases. A series that cannot be read is
    /// listed with its `error`.
    pub async fn list_series(&self) -> Result<Vec<Series>, PostgresError> {
        let mut all = Vec::new();
        for (name, versions) in self.secret_versions().await? {
            all.push(match self.read_parts(&name, versions).await {
                Ok(parts) => parts.merge(&name),
                Err(error) => Series {
                    name,
                    error: Some(error.chain()),
                    ..Series::default()
                },
            });
        }

        Ok(all)
    }

    /// For each series, the versions of the platform secret for which it has a stanza.
    pub(super) async fn secret_versions(
        &self,
    ) -> Result<BTreeMap<String, BTreeSet<u32>>, PostgresError> {
        let listing = self.run(None, &["repo-ls", "backup"]).await?;
        let mut all = BTreeMap::<String, BTreeSet<u32>>::new();
        for (series, version) in listing.lines().map(parse_stanza_name) {
            all.entry(series.to_owned()).or_default().insert(version);
        }

        Ok(all)
    }

    /// Reads each stanza of a series, newest first. The result is empty if the series does not exist.
    pub(super) async fn parts(&self, series: &str) -> Result<SeriesParts, PostgresError> {
        let versions = self.secret_versions().await?.remove(series);
        self.read_parts(series, versions.unwrap_or_default()).await
    }

    async fn read_parts(
        &self,
        series: &str,
        versions: BTreeSet<u32>,
    ) -> Result<SeriesParts, PostgresError> {
        let mut parts = Vec::new();
        for version in versions.into_iter().rev() {
            let stanza = stanza_name(series, version);
            match Box::pin(self.part(&stanza)).await {
                Ok(part) => parts.push(part),
                Err(error) if parts.is_empty() => return Err(error),
                // Damage to old backups must stop neither archiving nor a restore from newer ones.
                Err(error) => {
                    tracing::warn!(stanza, error = error.chain(), "cannot read earlier backups");
                }
            }
        }

        Ok(SeriesParts(parts))
    }

    pub(super) async fn part(&self, name: &str) -> Result<SeriesPart, PostgresError> {
        let stanza = self.stanza(name).await?;
        stanza.check()?;

        let timeline = stanza.archived().map_or(1, |end| end.timeline);
        let series = stanza.to_series(&self.history(&stanza, timeline).await?);
        let starts_at = series
            .backups
            .first()
            .and_then(|backup| stanza.backup_end(&backup.label));
        Ok(SeriesPart {
            series,
            starts_at,
            supersedes_earlier: stanza.supersedes_earlier(),
        })
    }

    /// Applies the retention to a series after a backup into `stanza`. An earlier stanza expires as a whole.
    pub(super) async fn expire(&self, stanza: &str) -> Result<(), PostgresError> {
        let parts = self.parts(parse_stanza_name(stanza).0).await?;
        let (_, expired) = parts.split_after(self.spec.schedule.retention.into());
        for part in expired {
            self.delete_stanza(&part.series.name).await?;
        }

        self.run_long(stanza, &["expire"]).await
    }

    /// Runs a pgBackRest command whose duration depends on the size of the database, such as a backup, at bulk priority
    /// and with a time limit of 24 hours.
    pub(super) async fn run_long(&self, stanza: &str, args: &[&str]) -> Result<(), PostgresError> {
        let env = self.environment(Some(stanza))?;
        self.run_with(env, args, LONG_TIMEOUT, Priority::Bulk)
            .await
            .map(drop)
    }

    pub(super) async fn stanza(&self, name: &str) -> Result<Stanza, PostgresError> {
        let stanza = self.info(name).await?.pop();
        stanza.ok_or_else(|| PostgresError::State(format!("the repository has no series {name}")))
    }

    async fn info(&self, stanza: &str) -> Result<Vec<Stanza>, PostgresError> {
        let output = self.run(Some(stanza), &["info", "--output=json"]).await?;

        // With a wrong passphrase, the status quotes the garbled file, and pgBackRest does not escape all of it.
        let output = output.replace(char::is_control, " ");
        serde_json::from_str(&output).map_err(|error| {
            PostgresError::State(format!("cannot parse the output of pgBackRest: {error}"))
        })
    }

    /// Reads a timeline's history from the archive. `archive-get` would reject the series of another database.
    pub(super) async fn history(
        &self,
        stanza: &Stanza,
        timeline: u32,
    ) -> Result<History, PostgresError> {
        let name = format!("{timeline:08X}.history");
        let mut text = String::new();
        if timeline > 1 {
            let path = format!("{}/{name}", stanza.archive_path());
            // The path names the stanza, which only selects the passphrase here.
            let mut env = self.environment(Some(&stanza.name))?;
            env.remove("PGBACKREST_STANZA");
            text = self
                .run_with(env, &["repo-get", &path], SHORT_TIMEOUT, Priority::Serving)
                .await
                .map_err(|error| {
                    PostgresError::State(format!(
                        "cannot read {name} from the archive: {}",
                        error.chain()
                    ))
                })?;
        }

        History::parse(timeline, &text)
            .ok_or_else(|| PostgresError::State(format!("{name} is invalid")))
    }

    /// Sets an annotation of a backup, or removes the annotation if its value is empty. Fails while a backup is running.
    pub(super) async fn annotate(
        &self,
        stanza: &str,
        label: &str,
        pair: &str,
    ) -> Result<(), PostgresError> {
        let args = [
            "annotate",
            &format!("--set={label}"),
            &format!("--annotation={pair}"),
        ];
        self.run(Some(stanza), &args).await.map(drop)
    }

    /// Runs a pgBackRest command that finishes quickly, within `SHORT_TIMEOUT`, and returns its output.
    pub(super) async fn run(
        &self,
        stanza: Option<&str>,
        args: &[&str],
    ) -> Result<String, PostgresError> {
        self.run_with(
            self.environment(stanza)?,
            args,
            SHORT_TIMEOUT,
            Priority::Serving,
        )
        .await
    }

    pub(super) async fn run_with(
        &self,
        env: Environment,
        args: &[&str],
        timeout: Duration,
        priority: Priority,
    ) -> Result<String, PostgresError> {
        let program = pgbackrest_program();
        if !Path::new(&program).is_file() {
            return Err(PostgresError::Missing(format!(
                "{program} does not exist; install the package pgbackrest"
            )));
        }

        timeout_after(OPEN_TIMEOUT, self.open())
            .await
            .map_err(|_| PostgresError::Timeout("open the repository"))??;

        let args = ["--no-config"]
            .iter()
            .chain(args)
            .map(|&arg| arg.to_owned())
            .collect();
        let marker = &self.replica.tool_marker();
        let input = String::new();
        let invocation = Invocation {
            program: &program,
            args,
            env,
            input,
            timeout,
            marker,
            priority,
        };

        self.replica.settings.installation.run(invocation).await
    }

    /// The local directory for pgBackRest's lock files and for staged batches of WAL segments.
    pub(super) fn work_dir(&self) -> PathBuf {
        self.replica.settings.dir.join("pgbackrest")
    }

    pub(super) fn environment(&self, stanza: Option<&str>) -> Result<Environment, PostgresError> {
        let settings = &self.replica.settings;
        let conf = &self.replica.files;
        let passphrases = self
            .passphrases
            .clone()
            .unwrap_or_else(|| settings.keyring().backup_passphrases(&settings.unit));
        let version = stanza.map_or(passphrases.active().number, |name| {
            parse_stanza_name(name).1
        });
        let passphrase = passphrases.get(version).ok_or_else(|| {
            PostgresError::Missing(format!(
                "the backups need version {version} of the platform secret; see `dujiang keys list`"
            ))
        })?;

        settings.installation.create_dir(&self.work_dir())?;

        let mut env: Environment = OPTIONS
            .iter()
            .map(|&(name, value)| (name, value.to_owned()))
            .collect();
        env.extend(stanza.map(|name| ("PGBACKREST_STANZA", name.to_owned())));
        env.extend([
            ("PGBACKREST_LOCK_PATH", display(&self.work_dir())),
            ("PGBACKREST_PG1_PATH", display(&self.replica.pgdata())),
            ("PGBACKREST_PG1_PORT", settings.address.port().to_string()),
            ("PGBACKREST_REPO1_CIPHER_PASS", passphrase.value.0.clone()),
            ("PGBACKREST_REPO1_PATH", display(&self.dir)),
            (
                "PGBACKREST_REPO1_RETENTION_FULL",
                self.spec.schedule.retention.to_string(),
            ),
            ("PGBACKREST_SPOOL_PATH", display(&self.work_dir())),
            ("PGHOST", settings.address.ip().to_string()),
            (
                "PGPASSWORD",
                settings
                    .password(ROLE_REPLICATION, self.replica.secret_version())
                    .0,
            ),
            ("PGSSLCERT", display(&conf.identity())),
            ("PGSSLKEY", display(&conf.identity())),
            ("PGSSLROOTCERT", display(&conf.ca_certificate())),
        ]);
        env.extend(
            self.spec
                .s3
                .as_ref()
                .map(s3_options)
                .transpose()?
                .into_iter()
                .flatten(),
        );

        Ok(env)
    }

    /// Checks the repository's identity. In a file system, also creates the unit's directory. A network file system can
    /// block a thread indefinitely, so at most four threads do this at a time.
    async fn open(&self) -> Result<(), PostgresError> {
        static THREADS: Semaphore = Semaphore::const_new(4);
        if self.spec.s3.is_some() {
            return check_identity(&self.spec).await;
        }

        let spec = self.spec.clone();
        let path = self.dir.clone();
        let installation = self.replica.settings.installation.clone();
        let aborted = |error: JoinError| PostgresError::State(error.to_string());
        let permit = THREADS.acquire().await;

        // The task keeps the permit until its thread returns, even after a timeout.
        let task = tokio::spawn(async move {
            let _permit = permit;

            // Creating the root would hide a file system that is not mounted.
            let root = tokio::fs::read_dir(&spec.path).await;
            root.map(drop)
                .map_err(file_error("open the repository", &spec.path))?;
            check_identity(&spec).await?;

            let create = move || {
                if path.is_dir() {
                    return Ok(());
                }
                installation.check_reachable(&path)?;
                installation.create_dir(&path)
            };
            spawn_blocking(create).await.map_err(aborted)?
        });
        task.await.map_err(aborted)?
    }
}

async fn check_identity(spec: &BackupRepositorySpec) -> Result<(), PostgresError> {
    let refused = |error: dujiang_backup::Error| PostgresError::Missing(chain(&error));
    let repository = dujiang_backup::Repository::open(spec).map_err(refused)?;
    repository.check_identity().await.map_err(refused)
}

fn s3_options(s3: &S3Storage) -> Result<Environment, PostgresError> {
    let path = &s3.credentials_file;
    let credentials: S3Credentials =
        dujiang_service::files::read_s3_keys(path).map_err(file_error("read", path))?;
    let uri_style = match S3Addressing::resolve(s3.addressing, &s3.endpoint) {
        S3Addressing::Path => "path",
        S3Addressing::VirtualHost => "host",
    };
    let mut env = Environment::from([
        ("PGBACKREST_REPO1_TYPE", "s3".to_owned()),
        ("PGBACKREST_REPO1_S3_BUCKET", s3.bucket.clone()),
        ("PGBACKREST_REPO1_S3_ENDPOINT", s3.endpoint.clone()),
        ("PGBACKREST_REPO1_S3_KEY", credentials.access_key),
        ("PGBACKREST_REPO1_S3_KEY_SECRET", credentials.secret_key.0),
        ("PGBACKREST_REPO1_S3_REGION", s3.region.clone()),
        ("PGBACKREST_REPO1_S3_URI_STYLE", uri_style.to_owned()),
    ]);

    env.extend(
        s3.ca_file
            .as_deref()
            .map(|file| ("PGBACKREST_REPO1_STORAGE_CA_FILE", display(file))),
    );
    Ok(env)
}

pub(super) fn display(path: &Path) -> String {
    path.display().to_string()
}
