//! The step of a test restore that runs `pg_amcheck` on each copy, and maintains the condition `DataIntact`.
//!
//! A copy has the pages of the primary's last backup with all later WAL, so it has the primary's corruption too.

use dujiang_api::unit::{DATA_INTACT, Unit, UnitSpec};
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_database::command::Command;
use dujiang_types::validation::join;
use dujiang_workflow::Progress;

use super::attempt::{Attempt, Job, decode};
use super::state::BATCH;
use crate::conditions;
use crate::workflows::steps::CALL_INTERVAL;

impl Attempt<'_> {
    /// Checks the tables and indexes of all restored copies with `pg_amcheck`. If a copy is corrupt, first commits the
    /// unit's condition `DataIntact`, and then fails.
    pub(crate) async fn check_integrity(&mut self) -> ApiResult<Progress> {
        let mut jobs = Vec::new();
        for (id, restored) in &self.restore.units {
            let copy = self.restore.copy.clone();
            jobs.push(Job::on_copy(id, restored, Command::CheckIntegrity { copy }));
        }
        let Some(outcomes) = self.run_jobs(&jobs).await? else {
            return Ok(Progress::Waiting);
        };

        let mut failure = None;
        let mut changed = Vec::new();
        for (job, outcome) in jobs.iter().zip(outcomes) {
            let corrupt: Vec<String> = decode(outcome)?;
            let reason = (!corrupt.is_empty()).then(|| {
                format!(
                    "pg_amcheck has found corruption in {}; follow the runbook DatabaseCorrupt",
                    join(&corrupt)
                )
            });

            let cluster = &self.ctx.cluster;
            let mut unit = cluster.require::<UnitSpec>(job.unit.as_str()).await?;
            if let Some(reason) = &reason {
                failure = Some(format!("{}: {reason}", unit.name()));
            }
            if conditions::fault(&unit, DATA_INTACT) != reason.as_deref() {
                conditions::replace_fault(&mut unit, DATA_INTACT, reason.as_deref(), cluster.now());
                changed.push(unit);
            }
        }

        // A step that fails writes nothing, so the conditions are committed by an attempt of their own.
        changed.truncate(BATCH);
        if !changed.is_empty() {
            for unit in &changed {
                self.ctx.txn.save(unit)?;
            }

            // A waiting step commits only together with a change of its operation.
            let names = join(changed.iter().map(Unit::name));
            self.log(
                "checked",
                format!("the condition DataIntact of {names} has changed"),
            );
            self.ctx.retry_after = Some(CALL_INTERVAL);
            return Ok(Progress::Waiting);
        }

        if let Some(reason) = failure {
            return Err(rejected(reason));
        }

        self.log("checked", "pg_amcheck has found no corruption".to_owned());
        Ok(Progress::Done)
    }
}
