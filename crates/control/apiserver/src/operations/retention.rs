//! Deletes the oldest finished operations.

use std::time::Duration;

use async_trait::async_trait;
use dujiang_api::Kind as _;
use dujiang_api::operation::{Operation, OperationSpec};
use dujiang_cluster::Cluster;
use dujiang_cluster::controller::{Action, Controller, Event, Queue, SINGLETON};

use crate::error::ApiResult;

/// Finished operations retained: years of history in a few MiB.
const FINISHED_MAX: usize = 2_000;
/// One pass serves all changes within this time.
const DELAY: Duration = Duration::from_secs(60);

pub(crate) struct Retention;

#[async_trait]
impl Controller for Retention {
    fn watch(&self, _: &Cluster, event: &Event, queue: &mut Queue) {
        if event.affects(&[OperationSpec::PLURAL]) {
            queue.add_after(SINGLETON, DELAY);
        }
    }

    async fn reconcile(&self, cluster: &Cluster, _: &str) -> ApiResult<Action> {
        let cache = cluster.cache();
        for operation in surplus(cache.list::<OperationSpec>().collect(), FINISHED_MAX) {
            // Finished operations never change, so a conflict means that it is already deleted.
            let _ = cluster
                .store()
                .delete_if(&operation.key(), operation.metadata.revision)
                .await?;
        }

        Ok(Action::Done)
    }
}

/// The finished operations other than the newest `keep`.
fn surplus(mut operations: Vec<&Operation>, keep: usize) -> Vec<&Operation> {
    operations.retain(|operation| operation.status.state.is_finished());
    operations.sort_by_key(|operation| operation.metadata.revision);
    operations.truncate(operations.len().saturating_sub(keep));
    operations
}

#[cfg(test)]
mod tests {
    use dujiang_api::operation::OperationState::{Failed, Pending, Running, Succeeded};
    use dujiang_api::operation::{Drain, OperationSpec, OperationStatus};
    use dujiang_api::{DcId, Revision};

    use super::*;

    #[test]
    fn prunes_only_oldest_finished() {
        let spec = OperationSpec::new(&Drain {
            dc: DcId::new("a").unwrap(),
        });
        let all = [
            (5, Succeeded),
            (1, Running),
            (2, Pending),
            (3, Failed),
            (4, Succeeded),
        ]
        .map(|(revision, state)| {
            let status = OperationStatus {
                state,
                ..OperationStatus::default()
            };
            Operation::new("op", spec.clone(), status).with_revision(Revision(revision))
        });

        let revisions = |keep| {
            surplus(all.iter().collect(), keep)
                .iter()
                .map(|operation| operation.metadata.revision.0)
                .collect::<Vec<_>>()
        };
        assert_eq!(revisions(3), Vec::<u64>::new());
        assert_eq!(revisions(1), [3, 4]);
        assert_eq!(revisions(0), [3, 4, 5]);
    }
}
