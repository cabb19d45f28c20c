//! Fetches the data that the checks of `dujiang doctor` need, and runs the checks. Data that cannot be fetched yields a
//! finding that does not pass.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use dujiang_api::datacenter::DataCenterSpec;
use dujiang_api::settings::SettingsSpec;
use dujiang_api::status::Status;
use dujiang_api::status::diagnosis::{Check, Finding, HostDiagnosis};
use dujiang_client::{Client, Error, Method};
use dujiang_local::data_dir::is_installed_host;
use dujiang_types::error::chain;
use dujiang_types::{Failure, HostId};
use tokio::task::JoinSet;

use super::{alerting, quorum, rules};

/// The default port that `dujiang doctor` expects to be free for the gateway of a new host. It is the gateway's port in
/// `examples/hosts.yaml`.
pub(crate) const GATEWAY_PORT: u16 = 8443;
const HOST: Check = Check("host");
/// How many hosts are examined at the same time. The number is small, because each host flushes its disk for up to a
/// second.
const CONCURRENT_HOSTS: usize = 4;
/// The timeout for one host's diagnosis. It is longer than a control server waits for an agent.
const HOST_TIMEOUT: Duration = Duration::from_secs(10);

/// Examines the local machine for `dujiang doctor`, without a control plane, and returns the findings. Unless the
/// machine is already installed as a host, the ports that a host needs must be free.
pub(crate) async fn examine_machine(data: &Path, gateway_port: u16) -> Vec<Finding> {
    let gateway_port = (!is_installed_host(data)).then_some(gateway_port);
    Box::pin(dujiang_agent::diagnosis::examine_machine(
        data,
        gateway_port,
    ))
    .await
}

/// Examines the platform and all its hosts. `client` is an unscoped API client, or the failure to create one, which is
/// then reported as a finding.
pub(crate) async fn examine_platform(client: Result<&Client, &Failure>) -> Vec<Finding> {
    let client = match client {
        Ok(client) => client,
        Err(failure) => return without_control_plane(failure.message(), failure.hint.as_deref()),
    };
    let status = match client.platform_status().await {
        Ok(status) => status,
        Err(error) => return without_control_plane(&chain(&error), None),
    };

    let mut findings = rules::of_status(&status);

    let data_centers = client.resources::<DataCenterSpec>().list(None).await;
    findings.push(match &data_centers {
        Ok(data_centers) => quorum::check_placement(&status, data_centers),
        Err(error) => unavailable(quorum::PLACEMENT, error),
    });
    findings.push(match client.get::<Vec<_>>("/v1/controllers").await {
        Ok(controllers) => rules::check_controllers(&controllers),
        Err(error) => unavailable(rules::CONTROLLERS, &error),
    });
    let settings = client.resources::<SettingsSpec>().list(None).await;
    findings.push(match &settings {
        Ok(settings) => rules::check_settings(settings.first()),
        Err(error) => unavailable(rules::SETTINGS, error),
    });
    findings.push(match (&data_centers, &settings) {
        (Ok(data_centers), Ok(settings)) => {
            let is_production = settings.iter().any(|settings| settings.spec.production);
            alerting::check_receivers(data_centers, is_production)
        }
        (Err(error), _) | (_, Err(error)) => unavailable(alerting::RECEIVERS, error),
    });
    match client.get("/v1/keys").await {
        Ok(keys) => findings.extend(rules::check_keys(&keys)),
        Err(error) => findings.push(unavailable(rules::KEYS, &error)),
    }
    match client.get("/v1/store/archive").await {
        Ok(archive) => findings.extend(rules::check_archive(&archive)),
        Err(error) => findings.push(unavailable(rules::ARCHIVE, &error)),
    }

    let diagnoses = diagnose_hosts(client, &status).await;
    findings.push(rules::check_postgres_versions(&status, &diagnoses));
    for (host, diagnosis) in diagnoses {
        findings.extend(
            diagnosis
                .findings
                .into_iter()
                .map(|finding| finding.on(host.as_str())),
        );
    }

    findings
}

async fn diagnose_hosts(client: &Client, status: &Status) -> BTreeMap<HostId, HostDiagnosis> {
    let hosts: Vec<HostId> = status.hosts.keys().cloned().collect();

    let mut diagnoses = BTreeMap::new();
    for batch in hosts.chunks(CONCURRENT_HOSTS) {
        let mut requests = JoinSet::new();
        for host in batch {
            requests.spawn(diagnose_host(client.clone(), host.clone()));
        }
        diagnoses.extend(requests.join_all().await);
    }

    diagnoses
}

async fn diagnose_host(client: Client, host: HostId) -> (HostId, HostDiagnosis) {
    let request = client.request(Method::GET, &format!("/v1/hosts/{host}/diagnosis"));
    let result = request.timeout(HOST_TIMEOUT).json().await;

    let diagnosis = result.unwrap_or_else(|error| {
        let finding = if error.status() == Some(409) {
            HOST.not_examined(
                chain(&error),
                "start its agent and open its port 7100, or run `dujiang doctor --local` on it",
            )
        } else {
            unavailable(HOST, &error)
        };

        HostDiagnosis {
            findings: vec![finding],
            ..HostDiagnosis::default()
        }
    });

    (host, diagnosis)
}

fn unavailable(check: Check, error: &Error) -> Finding {
    let remedy = match error.status() {
        Some(401 | 403) => "run this as an operator, administrator or auditor of the platform",
        _ => "repair the control plane, and try again",
    };

    check.not_examined(chain(error), remedy)
}

fn without_control_plane(cause: &str, hint: Option<&str>) -> Vec<Finding> {
    let remedy = hint.unwrap_or(
        "check --control, your credentials and your clock; then follow the runbook NoLeader",
    );

    vec![
        rules::CONTROL_PLANE.failed(cause, remedy),
        HOST.not_examined(
            "all other checks need the control plane",
            "run `dujiang doctor --local` on each host",
        ),
    ]
}
