//! Collects the reports about the gateways and instances through which a unit's requests pass.

use dujiang_api::Kind as _;
use dujiang_api::application::route::KeySource;
use dujiang_api::application::workload::Workload;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::protocol::AgentReport;
use dujiang_api::protocol::report::InstanceReport;
use dujiang_api::unit::{Unit, UnitSpec};
use dujiang_types::{HostId, UnitId};
use dujiang_unit::Timing;
use dujiang_unit::path::{HostPath, PartState, RequestPath};

use super::observed::Observed;
use super::state::Cluster;
use crate::cache::ResourceCache;

/// Collects the health of what a unit's requests pass through, for the unit's verdict: the gateway, instances and cache
/// on each replica's host, and the recent responses. The result is empty for a unit that receives no requests, such as
/// the target of an upgrade.
pub(crate) fn request_path(
    cluster: &Cluster,
    cache: &ResourceCache,
    observed: &Observed,
    id: &UnitId,
    unit: &Unit,
) -> RequestPath {
    if unit.spec.slots.is_empty() {
        return RequestPath::default();
    }
    let Some(application) = cache.applications.get(&unit.spec.application) else {
        return RequestPath::default();
    };

    let fresh_ms = Timing::of(unit.status.timing).fresh_ms;
    let fresh_report = |host: &HostId| {
        let seen = observed.agents.get(host)?;
        (cluster.age_ms(seen.at) <= fresh_ms).then_some(&seen.report)
    };
    let hosts = unit.status.placement.iter().filter_map(|(dc, placement)| {
        Some((
            dc.clone(),
            host_path(application, &placement.host, &fresh_report)?,
        ))
    });

    let (responses, shedding, writes) = observed.responses.get(id).copied().unwrap_or_default();
    RequestPath {
        hosts: hosts.collect(),
        is_active_active: is_active_active(cache, application),
        holds_statements: application.spec.workload().connector().holds_statements(),
        responses,
        shedding,
        writes,
    }
}

/// Returns the state of the gateway, instances and cache through which an application's requests pass on one host.
/// `None` until the host's agent has started to supervise its gateway.
fn host_path<'a>(
    application: &Application,
    host: &HostId,
    fresh_report: &dyn Fn(&HostId) -> Option<&'a AgentReport>,
) -> Option<HostPath> {
    let report = fresh_report(host)?;
    let gateway = report.instances.get("gateway")?;
    let cache = report.instances.get(&format!("{}-cache", application.id()));

    let serving = application.routed_set(&report.dc);
    let template = application.status.template(serving.revision);
    let command = template.map_or(&application.spec.command, |template| &template.command);

    // An application that is suspended, or has only workers, is meant to have no web instance.
    let instances = if command.is_empty() || !application.is_active() {
        PartState::Ready
    } else if template.is_none_or(|template| !template.singleton) {
        PartState::of(web_instances(application, host, report))
    } else {
        // Requests reach an instance on another host through that host's gateway.
        let hosts = application.status.placement.keys();
        let reachable = hosts
            .filter_map(|other| Some((other, fresh_report(other)?)))
            .filter(|(_, report)| {
                report
                    .instances
                    .get("gateway")
                    .is_some_and(|gateway| gateway.ready)
            });
        PartState::of(
            reachable.flat_map(|(other, report)| web_instances(application, other, report)),
        )
    };

    Some(HostPath {
        gateway: PartState::of([gateway]),
        instances,
        cache: cache.map_or(PartState::Ready, |cache| PartState::of([cache])),
        revision: serving.revision,
    })
}

/// The reports of the web instances on `host` to which gateways send the application's requests.
fn web_instances<'a>(
    application: &Application,
    host: &HostId,
    report: &'a AgentReport,
) -> Vec<&'a InstanceReport> {
    let numbers = application.web_numbers(host, application.routed_set(&report.dc));
    numbers
        .filter_map(|number| {
            report
                .instances
                .get(&format!("{}-{number}", application.id()))
        })
        .collect()
}

/// Whether gateways send all of the application's requests to the nearest instance, as `CompiledApplication::is_active_active`
/// decides for each path.
fn is_active_active(cache: &ResourceCache, application: &Application) -> bool {
    let spec = &application.spec;
    let has_local_cache = spec.cache.is_some_and(|cache| !cache.is_durable());
    if spec.workload() == Workload::Sdk
        || has_local_cache
        || spec.routes.iter().any(|rule| rule.key != KeySource::None)
    {
        return false;
    }

    let key = ApplicationSpec::key(application.id());
    let units = cache.referring::<UnitSpec>(&key);
    units.filter(|unit| !unit.spec.slots.is_empty()).count() == 1
}
