//! Founds a platform on its first control host.

use std::path::Path;

use dujiang_api::HostId;
use dujiang_api::validation::join;
use dujiang_client::Client;

use super::config::{HostConfig, Service};
use crate::data_dir::{DataDir, MANIFEST_FILE};
use crate::failure::Failure;
use crate::identities::Issuer;
use crate::manifest::{Checks, Manifest};
use crate::supervisor::first_user::{self, FirstUser};
use crate::supervisor::{Reporter, merge, preflight, readiness};

/// Creates the keys, starts a control plane of one member, and applies the manifest. Safe to repeat.
///
/// Returns the manifest and the first user, if it was created now.
pub async fn init(
    file: &Path,
    name: &HostId,
    path: &Path,
    service: Service,
    reporter: &impl Reporter,
) -> Result<(Manifest, Option<FirstUser>), Failure> {
    let manifest = Manifest::read(file, Checks::Host)?;
    let mut control_hosts = manifest.declared_hosts.clone();
    control_hosts.retain(|_, host| host.control);
    let Some(spec) = control_hosts.get(name) else {
        let hint = match join(control_hosts.keys()) {
            names if names.is_empty() => {
                "list the servers under `hosts`; see examples/hosts.yaml".to_owned()
            }
            names => format!("choose one of {names}"),
        };
        return Err(Failure::usage(format!(
            "{name} is not a control host of {}",
            file.display()
        ))
        .hint(hint));
    };
    let mut config = HostConfig::new(
        manifest.platform.clone(),
        name.clone(),
        spec.clone(),
        manifest.members(),
    );
    config.initial_members = Some([(spec.dc.clone(), spec.address)].into());
    config.console_certificate.clone_from(&manifest.console_tls);
    service.check(path)?;
    config.check_machine()?;

    let data = DataDir::create(path)?;
    let is_ours = match HostConfig::find(&data)? {
        Some(old) => {
            (&old.platform, &old.name, &old.initial_members)
                == (&config.platform, name, &config.initial_members)
        }
        None => !data.join(MANIFEST_FILE).exists(),
    };
    if !is_ours {
        return Err(Failure::usage(format!(
            "{} belongs to another host or platform",
            path.display()
        ))
        .hint("select an empty directory with --data DIR"));
    }
    let data = DataDir::prepare(path)?;
    preflight::check_postgres(&data.join("dc"))?;
    let issuer = Issuer::prepare(&data, &manifest)?;
    issuer.renew_operator()?;
    merge::write_settings(&manifest, &data)?;
    config.save(&data)?;
    service.start()?;

    let client = Client::new(&config.control[..1], &issuer.supervisor_identity()?)?;
    let elected = readiness::wait(
        &client,
        readiness::SERVING_TIMEOUT,
        |message| reporter.progress(message),
        readiness::leader,
    );
    elected.await.map_err(|reason| {
        Failure::failed(format!("the control plane did not start: {reason}")).hint(format!(
            "see `journalctl -u dujiang` and {}",
            data.join("dc/*/log").display()
        ))
    })?;
    reporter.progress("applying the manifest");
    let manifest = merge::apply(&client, &manifest, &data, |line| reporter.note(line)).await?;
    let first_user = first_user::create(&client, manifest.access.production).await?;
    Ok((manifest, first_user))
}
