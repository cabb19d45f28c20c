//! Copies a bucket's objects to or from its restic repository.
//!
//! A child process, `dujiang bucket-archive`, converts between the objects and one stream. That process shares the code
//! of the S3 gateway, and therefore also works with an existing S3 service.

use std::io;
use std::process::Stdio;

use dujiang_api::bucket::FileBackup;
use dujiang_assignment::volume_task::VolumeTask;
use dujiang_service::watchdog;
use jiff::Timestamp;
use tokio::process::Child;

use super::restic::Restic;
use crate::options::Options;

const ARCHIVE_FILE: &str = "bucket.archive";

pub(super) async fn back_up(options: &Options, task: &VolumeTask) -> io::Result<FileBackup> {
    let key_version = task.passwords.active().number;
    let restic = repository(task, key_version)?;
    restic.prepare().await?;

    let time = Timestamp::now();
    let mut bytes = 0;
    let total = &mut bytes;
    let id = restic
        .back_up(|mut input| async move {
            let mut export = spawn(options, task, "export")?;
            let mut archive = export.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
            *total = tokio::io::copy(&mut archive, &mut input).await?;
            finish(export).await
        })
        .await?;

    Ok(FileBackup {
        id,
        time,
        bytes,
        replaced_at: None,
        key_version,
    })
}

pub(super) async fn restore(
    options: &Options,
    task: &VolumeTask,
    backup: &FileBackup,
) -> io::Result<()> {
    repository(task, backup.key_version)?
        .dump(&backup.id, |mut archive| async move {
            let mut import = spawn(options, task, "import")?;
            let mut input = import.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
            let copied = tokio::io::copy(&mut archive, &mut input).await;
            drop(input);

            // An archive ends early if the backup is damaged. With this error, `dump` reports the cause that restic gives.
            if copied.is_ok_and(|bytes| bytes < backup.bytes) {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            finish(import).await
        })
        .await
}

fn repository(task: &VolumeTask, key_version: u32) -> io::Result<Restic> {
    let mut restic = Restic::new(task, key_version)?;
    restic.file = ARCHIVE_FILE;
    Ok(restic)
}

fn spawn(options: &Options, task: &VolumeTask, direction: &str) -> io::Result<Child> {
    watchdog::child_command(&options.program)
        .args(["bucket-archive", direction])
        .arg(format!("--dir={}", options.storage_dir().display()))
        .arg(format!("--host={}", options.host))
        .arg(format!("--bucket={}", task.bucket_uid))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
}

async fn finish(child: Child) -> io::Result<()> {
    let output = child.wait_with_output().await?;
    if output.status.success() {
        return Ok(());
    }

    let errors = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!(
        "the copy of the bucket's objects ended with {}: {}",
        output.status,
        errors.trim().replace('\n', "; ")
    )))
}
