//! Refuses the fields that the previous version would ignore, as long as a host can run that version.

use dujiang_api::Kind as _;
use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::datacenter::DataCenterSpec;
use dujiang_api::storage::object_store::ObjectStoreSpec;
use dujiang_control_core::admission::{AdmissionContext, AdmissionRequest, AdmissionStep};
use dujiang_control_core::error::ApiResult;
use dujiang_types::version::Feature;

/// Each row has a kind, the JSON pointer of an optional field in that kind's spec, and the field's feature.
const NEW_FIELDS: [(&str, &str, Feature); 5] = [
    (
        BackupRepositorySpec::KIND,
        "/s3/addressing",
        Feature::S3Addressing,
    ),
    (
        ObjectStoreSpec::KIND,
        "/s3/addressing",
        Feature::S3Addressing,
    ),
    (
        DataCenterSpec::KIND,
        "/telemetry/logs/tenant",
        Feature::ExportTenant,
    ),
    (
        DataCenterSpec::KIND,
        "/telemetry/metrics/tenant",
        Feature::ExportTenant,
    ),
    (
        DataCenterSpec::KIND,
        "/telemetry/traces/tenant",
        Feature::ExportTenant,
    ),
];

/// Refuses to set one of the [`NEW_FIELDS`] during an upgrade of the platform from a version that lacks the field.
pub(super) struct NewFields;

impl AdmissionStep for NewFields {
    async fn admit(
        &self,
        context: &AdmissionContext<'_>,
        request: &mut AdmissionRequest<'_>,
    ) -> ApiResult<()> {
        let Some(new) = &request.new else {
            return Ok(());
        };

        for (kind, field, feature) in NEW_FIELDS {
            let value = new.spec.pointer(field).filter(|value| !value.is_null());
            let old = request.old.as_ref().and_then(|old| old.spec.pointer(field));
            if new.kind == kind && value.is_some() && value != old {
                context.unguarded().check_feature(feature)?;
            }
        }

        Ok(())
    }
}
