//! Drives restic, which encrypts, deduplicates and verifies the backups of volumes, buckets and services.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::process::Stdio;

use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::net::s3_addressing::S3Addressing;
use dujiang_assignment::volume_task::VolumeTask;
use dujiang_backup::Repository;
use dujiang_service::files;
use dujiang_service::s3::signature::Credentials;
use dujiang_service::watchdog;
use dujiang_types::error::chain;
use dujiang_types::versioned_secret::VersionedSecret;
use serde::Deserialize;
use tokio::process::{Child, ChildStdin, ChildStdout};

/// The file in a volume's snapshot: an ordinary disk image, which `mount -o loop` can open.
const IMAGE_FILE: &str = "volume.ext4";
const QUOTED_CHARS_MAX: usize = 300;

/// The last line of `restic backup --json`.
#[derive(Deserialize)]
struct Summary {
    snapshot_id: String,
}

/// The restic repository of one volume and one version of the platform secret.
#[derive(Clone)]
pub(crate) struct Restic {
    env: BTreeMap<&'static str, String>,
    /// Where the repository is after an operator has set it aside as damaged.
    damaged_location: String,
    ca_file: Option<PathBuf>,
    /// `None` unless the repository is in an S3 bucket.
    addressing: Option<S3Addressing>,
    /// The name of the only file in a snapshot.
    pub(crate) file: &'static str,
}

impl Restic {
    pub(crate) async fn new(task: &VolumeTask, key_version: u32) -> io::Result<Self> {
        Self::open(
            &task.repository,
            &task.volume_uid,
            &task.passwords,
            key_version,
        )
        .await
    }

    /// Describes the restic repository of the volume, bucket or service with this UID. Does not create the repository.
    /// Fails if the backup repository lacks its identity.
    pub(crate) async fn open(
        repository: &BackupRepositorySpec,
        uid: &str,
        passwords: &VersionedSecret,
        key_version: u32,
    ) -> io::Result<Self> {
        let path = repository
            .path
            .join(format!("_volumes/{uid}/{key_version}"));
        let password = passwords
            .get(key_version)
            .ok_or_else(|| io::Error::other("the platform no longer has the backup's key"))?;

        let mut env = BTreeMap::from([
            ("RESTIC_REPOSITORY", path.display().to_string()),
            ("RESTIC_PASSWORD", password.value.0.clone()),
        ]);
        if let Some(s3) = &repository.s3 {
            let credentials: Credentials =
                files::read_s3_keys(&s3.credentials_file).map_err(|error| {
                    io::Error::other(format!(
                        "cannot read the backup repository's credentials: {error}"
                    ))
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

        let refused = |error: dujiang_backup::Error| io::Error::other(chain(&error));
        let opened = Repository::open(repository).map_err(refused)?;
        opened.check_identity().await.map_err(refused)?;

        Ok(Self {
            damaged_location: env["RESTIC_REPOSITORY"].replace(uid, &format!("{uid}.damaged")),
            env,
            ca_file: repository.s3.as_ref().and_then(|s3| s3.ca_file.clone()),
            addressing: repository
                .s3
                .as_ref()
                .map(|s3| S3Addressing::resolve(s3.addressing, &s3.endpoint)),
            file: IMAGE_FILE,
        })
    }

    /// Creates the repository if necessary, and removes the locks of interrupted commands.
    pub(crate) async fn prepare(&self) -> io::Result<()> {
        // `init` refuses an existing repository, so a failure for another reason destroys nothing.
        if let Err(error) = self.run(&["unlock"]).await {
            self.run(&["init"])
                .await
                .map_err(|failed| io::Error::other(format!("{error}; {failed}")))?;
        }
        Ok(())
    }

    /// Stores the image that `write` produces, verifies the whole repository, and returns the ID of the snapshot.
    pub(crate) async fn back_up<F: Future<Output = io::Result<()>>>(
        &self,
        write: impl FnOnce(ChildStdin) -> F,
    ) -> io::Result<String> {
        let mut child = self.spawn(&[
            "backup",
            "--json",
            "--quiet",
            "--stdin",
            "--stdin-filename",
            self.file,
        ])?;
        let input = child.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let (written, output) = tokio::join!(write(input), finish("backup", child));
        let output = match (output, &written) {
            // restic also fails if its source has failed before the first byte, but does not know the cause.
            (Err(_), Err(error)) if error.kind() != io::ErrorKind::BrokenPipe => {
                return Err(io::Error::other(format!("cannot read the data: {error}")));
            }
            (output, _) => output?,
        };
        let Summary { snapshot_id } =
            serde_json::from_str(output.lines().last().unwrap_or_default())?;

        // restic takes a truncated input for a complete one. Without `--read-data`, a damaged pack passes the check.
        let verified = match written {
            Ok(()) => self.run(&["check", "--read-data"]).await,
            Err(error) => Err(error),
        };
        if verified.is_err() {
            // The first error is the more useful one.
            let _ = self.run(&["forget", &snapshot_id]).await;
        }
        verified.map(|_| snapshot_id)
    }

    /// Passes the image of the snapshot `id` to `read`. restic verifies the hash of each part that it outputs.
    pub(crate) async fn dump<F: Future<Output = io::Result<()>>>(
        &self,
        id: &str,
        read: impl FnOnce(ChildStdout) -> F,
    ) -> io::Result<()> {
        let source = self.locate(id).await;
        let mut child = source.spawn(&["dump", "--no-lock", "--quiet", id, self.file])?;
        let output = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;

        match tokio::join!(read(output), finish("dump", child)) {
            (Err(error), _) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error),
            (read, finished) => finished.and(read),
        }
    }

    /// The repository from which to read the snapshot `id`. Most snapshots of a damaged repository are still intact, and
    /// remain in the list of backups.
    async fn locate(&self, id: &str) -> Self {
        let show = ["cat", "snapshot", id, "--no-lock"];
        let mut damaged = self.clone();
        damaged
            .env
            .insert("RESTIC_REPOSITORY", self.damaged_location.clone());

        if damaged.run(&show).await.is_ok() {
            damaged
        } else {
            self.clone()
        }
    }

    pub(crate) async fn forget(&self, id: &str) -> io::Result<()> {
        self.run(&["forget", id, "--prune"]).await.map(drop)
    }

    async fn run(&self, args: &[&str]) -> io::Result<String> {
        finish(args[0], self.spawn(args)?).await
    }

    fn spawn(&self, args: &[&str]) -> io::Result<Child> {
        let mut command = watchdog::child_command("nice");
        command
            .arg("restic")
            .args(args)
            .arg("--no-cache")
            .envs(&self.env);
        if let Some(file) = &self.ca_file {
            command.arg("--cacert").arg(file);
        }
        command.args(self.addressing.map(|addressing| match addressing {
            S3Addressing::Path => "--option=s3.bucket-lookup=path",
            S3Addressing::VirtualHost => "--option=s3.bucket-lookup=dns",
        }));

        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
    }
}

/// Waits for a `command` of restic, and returns its standard output.
async fn finish(command: &str, child: Child) -> io::Result<String> {
    let output = child.wait_with_output().await?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }

    let errors = String::from_utf8_lossy(&output.stderr)
        .trim()
        .replace('\n', "; ");
    let quoted: String = errors.chars().take(QUOTED_CHARS_MAX).collect();
    Err(io::Error::other(format!(
        "restic {command} failed: {quoted}"
    )))
}
