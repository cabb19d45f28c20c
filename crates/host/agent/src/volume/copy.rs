//! Backs up or restores a volume, in a process with its own mount of the volume.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::bucket::FileBackup;
use dujiang_api::replicated_volume::MARKER_FILE;
use dujiang_assignment::StorageAssignment;
use dujiang_assignment::volume_task::{VolumeAction, VolumeTask};
use dujiang_client::tasks::{TaskError, TaskHandle};
use dujiang_service::{files, watchdog};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::fuse::{FuseMount, MountSource};
use super::restic::Restic;
use crate::options::Options;

/// The environment variable that passes the job to its process, as JSON. The job contains passwords.
pub const ENV_JOB: &str = "DUJIANG_VOLUME_JOB";
const MOUNT_TIMEOUT: Duration = Duration::from_secs(100);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Serialize, Deserialize)]
struct Job {
    task: VolumeTask,
    source: MountSource,
    /// A directory for the job's mount point and temporary files.
    dir: PathBuf,
}

/// Runs a volume's task in a child process, which ends if the task is withdrawn or the agent exits.
pub(crate) async fn run_task(
    options: &Options,
    store: Option<Arc<StorageAssignment>>,
    request: &VolumeTask,
    task: &TaskHandle,
) -> Result<Value, TaskError> {
    let source = store.and_then(|store| MountSource::of(options, &store, &request.bucket_uid));
    let job = Job {
        task: request.clone(),
        source: source.ok_or("the volume is not assigned to this host")?,
        // A new agent empties the directory of commands.
        dir: crate::commands::directory(options, task.id()),
    };
    files::create_private_dir(&job.dir)?;

    let mut command = watchdog::child_command("/usr/bin/unshare");
    command
        .args(["--mount", "--propagation=slave", "nice"])
        .arg(&options.program)
        .arg("copy-volume");
    command
        .envs(options.env())
        .env(ENV_JOB, json!(job).to_string());
    let withdrawn = async {
        while task.is_assigned() {
            sleep(POLL_INTERVAL).await;
        }
    };
    let output = tokio::select! {
        output = command.output() => output,
        () = withdrawn => Err(io::Error::other("the task was withdrawn")),
    };
    options.trash().discard(&job.dir)?;

    // `weed mount` prints to the same stream before the result.
    let output = output?;
    let text = String::from_utf8_lossy(&output.stdout);
    let result: Result<Value, String> =
        serde_json::from_str(text.lines().last().unwrap_or_default())
            .map_err(|_| format!("copying the volume ended with {}", output.status))?;
    Ok(result?)
}

/// Carries out the job from [`ENV_JOB`], and returns the line of JSON that tells the agent the result or the error. The
/// calling process must have a mount namespace of its own.
pub async fn run_job(job: &str) -> String {
    let result = async { execute(&serde_json::from_str(job)?).await };
    json!(result.await.map_err(|error| error.to_string())).to_string()
}

async fn execute(job: &Job) -> io::Result<Option<FileBackup>> {
    let target = job.dir.join("mount");
    let restic = |key_version| Restic::new(&job.task, key_version, &job.dir);

    match &job.task.action {
        VolumeAction::BackUp => {
            let _mount = mount(&job.source, &target, "ro").await?;
            if !target.join(MARKER_FILE).try_exists()? {
                return Ok(None);
            }
            return restic(job.task.passwords.active().number)?
                .back_up(&target)
                .await
                .map(Some);
        }
        VolumeAction::Restore(backup) => {
            let _mount = mount(&job.source, &target, "rw").await?;
            restic(backup.key_version)?
                .restore(&backup.id, &target)
                .await?;
            std::fs::File::create(target.join(MARKER_FILE))?.sync_all()?;
        }
        VolumeAction::Forget(backups) => {
            for backup in backups {
                restic(backup.key_version)?.forget(&backup.id).await?;
            }
        }
    }
    Ok(None)
}

/// Mounts the volume so that the kernel follows none of its symbolic links. restic runs as root, and a program could
/// otherwise replace a directory with a link during the backup, and thus read the host's files.
async fn mount(source: &MountSource, target: &Path, access: &str) -> io::Result<FuseMount> {
    let mount = timeout(MOUNT_TIMEOUT, FuseMount::start(source, target, &[])).await??;

    let options = format!("remount,bind,nosymfollow,nodev,nosuid,{access}");
    let status = Command::new("/bin/mount")
        .args(["-n", "-o", &options])
        .arg(target)
        .status()
        .await?;

    // A kernel before 5.10 ignores the option. `statvfs` shows the option as `ST_NOSYMFOLLOW`.
    let flags = rustix::fs::statvfs(target)?.f_flag;
    if !status.success() || flags.bits() & 0x2000 == 0 {
        return Err(io::Error::other(
            "the host does not support the mount option nosymfollow",
        ));
    }
    Ok(mount)
}
