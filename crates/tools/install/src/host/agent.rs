//! The agent service of an installed host.

use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_agent::{MemberOptions, Options};
use dujiang_local::data_dir::{DataDir, control_urls};
use dujiang_service::process::{ENV_RECORD, rotate};
use dujiang_types::Failure;
use tokio::task::spawn_blocking;

use super::config::HostConfig;
use super::etcd_admin;
use crate::identities::{Issuer, RENEWAL_INTERVAL};

/// The file in the data directory that receives the agent's standard error under the packaged systemd unit.
const LOG_FILE: &str = "log/agent.log";
const ROTATION_INTERVAL: Duration = Duration::from_secs(10);

/// Runs the agent of the host that is installed in `data`, until `shutdown` completes or the host is removed from the
/// platform. On a control host, also renews certificates locally. Fails if no host is installed there, or if its agent
/// is already running.
pub async fn run_agent(data: &Path, shutdown: impl Future<Output = ()>) -> Result<(), Failure> {
    let Some(config) = HostConfig::find_in(data)? else {
        let message = format!("{} does not belong to an installed host", data.display());
        return Err(Failure::usage(message).hint("run `dujiang init` or `dujiang join` first"));
    };

    let data = DataDir::open(data)?;
    let _lock = data
        .lock()?
        .map_err(|pid| Failure::failed(format!("the agent is already running (process {pid})")))?;

    // A control host needs no other server to renew its certificates, so the platform starts after any outage.
    let issuer = config
        .spec
        .control
        .then(|| Issuer::open(&data))
        .transpose()?;
    if let Some(issuer) = &issuer {
        issuer.renew_host(&data, &config.name, &config.spec)?;
        // A full disk must not keep the agent from starting.
        if let Err(error) = issuer.replace_operator() {
            tracing::error!(%error, "certificate renewal failed");
        }
    }

    let options = Options::new(
        config.spec.dc.clone(),
        control_urls(data.path())?,
        data.path().to_owned(),
        config.identity(&data)?,
    );
    let mut options = options
        .map_err(|error| Failure::because("cannot locate the current executable", &error))?;
    options.member = config.spec.is_store_member().then(|| MemberOptions {
        host: config.spec.clone(),
        connect: etcd_admin::connect,
    });

    // Unlike systemd, the supervisor of `dujiang up` rotates the logs of its children.
    if std::env::var_os(ENV_RECORD).is_none() {
        tokio::spawn(rotate_log(data.join(LOG_FILE)));
    }

    tokio::select! {
        result = Box::pin(dujiang_agent::run(options, shutdown)) => {
            result.map_err(|error| Failure::because("the agent failed", &error))
        }
        never = renew_locally(issuer.as_ref(), &data, &config) => match never {},
    }
}

/// Keeps the certificates of a control host's operator, agent and etcd member valid, also without a quorum.
async fn renew_locally(issuer: Option<&Issuer>, data: &DataDir, config: &HostConfig) -> ! {
    let renew = |issuer: &Issuer| {
        issuer.renew_operator()?;
        issuer.renew_overdue_host(data, &config.name, &config.spec)
    };

    loop {
        if let Some(Err(error)) = issuer.map(renew) {
            tracing::error!(%error, "certificate renewal failed");
        }
        tokio::time::sleep(RENEWAL_INTERVAL).await;
    }
}

async fn rotate_log(path: PathBuf) {
    loop {
        let file = path.clone();
        if let Ok(Err(error)) = spawn_blocking(move || rotate(&file)).await {
            tracing::warn!(%error, "the agent's log cannot be rotated");
        }
        tokio::time::sleep(ROTATION_INTERVAL).await;
    }
}
