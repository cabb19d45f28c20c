//! Names the resources that need an operator's decision before a platform can move to the defaults of version 0.3.
//!
//! The preflight checks of an upgrade run in the old version, which does not know the new defaults. These checks
//! therefore run in the places that have the new code: in `dujiang platform upgrade`, in `dujiang version --check-data`,
//! which each old agent runs before it accepts an installed version, and in `dujiang up`.
//!
//! Each open decision is one line: the resource, what would change, and the choices.

mod databases;
mod disks;
mod documents;
mod host;
mod resources;
mod standards;
mod substitutions;

use std::time::Duration;

use dujiang_api::application::ApplicationSpec;
use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::config::ConfigSpec;
use dujiang_api::datacenter::DataCenterSpec;
use dujiang_api::service::ServiceSpec;
use dujiang_api::settings::SettingsSpec;
use dujiang_api::storage::object_store::ObjectStoreSpec;
use dujiang_api::{Document, Kind as _};
use dujiang_client::Client;
use dujiang_iaas::kinds::{
    EnvironmentSpec, ExternalSystemSpec, MachineSpec, PoolSpec, TenantSpec, VolumeSpec,
};
use dujiang_release::release::RegistrySpec;
use dujiang_service::build;
use dujiang_standards::{StandardSpec, WaiverSpec};
use dujiang_types::{Failure, version};
use serde_json::Value;
use tokio::time::timeout;

use crate::context::Context;

/// The first version with the defaults that these checks prepare.
const SAFE_VERSION: [u32; 3] = [0, 3, 0];
/// The kinds that the checks read.
const PLURALS: [&str; 17] = [
    ApplicationSpec::PLURAL,
    BackupRepositorySpec::PLURAL,
    ConfigSpec::PLURAL,
    DataCenterSpec::PLURAL,
    EnvironmentSpec::PLURAL,
    ExternalSystemSpec::PLURAL,
    MachineSpec::PLURAL,
    ObjectStoreSpec::PLURAL,
    PoolSpec::PLURAL,
    RegistrySpec::PLURAL,
    ServiceSpec::PLURAL,
    SettingsSpec::PLURAL,
    StandardSpec::PLURAL,
    TenantSpec::PLURAL,
    VolumeSpec::PLURAL,
    WaiverSpec::PLURAL,
    "waves",
];
/// The time limits of a control host's first request and of its other checks. An agent gives an executable 30 seconds.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
const CHECK_TIMEOUT: Duration = Duration::from_secs(22);

fn is_before_safe_version(version: &str) -> bool {
    version::parse(version).is_ok_and(|version| version < SAFE_VERSION)
}

async fn list(client: &Client) -> Result<Vec<Document>, Failure> {
    let mut resources = Vec::new();
    for plural in PLURALS {
        for item in client.dynamic(plural).list(None).await? {
            let resource = serde_json::from_value(item)
                .map_err(|error| Failure::because(format!("cannot decode the {plural}"), &error))?;
            resources.push(resource);
        }
    }
    Ok(resources)
}

/// The open decisions that a platform has both on servers and on one machine.
async fn examine(client: &Client, resources: &[Document]) -> Result<Vec<String>, Failure> {
    let open = [
        resources::open_decisions(resources),
        disks::failing_backups(resources),
        disks::undeclared_pools(resources),
        databases::row_security(client, resources).await?,
        standards::refused_releases(client, resources).await?,
        substitutions::open_decisions(resources),
    ];
    Ok(open.concat())
}

/// The open decisions of a platform on servers, whose hosts are upgraded one by one.
async fn examine_servers(
    client: &Client,
    resources: &[Document],
    status: &Value,
) -> Result<Vec<String>, Failure> {
    let open = [
        resources::server_decisions(resources),
        databases::unlogged_tables(status),
        disks::scanned_limits(resources, status),
        examine(client, resources).await?,
    ];
    Ok(open.concat())
}

fn refuse(open: &[String]) -> Result<(), Failure> {
    if open.is_empty() {
        return Ok(());
    }
    Err(Failure::rejected(format!(
        "the upgrade needs these decisions:\n  {}",
        open.join("\n  ")
    )))
}

/// Returns the open decisions of a platform that `dujiang up` has started on the data of an earlier version.
pub async fn local_decisions(client: &Client) -> Result<Vec<String>, Failure> {
    let client = client.unscoped();
    examine(&client, &list(&client).await?).await
}

/// Fails with the open decisions of a platform that runs `version`.
pub(crate) fn check_platform(version: &str, context: &Context) -> Result<(), Failure> {
    if !is_before_safe_version(version) {
        return Ok(());
    }

    let client = context.client()?.unscoped();
    context.block_on(async {
        let status = client.get("/v1/status").await?;
        refuse(&examine_servers(&client, &list(&client).await?, &status).await?)
    })
}

/// Fails if this host runs an earlier version, and is not ready for this executable. Until the upgrade has begun, a
/// control host also fails with the platform's open decisions, so that the earlier CLI starts no upgrade either.
pub(crate) fn check_host(context: &Context) -> Result<(), Failure> {
    let data = context.data();
    let selected = std::fs::read_link(data.join("current")).unwrap_or_default();
    let selected = selected.file_name().unwrap_or_default().to_string_lossy();
    if selected == build::current().version || !is_before_safe_version(&selected) {
        return Ok(());
    }

    // Only a control host has a certificate that can list resources.
    let reached = context.local_client().and_then(|client| {
        let status = context.block_on(async {
            let answer = timeout(STATUS_TIMEOUT, client.get::<Value>("/v1/status")).await;
            Ok(answer.map_err(Failure::failed)??)
        })?;
        Ok((client, status))
    });
    let before_upgrade = reached
        .ok()
        .filter(|(_, status)| status["version"]["target"].is_null());
    let Some((client, status)) = before_upgrade else {
        return refuse(&host::exposed_credentials(
            &host::cached_resources(data)?,
            data,
        ));
    };

    let check = async {
        let resources = list(&client).await?;
        let open = [
            examine_servers(&client, &resources, &status).await?,
            host::missing_repositories(&resources),
            host::exposed_credentials(&resources, data),
        ];
        refuse(&open.concat())
    };
    context.block_on(async {
        timeout(CHECK_TIMEOUT, check).await.map_err(|_| {
            Failure::failed("this host has too little time to examine all databases and releases").hint(format!(
                "make the decisions that `dujiang platform upgrade --check` names with the new CLI, and then set the labels \
                 `{}` and `{}` of the settings to \"true\"",
                databases::AS_OWNER_LABEL,
                standards::MOVE_LATER_LABEL
            ))
        })?
    })
}
