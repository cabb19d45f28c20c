//! Replaces every control host by one at a new address, and operates the platform from a host without keys.

use std::time::Duration;

use dujiang_api::host::Host;
use dujiang_api::status::Status;
use dujiang_client::Client;
use dujiang_drill::health::ClientExt as _;
use dujiang_local::processes::{self, Kind};
use dujiang_pki::{AllowedPeers, Bundle, Identity, http_client};
use dujiang_platform::cluster::{Cluster, DATA_CENTERS};
use dujiang_types::HostId;
use tokio::process::Child;
use tokio::time::{Instant, sleep};

use super::hosts::install;
use super::support::dc;

/// The timeout for each wait, which allows for a leader election.
const TIMEOUT: Duration = Duration::from_secs(45);
const WORKER: &str = "worker";

/// An operator who knows only the control servers that one data directory lists.
struct Operator<'a> {
    platform: &'a Cluster,
    machine: &'a Cluster,
}

impl Operator<'_> {
    fn client(&self) -> Client {
        let identity = self.platform.data().join("operator.pem");
        dujiang_hooks::connect(self.machine.data(), Some(&identity)).unwrap()
    }

    async fn run(&self, line: &str) {
        let identity = format!("--identity={}/operator.pem", self.platform.data().display());
        let args: Vec<&str> = line.split(' ').chain([identity.as_str()]).collect();
        self.machine.dujiang(&args).await.unwrap();
    }

    /// Adds a host to the data center at `index`, and joins the host to the platform. Returns the host's machine and
    /// its agent process.
    async fn add(&self, name: &str, index: u8, is_control: bool) -> (Cluster, Child) {
        let dc = DATA_CENTERS[usize::from(index)];
        let first = self.platform.host(index);
        let options = if is_control {
            format!("--address {first}1 --control-host")
        } else {
            format!("--address {first}5")
        };
        self.run(&format!("host add {name} --dc {dc} {options}"))
            .await;

        let machine = self.platform.another_machine().unwrap();
        let token = machine.data().with_file_name("token").display().to_string();
        self.run(&format!("token create --host {name} --out {token}"))
            .await;

        let control = self.client().endpoints().join(",");
        let agent = install(&machine, &["join", &token, "--control", &control]).await;
        (machine, agent)
    }

    /// Waits until the worker's agent, gateway and collector all accept `identity`, or all refuse that identity.
    async fn wait_for_access(&self, identity: &Identity, is_accepted: bool) {
        let worker: Host = self
            .client()
            .get(&format!("/v1/hosts/{WORKER}"))
            .await
            .unwrap();
        let spec = worker.spec;
        let http = http_client(identity, AllowedPeers::any())
            .unwrap()
            .build()
            .unwrap();

        let deadline = Instant::now() + TIMEOUT;
        for address in [
            spec.agent_address(),
            spec.gateway_admin_address(),
            spec.telemetry_address(),
        ] {
            loop {
                let response = http.get(format!("https://{address}/metrics")).send().await;
                let is_done = match &response {
                    Ok(_) => is_accepted,
                    Err(error) => {
                        !is_accepted && format!("{error:?}").contains("CertificateRevoked")
                    }
                };
                if is_done {
                    break;
                }

                assert!(Instant::now() < deadline, "{address}: {response:?}");
                sleep(Duration::from_millis(100)).await;
            }
        }
    }

    async fn wait_for(&self, goal: &str, is_met: impl Fn(&Status) -> bool) {
        let unmet = |status: &Status| (!is_met(status)).then(|| format!("{goal}: {status:#?}"));
        self.client().wait_for(TIMEOUT, unmet).await.unwrap();
    }
}

fn worker_reports(status: &Status) -> bool {
    let worker = status.hosts.get(&HostId::new(WORKER).unwrap());
    worker.is_some_and(|view| view.reporting) && status.gateways[&dc(2)].reporting
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn hosts_follow_control_hosts_to_new_addresses() {
    let platform = Cluster::prepare().unwrap().without_applications().unwrap();
    let manifest = platform.manifest().display().to_string();
    platform
        .dujiang(&["up", "--detach", "--ha", "-f", &manifest])
        .await
        .unwrap();

    let local = Operator {
        platform: &platform,
        machine: &platform,
    };
    let (worker, _worker_agent) = local.add(WORKER, 2, false).await;
    let (sleeper, _killed_agent) = local.add("sleeper", 1, false).await;
    processes::kill_all(sleeper.data(), None).unwrap();

    let operator = Operator {
        platform: &platform,
        machine: &worker,
    };
    let gateways = || worker.processes(&Kind::Gateway, None).unwrap();
    operator
        .wait_for("the worker's gateway", |_| gateways().len() == 1)
        .await;
    let original = gateways();

    let mut replacements = Vec::new();
    for index in 0..3_u8 {
        let old = dc(index.into());
        operator.run(&format!("host drain {old}")).await;
        let file = platform
            .data()
            .join(format!("dc/{old}/identity/telemetry.pem"));
        let stolen = Identity::from_bundle(&Bundle::read(&file).unwrap()).unwrap();
        operator.wait_for_access(&stolen, true).await;
        operator.run(&format!("host remove {old}")).await;
        platform.set_power(&old, false).unwrap();
        processes::kill_all(platform.data(), Some(&old)).unwrap();

        let has_other_leader =
            |status: &Status| !status.leader.is_empty() && status.leader != old.as_str();
        operator.wait_for("another leader", has_other_leader).await;

        // In the last round only new servers are left, and the worker has the only gateway of its data center.
        operator
            .wait_for("the worker's reports", worker_reports)
            .await;
        operator.wait_for_access(&stolen, false).await;
        replacements.push(operator.add(&format!("{old}-new"), index, true).await);
    }

    assert_eq!(gateways(), original, "the gateway was not restarted");

    // The command returns once the agent reports.
    install(
        &sleeper,
        &["join", "--control", &operator.client().endpoint()],
    )
    .await;
}
