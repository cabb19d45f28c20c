//! The agent service of an installed host.

use std::convert::Infallible;
use std::path::Path;

use dujiang_agent::Options;

use super::config::HostConfig;
use crate::data_dir::{DataDir, control_urls};
use crate::failure::Failure;
use crate::identities::{Issuer, RENEWAL_INTERVAL};

/// Runs the agent of the host in `data` until `shutdown` or the host's removal.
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
    }

    let options = Options::new(
        config.spec.dc.clone(),
        control_urls(data.path())?,
        data.path().to_owned(),
        config.identity(&data)?,
    );
    let mut options = options
        .map_err(|error| Failure::because("cannot locate the current executable", &error))?;
    options.member = config.spec.is_store_member().then_some(config.spec);

    tokio::select! {
        result = Box::pin(dujiang_agent::run(options, shutdown)) => {
            result.map_err(|error| Failure::because("the agent failed", &error))
        }
        never = renew_operator(issuer.as_ref()) => match never {},
    }
}

/// Keeps the certificate of a control host's local operator valid.
async fn renew_operator(issuer: Option<&Issuer>) -> Infallible {
    loop {
        if let Some(Err(error)) = issuer.map(Issuer::renew_operator) {
            tracing::error!(%error, "certificate renewal failed");
        }
        tokio::time::sleep(RENEWAL_INTERVAL).await;
    }
}
