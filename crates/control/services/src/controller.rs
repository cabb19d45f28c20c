//! The controller of services: derives each service's application and parameters, and publishes the service's status.

use std::time::Duration;

use dujiang_api::application::instances::UPDATED;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::config::ConfigSpec;
use dujiang_api::resource::finalizers::FINAL_BACKUP_FINALIZER;
use dujiang_api::service::{
    CONFIGURED, READY, REPLICATED, Service, ServiceClassSpec, ServiceSpec, ServiceStatus,
};
use dujiang_api::storage::cache::DurableCacheSpec;
use dujiang_api::{ConditionStatus, Kind as _};
use dujiang_control_core::cache::transaction;
use dujiang_control_core::conditions::{find, is_met, renewed};
use dujiang_control_core::controller::{Action, Controller, Event, Queue, SINGLETON};
use dujiang_control_core::deletion::awaits_final_backup;
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::{Cluster, admission};
use serde_json::json;

use crate::conditions::{self, Verdict};
use crate::final_backup;
use crate::observation::{is_configured, observe};

/// How often the members' reports are examined.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const METRICS_INTERVAL: Duration = Duration::from_secs(5);

/// The controller of services. Its queue keys are service ids, and [`SINGLETON`] for the metrics.
pub(crate) struct Services;

impl Controller for Services {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            queue.add(SINGLETON);
            let cache = cluster.unguarded_snapshot();
            queue.add_all(cache.list::<ServiceSpec>().map(Service::id));
        }
        queue.add_all(event.changed::<ServiceSpec>());
    }

    async fn reconcile(&self, cluster: &Cluster, id: &str) -> ApiResult<Action> {
        if id == SINGLETON {
            export_metrics(cluster);
            return Ok(Action::RequeueAfter(METRICS_INTERVAL));
        }

        let cache = cluster.unguarded_snapshot();
        let Some(stored) = cache.get::<ServiceSpec>(id) else {
            return Ok(Action::Done);
        };
        let Some(class) = cache.get::<ServiceClassSpec>(&stored.spec.class) else {
            return Ok(Action::RequeueAfter(CHECK_INTERVAL));
        };
        let application = cache.get::<ApplicationSpec>(id);

        let mut service = stored.clone();
        if stored.metadata.deleted_at.is_none() && !is_derived(stored, application) {
            // After an undeletion or a refusal by the quota, the class may have changed since the spec was written.
            service.spec.class_generation = Some(class.metadata.generation);
            if service.spec != stored.spec {
                cluster.save(service).await?;
                return Ok(Action::RequeueAfter(CHECK_INTERVAL));
            }
        }

        let action = if awaits_final_backup(&stored.metadata) {
            if final_backup::advance(cluster, stored, application).await? {
                service.metadata.finalizers.remove(FINAL_BACKUP_FINALIZER);
            }
            service.status = stopped(stored, cluster);
            Action::RequeueAfter(CHECK_INTERVAL)
        } else if stored.metadata.deleted_at.is_some() {
            suspend(cluster, application).await?;
            service.status = stopped(stored, cluster);
            Action::Done
        } else {
            let failure = match derive(cluster, stored, &class.spec, application).await {
                Err(error) if error.is_transient() => return Err(error),
                result => result.err().map(|error| error.0.detail),
            };
            service.status = status(cluster, stored, &class.spec, application, failure);
            Action::RequeueAfter(CHECK_INTERVAL)
        };

        if service != *stored {
            cluster.save(service).await?;
        }
        Ok(action)
    }
}

/// Stops the members of a deleted service, whose volumes stay until the retention period ends.
async fn suspend(cluster: &Cluster, application: Option<&Application>) -> ApiResult<()> {
    let Some(mut application) = application
        .filter(|application| application.is_active())
        .cloned()
    else {
        return Ok(());
    };

    // Admission refuses every change of a deleted resource's parts.
    application.spec.suspended = true;
    application.metadata.generation += 1;
    cluster.save(application).await.map(drop)
}

/// Whether `application` is running, and was derived from the service's current generation.
fn is_derived(service: &Service, application: Option<&Application>) -> bool {
    application.is_some_and(|application| {
        application.is_active()
            && application.spec.service_generation == Some(service.metadata.generation)
    })
}

/// Writes the application and the parameters of the service's current generation. Both pass admission, so that the
/// quota and the standards apply.
async fn derive(
    cluster: &Cluster,
    service: &Service,
    class: &ServiceClassSpec,
    application: Option<&Application>,
) -> ApiResult<()> {
    let generation = service.metadata.generation;
    let put = |plural: &'static str, spec| async move {
        let input = &json!({"metadata": {"scope": service.scope()}, "spec": spec});
        transaction(|| async {
            let txn = admission::prepare(cluster, plural, service.id(), input).await?;
            cluster.commit(txn).await.map(drop)
        })
        .await
    };

    if !is_derived(service, application) {
        put(
            ApplicationSpec::PLURAL,
            service.spec.application(generation, class),
        )
        .await?;
    }

    // The members' scripts may be older than the class, so the parameters follow the class only with a new generation.
    let cache = cluster.unguarded_snapshot();
    let stored = cache.get::<ConfigSpec>(service.id());
    let values = service.spec.effective_parameters(class);
    let is_outdated = stored.is_none_or(|stored| {
        service.status.observed_generation != generation && stored.spec.values != values
    });
    if is_outdated {
        put(ConfigSpec::PLURAL, json!({"values": values})).await?;
    }
    Ok(())
}

fn stopped(service: &Service, cluster: &Cluster) -> ServiceStatus {
    let reason = if awaits_final_backup(&service.metadata) {
        "the service is deleted, and stops after its final backup; `dujiang undelete` restores it"
    } else {
        "the service is deleted; `dujiang undelete` restores it"
    };
    let verdict = (ConditionStatus::False, reason.to_owned());

    ServiceStatus {
        conditions: vec![renewed(
            &service.status.conditions,
            READY,
            verdict,
            cluster.now(),
        )],
        members: Vec::new(),
        ..service.status.clone()
    }
}

/// Computes a service's status. `failure` is the reason why its application or its parameters could not be written.
fn status(
    cluster: &Cluster,
    service: &Service,
    class: &ServiceClassSpec,
    application: Option<&Application>,
    failure: Option<String>,
) -> ServiceStatus {
    let observed = application.map_or_default(|application| observe(cluster, application));
    let members: Vec<_> = observed.iter().map(conditions::describe).collect();
    let set = application.and_then(|application| application.status.members.as_ref());
    let single_writer = application
        .and_then(|application| application.spec.members.as_ref())
        .is_some_and(|spec| spec.single_writer);

    let ready = match &failure {
        Some(failure) if application.is_none() => (ConditionStatus::False, failure.clone()),
        _ => conditions::ready(
            &members,
            single_writer,
            set.is_some_and(|set| set.is_initialized),
        ),
    };
    let survivor = set.and_then(|set| Some(set.recovery?.survivor));
    let resources = cluster.unguarded_snapshot();
    let cache = resources.get::<DurableCacheSpec>(service.id());
    let ready = match cache {
        Some(_) => ready,
        None => conditions::require_majority(ready, &members, survivor),
    };
    let replicated = if members.is_empty() {
        ready.clone()
    } else {
        let of_members = conditions::replicated(&members, &class.loss);
        conditions::require_cache_replicas(of_members, cache.map(|cache| &cache.status))
    };

    // The snapshot of this pass may precede the parameters that this pass has written.
    let is_observed = service.status.observed_generation == service.metadata.generation;
    let configured =
        match application.map(|application| is_configured(cluster, application, &observed)) {
            Some(Err(error)) if is_observed => (ConditionStatus::False, error.0),
            Some(Ok(true)) if is_observed => (
                ConditionStatus::True,
                "the accounts and parameters are in force".to_owned(),
            ),
            _ => (
                ConditionStatus::Unknown,
                "no ready member has confirmed the accounts and parameters".to_owned(),
            ),
        };

    let observed_generation = match failure {
        Some(_) => service.status.observed_generation,
        None => service.metadata.generation,
    };
    let verdicts = [
        (READY, ready),
        (REPLICATED, replicated),
        (CONFIGURED, configured),
        (UPDATED, updated(service, application, failure)),
    ];
    let old = &service.status;
    ServiceStatus {
        observed_generation,
        conditions: verdicts
            .map(|(kind, verdict)| renewed(&old.conditions, kind, verdict, cluster.now()))
            .into(),
        members,
        applications: set
            .iter()
            .flat_map(|set| set.callers.keys().cloned())
            .collect(),
        ..old.clone()
    }
}

/// Judges whether all members run the service's current spec.
fn updated(
    service: &Service,
    application: Option<&Application>,
    failure: Option<String>,
) -> Verdict {
    if let Some(failure) = failure {
        return (ConditionStatus::False, failure);
    }

    let current = application.filter(|application| {
        application.spec.service_generation == Some(service.metadata.generation)
            && application.status.observed_generation == application.metadata.generation
    });
    match current.and_then(|application| find(&application.status.conditions, UPDATED)) {
        Some(condition) => (condition.status, condition.reason.clone()),
        None => (
            ConditionStatus::Unknown,
            "the members are starting".to_owned(),
        ),
    }
}

fn export_metrics(cluster: &Cluster) {
    let cache = cluster.unguarded_snapshot();
    let mut ready = Vec::new();
    let mut replicated = Vec::new();

    for service in cache
        .list::<ServiceSpec>()
        .filter(|service| service.metadata.deleted_at.is_none())
    {
        let sample = |kind: &str| {
            (
                vec![("application", service.id().to_owned())],
                f64::from(is_met(&service.status.conditions, kind)),
            )
        };

        ready.push(sample(READY));
        if service.spec.data_centers.len() > 1 {
            replicated.push(sample(REPLICATED));
        }
    }

    let metrics = &cluster.metrics;
    metrics.set_gauge(
        "service_ready",
        "Whether a write to the service can commit",
        ready,
    );
    metrics.set_gauge(
        "service_replicated",
        "Whether all members of the service have caught up",
        replicated,
    );
}
