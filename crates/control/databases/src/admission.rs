//! The admission step that keeps a `MigrationSet` consistent with what its units have applied.

use std::collections::BTreeMap;

use dujiang_api::migration::{Migration, MigrationSetSpec};
use dujiang_api::platform::ApplicationSpec;
use dujiang_api::unit::UnitSpec;
use dujiang_api::{Document, Kind as _};
use dujiang_control_core::admission::{AdmissionContext, AdmissionRequest, AdmissionStep};
use dujiang_control_core::error::ApiResult;

use crate::applied;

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
        let (Some(old), Some(new)) = (
            migrations(request.old.as_ref()),
            migrations(request.new.as_ref()),
        ) else {
            return Ok(());
        };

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
