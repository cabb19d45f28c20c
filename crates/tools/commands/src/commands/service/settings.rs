//! `dujiang service create` and `update`: write a service's spec, and wait until its members run that spec.

use std::collections::BTreeSet;
use std::time::Duration;

use dujiang_api::ConditionStatus;
use dujiang_api::application::instances::UPDATED;
use dujiang_api::service::{CONFIGURED, READY, Service, ServiceClassSpec, ServiceSpec};
use dujiang_client::Client;
use dujiang_types::{AppId, DcId, Failure};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::edit::{self, edit, existing};
use crate::format::parse_pair;
use crate::operations::FollowOptions;
use crate::output::{self, Format};
use crate::provision::awaits_approval;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a failure must last before the command gives up. A status can describe the members' previous attempt.
const FAILURE_MIN: Duration = Duration::from_secs(15);

#[derive(Debug, clap::Args)]
pub(super) struct Settings {
    /// The version of the engine
    #[arg(long, value_name = "VERSION")]
    engine_version: Option<String>,
    /// The memory limit of each member
    #[arg(long, value_name = "MIB")]
    memory_mib: Option<u32>,
    /// The CPU limit of each member, in thousandths of a core
    #[arg(long, value_name = "N")]
    cpu_millis: Option<u32>,
    /// The size of each member's volume
    #[arg(long, value_name = "MIB")]
    volume_mib: Option<u32>,
    /// The time zone of the members, such as Asia/Shanghai; a new service gets the platform's time zone
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,
    /// A parameter of the class; can be repeated
    #[arg(long = "set", value_name = "NAME=VALUE", value_parser = parse_pair)]
    parameters: Vec<(String, String)>,
}

impl Settings {
    fn apply_to(&self, mut spec: ServiceSpec) -> ServiceSpec {
        spec.version = self.engine_version.clone().or(spec.version);
        spec.memory_mib = self.memory_mib.or(spec.memory_mib);
        spec.cpu_millis = self.cpu_millis.or(spec.cpu_millis);
        spec.volume_mib = self.volume_mib.or(spec.volume_mib);
        spec.time_zone = self.time_zone.clone().or(spec.time_zone);
        spec.parameters.extend(self.parameters.clone());
        spec
    }

    pub(super) async fn create(
        &self,
        client: &Client,
        name: &AppId,
        class: &str,
        data_centers: &[DcId],
        options: &FollowOptions,
    ) -> Result<(), Failure> {
        let distinct: BTreeSet<DcId> = data_centers.iter().cloned().collect();
        if distinct.len() < data_centers.len() {
            return Err(Failure::rejected("a data center can have only one member")
                .hint("name each data center once"));
        }

        let response = edit(client, name.as_str(), |old| match old {
            Some(_) => Err(Failure::rejected(format!("services/{name} exists"))
                .hint("use `dujiang service update`")),
            None => Ok(self.apply_to(ServiceSpec {
                class: class.to_owned(),
                data_centers: distinct.clone(),
                ..ServiceSpec::default()
            })),
        });

        follow(client, name, response.await?, options).await
    }

    pub(super) async fn update(
        &self,
        client: &Client,
        name: &AppId,
        options: &FollowOptions,
    ) -> Result<(), Failure> {
        let service = client.resources::<ServiceSpec>().get(name.as_str()).await?;
        let class = client
            .resources::<ServiceClassSpec>()
            .get(&service.spec.class)
            .await?;

        let response = edit(client, name.as_str(), |old| {
            Ok(self.apply_to(ServiceSpec {
                class_generation: Some(class.metadata.generation),
                ..existing(old, name.as_str())?.spec
            }))
        });
        follow(client, name, response.await?, options).await
    }
}

/// Prints the progress of a service until its members run its spec, and are ready.
pub(crate) async fn follow(
    client: &Client,
    name: &AppId,
    response: Value,
    options: &FollowOptions,
) -> Result<(), Failure> {
    if awaits_approval(&response) {
        return edit::print::<ServiceSpec>(response, options.output);
    }

    let deadline = Instant::now() + options.timeout;
    let mut unfailed_at = Instant::now();
    let mut printed = String::new();
    loop {
        let service = client.resources::<ServiceSpec>().get(name.as_str()).await?;
        let Some((reason, has_failed)) = pending(&service) else {
            return match options.output {
                Format::Json => output::json(&service),
                Format::Table => output::line(format_args!("services/{name} is ready")),
            };
        };

        let now = Instant::now();
        if !has_failed {
            unfailed_at = now;
        }
        if now > deadline || now > unfailed_at + FAILURE_MIN {
            return Err(
                Failure::failed(format!("services/{name} is not ready: {reason}")).hint(format!(
                    "the platform keeps trying; see `dujiang service status {name}`"
                )),
            );
        }
        if reason != printed && options.output == Format::Table {
            output::line(reason)?;
            reason.clone_into(&mut printed);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// What the service still waits for, and whether that is a failure; `None` once the service is done.
fn pending(service: &Service) -> Option<(&str, bool)> {
    let status = &service.status;
    for kind in [UPDATED, READY, CONFIGURED] {
        let Some(condition) = status
            .conditions
            .iter()
            .find(|condition| condition.kind == kind)
        else {
            return Some(("waiting for the members", false));
        };
        if condition.status != ConditionStatus::True {
            let has_failed = condition.status == ConditionStatus::False && kind != READY;
            return Some((&condition.reason, has_failed));
        }
    }

    let is_outdated = status.observed_generation != service.metadata.generation;
    is_outdated.then_some(("waiting for the members", false))
}
