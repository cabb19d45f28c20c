//! Finds the databases that an earlier version of their application can no longer use, so that a rollback is refused.
//!
//! Instances of such a version refuse the unit's requests, but pass their readiness probes, which read no database. A
//! rollback therefore needs an answer from every primary, unless the operator forces the rollback.

use std::sync::Arc;

use dujiang_api::application::Application;
use dujiang_assignment::{TaskState, Work};
use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_database::command::Command;
use dujiang_database::schema::{Lockout, SchemaState};
use dujiang_types::UnitId;
use tokio::task::JoinSet;

use crate::tasks;

/// What the primaries of some applications have answered about their lockouts.
#[derive(Debug, Default)]
pub struct Lockouts {
    /// Each lockout, with the unit that has recorded it.
    pub found: Vec<(UnitId, Lockout)>,
    unanswered: Vec<UnitId>,
}

impl Lockouts {
    /// Asks the primaries of the SDK applications among `applications`. Fails if the control store does not accept the
    /// tasks.
    pub async fn read(cluster: &Arc<Cluster>, applications: &[&Application]) -> ApiResult<Self> {
        let cache = cluster.unguarded_snapshot();
        let mut calls = JoinSet::new();
        for (id, unit) in &cache.units {
            let is_selected = applications.iter().any(|application| {
                application.spec.workload().holds_credentials()
                    && application.id() == unit.spec.application.as_str()
            });

            if is_selected && let Some(host) = unit.status.host_in(&unit.status.home) {
                let cluster = Arc::clone(cluster);
                let id = id.clone();
                let subject = unit.key();
                let host = host.clone();
                calls.spawn(async move {
                    let work = Work::Database {
                        unit: id.clone(),
                        command: Command::InspectSchema,
                    };
                    let state = Box::pin(tasks::call(&cluster, &subject, &host, work)).await;
                    (id, state)
                });
            }
        }

        let mut lockouts = Self::default();
        for (unit, state) in calls.join_all().await {
            let TaskState::Succeeded(result) = state? else {
                lockouts.unanswered.push(unit);
                continue;
            };

            let schema: SchemaState = serde_json::from_value(result).map_err(ApiError::internal)?;
            let found = schema.lockouts().map(|lockout| (unit.clone(), lockout));
            lockouts.found.extend(found);
        }

        Ok(lockouts)
    }

    /// Why a rollback must wait; `None` if every primary has answered, or if the rollback is forced.
    pub fn reason_to_wait(&self, is_forced: bool) -> Option<String> {
        let unit = self.unanswered.iter().min()?;
        (!is_forced).then(|| {
            format!(
                "the primary of {unit} does not answer, so it is unknown whether the earlier version can use its data; repair the unit, or cancel the rollback and repeat it with --force"
            )
        })
    }
}
