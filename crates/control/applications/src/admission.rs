//! The admission step for applications, their settings, APIs and subscriptions.

use std::collections::BTreeMap;

use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::config::documents::{SHARED_CONFIG, shared_key_owner};
use dujiang_api::config::{ConfigSpec, SecretSpec};
use dujiang_api::storage::bucket::{BucketBacked, BucketSpec};
use dujiang_api::storage::object_store::{OBJECT_STORE, ObjectStoreSpec};
use dujiang_api::storage::replicated_volume::ReplicatedVolumeSpec;
use dujiang_api::traffic::publication::{ApiSpec, SubscriptionSpec};
use dujiang_api::unit::UnitSpec;
use dujiang_api::{Document, Kind, Object};
use dujiang_control_core::Cluster;
use dujiang_control_core::admission::{AdmissionContext, AdmissionRequest, AdmissionStep};
use dujiang_control_core::approval::Requirement;
use dujiang_control_core::cache::Reader;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_iaas::Inventory;
use dujiang_iaas::applications::admit_api_use;
use dujiang_iaas::kinds::EnvironmentSpec;
use dujiang_pki::ApplicationKeys;
use dujiang_types::secret::ENCRYPTED_PREFIX;
use dujiang_types::version::Feature;
use dujiang_types::{AppId, Code};

use crate::documents;
use crate::keys::ApplicationCredentials;
use crate::singletons::check_new_singletons;

pub(crate) struct ApplicationAdmission;

impl AdmissionStep for ApplicationAdmission {
    async fn admit(
        &self,
        context: &AdmissionContext<'_>,
        request: &mut AdmissionRequest<'_>,
    ) -> ApiResult<()> {
        let reader = &context.reader;
        let caller = request.caller;
        let old = request.old.as_ref();
        check_storage::<BucketSpec>(reader, request.new.as_ref(), old)?;
        check_storage::<ReplicatedVolumeSpec>(reader, request.new.as_ref(), old)?;
        if let Some(new) = request
            .new
            .as_ref()
            .filter(|new| new.kind == ApplicationSpec::KIND)
        {
            if old.is_none() {
                documents::check_application_name(new.name())?;
            }

            check_platform_support(context.unguarded(), &typed::<ApplicationSpec>(new)?.spec)?;
        }

        if let (Some(old), None) = (old, &request.new)
            && !caller.has_certificate()
            && !request.approved
        {
            return check_deletion(reader, old);
        }

        // The rollout that the change belongs to has checked its privileges, and has been approved.
        if request.by_controller {
            return Ok(());
        }
        if adds_published_port(request)? {
            request.require(Requirement::UnlessAlone);
        }

        let old = request.old.as_ref();
        let Some(new) = request.new.as_mut() else {
            return Ok(());
        };

        if new.kind == ApplicationSpec::KIND
            && let Some(old) = old
        {
            let spec = typed::<ApplicationSpec>(new)?.spec;
            check_new_singletons(context.unguarded(), &spec, &typed(old)?)?;
        }
        if new.kind == ApplicationSpec::KIND && !request.approved {
            let old = old.map(typed).transpose()?.map(|old| old.spec);
            check_routes(&typed::<ApplicationSpec>(new)?.spec, old.as_ref())?;
        }

        let changes_exposure = match &*new.kind {
            // An approved change passed this check when it was requested.
            ApplicationSpec::KIND if !caller.has_certificate() && !request.approved => {
                let new = typed::<ApplicationSpec>(new)?.spec;
                let old = old.map(typed).transpose()?.map(|old| old.spec);

                // All agents of an installation run as root, or none does.
                return check_privileges(&new, old.as_ref(), nix::unistd::geteuid().is_root());
            }
            ConfigSpec::KIND => {
                let mut config = typed::<ConfigSpec>(new)?;
                let stored = old.and_then(|old| typed::<ConfigSpec>(old).ok());
                if let Some(stored) = &stored {
                    documents::check_rollback(&context.reader, &config, stored)?;
                }
                // A client that changes only the values must not erase the documents.
                if config.spec.documents.is_none() {
                    config.spec.documents = stored.and_then(|stored| stored.spec.documents);
                }
                config
                    .status
                    .record(&config.spec, &caller.name, context.now());
                *new = config.to_document();
                return Ok(());
            }
            SecretSpec::KIND => {
                *new = encrypt(context, typed(new)?)?.to_document();
                return Ok(());
            }
            ApiSpec::KIND => {
                let api = typed::<ApiSpec>(new)?.spec;
                let exposure =
                    |api: &ApiSpec| (api.zone, api.prefixes.clone(), api.hostname.clone());
                let old = old.map(typed::<ApiSpec>).transpose()?.map(|old| old.spec);

                // Subscribers keep their access when the zone is removed, so that needs approval too.
                let was_published = old.as_ref().is_some_and(|old| old.zone.is_some());
                let zones = zones(reader, &[api.application.as_str()]);
                (admit_api_use(&zones, &api, None).map_err(ApiError)? || was_published)
                    && old.is_none_or(|old| exposure(&old) != exposure(&api))
            }
            SubscriptionSpec::KIND if old.is_none_or(|old| old.spec != new.spec) => {
                let subscription = typed::<SubscriptionSpec>(new)?;
                let api_id = subscription.api_id();
                let api = reader
                    .find::<ApiSpec>(&api_id)?
                    .ok_or_else(|| ApiError::not_found(ApiSpec::KIND, &api_id))?
                    .spec;
                let consumer = subscription.spec.application.as_ref().map(AppId::as_str);
                let zones = zones(
                    reader,
                    &[api.application.as_str(), consumer.unwrap_or_default()],
                );
                admit_api_use(&zones, &api, consumer).map_err(ApiError)?
            }
            _ => return Ok(()),
        };

        // A published API reaches beyond the zone of its application.
        if changes_exposure {
            request.require(Requirement::UnlessAlone);
        }
        Ok(())
    }
}

/// Whether the request publishes a port of an application. Like a published API, the port reaches beyond the
/// application's zone.
fn adds_published_port(request: &AdmissionRequest<'_>) -> ApiResult<bool> {
    let is_application = |new: &&Document| new.kind == ApplicationSpec::KIND;
    let Some(new) = request.new.as_ref().filter(is_application) else {
        return Ok(false);
    };

    let new = typed::<ApplicationSpec>(new)?.spec;
    let old = request
        .old
        .as_ref()
        .and_then(|old| typed::<ApplicationSpec>(old).ok());
    Ok(new.adds_published_port(old.as_ref().map(|old| &old.spec)))
}

/// Refuses an application with hostnames but no routes, because the gateway would answer every request with 404.
///
/// Version 0.1 allowed such applications. An update is therefore accepted if the stored spec, `old`, already lacks
/// routes.
pub fn check_routes(new: &ApplicationSpec, old: Option<&ApplicationSpec>) -> ApiResult<()> {
    let lacks_routes =
        |spec: &ApplicationSpec| !spec.hostnames.is_empty() && spec.routes.is_empty();
    if lacks_routes(new) && !old.is_some_and(lacks_routes) {
        return Err(ApiError::new(
            Code::Rejected,
            "the application has hostnames but no routes, so no request would reach it; add a route with the prefix /, or remove the hostnames",
        ));
    }

    Ok(())
}

/// Refuses to run a user's code in an application that the platform derives from a service. That code could read the
/// service's administrative secret.
pub fn check_not_service(application: &Application) -> ApiResult<()> {
    if application.spec.service_generation.is_none() {
        return Ok(());
    }

    Err(ApiError::new(
        Code::Rejected,
        format!(
            "{} is a service, and runs only the code of its class; use an application that declares it in `uses`",
            application.name()
        ),
    ))
}

/// Refuses an application that newly declares a bucket or a volume while the platform has no object store. Also refuses
/// the deletion of a bucket or a volume that its application still declares.
fn check_storage<K: BucketBacked>(
    reader: &Reader,
    new: Option<&Document>,
    old: Option<&Document>,
) -> ApiResult<()> {
    let field = K::FIELD;
    let declares_bucket = |document: &Document| {
        document.kind == ApplicationSpec::KIND && !document.spec[field].is_null()
    };

    if new.is_some_and(declares_bucket)
        && !old.is_some_and(declares_bucket)
        && reader.get::<ObjectStoreSpec>(OBJECT_STORE).is_none()
    {
        return Err(ApiError::invalid(format!(
            "spec.{field}: the platform has no ObjectStore; ask an administrator to apply one, such as examples/storage.yaml"
        )));
    }

    if let (None, Some(bucket)) = (new, old)
        && bucket.kind == K::KIND
        && reader
            .get::<ApplicationSpec>(bucket.id())
            .is_some_and(|application| K::declared_by(application).is_some())
    {
        let name = bucket.name();
        let detail = format!(
            "{name} is in use by applications/{name}; deploy that without `{field}` first, or delete it"
        );
        return Err(ApiError::new(Code::Rejected, detail));
    }
    Ok(())
}

/// Refuses the fields of an application that the platform cannot honor at present.
fn check_platform_support(cluster: &Cluster, spec: &ApplicationSpec) -> ApiResult<()> {
    if spec.template().needs_version_0_3() {
        cluster.check_feature(Feature::SandboxContents)?;
    }

    let cache = cluster.unguarded_snapshot();
    let store = cache.get::<ObjectStoreSpec>(OBJECT_STORE);
    if spec.volume.is_some() && store.is_none_or(|store| store.spec.s3.is_some()) {
        return Err(ApiError::invalid(
            "spec.volume: needs an ObjectStore on SeaweedFS; ask an administrator to apply one, such as examples/storage.yaml",
        ));
    }
    Ok(())
}

fn typed<K: Kind>(document: &Document) -> ApiResult<Object<K>> {
    document.typed().map_err(ApiError::internal)
}

/// Returns an inventory with only these applications and their environments, which is enough to look up each
/// application's security zone. Unknown ids are skipped.
pub(crate) fn zones(reader: &Reader, applications: &[&str]) -> Inventory {
    let mut inventory = Inventory::default();
    for id in applications {
        let Some(application) = reader.document(ApplicationSpec::PLURAL, id) else {
            continue;
        };

        inventory.insert(application);
        if let Some(environment) =
            reader.document(EnvironmentSpec::PLURAL, &application.scope().id())
        {
            inventory.insert(environment);
        }
    }

    inventory
}

/// A privilege that a change of an application can need in addition to the permission to write the application.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Privilege {
    /// The change runs new code in an application that uses the SDK. Such code has no sidecar, and holds its
    /// certificate and database passwords itself.
    Sdk,
    /// The change runs new code as the platform's own operating system user, because the agents cannot give the process
    /// a separate user.
    Unisolated,
    /// The change sets new routes on the shared hostnames, which no application owns. Such routes could take another
    /// application's requests.
    SharedRoutes,
}

/// Returns the privileges that are needed to change an application from `old` to `new`; empty for an ordinary change.
/// `old` is `None` for a new application. `has_own_user` says whether agents can run a process under a separate
/// operating system user.
pub fn required_privileges(
    new: &ApplicationSpec,
    old: Option<&ApplicationSpec>,
    has_own_user: bool,
) -> Vec<Privilege> {
    let keeps_code = new.is_placeholder()
        || old.is_some_and(|old| {
            old.template() == new.template() && (new.suspended || !old.suspended)
        });
    let keeps_routes = old.is_some_and(|old| old.shares_default_host() && old.routes == new.routes);

    let mut required = Vec::new();
    if !keeps_code && new.workload().holds_credentials() {
        required.push(Privilege::Sdk);
    } else if !keeps_code && new.image.is_none() && !has_own_user {
        required.push(Privilege::Unisolated);
    }
    if !keeps_routes && new.shares_default_host() {
        required.push(Privilege::SharedRoutes);
    }
    required
}

/// Rejects a change of an application that needs any [`Privilege`], because a user could then run code as the platform
/// or take another application's requests. The check is for callers without an operator certificate.
pub fn check_privileges(
    new: &ApplicationSpec,
    old: Option<&ApplicationSpec>,
    has_own_user: bool,
) -> ApiResult<()> {
    let change = match required_privileges(new, old, has_own_user).first() {
        Some(Privilege::Sdk) => "a program on the SDK",
        Some(Privilege::Unisolated) => "a program that runs as the platform's user",
        Some(Privilege::SharedRoutes) => "routes that are not bound to a hostname",
        None => return Ok(()),
    };
    let detail = format!(
        "changing {change} requires an operator certificate; use one, or edit the platform manifest"
    );

    Err(ApiError::new(Code::Forbidden, detail))
}

/// Rejects an `exec` command in this application if the command would run as the platform's own operating system user.
/// The check is for callers without an operator certificate.
pub fn check_command(spec: &ApplicationSpec) -> ApiResult<()> {
    if required_privileges(spec, None, nix::unistd::geteuid().is_root())
        .contains(&Privilege::Unisolated)
    {
        return Err(ApiError::new(
            Code::Forbidden,
            "the command would run as the platform's user, which requires an operator certificate",
        ));
    }

    Ok(())
}

/// Refuses the deletion of an SDK application that has units, for a caller without an operator certificate. Creating
/// such an application needs that certificate, so destroying its data does too.
fn check_deletion(reader: &Reader, old: &Document) -> ApiResult<()> {
    if old.kind != ApplicationSpec::KIND || old.spec["sdk"] != true {
        return Ok(());
    }

    let key = ApplicationSpec::key(old.id());
    if reader.referring::<UnitSpec>(&key).next().is_none() {
        return Ok(());
    }

    let detail = format!(
        "deleting {} with its units requires an operator certificate",
        old.name()
    );
    Err(ApiError::new(Code::Forbidden, detail))
}

fn encrypt(
    context: &AdmissionContext<'_>,
    mut secret: Object<SecretSpec>,
) -> ApiResult<Object<SecretSpec>> {
    let reader = &context.reader;
    let owner = match reader.get::<ApplicationSpec>(secret.id()) {
        Some(application) => application.metadata.clone(),
        None if secret.name() == SHARED_CONFIG => {
            let environment = reader.get::<EnvironmentSpec>(&secret.scope().id());
            shared_key_owner(
                secret.scope(),
                environment.map(|environment| &environment.metadata),
            )
        }
        None => return Err(ApiError::not_found(ApplicationSpec::KIND, secret.id())),
    };

    let key = context
        .extension::<ApplicationCredentials>()
        .application_keys(&owner);
    encrypt_values(&key, &mut secret.spec.secrets).map(|()| secret)
}

/// Encrypts the secrets whose values are in plain text, and checks that already encrypted values can be decrypted with
/// this application's `key`. Refuses an empty value, which usually comes from a failed command.
pub fn encrypt_values(
    key: &ApplicationKeys,
    secrets: &mut BTreeMap<String, String>,
) -> ApiResult<()> {
    for (name, value) in secrets {
        // A piece of a document may be empty.
        if value.trim().is_empty() && dujiang_api::config::documents::extraction_tag(name).is_none()
        {
            return Err(ApiError::invalid(format!(
                "spec.secrets.{name}: is empty; give a value, or remove the key"
            )));
        }

        if !value.starts_with(ENCRYPTED_PREFIX) {
            *value = key
                .active()
                .encrypt(name, value)
                .map_err(ApiError::internal)?;
        } else if key.decrypt(name, value).is_none() {
            return Err(ApiError::invalid(format!(
                "spec.secrets.{name}: was encrypted for another application or key"
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn users_change_only_isolated_programs_and_their_own_routes() {
        let spec = |changes: Value| -> ApplicationSpec {
            let mut spec =
                json!({"command": "a", "data_centers": [], "instances": 1, "routes": []});
            spec.as_object_mut()
                .unwrap()
                .extend(changes.as_object().unwrap().clone());
            serde_json::from_value(spec).unwrap()
        };
        for (old, new, has_own_user, is_allowed) in [
            (
                json!({}),
                json!({"command": "b", "routes": [{"prefix": "/"}]}),
                true,
                true,
            ),
            (json!({}), json!({"command": "b"}), false, false),
            (json!({}), json!({"image": "b"}), false, true),
            (json!({}), json!({"hostnames": ["*"]}), true, false),
            (
                json!({"sdk": true}),
                json!({"sdk": true, "instances": 2}),
                true,
                true,
            ),
            (
                json!({"sdk": true}),
                json!({"sdk": true, "args": ["b"]}),
                true,
                false,
            ),
            (
                json!({"sdk": true}),
                json!({"sdk": true, "routes": [{"prefix": "/"}]}),
                true,
                false,
            ),
        ] {
            let result = check_privileges(&spec(new.clone()), Some(&spec(old)), has_own_user);
            assert_eq!(result.is_ok(), is_allowed, "{new}");
        }
    }

    #[test]
    fn refuses_new_hostnames_without_routes() {
        let spec = |hostnames: &[&str], routes| -> ApplicationSpec {
            let spec = json!({"command": "shop", "data_centers": ["a"], "instances": 1, "hostnames": hostnames, "routes": routes});
            serde_json::from_value(spec).unwrap()
        };
        let unreachable = spec(&["shop.test"], json!([]));
        let routed = spec(&["shop.test"], json!([{"prefix": "/"}]));

        assert!(check_routes(&unreachable, None).is_err());
        assert!(check_routes(&unreachable, Some(&routed)).is_err());
        assert!(check_routes(&unreachable, Some(&unreachable)).is_ok());
        assert!(check_routes(&routed, None).is_ok());
        assert!(check_routes(&spec(&[], json!([])), None).is_ok());
    }
}
