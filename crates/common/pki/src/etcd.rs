//! TLS files and flags for etcd and etcdctl. etcd rereads its certificate, its key and its revocation list for every
//! handshake.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use dujiang_service::files;
use dujiang_types::HostId;
use rcgen::Issuer;

use crate::bundle::{Bundle, write_secret};
use crate::ca::{CA_LIFETIME, ca_params, validity};
use crate::crypto::new_key_pair;
use crate::error::Error;
use crate::pem::{self, CERTIFICATE};
use crate::revocation;
use crate::spiffe::STORE_COMMON_NAME;

/// The extension of the file next to the bundle that has the revocation list, in DER.
const REVOCATIONS: &str = "crl";
/// The extension of the file next to the bundle that names the hosts that may have a connection to the running member.
const MEMBERS: &str = "members";

/// The paths of the TLS files that etcd or etcdctl needs: a certificate bundle issued by the store CA, and separate
/// files with the CA certificate and with the revocation list.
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
    /// etcd trusts the active CA version, but lacks a pending version or still trusts a retired version, or was
    /// started without a revocation list.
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
        } else if loaded.len() == wanted.len()
            && wanted.iter().all(|ca| loaded.contains(ca))
            && identity.with_extension(REVOCATIONS).exists()
        {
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
        write_revocations(identity, &bundle)?;
        update_members(identity, |hosts| {
            hosts.retain(|host| !is_revoked(&bundle, host));
        })?;

        Ok(Self {
            identity: identity.to_owned(),
            ca,
        })
    }

    /// Makes a running etcd member refuse the removed hosts that the bundle at `identity` lists now. Does nothing if
    /// [`Self::of`] has written no revocation list for that member.
    pub fn update_revocations(identity: &Path) -> Result<(), Error> {
        if identity.with_extension(REVOCATIONS).exists() {
            write_revocations(identity, &Bundle::read(identity)?)?;
        }
        Ok(())
    }

    /// Records the hosts of the cluster's current `members`. Returns whether a former member's host has been revoked since
    /// [`Self::of`] prepared etcd's start. etcd checks a certificate only in the handshake, so only a restart closes the
    /// connections of that host.
    pub fn track_members(identity: &Path, members: &BTreeSet<String>) -> Result<bool, Error> {
        let known = update_members(identity, |hosts| hosts.extend(members.iter().cloned()))?;
        if known == *members {
            return Ok(false);
        }

        let bundle = Bundle::read(identity)?;
        let mut former = known.difference(members);
        Ok(former.any(|host| is_revoked(&bundle, host)))
    }

    /// The TLS flags of an etcd member. A client needs a certificate of the store CA that is not revoked. A peer needs a certificate with
    /// the common name of the members. A peer's source address is not verified, because a host may have addresses that
    /// its certificate does not list.
    pub fn member_options(&self) -> Vec<String> {
        let identity = self.identity.display();
        let ca = self.ca.display();
        let revocations = self.identity.with_extension(REVOCATIONS);
        let revocations = revocations.display();
        vec![
            format!("--client-crl-file={revocations}"),
            format!("--peer-crl-file={revocations}"),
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

fn is_revoked(bundle: &Bundle, host: &str) -> bool {
    let mut revoked = bundle.revoked_holders().hosts.iter();
    revoked.any(|other| other.as_str() == host)
}

/// Applies `change` to the names in the file [`MEMBERS`], and returns the result. An unchanged file is not written.
fn update_members(
    identity: &Path,
    change: impl FnOnce(&mut BTreeSet<String>),
) -> Result<BTreeSet<String>, Error> {
    let path = identity.with_extension(MEMBERS);
    let stored = fs::read_to_string(&path).unwrap_or_default();
    let mut hosts: BTreeSet<String> = stored.lines().map(str::to_owned).collect();
    change(&mut hosts);

    let names: Vec<&str> = hosts.iter().map(String::as_str).collect();
    let text = names.join("\n");
    if text != stored {
        write_secret(&path, &text)?;
    }
    Ok(hosts)
}

/// Writes the list of the removed hosts in `bundle` next to the file `identity`, unless the list there is current.
///
/// etcd trusts the file, and verifies no signature. A key that is used only here signs the list, so that a member can start
/// without a control server.
fn write_revocations(identity: &Path, bundle: &Bundle) -> Result<(), Error> {
    let path = identity.with_extension(REVOCATIONS);
    let hosts: Vec<HostId> = bundle.revoked_holders().hosts.iter().cloned().collect();

    let wanted = hosts
        .iter()
        .map(|host| revocation::serial_number_of(host.as_str()).to_string());
    let written = fs::read(&path)
        .ok()
        .and_then(|list| revocation::serial_numbers_in(&list));
    if written == Some(wanted.collect()) {
        return Ok(());
    }

    let issuer = Issuer::new(
        ca_params(bundle.name()?.platform(), "revocations"),
        new_key_pair()?,
    );
    let list = revocation::list_of(&hosts, &[], validity(CA_LIFETIME)).signed_by(&issuer)?;
    files::write_durably(&path, list.der(), files::MODE_SECRET).map_err(Error::file("write", &path))
}

#[cfg(test)]
mod tests {
    use dujiang_types::keys::RevokedHolders;

    use super::*;
    use crate::testing::TestCa;

    #[test]
    fn removal_of_a_member_needs_one_restart() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("store.pem");
        let ca = TestCa::default();
        let revoke = |hosts: &[&str]| {
            let revoked = RevokedHolders {
                hosts: hosts.iter().map(|host| host.parse().unwrap()).collect(),
                ..RevokedHolders::default()
            };
            let bundle = ca.bundle("dc/a/store").with_revoked_holders(revoked);
            bundle.write(&file).unwrap();
        };
        let must_restart = |members: &[&str]| {
            let members = members.iter().copied().map(str::to_owned).collect();
            EtcdFiles::track_members(&file, &members).unwrap()
        };

        revoke(&["worker"]);
        assert!(!must_restart(&["a1", "b1", "c1"]), "no member is revoked");
        assert!(!must_restart(&["a1", "b1"]), "c1 could still reconnect");

        revoke(&["worker", "c1"]);
        assert!(!must_restart(&["a1", "b1", "c1"]), "c1 still counts");
        assert!(must_restart(&["a1", "b1"]));

        EtcdFiles::of(&file).unwrap();
        assert!(!must_restart(&["a1", "b1"]));
    }
}
