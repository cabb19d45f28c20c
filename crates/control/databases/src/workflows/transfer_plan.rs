//! Turns the request for an upgrade, a rollback or a split into a transfer of slots between two units.

use dujiang_api::Kind as _;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::operation::Params;
use dujiang_api::operation::cutover::RequestHold;
use dujiang_api::postgres::parameters::major_version;
use dujiang_api::unit::ownership::{compress, expand};
use dujiang_api::unit::{Phase, Unit, UnitSpec};
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::{Cluster, deletion};
use dujiang_database::command::Command;
use dujiang_database::operation::{RollBackUpgrade, SplitUnit, UpgradeDatabase};
use dujiang_types::shadow::{SHADOW_SUFFIX, is_shadow};
use dujiang_types::validation::join;
use dujiang_types::{DcId, SlotRange, UnitId};
use serde::{Deserialize, Serialize};

use super::steps::check_unlinked;
use super::update::check_installed;
use crate::agents;
use crate::secret_rotation::check_may_link;

/// The plan and the progress of a split, a major upgrade or a rollback, stored as the operation's result. In an upgrade
/// or a rollback, the target is the source's shadow.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Transfer {
    pub(super) source: UnitId,
    pub(super) target: UnitId,
    /// The slots that move from the source's database to the target's database.
    pub(super) slots: Vec<SlotRange>,
    /// The slots that stay with the source unit. Empty unless the transfer is a split.
    pub(super) kept: Vec<SlotRange>,
    /// The PostgreSQL release of the target unit, or `None` to use the default of its hosts.
    pub(super) version: Option<String>,
    /// The data center in which the target unit's primary starts.
    pub(super) home: DcId,
    /// Whether the source's data must be copied to the target. `false` if the target has replicated from the source
    /// since an earlier cutover.
    pub(super) needs_copy: bool,
    /// The major versions that the source and the target run before the cutover.
    pub(super) major_versions: [u64; 2],
    /// How many replicas have been prepared so far for the cutover of an upgrade or rollback. The step `prepare`
    /// continues with the next replica.
    pub(super) prepared: usize,
    /// The preflight's notes for the operator, about parts of the source that the copy does not leave unchanged.
    pub(super) notes: Vec<String>,
    /// The number of rows that were compared between the source and the target, and found equal. `None` before the
    /// comparison.
    pub(super) rows_compared: Option<u64>,
    #[serde(flatten)]
    pub(super) hold: RequestHold,
}

impl Transfer {
    fn of_all_slots(source: &Unit, target: UnitId, version: Option<String>) -> ApiResult<Self> {
        Ok(Self {
            source: UnitId::new(source.id()).map_err(ApiError::internal)?,
            target,
            slots: source.spec.slots.clone(),
            kept: Vec::new(),
            version,
            home: source.status.home.clone(),
            needs_copy: true,
            major_versions: [0; 2],
            prepared: 0,
            notes: Vec::new(),
            rows_compared: None,
            hold: RequestHold::default(),
        })
    }

    pub(super) fn is_split(&self) -> bool {
        !self.kept.is_empty()
    }

    pub(super) fn summary(&self) -> String {
        let version = self
            .version
            .as_ref()
            .map_or_default(|version| format!(" on PostgreSQL {version}"));
        if !self.is_split() {
            return format!("switch {} to a database{version}", self.source);
        }

        format!(
            "transfer slots {} from {} to {}{version}",
            join(&self.slots),
            self.source,
            self.target
        )
    }
}

/// The parameters of a split, a major upgrade or an upgrade's rollback. The three share one workflow, which moves slots
/// from one database to another.
pub(super) trait TransferRequest: Params {
    /// Whether this request is a split, in which the source unit keeps some of its slots. In an upgrade or a rollback,
    /// all slots move to the other database.
    const IS_SPLIT: bool = false;

    /// Returns the id of the unit that this request splits, upgrades or rolls back. The request may also name that
    /// unit's shadow.
    fn unit(&self) -> &UnitId;

    /// Chooses the target unit and the slots of the transfer. Uses the store and the agents' reports, and sends no
    /// command to an agent.
    fn plan(
        &self,
        cluster: &Cluster,
        source: &Unit,
    ) -> impl Future<Output = ApiResult<Transfer>> + Send;
}

/// Returns the unit `id` if it has slots, and otherwise the unit with which it replicates. This lets a request name
/// either a unit or its shadow.
pub(super) async fn slot_owner(cluster: &Cluster, id: &UnitId) -> ApiResult<Unit> {
    let unit = cluster.require::<UnitSpec>(id.as_str()).await?;
    match unit.status.link() {
        _ if !unit.spec.slots.is_empty() => Ok(unit),
        Some(link) => cluster.require::<UnitSpec>(link.peer.as_str()).await,
        None => Err(rejected(format!(
            "{id} has no slots; `dujiang delete unit {id}` removes it"
        ))),
    }
}

/// Reads the other unit of an unfinalized major upgrade: the shadow of `unit`, or the serving unit if `unit` is the
/// shadow. Fails if `unit` has no such upgrade.
pub(super) async fn upgrade_peer(cluster: &Cluster, unit: &Unit) -> ApiResult<Unit> {
    let link = unit.status.link().filter(|link| link.is_upgrade);
    let link = link.ok_or_else(|| {
        rejected(format!(
            "{} has no major upgrade that awaits finalization",
            unit.name()
        ))
    })?;

    cluster.require::<UnitSpec>(link.peer.as_str()).await
}

/// Plans a split, major upgrade or rollback, and asks the hosts whether the PostgreSQL release is installed and the
/// source can be replicated. Returns the plan with notes for the operator. Changes nothing.
pub(super) async fn preflight(
    cluster: &Cluster,
    request: &impl TransferRequest,
) -> ApiResult<Transfer> {
    let source = slot_owner(cluster, request.unit()).await?;
    check_may_link(cluster, &source)?;
    let mut transfer = request.plan(cluster, &source).await?;
    if source.status.phase != Phase::Serving {
        return Err(rejected(format!(
            "{} is {}",
            source.name(),
            source.status.phase
        )));
    }

    if let Some(version) = &transfer.version
        && source.status.link().is_none()
    {
        check_installed(cluster, &source, version).await?;
    }

    transfer.notes = agents::call(
        cluster,
        &source,
        &source.status.home,
        Command::CheckReplicable,
    )
    .await?;
    Ok(transfer)
}

fn running_major(cluster: &Cluster, unit: &Unit) -> ApiResult<u64> {
    major_version(&agents::running_version(cluster, unit)?).map_err(rejected)
}

/// Chooses the name of a transfer's target: the first of `names` that is unused, or that belongs to a reusable unit
/// which a failed transfer with this `version` has left.
async fn free_name(
    cluster: &Cluster,
    source: &Unit,
    version: Option<&str>,
    names: Vec<String>,
) -> ApiResult<UnitId> {
    for name in &names {
        let name = &source.scope().qualify(name);
        let id = UnitId::new(name)
            .map_err(|error| ApiError::invalid(format!("cannot name the new unit: {error}")))?;
        let is_free = match cluster.resources.get::<UnitSpec>(name).await? {
            // Hosts keep the files of a removed unit.
            None => !deletion::is_reserved(cluster, &UnitSpec::key(name)),
            Some(unit) => {
                let spec = &unit.spec;
                let wanted = &source.spec;
                spec.slots.is_empty()
                    && unit.status.link().is_none()
                    && (&spec.application, &spec.replicas, unit.version())
                        == (&wanted.application, &wanted.replicas, version)
            }
        };

        if is_free {
            return Ok(id);
        }
    }
    Err(rejected(format!(
        "the name {} is or was in use; choose another with --into",
        join(names.first())
    )))
}

/// Returns the names to try for a new unit: only `into` if given, and otherwise `default(1)`, `default(2)` and so on.
fn candidates(into: Option<&UnitId>, default: impl Fn(u32) -> String) -> Vec<String> {
    into.map_or_else(
        || (1..10_000).map(default).collect(),
        |name| vec![name.to_string()],
    )
}

impl TransferRequest for UpgradeDatabase {
    fn unit(&self) -> &UnitId {
        &self.database
    }

    async fn plan(&self, cluster: &Cluster, source: &Unit) -> ApiResult<Transfer> {
        let major = major_version(&self.version)
            .map_err(|error| ApiError::invalid(format!("params.version: {error}")))?;
        let running = running_major(cluster, source)?;
        let version = Some(self.version.as_str());
        if running >= major {
            let remedy = if running > major {
                "; only `dujiang db upgrade rollback` leads to an earlier one"
            } else {
                ""
            };
            return Err(rejected(format!(
                "{} already runs PostgreSQL {running}{remedy}",
                source.name()
            )));
        }

        let target = match upgrade_peer(cluster, source).await {
            // The upgrade was rolled back, and its shadow still follows.
            Ok(peer) if peer.version() == version => {
                UnitId::new(peer.id()).map_err(ApiError::internal)?
            }
            _ => {
                check_unlinked(source)?;
                let first = format!("{}{SHADOW_SUFFIX}", source.name());
                let name = |number| match number {
                    1 => first.clone(),
                    _ => format!("{first}{number}"),
                };

                free_name(cluster, source, version, candidates(None, name)).await?
            }
        };

        Transfer::of_all_slots(source, target, Some(self.version.clone()))
    }
}

impl TransferRequest for RollBackUpgrade {
    fn unit(&self) -> &UnitId {
        &self.database
    }

    async fn plan(&self, cluster: &Cluster, source: &Unit) -> ApiResult<Transfer> {
        let peer = upgrade_peer(cluster, source).await?;
        let version = agents::running_version(cluster, &peer)?;
        if major_version(&version).map_err(rejected)? > running_major(cluster, source)? {
            return Err(rejected(format!(
                "the upgrade of {} is rolled back already",
                source.name()
            )));
        }

        Transfer::of_all_slots(
            source,
            UnitId::new(peer.id()).map_err(ApiError::internal)?,
            Some(version),
        )
    }
}

impl TransferRequest for SplitUnit {
    const IS_SPLIT: bool = true;

    fn unit(&self) -> &UnitId {
        &self.database
    }

    async fn plan(&self, cluster: &Cluster, source: &Unit) -> ApiResult<Transfer> {
        let name = source.name();
        let spec = &source.spec;
        check_unlinked(source)?;

        let application = cluster
            .require::<ApplicationSpec>(spec.application.as_str())
            .await?;
        if application
            .spec
            .hooks
            .is_none_or(|hooks| hooks.split.is_none())
        {
            return Err(rejected(format!(
                "{} declares no hooks.split, so its units cannot be split",
                spec.application
            )));
        }

        let (slots, kept) = divide(&spec.slots, &self.slots).ok_or_else(|| {
            ApiError::invalid(format!(
                "params.slots: must be some, but not all, of the slots of {name} ({})",
                join(&spec.slots)
            ))
        })?;
        let home = self
            .home
            .clone()
            .unwrap_or_else(|| source.status.home.clone());

        if !spec.replicas.contains(&home) {
            return Err(ApiError::invalid(format!(
                "params.home: must be one of {}",
                join(&spec.replicas)
            )));
        }

        let prefix = name
            .trim_end_matches(|character: char| character.is_ascii_digit())
            .trim_end_matches('-');
        let names = candidates(self.into.as_ref(), |number| format!("{prefix}-{number}"));
        if self
            .into
            .as_ref()
            .is_some_and(|into| is_shadow(into.as_str()))
        {
            return Err(ApiError::invalid(format!(
                "params.into: must not end in `{SHADOW_SUFFIX}`, which upgrades use"
            )));
        }

        let target = free_name(cluster, source, source.version(), names).await?;
        if let Some(leftover) = cluster
            .unguarded_snapshot()
            .units
            .get(&target)
            .filter(|unit| self.home.is_some() && unit.status.home != home)
        {
            let at = &leftover.status.home;
            return Err(rejected(format!(
                "{target} remains from an earlier attempt, in {at}; move or delete it first"
            )));
        }

        Ok(Transfer {
            slots,
            kept,
            home,
            ..Transfer::of_all_slots(source, target, source.version().map(str::to_owned))?
        })
    }
}

/// Divides a unit's slots for a split, and returns the slots that move and the slots that stay. If `requested` is
/// empty, the upper half moves. Returns `None` if either part would be empty, or a requested slot is not owned.
fn divide(
    owned: &[SlotRange],
    requested: &[SlotRange],
) -> Option<(Vec<SlotRange>, Vec<SlotRange>)> {
    let mut kept = expand(owned);
    let total = kept.len();
    let moved = if requested.is_empty() {
        kept[kept.len().div_ceil(2)..].to_vec()
    } else {
        expand(requested)
    };
    kept.retain(|slot| moved.binary_search(slot).is_err());

    (!kept.is_empty() && !moved.is_empty() && kept.len() + moved.len() == total)
        .then(|| (compress(&moved), compress(&kept)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn divides_slots() {
        let ranges = |text: &str| {
            text.split_whitespace()
                .map(|range| range.parse().unwrap())
                .collect::<Vec<SlotRange>>()
        };
        for (owned, requested, expected) in [
            ("0-5460", "", Some(("2731-5460", "0-2730"))),
            ("10-19 0-1", "", Some(("14-19", "0-1 10-13"))),
            ("0-9", "3-4 4-5", Some(("3-5", "0-2 6-9"))),
            ("7", "", None),
            ("0-9", "0-9", None),
            ("0-9", "5-10", None),
        ] {
            let expected = expected.map(|(moved, kept)| (ranges(moved), ranges(kept)));
            assert_eq!(
                divide(&ranges(owned), &ranges(requested)),
                expected,
                "{owned} / {requested}"
            );
        }
    }
}
