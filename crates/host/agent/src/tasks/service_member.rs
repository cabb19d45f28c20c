//! Runs the tasks that connect a member's data scripts, or a durable cache, to a restic repository, or to a user's dump.

use std::io;

use dujiang_api::application::member_set::DataScript;
use dujiang_api::backup::file_backup::FileBackup;
use dujiang_assignment::member_task::{MemberAction, MemberOutcome, MemberTask};
use dujiang_client::tasks::{TaskError, TaskHandle};
use dujiang_members::{Purpose, Request, Server, Tunnel, run_script};
use dujiang_pki::{AllowedPeers, Connector, Role};
use dujiang_service::lock;
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _, empty};
use tokio::process::{ChildStdin, ChildStdout};
use tokio::sync::oneshot;

use super::dumps;
use crate::instances::cache::backup::CacheAccess;
use crate::shared::Shared;
use crate::volume::Restic;

/// The name of the only file in a service's restic snapshot.
const BACKUP_FILE: &str = "backup";

/// Runs a member's task, until the task is done or withdrawn.
pub(crate) async fn run(
    shared: &Shared,
    request: &MemberTask,
    task: &TaskHandle,
) -> Result<Value, TaskError> {
    let member = LocalMember { shared, request };

    tokio::select! {
        result = Box::pin(member.execute(task)) => Ok(json!(result?)),
        () = task.withdrawn() => Err("the task was withdrawn".into()),
    }
}

async fn is_intact(confirmed: oneshot::Receiver<()>) -> io::Result<()> {
    confirmed.await.map_err(io::Error::other)
}

struct LocalMember<'a> {
    shared: &'a Shared,
    request: &'a MemberTask,
}

impl LocalMember<'_> {
    async fn execute(&self, task: &TaskHandle) -> Result<MemberOutcome, TaskError> {
        let summary = match &self.request.action {
            MemberAction::BackUp => return Ok(Box::pin(self.back_up(None)).await?),
            MemberAction::Rewind { base, time } => {
                return Ok(Box::pin(self.back_up(Some((base, *time)))).await?);
            }
            MemberAction::Verify(backup) => self.read_backup(DataScript::Verify, backup).await?,
            MemberAction::Restore(backup) => self.read_backup(DataScript::Restore, backup).await?,
            MemberAction::Forget(backups) => {
                for backup in backups {
                    self.restic(backup.key_version)
                        .await?
                        .forget(&backup.id)
                        .await?;
                }
                String::new()
            }
            MemberAction::Import { sha256, .. } => {
                let parent = self.shared.options.member_volumes_dir(&self.request.uid);
                crate::encryption::prepare(&self.shared.options.data, &parent)?;
                let spool = dumps::receive(self.shared, &parent, sha256, task).await?;
                let dump = tokio::fs::File::open(spool.file()).await?;
                Box::pin(self.feed(DataScript::Import, dump, async { Ok(()) })).await?
            }
        };

        Ok(MemberOutcome {
            backup: None,
            summary,
        })
    }

    async fn restic(&self, key_version: u32) -> io::Result<Restic> {
        let request = self.request;
        let repository = request
            .repository
            .as_ref()
            .ok_or(io::ErrorKind::InvalidInput)?;
        let mut restic = Restic::open(
            repository,
            request.backup_uid(),
            &request.passwords,
            key_version,
        )
        .await?;
        restic.file = BACKUP_FILE;
        Ok(restic)
    }

    /// The durable cache that the task is about; `None` if the task is about a member.
    fn cache(&self) -> io::Result<Option<CacheAccess>> {
        if !self.request.is_cache {
            return Ok(None);
        }

        let access = lock(&self.shared.caches.access)
            .get(&self.request.application)
            .cloned();
        access.map(Some).ok_or_else(|| {
            io::Error::other("the cache has left this host; start the operation again")
        })
    }

    /// Copies a new backup to `output`, and returns the backup's size in bytes.
    async fn write_backup(&self, output: &mut ChildStdin) -> io::Result<u64> {
        if let Some(cache) = self.cache()? {
            return cache.back_up(output).await;
        }

        let tunnel = self.start(DataScript::Backup).await?;
        run_script(tunnel, empty(), async { Ok(()) }, output).await
    }

    /// Copies the backup of `time`, which the member derives from `base`, to `output`, and returns that backup's size in bytes.
    async fn write_rewound(
        &self,
        base: &FileBackup,
        time: Timestamp,
        output: &mut ChildStdin,
    ) -> io::Result<u64> {
        let first_line = format!("{}\n", time.as_second());
        self.with_content(base, |content, confirmed| async move {
            let tunnel = self.start(DataScript::Rewind).await?;
            let input = first_line.as_bytes().chain(content);
            run_script(tunnel, input, is_intact(confirmed), output).await
        })
        .await
    }

    async fn start(&self, script: DataScript) -> io::Result<Tunnel> {
        let members = AllowedPeers::roles(&[Role::Application]);
        let connector =
            Connector::new(&self.shared.options.identity, members).map_err(io::Error::other)?;
        let request = Request {
            volume: self.request.volume,
            peer: None,
            purpose: Purpose::Run(script),
        };

        let server = Server {
            address: self.request.address,
            uid: &self.request.uid,
            host: Some(&self.shared.options.host),
        };
        server.open(&connector, request).await
    }

    /// Stores the output of the `backup` script, or of the `rewind` script for a backup and a later time. Keeps the
    /// snapshot only if the `verify` script can restore it.
    async fn back_up(&self, rewind: Option<(&FileBackup, Timestamp)>) -> io::Result<MemberOutcome> {
        let key_version = self.request.passwords.active().number;
        let restic = self.restic(key_version).await?;
        restic.prepare().await?;

        let time = rewind.map_or_else(Timestamp::now, |(_, time)| time);
        let mut bytes = 0;
        let count = &mut bytes;
        let id = restic
            .back_up(|mut input| async move {
                *count = match rewind {
                    Some((base, time)) => {
                        Box::pin(self.write_rewound(base, time, &mut input)).await?
                    }
                    None => Box::pin(self.write_backup(&mut input)).await?,
                };
                Ok(())
            })
            .await?;

        let backup = FileBackup {
            id,
            time,
            bytes,
            replaced_at: None,
            read_at: None,
            key_version,
        };
        match self.read_backup(DataScript::Verify, &backup).await {
            Ok(summary) => Ok(MemberOutcome {
                backup: Some(backup),
                summary,
            }),
            Err(error) => {
                // The first error is the more useful one.
                let _ = restic.forget(&backup.id).await;
                Err(error)
            }
        }
    }

    /// Passes a backup to a script, which sees the end of its input only if restic has found no damage.
    async fn read_backup(&self, script: DataScript, backup: &FileBackup) -> io::Result<String> {
        self.with_content(backup, |content, confirmed| {
            self.feed(script, content, is_intact(confirmed))
        })
        .await
    }

    /// Calls `read` with the content of a backup, and with the confirmation that restic has found no damage.
    async fn with_content<T, F: Future<Output = io::Result<T>>>(
        &self,
        backup: &FileBackup,
        read: impl FnOnce(ChildStdout, oneshot::Receiver<()>) -> F,
    ) -> io::Result<T> {
        let restic = self.restic(backup.key_version).await?;
        let (output_sender, output) = oneshot::channel();
        let (confirm, confirmed) = oneshot::channel();

        let dump = async {
            let pass_on = |output| async {
                output_sender
                    .send(output)
                    .map_err(|_| io::ErrorKind::BrokenPipe.into())
            };
            restic.dump(&backup.id, pass_on).await?;
            confirm
                .send(())
                .map_err(|()| io::ErrorKind::BrokenPipe.into())
        };
        let feed = async {
            let output = output.await.map_err(io::Error::other)?;
            Box::pin(read(output, confirmed)).await
        };

        // If restic fails, its message takes precedence over the missing confirmation.
        let ((), result) = tokio::try_join!(biased; dump, feed)?;
        Ok(result)
    }

    /// Runs a script on `input`, and returns the script's summary.
    async fn feed(
        &self,
        script: DataScript,
        input: impl AsyncRead + Unpin,
        confirmed: impl Future<Output = io::Result<()>>,
    ) -> io::Result<String> {
        if let Some(cache) = self.cache()? {
            return Box::pin(cache.load(script, input, confirmed)).await;
        }

        // The sidecar shortens the output of every script except `backup` and `rewind`.
        let mut summary = Vec::new();
        run_script(self.start(script).await?, input, confirmed, &mut summary).await?;

        let text = String::from_utf8_lossy(&summary);
        Ok(text
            .split(char::is_control)
            .filter(|line| !line.is_empty())
            .collect::<Vec<_>>()
            .join("; "))
    }
}
