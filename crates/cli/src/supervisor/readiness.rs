//! Readiness of a starting platform.

use std::time::{Duration, Instant};

use dujiang_control::Status;
use dujiang_types::unit::Phase;
use dujiang_types::{DcId, UnitId};

use crate::client::Client;
use crate::failure::Failure;
use crate::manifest::Manifest;
use crate::progress::Progress;
use crate::view::join;

/// Between two looks while something is starting.
pub const LOOK_EVERY: Duration = Duration::from_millis(100);

/// What is not ready yet, in one sentence; `None` if everything of the manifest serves.
pub fn missing(manifest: &Manifest, status: &Status, is_off: impl Fn(&DcId) -> bool) -> Option<String> {
    let on = |dc: &&DcId| !is_off(dc);
    let agents =
        manifest.data_centers.keys().filter(on).filter(|dc| !status.agents.get(*dc).is_some_and(|a| a.known));
    let agents = join(agents);
    if !agents.is_empty() {
        return Some(format!("waiting for the agents of {agents}"));
    }
    let units: Vec<String> = manifest.units.keys().filter_map(|unit| not_serving(unit, status)).collect();
    if !units.is_empty() {
        return Some(format!("waiting for {}", units.join("; ")));
    }
    let mut instances = Vec::new();
    for dc in manifest.data_centers.keys().filter(on) {
        let seen = status.agents.get(dc).map(|agent| &agent.instances);
        let ready = |name: &str| {
            seen.is_some_and(|seen| seen.iter().any(|(n, i)| of_application(n, name) && i.ready))
        };
        let apps = manifest.applications.iter().filter(|(_, app)| app.data_centers.contains(dc));
        let names = apps.map(|(name, _)| name.as_str()).chain(["gateway"]);
        instances.extend(names.filter(|name| !ready(name)).map(|name| format!("{name} in {dc}")));
        let routes = status
            .gateways
            .get(dc)
            .and_then(|g| g.report.as_ref())
            .is_some_and(|r| r.table >= status.routing);
        if !routes {
            instances.push(format!("the routing table in {dc}"));
        }
    }
    (!instances.is_empty()).then(|| format!("waiting for {}", instances.join(", ")))
}

/// Waits until a platform that another `up` started serves: every unit, and every process of the reporting agents.
pub async fn wait_for_running(client: &Client, limit: Duration) -> Result<Status, Failure> {
    let (progress, deadline) = (Progress::new(), Instant::now() + limit);
    loop {
        let waiting = match client.get::<Status>("/v1/status").await {
            Ok(status) => match starting(&status) {
                None => return Ok(status),
                Some(waiting) => waiting,
            },
            Err(failure) if failure.is_unreachable() => "the control plane".to_owned(),
            Err(failure) => return Err(failure),
        };
        if Instant::now() > deadline {
            return Err(Failure::failed(format!("the platform is not serving: waiting for {waiting}"))
                .hint("`dujiang status` and `dujiang logs` show the cause"));
        }
        progress.say(format_args!("waiting for {waiting}"));
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

fn starting(status: &Status) -> Option<String> {
    let mut instances =
        status.agents.values().filter(|agent| agent.known).flat_map(|agent| &agent.instances).peekable();
    if instances.peek().is_none() {
        return Some("the agents".to_owned());
    }
    let unit = status.units.keys().find_map(|unit| not_serving(unit, status));
    unit.or_else(|| instances.find(|(_, instance)| !instance.ready).map(|(name, _)| name.clone()))
}

/// Instances are named after their application, with a number if there are several.
fn of_application(instance: &str, application: &str) -> bool {
    let rest = instance.strip_prefix(application);
    rest.is_some_and(|rest| {
        rest.is_empty() || rest.strip_prefix('-').is_some_and(|n| n.bytes().all(|b| b.is_ascii_digit()))
    })
}

fn not_serving(unit: &UnitId, status: &Status) -> Option<String> {
    let Some(view) = status.units.get(unit) else { return Some(format!("{unit} to be known")) };
    match view.unit.status.phase {
        Phase::Serving => None,
        _ if view.waiting.is_empty() => Some(format!("{unit} ({})", view.unit.status.phase)),
        _ => Some(format!("{unit} ({}: {})", view.unit.status.phase, view.waiting)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instances_are_told_apart_from_applications_with_longer_names() {
        assert!(
            of_application("bank", "bank")
                && of_application("bank-0", "bank")
                && of_application("bank-12", "bank")
        );
        assert!(!of_application("bank-loans", "bank") && !of_application("ban", "bank"));
    }
}
