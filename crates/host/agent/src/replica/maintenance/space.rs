//! Checks the size of the unit's database while the replica is its primary.

use std::future::pending;
use std::time::Duration;

use dujiang_api::unit::Unit;
use dujiang_postgres::SpaceLimits;
use dujiang_types::Epoch;
use tokio::sync::watch;
use tokio::time::sleep;

use super::state::Maintenance;
use crate::assignment::ResourceCache;

const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The upper bound, in MiB, of the `temp_file_limit` that the agent derives from an application's database size limit.
/// This PostgreSQL parameter limits each process's temporary files.
const TEMP_FILE_LIMIT_MIB_MAX: u32 = 1 << 20;

impl Maintenance {
    /// The application's size limit for this database, in MiB. `None` if no limit is set, or the agent has no record of
    /// the application.
    pub(super) fn size_mib(&self, resources: &ResourceCache) -> Option<u32> {
        let application = &self.replica.settings().application;
        resources
            .applications
            .get(application)?
            .spec
            .database_options
            .size_mib
    }

    /// A copy of the unit whose parameter `temp_file_limit` defaults to the database's size limit, `size_mib`.
    ///
    /// A single query with too many temporary files then fails with a clear error, also on a standby. The primary's
    /// size checks limit all queries together.
    pub(super) fn with_temp_file_limit(unit: &Unit, size_mib: Option<u32>) -> Unit {
        let mut unit = unit.clone();
        if let Some(size_mib) = size_mib {
            let limit = format!("{}MB", size_mib.min(TEMP_FILE_LIMIT_MIB_MAX));
            let parameters = &mut unit.spec.parameters;
            parameters
                .entry("temp_file_limit".to_owned())
                .or_insert(limit);
        }
        unit
    }

    /// The epoch and the size limit in MiB to enforce, or `None` unless this replica is the serving primary. The epoch
    /// is included, because a new primary inherits the write restriction of the former primary.
    fn wanted_size(&self, resources: &ResourceCache) -> Option<(Epoch, Option<u32>)> {
        let unit = self.serving_unit(resources)?;
        Some((unit.status.epoch, self.size_mib(resources)))
    }

    /// While this replica is the serving primary, restricts writes when the database reaches its size limit or the disk
    /// is full. Returns when the agent's assignment cache closes.
    pub(super) async fn enforce_space_while_primary(
        &self,
        mut is_disk_full: watch::Receiver<bool>,
    ) {
        let mut resources = self.resources.clone();
        let mut last_error = None;

        loop {
            let wanted = self.wanted_size(&resources.borrow_and_update());
            let mut interval = None;
            if let Some((_, size_mib)) = wanted {
                let limits = SpaceLimits {
                    size_mib,
                    is_disk_full: *is_disk_full.borrow_and_update(),
                };
                let result = Box::pin(self.replica.enforce_space(limits)).await;
                interval = match &result {
                    Ok(status) => status.check_interval(),
                    Err(_) => Some(RETRY_DELAY),
                };

                let error = result.err().map(|error| error.chain());
                if error.is_some() && error != last_error {
                    tracing::warn!(unit = %self.name(), error, "cannot enforce the database's size limit");
                }
                last_error = error;
            } else {
                self.replica.forget_space();
            }

            let is_closed = async {
                let changed = resources.wait_for(|cache| self.wanted_size(cache) != wanted);
                changed.await.is_err()
            };
            let next_check = async {
                match interval {
                    Some(interval) => sleep(interval).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                is_closed = is_closed => if is_closed {
                    return;
                },
                Ok(()) = is_disk_full.changed() => {}
                () = next_check => {}
            }
        }
    }
}
