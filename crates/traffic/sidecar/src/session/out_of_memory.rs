//! Saves the dumps of a JVM that runs out of memory, because its sandbox does not outlast it.
//!
//! A JVM whose heap is exhausted writes a dump by itself. A JVM that exceeds the instance's limit is killed without a
//! warning, so the sidecar takes the dumps shortly before that limit.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::application::instances::HEAP_DUMP_PATH;
use dujiang_api::operation::session::JvmDump;
use dujiang_program::variables::Variables;
use dujiang_service::disk_space::DiskSpace;
use dujiang_service::files;
use dujiang_service::sandbox::{EPHEMERAL_STORAGE_MIB, Entry, Sandbox};
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::Sessions;
use super::process::Prepared;

/// The share of the memory limit at which the dumps are taken.
const DUMP_PERCENT: u64 = 95;
/// The share of the limit from which the memory is measured often.
const WATCH_PERCENT: u64 = 75;
const WATCH_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const SAVE_TIMEOUT: Duration = Duration::from_secs(120);
/// The free space that a dump must leave for the host's databases.
const RESERVED_BYTES: u64 = 4 << 30;

/// Keeps the last dumps of an application on this host.
#[derive(Clone)]
pub(crate) struct DumpKeeper {
    pub(crate) sessions: Arc<Sessions>,
    /// The application's directory.
    pub(crate) dir: PathBuf,
    pub(crate) memory_mib: Option<u32>,
}

impl DumpKeeper {
    /// Saves both dumps once, when the instance is about to exceed its memory limit.
    pub(crate) async fn watch(self) {
        let Some(limit) = self.memory_mib.map(|mib| u64::from(mib) << 20) else {
            return;
        };

        loop {
            let used = self
                .sessions
                .sandbox()
                .ok()
                .and_then(|sandbox| sandbox.anonymous_bytes());
            match used.map(|bytes| 100 * bytes / limit) {
                None => return,
                Some(DUMP_PERCENT..) => break,
                Some(WATCH_PERCENT..) => sleep(WATCH_INTERVAL).await,
                Some(_) => sleep(IDLE_INTERVAL).await,
            }
        }

        for kind in [JvmDump::Threads, JvmDump::Heap] {
            match self.save(kind, self.sessions.dump_command(kind)).await {
                Ok(()) => tracing::warn!(
                    dump = kind.as_str(),
                    "the JVM is close to its memory limit; a dump is saved"
                ),
                Err(error) => {
                    tracing::warn!(%error, "the JVM is close to its memory limit, and no dump is saved");
                }
            }
        }
    }

    /// Saves the dump that the JVM has written before its exit, if there is one.
    pub(crate) async fn after_exit(&self, sandbox: &Sandbox) {
        let entry = Entry {
            is_tool: true,
            ..Entry::default()
        };
        let mut command = sandbox.enter(entry, "/bin/sh", &Variables::new());
        command.args(["-ec", r#"[ -f "$0" ]; exec cat "$0""#, HEAP_DUMP_PATH]);

        if self.save(JvmDump::Heap, Ok((command, None))).await.is_ok() {
            // The heap has the stacks too. The saved threads would be those of an earlier failure.
            let _ = files::remove_file(&JvmDump::Threads.saved_in(&self.dir));
            tracing::error!(
                "the JVM has run out of memory; `dujiang app dump --last` downloads its heap"
            );
        }
    }

    /// Replaces the saved dump by the output of a command, if the command succeeds.
    async fn save(&self, kind: JvmDump, prepared: io::Result<Prepared>) -> io::Result<()> {
        let (command, _namespace) = prepared?;
        let path = kind.saved_in(&self.dir);
        files::create_private_dir(files::parent(&path))?;

        let bytes_max =
            u64::from(EPHEMERAL_STORAGE_MIB + self.memory_mib.unwrap_or_default()) << 20;
        let available = DiskSpace::of(&self.dir)?.available_bytes;
        let room = bytes_max.min(available.saturating_sub(RESERVED_BYTES.min(available / 2)));

        // Several instances may save at once. The file disappears unless it is complete.
        let partial = tempfile::NamedTempFile::new_in(files::parent(&path))?;
        let mut command = Command::from(command);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn()?;
        let copy = async {
            let output = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
            let mut file = tokio::fs::File::from_std(partial.reopen()?);
            tokio::io::copy(&mut output.take(room), &mut file).await?;
            child.wait_with_output().await
        };

        let outcome = timeout(SAVE_TIMEOUT, copy).await??;
        if !outcome.status.success() {
            return Err(io::Error::other(
                String::from_utf8_lossy(&outcome.stderr).trim(),
            ));
        }
        fs::rename(partial.path(), path)
    }
}
