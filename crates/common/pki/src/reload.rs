//! Reloads server certificates from their files without a restart. An unusable file never replaces a loaded certificate.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use dujiang_service::files::read_credential;
use dujiang_service::text_file;

use crate::error::Error;
use crate::public::{PublicAcceptor, ServerCertificate};

const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// Why a file yields no certificate. Causes are text, so that a repeated failure compares equal and is logged once.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum LoadError {
    #[error("{0}")]
    Unreadable(String),
    #[error("{0}")]
    Invalid(String),
    #[error("the certificate has expired")]
    Expired,
}

/// Keeps an acceptor's certificates in sync with PEM files.
#[derive(Debug, Clone)]
pub struct CertificateReloader {
    files: Vec<CertificateFile>,
    acceptor: PublicAcceptor,
}

#[derive(Clone)]
struct CertificateFile {
    path: PathBuf,
    read: fn(&Path) -> io::Result<String>,
    /// The file's text, including the private key, or the error from the last read; `None` before the first read. It is
    /// kept to detect changes of the file.
    content: Option<Result<String, LoadError>>,
    loaded: Option<ServerCertificate>,
}

impl std::fmt::Debug for CertificateFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.path.fmt(f)
    }
}

impl CertificateReloader {
    /// Loads a server certificate with its key from each of the PEM files; the last is the default certificate. An
    /// unusable file is only logged, and handshakes fail until at least one file is usable. A file that every user of
    /// the host can read is unusable.
    pub fn open(paths: &[PathBuf]) -> Result<Self, Error> {
        Self::open_with(paths, read_credential)
    }

    /// Like [`Self::open`], for the identity file of an instance. That file's mode is not checked, because its directory
    /// or its Pod keeps other users out.
    pub fn open_identity(path: &Path) -> Result<Self, Error> {
        Self::open_with(&[path.to_owned()], |path| text_file::read(path))
    }

    fn open_with(paths: &[PathBuf], read: fn(&Path) -> io::Result<String>) -> Result<Self, Error> {
        let files = paths.iter().map(|path| CertificateFile {
            path: path.clone(),
            read,
            content: None,
            loaded: None,
        });
        let mut reloader = Self {
            files: files.collect(),
            acceptor: PublicAcceptor::new()?,
        };
        reloader.reload();

        Ok(reloader)
    }

    /// Returns the TLS acceptor that presents the most recently loaded certificates to clients.
    pub fn acceptor(&self) -> PublicAcceptor {
        self.acceptor.clone()
    }

    /// Runs forever, rereading the certificate files every two seconds, so that new connections get a replaced
    /// certificate without a restart. An unusable file never replaces a loaded certificate.
    pub async fn run(mut self) -> ! {
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let mut next = self.clone();

            // A hanging disk must not block the runtime, which also renews leases.
            let reloaded = tokio::task::spawn_blocking(move || {
                next.reload();
                next
            });
            self = reloaded.await.unwrap_or(self);
        }
    }

    fn reload(&mut self) {
        self.files.iter_mut().for_each(CertificateFile::reload);
        self.acceptor.set_certificates(
            self.files
                .iter()
                .filter_map(|file| file.loaded.clone())
                .collect(),
        );
    }
}

impl CertificateFile {
    fn reload(&mut self) {
        let content =
            (self.read)(&self.path).map_err(|error| LoadError::Unreadable(error.to_string()));
        if self.content.as_ref() == Some(&content) {
            return;
        }

        let file = self.path.display();
        match content.clone().and_then(|pem| self.parse(&pem)) {
            Ok(certificate) => {
                let expires = time::OffsetDateTime::from(certificate.not_after());
                tracing::info!(%file, %expires, "TLS certificate loaded");
                self.loaded = Some(certificate);
            }
            Err(error) => {
                tracing::error!(%file, %error, previous_kept = self.loaded.is_some(), "cannot load the TLS certificate");
            }
        }

        self.content = Some(content);
    }

    fn parse(&self, pem: &str) -> Result<ServerCertificate, LoadError> {
        let certificate = ServerCertificate::from_pem(pem)
            .map_err(|error| LoadError::Invalid(error.to_string()))?;
        // Without an alternative an expired certificate is presented, so that clients report the cause.
        if self.loaded.is_some() && certificate.not_after() < SystemTime::now() {
            return Err(LoadError::Expired);
        }
        Ok(certificate)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::net::{IpAddr, Ipv4Addr};

    use dujiang_service::files::write_credential;

    use crate::testing::TestCa;
    use crate::{AllowedPeers, Connector};

    use super::*;

    const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    #[tokio::test]
    async fn keeps_last_valid_certificate() {
        let ca = TestCa::default();
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("console.pem");
        let mut reloader = CertificateReloader::open(std::slice::from_ref(&file)).unwrap();
        let connector = Connector::new(&ca.identity("operator/li"), AllowedPeers::any()).unwrap();
        let pem = |path: &str| ca.bundle(path).to_pem();
        let expired = ca
            .ca()
            .issue_for(&ca.name("dc/x/control"), &[LOCALHOST], Duration::ZERO)
            .unwrap()
            .to_pem();

        for (text, presented) in [
            (pem("dc/a/control")[..900].to_owned(), None),
            (pem("dc/a/control"), Some("a")),
            (String::new(), Some("a")),
            ("no certificate".to_owned(), Some("a")),
            (expired, Some("a")),
            (pem("dc/b/control"), Some("b")),
        ] {
            write_credential(&file, text).unwrap();
            reloader.reload();

            let (client_io, server_io) = tokio::io::duplex(1 << 16);
            let (_, peer) = tokio::join!(
                reloader.acceptor.accept(server_io),
                connector.probe(LOCALHOST, client_io)
            );
            let dc = peer
                .ok()
                .and_then(|peer| peer.name.dc().map(ToString::to_string));
            assert_eq!(dc.as_deref(), presented);
        }

        fs::remove_file(&file).unwrap();
        reloader.reload();
        assert!(
            reloader.files[0].loaded.is_some() && matches!(reloader.files[0].content, Some(Err(_)))
        );
    }
}
