//! The admission step for services, for the applications that run them, and for the secrets that the platform keeps.

use std::collections::BTreeSet;

use dujiang_api::application::ApplicationSpec;
use dujiang_api::application::member_set::{RESERVED_SECRET_PREFIX, lacks_backup};
use dujiang_api::config::{ConfigSpec, SecretSpec};
use dujiang_api::datacenter::{DEV_TEST, DataCenterSpec};
use dujiang_api::service::{ServiceClassSpec, ServiceSpec};
use dujiang_api::{Document, Kind, Object};
use dujiang_control_core::admission::{AdmissionContext, AdmissionRequest, AdmissionStep};
use dujiang_control_core::cache::Reader;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_types::validation::join;
use dujiang_types::version::Feature;
use dujiang_types::{DcId, Scope};

use crate::members::callers;

/// The number of members of a service outside the dev/test zone.
const MEMBERS: usize = 3;

pub(crate) struct ServiceAdmission;

impl AdmissionStep for ServiceAdmission {
    async fn admit(
        &self,
        context: &AdmissionContext<'_>,
        request: &mut AdmissionRequest<'_>,
    ) -> ApiResult<()> {
        let reader = &context.reader;
        let old = request.old.as_ref();
        let is_client = !request.by_controller;

        if let Some(new) = &request.new
            && new.spec["members"]["disposable"] == true
        {
            context.unguarded().check_feature(Feature::MemberBackup)?;
        }

        match (request.kind.info.kind.as_str(), &mut request.new) {
            (ServiceSpec::KIND, Some(new)) => complete(context, new, old),
            (ApplicationSpec::KIND, Some(new)) => {
                check_uses(context, new, old)?;
                check_backup(context, new, old)?;
                check_application(reader, new, old, is_client)
            }
            (ServiceSpec::KIND | ApplicationSpec::KIND, None) => {
                old.map_or(Ok(()), |old| check_deletion(reader, old))
            }
            (ConfigSpec::KIND, _) if is_client => match reader.get::<ServiceSpec>(request.name) {
                Some(service) => Err(managed(service.name())),
                None => Ok(()),
            },
            (SecretSpec::KIND, new) => keep_reserved_secrets(new.as_mut(), old),
            _ => Ok(()),
        }
    }
}

fn typed<K: Kind>(document: &Document) -> ApiResult<Object<K>> {
    document.typed().map_err(ApiError::internal)
}

fn managed(name: &str) -> ApiError {
    rejected(format!(
        "{name} belongs to the service of the same name; change or delete that service instead"
    ))
}

/// Fills in the fields that a service's spec omits, and pins the class whose scripts the members will run.
fn complete(
    context: &AdmissionContext<'_>,
    new: &mut Document,
    old: Option<&Document>,
) -> ApiResult<()> {
    let reader = &context.reader;
    let mut service = typed::<ServiceSpec>(new)?;
    let old = old.map(typed::<ServiceSpec>).transpose()?;
    let class = reader
        .get::<ServiceClassSpec>(&service.spec.class)
        .ok_or_else(|| ApiError::not_found(ServiceClassSpec::KIND, &service.spec.class))?;

    if class.spec.members.cache_port().is_some() {
        context.unguarded().check_feature(Feature::SharedCache)?;
    }
    if !class.spec.members.scripts.rewind.is_empty() {
        context.unguarded().check_feature(Feature::ServiceRewind)?;
    }
    let scripts = &class.spec.members.scripts;
    if !scripts.export.is_empty() || !scripts.session.is_empty() {
        context.unguarded().check_feature(Feature::Sessions)?;
    }
    if old.is_none() {
        check_class_backup(
            context,
            &service.metadata.scope,
            &service.spec.class,
            &class.spec,
        )?;
    }

    let spec = &mut service.spec;
    spec.complete(old.as_ref().map(|old| &old.spec), &class.spec);

    // An existing service does not follow the platform's setting, because its tables already hold local times.
    if old.is_none() && spec.time_zone.is_none() {
        let cache = context.unguarded().unguarded_snapshot();
        spec.time_zone.clone_from(&cache.settings().time_zone);
    }

    if spec.data_centers.is_empty() {
        let scope = &service.metadata.scope;
        spec.data_centers = default_data_centers(
            context,
            scope,
            &service.metadata.name,
            &spec.class,
            &class.spec,
        )?;
    }

    // Repeating a write with omitted fields changes nothing, although the input differs from the stored spec.
    let is_changed = old.as_ref().is_none_or(|old| old.spec != *spec);
    if is_changed {
        spec.class_generation = Some(class.metadata.generation);
    }
    if let Some(old) = &old {
        service.metadata.generation = old.metadata.generation + u64::from(old.spec != service.spec);
    }

    *new = service.to_document();
    Ok(())
}

fn in_dev_test(context: &AdmissionContext<'_>, scope: &Scope) -> bool {
    let cache = context.unguarded().unguarded_snapshot();
    cache.is_in_zone(scope, DEV_TEST)
}

/// Outside the dev/test zone, refuses members without backups, unless the stored members have none either.
fn check_backup(
    context: &AdmissionContext<'_>,
    new: &Document,
    old: Option<&Document>,
) -> ApiResult<()> {
    if !lacks_backup(&new.spec)
        || old.is_some_and(|old| lacks_backup(&old.spec))
        || in_dev_test(context, new.scope())
    {
        return Ok(());
    }
    Err(rejected(format!(
        "the members of {} would have no backups; add `backup`, `verify` and `restore` to `members.scripts`, or set `members.disposable: true` if their data needs no backup",
        new.name()
    )))
}

/// Outside the dev/test zone, refuses a new service whose class has no backups.
fn check_class_backup(
    context: &AdmissionContext<'_>,
    scope: &Scope,
    class_name: &str,
    class: &ServiceClassSpec,
) -> ApiResult<()> {
    let members = &class.members;
    if members.disposable || members.has_backups() || in_dev_test(context, scope) {
        return Ok(());
    }
    Err(rejected(format!(
        "the class {class_name} has no backups; an administrator must install the class with the scripts `backup`, `verify` and `restore`, or with `members.disposable: true` if its data needs no backup"
    )))
}

/// The data centers of a new service `name` that names none. Fails with the choices if no default is safe.
fn default_data_centers(
    context: &AdmissionContext<'_>,
    scope: &Scope,
    name: &str,
    class_name: &str,
    class: &ServiceClassSpec,
) -> ApiResult<BTreeSet<DcId>> {
    let all: Vec<_> = context.reader.list::<DataCenterSpec>().collect();
    let is_dev_test = in_dev_test(context, scope);
    if class.single_member && !is_dev_test {
        return Err(rejected(format!(
            "the class {class_name} does not replicate, and one member alone loses its data with its disk; use a replicated class or a durable cache, or request one member with `dujiang service create {name} --class {class_name} --data-centers DC`"
        )));
    }
    let Some(count) = default_members(is_dev_test, all.len()) else {
        return Err(rejected(format!(
            "a replicated service needs three data centers, and one member alone loses its data with its disk; add a data center, or request one member with `dujiang service create {name} --class {class_name} --data-centers DC`"
        )));
    };

    let chosen = all.iter().take(count);
    Ok(chosen.filter_map(|dc| dc.id().parse().ok()).collect())
}

/// Refuses an application that begins to use a service which is missing, and which the platform could not create.
fn check_uses(
    context: &AdmissionContext<'_>,
    new: &Document,
    old: Option<&Document>,
) -> ApiResult<()> {
    let reader = &context.reader;
    for (name, class_name) in new.spec["uses"].as_object().into_iter().flatten() {
        let is_new = old.is_none_or(|old| old.spec["uses"].get(name).is_none());
        if is_new
            && let Some(class_name) = class_name.as_str()
            && reader
                .get::<ServiceSpec>(&new.scope().id_of(name))
                .is_none()
            && let Some(class) = reader.get::<ServiceClassSpec>(class_name)
        {
            check_class_backup(context, new.scope(), class_name, &class.spec)?;
            default_data_centers(context, new.scope(), name, class_name, &class.spec)?;
        }
    }
    Ok(())
}

/// The number of members of a service that names no data centers; `None` if no number is safe.
fn default_members(is_dev_test: bool, data_centers: usize) -> Option<usize> {
    if is_dev_test {
        Some(1)
    } else {
        (data_centers >= MEMBERS).then_some(MEMBERS)
    }
}

/// Refuses every change of a service's application, except the change that follows from the service.
fn check_application(
    reader: &Reader,
    new: &Document,
    old: Option<&Document>,
    is_client: bool,
) -> ApiResult<()> {
    let service = reader.get::<ServiceSpec>(new.id());
    let generation = &new.spec["service_generation"];
    if service.is_none() && generation.is_null() || old.is_some_and(|old| old.spec == new.spec) {
        return Ok(());
    }

    let follows_service = service.is_some_and(|service| {
        *generation == service.metadata.generation
            && old.is_none_or(|old| old.spec["service_generation"] != *generation)
    });
    if is_client || !follows_service {
        return Err(managed(new.name()));
    }
    Ok(())
}

/// Refuses the deletion of a service's application, and of members that applications still use.
fn check_deletion(reader: &Reader, old: &Document) -> ApiResult<()> {
    if old.kind == ApplicationSpec::KIND {
        if !old.spec["service_generation"].is_null() {
            return Err(managed(old.name()));
        }
        if old.spec["members"].is_null() {
            return Ok(());
        }
    }

    let users = callers(reader.list_in::<ApplicationSpec>(old.scope()), old.name());
    if users.is_empty() {
        return Ok(());
    }
    Err(rejected(format!(
        "{} is in use by {}; change or delete those first",
        old.name(),
        join(users.keys().map(|name| format!("applications/{name}")))
    )))
}

/// Keeps the platform's entries of a `Secret` as they are stored, whatever a client writes.
fn keep_reserved_secrets(new: Option<&mut Document>, old: Option<&Document>) -> ApiResult<()> {
    let old = old.map(typed::<SecretSpec>).transpose()?;
    let mut reserved = old.map_or_default(|old| old.spec.secrets);
    reserved.retain(|name, _| name.starts_with(RESERVED_SECRET_PREFIX));

    let Some(new) = new else {
        if reserved.is_empty() {
            return Ok(());
        }
        return Err(rejected(
            "the secret holds the credentials of a service; remove single keys with `dujiang secret unset`",
        ));
    };

    let mut secret = typed::<SecretSpec>(new)?;
    let secrets = &mut secret.spec.secrets;
    secrets.retain(|name, _| !name.starts_with(RESERVED_SECRET_PREFIX));
    secrets.extend(reserved);

    *new = secret.to_document();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_member_is_the_default_only_in_dev_test() {
        let counts = |is_dev_test| [1, 2, 3, 4].map(|dcs| default_members(is_dev_test, dcs));
        assert_eq!(counts(true), [Some(1); 4]);
        assert_eq!(counts(false), [None, None, Some(3), Some(3)]);
    }
}
