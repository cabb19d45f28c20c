//! Bootstraps the platform's CAs and the certificates of agents, etcd members and the local operator.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use dujiang_agent::IdentityDir;
use dujiang_api::DcId;
use dujiang_api::platform::{DataCenterSpec, Network};
use dujiang_pki::{Bundle, CertificateAuthority, Error, Identity, Role, SpiffeId, ca_file};
use dujiang_service::files;

use crate::data_dir::{DataDir, operator_file};
use crate::failure::Failure;
use crate::manifest::Manifest;
use crate::os_user::{certificate_name, current_user};

/// Interval between checks for certificates that are due for renewal.
pub(super) const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// The operator name under which the supervisor applies the manifest.
const SUPERVISOR: &str = "supervisor";

/// Issues certificates with the CA keys in the data directory.
#[derive(Debug)]
pub(super) struct Issuer {
    ca: Arc<CertificateAuthority>,
    store_ca: CertificateAuthority,
    operator: SpiffeId,
    operator_file: PathBuf,
}

impl Issuer {
    /// Loads the CAs, creating them on the first start.
    pub(super) fn prepare(data: &DataDir, manifest: &Manifest) -> Result<Self, Failure> {
        let load = || {
            let ca_dir = dujiang_pki::CaDirectory::of(data.path());
            ca_dir.prepare(&manifest.platform, manifest.identities)?;
            let ca = Arc::new(ca_dir.platform()?);
            let path = ca_file(data.path());
            files::write_atomically(&path, ca.certificate().as_bytes(), files::MODE_PUBLIC)
                .map_err(|source| Error::File { operation: "write", path, source })?;
            let store_ca = ca_dir.store()?;
            let operator = SpiffeId::operator(ca.platform(), &certificate_name(&current_user()))?;
            let operator_file = operator_file(data.path());
            Ok(Self { ca, store_ca, operator, operator_file })
        };
        load().map_err(|error: Error| Failure::because("cannot load the platform CA", &error))
    }

    /// Issues the supervisor's in-memory identity.
    pub(super) fn supervisor_identity(&self) -> Result<Identity, Failure> {
        let issue = || {
            let name = SpiffeId::operator(self.ca.platform(), SUPERVISOR)?;
            Identity::from_ca(Arc::clone(&self.ca), &name, &[])
        };
        issue().map_err(|error| Failure::because("cannot issue the supervisor's certificate", &error))
    }

    /// Issues missing or expiring certificates for agents and etcd members. Running agents renew them
    /// themselves.
    pub(super) fn renew_agents(&self, data: &DataDir, manifest: &Manifest) -> Result<(), Failure> {
        for (dc, spec) in &manifest.data_centers {
            self.renew_host(data, manifest, dc, spec.network)?;
        }
        self.renew_witness(data, manifest)
    }

    /// Renews the witness's certificates if due. A witness has no connection to a control server.
    pub(super) fn renew_witness(&self, data: &DataDir, manifest: &Manifest) -> Result<(), Failure> {
        let witness = manifest.witness.as_ref();
        witness.map_or(Ok(()), |dc| self.renew_host(data, manifest, &dc.name, dc.network))
    }

    fn renew_host(
        &self,
        data: &DataDir,
        manifest: &Manifest,
        dc: &DcId,
        network: Network,
    ) -> Result<(), Failure> {
        let failed =
            |error: &dyn std::error::Error| Failure::because("cannot write an agent's certificate", error);
        let addresses = [DataCenterSpec::HOST_MAIN, DataCenterSpec::HOST_APPS].map(|n| network.host(n));
        let identities = IdentityDir::of(data.path(), dc);
        identities.create().map_err(|error| failed(&error))?;
        let name_of = |role| SpiffeId::in_dc(self.ca.platform(), dc, role);
        let mut required = vec![(name_of(Role::Agent), &*self.ca)];
        if manifest.members().contains_key(dc) {
            required.push((name_of(Role::Store), &self.store_ca));
        }
        for (name, ca) in required {
            renew(ca, &name, &addresses, &identities.file(&name)).map_err(|error| failed(&error))?;
        }
        Ok(())
    }

    /// Renews the local operator's certificate if due.
    pub(super) fn renew_operator(&self) -> Result<(), Failure> {
        renew(&self.ca, &self.operator, &[], &self.operator_file)
            .map_err(|error: Error| Failure::because("cannot write the operator's certificate", &error))
    }
}

fn renew(ca: &CertificateAuthority, name: &SpiffeId, addresses: &[IpAddr], file: &Path) -> Result<(), Error> {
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
