//! Bootstraps the platform's CAs and the certificates of agents, etcd members and the local operator.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use dujiang_agent::IdentityDir;
use dujiang_api::HostId;
use dujiang_api::host::HostSpec;
use dujiang_pki::{
    Bundle, CaDirectory, CertificateAuthority, Error, Identity, Role, SpiffeId, ca_file,
};
use dujiang_service::files;

use crate::data_dir::{DataDir, operator_file};
use crate::failure::Failure;
use crate::manifest::Manifest;
use crate::os_user::{certificate_name, current_user};

/// Interval between checks for certificates that are due for renewal.
pub(crate) const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// The operator name under which the supervisor applies the manifest.
const SUPERVISOR: &str = "supervisor";

/// Issues certificates with the CA keys in the data directory.
#[derive(Debug)]
pub(crate) struct Issuer {
    ca: Arc<CertificateAuthority>,
    store_ca: CertificateAuthority,
    operator: SpiffeId,
    operator_file: PathBuf,
}

impl Issuer {
    /// Loads the CAs, creating them on the first start.
    pub(crate) fn prepare(data: &DataDir, manifest: &Manifest) -> Result<Self, Failure> {
        let prepared =
            CaDirectory::of(data.path()).prepare(&manifest.platform, manifest.identities);
        prepared.map_err(|error| Failure::because("cannot create the platform CA", &error))?;

        let issuer = Self::open(data)?;
        let path = ca_file(data.path());
        files::write_atomically(
            &path,
            issuer.ca.certificate().as_bytes(),
            files::MODE_PUBLIC,
        )
        .map_err(Failure::file("write", &path))?;

        Ok(issuer)
    }

    /// Loads the existing CAs.
    pub(crate) fn open(data: &DataDir) -> Result<Self, Failure> {
        let load = || {
            let ca_dir = CaDirectory::of(data.path());
            let ca = Arc::new(ca_dir.platform()?);
            let store_ca = ca_dir.store()?;
            let operator = SpiffeId::operator(ca.platform(), &certificate_name(&current_user()))?;
            Ok(Self {
                ca,
                store_ca,
                operator,
                operator_file: operator_file(data.path()),
            })
        };
        load().map_err(|error: Error| Failure::because("cannot load the platform CA", &error))
    }

    /// Issues the supervisor's in-memory identity.
    pub(crate) fn supervisor_identity(&self) -> Result<Identity, Failure> {
        let issue = || {
            let name = SpiffeId::operator(self.ca.platform(), SUPERVISOR)?;
            Identity::from_ca(Arc::clone(&self.ca), &name, &[])
        };
        issue()
            .map_err(|error| Failure::because("cannot issue the supervisor's certificate", &error))
    }

    /// Renews the certificates of a host's agent and, on a control host, of its etcd member.
    pub(crate) fn renew_host(
        &self,
        data: &DataDir,
        name: &HostId,
        host: &HostSpec,
    ) -> Result<(), Failure> {
        let failed = |error: &dyn std::error::Error| {
            Failure::because("cannot write an agent's certificate", error)
        };
        let dc = &host.dc;
        let addresses = [host.address];
        let identities = IdentityDir::of(data.path());
        identities.create().map_err(|error| failed(&error))?;

        let name_of = |role| SpiffeId::in_dc(self.ca.platform(), dc, role).on(name);
        let mut required = vec![(name_of(Role::Agent), &*self.ca)];
        if host.control {
            required.push((name_of(Role::Store), &self.store_ca));
        }

        for (name, ca) in required {
            renew(ca, &name, &addresses, &identities.file(&name))
                .map_err(|error| failed(&error))?;
        }

        Ok(())
    }

    /// Renews the local operator's certificate if due.
    pub(crate) fn renew_operator(&self) -> Result<(), Failure> {
        renew(&self.ca, &self.operator, &[], &self.operator_file).map_err(|error: Error| {
            Failure::because("cannot write the operator's certificate", &error)
        })
    }
}

fn renew(
    ca: &CertificateAuthority,
    name: &SpiffeId,
    addresses: &[IpAddr],
    file: &Path,
) -> Result<(), Error> {
    if !is_due(file, name) {
        return Ok(());
    }
    ca.issue(name, addresses)?.write(file)
}

fn is_due(file: &Path, name: &SpiffeId) -> bool {
    let is_current = || -> Result<bool, Error> {
        let bundle = Bundle::read(file)?;
        Ok(bundle.name()? == *name && bundle.renew_at()? > SystemTime::now())
    };
    !is_current().unwrap_or(false)
}
