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
use tokio::process::{Child, Command};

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
            finish(export).await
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

/// Stores the objects of `backup`, and then the task's additions. Each source replaces the objects of the earlier ones.
pub(super) async fn restore(
    options: &Options,
    task: &VolumeTask,
    backup: &FileBackup,
) -> io::Result<()> {
    Box::pin(import_backup(options, task, backup, None)).await?;
    let Some(additions) = &task.additions else {
        return Ok(());
    };

    let until = Some(additions.until);
    if let Some(next) = &additions.next_backup {
        Box::pin(import_backup(options, task, next, until)).await?;
    }
    if let Some(uid) = &additions.current_uid {
        let mut export = command(options, "salvage", uid).spawn()?;
        let mut import = start_import(options, task, until)?;
        let mut archive = export.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let mut input = import.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let is_import_broken = tokio::io::copy(&mut archive, &mut input).await.is_err();
        drop((archive, input));

        // The failure of one process also ends the other process, so the first failure is reported.
        let (exported, imported) = tokio::join!(finish(export), finish(import));
        return if is_import_broken {
            imported.and(exported)
        } else {
            exported.and(imported)
        };
    }
    Ok(())
}

fn start_import(
    options: &Options,
    task: &VolumeTask,
    until: Option<Timestamp>,
) -> io::Result<Child> {
    command(options, "import", &task.bucket_uid)
        .args(until.map(|until| format!("--until={until}")))
        .spawn()
}

async fn import_backup(
    options: &Options,
    task: &VolumeTask,
    backup: &FileBackup,
    until: Option<Timestamp>,
) -> io::Result<()> {
    repository(task, backup.key_version)
        .await?
        .dump(&backup.id, |mut archive| async move {
            let mut import = start_import(options, task, until)?;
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
