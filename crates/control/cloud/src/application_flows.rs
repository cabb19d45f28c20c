//! Compiles the flow policy into each application's status, from which gateways and hosts get it.

use std::sync::Arc;

use dujiang_api::Kind as _;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::host::HostSpec;
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::{Record, ResourceCache};
use dujiang_control_core::controller::{Action, Controller, Event, Queue, SINGLETON};
use dujiang_control_core::error::ApiResult;
use dujiang_iaas::Inventory;
use dujiang_iaas::application_flows::compile;
use dujiang_iaas::kinds::{
    EnvironmentSpec, ExternalSystemSpec, FloatingAddressSpec, FlowRuleSpec, LoadBalancerSpec,
    MachineSpec, NetworkSpec, PoolSpec,
};

/// The kinds that can allow a flow. If no resource of these kinds exists, the flow policy allows nothing.
const POLICY_KINDS: [&str; 4] = [
    FlowRuleSpec::PLURAL,
    ExternalSystemSpec::PLURAL,
    FloatingAddressSpec::PLURAL,
    LoadBalancerSpec::PLURAL,
];
/// The kinds, besides applications and `POLICY_KINDS`, that determine the source and destination of a flow rule.
const ENDPOINT_KINDS: [&str; 5] = [
    EnvironmentSpec::PLURAL,
    MachineSpec::PLURAL,
    NetworkSpec::PLURAL,
    PoolSpec::PLURAL,
    HostSpec::PLURAL,
];

/// The controller that writes each application's allowed flows into its status. Its only queue key is [`SINGLETON`],
/// because one rule can concern the applications of two environments.
pub(crate) struct FlowCompiler;

impl Controller for FlowCompiler {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        // Most of an application's frequent changes of status do not matter.
        let [before, after] = [
            event.previous::<ApplicationSpec>(),
            event.written::<ApplicationSpec>(),
        ]
        .map(|version| {
            version.map(|application| {
                (
                    &application.metadata.uid,
                    application.metadata.deleted_at,
                    application.metadata.generation,
                    &application.status.placement,
                    &application.status.flows,
                )
            })
        });
        let changes_endpoint = before != after || event.affects(&ENDPOINT_KINDS);

        if event.affects(&POLICY_KINDS)
            || (changes_endpoint && has_policy(&cluster.unguarded_snapshot()))
        {
            queue.add(SINGLETON);
        }
    }

    async fn reconcile(&self, cluster: &Cluster, _: &str) -> ApiResult<Action> {
        // A stale cache could hide this controller's own last write, and so keep a revoked flow open.
        let cache = cluster.cache.linearizable().await?;

        let mut result = Ok(Action::Done);
        for application in outdated_applications(&cache) {
            if let Err(error) = cluster.save::<ApplicationSpec>(application).await {
                result = Err(error);
            }
        }

        result
    }
}

fn has_policy(cache: &ResourceCache) -> bool {
    POLICY_KINDS
        .iter()
        .any(|plural| cache.documents(plural).next().is_some())
}

/// Returns the applications whose compiled flows differ from their stored status, with `status.flows` already updated.
fn outdated_applications(cache: &ResourceCache) -> Vec<Application> {
    let mut inventory = Inventory::default();
    for plural in POLICY_KINDS
        .iter()
        .chain(&ENDPOINT_KINDS)
        .chain(&[ApplicationSpec::PLURAL])
    {
        for resource in cache
            .records(&format!("{plural}/"))
            .filter_map(Record::decoded)
        {
            inventory.share(resource);
        }
    }

    let mut outdated = Vec::new();
    for application in cache.list::<ApplicationSpec>() {
        let flows = compile(&inventory, application);
        if flows != application.status.flows {
            let mut application = application.clone();
            application.status.flows = flows;
            // The next application must not get the same ports.
            inventory.applications.insert(Arc::new(application.clone()));
            outdated.push(application);
        }
    }

    outdated
}
