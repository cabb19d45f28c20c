//! Drives restic, which encrypts, deduplicates and verifies the backups of volumes.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Output;

use dujiang_api::bucket::FileBackup;
use dujiang_assignment::volume_task::VolumeTask;
use dujiang_service::s3::signature::Credentials;
use dujiang_service::{files, watchdog};
use jiff::Timestamp;
use serde::Deserialize;

use crate::state_dir::FILES_DIR;

/// How often a backup reads the volume at most, in search of two successive passes that agree.
const PASSES_MAX: usize = 4;
const QUOTED_LINES: usize = 3;

/// The last line of `restic backup --json`.
#[derive(Deserialize)]
struct Summary {
    snapshot_id: String,
    total_bytes_processed: u64,
}

/// The output of `restic cat snapshot`.
#[derive(Deserialize)]
struct Snapshot {
    /// The hash of all names, attributes and contents.
    tree: String,
}

/// The restic repository of one volume and one version of the platform secret.
pub(super) struct Restic {
    env: BTreeMap<&'static str, String>,
    ca_file: Option<PathBuf>,
    key_version: u32,
}

impl Restic {
    pub(super) fn new(
        task: &VolumeTask,
        key_version: u32,
        temporary_dir: &Path,
    ) -> io::Result<Self> {
        let repository = &task.repository;
        let path = repository
            .path
            .join(format!("_volumes/{}/{key_version}", task.volume_uid));
        let password = task
            .passwords
            .get(key_version)
            .ok_or_else(|| io::Error::other("the platform no longer has the backup's key"))?;

        let mut env = BTreeMap::from([
            ("RESTIC_REPOSITORY", path.display().to_string()),
            ("RESTIC_PASSWORD", password.value.0.clone()),
            ("TMPDIR", temporary_dir.display().to_string()),
        ]);
        if let Some(s3) = &repository.s3 {
            // The parser's message could quote a secret.
            let credentials: Option<Credentials> =
                files::read_json(&s3.credentials_file).unwrap_or_default();
            let credentials = credentials.ok_or_else(|| {
                io::Error::other("cannot read the backup repository's credentials")
            })?;
            env.extend([
                (
                    "RESTIC_REPOSITORY",
                    format!("s3:https://{}/{}{}", s3.endpoint, s3.bucket, path.display()),
                ),
                ("AWS_ACCESS_KEY_ID", credentials.access_key),
                ("AWS_SECRET_ACCESS_KEY", credentials.secret_key.0),
                ("AWS_DEFAULT_REGION", s3.region.clone()),
            ]);
        } else if !repository.path.is_dir() {
            // Creating the directory would hide a file system that is not mounted.
            return Err(io::Error::other(
                "the backup repository's directory does not exist on this host",
            ));
        }

        Ok(Self {
            env,
            ca_file: repository.s3.as_ref().and_then(|s3| s3.ca_file.clone()),
            key_version,
        })
    }

    /// Backs up the volume that is mounted at `mount`, and then reads the whole repository to verify it.
    pub(super) async fn back_up(&self, mount: &Path) -> io::Result<FileBackup> {
        // `init` refuses an existing repository, so a failure for another reason destroys nothing.
        if let Err(error) = self.run(&["unlock"]).await {
            self.run(&["init"])
                .await
                .map_err(|failed| io::Error::other(format!("{error}; {failed}")))?;
        }

        let mut last = self.read_volume(mount).await;
        for _ in 1..PASSES_MAX {
            // A pass fails if a file vanishes while the pass runs.
            let Ok((mut backup, tree)) = self.read_volume(mount).await else {
                continue;
            };
            if let Ok((previous, previous_tree)) = &last {
                backup.consistent = tree == *previous_tree;
                self.run(&["forget", &previous.id]).await?;
            }

            let is_final = backup.consistent;
            last = Ok((backup, tree));
            if is_final {
                break;
            }
        }

        // Without `--read-data`, a damaged pack passes the check.
        let (backup, _) = last?;
        self.run(&["check", "--read-data"]).await?;
        Ok(backup)
    }

    /// Takes one snapshot, and returns it with the hash of its tree.
    async fn read_volume(&self, mount: &Path) -> io::Result<(FileBackup, String)> {
        // Modification times have whole seconds, so only reading a file shows that the file is unchanged.
        let output = self
            .output(
                mount,
                &["backup", "--force", "--json", "--quiet", FILES_DIR],
            )
            .await?;
        let text = String::from_utf8_lossy(&output.stdout);
        let summary: Summary = serde_json::from_str(text.lines().last().unwrap_or_default())
            .map_err(|_| failure("backup", &output))?;

        // restic also saves a snapshot that lacks unreadable files.
        if !output.status.success() {
            self.run(&["forget", &summary.snapshot_id]).await?;
            return Err(failure("backup", &output));
        }

        let backup = FileBackup {
            id: summary.snapshot_id,
            time: Timestamp::from_second(Timestamp::now().as_second()).map_err(io::Error::other)?,
            bytes: summary.total_bytes_processed,
            consistent: false,
            replaced: false,
            key_version: self.key_version,
        };

        let snapshot: Snapshot =
            serde_json::from_str(&self.run(&["cat", "snapshot", &backup.id]).await?)?;
        Ok((backup, snapshot.tree))
    }

    /// Writes the files of a snapshot into the volume that is mounted at `mount`, and reads them back.
    pub(super) async fn restore(&self, id: &str, mount: &Path) -> io::Result<()> {
        self.run_in(
            mount,
            &["restore", id, "--target=.", "--verify", "--no-lock"],
        )
        .await
        .map(drop)
    }

    pub(super) async fn forget(&self, id: &str) -> io::Result<()> {
        self.run(&["forget", id, "--prune"]).await.map(drop)
    }

    async fn run(&self, args: &[&str]) -> io::Result<String> {
        self.run_in(Path::new("/"), args).await
    }

    /// Runs a command of restic in `dir`, and returns its standard output.
    async fn run_in(&self, dir: &Path, args: &[&str]) -> io::Result<String> {
        let output = self.output(dir, args).await?;
        if !output.status.success() {
            return Err(failure(args[0], &output));
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    async fn output(&self, dir: &Path, args: &[&str]) -> io::Result<Output> {
        let mut command = watchdog::child_command("restic");
        command
            .current_dir(dir)
            .envs(&self.env)
            .args(args)
            .arg("--no-cache");
        if let Some(file) = &self.ca_file {
            command.arg("--cacert").arg(file);
        }

        command.output().await
    }
}

/// The error for a failed `command` of restic, with the start of its error output.
fn failure(command: &str, output: &Output) -> io::Error {
    let errors = String::from_utf8_lossy(&output.stderr);
    let quoted: Vec<&str> = errors.lines().take(QUOTED_LINES).collect();
    io::Error::other(format!("restic {command} failed: {}", quoted.join("; ")))
}
