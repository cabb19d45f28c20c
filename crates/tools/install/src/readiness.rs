//! Polls the status API until a starting platform is ready.

use std::time::{Duration, Instant};

use dujiang_api::status::Status;
use dujiang_api::unit::{Phase, RESTORED, Unit};
use dujiang_client::Client;
use dujiang_service::retry::Retry;
use dujiang_types::validation::join;
use dujiang_types::{DcId, UnitId};
use serde::de::DeserializeOwned;
use tokio::time::sleep;

use crate::manifest::Manifest;

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The most by which a slow response lengthens the pause before the next poll.
const BUSY_PAUSE_MAX: Duration = Duration::from_millis(500);
/// How long to wait for a starting platform to serve. This allows for creating or cloning the databases, or for their
/// crash recovery. Startup continues after the timeout.
pub const SERVING_TIMEOUT: Duration = Duration::from_secs(180);

/// Why the platform was not seen in the awaited state.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum WaitError {
    #[error("{0}")]
    Control(Box<dujiang_client::Error>),
    #[error("{progress}")]
    TimedOut { progress: String },
}

/// What a starting platform is still waiting for: the stage of the start, and the parts that are not ready.
pub(crate) struct Missing {
    /// The stage of the start, as a short progress message.
    pub(crate) stage: &'static str,
    /// The parts that do not serve yet, with the reasons.
    pub(crate) parts: String,
}

/// The progress message while the agents start and join.
pub(crate) const STARTING_DATA_CENTERS: &str = "starting the data centers";

/// Describes what a starting platform still waits for: the first of agents, databases, and applications with gateways
/// that is not ready. Returns `None` once everything in the manifest serves. Data centers for which `is_off` is true
/// are ignored.
pub(crate) fn missing(
    manifest: &Manifest,
    status: &Status,
    is_off: impl Fn(&DcId) -> bool,
) -> Option<Missing> {
    let on = |dc: &&DcId| !is_off(dc);
    let agents = manifest
        .data_centers
        .keys()
        .filter(on)
        .filter(|dc| !status.agents.get(*dc).is_some_and(|agent| agent.reporting));
    let agents = join(agents);
    if !agents.is_empty() {
        return Some(Missing {
            stage: STARTING_DATA_CENTERS,
            parts: format!("the agents of {agents}"),
        });
    }

    // The restore of a platform removes a declared unit that the backup repository does not know.
    let units: Vec<String> = manifest
        .units
        .iter()
        .filter(|(_, spec)| !awaits_restore(spec.application.as_str(), status))
        .map(|(unit, _)| unit)
        .filter_map(|unit| not_serving(unit, status))
        .collect();
    if !units.is_empty() {
        return Some(Missing {
            stage: "starting the databases",
            parts: units.join("; "),
        });
    }

    let mut instances = Vec::new();
    for dc in manifest.data_centers.keys().filter(on) {
        let reported = status.agents.get(dc).map(|agent| &agent.instances);
        let ready = |name: &str| {
            reported.is_some_and(|reported| {
                reported.iter().any(|(instance_name, instance)| {
                    of_application(instance_name, name) && instance.ready
                })
            })
        };
        let apps = manifest.applications.iter().filter(|(name, app)| {
            app.data_centers.contains(dc) && !awaits_restore(name.as_str(), status)
        });

        let names = apps.map(|(name, _)| name.as_str()).chain(["gateway"]);
        instances.extend(
            names
                .filter(|name| !ready(name))
                .map(|name| format!("{name} in {dc}")),
        );

        let routes = status
            .gateways
            .get(dc)
            .and_then(|gateway| gateway.report.as_ref())
            .is_some_and(|report| report.table >= status.routing);
        if !routes {
            instances.push(format!("the routing table in {dc}"));
        }
    }

    (!instances.is_empty()).then(|| Missing {
        stage: "starting the applications and gateways",
        parts: instances.join(", "),
    })
}

/// Polls the platform's status until `missing`, which names what is still awaited, returns `None`, and then returns
/// that status. Passes each reason to `progress`. After `timeout`, the error describes what is still missing.
pub async fn wait(
    client: &Client,
    timeout: Duration,
    progress: impl Fn(&str),
    missing: impl Fn(&Status) -> Option<String>,
) -> Result<Status, WaitError> {
    wait_at(client, "/v1/status", timeout, progress, missing).await
}

/// Polls the API document at `path` until `missing` returns `None` for it, and returns the document. This is [`wait`]
/// for documents other than the platform's status, such as one host's status.
pub(crate) async fn wait_at<T: DeserializeOwned>(
    client: &Client,
    path: &str,
    timeout: Duration,
    progress: impl Fn(&str),
    missing: impl Fn(&T) -> Option<String>,
) -> Result<T, WaitError> {
    let mut retry = Retry::every(POLL_INTERVAL).within(timeout);
    loop {
        let asked_at = Instant::now();
        let error = match client.get::<T>(path).await {
            Ok(status) => {
                let Some(missing) = missing(&status) else {
                    return Ok(status);
                };
                let message = format!("waiting for {missing}");
                progress(&message);
                WaitError::TimedOut { progress: message }
            }
            Err(error) if matches!(error.status(), Some(401 | 403)) => {
                return Err(WaitError::Control(Box::new(error)));
            }
            Err(error) => {
                progress("waiting for the control plane");
                WaitError::Control(Box::new(error))
            }
        };

        // A slow response means a busy CPU, which the starting processes need more than the next poll does.
        sleep(asked_at.elapsed().min(BUSY_PAUSE_MAX)).await;
        if !retry.pause().await {
            return Err(error);
        }
    }
}

/// A condition for [`wait`]: returns "the leader election" while the control plane has no leader, and `None` once it
/// has a leader.
pub(crate) fn leader(status: &Status) -> Option<String> {
    status
        .leader
        .is_empty()
        .then(|| "the leader election".to_owned())
}

/// A condition for [`wait`] that needs no manifest: names a unit, or a process of a reporting agent, that is not ready
/// yet. Returns `None` once all are ready.
pub fn starting(status: &Status) -> Option<String> {
    let mut instances = status
        .agents
        .values()
        .filter(|agent| agent.reporting)
        .flat_map(|agent| &agent.instances)
        .peekable();
    if instances.peek().is_none() {
        return Some("the agents".to_owned());
    }

    let (unrestored, others): (Vec<_>, Vec<_>) = status
        .units
        .iter()
        .partition(|(_, view)| is_unrestored(&view.unit));
    let needs_restore = |instance: &str| {
        unrestored
            .iter()
            .any(|(_, view)| of_application(instance, view.unit.spec.application.as_str()))
    };

    let unit = others
        .iter()
        .find_map(|(unit, _)| not_serving(unit, status));
    unit.or_else(|| {
        instances
            .find(|(name, instance)| !instance.ready && !needs_restore(name))
            .map(|(name, _)| name.clone())
    })
}

/// Whether a unit of a restored platform still awaits the restore of its data, and so starts only after an operator
/// acts.
fn is_unrestored(unit: &Unit) -> bool {
    let conditions = &unit.status.conditions;
    conditions
        .iter()
        .any(|condition| condition.kind == RESTORED)
}

fn awaits_restore(application: &str, status: &Status) -> bool {
    let mut units = status.units.values().map(|view| &view.unit);
    units.any(|unit| unit.spec.application.as_str() == application && is_unrestored(unit))
}

/// Whether the instance name `instance` belongs to `application`. Instances are named after their application,
/// optionally with a number and a host, as in `shop-0@chengdu-1a`.
fn of_application(instance: &str, application: &str) -> bool {
    let rest = instance
        .split_once('@')
        .map_or(instance, |(name, _host)| name)
        .strip_prefix(application);
    rest.is_some_and(|rest| {
        rest.is_empty()
            || rest
                .strip_prefix('-')
                .is_some_and(|suffix| suffix.bytes().all(|byte| byte.is_ascii_digit()))
    })
}

fn not_serving(unit: &UnitId, status: &Status) -> Option<String> {
    let Some(view) = status.units.get(unit) else {
        return Some(format!("{unit} to be created"));
    };
    match view.unit.status.phase {
        Phase::Serving => None,
        _ if view.waiting.is_empty() => Some(format!("{unit} ({})", view.unit.status.phase)),
        _ => Some(format!(
            "{unit} ({}: {})",
            view.unit.status.phase, view.waiting
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_instances_by_application_name() {
        assert!(
            of_application("shop", "shop")
                && of_application("shop-0", "shop")
                && of_application("shop-12", "shop")
        );
        assert!(!of_application("shop-admin", "shop") && !of_application("sho", "shop"));
    }
}
