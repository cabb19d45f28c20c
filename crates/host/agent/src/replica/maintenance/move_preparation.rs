//! A replica's part in the preparation of a planned move.

use dujiang_api::host::serving_addresses;
use dujiang_postgres::{PostgresError, Upstream};
use dujiang_types::{DcId, HostId};

use super::state::Maintenance;

impl Maintenance {
    /// Prepares this replica for a planned move to the data center `to`: the target prepares for its promotion, and any
    /// other replica prepares to follow the target. A failure is also logged here, because the move ignores it.
    pub(super) async fn prepare_move(&self, to: DcId) -> Result<(), PostgresError> {
        let is_target = self.current_unit()?.status.host_in(&to) == Some(&self.host());
        let result = if is_target {
            let instances = self.warming_instances().unwrap_or(0);
            self.replica.prepare_for_promotion(instances).await
        } else {
            self.prepare_to_follow(to).await
        };

        result.inspect_err(|error| {
            tracing::warn!(unit = %self.name(), error = error.chain(), "cannot prepare the move");
        })
    }

    async fn prepare_to_follow(&self, dc: DcId) -> Result<(), PostgresError> {
        if self.replica.state().open {
            self.replica.write_dirty_buffers().await?;
        } else {
            // A standby switches to the new timeline only after it has replayed the old timeline.
            self.replica.catch_up_replay().await?;
        }

        let address = self
            .resources
            .borrow()
            .replica(self.name(), &dc)
            .map(|(_, address)| address);
        let address = address
            .ok_or_else(|| PostgresError::State(format!("the replica in {dc} has no host")))?;
        self.replica
            .prepare_to_follow(&Upstream { dc, address })
            .await
    }

    /// The number of the application's instances on this host that open database sessions in advance of a move. `None`
    /// if the application opens no such sessions.
    fn warming_instances(&self) -> Option<usize> {
        let resources = self.resources.borrow();
        let unit = self.unit(&resources)?;
        let application = resources.applications.get(&unit.spec.application)?;
        let host = resources
            .hosts
            .get(&HostId::from(&self.replica.settings().member))?;

        // A Pod gets the units file too late.
        let has_pool = application.spec.workload().connector().owns_sessions()
            && application.spec.image.is_none();
        let is_in_use = !unit.spec.slots.is_empty() && unit.status.closed.is_none();
        (has_pool && is_in_use).then(|| serving_addresses(application, host).len())
    }
}
