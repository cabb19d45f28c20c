//! Asks an application whether it would refuse a restore, while all of its units still serve.
//!
//! The reconciliation has the last word. A unit that cannot answer therefore does not prevent the restore, which may be
//! the cure for that unit.

use dujiang_api::unit::{Phase, Unit};
use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_database::command::Command;
use dujiang_database::reconciliation::{PeerRole, Precheck};
use dujiang_types::version::Feature;
use dujiang_types::{AppId, UnitId};
use futures_util::future::join_all;
use jiff::Timestamp;

use crate::agents;

/// A restore of some units of an application, as the application's `precheck` hook sees it.
pub(super) struct Proposal<'a> {
    pub(super) application: &'a AppId,
    pub(super) to: Timestamp,
    pub(super) restored: Vec<&'a UnitId>,
    pub(super) live: &'a [UnitId],
    pub(super) reads_replaced: bool,
}

impl Proposal<'_> {
    /// Runs the hook in each serving database that the reconciliation would read, and fails if the hook refuses. Returns
    /// a note for each unit that gave no answer.
    pub(super) async fn check(&self, cluster: &Cluster) -> ApiResult<Vec<String>> {
        let cache = cluster.unguarded_snapshot();
        let application = cache.applications.get(self.application);
        let hook = application.and_then(|application| {
            let hooks = application.spec.hooks.as_ref()?.reconcile.as_ref()?;
            hooks.precheck.as_ref()
        });
        if hook.is_none() {
            return Ok(Vec::new());
        }

        let find = |id: &UnitId| cache.units.get(id).cloned();
        let restored: Vec<Unit> = self.restored.iter().copied().filter_map(find).collect();
        let live: Vec<Unit> = self.live.iter().filter_map(find).collect();
        let slots = |units: &[Unit]| {
            let slots = units.iter().flat_map(|unit| &unit.spec.slots);
            slots.copied().collect::<Vec<_>>()
        };

        let mut asked: Vec<_> = live.iter().map(|unit| (unit, PeerRole::Live)).collect();
        if self.reads_replaced {
            asked.extend(restored.iter().map(|unit| (unit, PeerRole::Replaced)));
        }
        asked.retain(|(unit, _)| unit.status.phase == Phase::Serving);

        let mut calls = Vec::new();
        for (unit, role) in &asked {
            let precheck = Precheck {
                to: self.to,
                slots: slots(&restored),
                live_slots: slots(&live),
                own_slots: unit.spec.slots.clone(),
                role: *role,
            };
            calls.push(Box::pin(ask(cluster, unit, precheck)));
        }

        let mut notes = Vec::new();
        for ((unit, _), answer) in asked.iter().zip(join_all(calls).await) {
            let name = unit.name();
            match answer {
                Ok(None) => {}
                Ok(Some(reason)) => {
                    return Err(rejected(format!(
                        "{name}: the application refuses the restore: {reason}"
                    )));
                }
                Err(error) => notes.push(format!(
                    "the application's precheck gave no answer: {}",
                    error.0.detail
                )),
            }
        }

        Ok(notes)
    }
}

async fn ask(cluster: &Cluster, unit: &Unit, precheck: Precheck) -> ApiResult<Option<String>> {
    cluster.check_feature(Feature::RestorePrecheck)?;
    let command = Command::PrecheckRestore(Box::new(precheck));
    agents::call(cluster, unit, &unit.status.home, command).await
}
