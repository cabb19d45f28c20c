//! Replaces a replica's data directory by a copy of the primary, and sets the old one aside.
//!
//! The standby is stopped before the copy begins, so the copy contains every commit that the standby has acknowledged. The
//! old directory stays in place until the copy is complete, so an election in between can still use it.

use std::fs;
use std::path::{Path, PathBuf};

use dujiang_types::health::{Quarantine, RebuildOutcome};
use dujiang_unit::agent::Data;
use jiff::Timestamp;

use super::conf::slot;
use super::error::{PostgresError, file};
use super::make::{CLONE_TIMEOUT, install};
use super::standby::until_primary;
use super::state::Upstream;
use super::{Replica, memory};
use crate::files;

impl Replica {
    /// Rebuilds the replica from the primary `from`. The old data directory becomes `quarantine/`, replacing that of the
    /// previous rebuild. `request` identifies an operator's request; its outcome is recorded, and it is not retried.
    ///
    /// # Errors
    /// If the copy fails, the data directory is unchanged.
    pub async fn rebuild(&self, from: &Upstream, request: Option<Timestamp>) -> Result<(), PostgresError> {
        let cause = self.health().damage.unwrap_or_else(|| "requested by an operator".to_owned());
        let aside = self.settings.dir.join("quarantine");
        let outcome = |error| request.map(|requested_at| RebuildOutcome { requested_at, error });
        let copy = match self.stop_and_copy(from, &aside).await {
            Ok(copy) => copy,
            Err(error) => {
                // Frees the space taken by the partial copy.
                self.begin_data().await?;
                if let Some(failed) = outcome(Some(error.chain())) {
                    self.change(|state| state.rebuilds.last_request = Some(failed)).await?;
                }
                // The copy may have failed because the primary is lost, and then an election needs this replica's WAL.
                if request.is_none()
                    && self.data() == Data::Present
                    && let Err(error) = self.start().await
                {
                    tracing::warn!(unit = %self.settings.unit, error = error.chain(), "cannot restart the damaged replica");
                }
                return Err(error);
            }
        };
        let (data, settings, monitor) = (self.pgdata(), self.settings.clone(), self.monitor.clone());
        let succeeded = outcome(None);
        self.on_disk(move |durable| {
            if data.exists() {
                memory::release(&settings.programs, &data);
                fs::rename(&data, &aside).map_err(file("set aside", &data))?;
                let path = aside.display().to_string();
                tracing::warn!(unit = %settings.unit, path, cause, "set the data directory aside");
                durable.change(|state| state.rebuilds.quarantine = Some(Quarantine { path, cause }))?;
            }
            install(durable, &monitor, &settings.programs, &copy, &data)?;
            durable.change(|state| {
                let rebuilds = &mut state.rebuilds;
                rebuilds.completed = rebuilds.recent().chain([Timestamp::now()]).collect();
                rebuilds.last_request = succeeded.or(rebuilds.last_request.take());
            })
        })
        .await
    }

    async fn stop_and_copy(&self, from: &Upstream, aside: &Path) -> Result<PathBuf, PostgresError> {
        let session = self.connect_upstream(from).await?;
        until_primary(&session).await?;
        self.stop_now().await?;
        self.keep_slot(&session).await?;
        if aside.exists() && self.pgdata().exists() {
            let aside = aside.to_owned();
            tracing::warn!(unit = %self.settings.unit, path = %aside.display(), "removing the previous quarantine");
            self.on_disk(move |durable| {
                files::remove_dir(&aside).map_err(file("remove", &aside))?;
                durable.change(|state| state.rebuilds.quarantine = None)
            })
            .await?;
        }
        let copy = self.begin_data().await?;
        self.base_backup(from, &copy, &["--slot", &slot(&self.settings.dc)], CLONE_TIMEOUT).await?;
        Ok(copy)
    }
}
