//! Plans a restore: chooses the backups, the host and the PostgreSQL version for each unit.

use std::collections::BTreeMap;

use dujiang_api::operation::Operation;
use dujiang_api::postgres::parameters::major_version;
use dujiang_api::unit::Unit;
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::cluster::unit_state::ObservedState;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::Context;
use dujiang_database::command::Command;
use dujiang_database::lineage::Lineage;
use dujiang_database::reconciliation::{Purpose, ReconciliationReport};
use dujiang_database::restore::common_until;
use dujiang_database::series::RecoveryTarget;
use dujiang_types::{AppId, DcId, UnitId};
use dujiang_unit::controller::check_activation;
use dujiang_workflow::Progress;
use futures_util::future::join_all;
use jiff::Timestamp;

use super::fencing::is_lost;
use super::precheck::Proposal;
use super::state::{RestoreState, RestoredUnit};
use crate::agents;
use crate::masking::MaskingVersion;
use crate::workflows::steps::CALL_INTERVAL;
use crate::{lineage, sources};

/// Returns the units of an application that have slots, and so serve its data. The shadow of an upgrade and the
/// unfinished target of a split are left out.
pub(crate) fn owners(cache: &ResourceCache, application: &AppId) -> BTreeMap<UnitId, Unit> {
    lineage::units(cache, application.as_str())
        .into_iter()
        .filter(|unit| !unit.spec.slots.is_empty())
        .filter_map(|unit| Some((UnitId::new(unit.id()).ok()?, unit)))
        .collect()
}

/// A request to restore some units of an application to one time. Fields that [`RestoreState`] also has mean the same
/// there.
pub(crate) struct Request {
    pub(crate) application: AppId,
    /// The lineage of the application whose backups are restored.
    pub(crate) lineage: Lineage,
    pub(crate) purpose: Purpose,
    pub(crate) time: Option<Timestamp>,
    pub(crate) reads_replaced: bool,
    pub(crate) masking: Option<MaskingVersion>,
    pub(crate) units: BTreeMap<UnitId, Unit>,
    pub(crate) live: Vec<UnitId>,
}

impl Request {
    /// Chooses the backups and the host for each unit of the restore. Uses only the store and the agents' reports, and
    /// contacts no host.
    fn place(&self, cluster: &Cluster) -> ApiResult<BTreeMap<UnitId, RestoredUnit>> {
        self.units
            .iter()
            .map(|(id, unit)| Ok((id.clone(), self.place_unit(cluster, unit)?)))
            .collect()
    }

    fn target(&self) -> RecoveryTarget {
        self.time
            .map_or(RecoveryTarget::Latest, RecoveryTarget::Time)
    }

    /// Fails if a unit has no backups or no host for its copy, or if reported damage makes the restore's target
    /// unreachable. Contacts no host.
    pub(crate) fn check_reports(&self, cluster: &Cluster) -> ApiResult<()> {
        for unit in self.units.values() {
            let restored = self.place_unit(cluster, unit)?;
            sources::check_reported_damage(cluster, &restored.source, &self.target())
                .map_err(|error| name_unit(unit, error))?;
        }

        Ok(())
    }

    /// Fails unless the repositories have a backup from which each unit can reach the restore's target. Changes
    /// nothing.
    pub(crate) async fn check_repositories(&self, cluster: &Cluster) -> ApiResult<()> {
        let placed = self.place(cluster)?;
        let target = self.target();
        let mut checks = Vec::new();
        for (unit, restored) in self.units.values().zip(placed.values()) {
            let replica = (unit, &restored.dc);
            let check = sources::check_repository(cluster, replica, &restored.source, &target);
            checks.push(Box::pin(check));
        }

        let outcomes = join_all(checks).await;
        for (unit, outcome) in self.units.values().zip(outcomes) {
            outcome.map_err(|error| name_unit(unit, error))?;
        }

        Ok(())
    }

    /// Fails if the application's `precheck` hook refuses the restore. Returns a note for each unit that gave no answer.
    pub(crate) async fn precheck(&self, cluster: &Cluster) -> ApiResult<Vec<String>> {
        let proposal = Proposal {
            application: &self.application,
            to: self
                .time
                .map_or_else(|| cluster.now(), |time| common_until(&self.lineage, time)),
            restored: self.units.keys().collect(),
            live: &self.live,
            reads_replaced: self.reads_replaced,
        };
        Box::pin(proposal.check(cluster)).await
    }

    /// Fails if the latest data is to be masked, and one of its columns has no rule.
    pub(crate) async fn check_masking(&self, cluster: &Cluster) -> ApiResult<()> {
        match (&self.masking, self.time) {
            (Some(masking), None) => Box::pin(masking.check_current_tables(cluster)).await,
            _ => Ok(()),
        }
    }

    fn place_unit(&self, cluster: &Cluster, unit: &Unit) -> ApiResult<RestoredUnit> {
        let name = unit.name();
        let status = &unit.status;
        let slots = &unit.spec.slots;
        let source = self.lineage.source(slots, self.time);
        let source = source.map_err(|error| rejected(format!("{name}: {error}")))?;

        // The copy becomes the primary, so the unit keeps its home unless that has failed.
        let view = agents::view(cluster, unit);
        let is_test = self.purpose == Purpose::Test;
        let is_lost = is_lost(unit);
        let has_home =
            view.replicas.contains_key(&status.home) && (!is_lost || status.awaits_restore);
        let dc = if has_home && !is_test {
            status.home.clone()
        } else {
            agents::worker(unit, &view)?
        };
        if !is_test {
            check_replaceable(cluster, unit, &dc)?;
        }

        let host = status.host_in(&dc).cloned();
        let needs_archived = is_lost && self.reads_replaced && self.time.is_some();
        let latest = self.lineage.source(slots, None).ok();

        Ok(RestoredUnit {
            host: host.ok_or_else(|| rejected(format!("{name} has no replica in {dc}")))?,
            dc,
            source,
            version: None,
            is_lost,
            archived: if needs_archived { latest } else { None },
            archived_address: None,
            copy: None,
            address: None,
            applied: BTreeMap::new(),
            report: ReconciliationReport::default(),
        })
    }

    /// Runs the first step of a restore: checks that every unit's backups reach the target time, and stores the plan, a
    /// [`RestoreState`], in `state`.
    pub(crate) async fn plan(
        self,
        ctx: &mut Context,
        operation: &mut Operation,
        copy: String,
        state: &mut Option<RestoreState>,
    ) -> ApiResult<Progress> {
        let mut restore = RestoreState {
            purpose: self.purpose,
            copy,
            reads_replaced: self.reads_replaced,
            masking: self.masking.clone(),
            units: self.place(&ctx.cluster)?,
            live: self.live.clone(),
            ..RestoreState::new(operation.id(), self.application.clone(), self.time)
        };

        let target = restore.target();
        let mut checks = Vec::new();
        for (unit, restored) in self.units.values().zip(restore.units.values_mut()) {
            let check = self.check_hosts(&ctx.cluster, operation.clone(), unit, restored, &target);
            checks.push(Box::pin(check));
        }

        let mut events = Vec::new();
        let outcomes = join_all(checks).await;
        for (unit, outcome) in self.units.values().zip(outcomes) {
            let Some(reason) = outcome.map_err(|error| name_unit(unit, error))? else {
                ctx.retry_after = Some(CALL_INTERVAL);
                return Ok(Progress::Waiting);
            };
            events.push(reason);
        }

        for reason in events {
            operation.status.log("restoring", reason, ctx.cluster.now());
        }

        *state = Some(restore);
        Ok(Progress::Done)
    }

    /// Completes a unit's plan with the facts that only hosts know: the base backup and the installed PostgreSQL
    /// releases. Returns a description for the operation's log, or `None` if the step must wait.
    async fn check_hosts(
        &self,
        cluster: &Cluster,
        mut operation: Operation,
        unit: &Unit,
        restored: &mut RestoredUnit,
        target: &RecoveryTarget,
    ) -> ApiResult<Option<String>> {
        let replica = (unit, &restored.dc);
        let known_events = operation.status.events.len();
        let Some(backup) =
            sources::check_reachable(cluster, &mut operation, replica, &restored.source, target)
                .await?
        else {
            return Ok(None);
        };

        if self.purpose != Purpose::Test {
            restored.version = choose_version(cluster, unit, &restored.source.version).await?;
        }

        let mut parts = vec![format!(
            "{} from backup {} in {}",
            unit.name(),
            backup.label,
            restored.dc
        )];
        if let Some(version) = &restored.version {
            parts.push(format!("it will run PostgreSQL {version}"));
        }
        let warnings = operation.status.events.into_iter().skip(known_events);
        parts.extend(warnings.map(|event| event.reason));

        Ok(Some(parts.join("; ")))
    }
}

/// Prefixes an error with the name of the unit that it concerns.
fn name_unit(unit: &Unit, mut error: ApiError) -> ApiError {
    error.0.detail = format!("{}: {}", unit.name(), error.0.detail);
    error
}

/// Fails unless the safety rules allow a restored copy in `dc` to replace the unit's database now, judged by the latest
/// reports of the unit's replicas.
pub(super) fn check_replaceable(cluster: &Cluster, unit: &Unit, dc: &DcId) -> ApiResult<()> {
    check_activation(&ObservedState::of(cluster, unit).view(unit, None), dc)
        .map_err(|error| rejected(format!("{}: {error}", unit.name())))
}

/// Chooses the PostgreSQL release for restored data that was written by the release `written`. Returns `None` if the
/// unit already runs that major version and does not await a restore. Otherwise the choice must be installed on all
/// reporting hosts: `written` itself if possible, or else the latest release of its major version.
async fn choose_version(
    cluster: &Cluster,
    unit: &Unit,
    written: &str,
) -> ApiResult<Option<String>> {
    let major = major_version(written).map_err(rejected)?;
    let running = lineage::current(&cluster.unguarded_snapshot(), unit)
        .status
        .version;
    let own = unit.version().or(running.as_deref());
    if !unit.status.awaits_restore && own.map(major_version) == Some(Ok(major)) {
        return Ok(None);
    }

    let mut common: Option<Vec<String>> = None;
    for dc in agents::view(cluster, unit).replicas.into_keys() {
        let mut installed: Vec<String> =
            agents::call(cluster, unit, &dc, Command::ListVersions).await?;
        installed.retain(|version| {
            major_version(version) == Ok(major)
                && common
                    .as_ref()
                    .is_none_or(|others| others.contains(version))
        });
        common = Some(installed);
    }

    // Among the releases of one major version, a longer number is later.
    let candidates = common.unwrap_or_default().into_iter();
    let chosen =
        candidates.max_by_key(|version| (version == written, version.len(), version.clone()));
    chosen.map(Some).ok_or_else(|| {
        rejected(format!(
            "the backup needs PostgreSQL {major}; install {written} on the hosts of all replicas"
        ))
    })
}
