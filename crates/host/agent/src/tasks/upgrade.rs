//! The task that switches the host to another version of Dujiang.
//!
//! The old agent only replaces itself by the new executable, and the new agent runs the same task again. The new agent
//! restarts each process whose executable has changed, as after any change of a spec, and adopts the running PostgreSQL
//! and etcd.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_client::tasks::{TaskError, TaskHandle};
use dujiang_pki::{AllowedPeers, Role};
use dujiang_service::process::Record;
use dujiang_service::{build, files, proc};
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::assignment::ResourceCache;
use crate::host::versions::{PROGRAM, Versions};
use crate::options::{Options, mtls_client};
use crate::shared::Shared;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Lists the installed versions of Dujiang that can run on this host, as the result of a task.
pub(crate) async fn list(options: &Options) -> Result<Value, TaskError> {
    let versions = Versions::beside(&options.program, &options.data)?;
    Ok(serde_json::to_value(versions.list().await?)?)
}

/// Switches the agent to `version` if it runs another version. Succeeds once the host's processes run `version`, and
/// all instances except the names in `unready` are ready.
pub(crate) async fn switch(
    shared: &Shared,
    resources: &watch::Receiver<ResourceCache>,
    version: &str,
    unready: &BTreeSet<String>,
    task: &TaskHandle,
) -> Result<Value, TaskError> {
    let options = &shared.options;
    if build::current().version != version {
        let versions = Versions::beside(&options.program, &options.data)?;
        versions.inspect(version).await?;

        if task.is_assigned() {
            tracing::warn!(version, "switching to another version");
            versions.switch(&options.program, version)?;
        }
    }

    let client = mtls_client(&options.identity, AllowedPeers::roles(&[Role::Control]))?;
    while task.is_assigned() {
        let current = resources.borrow().clone();
        match obstacle(shared, &current, unready, &client).await {
            Some(reason) => task.set_blocked(reason),
            None => return Ok(Value::Null),
        }
        sleep(POLL_INTERVAL).await;
    }

    Err("the task was withdrawn".into())
}

async fn obstacle(
    shared: &Shared,
    resources: &ResourceCache,
    unready: &BTreeSet<String>,
    client: &reqwest::Client,
) -> Option<String> {
    let options = &shared.options;
    if let Some(name) = outdated_process(options) {
        return Some(format!("{name} still runs the other version"));
    }

    // Only a witness has no gateway.
    let instances = shared.instances();
    if instances.is_empty() && resources.data_centers.contains_key(&options.dc) {
        return Some("the gateway has not started".to_owned());
    }
    for (name, instance) in &instances {
        if !instance.ready && !unready.contains(name) {
            return Some(format!("{name} is not ready"));
        }
    }

    let host = resources
        .hosts
        .get(&options.host)
        .filter(|host| host.spec.control)?;
    let probe = client.get(format!("https://{}/readyz", host.spec.control_address()));
    match probe.timeout(PROBE_TIMEOUT).send().await {
        Ok(response) if response.status().is_success() => None,
        _ => Some("the control server is not ready".to_owned()),
    }
}

/// The name of a supervised process that still runs another version of `dujiang`, if there is one. Guards are ignored,
/// because a guard is replaced only together with its PostgreSQL server.
fn outdated_process(options: &Options) -> Option<String> {
    let is_outdated = |record: &Record| match proc::cmdline(record.pid).as_slice() {
        [program, command, ..] => {
            let program = Path::new(program);
            let is_recorded =
                proc::stat(record.pid).is_ok_and(|stat| stat.start_ticks == record.start_ticks);
            is_recorded
                && program.ends_with(PROGRAM)
                && program != options.program
                && command != "guard"
        }
        _ => false,
    };
    let is_json = |path: &PathBuf| {
        path.extension()
            .is_some_and(|extension| extension == "json")
    };

    fs::read_dir(options.dir().join("run"))
        .ok()?
        .flatten()
        .map(|entry| entry.path())
        .filter(is_json)
        .filter_map(|path| files::read_json::<Record>(&path).ok()?)
        .find(is_outdated)
        .map(|record| record.name)
}
