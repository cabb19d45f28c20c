//! The Kubernetes runtime: runs the instances of applications that have a container image as Pods.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use dujiang_api::application::process::ProcessType;
use dujiang_api::protocol::report::{Dependency, InstanceReport};
use dujiang_kubernetes::{CommandPod, DesiredState, KubernetesRuntime, SingletonProcess, Workload};
use dujiang_types::isolation::Isolation;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::command_numbers::CommandNumbers;
use super::commands::{Preparation, Preparations};
use super::pod_leases::Lender;
use super::runtime::Runtime;
use super::stateful::singleton_obstacle;
use super::workloads::HostView;

const NO_NETWORK_POLICY: &str =
    "the data center does not declare `kubernetes.enforces_network_policy`";

#[derive(Debug)]
pub(crate) struct Pods {
    client: reqwest::Client,
    /// The connection to the data center's Kubernetes cluster; `None` while the data center has no cluster.
    runtime: Option<KubernetesRuntime>,
    commands: Preparations,
    command_numbers: CommandNumbers,
    /// The isolation that is reported for every Pod, which depends on whether the cluster enforces network policies.
    isolation: Option<Isolation>,
    /// The reports of the instances that must have no Pod: singletons whose turn has not come, and all instances in
    /// production if the cluster does not enforce network policies.
    refused: BTreeMap<String, InstanceReport>,
    /// The singletons that should run now.
    singletons: watch::Sender<BTreeSet<SingletonProcess>>,
    /// The task that lends the host's leases to Pods.
    lender: JoinSet<()>,
}

impl Pods {
    pub(crate) fn new(client: reqwest::Client) -> Self {
        Self {
            client,
            runtime: None,
            commands: Preparations::new(),
            command_numbers: CommandNumbers::default(),
            isolation: None,
            refused: BTreeMap::new(),
            singletons: watch::Sender::default(),
            lender: JoinSet::new(),
        }
    }

    /// Reports the instances of a workload as waiting for `dependency`, with the `failure` of that dependency.
    fn refuse(&mut self, workload: &Workload, dependency: Dependency, failure: Option<String>) {
        let no_pod = (Ipv4Addr::UNSPECIFIED, 0).into();
        let report = InstanceReport {
            failure,
            ..InstanceReport::waiting_for(dependency, no_pod, workload.set.revision)
        };

        for name in workload.instance_names() {
            self.refused.insert(name, report.clone());
        }
    }

    fn prepare_command(
        &mut self,
        view: &HostView<'_>,
        state: &DesiredState,
        workload: Workload,
    ) -> Preparation {
        let number = self
            .command_numbers
            .of(view, &workload, workload.waits_for.is_none());
        match (workload.waits_for, number) {
            (Some(dependency), _) => Preparation::Waiting(dependency),
            (None, Ok(number)) => {
                Preparation::Pod(Box::new(CommandPod::new(state, workload, number)))
            }
            (None, Err(_)) => Preparation::Queued,
        }
    }

    fn start(&mut self, view: &HostView<'_>, state: DesiredState) {
        let data = view.options.dir();
        let runtime = KubernetesRuntime::start(state, self.client.clone(), data.join("log"));
        let lender = Lender {
            identity: view.options.identity.clone(),
            data,
            wanted: self.singletons.subscribe(),
        };

        self.lender = JoinSet::new();
        self.lender.spawn(lender.run(runtime.singleton_pods()));
        self.runtime = Some(runtime);
    }

    /// Whether the Kubernetes cluster has the current credentials of all of this host's Pods. Also true if the data
    /// center has no cluster.
    pub(crate) fn is_applied(&self) -> bool {
        self.runtime
            .as_ref()
            .is_none_or(KubernetesRuntime::is_applied)
    }
}

impl Runtime for Pods {
    async fn apply(&mut self, view: &HostView<'_>, mut workloads: Vec<Workload>) {
        let HostView {
            options, resources, ..
        } = view;
        self.refused.clear();
        self.commands.clear();
        self.command_numbers.begin_pass();
        let Some(cluster) = view.dc.kubernetes.clone() else {
            return self.stop().await;
        };

        self.isolation = Some(if cluster.enforces_network_policy {
            Isolation::Delegated
        } else {
            Isolation::NotEnforced {
                reason: NO_NETWORK_POLICY.to_owned(),
            }
        });
        if resources.platform.is_production && !cluster.enforces_network_policy {
            let refusal = format!("production requires isolation, but {NO_NETWORK_POLICY}");
            for workload in workloads.drain(..) {
                if workload.process_type == ProcessType::Command {
                    self.commands.insert(
                        workload.process.clone(),
                        Preparation::Refused(refusal.clone()),
                    );
                }

                self.refuse(&workload, Dependency::Sandbox, Some(refusal.clone()));
            }
        }

        let mut state = DesiredState {
            cluster,
            platform: options.identity.name().platform().clone(),
            host: options.host.clone(),
            networks: resources
                .data_centers
                .values()
                .map(|dc| dc.spec.network)
                .collect(),
            quotas: resources.pod_quotas.clone(),
            tombstones: resources.platform.purged_units.clone(),
            workloads: Vec::new(),
        };

        for workload in workloads {
            if workload.process_type == ProcessType::Command {
                let task = workload.process.clone();
                let preparation = self.prepare_command(view, &state, workload);
                self.commands.insert(task, preparation);
            } else if workload.template.singleton
                && let Some(dependency) = singleton_obstacle(view, &workload)
            {
                self.refuse(&workload, dependency, None);
            } else if !workload.numbers.is_empty() {
                state.workloads.push(workload);
            }
        }

        let singletons = state.workloads.iter().filter_map(Workload::singleton);
        self.singletons.send_replace(singletons.collect());
        match &self.runtime {
            Some(runtime) => runtime.update(&state),
            None => self.start(view, state),
        }
    }

    fn report(&self) -> BTreeMap<String, InstanceReport> {
        let mut reports = self
            .runtime
            .as_ref()
            .map_or_default(KubernetesRuntime::report);
        for report in reports.values_mut() {
            report.isolation.clone_from(&self.isolation);
        }

        reports.extend(self.refused.clone());
        reports
    }

    fn commands(&self) -> Preparations {
        self.commands.clone()
    }

    async fn stop(&mut self) {
        self.singletons.send_replace(BTreeSet::new());
        if let Some(runtime) = self.runtime.take() {
            runtime.stop().await;
        }
    }
}
