//! The admission steps that check a `MigrationSet` against its units, and a unit's parameters against its zone.

use std::collections::BTreeMap;

use dujiang_api::application::ApplicationSpec;
use dujiang_api::postgres::extensions::PGAUDIT;
use dujiang_api::postgres::parameters::PGAUDIT_LOG;
use dujiang_api::unit::migration::{Migration, MigrationSetSpec};
use dujiang_api::unit::{Unit, UnitSpec};
use dujiang_api::{Document, Kind as _};
use dujiang_control_core::admission::{AdmissionContext, AdmissionRequest, AdmissionStep};
use dujiang_control_core::error::ApiResult;
use dujiang_types::version::Feature;

use crate::applied;
use crate::dependencies::check_extension;

/// Keeps a `MigrationSet` consistent with what its units have applied.
pub(crate) struct AppliedMigrations;

fn migrations(document: Option<&Document>) -> Option<Vec<Migration>> {
    Some(
        document
            .filter(|document| document.kind == MigrationSetSpec::KIND)?
            .typed::<MigrationSetSpec>()
            .ok()?
            .spec
            .migrations,
    )
}

impl AdmissionStep for AppliedMigrations {
    async fn admit(
        &self,
        context: &AdmissionContext<'_>,
        request: &mut AdmissionRequest<'_>,
    ) -> ApiResult<()> {
        let Some(new) = migrations(request.new.as_ref()) else {
            return Ok(());
        };
        let old = migrations(request.old.as_ref()).unwrap_or_default();

        let has_long_version = |set: &[Migration]| {
            set.last()
                .is_some_and(|last| i32::try_from(last.version).is_err())
        };
        if has_long_version(&new) && !has_long_version(&old) {
            context
                .unguarded()
                .check_feature(Feature::LongMigrationVersion)?;
        }

        // A rollout has made the same check against the databases themselves.
        if request.by_controller || new.starts_with(&old) {
            return Ok(());
        }

        let reader = &context.reader;
        let mut units = BTreeMap::new();
        for unit in reader.referring::<UnitSpec>(&ApplicationSpec::key(request.name)) {
            if !unit.spec.slots.is_empty() {
                units.insert(unit.name().to_owned(), applied::read(reader, unit)?);
            }
        }

        applied::check_migration_change(&old, &new, &units)
    }
}

/// Refuses to add `pgaudit.log` to a unit whose zone does not allow pgAudit, because the parameter loads that library.
pub(crate) struct AllowedAudit;

/// Decodes `document` if the document is a unit with the parameter `pgaudit.log`.
fn audited_unit(document: Option<&Document>) -> Option<Unit> {
    let document = document.filter(|document| document.kind == UnitSpec::KIND)?;
    let unit = document.typed::<UnitSpec>().ok()?;
    unit.spec
        .parameters
        .contains_key(PGAUDIT_LOG)
        .then_some(unit)
}

impl AdmissionStep for AllowedAudit {
    async fn admit(
        &self,
        context: &AdmissionContext<'_>,
        request: &mut AdmissionRequest<'_>,
    ) -> ApiResult<()> {
        let Some(unit) = audited_unit(request.new.as_ref()) else {
            return Ok(());
        };

        // After a zone has withdrawn pgAudit, a unit that uses pgAudit can still be changed, split and upgraded.
        if request.by_controller || audited_unit(request.old.as_ref()).is_some() {
            return Ok(());
        }

        check_extension(context.unguarded(), &unit, PGAUDIT)
    }
}
