//! The controller that connects an application to the services that it uses, and creates the missing services.
//!
//! For example, `shop` declares `uses: { orders: mariadb }`. The controller creates the service `orders`, stores the
//! password of `shop` among that application's secrets, and copies the members' addresses into its status. Once a member
//! reports that it has created the account, the binding lets the instances of `shop` start.

use std::time::Duration;

use dujiang_api::ConditionStatus;
use dujiang_api::application::instances::UPDATED;
use dujiang_api::application::member_set::{CLUSTER_SECRET, ServiceBinding, password_secret};
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::service::{Service, ServiceSpec};
use dujiang_control_core::cache::transaction;
use dujiang_control_core::controller::{Action, Controller, Event, Queue};
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::{Cluster, admission};
use dujiang_pki::ApplicationKey;
use dujiang_types::Secret;

use crate::keys::{add_secret, read_secret};
use crate::observation::{is_configured, observe};

/// How often an application's services are examined while one of them has no account for the application.
const PENDING_INTERVAL: Duration = Duration::from_millis(500);
/// How often a service that could not be created is tried again.
const ERROR_INTERVAL: Duration = Duration::from_secs(5);

/// The controller of the applications that use services. Its queue keys are application ids.
pub(crate) struct Bindings;

fn uses_services(application: &Application) -> bool {
    let status = &application.status;
    !(application.declared_uses().is_empty()
        && status.bindings.is_empty()
        && status.binding_errors.is_empty())
}

impl Controller for Bindings {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            let cache = cluster.unguarded_snapshot();
            let all = cache.applications.values();
            queue.add_all(
                all.filter(|application| uses_services(application))
                    .map(Application::id),
            );
        }

        let Some(application) = event.written::<ApplicationSpec>() else {
            return;
        };
        if uses_services(application) {
            queue.add(application.id());
        }

        let callers = application
            .status
            .members
            .iter()
            .flat_map(|set| set.callers.keys());
        queue.add_all(callers.map(|name| application.scope().id_of(name)));
    }

    async fn reconcile(&self, cluster: &Cluster, id: &str) -> ApiResult<Action> {
        let cache = cluster.unguarded_snapshot();
        let Some(stored) = cache.get::<ApplicationSpec>(id).filter(|application| {
            application.is_active() && application.metadata.deleted_at.is_none()
        }) else {
            return Ok(Action::Done);
        };

        let uses = stored.declared_uses();
        let mut application = stored.clone();
        let status = &mut application.status;
        status.bindings.retain(|name, _| uses.contains_key(name));
        status.binding_errors.clear();

        // After an error, running instances keep the binding that they have.
        for (&name, class) in &uses {
            match bind(cluster, stored, name, class.as_deref()).await {
                Ok(Some(binding)) => drop(status.bindings.insert(name.clone(), binding)),
                Ok(None) => drop(status.bindings.remove(name)),
                Err(error) if error.is_transient() => return Err(error),
                Err(error) => drop(status.binding_errors.insert(name.clone(), error.0.detail)),
            }
        }

        let accounts = status
            .bindings
            .values()
            .filter(|binding| binding.has_account);
        let action = if !status.binding_errors.is_empty() {
            Action::RequeueAfter(ERROR_INTERVAL)
        } else if accounts.count() < uses.len() {
            Action::RequeueAfter(PENDING_INTERVAL)
        } else {
            Action::Done
        };
        if application.status != stored.status {
            cluster.save(application).await?;
        }
        Ok(action)
    }
}

/// Returns the binding of `caller` to the service `name`; `None` while the service's members have no place or secret.
/// A 4xx error explains why the application cannot use the service.
async fn bind(
    cluster: &Cluster,
    caller: &Application,
    name: &str,
    class: Option<&str>,
) -> ApiResult<Option<ServiceBinding>> {
    let cache = cluster.unguarded_snapshot();
    let id = caller.scope().id_of(name);
    let service = cache.get::<ServiceSpec>(&id);

    let Some(target) = cache.get::<ApplicationSpec>(&id) else {
        match (service, class) {
            (Some(service), _) => check_created(service)?,
            (None, Some(class)) => create(cluster, caller, &id, class).await?,
            (None, None) => {
                return Err(rejected(format!(
                    "{name} does not exist; deploy it first, or name its class"
                )));
            }
        }
        return Ok(None);
    };
    check_target(target, service, class)?;

    let (Some(spec), Some(set)) = (&target.spec.members, &target.status.members) else {
        return Ok(None);
    };
    let Some(secret) = read_secret(cluster, target, CLUSTER_SECRET)? else {
        return Ok(None);
    };
    let password_key = password_secret(&set.routes.uid);
    if read_secret(cluster, caller, &password_key)?.is_none() {
        let password = ApplicationKey(Secret(secret)).account_password(&caller.metadata.uid);
        add_secret(cluster, caller, &password_key, &password).await?;
    }

    // An account is awaited only once, so that instances can restart while the service is down.
    let earlier = caller.status.bindings.get(name);
    let had_account =
        earlier.is_some_and(|old| old.has_account && old.routes.uid == set.routes.uid);
    let is_caller = set.callers.get(caller.name()) == Some(&caller.metadata.uid);
    let has_account = had_account
        || is_caller
            && is_configured(cluster, target, &observe(cluster, target)).map_err(|error| {
                rejected(format!("{name} cannot create the account: {}", error.0))
            })?;

    let open_ports = spec.ports.values().filter(|port| !port.peers_only);
    Ok(Some(ServiceBinding {
        routes: set.routes.clone(),
        ports: open_ports.map(|port| port.port).collect(),
        variables: spec.bindings.clone(),
        has_account,
    }))
}

async fn create(cluster: &Cluster, caller: &Application, id: &str, class: &str) -> ApiResult<()> {
    let spec = ServiceSpec {
        class: class.to_owned(),
        ..ServiceSpec::default()
    };
    transaction(|| admission::create(cluster, caller.scope(), id, &spec)).await
}

/// Fails with the reason if the application of a service could not be created, for example because of the quota.
fn check_created(service: &Service) -> ApiResult<()> {
    let mut conditions = service.status.conditions.iter();
    let failure = conditions
        .find(|condition| condition.kind == UPDATED && condition.status == ConditionStatus::False);

    failure.map_or(Ok(()), |condition| Err(rejected(condition.reason.clone())))
}

/// Fails unless `target` is a running application with members, of the `class` that the caller expects.
fn check_target(
    target: &Application,
    service: Option<&Service>,
    class: Option<&str>,
) -> ApiResult<()> {
    let name = target.name();
    if let Some(service) = service {
        dujiang_control_core::deletion::require_live(&service.metadata)?;
    }
    dujiang_control_core::deletion::require_live(&target.metadata)?;

    let actual_class = service.map(|service| service.spec.class.as_str());
    if target.spec.members.is_none() || class.is_some() && class != actual_class {
        return Err(rejected(format!(
            "{name} exists, but is not a service of that class; use another name"
        )));
    }
    Ok(())
}
