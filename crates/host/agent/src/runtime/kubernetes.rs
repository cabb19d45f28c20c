//! The runtime for applications that have an image.

use std::collections::BTreeMap;

use dujiang_api::report::InstanceReport;
use dujiang_kubernetes::{DesiredState, KubernetesRuntime, Workload};

use super::{HostView, Runtime};

#[derive(Debug)]
pub(crate) struct Pods {
    client: reqwest::Client,
    /// `None` while the data center has no cluster.
    runtime: Option<KubernetesRuntime>,
}

impl Pods {
    pub(crate) fn new(client: reqwest::Client) -> Self {
        Self {
            client,
            runtime: None,
        }
    }
}

impl Runtime for Pods {
    async fn apply(&mut self, view: &HostView<'_>, workloads: Vec<Workload>) {
        let HostView {
            options, resources, ..
        } = view;
        let Some(cluster) = view.dc.kubernetes.clone() else {
            return self.stop().await;
        };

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
        self.runtime
            .as_ref()
            .map(KubernetesRuntime::report)
            .unwrap_or_default()
    }

    async fn stop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.stop().await;
        }
    }
}
