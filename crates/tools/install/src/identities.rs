//! Bootstraps the platform's root keys and the certificates of agents, etcd members and the local operator.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use dujiang_agent::IdentityDir;
use dujiang_api::HostId;
use dujiang_api::host::HostSpec;
use dujiang_pki::{
    Bundle, CertificateAuthority, Error, Identity, KeyName, KeyStore, Role, SpiffeId, write_ca_file,
};

use crate::data_dir::{DataDir, operator_file};
use crate::failure::Failure;
use crate::initial_keys;
use crate::manifest::Manifest;
use crate::os_user::{certificate_name, current_user};

/// Interval between checks for certificates that are due for renewal.
pub(crate) const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// The operator name under which the supervisor applies the manifest.
const SUPERVISOR: &str = "supervisor";

/// Issues certificates with the root keys in the data directory.
#[derive(Debug)]
pub(crate) struct Issuer {
    keys: KeyStore,
    operator: SpiffeId,
    data: PathBuf,
}

impl Issuer {
    /// Loads the root keys, creating them on the first start.
    pub(crate) fn prepare(data: &DataDir, manifest: &Manifest) -> Result<Self, Failure> {
        initial_keys::create(data, manifest, None)?;
        Self::open(data)
    }

    /// Loads the existing root keys.
    pub(crate) fn open(data: &DataDir) -> Result<Self, Failure> {
        let load = || {
            let keys = KeyStore::open(data.path())?;
            let operator =
                SpiffeId::operator(&keys.current().platform, &certificate_name(&current_user()))?;
            Ok(Self {
                keys,
                operator,
                data: data.path().to_owned(),
            })
        };
        load().map_err(|error: Error| Failure::because("cannot load the platform CA", &error))
    }

    /// Issues the supervisor's in-memory identity.
    pub(crate) fn supervisor_identity(&self) -> Result<Identity, Failure> {
        let issue = || {
            let name = SpiffeId::operator(self.operator.platform(), SUPERVISOR)?;
            Identity::from_keys(&self.keys, KeyName::PlatformCa, &name, &[])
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

        let name_of = |role| SpiffeId::in_dc(self.operator.platform(), dc, role).on(name);
        let mut required = vec![(name_of(Role::Agent), self.keys.platform_ca())];
        if host.control {
            required.push((name_of(Role::Store), self.keys.store_ca()));
        }

        for (name, ca) in required {
            renew(&ca, &name, &addresses, &identities.file(&name))
                .map_err(|error| failed(&error))?;
        }

        Ok(())
    }

    /// Like [`Self::renew_host`], but only if the control plane has failed to renew one of the certificates.
    ///
    /// That needs a quorum, which expired members could neither regain nor recover.
    pub(crate) fn renew_overdue_host(
        &self,
        data: &DataDir,
        name: &HostId,
        host: &HostSpec,
    ) -> Result<(), Failure> {
        let identities = IdentityDir::of(data.path());
        let has_overdue = [Role::Agent, Role::Store].into_iter().any(|role| {
            let file = identities.file(&SpiffeId::in_dc(self.operator.platform(), &host.dc, role));
            overdue_at(&file).is_ok_and(|at| at <= SystemTime::now())
        });

        if has_overdue {
            self.renew_host(data, name, host)?;
        }
        Ok(())
    }

    /// Renews the local operator's certificate if due, and with it the public copy of the CA.
    pub(crate) fn renew_operator(&self) -> Result<(), Failure> {
        let update = || {
            self.keys.refresh()?;
            let ca = self.keys.platform_ca();
            let file = operator_file(&self.data);
            if is_due(&ca, &file, &self.operator) {
                write_ca_file(&self.data, ca.certificate())?;
            }
            renew(&ca, &self.operator, &[], &file)
        };
        update().map_err(|error: Error| {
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
    if !is_due(ca, file, name) {
        return Ok(());
    }
    ca.issue(name, addresses)?.write(file)
}

/// Halfway from the time at which a certificate is due to its expiry.
fn overdue_at(file: &Path) -> Result<SystemTime, Error> {
    let bundle = Bundle::read(file)?;
    let due_at = bundle.renew_at()?;
    let remaining = bundle
        .not_after()?
        .duration_since(due_at)
        .unwrap_or_default();

    Ok(due_at + remaining / 2)
}

fn is_due(ca: &CertificateAuthority, file: &Path, name: &SpiffeId) -> bool {
    let is_current = || -> Result<bool, Error> {
        let bundle = Bundle::read(file)?;
        Ok(bundle.name()? == *name
            && bundle.ca_certificate() == ca.certificate()
            && bundle.renew_at()? > SystemTime::now())
    };
    !is_current().unwrap_or(false)
}
