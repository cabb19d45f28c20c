//! Keeps the private keys of applications' TLS certificates: encrypts a key at admission, and decrypts it for gateways.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use dujiang_access::Action;
use dujiang_api::Kind as _;
use dujiang_api::application::route::ANY_HOST;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::traffic::publication::ApiSpec;
use dujiang_api::traffic::tls_certificate::{
    GatewayCertificate, TlsCertificateSpec, TlsCertificateStatus,
};
use dujiang_control_core::Cluster;
use dujiang_control_core::admission::{AdmissionContext, AdmissionRequest, AdmissionStep};
use dujiang_control_core::cache::Reader;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::router::Routes;
use dujiang_pki::{ApplicationKeys, ServerCertificate, covers_hostname};
use dujiang_service::routes;
use dujiang_types::Secret;
use dujiang_types::secret::ENCRYPTED_PREFIX;
use jiff::Timestamp;

use crate::keys::ApplicationCredentials;

/// The name under which a private key is encrypted.
const KEY_NAME: &str = "private_key";

pub(crate) fn routes(all: &mut Routes) {
    // Only the gateway of the named host has this action. No policy can grant the action to a user.
    all.add(Action::GatewaysReport, routes!(gateway_certificates));
}

/// Returns the TLS certificates of applications, with their private keys, to a host's gateway.
#[utoipa::path(get, path = "/v1/gateways/{host}/certificates", tag = "gateways", params(("host" = String, Path,)),
    responses((status = 200, body = Vec<Object>)))]
async fn gateway_certificates(
    State(cluster): State<Arc<Cluster>>,
) -> Json<Vec<GatewayCertificate>> {
    let cache = cluster.unguarded_snapshot();
    let credentials = ApplicationCredentials::of(&cluster);

    let certificates = cache.certificates.iter().filter_map(|(id, certificate)| {
        let keys = credentials.certificate_keys(&cache.applications.get(id)?.metadata);
        Some(GatewayCertificate {
            application: id.clone(),
            revision: certificate.metadata.revision,
            pem: decrypted_pem(&keys, &certificate.spec)?,
        })
    });

    Json(certificates.collect())
}

/// The admission step that checks a `TlsCertificate`, encrypts its key, and records its names and expiry.
pub(crate) struct CertificateAdmission;

impl AdmissionStep for CertificateAdmission {
    async fn admit(
        &self,
        context: &AdmissionContext<'_>,
        request: &mut AdmissionRequest<'_>,
    ) -> ApiResult<()> {
        let Some(new) = &mut request.new else {
            return Ok(());
        };

        // The metadata of a certificate can still change after the certificate has expired.
        if new.kind != TlsCertificateSpec::KIND
            || request.old.as_ref().is_some_and(|old| old.spec == new.spec)
        {
            return Ok(());
        }

        let mut certificate = new
            .typed::<TlsCertificateSpec>()
            .map_err(ApiError::internal)?;
        let application = context
            .reader
            .get::<ApplicationSpec>(new.id())
            .ok_or_else(|| ApiError::not_found(ApplicationSpec::KIND, new.id()))?;
        let keys = context
            .extension::<ApplicationCredentials>()
            .certificate_keys(&application.metadata);

        // The key of an approved request is already encrypted.
        let Secret(key) = &mut certificate.spec.private_key;
        if !key.starts_with(ENCRYPTED_PREFIX) {
            *key = keys
                .active()
                .encrypt(KEY_NAME, key)
                .map_err(ApiError::internal)?;
        }

        let pem = decrypted_pem(&keys, &certificate.spec).ok_or_else(|| {
            ApiError::invalid("spec.private_key: was encrypted for another application")
        })?;
        certificate.status = inspect(&pem, context.now())?;

        let (covered, uncovered): (Vec<_>, Vec<_>) = hostnames(&context.reader, application)
            .into_iter()
            .partition(|hostname| covers_hostname(&certificate.status.names, hostname));
        if covered.is_empty() {
            return Err(ApiError::invalid(
                "the certificate covers no hostname of the application; deploy the application with the hostname first",
            ));
        }
        for hostname in uncovered {
            request.warnings.push(format!(
                "the certificate does not cover {hostname}, which keeps the gateway's certificate"
            ));
        }

        *new = certificate.to_document();
        Ok(())
    }
}

/// The chain followed by the private key; `None` if `keys` cannot decrypt the private key.
fn decrypted_pem(keys: &ApplicationKeys, spec: &TlsCertificateSpec) -> Option<Secret> {
    let key = keys.decrypt(KEY_NAME, &spec.private_key.0)?;
    Some(Secret(format!("{}\n{key}", spec.certificate)))
}

/// Reads a certificate's names and expiry. Fails if the key does not match, or the certificate is not valid at `now`.
fn inspect(pem: &Secret, now: Timestamp) -> ApiResult<TlsCertificateStatus> {
    let certificate = ServerCertificate::from_pem(&pem.0)
        .map_err(|error| ApiError::invalid(error.to_string()))?;

    // A certificate without an expiry ends in the year 9999 (RFC 5280, section 4.1.2.5), just after `Timestamp::MAX`.
    let [starts_at, expires_at] = [certificate.not_before(), certificate.not_after()]
        .map(|time| Timestamp::try_from(time).unwrap_or(Timestamp::MAX));
    if !(starts_at..expires_at).contains(&now) {
        return Err(ApiError::invalid(format!(
            "the certificate is valid only from {starts_at} until {expires_at}; use a current certificate"
        )));
    }

    Ok(TlsCertificateStatus {
        names: certificate.hosts().to_vec(),
        expires_at,
    })
}

/// The hostnames of an application and of its APIs.
fn hostnames<'a>(reader: &'a Reader, application: &'a Application) -> Vec<&'a String> {
    let declared = application
        .spec
        .hostnames
        .iter()
        .filter(|hostname| *hostname != ANY_HOST);
    let published = reader
        .referring::<ApiSpec>(&application.key())
        .filter_map(|api| api.spec.hostname.as_ref());

    declared.chain(published).collect()
}

#[cfg(test)]
mod tests {
    use dujiang_pki::testing::TestCa;

    use super::*;

    #[test]
    fn refuses_a_certificate_outside_its_validity() {
        let pem = Secret(
            TestCa::default()
                .server_certificate(&["shop.example"])
                .concat(),
        );
        let status = inspect(&pem, Timestamp::now()).unwrap();

        assert!(inspect(&pem, status.expires_at).is_err());
        assert!(inspect(&pem, Timestamp::UNIX_EPOCH).is_err());
    }
}
