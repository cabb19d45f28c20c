//! Binds a process on a developer's machine to an application in dev/test.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Extension, Path, State};
use dujiang_access::Action;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::bindings::{Bindings, LocalBindings};
use dujiang_api::config::documents::Documents;
use dujiang_api::config::{ConfigSpec, SecretSpec};
use dujiang_api::datacenter::DEV_TEST;
use dujiang_api::postgres::access::DatabaseCredentialsRequest;
use dujiang_api::protocol::Certificate;
use dujiang_control_core::Cluster;
use dujiang_control_core::body::Json;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::router::Routes;
use dujiang_pki::{SpiffeId, credential_name};
use dujiang_service::routes;
use dujiang_types::{AppId, Code};

use crate::admission::check_not_service;
use crate::admission::zones;
use crate::keys::ApplicationCredentials;

/// The lifetime of the certificate for a process on a developer's machine: one working day.
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(8 * 3600);

pub(crate) fn routes(all: &mut Routes) {
    all.add(Action::ApplicationsRun, routes!(bind));
}

/// Issues the credentials of an application in the dev/test zone, for eight hours.
#[utoipa::path(post, path = "/v1/applications/{name}/bindings", tag = "identities", params(("name" = String, Path,)),
    request_body = DatabaseCredentialsRequest, responses((status = 200, body = LocalBindings)))]
async fn bind(
    State(cluster): State<Arc<Cluster>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Json(body): Json<DatabaseCredentialsRequest>,
) -> ApiResult<axum::Json<LocalBindings>> {
    let stored = cluster.require::<ApplicationSpec>(&name).await?;
    let spec = &stored.spec;
    let cache = cluster.unguarded_snapshot();
    if !spec.workload().has_bindings()
        || zones(&cluster.cache.read().await?, &[stored.id()]).zone_name(stored.scope()) != DEV_TEST
    {
        return Err(ApiError::new(
            Code::Forbidden,
            format!("{name} is not an application with a sidecar in the dev/test zone"),
        ));
    }

    let units = || {
        cache
            .units
            .iter()
            .filter(|(_, unit)| unit.spec.application.as_str() == name)
    };

    check_not_service(&stored)?;

    // The cache that deployed instances use is at the unit's home.
    let home = units().find_map(|(_, unit)| unit.status.host_in(&unit.status.home));
    let hosts = cache
        .hosts
        .iter()
        .filter(|(id, _)| stored.runs_on(id) && cluster.is_reporting(id));
    let nearest = hosts.min_by_key(|(id, _)| Some(*id) != home);
    let (id, host) = nearest
        .ok_or_else(|| ApiError::new(Code::Rejected, format!("no host of {name} is reporting")))?;
    let credentials = ApplicationCredentials::of(&cluster);
    let public_keys = cluster.public_keys();
    let keyring = credentials.keyring();
    let keys = credentials.application_keys(&stored.metadata);
    let application = AppId::new(&name).map_err(ApiError::internal)?;
    let identity = SpiffeId::application(public_keys.platform(), &host.spec.dc, &application)
        .on(id)
        .with_uid(&stored.metadata.uid);
    let certificate = credentials
        .issue_certificate(
            &cluster,
            &caller,
            &body.request,
            &identity,
            CERTIFICATE_LIFETIME,
        )
        .await?;

    let secrets = cluster
        .resources
        .get::<SecretSpec>(&name)
        .await?
        .map_or_default(|secret| secret.spec);
    let config = cluster
        .resources
        .get::<ConfigSpec>(&name)
        .await?
        .map_or_default(|config| config.spec);
    let shared = dujiang_hosts::shared_documents(&cluster, &stored);

    Ok(axum::Json(LocalBindings {
        certificate: Certificate {
            certificate,
            ca_certificate: public_keys.ca_certificate(),
            revocation_list: String::new(),
        },
        config: config.values,
        documents: Documents {
            own: config.documents.unwrap_or_default(),
            shared: shared.documents,
            shared_secrets: keys.decrypt_all(&shared.secrets),
        },
        secrets: keys.decrypt_all(&secrets.secrets),
        bindings: Bindings {
            key: keys.active().0,
            cache_key: keys.active().0,
            passwords: units()
                .map(|(id, unit)| {
                    let role = credential_name(&name, unit.status.password_generation);
                    (id.clone(), keyring.passwords(id, &role).trusted())
                })
                .collect(),
            gateway: host.spec.gateway_admin_address(),
            mesh: host.spec.mesh_address(),
            has_durable_cache: spec.has_durable_cache(),
            timeout_s: spec.longest_timeout_s(),
            cache: spec
                .cache
                .map(|_| host.spec.socket(stored.status.placement[id].cache_port)),
            s3_gateways: dujiang_hosts::s3_gateways(&cache, stored.id(), &host.spec.dc)
                .unwrap_or_default(),
            jobs: Vec::new(),
            members: None,
            uses: stored.status.bindings.clone(),
            feeds: Vec::new(),
        },
    }))
}
