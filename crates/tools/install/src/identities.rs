//! Bootstraps the platform's root keys and the certificates of agents, etcd members and the local operator.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use dujiang_access::person::{BREAK_GLASS_LIFETIME, SUPERVISOR};
use dujiang_agent::IdentityDir;
use dujiang_api::host::HostSpec;
use dujiang_local::data_dir::{DataDir, operator_file};
use dujiang_local::os_user::{certificate_name, current_user};
use dujiang_pki::{
    Bundle, CertificateAuthority, Error, Identity, KeyName, KeyStore, Role, SpiffeId, write_ca_file,
};
use dujiang_types::{Failure, HostId};

use crate::manifest::Manifest;
use crate::{first_user, initial_keys};

/// How often a host checks whether the certificates that it issues locally, such as the local operator's, are due for
/// renewal.
pub(crate) const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// Issues the certificates of a host's agent, its etcd member and the local operator directly with the root keys in the
/// data directory. This works without a control plane, as during installation or after an outage.
#[derive(Debug)]
pub(crate) struct Issuer {
    keys: KeyStore,
    operator: SpiffeId,
    data: PathBuf,
}

impl Issuer {
    /// Creates an issuer with the root keys in the data directory, and first generates those keys if the platform has
    /// none yet.
    pub(crate) fn prepare(data: &DataDir, manifest: &Manifest) -> Result<Self, Failure> {
        initial_keys::create(data, manifest, None)?;
        Self::open(data)
    }

    /// Creates an issuer with the root keys in the data directory. Fails if the keys do not exist.
    pub(crate) fn open(data: &DataDir) -> Result<Self, Failure> {
        let load = || {
            let keys = KeyStore::open(data.path())?;
            let name = local_operator_name(&current_user());
            let operator = SpiffeId::operator(&keys.current().platform, &name)?;
            Ok(Self {
                keys,
                operator,
                data: data.path().to_owned(),
            })
        };
        load().map_err(|error: Error| Failure::because("cannot load the platform CA", &error))
    }

    /// Issues an operator certificate, kept only in memory, with which the installer and the supervisor of `dujiang up`
    /// call the API.
    pub(crate) fn supervisor_identity(&self) -> Result<Identity, Failure> {
        let issue = || {
            let name = SpiffeId::operator(self.operator.platform(), SUPERVISOR)?;
            Identity::from_keys(&self.keys, KeyName::PlatformCa, &name, &[])
        };
        issue()
            .map_err(|error| Failure::because("cannot issue the supervisor's certificate", &error))
    }

    /// Issues the certificates of a host's agent and, on a control host, of its etcd member, and writes them to `data`.
    /// A certificate that is current and not yet due for renewal is left alone.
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

    /// Like [`Self::renew_host`], but only if the control plane has failed to renew one of the certificates in time.
    ///
    /// Renewal by the control plane needs an etcd quorum. Members with expired certificates could neither regain the
    /// quorum nor be recovered, so a control host renews locally as a fallback.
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
        self.write_operator(true)
    }

    /// Issues a new certificate for the local operator. A platform does this at its start, because a restore of the control
    /// store may have ended the earlier certificate.
    pub(crate) fn replace_operator(&self) -> Result<(), Failure> {
        self.write_operator(false)
    }

    fn write_operator(&self, only_if_due: bool) -> Result<(), Failure> {
        let update = || {
            self.keys.refresh()?;
            let ca = self.keys.platform_ca();
            let file = operator_file(&self.data);
            let is_usable = Bundle::read(&file).is_ok_and(|bundle| fits_break_glass(&bundle));
            if only_if_due && is_usable && !is_due(&ca, &file, &self.operator) {
                return Ok(());
            }

            write_ca_file(&self.data, ca.certificate())?;
            issue_break_glass(&ca, &self.operator)?.write(&file)
        };
        update().map_err(|error: Error| {
            Failure::because("cannot write the operator's certificate", &error)
        })
    }
}

/// The name in the local operator's certificate. An operating system user named like the first account gets another name,
/// because the certificate would otherwise have only the roles of that account.
fn local_operator_name(os_user: &str) -> String {
    let name = certificate_name(os_user);
    if name == first_user::NAME {
        format!("u-{name}")
    } else {
        name
    }
}

/// Issues a break-glass certificate: an operator certificate that is short-lived enough to work without an account. The
/// lifetime is capped even if other certificates are configured to last longer.
fn issue_break_glass(ca: &CertificateAuthority, name: &SpiffeId) -> Result<Bundle, Error> {
    let bundle = ca.issue(name, &[])?;
    if fits_break_glass(&bundle) {
        return Ok(bundle);
    }
    ca.issue_for(name, &[], BREAK_GLASS_LIFETIME.unsigned_abs())
}

/// Whether an operator certificate is short-lived enough to serve as a break-glass certificate, which works without a
/// user account. False if its validity cannot be read.
fn fits_break_glass(bundle: &Bundle) -> bool {
    let (Ok(due_at), Ok(not_after)) = (bundle.renew_at(), bundle.not_after()) else {
        return false;
    };

    // A certificate is due halfway through its lifetime.
    let half = not_after.duration_since(due_at).unwrap_or_default();
    half * 2 <= BREAK_GLASS_LIFETIME.unsigned_abs()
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

    let revoked = Bundle::read(file).map(|old| old.revoked_holders().clone());
    let bundle = ca.issue(name, addresses)?;
    bundle
        .with_revoked_holders(revoked.unwrap_or_default())
        .write(file)
}

/// The time at which the renewal of the certificate in `file` counts as overdue: halfway between its renewal time and
/// its expiry.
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

#[cfg(test)]
mod tests {
    use dujiang_pki::testing::TestCa;

    use super::*;

    #[test]
    fn local_certificate_works_without_an_account() {
        let day = BREAK_GLASS_LIFETIME.unsigned_abs();
        for (configured, expected) in [(day / 4, day / 4), (day, day), (day * 7, day)] {
            let ca = TestCa::with_lifetime(configured.as_secs());
            let bundle = issue_break_glass(&ca.ca(), &ca.name("operator/root")).unwrap();
            let second_half = bundle
                .not_after()
                .unwrap()
                .duration_since(bundle.renew_at().unwrap());
            assert_eq!(second_half.unwrap() * 2, expected);
        }

        assert_eq!(local_operator_name("root"), "root");
        assert_eq!(local_operator_name("admin"), "u-admin");
    }
}
