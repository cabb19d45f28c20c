//! Does for a durable cache what a class's scripts `backup`, `verify` and `restore` do for a service.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::chown;
use std::path::PathBuf;

use dujiang_api::application::member_set::DataScript;
use dujiang_pki::{ApplicationKey, Identity};
use dujiang_redis::{Scratch, Server, executable};
use dujiang_service::files;
use dujiang_service::sandbox::{self, Mount, Sandbox};
use dujiang_types::HostId;
use nix::unistd::geteuid;
use tokio::io::{AsyncRead, AsyncWrite};

/// The directory, beside a cache's data, from which a scratch server loads a backup.
const SCRATCH_DIR: &str = "scratch";

/// What a task needs to reach the server of a durable cache on this host.
#[derive(Debug, Clone)]
pub(crate) struct CacheAccess {
    pub(crate) host: HostId,
    pub(crate) address: SocketAddr,
    pub(crate) identity_file: PathBuf,
    pub(crate) key: ApplicationKey,
    /// The cache's directory, which is encrypted if the host encrypts data.
    pub(crate) dir: PathBuf,
    /// The sandbox of a scratch server, without its mount.
    pub(crate) sandbox: sandbox::Spec,
}

/// Removes a directory when it is dropped.
struct Temporary(PathBuf);

impl Drop for Temporary {
    fn drop(&mut self) {
        let _ = files::remove_dir(&self.0);
    }
}

impl CacheAccess {
    pub(crate) fn server(&self) -> io::Result<Server> {
        let identity = Identity::from_file(&self.identity_file).map_err(io::Error::other)?;
        Ok(Server::new(
            self.host.clone(),
            self.address,
            identity,
            self.key.clone(),
            self.dir.clone(),
        ))
    }

    /// Writes a snapshot of the cache to `output`, and returns the snapshot's size in bytes.
    pub(crate) async fn back_up(&self, output: &mut (impl AsyncWrite + Unpin)) -> io::Result<u64> {
        let server = self.server()?;
        Box::pin(server.back_up(output))
            .await
            .map_err(io::Error::other)
    }

    /// Loads the backup `input` into a scratch server. For [`DataScript::Restore`], then replaces the cache's keys, once
    /// `confirmed` has succeeded. Returns a summary.
    pub(crate) async fn load(
        &self,
        script: DataScript,
        input: impl AsyncRead + Unpin,
        confirmed: impl Future<Output = io::Result<()>>,
    ) -> io::Result<String> {
        let dir = Temporary(self.dir.join(SCRATCH_DIR));
        files::remove_dir(&dir.0)?;
        files::create_private_dir(&dir.0)?;
        if geteuid().is_root() {
            chown(&dir.0, Some(self.sandbox.uid), Some(self.sandbox.uid))?;
        }

        let sandbox = Sandbox::create(sandbox::Spec {
            mounts: vec![Mount::writable(dir.0.clone())],
            workdir: dir.0.clone(),
            ..self.sandbox.clone()
        })?;
        let engine = sandbox.command(executable(), &BTreeMap::new());
        let loaded = Box::pin(Scratch::load(&dir.0, input, engine)).await;
        let mut scratch = loaded.map_err(io::Error::other)?;
        confirmed.await?;

        let summary = if script == DataScript::Restore {
            let restored = Box::pin(self.server()?.restore(&mut scratch)).await;
            restored.map(|keys| format!("Restored {keys} keys."))
        } else {
            let verified = Box::pin(scratch.verify()).await;
            verified
                .map(|keys| format!("A scratch server restored {keys} keys; the checksum matches."))
        };
        summary.map_err(io::Error::other)
    }
}
