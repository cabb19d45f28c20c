//! Adds this machine to a platform with a join token.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};
use std::time::SystemTime;

use dujiang_api::protocol::Secret;
use dujiang_api::status::HostView;
use dujiang_client::Client;
use dujiang_pki::{JoinToken, Role, ca_file};
use dujiang_service::files;

use super::config::{HostConfig, Service};
use super::membership::Cluster;
use crate::data_dir::{DataDir, MANIFEST_FILE};
use crate::failure::Failure;
use crate::identities::Issuer;
use crate::supervisor::{Reporter, preflight, readiness};

/// Redeems the token, starts the agent, and waits for its first report. A control host also becomes an etcd member, in
/// place of its data center's former one. Safe to repeat: a host with a valid certificate does not use the token.
pub async fn join(
    token: &JoinToken,
    control: &[String],
    console_certificate: Option<PathBuf>,
    path: &Path,
    service: Service,
    reporter: &impl Reporter,
) -> Result<HostConfig, Failure> {
    service.check(path)?;
    let data = DataDir::create(path)?;
    preflight::check_postgres(&data.join("dc"))?;
    let old = HostConfig::find(&data)?;
    let is_ours = old.as_ref().map_or_else(
        || !data.join(MANIFEST_FILE).exists(),
        |old| (&old.platform, Some(&old.name)) == (token.name().platform(), token.name().host()),
    );
    if !is_ours {
        return Err(Failure::usage(format!(
            "{} belongs to another host or platform",
            path.display()
        ))
        .hint("select an empty directory with --data DIR"));
    }
    let is_valid = |config: &&HostConfig| {
        config
            .identity(&data)
            .is_ok_and(|identity| identity.not_after() > SystemTime::now())
    };
    let mut config = if let Some(config) = old.as_ref().filter(is_valid) {
        config.clone()
    } else {
        reporter.progress("redeeming the token");
        let initial_members = old.and_then(|old| old.initial_members);
        HostConfig {
            initial_members,
            ..redeem(token, control, &data).await?
        }
    };
    config.console_certificate = console_certificate.or(config.console_certificate);
    config.save(&data)?;
    config.check_machine()?;

    let mut cluster = None;
    if config.spec.control {
        Issuer::open(&data)?.renew_host(&data, &config.name, &config.spec)?;
        let others = cluster.insert(Cluster::new(
            &config,
            &config.identity_file(&data, Role::Store),
        )?);
        if config.initial_members.is_none() {
            reporter.progress("adding the etcd member");
            config.initial_members = Some(others.add_learner().await?);
            config.save(&data)?;
        }
    }
    service.start()?;
    if let Some(cluster) = cluster {
        reporter.progress("waiting for the etcd member to catch up");
        cluster.promote().await?;
    }
    let client = Client::new(&config.control, &config.identity(&data)?)?;
    let path = format!("/v1/agents/{}/status", config.name);
    let reported = readiness::wait_at(
        &client,
        &path,
        readiness::SERVING_TIMEOUT,
        |message| reporter.progress(message),
        |host: &HostView| (!host.reporting).then(|| format!("the first report of {}", config.name)),
    );
    reported.await.map_err(|reason| {
        Failure::failed(format!("the agent is not reporting: {reason}"))
            .hint("see `journalctl -u dujiang`")
    })?;
    Ok(config)
}

/// Exchanges the token for the host's credentials, and writes them.
async fn redeem(
    token: &JoinToken,
    control: &[String],
    data: &DataDir,
) -> Result<HostConfig, Failure> {
    let name = token
        .name()
        .host()
        .ok_or_else(|| Failure::usage("the token names no host"))?
        .clone();
    let reply = dujiang_agent::join(token, control, data.path()).await;
    let reply = reply.map_err(|error| Failure::because("cannot join the platform", &error))?;
    let ca = ca_file(data.path());
    files::write_durably(&ca, token.ca_certificate().as_bytes(), files::MODE_PUBLIC)
        .map_err(Failure::file("write", &ca))?;
    write_control_files(data, &reply.files)?;

    let mut config = HostConfig::new(
        token.name().platform().clone(),
        name,
        reply.host,
        reply.members,
    );

    // A single control server runs on no host.
    if config.control.is_empty() {
        config.control = control.to_vec();
    }

    Ok(config)
}

fn write_control_files(data: &DataDir, contents: &BTreeMap<String, Secret>) -> Result<(), Failure> {
    for (name, Secret(text)) in contents {
        if !Path::new(name)
            .components()
            .all(|part| matches!(part, Component::Normal(_)))
        {
            return Err(Failure::failed(format!(
                "the server sent a file outside the data directory: {name}"
            )));
        }

        let path = data.join(name);
        std::fs::create_dir_all(files::parent(&path))
            .and_then(|()| files::write_durably(&path, text.as_bytes(), files::MODE_SECRET))
            .map_err(Failure::file("write", &path))?;
    }
    Ok(())
}
