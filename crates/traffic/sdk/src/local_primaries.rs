//! Direct access to the units whose primary is local, for batch tools that serve no requests.

use std::path::Path;
use std::sync::Arc;

use dujiang_pki::Identity;
use dujiang_types::Epoch;

use crate::application::Application;
use crate::background::primary_epoch;
use crate::context::{LayerState, UnitContext};
use crate::metrics::Metrics;
use crate::migrate::{Migration, MigrationError, migrate};
use crate::startup::{StartError, open_units};
use crate::units::Unit;

/// Returns a context for each unit whose local replica is the primary, so that a batch tool can run transactions
/// without serving requests. Creates the schema in an empty database. Takes the same files as [`crate::Options`].
///
/// Fails if a unit whose home is this data center is unavailable, because a tool would otherwise report success without
/// that unit.
pub async fn local_primaries<A: Application>(
    app: &A,
    units: &Path,
    secret: &Path,
    identity: &Path,
) -> Result<Vec<UnitContext>, StartError> {
    let units = open_units(A::NAME, units, secret, &Identity::from_file(identity)?)?;
    let metrics = Arc::new(Metrics::new(|metrics| app.register(metrics)));
    let state = LayerState {
        units,
        metrics,
        key_lookup_sql: A::KEY_LOOKUP_SQL,
        gateway: None,
    };
    let mut contexts = Vec::new();

    for unit in state.units.all() {
        match migrate_if_primary(&unit, app.migrations()).await {
            Ok(Some(epoch)) => contexts.push(state.context(unit, epoch)),
            Ok(None) => {}
            Err(error @ MigrationError::Edited { .. }) => {
                return Err(StartError::Migration(error.to_string()));
            }
            Err(failure) if unit.is_at_home() => {
                return Err(StartError::UnitUnavailable {
                    unit: unit.name().to_string(),
                    cause: failure.to_string(),
                });
            }
            // The unit's home is elsewhere, and a standby usually accepts no connections.
            Err(failure) => tracing::debug!(unit = %unit.name(), %failure, "skipping the unit"),
        }
    }

    Ok(contexts)
}

async fn migrate_if_primary(
    unit: &Unit,
    migrations: &[Migration],
) -> Result<Option<Epoch>, MigrationError> {
    let session = unit.pool.dedicated().await?;
    let epoch = primary_epoch(&session).await?;
    if let Some(epoch) = epoch
        && unit.is_writable()
    {
        // No instance may have migrated the schema yet.
        migrate(&session, epoch, migrations).await?;
    }
    Ok(epoch)
}
