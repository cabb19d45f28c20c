//! `/v1/identities` and `/v1/keyring`: give an agent the certificates and database passwords of its own host.

use axum::extract::{Extension, State};
use dujiang_api::host::HostSpec;
use dujiang_api::protocol::{Certificate, CertificatesReply, CertificatesRequest};
use dujiang_control_core::body::Json;
use dujiang_control_core::database_certificates::revoked_serial_numbers;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_pki::{ApplicationKeys, KeyName, Peer, Role, SpiffeId, credential_name};
use dujiang_types::versioned_secret::HostKeys;
use dujiang_types::{AppId, Code, HostId};

use crate::host_keys;
use crate::revocation::removed_hosts;
use crate::state::App;

const REQUESTS_MAX: usize = CertificatesRequest::LEN_MAX;

/// Issues certificates for identities on the calling agent's host.
#[utoipa::path(post, path = "/v1/identities", tag = "identities", request_body = CertificatesRequest,
    responses((status = 200, body = CertificatesReply)))]
pub(super) async fn issue(
    State(app): State<App>,
    Extension(peer): Extension<Peer>,
    Json(body): Json<CertificatesRequest>,
) -> ApiResult<axum::Json<CertificatesReply>> {
    if body.requests.len() > REQUESTS_MAX {
        return Err(ApiError::invalid(format!(
            "requests: at most {REQUESTS_MAX}"
        )));
    }

    let (_, host) = host_of(&app, &peer)?;
    let mut certificates = Vec::new();
    let removed = removed_hosts(&app).await?;

    // Certificates must not lag behind the keys that the host was assigned by another server.
    let cache = app.cache.linearizable().await?;
    let revoked = revoked_serial_numbers(&cache);
    crate::keys::synchronize(&app).await?;

    for (number, request) in body.requests.iter().enumerate() {
        let name: SpiffeId = request
            .name
            .parse()
            .map_err(|error| ApiError::invalid(format!("{error}")))?;
        let name = authorize(&app, &peer, &host, &name)?;

        let trust = &app.trust;
        let store = name.role() == Role::Store;
        let ca = if store {
            trust.keys.store_ca()
        } else {
            trust.ca()
        };
        let signed = ca.sign_with_dns_names(
            &request.request,
            &name,
            &[host.address],
            &dns_names(&app, &name),
        );

        let certificate = signed
            .map_err(|error| ApiError::invalid(format!("requests[{number}].request: {error}")))?;
        tracing::info!(%name, by = %peer.name, "certificate issued");

        let revocation_list = ca
            .revocation_list(&name, &removed, &revoked)
            .map_err(ApiError::internal)?;
        certificates.push(Certificate {
            certificate,
            ca_certificate: ca.certificate().to_owned(),
            revocation_list,
        });
    }

    Ok(axum::Json(CertificatesReply { certificates }))
}

/// Returns the DNS names for the certificate of the identity `name`. Only gateways get any, because clients connect to
/// a gateway by the applications' DNS names.
fn dns_names(app: &App, name: &SpiffeId) -> Vec<String> {
    if !matches!(name.role(), Role::Gateway | Role::DmzGateway) {
        return Vec::new();
    }

    let names = app
        .unguarded_snapshot()
        .dns_names(name.role() == Role::DmzGateway);
    names.into_iter().collect()
}

/// Returns the database passwords of the units with a replica on the calling agent's host, and the passwords and keys
/// that the host's applications need.
#[utoipa::path(get, path = "/v1/keyring", tag = "identities", responses((status = 200, body = HostKeys)))]
pub(super) async fn keyring(
    State(app): State<App>,
    Extension(peer): Extension<Peer>,
) -> ApiResult<axum::Json<HostKeys>> {
    let (host, _) = host_of(&app, &peer)?;
    let cache = app.unguarded_snapshot();
    let local = cache
        .units
        .iter()
        .filter(|(_, unit)| unit.status.placement_on(&host).is_some());
    let root = app.trust.keys.current();
    let secret = root.secret(KeyName::PlatformSecret);
    let master = root.keyring();
    let mut keys = master.export(local.map(|(name, unit)| {
        (
            name,
            &unit.spec.application,
            unit.status.password_generation,
        )
    }));

    for (name, unit) in &cache.units {
        let role = credential_name(
            unit.spec.application.as_str(),
            unit.status.password_generation,
        );
        if cache
            .applications
            .get(&unit.spec.application)
            .is_some_and(|application| {
                application.spec.workload().has_bindings() && application.runs_on(&host)
            })
        {
            keys.passwords
                .entry(name.clone())
                .or_default()
                .insert(role.clone(), master.passwords(name, &role));
        }
    }

    for application in cache
        .applications
        .values()
        .filter(|application| application.has_processes_on(&host))
    {
        let key = ApplicationKeys::of(&secret, &application.metadata);
        keys.application_keys
            .insert(application.metadata.uid.clone(), key.0);
    }

    keys.stamp = root.stamp(KeyName::PlatformSecret);
    Ok(axum::Json(keys))
}

/// Returns the ID and the spec of the host that the caller's certificate names. Fails if the certificate names no host,
/// or if the host does not exist or is revoked.
fn host_of(app: &App, peer: &Peer) -> ApiResult<(HostId, HostSpec)> {
    let name = peer
        .name
        .host()
        .ok_or_else(|| ApiError::new(Code::Forbidden, "the caller belongs to no host"))?;
    let cache = app.unguarded_snapshot();
    let host = cache
        .hosts
        .get(name)
        .filter(|host| Some(&host.spec.dc) == peer.name.dc());
    let host = host.ok_or_else(|| ApiError::not_found("Host", name.as_str()))?;
    host_keys::check_not_revoked(app, host)?;

    Ok((name.clone(), host.spec.clone()))
}

/// Checks that the agent of `host` may request a certificate for the identity `name`. Returns the identity to certify.
/// An application's identity gets the application's current UID.
fn authorize(app: &App, peer: &Peer, host: &HostSpec, name: &SpiffeId) -> ApiResult<SpiffeId> {
    let deny = |reason: &str| Err(ApiError::new(Code::Forbidden, format!("{name}: {reason}")));
    if (name.platform(), name.dc(), name.host())
        != (peer.name.platform(), peer.name.dc(), peer.name.host())
    {
        return deny(&format!(
            "{} may only request certificates for its own host",
            peer.name
        ));
    }

    // A stolen agent certificate thus cannot prolong itself.
    let has_host_key = name.host().is_some_and(|id| {
        app.unguarded_snapshot()
            .hosts
            .get(id)
            .is_some_and(|host| host.status.host_key.is_some())
    });

    match name.role() {
        Role::Agent if has_host_key => deny("only the host key renews an agent's certificate"),
        Role::Store if !host.is_store_member() => {
            deny("only a control host or a witness runs an etcd member")
        }
        Role::Agent
        | Role::Gateway
        | Role::DmzGateway
        | Role::Telemetry
        | Role::Postgres
        | Role::Store => Ok(name.clone()),
        Role::Application => {
            let cache = app.unguarded_snapshot();
            let application = name.subject().and_then(|name| AppId::new(name).ok());
            match application.and_then(|name| cache.applications.get(&name)) {
                Some(application)
                    if name
                        .host()
                        .is_some_and(|host| application.has_processes_on(host)) =>
                {
                    Ok(name.clone().with_uid(&application.metadata.uid))
                }
                _ => deny("the application does not run on this host"),
            }
        }
        Role::Control
        | Role::Operator
        | Role::Joiner
        | Role::HostKey
        | Role::ReadOnly
        | Role::Dba => deny("agents cannot request certificates for this role"),
    }
}
