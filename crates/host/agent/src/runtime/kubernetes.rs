//! The runtime for applications that have an image.

use std::collections::BTreeMap;

use dujiang_api::isolation::Isolation;
use dujiang_api::report::{Dependency, InstanceReport};
use dujiang_kubernetes::{DesiredState, KubernetesRuntime, Workload};

use super::{HostView, Runtime};

const NO_NETWORK_POLICY: &str =
    "the data center does not declare `kubernetes.enforces_network_policy`";

#[derive(Debug)]
pub(crate) struct Pods {
    client: reqwest::Client,
    /// `None` while the data center has no cluster.
    runtime: Option<KubernetesRuntime>,
    /// That of every Pod.
    isolation: Option<Isolation>,
    /// The instances that production does not run.
    refused: BTreeMap<String, InstanceReport>,
}

impl Pods {
    pub(crate) fn new(client: reqwest::Client) -> Self {
        Self {
            client,
            runtime: None,
            isolation: None,
            refused: BTreeMap::new(),
        }
    }
}

impl Runtime for Pods {
    async fn apply(&mut self, view: &HostView<'_>, mut workloads: Vec<Workload>) {
        let HostView {
            options, resources, ..
        } = view;
        self.refused.clear();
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
            for workload in workloads.drain(..) {
                let mut report = InstanceReport::waiting_for(
                    Dependency::Sandbox,
                    view.host.socket(0),
                    workload.set.revision,
                );
                report.failure = Some(format!(
                    "production requires isolation, but {NO_NETWORK_POLICY}"
                ));

                for number in workload.set.numbers(workload.application.spec.instances) {
                    self.refused
                        .insert(format!("{}-{number}", workload.name), report.clone());
                }
            }
        }

        let state = DesiredState {
            cluster,
            platform: options.identity.name().platform().clone(),
            host: options.host.clone(),
            networks: resources
                .data_centers
                .values()
                .map(|dc| dc.spec.network)
                .collect(),
            quotas: resources.pod_quotas.clone(),
            workloads,
        };

        match &self.runtime {
            Some(runtime) => runtime.update(&state),
            None => {
                self.runtime = Some(KubernetesRuntime::start(
                    state,
                    self.client.clone(),
                    options.dir().join("log"),
                ));
            }
        }
    }

    fn report(&self) -> BTreeMap<String, InstanceReport> {
        let mut reports = self
            .runtime
            .as_ref()
            .map(KubernetesRuntime::report)
            .unwrap_or_default();
        for report in reports.values_mut() {
            report.isolation.clone_from(&self.isolation);
        }

        reports.extend(self.refused.clone());
        reports
    }

    async fn stop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.stop().await;
        }
    }
}
