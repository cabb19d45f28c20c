//! Compiles the flow policy into each application's status, from which gateways and hosts get it, and checks that they have.

use async_trait::async_trait;
use dujiang_api::Kind as _;
use dujiang_api::isolation::Isolation;
use dujiang_api::platform::{Application, ApplicationSpec};
use dujiang_api::validation::join;
use dujiang_apiserver::error::{ApiError, ApiResult};
use dujiang_cache::{Record, ResourceCache};
use dujiang_cluster::Cluster;
use dujiang_cluster::controller::{Action, Controller, Event, Queue, SINGLETON};
use dujiang_iaas::Inventory;
use dujiang_iaas::application_flows::{self, application_at, compile};
use dujiang_iaas::flow::{self, FlowVerdict};
use dujiang_iaas::kinds::{
    Endpoint, EnvironmentSpec, ExternalSystemSpec, FlowRuleSpec, MachineSpec, Protocol,
};

/// The kinds without which the policy allows nothing.
const POLICY_KINDS: [&str; 2] = [FlowRuleSpec::PLURAL, ExternalSystemSpec::PLURAL];
/// The other kinds that a rule can name.
const ENDPOINT_KINDS: [&str; 3] = [
    EnvironmentSpec::PLURAL,
    MachineSpec::PLURAL,
    ApplicationSpec::PLURAL,
];

/// Its only key is [`SINGLETON`], because one rule can concern the applications of two environments.
pub(crate) struct FlowCompiler;

#[async_trait]
impl Controller for FlowCompiler {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        // Of an application only the existence matters, and not its frequent changes of status.
        let [before, after] = [
            event.previous::<ApplicationSpec>(),
            event.written::<ApplicationSpec>(),
        ]
        .map(|version| {
            version.map(|application| {
                (
                    &application.metadata.uid,
                    application.metadata.deleted_at,
                    &application.status.flows,
                )
            })
        });
        let changes_endpoint =
            before != after || event.affects(&[EnvironmentSpec::PLURAL, MachineSpec::PLURAL]);

        if event.affects(&POLICY_KINDS) || (changes_endpoint && has_policy(&cluster.cache())) {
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

/// The applications whose flows have changed, with the new ones.
fn outdated_applications(cache: &ResourceCache) -> Vec<Application> {
    let mut inventory = Inventory::default();
    for plural in POLICY_KINDS.iter().chain(&ENDPOINT_KINDS) {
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
            outdated.push(application);
        }
    }

    outdated
}

/// Decides on a connection between any two endpoints.
pub(crate) fn check(
    cluster: &Cluster,
    inventory: &Inventory,
    from: &Endpoint,
    to: &Endpoint,
    protocol: Protocol,
    port: u16,
) -> ApiResult<FlowVerdict> {
    let caller = application_at(inventory, from);
    let callee = application_at(inventory, to);
    if caller.is_none() && callee.is_none() {
        return flow::check(inventory, from, to, protocol, port).map_err(ApiError);
    }

    let call = caller.zip(callee);
    let grant = call.and_then(|(caller, callee)| describe_grant(cluster, caller, callee));
    let mut verdict =
        application_flows::check(inventory, from, to, protocol, port, grant).map_err(ApiError)?;

    let mut applications = caller.into_iter().chain(callee);
    verdict.enforced = applications.all(|application| is_enforced(cluster, inventory, application))
        && call.is_none_or(|(caller, _)| has_current_routes(cluster, caller));
    Ok(verdict)
}

/// What the gateways' routing table lets one application call of another.
fn describe_grant(cluster: &Cluster, caller: &Application, callee: &Application) -> Option<String> {
    if caller.id() == callee.id() {
        return Some("an application may call itself".to_owned());
    }

    let tables = cluster.routing_tables();
    let table = tables.borrow();
    let (_, route) = table
        .applications
        .iter()
        .find(|(id, _)| id.as_str() == callee.id())?;
    let prefixes: Vec<&String> = route
        .grants
        .iter()
        .filter(|grant| grant.caller == caller.id() && grant.key_sha256.is_none())
        .flat_map(|grant| &grant.prefixes)
        .collect();

    (!prefixes.is_empty()).then(|| {
        format!(
            "a subscription or an entry in `services` allows calls to {}",
            join(prefixes)
        )
    })
}

/// A call is authorized by the gateway of the caller's host.
fn has_current_routes(cluster: &Cluster, caller: &Application) -> bool {
    let version = cluster.routing_version();
    let observed = cluster.observed();

    caller.status.placement.keys().all(|host| {
        observed
            .gateways
            .get(host)
            .is_some_and(|seen| seen.report.table >= version)
    })
}

/// Whether every instance has reported a sandbox with the current rules.
fn is_enforced(cluster: &Cluster, inventory: &Inventory, application: &Application) -> bool {
    let flows = compile(inventory, application);
    let hosts = &application.status.placement;
    if flows != application.status.flows || !hosts.keys().all(|host| cluster.is_reporting(host)) {
        return false;
    }

    let expected = Isolation::Enforced {
        egress: flows.egress,
    };
    let is_own = |name: &str| {
        name.rsplit_once('-')
            .is_some_and(|(id, _)| id == application.id())
    };
    let observed = cluster.observed();
    let instances: Vec<_> = hosts
        .keys()
        .filter_map(|host| observed.agents.get(host))
        .flat_map(|seen| &seen.report.instances)
        .filter(|(name, instance)| is_own(name) && instance.revision > 0 && !instance.waiting)
        .collect();

    !instances.is_empty()
        && instances
            .iter()
            .all(|(_, instance)| instance.isolation.as_ref() == Some(&expected))
}
