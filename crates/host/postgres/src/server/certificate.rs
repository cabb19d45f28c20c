//! Installs and reloads PostgreSQL's TLS certificate.

use std::path::PathBuf;
use std::{fs, io};

use dujiang_pki::{Bundle, revoked_serial_numbers};
use dujiang_service::files::FileVersion;
use dujiang_service::{lock, proc};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::configuration::config::ConfigFiles;
use crate::error::{PostgresError, file_error};
use crate::replica::Replica;

impl ConfigFiles {
    /// The path of the file with PostgreSQL's certificate and key. Both are in one file, so that a renewal replaces
    /// them atomically.
    pub(crate) fn identity(&self) -> PathBuf {
        self.dir().join("identity.pem")
    }

    /// The path of the file with the platform's CA certificate, which PostgreSQL and its tools trust.
    pub(crate) fn ca_certificate(&self) -> PathBuf {
        self.dir().join("ca.pem")
    }

    /// The path of PostgreSQL's certificate revocation list, which names the certificates of removed hosts.
    pub(crate) fn revocation_list(&self) -> PathBuf {
        self.dir().join("crl.pem")
    }
}

impl Replica {
    /// Loads a renewed certificate for new connections. Existing connections end only if their certificate is revoked.
    pub async fn reload_certificate(&self) -> Result<(), PostgresError> {
        let renewed = FileVersion::of(&self.settings.database_identity);
        if renewed == *lock(&self.loaded_certificate) || self.is_stopped().await? {
            return Ok(());
        }

        let revoked = revoked_serial_numbers(self.install()?.revocation_list());
        self.signal_reload()?;
        if !revoked.is_empty() {
            let revoked = revoked.join(", ");
            let sql = format!(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_ssl WHERE client_serial IN ({revoked})"
            );
            self.session()
                .await?
                .rows("terminate the sessions of removed hosts", &sql)
                .await?;
        }

        *lock(&self.loaded_certificate) = renewed;
        tracing::info!(unit = %self.settings.unit, "database certificate reloaded");
        Ok(())
    }

    /// Whether the server has been told to load the current certificate, or will load it when it starts.
    pub async fn has_current_certificate(&self) -> bool {
        let loaded = *lock(&self.loaded_certificate);
        FileVersion::of(&self.settings.database_identity) == loaded
            || self.is_stopped().await.unwrap_or(false)
    }

    /// Copies the current certificate for PostgreSQL and its tools. A running server also needs a reload.
    pub(crate) fn install_certificate(&self) -> Result<(), PostgresError> {
        // Reading the version first ensures that a concurrent replacement is noticed.
        let version = FileVersion::of(&self.settings.database_identity);
        self.install()?;
        if self.current_run().is_none() {
            *lock(&self.loaded_certificate) = version;
        }
        Ok(())
    }

    /// Sends `SIGHUP` to the postmaster. Unlike `pg_reload_conf()`, this works when the certificate has
    /// expired.
    pub(crate) fn signal_reload(&self) -> Result<(), PostgresError> {
        let path = self.pgdata().join("postmaster.pid");
        let text = fs::read_to_string(&path).map_err(file_error("read", &path))?;
        let pid = text.lines().next().and_then(|line| line.parse().ok());

        // The PID may have been reused.
        let processes = proc::processes_in(&self.pgdata())
            .map_err(file_error("list the processes in", &self.pgdata()))?;
        let postmaster = pid.filter(|pid| processes.contains(pid));
        let postmaster = postmaster
            .ok_or_else(|| PostgresError::State("the postmaster is not running".to_owned()))?;
        kill(Pid::from_raw(postmaster), Signal::SIGHUP)
            .map_err(|errno| file_error("signal the process of", &path)(io::Error::from(errno)))
    }

    fn install(&self) -> Result<Bundle, PostgresError> {
        let bundle =
            Bundle::read(&self.settings.database_identity).map_err(PostgresError::Identity)?;
        self.settings.installation.create_dir(self.files.dir())?;

        let installation = &self.settings.installation;
        installation.write_private(&self.files.ca_certificate(), bundle.ca_certificate())?;
        installation.write_private(&self.files.revocation_list(), bundle.revocation_list())?;
        installation.write_private(&self.files.identity(), &bundle.certificate_and_key())?;
        Ok(bundle)
    }
}
