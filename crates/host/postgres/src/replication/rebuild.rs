//! Replaces a replica's data directory with a base backup of the primary, and quarantines the old one.
//!
//! The standby is stopped before the copy begins, so the copy contains every commit that the standby has
//! acknowledged. The old directory stays in place until the copy is complete, so an election in between can
//! still use it.

use std::fs;
use std::path::{Path, PathBuf};

use dujiang_api::postgres::health::{Quarantine, RebuildOutcome};
use dujiang_service::files;
use dujiang_unit::agent::Data;
use jiff::Timestamp;

use super::bootstrap::{NO_TIMEOUT, install};
use super::standby::wait_for_promotion;
use crate::configuration::config::slot_name;
use crate::configuration::state::Upstream;
use crate::error::{PostgresError, file_error};
use crate::replica::Replica;
use crate::shared_memory;

impl Replica {
    /// Rebuilds the replica from the primary `from`. The old data directory becomes `quarantine/`, and replaces the
    /// directory that the previous rebuild left there.
    ///
    /// `request` is the time of an operator's request for this rebuild, if there was one. The outcome of such a request
    /// is recorded, and a failed request is not retried.
    ///
    /// # Errors
    /// If the copy fails, the data directory is unchanged.
    pub async fn rebuild(
        &self,
        from: &Upstream,
        request: Option<Timestamp>,
    ) -> Result<(), PostgresError> {
        let cause = self
            .health()
            .damage
            .unwrap_or_else(|| "requested by an operator".to_owned());
        let quarantine = self.settings.dir.join("quarantine");
        let outcome = |error| {
            request.map(|requested_at| RebuildOutcome {
                requested_at,
                error,
            })
        };

        let copy = match self.stop_and_copy(from, &quarantine).await {
            Ok(copy) => copy,
            Err(error) => {
                // Frees the space taken by the partial copy.
                self.create_staging_dir().await?;
                if let Some(failed) = outcome(Some(error.chain())) {
                    self.update_state(|state| state.rebuilds.last_request = Some(failed))
                        .await?;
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

        let data = self.pgdata();
        let settings = self.settings.clone();
        let monitor = self.monitor.clone();
        let succeeded = outcome(None);
        self.run_blocking(move |state_file| {
            if data.exists() {
                shared_memory::release(&settings.installation, &data);
                fs::rename(&data, &quarantine).map_err(file_error("quarantine", &data))?;
                let path = quarantine.display().to_string();
                tracing::warn!(unit = %settings.unit, path, cause, "quarantined the data directory");
                state_file.update(|state| state.rebuilds.quarantine = Some(Quarantine { path, cause }))?;
            }

            install(state_file, &monitor, &settings.installation, &copy, &data)?;
            state_file.update(|state| {
                let rebuilds = &mut state.rebuilds;
                rebuilds.completed = rebuilds.recent().chain([Timestamp::now()]).collect();
                rebuilds.last_request = succeeded.or(rebuilds.last_request.take());
            })
        })
        .await
    }

    async fn stop_and_copy(
        &self,
        from: &Upstream,
        quarantine: &Path,
    ) -> Result<PathBuf, PostgresError> {
        let session = self.connect_upstream(from).await?;
        wait_for_promotion(&session).await?;
        self.stop_now().await?;
        self.ensure_slot(&session).await?;
        if quarantine.exists() && self.pgdata().exists() {
            let quarantine = quarantine.to_owned();
            tracing::warn!(unit = %self.settings.unit, path = %quarantine.display(), "removing the previous quarantine");
            self.run_blocking(move |state_file| {
                files::remove_dir(&quarantine).map_err(file_error("remove", &quarantine))?;
                state_file.update(|state| state.rebuilds.quarantine = None)
            })
            .await?;
        }

        let copy = self.create_staging_dir().await?;
        self.base_backup(
            from,
            &copy,
            &["--slot", &slot_name(&self.settings.member)],
            NO_TIMEOUT,
        )
        .await?;

        Ok(copy)
    }
}
