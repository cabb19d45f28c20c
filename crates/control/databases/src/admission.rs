//! The admission step that keeps a `MigrationSet` consistent with what its units have applied.

use async_trait::async_trait;
use dujiang_api::migration::{Migration, MigrationSetSpec};
use dujiang_api::{Document, Kind as _};
use dujiang_apiserver::App;
use dujiang_apiserver::admission::{AdmissionRequest, AdmissionStep};
use dujiang_apiserver::error::ApiResult;
use dujiang_database::schema::checksum;

use crate::agents::{rejected, schema_states};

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

#[async_trait]
impl AdmissionStep for AppliedMigrations {
    async fn admit(&self, app: &App, request: &mut AdmissionRequest<'_>) -> ApiResult<()> {
        let (Some(old), Some(new)) = (
            migrations(request.old.as_ref()),
            migrations(request.new.as_ref()),
        ) else {
            return Ok(());
        };

        let changed: Vec<i32> = old
            .iter()
            .filter(|migration| !new.contains(migration))
            .map(|migration| migration.version)
            .collect();
        if changed.is_empty() {
            return Ok(());
        }

        let mut units = Vec::new();
        for (unit, state) in schema_states(app, request.name).await {
            units.push((
                unit,
                state
                    .map_err(|cause| {
                        rejected(format!("cannot tell which migrations are applied: {cause}"))
                    })?
                    .applied,
            ));
        }

        for version in changed {
            let mut applied = units
                .iter()
                .filter_map(|(unit, applied)| Some((unit, applied.get(&version)?)));

            // The oldest migrations may be omitted once every unit has them.
            let is_retired = new.first().is_some_and(|first| version < first.version)
                && applied.clone().count() == units.len();
            let sum = new
                .iter()
                .find(|migration| migration.version == version)
                .map(checksum);

            if let Some((unit, _)) = applied
                .find(|(_, it)| Some(*it) != sum.as_ref())
                .filter(|_| !is_retired)
            {
                let verb = if sum.is_some() { "edited" } else { "removed" };
                return Err(rejected(format!(
                    "migration {version} was {verb} after {unit} applied it; restore its text, and put the change in a new migration"
                )));
            }
        }

        Ok(())
    }
}
