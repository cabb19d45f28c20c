//! `POST /v1/identities`: issues certificates to an agent for the processes of its data center.

use std::net::IpAddr;

use axum::extract::{Extension, State};
use dujiang_api::dns::DnsSpec;
use dujiang_api::platform::DataCenterSpec;
use dujiang_api::protocol::{Certificate, CertificatesReply, CertificatesRequest};
use dujiang_api::{AppId, Code, DcId};
use dujiang_pki::{Peer, Role, SpiffeId};

use crate::body::Json;
use crate::error::{ApiError, ApiResult};
use crate::state::App;

/// Maximum number of certificates per request.
const REQUESTS_MAX: usize = 64;

/// Issues certificates for identities in the calling agent's data center.
#[utoipa::path(post, path = "/v1/identities", tag = "identities", request_body = CertificatesRequest,
    responses((status = 200, body = CertificatesReply)))]
pub(super) async fn issue(
    State(app): State<App>,
    Extension(peer): Extension<Peer>,
    Json(body): Json<CertificatesRequest>,
) -> ApiResult<axum::Json<CertificatesReply>> {
    if body.requests.len() > REQUESTS_MAX {
        return Err(ApiError::invalid(format!("requests: at most {REQUESTS_MAX}")));
    }
    let dc = peer
        .name
        .dc()
        .ok_or_else(|| ApiError::new(Code::Forbidden, "the caller belongs to no data center"))?;
    let mut certificates = Vec::new();
    for (number, request) in body.requests.iter().enumerate() {
        let name: SpiffeId = request.name.parse().map_err(|error| ApiError::invalid(format!("{error}")))?;
        let addresses = authorize(&app, &peer, dc, &name)?;
        let trust = &app.trust;
        let store = name.role() == Role::Store;
        let ca = if store { &trust.store_ca } else { &trust.ca };
        let signed = ca.sign_with_dns_names(&request.request, &name, &addresses, &dns_names(&app, &name));
        let certificate =
            signed.map_err(|error| ApiError::invalid(format!("requests[{number}].request: {error}")))?;
        tracing::info!(%name, by = %peer.name, "certificate issued");
        certificates.push(Certificate { certificate, ca_certificate: ca.certificate().to_owned() });
    }
    Ok(axum::Json(CertificatesReply { certificates }))
}

/// A gateway also presents its certificate to clients, which connect by the applications' DNS names.
fn dns_names(app: &App, name: &SpiffeId) -> Vec<String> {
    if name.role() != Role::Gateway {
        return Vec::new();
    }
    let cache = app.cache();
    cache.applications.values().flat_map(|record| &record.spec.dns).flat_map(DnsSpec::host_names).collect()
}

/// Checks that the agent may request the identity, and returns the IP addresses for its certificate.
fn authorize(app: &App, peer: &Peer, dc: &DcId, name: &SpiffeId) -> ApiResult<Vec<IpAddr>> {
    let deny = |reason: &str| Err(ApiError::new(Code::Forbidden, format!("{name}: {reason}")));
    if name.platform() != peer.name.platform() || name.dc() != Some(dc) {
        return deny(&format!("{} may only request certificates for its own data center", peer.name));
    }
    let cache = app.cache();
    let Some(record) = cache.datacenters.get(dc) else {
        return Err(ApiError::new(Code::NotFound, format!("data center {dc} does not exist")));
    };
    match name.role() {
        Role::Agent | Role::Gateway | Role::Telemetry | Role::Postgres | Role::Store => {}
        Role::Application => {
            let application = name.subject().and_then(|name| AppId::new(name).ok());
            let application = application.and_then(|name| cache.applications.get(&name));
            if !application.is_some_and(|application| application.spec.data_centers.contains(dc)) {
                return deny("the application does not run in this data center");
            }
        }
        Role::Control | Role::Operator | Role::Joiner => {
            return deny("agents cannot request certificates for this role");
        }
    }
    Ok(addresses(&record.spec))
}

/// The addresses on which a data center's processes listen.
pub(super) fn addresses(dc: &DataCenterSpec) -> Vec<IpAddr> {
    vec![dc.main_host(), dc.network.host(DataCenterSpec::HOST_APPS)]
}
