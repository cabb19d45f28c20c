//! Refuses resources that the previous version would ignore, as long as a rollback can return to that version.

use dujiang_api::Kind as _;
use dujiang_api::service::ServiceSpec;
use dujiang_api::traffic::policy::TrafficPolicySpec;
use dujiang_api::traffic::tls_certificate::TlsCertificateSpec;
use dujiang_api::unit::change_feed::ChangeFeedSpec;
use dujiang_control_core::admission::{AdmissionContext, AdmissionRequest, AdmissionStep};
use dujiang_control_core::error::{ApiResult, rejected};

/// The kinds that version 0.1 does not know, and whose resources hosts must act on. For example, the gateways of version 0.1
/// would not apply the rate limit of a `TrafficPolicy`.
const NEW_KINDS: [&str; 4] = [
    ChangeFeedSpec::KIND,
    ServiceSpec::KIND,
    TlsCertificateSpec::KIND,
    TrafficPolicySpec::KIND,
];

/// Refuses to create a resource of a new kind during an upgrade of the platform.
pub(super) struct NewKinds;

impl AdmissionStep for NewKinds {
    async fn admit(
        &self,
        context: &AdmissionContext<'_>,
        request: &mut AdmissionRequest<'_>,
    ) -> ApiResult<()> {
        if let (None, Some(new)) = (&request.old, &request.new)
            && NEW_KINDS.contains(&new.kind.as_ref())
            && context.unguarded().is_platform_upgrading()
        {
            return Err(rejected(format!(
                "a {} cannot be created during an upgrade of the platform; wait until the upgrade is finalized",
                new.kind
            )));
        }

        Ok(())
    }
}
