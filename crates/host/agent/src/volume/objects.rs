//! Copies a bucket's objects to or from its restic repository.
//!
//! A child process, `dujiang bucket-archive`, converts between the objects and one stream. That process shares the code
//! of the S3 gateway, and therefore also works with an existing S3 service.

use std::io;
use std::process::Stdio;

use dujiang_api::backup::file_backup::FileBackup;
use dujiang_assignment::volume_task::VolumeTask;
use dujiang_service::watchdog;
use jiff::Timestamp;
use tokio::process::{Child, ChildStdin, Command};

use super::restic::Restic;
use crate::options::Options;

const ARCHIVE_FILE: &str = "bucket.archive";

pub(super) async fn back_up(options: &Options, task: &VolumeTask) -> io::Result<FileBackup> {
    let key_version = task.passwords.active().number;
    let restic = repository(task, key_version).await?;
    restic.prepare().await?;

    let time = Timestamp::now();
    let mut bytes = 0;
    let total = &mut bytes;
    let id = restic
        .back_up(|mut input| async move {
            let mut export = command(options, "export", &task.bucket_uid).spawn()?;
            let mut archive = export.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
            *total = tokio::io::copy(&mut archive, &mut input).await?;
            finish(export).await.map(drop)
        })
        .await?;

    Ok(FileBackup {
        id,
        time,
        bytes,
        replaced_at: None,
        read_at: None,
        key_version,
    })
}

/// Stores the objects of `backup`, merged with the task's additions. With additions, returns the number of objects that
/// were deleted since `backup`.
pub(super) async fn restore(
    options: &Options,
    task: &VolumeTask,
    backup: &FileBackup,
) -> io::Result<Option<u64>> {
    let mut import = command(options, "import", &task.bucket_uid);
    if let Some(additions) = &task.additions {
        let later_archives =
            u8::from(additions.current_uid.is_some()) + u8::from(additions.next_backup.is_some());
        import
            .arg(format!("--until={}", additions.until))
            .arg(format!("--later-archives={later_archives}"))
            .args(additions.restores_deleted.then_some("--restore-deleted"));
    }

    let mut import = import.spawn()?;
    let input = import.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let sent = Box::pin(send_archives(options, task, backup, input)).await;
    let imported = finish(import).await;

    // A failure on one side also ends the other side, so the first failure is reported.
    let output = match sent {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => imported.and(Err(error))?,
        sent => sent.and(imported)?,
    };
    if task.additions.is_none() {
        return Ok(None);
    }
    let count = String::from_utf8_lossy(&output).trim().parse();
    count.map(Some).map_err(io::Error::other)
}

/// Writes the archives of the task's additions and of `backup` to `input`, newest first.
async fn send_archives(
    options: &Options,
    task: &VolumeTask,
    backup: &FileBackup,
    mut input: ChildStdin,
) -> io::Result<()> {
    let additions = task.additions.as_ref();
    if let Some(uid) = additions.and_then(|additions| additions.current_uid.as_ref()) {
        let mut export = command(options, "salvage", uid).spawn()?;
        let mut archive = export.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        tokio::io::copy(&mut archive, &mut input).await?;
        finish(export).await?;
    }

    let next = additions.and_then(|additions| additions.next_backup.as_ref());
    for backup in next.into_iter().chain([backup]) {
        let input = &mut input;
        repository(task, backup.key_version)
            .await?
            .dump(&backup.id, |mut archive| async move {
                // An archive ends early if the backup is damaged. With this error, `dump` reports the cause that restic gives.
                if tokio::io::copy(&mut archive, input).await? < backup.bytes {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                Ok(())
            })
            .await?;
    }
    Ok(())
}

async fn repository(task: &VolumeTask, key_version: u32) -> io::Result<Restic> {
    let mut restic = Restic::new(task, key_version).await?;
    restic.file = ARCHIVE_FILE;
    Ok(restic)
}

fn command(options: &Options, direction: &str, bucket_uid: &str) -> Command {
    let mut command = watchdog::child_command(&options.program);
    command
        .args(["bucket-archive", direction])
        .arg(format!("--dir={}", options.storage_dir().display()))
        .arg(format!("--host={}", options.host))
        .arg(format!("--bucket={bucket_uid}"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

/// Waits for a copying process, and returns the output that nobody has taken.
async fn finish(child: Child) -> io::Result<Vec<u8>> {
    let output = child.wait_with_output().await?;
    if output.status.success() {
        return Ok(output.stdout);
    }

    let errors = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!(
        "the copy of the bucket's objects ended with {}: {}",
        output.status,
        errors.trim().replace('\n', "; ")
    )))
}
