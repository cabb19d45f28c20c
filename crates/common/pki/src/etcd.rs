//! TLS files and flags for etcd and etcdctl. etcd rereads its certificate and key for every handshake.

use std::fs;
use std::path::{Path, PathBuf};

use crate::bundle::{Bundle, write_secret};
use crate::error::Error;
use crate::pem::{self, CERTIFICATE};
use crate::spiffe::STORE_COMMON_NAME;

/// The paths of the TLS files that etcd or etcdctl needs: a certificate bundle issued by the store CA, and a separate
/// file with the CA certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdFiles {
    identity: PathBuf,
    ca: PathBuf,
}

/// Whether the CAs that etcd loaded at startup still match the CAs that its bundle lists now. They differ after a
/// rotation of the store CA, until etcd restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoadedTrust {
    /// The running etcd member trusts exactly the CAs that its certificate bundle now lists, so it needs no restart.
    Current,
    /// etcd trusts the active CA version, but lacks a pending version or still trusts a retired version.
    Outdated,
    /// The running etcd member does not trust the active version of the store CA, so it rejects newly issued
    /// certificates until it restarts.
    Obsolete,
}

impl EtcdFiles {
    /// Tells whether etcd still trusts the right CAs, by comparing the bundle at `identity` with the CA file that
    /// [`Self::of`] last wrote for etcd. `None` if either file is unreadable.
    pub fn loaded_trust(identity: &Path) -> Option<LoadedTrust> {
        let loaded = fs::read_to_string(identity.with_extension("ca")).ok()?;
        let loaded = pem::blocks(&loaded, CERTIFICATE);
        let wanted = pem::blocks(Bundle::read(identity).ok()?.ca_certificate(), CERTIFICATE);

        Some(if !loaded.contains(wanted.first()?) {
            LoadedTrust::Obsolete
        } else if loaded.len() == wanted.len() && wanted.iter().all(|ca| loaded.contains(ca)) {
            LoadedTrust::Current
        } else {
            LoadedTrust::Outdated
        })
    }

    /// Prepares the TLS files for etcd from the bundle at `identity`, and returns their paths. Writes the CA
    /// certificate to a file next to the bundle, because etcd rejects a CA file that contains a key.
    pub fn of(identity: &Path) -> Result<Self, Error> {
        let ca = identity.with_extension("ca");
        let bundle = Bundle::read(identity)?;

        // Skipping an unchanged file lets a member start on a full disk.
        if fs::read_to_string(&ca).ok().as_deref() != Some(bundle.ca_certificate()) {
            write_secret(&ca, bundle.ca_certificate())?;
        }

        Ok(Self {
            identity: identity.to_owned(),
            ca,
        })
    }

    /// The TLS flags of an etcd member. A client needs any certificate of the store CA. A peer needs a certificate with
    /// the common name of the members. A peer's source address is not verified, because a host may have addresses that
    /// its certificate does not list.
    pub fn member_options(&self) -> Vec<String> {
        let identity = self.identity.display();
        let ca = self.ca.display();
        vec![
            format!("--cert-file={identity}"),
            format!("--key-file={identity}"),
            format!("--trusted-ca-file={ca}"),
            "--client-cert-auth".to_owned(),
            format!("--peer-cert-file={identity}"),
            format!("--peer-key-file={identity}"),
            format!("--peer-trusted-ca-file={ca}"),
            "--peer-client-cert-auth".to_owned(),
            format!("--peer-cert-allowed-cn={STORE_COMMON_NAME}"),
            "--experimental-peer-skip-client-san-verification".to_owned(),
        ]
    }

    /// The command-line flags with which `etcdctl` presents this certificate and verifies the etcd members.
    pub fn client_options(&self) -> Vec<String> {
        let identity = self.identity.display();
        let ca = self.ca.display();
        vec![
            format!("--cert={identity}"),
            format!("--key={identity}"),
            format!("--cacert={ca}"),
        ]
    }
}
